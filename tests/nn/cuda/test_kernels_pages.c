/* test_kernels_pages.c - the GPU's coder against the host's, on hostile values and corrupt bytes. */
#include "algos/codec.h"
#include "support_kernels.h"
#include "tests/algos/hostile_pages.h"

constexpr uint64_t SEED = 5;
constexpr size_t MOST = 40 * PAGE_UNIT;

static struct wire_format format;
static struct page_jobs jobs;

static void setup(void)
{
    hostile_begin(SEED);
}

static void teardown(void)
{
    wire_format_release(&format);
    devices_release();
}

TestSuite(kernels_pages, .init = setup, .fini = teardown);

/* Each case has its own format, order of threads and random numbers. */
static void begin_case(size_t number)
{
    teardown();
    hostile_select(SEED, number);
    shim_set_order(orders[number % countof(orders)]);
    cr_assert_eq(wire_format_parse(texts[number % countof(texts)], &format), STATUS_OK);
    jobs = (struct page_jobs){.kernel = format.codec->kernel,
                              .unit_bytes = (unsigned)wire_format_bound(&format, PAGE_UNIT),
                              .corrupt = device(sizeof(int))};
    *jobs.corrupt = 0;
}

/* Neither values nor bytes need an alignment. */
static float *new_values(size_t count)
{
    const size_t shift = draw(4);
    return (float *)device((count + shift) * sizeof(float)) + shift;
}

static unsigned char *new_bytes(size_t count)
{
    const size_t shift = draw(4);
    return (unsigned char *)device(wire_format_bound(&format, count) + shift) + shift;
}

static float *hostile_values(size_t count)
{
    float *values = new_values(count);
    for (size_t at = 0; at < count; at += PAGE_UNIT)
        fill(values + at, count - at < PAGE_UNIT ? count - at : PAGE_UNIT);
    return values;
}

static float *normal_values(size_t count)
{
    float *values = new_values(count);
    rng_fill_normal(values, count, 1, rng_u64(page_key, draws++));
    return values;
}

static unsigned char *encoded_by_host(const float *values, size_t count)
{
    unsigned char *bytes = new_bytes(count);
    wire_format_encode(&format, 0, values, count, bytes);
    return bytes;
}

static enum status add_by_host(const unsigned char *bytes, const float *addends, float *sums, size_t count)
{
    const size_t length = wire_format_bound(&format, count);
    return addends != nullptr ? wire_format_decode_add(&format, bytes, length, addends, sums, count)
                              : wire_format_decode(&format, bytes, length, sums, count);
}

static void expect_values(const float *got, const float *want, size_t count, size_t number)
{
    for (size_t i = 0; i < count; i++)
        if (isnan(want[i]) ? !isnan(got[i]) : f32_bits(got[i]) != f32_bits(want[i]))
            cr_assert_fail("case %zu: value %zu of %zu is %a, not %a", number, i, count, got[i], want[i]);
}

static void expect_encoding(const struct page_job *job, const float *values, size_t number)
{
    const unsigned char *bytes = encoded_by_host(values, job->count);
    float *decoded = new_values(job->count);
    cr_assert_eq(memcmp(job->bytes, bytes, wire_format_bound(&format, job->count)), 0, "case %zu", number);
    cr_assert_eq(add_by_host(bytes, nullptr, decoded, job->count), STATUS_OK);
    if (job->rounded != nullptr)
        expect_values(job->rounded, decoded, job->count, number);
}

static size_t any_count(void)
{
    return draw(4) > 0 ? PAGE_UNIT : 1 + draw(draw(2) ? 3 * PAGE_UNIT : 70);
}

Test(kernels_pages, hostile_values_get_the_bytes_of_the_host)
{
    size_t with_tiers = 0, with_prefix = 0;
    for (size_t number = 0; number < 90; number++) {
        begin_case(number);
        for (jobs.count = 0; jobs.count < PAGE_JOBS_MOST; jobs.count++) {
            const size_t count = any_count();
            jobs.of[jobs.count] = (struct page_job){.count = count,
                                                    .first = hostile_values(count),
                                                    .bytes = new_bytes(count),
                                                    .rounded = new_values(count)};
        }
        DONE(cuda_code_pages(nullptr, &jobs));
        for (const struct page_job *job = jobs.of; job < jobs.of + jobs.count; job++) {
            expect_encoding(job, job->first, number);
            with_tiers += jobs.kernel == PAGE_KERNEL_QUANTIZED && job->bytes[0] == 127;
            with_prefix += jobs.kernel == PAGE_KERNEL_QUANTIZED && job->bytes[0] != 127 && job->bytes[0] % 2 == 1;
        }
    }
    cr_expect(with_tiers > 50 && with_prefix > 50, "only %zu and %zu such pages", with_tiers, with_prefix);
}

Test(kernels_pages, corrupt_bytes_are_refused_or_decoded_as_on_the_host)
{
    size_t refused = 0;
    for (size_t number = 0; number < 1500; number++) {
        begin_case(number);
        const size_t count = any_count();
        unsigned char *bytes = encoded_by_host(hostile_values(count), count);
        float *wanted = new_values(count);
        corrupt(bytes, wire_format_bound(&format, count));
        jobs.of[jobs.count++] =
            (struct page_job){.count = count, .term = {bytes}, .terms = 1, .divisor = 1, .sums = new_values(count)};
        DONE(cuda_code_pages(nullptr, &jobs));
        const bool is_valid = add_by_host(bytes, nullptr, wanted, count) == STATUS_OK;
        cr_assert_eq(*jobs.corrupt, !is_valid, "case %zu", number);
        if (is_valid)
            expect_values(jobs.of->sums, wanted, count, number);
        refused += !is_valid;
    }
    cr_expect(refused > 300 && refused < 1200, "%zu were refused", refused);
}

Test(kernels_pages, one_launch_adds_divides_and_rounds_in_place)
{
    for (size_t number = 0; number < 45; number++) {
        begin_case(number);
        const size_t count = any_count();
        float *(*const make)(size_t) = number % 2 == 0 ? normal_values : hostile_values;
        float *vector = make(count), *wanted = new_values(count);
        struct page_job *job = &jobs.of[jobs.count++];
        *job = (struct page_job){.count = count,
                                 .first = vector,
                                 .terms = 1 + (unsigned)draw(PAGE_TERMS_MOST),
                                 .divisor = (float)(1 + 2 * draw(4)),
                                 .sums = vector,
                                 .bytes = new_bytes(count),
                                 .rounded = draw(2) ? vector : nullptr};
        memcpy(wanted, vector, count * sizeof *wanted);
        for (unsigned t = 0; t < job->terms; t++) {
            job->term[t] = encoded_by_host(make(count), count);
            cr_assert_eq(add_by_host(job->term[t], wanted, wanted, count), STATUS_OK);
        }
        for (size_t i = 0; i < count; i++)
            wanted[i] /= job->divisor;
        DONE(cuda_code_pages(nullptr, &jobs));
        expect_encoding(job, wanted, number);
        if (job->rounded == nullptr)
            expect_values(vector, wanted, count, number);
        cr_assert_eq(*jobs.corrupt, 0);
    }
}

static void expect_sample(const struct page_sample *sample, const float *values, const float *decoded, size_t count)
{
    const struct codec_squares squares = codec_squares_of(values, decoded, count);
    expect_near(sample->error, squares.error, 1e-6, 0, "error", count);
    expect_near(sample->norm, squares.norm, 1e-12, 0, "norm", count);
    expect_near(sample->decoded_norm, codec_squares_of(decoded, decoded, count).norm, 1e-12, 0, "decoded", count);
}

Test(kernels_pages, every_sixteenth_unit_is_measured)
{
    for (size_t number = 0; number < 2 * countof(texts); number++) {
        begin_case(number);
        const size_t count = 1 + draw(MOST), page = wire_format_page(&format);
        const bool encodes = number < countof(texts);
        float *values = normal_values(count), *decoded = encodes ? new_values(count) : values;
        struct page_job *job = &jobs.of[jobs.count++];
        *job = (struct page_job){.count = count,
                                 .first = values,
                                 .bytes = encodes ? new_bytes(count) : nullptr,
                                 .first_sample = (unsigned)draw(3) * 7,
                                 .lead = (unsigned)(draw(PAGE_UNIT / page) * page)};
        job->samples = device(page_job_samples(job) * sizeof *job->samples);
        DONE(cuda_code_pages(nullptr, &jobs));
        if (encodes) {
            expect_encoding(job, values, number);
            cr_assert_eq(add_by_host(job->bytes, nullptr, decoded, count), STATUS_OK);
        }
        size_t samples = 0;
        for (size_t at = 0, end = PAGE_UNIT - job->lead; at < count; at = end, end += PAGE_UNIT)
            if ((at + job->lead) / PAGE_UNIT % PAGE_SAMPLE_EVERY == job->first_sample)
                expect_sample(&job->samples[samples++], values + at, decoded + at, (end < count ? end : count) - at);
        cr_assert_eq(samples, page_job_samples(job));
    }
}

Test(kernels_pages, wrong_jobs_are_refused)
{
    begin_case(0);
    DONE(cuda_code_pages(nullptr, &jobs));
    REFUSED(cuda_code_pages(nullptr, &(struct page_jobs){.kernel = PAGE_KERNEL_NONE}));
    REFUSED(cuda_code_pages(nullptr, &(struct page_jobs){.kernel = PAGE_KERNEL_MXFP4, .count = PAGE_JOBS_MOST + 1}));
}

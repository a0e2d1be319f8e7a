/* device_pages.c - lets a device code the pages of a wire format, so that only the coded bytes pass through the host.
 *
 * All of this work is in the stream WORK. Its jobs (algos/page_job.h) collect in a launch, which counts as one operation
 * and is enqueued when the driver next asks for finished work, or when other work must follow it. So the messages that
 * are ready together share a kernel. Jobs on the same values become one, which decodes, adds and encodes.
 *
 * The kernel reads and writes the messages in pinned host memory, so they need no copies. The bytes that a worker
 * forwards stay on the host (wire_pages.h). The samples of a rounding's error lie behind its bytes. */
#include "comm/engine/device_link.h"

bool device_codes_pages(const struct work *work)
{
    return link_of(work)->device->ops->code_pages != nullptr && work->pages.format->codec->kernel != PAGE_KERNEL_NONE;
}

/* ---- the launch ---- */

enum status device_pages_flush(struct device_link *link)
{
    if (link->launch.number == 0)
        return STATUS_OK;
    link->launch.number = 0;
    return link->device->ops->code_pages(link->side[SIDE_WORK].queue, &link->launch.jobs);
}

/* Make sure that a launch for the work's format is open, and comes after all copies into vectors. */
static enum status open_launch(const struct work *work)
{
    struct device_link *link = link_of(work);
    struct page_jobs *jobs = &link->launch.jobs;
    const enum page_kernel kernel = work->pages.format->codec->kernel;
    const unsigned unit_bytes = (unsigned)wire_format_bound(work->pages.format, PAGE_UNIT);
    if (jobs->kernel != kernel || jobs->unit_bytes != unit_bytes)
        TRY(device_pages_flush(link));
    TRY(device_after(link, SIDE_WORK, link->vector_copy));
    if (link->launch.number != 0)
        return STATUS_OK;
    (void)device_enqueue(link, SIDE_WORK);
    link->launch.number = link->side[SIDE_WORK].number;
    jobs->kernel = kernel;
    jobs->unit_bytes = unit_bytes;
    jobs->count = 0;
    return STATUS_OK;
}

static bool overlap(const float *a, size_t a_count, const float *b, size_t b_count)
{
    return a != nullptr && b != nullptr && a < b + b_count && b < a + a_count;
}

static bool touches(const struct page_job *job, const float *values, size_t count)
{
    return overlap(job->first, job->count, values, count) || overlap(job->sums, job->count, values, count) ||
           overlap(job->rounded, job->count, values, count);
}

static bool disturbs(const struct page_job *job, const struct page_job *other)
{
    return touches(other, job->sums, job->count) || touches(other, job->rounded, job->count);
}

/* True if `next` only goes on with the sums of `job`, in their place. */
static bool continues(const struct page_job *job, const struct page_job *next)
{
    const bool only_adds = job->terms > 0 && job->bytes == nullptr && job->samples == nullptr;
    const bool stays =
        (next->sums == nullptr || next->sums == job->sums) && (next->rounded == nullptr || next->rounded == job->sums);
    const bool has_room = next->terms == 0 || (job->divisor == 1 && job->terms < PAGE_TERMS_MOST);
    return only_adds && next->first == job->sums && next->count == job->count && stays && has_room;
}

/* `next` has one term, or encodes. */
static void join(struct page_job *job, const struct page_job *next)
{
    if (next->terms > 0) {
        job->term[job->terms++] = next->term[0];
        job->divisor = next->divisor;
    }
    job->bytes = next->bytes;
    job->rounded = next->rounded;
    job->samples = next->samples;
    job->first_sample = next->first_sample;
    job->lead = next->lead;
}

static enum status post(const struct work *work, const struct page_job *job)
{
    struct page_jobs *jobs = &link_of(work)->launch.jobs;
    TRY(open_launch(work));
    bool fits = jobs->count < PAGE_JOBS_MOST;
    for (unsigned k = 0; k < jobs->count; k++) {
        if (continues(&jobs->of[k], job)) {
            join(&jobs->of[k], job);
            return STATUS_OK;
        }
        fits = fits && !disturbs(job, &jobs->of[k]) && !disturbs(&jobs->of[k], job);
    }
    if (!fits) {
        TRY(device_pages_flush(link_of(work)));
        TRY(open_launch(work));
    }
    jobs->of[jobs->count++] = *job;
    return STATUS_OK;
}

/* ---- decoding ---- */

enum status device_pages_decode(struct work *work, const struct parcel *parcel)
{
    const struct action *receive = parcel->action;
    wire_pages_keep(&work->pages, receive, parcel->data);
    return post(work, &(struct page_job){.count = receive->dst.count,
                                         .term = {parcel->data},
                                         .terms = 1,
                                         .divisor = 1,
                                         .sums = (void *)work_write(work, &receive->dst)});
}

enum status device_pages_add(struct work *work, const struct batch *batch)
{
    return post(work, &(struct page_job){.count = batch->dst.count,
                                         .first = (const void *)batch->first,
                                         .term = {batch->term[0].data},
                                         .terms = 1,
                                         .divisor = (float)wire_pages_divisor(&work->pages, &batch->coded),
                                         .sums = (void *)work_write(work, &batch->dst)});
}

/* ---- encoding ---- */

/* A job that encodes or measures, and the layout of its results in a buffer. */
struct encoding_job {
    struct page_job job;
    size_t bytes, samples_at, samples;
};

static struct encoding_job encoding_of(const struct work *work, const struct action *action)
{
    const bool sends = action->kind == ACTION_SEND, keeps = (action->op.coding & CODING_KEEPS) != 0;
    const struct span *values = sends ? &action->src : &action->operand;
    struct encoding_job encoding = {.job = {.count = values->count,
                                            .first = (const void *)work_read(work, values),
                                            .rounded = keeps ? (void *)work_write(work, &action->dst) : nullptr},
                                    .bytes = sends || keeps ? wire_format_bound(work->pages.format, values->count) : 0};
    encoding.samples_at = (encoding.bytes + sizeof(double) - 1) / sizeof(double) * sizeof(double);
    encoding.samples = wire_pages_sample(&work->pages, action, slices_position(work->running, action), &encoding.job);
    return encoding;
}

enum status device_pages_encode(struct work *work, const struct parcel *parcel)
{
    struct encoding_job encoding = encoding_of(work, parcel->action);
    unsigned char *results = parcel->staging->memory;
    encoding.job.bytes = encoding.bytes > 0 ? results : nullptr;
    encoding.job.samples = encoding.samples > 0 ? (void *)(results + encoding.samples_at) : nullptr;
    return post(work, &encoding.job);
}

void device_pages_encoded(struct work *work, const struct parcel *parcel)
{
    const struct encoding_job encoding = encoding_of(work, parcel->action);
    const unsigned char *results = parcel->staging->memory;
    const struct page_sample *samples = (const void *)(results + encoding.samples_at);
    wire_pages_keep(&work->pages, parcel->action, results);
    for (size_t k = 0; k < encoding.samples; k++)
        wire_pages_note(&work->pages, parcel->action->op.coding, samples[k]);
}

/* wire_pages.c - see wire_pages.h. */
#include "comm/engine/wire_pages.h"

#include <math.h>
#include <string.h>

#include "comm/kernels/kernels.h"

static size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

static size_t bytes_of(const struct wire_pages *pages, size_t count)
{
    return wire_format_bound(pages->format, count);
}

enum status wire_pages_allocate(struct wire_pages *pages, struct region *memory, size_t count, size_t scratch)
{
    TRY(NEW_IN(memory, pages->kept[STORAGE_VECTOR], bytes_of(pages, count)));
    return NEW_IN(memory, pages->kept[STORAGE_SCRATCH], bytes_of(pages, scratch));
}

static unsigned char *kept_at(const struct wire_pages *pages, const struct span *span)
{
    return pages->kept[span->storage] + bytes_of(pages, span->offset);
}

/* ---- measuring ---- */

/* The square of an exact sum is estimated as that of the complete values, less what the rounding of partial sums has
 * added to it. */
void wire_pages_note(const struct wire_pages *pages, uint8_t coding, struct page_sample sample)
{
    struct codec_statistics *statistics = pages->statistics;
    const bool is_complete = (coding & CODING_COMPLETE) != 0;
    const double weight = is_complete ? 1 : pages->reach / (pages->divisor * pages->divisor);
    statistics->sum.error += weight * pages->lasting_share * sample.error;
    statistics->sum.norm += is_complete ? sample.norm : -weight * (sample.decoded_norm - sample.norm);
    if (sample.norm > 0)
        statistics->worst = fmax(statistics->worst, sqrt(sample.error / sample.norm));
}

/* Measure up to CODEC_PAGE_MOST values. `bytes` is NULL if they are not encoded. */
static void measure_sample(const struct wire_pages *pages, uint8_t coding, const float *values, size_t count,
                           const unsigned char *bytes)
{
    float decoded[CODEC_PAGE_MOST];
    if (bytes != nullptr && wire_format_decode(pages->format, bytes, bytes_of(pages, count), decoded, count) < 0)
        return; /* The receiver reports it. */
    const float *result = bytes != nullptr ? decoded : values;
    const struct codec_squares squares = codec_squares_of(values, result, count);
    const double decoded_norm = (coding & CODING_COMPLETE) == 0 ? codec_squares_of(result, result, count).norm : 0;
    wire_pages_note(pages, coding, (struct page_sample){squares.error, squares.norm, decoded_norm});
}

/* Return how many blocks come before the next one that is measured. A block is a page, but at least a unit. The choice
 * follows from the position in the vector, so all hops of a sum are measured at the same elements. */
static unsigned blocks_before_sample(const struct wire_pages *pages, size_t block)
{
    return (unsigned)(-(block + *pages->key) % PAGE_SAMPLE_EVERY);
}

static void measure(const struct wire_pages *pages, uint8_t coding, size_t position, const float *values, size_t count,
                    const unsigned char *bytes)
{
    const size_t page = pages->format->codec->page, block = page > PAGE_UNIT ? page : PAGE_UNIT;
    if ((coding & CODING_MEASURES) == 0)
        return;
    for (size_t at = 0, length = 0; at < count; at += length) {
        length = smaller(block - (position + at) % block, count - at);
        if (blocks_before_sample(pages, (position + at) / block) == 0)
            measure_sample(pages, coding, values + at, length,
                           bytes != nullptr ? bytes + bytes_of(pages, at) : nullptr);
    }
}

size_t wire_pages_sample(const struct wire_pages *pages, const struct action *action, size_t position,
                         struct page_job *job)
{
    const size_t lead = position % PAGE_UNIT;
    job->lead = (unsigned)(lead - lead % pages->format->codec->page);
    job->first_sample = blocks_before_sample(pages, position / PAGE_UNIT);
    return (action->op.coding & CODING_MEASURES) != 0 ? page_job_samples(job) : 0;
}

static size_t encode(const struct wire_pages *pages, uint8_t coding, size_t position, const float *values, size_t count,
                     unsigned char *bytes)
{
    const size_t length = wire_format_encode(pages->format, 0, values, count, bytes);
    measure(pages, coding, position, values, count, bytes);
    return length;
}

/* ---- ops ---- */

size_t wire_pages_send(const struct wire_pages *pages, const struct action *send, size_t position, const float *values,
                       void *bytes)
{
    if ((send->op.coding & CODING_KEEPS) == 0)
        return encode(pages, send->op.coding, position, values, send->src.count, bytes);
    const size_t length = bytes_of(pages, send->src.count);
    memcpy(bytes, kept_at(pages, &send->src), length);
    return length;
}

void wire_pages_keep(const struct wire_pages *pages, const struct action *action, const void *bytes)
{
    if ((action->op.coding & CODING_KEEPS) != 0)
        memcpy(kept_at(pages, &action->dst), bytes, bytes_of(pages, action->dst.count));
}

enum status wire_pages_receive(const struct wire_pages *pages, const struct action *receive, const void *bytes,
                               float *values)
{
    const size_t length = bytes_of(pages, receive->dst.count);
    TRY(wire_format_decode(pages->format, bytes, length, values, receive->dst.count));
    wire_pages_keep(pages, receive, bytes);
    return STATUS_OK;
}

/* The division is part of the reduction kernel, which reads each decoded block from the cache. */
static enum status complete_mean(const struct wire_pages *pages, const unsigned char *bytes, const float *addends,
                                 float *sums, size_t count)
{
    float decoded[CODEC_PAGE_MOST];
    for (size_t at = 0; at < count; at += CODEC_PAGE_MOST) {
        const size_t block = smaller(CODEC_PAGE_MOST, count - at);
        TRY(wire_format_decode(pages->format, bytes + bytes_of(pages, at), bytes_of(pages, block), decoded, block));
        kernel_reduce(DTYPE_F32, REDUCE_AVG, sums + at, addends + at, decoded, block, pages->divisor);
    }
    return STATUS_OK;
}

double wire_pages_divisor(const struct wire_pages *pages, const struct action *reduce)
{
    return (reduce->op.flags & OP_FINAL) != 0 ? pages->divisor : 1;
}

enum status wire_pages_add(const struct wire_pages *pages, const struct action *reduce, const void *bytes,
                           const float *addends, float *sums)
{
    const size_t count = reduce->dst.count;
    if (wire_pages_divisor(pages, reduce) != 1)
        return complete_mean(pages, bytes, addends, sums, count);
    return wire_format_decode_add(pages->format, bytes, bytes_of(pages, count), addends, sums, count);
}

enum status wire_pages_round(const struct wire_pages *pages, const struct action *round, size_t position,
                             const float *from, float *to)
{
    const size_t count = round->dst.count;
    if ((round->op.coding & CODING_KEEPS) == 0) {
        measure(pages, round->op.coding, position, from, count, nullptr);
        return STATUS_OK;
    }
    unsigned char *bytes = kept_at(pages, &round->dst);
    const size_t length = encode(pages, round->op.coding, position, from, count, bytes);
    return wire_format_decode(pages->format, bytes, length, to, count);
}

void wire_pages_copy(const struct wire_pages *pages, const struct action *copy)
{
    memmove(kept_at(pages, &copy->dst), kept_at(pages, &copy->src), bytes_of(pages, copy->dst.count));
}

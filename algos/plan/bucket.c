/* bucket.c - cuts a model into fragments and buckets. */
#include "algos/plan/bucket.h"

#include "base/memory.h"
#include "base/names.h"
#include "base/units.h"

static bool has_room(const struct bucket *bucket, size_t number, size_t bytes, size_t more)
{
    if (bytes == BUCKET_WHOLE || bytes == BUCKET_TENSOR)
        return bytes == BUCKET_WHOLE;
    return bucket->count + more <= bucket_room(number, bytes / sizeof(float));
}

enum status buckets_cut(const size_t *tensor, size_t tensors, size_t bytes, uint32_t fragments, struct bucket **buckets,
                        size_t *count)
{
    size_t total = 0, cuts = 0;
    uint32_t fragment = 0;
    if (fragments > tensors)
        return fail(STATUS_REFUSED, "the model has %zu tensors, too few for %u fragments: use at most %zu", tensors,
                    fragments, tensors);
    TRY(NEW(*buckets, tensors));
    for (size_t t = 0; t < tensors; t++)
        total += tensor[t];
    struct bucket *cut = *buckets;
    for (size_t t = tensors, offset = total; t-- > 0;) {
        /* A tensor begins the next fragment if its middle lies there, or if the later fragments need all the rest. */
        const size_t middle = total - offset + tensor[t] / 2, later = fragments - 1 - fragment;
        const bool next = cuts > 0 && later > 0 && (middle * fragments >= total * (fragment + 1) || t < later);
        fragment += next;
        if (cuts == 0 || next || !has_room(&cut[cuts - 1], cuts - 1, bytes, tensor[t]))
            cut[cuts++].fragment = fragment;
        offset -= tensor[t];
        cut[cuts - 1].offset = offset;
        cut[cuts - 1].count += tensor[t];
    }
    *count = cuts;
    return STATUS_OK;
}

enum status buckets_cut_anywhere(size_t total, size_t bytes, uint32_t fragments, struct bucket **buckets, size_t *count)
{
    const size_t most = bytes > sizeof(float) ? bytes / sizeof(float) : 1;
    size_t capacity = 0, offset = total;
    *buckets = nullptr;
    *count = 0;
    if (bytes == BUCKET_TENSOR)
        return fail(STATUS_REFUSED,
                    "--bucket=tensor: the model's tensors are unknown: use a size, or a profile with layers");
    if (total < fragments && fragments > 1)
        return fail(STATUS_REFUSED, "the model has %zu parameters, too few for %u fragments: use a larger model", total,
                    fragments);
    if (bytes != BUCKET_WHOLE && total / most > BUCKETS_MOST)
        return fail(
            STATUS_USAGE,
            "--bucket=%zu cuts the model into %zu buckets, and the limit is %zu: use a larger size, such as 25M", bytes,
            total / most, BUCKETS_MOST);
    for (uint32_t fragment = 0; fragment < fragments;) {
        const size_t left = offset - total / fragments * (fragments - 1 - fragment);
        const size_t room = bytes == BUCKET_WHOLE ? left : bucket_room(*count, most);
        const size_t length = left < room ? left : room;
        offset -= length;
        TRY(GROW(*buckets, capacity, *count + 1));
        (*buckets)[(*count)++] = (struct bucket){offset, length, fragment};
        fragment += length == left;
    }
    return STATUS_OK;
}

void buckets_join_tiny(struct bucket *buckets, size_t *count, size_t bytes)
{
    const size_t tiny = bytes / sizeof(float) / BUCKET_TINY_SHARE;
    size_t kept = 0;
    if (bytes == BUCKET_TENSOR)
        return;
    for (size_t b = 0; b < *count; b++) {
        const bool has_next = b + 1 < *count && buckets[b + 1].fragment == buckets[b].fragment;
        if (has_next && buckets[b].count < tiny)
            buckets[b + 1].count += buckets[b].count; /* The next bucket ends where this one begins. */
        else
            buckets[kept++] = buckets[b];
    }
    *count = kept;
}

size_t bucket_default(enum overlap overlap, bool gpu)
{
    if (overlap == OVERLAP_NONE)
        return BUCKET_WHOLE;
    if (!gpu)
        return BUCKET_CPU;
    return overlap == OVERLAP_FORWARD ? BUCKET_GPU_FORWARD : BUCKET_GPU;
}

enum status bucket_parse(const char *text, size_t otherwise, size_t *bytes)
{
    if (text == nullptr)
        *bytes = otherwise;
    else if (name_same(text, "tensor"))
        *bytes = BUCKET_TENSOR;
    else if (name_same(text, "all"))
        *bytes = BUCKET_WHOLE;
    else if (parse_size(text, bytes) < 0 || *bytes == BUCKET_TENSOR)
        return fail(STATUS_USAGE, "--bucket=%s: expected a size such as 25M, or the word 'tensor' or 'all'", text);
    return STATUS_OK;
}

void bucket_describe(size_t bytes, struct text *text)
{
    if (bytes == BUCKET_WHOLE || bytes == BUCKET_TENSOR)
        text_add(text, bytes == BUCKET_WHOLE ? "all" : "tensor");
    else
        units_add_size(text, bytes);
}

/* random_k.c - sends a random subset of the elements.
 *
 *   [ key (64 bits) ] [ k values (f32) ]     k = ceil(ratio * count)
 *
 * The segment is split into k equal ranges, and one element is drawn from each. The receiver derives the indices from
 * the key. Source: S. U. Stich, J.-B. Cordonnier, M. Jaggi, NeurIPS 2018.
 */
#include <string.h>

#include "algos/codec.h"
#include "base/rng.h"

#define HEADER sizeof(uint64_t)

static size_t random_k_bound(const struct option_values *o, size_t count)
{
    return HEADER + codec_ratio_count(o, count) * sizeof(float);
}

/* Split `count` elements into k ranges, and return a random index in range j. */
static size_t draw(uint64_t key, size_t j, size_t k, size_t count)
{
    const size_t width = count / k, wider = count % k; /* The first `wider` ranges have one more element. */
    const size_t begin = j * width + (j < wider ? j : wider);
    return begin + (size_t)rng_below(key, j, width + (j < wider));
}

static size_t random_k_encode(const struct option_values *o, uint64_t key, const float *values, size_t count,
                              unsigned char *bytes)
{
    const size_t k = codec_ratio_count(o, count);
    memcpy(bytes, &key, HEADER);
    for (size_t j = 0; j < k; j++)
        memcpy(bytes + HEADER + j * sizeof(float), &values[draw(key, j, k, count)], sizeof(float));
    return HEADER + k * sizeof(float);
}

static enum status random_k_decode(const struct option_values *o, const unsigned char *bytes, size_t length,
                                   float *values, size_t count)
{
    const size_t k = codec_ratio_count(o, count);
    uint64_t key = 0;
    if (length != HEADER + k * sizeof(float))
        return fail(STATUS_FORMAT, "random-k: wrong message length for %zu elements (%zu bytes received)", count,
                    length);
    memcpy(&key, bytes, HEADER);
    memset(values, 0, count * sizeof(float));
    for (size_t j = 0; j < k; j++)
        memcpy(&values[draw(key, j, k, count)], bytes + HEADER + j * sizeof(float), sizeof(float));
    return STATUS_OK;
}

static const struct option options[] = {CODEC_RATIO_OPTION, CODEC_DECAY_OPTION, {.key = nullptr}};

const struct codec codec_random_k = {
    .name = "random-k",
    .summary = "a random subset of the elements, with error feedback",
    .source = "Stich, Cordonnier, Jaggi 2018",
    .traits = CODEC_IDEMPOTENT | CODEC_COARSE | CODEC_LINEAR,
    .options = options,
    .bound = random_k_bound,
    .encode = random_k_encode,
    .decode = random_k_decode,
};

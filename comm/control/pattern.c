/* pattern.c - see pattern.h. */
#include "comm/control/pattern.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <zlib.h>

#include "base/memory.h"

bool pattern_is_valid(struct pattern pattern, int workers, size_t bytes)
{
    switch (pattern.kind) {
    case PATTERN_ALLGATHER:
    case PATTERN_GATHER:
        return pattern.argument == 0;
    case PATTERN_BROADCAST:
        return pattern.argument < (uint32_t)workers;
    case PATTERN_REDUCE:
        return bytes % sizeof(double) == 0 && pattern.argument <= bytes / sizeof(double);
    default:
        return false;
    }
}

const char *pattern_name(struct pattern pattern, size_t bytes)
{
    static const char *const names[PATTERN_KINDS] = {[PATTERN_ALLGATHER] = "all-gather",
                                                     [PATTERN_GATHER] = "gather",
                                                     [PATTERN_BROADCAST] = "broadcast",
                                                     [PATTERN_REDUCE] = "reduction"};
    return bytes > 0 ? names[pattern.kind] : "barrier";
}

bool pattern_combines(struct pattern pattern)
{
    return pattern.kind == PATTERN_BROADCAST || pattern.kind == PATTERN_REDUCE;
}

size_t pattern_result_bytes(struct pattern pattern, int workers, size_t bytes, int rank)
{
    if (pattern_combines(pattern))
        return bytes;
    const bool gets_all = pattern.kind == PATTERN_ALLGATHER || rank == 0;
    return gets_all ? (size_t)workers * bytes : 0;
}

static void reduce(const unsigned char *all, int workers, size_t bytes, size_t sums, unsigned char *result)
{
    for (size_t offset = 0; offset < bytes; offset += sizeof(double)) {
        const bool is_sum = offset < sums * sizeof(double);
        double total = is_sum ? 0 : (double)NAN;
        for (int rank = 0; rank < workers; rank++) {
            double value;
            memcpy(&value, all + (size_t)rank * bytes + offset, sizeof value);
            total = is_sum ? total + value : fmax(total, value);
        }
        memcpy(result + offset, &total, sizeof total);
    }
}

void pattern_combine(struct pattern pattern, const unsigned char *all, int workers, size_t bytes, void *result)
{
    if (pattern.kind == PATTERN_REDUCE)
        reduce(all, workers, bytes, pattern.argument, result);
    else if (bytes > 0)
        memcpy(result, all + pattern.argument * bytes, bytes);
}

bool pattern_compresses(struct pattern pattern, size_t bytes)
{
    return pattern.kind == PATTERN_ALLGATHER && bytes > 0;
}

enum status pattern_compress(const unsigned char *all, size_t bytes, unsigned char **compressed, size_t *length)
{
    uLongf room = compressBound(bytes);
    TRY(NEW(*compressed, room));
    if (compress(*compressed, &room, all, bytes) != Z_OK) {
        free(*compressed);
        *compressed = nullptr;
        return fail(STATUS_NO_MEMORY, "out of memory for the result of an all-gather");
    }
    *length = room;
    return STATUS_OK;
}

bool pattern_expand(const unsigned char *compressed, size_t length, void *all, size_t bytes)
{
    uLongf expanded = bytes;
    return uncompress(all, &expanded, compressed, length) == Z_OK && expanded == bytes;
}

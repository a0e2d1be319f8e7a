/* collect.c - the server's side of the collectives in comm/control/pattern.h. */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "comm/bootstrap/launcher.h"

#define SAME_CALLS "all workers must make the same calls"

struct contribution {
    uint32_t sequence;
    struct pattern pattern;
    const unsigned char *data; /* borrowed from the frame */
    size_t bytes;
};

static bool parse(const struct control_frame *frame, int workers, struct contribution *part)
{
    if (frame->length < CONTROL_COLLECT_FIXED || frame->length - CONTROL_COLLECT_FIXED > CONTROL_GATHER_BYTES)
        return false;
    *part = (struct contribution){.sequence = control_get_u32(frame->payload),
                                  .pattern = {control_get_u32(frame->payload + 4), control_get_u32(frame->payload + 8)},
                                  .data = frame->payload + CONTROL_COLLECT_FIXED,
                                  .bytes = frame->length - CONTROL_COLLECT_FIXED};
    return pattern_is_valid(part->pattern, workers, part->bytes);
}

/* Check a contribution against the current collective. A mismatch fails the job. */
static bool fits(struct launcher *launcher, int rank, const struct contribution *part)
{
    const struct gather *gather = &launcher->gather;
    const char *host = launcher->members[rank].host, *name = pattern_name(part->pattern, part->bytes);
    const unsigned long sequence = part->sequence;
    if (part->sequence != gather->sequence || launcher->members[rank].arrived) {
        verdict_set(launcher, VERDICT_FINAL, STATUS_INTERNAL, rank, 1,
                    "rank %s on %s: sent %s %lu, expected %lu; this is a bug in the control channel",
                    rank_name(launcher->names, rank).text, host, name, sequence, (unsigned long)gather->sequence);
        return false;
    }
    for (int i = 0; i < launcher->size; i++) {
        if (launcher->members[i].state != MEMBER_LEFT)
            continue;
        verdict_set(launcher, VERDICT_FINAL, STATUS_MISMATCH, rank, 1,
                    "rank %s on %s: calls %s %lu, but rank %s has left the job; " SAME_CALLS,
                    rank_name(launcher->names, rank).text, host, name, sequence, rank_name(launcher->names, i).text);
        return false;
    }
    if (gather->result == nullptr)
        return true;
    if (part->bytes != gather->bytes) {
        verdict_set(launcher, VERDICT_FINAL, STATUS_MISMATCH, rank, 1,
                    "rank %s on %s: passes %zu bytes to %s %lu, but rank %s passes %zu; " SAME_CALLS,
                    rank_name(launcher->names, rank).text, host, part->bytes, name, sequence,
                    rank_name(launcher->names, gather->first).text, gather->bytes);
        return false;
    }
    if (part->pattern.kind != gather->pattern.kind || part->pattern.argument != gather->pattern.argument) {
        verdict_set(launcher, VERDICT_FINAL, STATUS_MISMATCH, rank, 1,
                    "rank %s on %s: its %s %lu does not match the %s of rank %s; " SAME_CALLS,
                    rank_name(launcher->names, rank).text, host, name, sequence,
                    pattern_name(gather->pattern, gather->bytes), rank_name(launcher->names, gather->first).text);
        return false;
    }
    return true;
}

/* Create a GATHERED frame of the current collective, with room for `bytes` after its number. */
static enum status create_answer(const struct gather *gather, size_t bytes, struct blob **answer)
{
    TRY(blob_create(answer, CONTROL_GATHERED, 4 + bytes));
    control_put_u32(blob_payload(*answer), gather->sequence);
    return STATUS_OK;
}

static enum status begin(struct launcher *launcher, int rank, const struct contribution *part)
{
    struct gather *gather = &launcher->gather;
    TRY(create_answer(gather, (size_t)launcher->size * part->bytes, &gather->result));
    gather->pattern = part->pattern;
    gather->first = rank;
    gather->bytes = part->bytes;
    gather->arrived = 0;
    gather->timeout = launcher->members[rank].timeout;
    gather->due = NEVER;
    return STATUS_OK;
}

static enum status compress_result(struct gather *gather, int workers)
{
    unsigned char *compressed = nullptr;
    struct blob *answer = nullptr;
    size_t length = 0;
    TRY(pattern_compress(blob_payload(gather->result) + 4, (size_t)workers * gather->bytes, &compressed, &length));
    const enum status status = create_answer(gather, length, &answer);
    if (status >= 0) {
        memcpy(blob_payload(answer) + 4, compressed, length);
        blob_release(gather->result);
        gather->result = answer;
    }
    free(compressed);
    return status;
}

static enum status answer_all(struct launcher *launcher)
{
    struct gather *gather = &launcher->gather;
    const bool combines = pattern_combines(gather->pattern);
    struct blob *short_answer = nullptr; /* for the workers that do not get all contributions */
    if (pattern_compresses(gather->pattern, gather->bytes))
        TRY(compress_result(gather, launcher->size));
    TRY(create_answer(gather, combines ? gather->bytes : 0, &short_answer));
    if (combines)
        pattern_combine(gather->pattern, blob_payload(gather->result) + 4, launcher->size, gather->bytes,
                        blob_payload(short_answer) + 4);
    /* Rank 0 comes last. It can host this server, and could otherwise die while only it has the result. */
    for (int rank = launcher->size - 1; rank >= 0; rank--) {
        const bool gets_all =
            !combines && pattern_result_bytes(gather->pattern, launcher->size, gather->bytes, rank) > 0;
        launcher->members[rank].arrived = false;
        connection_send(&launcher->members[rank].connection, gets_all ? gather->result : short_answer);
    }
    blob_release(short_answer);
    blob_release(gather->result);
    gather->result = nullptr;
    gather->due = NEVER;
    gather->sequence++;
    return STATUS_OK;
}

static enum status add(struct launcher *launcher, int rank, const struct contribution *part)
{
    struct gather *gather = &launcher->gather;
    struct member *member = &launcher->members[rank];
    if (gather->result == nullptr)
        TRY(begin(launcher, rank, part));
    if (part->bytes > 0)
        memcpy(blob_payload(gather->result) + 4 + (size_t)rank * part->bytes, part->data, part->bytes);
    member->arrived = true;
    if (member->timeout < gather->timeout)
        gather->timeout = member->timeout;
    const uint64_t due = deadline_after(member->timeout);
    if (due < gather->due)
        gather->due = due;
    return ++gather->arrived == launcher->size ? answer_all(launcher) : STATUS_OK;
}

bool collect_frame(struct launcher *launcher, int rank, const struct control_frame *frame)
{
    struct contribution part;
    if (!parse(frame, launcher->size, &part))
        return false;
    const bool job_ends = launcher->verdict.certainty == VERDICT_FINAL;
    if (job_ends || !fits(launcher, rank, &part))
        return true;
    const enum status status = add(launcher, rank, &part);
    if (status != STATUS_OK)
        verdict_failed(launcher, status);
    return true;
}

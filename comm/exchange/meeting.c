/* meeting.c - see meeting.h. */
#include "comm/exchange/meeting.h"

/* The source sends every copy, because replicas count its bytes that way. The catalogue's broadcast is a tree. */
static enum status broadcast_emit(const struct shape *shape, int rank, uint32_t, struct sink *sink)
{
    for (int peer = 1; rank == 0 && peer < shape->workers; peer++)
        TRY(emit_send(sink, peer, 0, 1));
    return rank == 0 ? STATUS_OK : emit_recv(sink, 0, 0, 1);
}

static enum status broadcast_rounds(const struct shape_request *, struct shape *shape)
{
    shape->rounds = 1;
    return STATUS_OK;
}

static enum status broadcast_shape(int members, struct shape **shape)
{
    static const struct algorithm broadcast = {.name = "broadcast",
                                               .traits = TRAIT_ANY_SIZE | TRAIT_INEXACT,
                                               .shape = broadcast_rounds,
                                               .emit = broadcast_emit};
    struct layout layout;
    TRY(layout_flat(members, &layout));
    const enum status status = shape_create(&broadcast, &(struct shape_request){.layout = &layout}, shape);
    layout_release(&layout);
    return status;
}

void meeting_of_entry(const struct meetings_entry *entry, bool copies, int *member, struct meeting *meeting)
{
    meeting->request.name = copies ? "copy of the latest vector" : "mean of the partners";
    meeting->request.op = copies || meeting->spares || meeting->graph_plan != nullptr ? REDUCE_SUM : REDUCE_AVG;
    meeting->copies = copies;
    meeting->member = member;
    meeting->members = 0;
    if (copies)
        member[meeting->members++] = entry->source;
    for (int k = 0; k < entry->members; k++)
        if (!copies || entry->member[k].behind)
            member[meeting->members++] = entry->member[k].rank;
}

static enum status create_shape(const struct meeting *meeting, struct shape **shape)
{
    if (meeting->copies)
        return broadcast_shape(meeting->members, shape);
    if (meeting->graph_plan != nullptr)
        return plan_shape(meeting->graph_plan, meeting->exchange, meeting->bucket[0].count, shape);
    return (meeting->spares ? mixing_spared_mean : meetings_shape)(meeting->members, shape);
}

static enum status run_bucket(const struct meeting *meeting, struct collective_request request, const float *input,
                              float *output)
{
    struct exchange_call call = {};
    struct collective_traffic traffic;
    TRY(create_shape(meeting, &call.shape));
    const enum status status = exchange_call_run(meeting->comm, request, &call, input, output, meeting->lost);
    if (status >= 0 && meeting->bytes != nullptr) {
        collective_traffic(call.collective, &traffic);
        *meeting->bytes += traffic.bytes_sent;
        codec_statistics_add(meeting->encoded, &traffic.wire);
    }
    exchange_call_release(&call);
    return status;
}

/* A run can have far more groups than a communicator has teams, so each exchange creates and destroys its own. */
enum status meeting_run(const struct meeting *meeting, float *vector)
{
    struct collective_request request = meeting->request;
    const float *input = meeting->input != nullptr ? meeting->input : vector;
    enum status status = STATUS_OK;
    bool listed = false;
    for (int k = 0; k < meeting->members; k++)
        listed |= meeting->member[k] == comm_rank(meeting->comm);
    if (!listed || meeting->members == 1 || meeting->bucket[0].count == 0)
        return STATUS_OK;
    TRY(team_create(meeting->comm, meeting->member, meeting->members, &request.team));
    for (size_t b = 0; b < meeting->buckets && status >= 0; b++) {
        request.count = meeting->bucket[b].count;
        status = run_bucket(meeting, request, input + meeting->bucket[b].offset, vector + meeting->bucket[b].offset);
    }
    team_destroy(request.team);
    return status;
}

/* rates.c - see rates.h. */
#include "comm/transport/rates.h"

#include <math.h>

#include "base/clock.h"
#include "comm/bootstrap/job.h"

#define TAG ((UINT64_C(1) << TRANSPORT_TAG_BITS) - 3) /* The probe has the two above it. */
constexpr size_t FIRST_BURST = (size_t)16 << 10;
constexpr size_t MESSAGE_MOST = (size_t)128 << 10;
constexpr int LONG_ROUND_TRIPS = 4;
constexpr double MARGIN = 1.25; /* A burst is sized to last this multiple of the least time. */
constexpr int GROWTH_MOST = 4;  /* The time of a short burst says little about a long one. */
constexpr int WAIT_NS = 1000000;
enum { SLOTS = 64, LONG_BURSTS_LEAST = 2, LONG_BURSTS = 3 };

/* One worker's part in a measurement. */
struct stream {
    const struct rates_request *request;
    int peer; /* -1 if this worker only waits */
    bool sends;
    int senders;
    double long_s;       /* the least time of a burst that counts */
    unsigned char *data; /* All messages share it, because their content does not matter. */
    struct transfer *unused[SLOTS];
    size_t unused_count;
};

static enum status find_farthest(struct job *job, int *node, double *round_trip_s)
{
    const struct layout *layout = job_layout(job);
    const int here = layout->node_of[job_rank(job)];
    const double known_s = job_round_trip(job);
    const double own_us = isfinite(known_s) ? round(known_s * 1e6) : 0;
    /* One number holds the time and the node, because each reduction takes a round trip. */
    double farthest = here == layout->node_of[0] ? -1 : own_us * layout->nodes + here;
    TRY(job_reduce(job, &farthest, 0, 1));
    *node = (int)fmod(farthest, layout->nodes);
    *round_trip_s = floor(farthest / layout->nodes) * 1e-6;
    return STATUS_OK;
}

/* Return the node's next worker after `rank`, or the number of workers. */
static int next_on(const struct layout *layout, int node, int rank)
{
    do
        rank++;
    while (rank < layout->workers && layout->node_of[rank] != node);
    return rank;
}

static void pair_workers(struct stream *stream, int far_node)
{
    const struct layout *layout = job_layout(stream->request->job);
    const int rank = job_rank(stream->request->job);
    int sender = 0, receiver = next_on(layout, far_node, -1);
    do {
        if (rank == sender || rank == receiver) {
            stream->sends = rank == sender;
            stream->peer = stream->sends ? receiver : sender;
        }
        stream->senders++;
        sender = next_on(layout, layout->node_of[0], sender);
        receiver = next_on(layout, far_node, receiver);
    } while (stream->request->whole_node && sender < layout->workers && receiver < layout->workers);
}

static enum status stream_open(struct stream *stream)
{
    struct transfer *transfers;
    double round_trip_s;
    int far_node;
    TRY(find_farthest(stream->request->job, &far_node, &round_trip_s));
    stream->long_s = fmax(stream->request->burst_s, LONG_ROUND_TRIPS * round_trip_s);
    pair_workers(stream, far_node);
    TRY(NEW_IN(stream->request->memory, stream->data, MESSAGE_MOST));
    TRY(NEW_IN(stream->request->memory, transfers, SLOTS));
    for (size_t i = 0; i < SLOTS; i++) {
        transfers[i].connections = stream->request->connections;
        stream->unused[stream->unused_count++] = &transfers[i];
    }
    return STATUS_OK;
}

/* Post as many of the *left messages as possible. */
static enum status post_messages(struct stream *stream, size_t bytes, size_t *left)
{
    struct transport *transport = stream->request->transport;
    while (*left > 0 && stream->unused_count > 0) {
        struct transfer *transfer = stream->unused[stream->unused_count - 1];
        const enum status status =
            stream->sends ? transport->ops->send(transport, stream->peer, TAG, stream->data, bytes, transfer)
                          : transport->ops->receive(transport, TRANSPORT_ANY, TAG, 0, stream->data, bytes, transfer);
        if (status != STATUS_OK)
            return status;
        stream->unused_count--;
        --*left;
    }
    return STATUS_OK;
}

static enum status run_burst(struct stream *stream, size_t bytes)
{
    struct transport *transport = stream->request->transport;
    struct job *job = stream->request->job;
    const size_t per_connection = (bytes - 1) / (CONNECTIONS_MOST * MESSAGE_MOST) + 1; /* messages */
    const size_t messages = CONNECTIONS_MOST * per_connection, message = bytes / messages;
    const uint64_t due = deadline_after(job_deadline(job));
    unsigned idle = 0;
    for (size_t left = messages; left > 0 || stream->unused_count < SLOTS;) {
        size_t count = 0;
        TRY(job_check(job));
        TRY(post_messages(stream, message, &left));
        struct transfer *done[SLOTS];
        TRY(transport->ops->progress(transport, done, SLOTS, &count));
        for (size_t i = 0; i < count; i++) {
            TRY(done[i]->status);
            stream->unused[stream->unused_count++] = done[i];
        }
        idle = count > 0 ? 0 : idle + 1;
        if (idle > 0 && deadline_passed(due))
            return fail(STATUS_TIMEOUT, "measuring the link to worker %s took over %.3g s: raise the deadline",
                        rank_name(transport->names, stream->peer).text, job_deadline(job));
        if (idle > 0)
            transport->ops->wait(transport, WAIT_NS, idle);
    }
    return STATUS_OK;
}

/* On a slow or a long link, a burst takes much longer than was asked for, so fewer of them must do. */
static bool is_enough(const struct stream *stream, int long_bursts, double their_s)
{
    return long_bursts >= LONG_BURSTS_LEAST && their_s >= LONG_BURSTS * stream->request->burst_s;
}

/* Each reduction also starts the next burst. It reaches a receiver as late as the first data does. */
enum status rates_measure(const struct rates_request *request, double *bytes_per_s)
{
    struct stream stream = {.request = request, .peer = -1};
    TRY(stream_open(&stream));
    double bytes = fmax(FIRST_BURST, MARGIN * stream.long_s * request->expected_bytes_per_s);
    double long_bursts_s = 0;
    *bytes_per_s = 0;
    for (int long_bursts = 0; !is_enough(&stream, long_bursts, long_bursts_s);) {
        const double began_s = clock_seconds();
        if (stream.peer >= 0)
            TRY(run_burst(&stream, (size_t)bytes));
        double seconds = clock_seconds() - began_s;
        TRY(job_reduce(request->job, &seconds, 0, 1));
        if (seconds >= stream.long_s) {
            *bytes_per_s = fmax(*bytes_per_s, bytes * stream.senders / seconds);
            long_bursts++;
            long_bursts_s += seconds;
        } else {
            bytes *= fmin(GROWTH_MOST, MARGIN * stream.long_s / seconds);
            long_bursts = 0;
            long_bursts_s = 0;
        }
    }
    return STATUS_OK;
}

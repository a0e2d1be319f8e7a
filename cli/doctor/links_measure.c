/* links_measure.c - ping-pong between hosts. It uses the bare transport, so that one dead link does not end the job. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/doctor/links.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/transport.h"

enum { SMALL_BYTES = 8, SMALL_TRIPS = 50, LARGE_BYTES = 1 << 20, LARGE_TRIPS = 6, FAILED_ROUNDS = 3, TAG = 1 };

struct message {
    struct transfer transfer;
    bool done;
    unsigned char data[LARGE_BYTES]; /* The first byte is 1 in the last message of its size. */
};

struct game {
    struct job *job;
    struct transport *transport;
    struct message *out, *in;
    int peer;
    double patience; /* seconds per round trip */
    uint64_t due;
};

/* What the lower host of a pair reports after a round. */
struct score {
    struct host_link link;
    char failure[sizeof((struct links *)0)->failure];
};

static enum status advance(const struct game *game, unsigned idle)
{
    struct transfer *done = nullptr;
    size_t count = 0;
    TRY(game->transport->ops->progress(game->transport, &done, 1, &count));
    if (count > 0) {
        ((struct message *)done->context)->done = true;
        return STATUS_OK;
    }
    TRY(job_check(game->job));
    if (deadline_passed(game->due))
        return fail(STATUS_TIMEOUT, "no answer within %.3g s", game->patience);
    game->transport->ops->wait(game->transport, deadline_left_ns(game->due), idle);
    return STATUS_OK;
}

static enum status post(const struct game *game, struct message *message, bool sends, size_t bytes)
{
    struct transport *transport = game->transport;
    message->transfer = (struct transfer){.context = message};
    message->done = false;
    for (unsigned idle = 0;; idle++) {
        const enum status status =
            sends ? transport->ops->send(transport, game->peer, TAG, message->data, bytes, &message->transfer)
                  : transport->ops->receive(transport, game->peer, TAG, 0, message->data, bytes, &message->transfer);
        if (status != STATUS_AGAIN)
            return status;
        TRY(advance(game, idle));
    }
}

static enum status await(const struct game *game, const struct message *message)
{
    for (unsigned idle = 0; !message->done; idle++)
        TRY(advance(game, idle));
    return message->transfer.status;
}

/* Set *seconds to half of the shortest round trip. A slow link gets fewer trips. */
static enum status serve(struct game *game, size_t bytes, int trips, double *seconds)
{
    const uint64_t enough = deadline_after(game->patience / 4);
    *seconds = INFINITY;
    for (int trip = 1, last = 0; !last; trip++) {
        last = trip == trips || (trip > 1 && deadline_passed(enough)); /* the first trip connects */
        for (size_t i = 0; i < bytes; i++)
            game->out->data[i] = (unsigned char)(i == 0 ? (size_t)last : i % 251 + (size_t)trip);
        game->due = deadline_after(game->patience);
        TRY(post(game, game->in, false, bytes));
        const double began = clock_seconds();
        TRY(post(game, game->out, true, bytes));
        TRY(await(game, game->out));
        TRY(await(game, game->in));
        *seconds = fmin(*seconds, (clock_seconds() - began) / 2);
        if (memcmp(game->in->data, game->out->data, bytes) != 0)
            return fail(STATUS_MISMATCH, "a message of %zu bytes returned with other contents", bytes);
    }
    return STATUS_OK;
}

static enum status echo(struct game *game, size_t bytes, int trips)
{
    for (int trip = 1, last = 0; !last; trip++) {
        game->due = deadline_after(game->patience);
        TRY(post(game, game->in, false, bytes));
        TRY(await(game, game->in));
        last = trip == trips || game->in->data[0] != 0;
        TRY(post(game, game->in, true, bytes));
        TRY(await(game, game->in));
    }
    return STATUS_OK;
}

static void play(struct game *game, bool serves, struct score *score)
{
    struct host_link *link = &score->link;
    double seconds = NAN;
    link->state = LINK_SILENT;
    enum status status =
        serves ? serve(game, SMALL_BYTES, SMALL_TRIPS, &link->speed.latency) : echo(game, SMALL_BYTES, SMALL_TRIPS);
    if (status == STATUS_OK) {
        link->state = LINK_STALLS;
        status = serves ? serve(game, LARGE_BYTES, LARGE_TRIPS, &seconds) : echo(game, LARGE_BYTES, LARGE_TRIPS);
    }
    link->speed.bandwidth = LARGE_BYTES / seconds;
    link->state = status == STATUS_OK ? LINK_WORKS : status == STATUS_MISMATCH ? LINK_GARBLES : link->state;
    if (status == STATUS_OK)
        return;
    (void)snprintf(score->failure, sizeof score->failure, "%s", status_message());
    game->out = game->in = nullptr; /* the transport can still use them */
}

/* Enter the scores of one round into the table. Returns true if a link failed. */
static bool record(const struct job *job, int round, const struct score *scores, struct links *links)
{
    bool failed = false;
    for (int host = 0; host < links->hosts; host++) {
        const int partner = links_partner(links->hosts, round, host);
        const struct score *score = &scores[links_first_worker(job_layout(job), host)];
        if (partner <= host)
            continue;
        *links_between(links, host, partner) = score->link;
        failed = failed || score->link.state != LINK_WORKS;
        if (links->failure[0] == '\0')
            memcpy(links->failure, score->failure, sizeof links->failure);
    }
    return failed;
}

enum status links_measure(struct job *job, struct transport *transport, struct links *links)
{
    struct game game = {.job = job, .transport = transport, .patience = job_deadline(job) / 4};
    struct score *scores = nullptr;
    const int host = job_layout(job)->node_of[job_rank(job)];
    TRY(NEW_IN(&links->memory, scores, (size_t)job_size(job)));
    for (int round = 0, failed = 0; round < links_rounds(links->hosts) && failed < FAILED_ROUNDS; round++) {
        struct score mine = {.link.state = LINK_UNTESTED};
        const int partner = links_partner(links->hosts, round, host);
        if (partner != host && job_rank(job) == links_first_worker(job_layout(job), host)) {
            if (game.in == nullptr) {
                TRY(NEW_IN(&links->memory, game.out, 1));
                TRY(NEW_IN(&links->memory, game.in, 1));
            }
            game.peer = links_first_worker(job_layout(job), partner);
            play(&game, host < partner, &mine);
        }
        TRY(job_gather(job, &mine, sizeof mine, scores));
        if (job_rank(job) == 0)
            failed += record(job, round, scores, links);
        TRY(job_broadcast(job, 0, &failed, sizeof failed));
    }
    return STATUS_OK;
}

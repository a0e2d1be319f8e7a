/* team.c - creates teams (sub-communicators). The members agree on a team id that none of them uses yet. */
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "comm/collective/comm_internal.h"

constexpr int TEAM_IDS = 256;
#define TEAM_ID_BYTES (TEAM_IDS / 8)

int team_rank(const struct team *team)
{
    return team->rank;
}

static enum status check_ranks(const struct comm *comm, const int *ranks, int count, int *mine)
{
    *mine = -1;
    for (int i = 0; i < count; i++) {
        if (ranks[i] < 0 || ranks[i] >= comm_size(comm))
            return fail(STATUS_USAGE, "process group: rank %d is not in 0..%d", ranks[i], comm_size(comm) - 1);
        for (int j = 0; j < i; j++)
            if (ranks[j] == ranks[i])
                return fail(STATUS_USAGE, "process group: rank %d is listed twice", ranks[i]);
        if (ranks[i] == comm_rank(comm))
            *mine = i;
    }
    return *mine >= 0 ? STATUS_OK
                      : fail(STATUS_USAGE, "process group: this worker, rank %d, is not a member", comm_rank(comm));
}

struct agreement {
    struct wire_header header;         /* `hash` identifies the member list; `sequence` carries the chosen id */
    unsigned char used[TEAM_ID_BYTES]; /* bit i is set if a member uses id i */
};

/* Consume one WIRE_TEAM message for the team that is being created. Returns false if none has arrived. */
static bool take_message(struct calls *calls, struct agreement *agreement)
{
    for (struct early **at = &calls->early; *at != nullptr; at = &(*at)->next) {
        struct early *early = *at;
        if (early->header.class != WIRE_TEAM || early->header.hash != agreement->header.hash)
            continue;
        for (uint32_t i = 0; i < early->header.bytes && i < TEAM_ID_BYTES; i++)
            agreement->used[i] |= early->payload[i];
        agreement->header.sequence = early->header.sequence;
        *at = early->next;
        free(early);
        return true;
    }
    return false;
}

/* Wait until `messages` messages have arrived and all our outgoing messages are sent. An unsent message could stall a
 * peer, because the application need not poll after team_create() returns. */
static enum status await_messages(struct comm *comm, struct agreement *agreement, int messages)
{
    unsigned idle = 0;
    TRY(mail_flush(&comm->calls.mail));
    while (messages > 0 || comm->calls.mail.outgoing > 0) {
        if (messages > 0 && take_message(&comm->calls, agreement))
            messages--;
        else
            TRY(comm_wait_step(comm, &idle));
    }
    return STATUS_OK;
}

static uint64_t lowest_free(const unsigned char used[TEAM_ID_BYTES])
{
    uint64_t id = 0;
    while (id < TEAM_IDS && (used[id / 8] >> (id % 8)) & 1)
        id++;
    return id;
}

/* Each member sends its used ids to member 0, which replies with the lowest id that is free everywhere. */
static enum status agree_on_id(struct comm *comm, struct team *team)
{
    struct mail *mail = &comm->calls.mail;
    const uint64_t hash = hash_bytes(HASH_START, team->ranks, (size_t)team->size * sizeof *team->ranks);
    struct agreement agreement = {.header = {.class = WIRE_TEAM, .hash = hash}};
    for (const struct team *other = comm->calls.teams; other != nullptr; other = other->next)
        agreement.used[other->id / 8] |= (unsigned char)(1U << (other->id % 8));
    if (mail->transport->peers != nullptr) { /* Emulated peers have this worker's teams. */
        agreement.header.sequence = lowest_free(agreement.used);
    } else if (team->rank == 0) {
        TRY(await_messages(comm, &agreement, team->size - 1));
        agreement.header.sequence = lowest_free(agreement.used);
        for (int i = 1; i < team->size; i++)
            TRY(mail_send(mail, nullptr, team->ranks[i], &agreement.header, nullptr, 0));
        TRY(await_messages(comm, &agreement, 0));
    } else {
        TRY(mail_send(mail, nullptr, team->ranks[0], &agreement.header, agreement.used, TEAM_ID_BYTES));
        TRY(await_messages(comm, &agreement, 1));
    }
    if (agreement.header.sequence >= TEAM_IDS)
        return fail(STATUS_REFUSED, "process group: more than %d groups at once: destroy some first", TEAM_IDS - 1);
    team->id = (uint8_t)agreement.header.sequence;
    return STATUS_OK;
}

enum status team_create(struct comm *comm, const int *ranks, int count, struct team **out)
{
    enum status status = STATUS_OK;
    int mine = -1;
    struct team *team;
    if (count < 1)
        return fail(STATUS_USAGE, "process group: at least one worker is needed");
    TRY(check_ranks(comm, ranks, count, &mine));
    TRY(NEW(team, 1));
    *team = (struct team){.comm = comm, .rank = mine, .size = count};
    comm_enter(comm);
    comm->waiters++;
    comm->moved = true; /* restarts the deadline */
    TRY_TO(done, comm_failed(comm));
    TRY_TO(done, NEW(team->ranks, (size_t)count));
    memcpy(team->ranks, ranks, (size_t)count * sizeof *ranks);
    TRY_TO(done, team_set_job_ranks(team, comm->request.transport->names));
    TRY_TO(done, agree_on_id(comm, team));
    calls_add_team(&comm->calls, team);
    *out = team;
done:
    comm->waiters--;
    comm_leave(comm);
    if (status < 0)
        team_destroy(team);
    return status;
}

void team_destroy(struct team *team)
{
    if (team == nullptr || team == &team->comm->world)
        return;
    comm_enter(team->comm);
    calls_remove_team(&team->comm->calls, team);
    comm_leave(team->comm);
    free(team);
}

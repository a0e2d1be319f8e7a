/* repeat.c - see repeat.h. */
#include "nn/train/repeat.h"

#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/hash.h"

constexpr size_t MOST_LIST_BYTES = (size_t)2000 << 20; /* the simulator's longest list takes about half of this */
constexpr int MAX_LAG = 3;                             /* passes for which a worker may wait inside a meeting */

struct repeat {
    size_t next;     /* index of the first entry that has not been performed */
    uint64_t *clock; /* each worker's time since the last barrier, if a pass takes 1 and all else takes 0 */
};

/* ---- opening ---- */

static enum status read_list(struct trainer *trainer)
{
    const char *path = trainer->settings->meetings;
    char *text;
    size_t bytes;
    TRY(file_read(path, MOST_LIST_BYTES, &text, &bytes));
    trainer->meetings_hash = hash_bytes(HASH_START, text, bytes);
    const enum status status = meetings_parse(text, path, trainer->plan, trainer->steps, &trainer->meetings);
    free(text);
    return status;
}

static void warn_of_threads(const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const int theirs = trainer->meetings->threads;
    const int ours = settings->platform != nullptr ? 1 : settings->threads;
    char line[160];
    if (!trainer->meetings->live || settings->on_device || theirs == ours || job_rank(trainer->job) != 0)
        return;
    if (theirs > 0)
        (void)snprintf(line, sizeof line,
                       "--meetings: its workers had %d thread%s each, and these have %d: rounding may differ", theirs,
                       plural((size_t)theirs), ours);
    else
        (void)snprintf(line, sizeof line,
                       "--meetings: its workers had different --threads: rounding differs unless each worker has its "
                       "original count");
    trainer->request->note(trainer->request->context, line);
}

enum status repeat_read(struct trainer *trainer)
{
    int rank;
    if (trainer->settings->meetings == nullptr)
        return STATUS_OK;
    job_enter(trainer->job, JOB_FILES);
    const enum status status = read_list(trainer);
    job_enter(trainer->job, JOB_COMPUTES);
    if (status < 0)
        return fail_context(status, "--meetings");
    TRY(together_equal(trainer->job, &trainer->meetings_hash, sizeof trainer->meetings_hash, &rank));
    if (rank >= 0)
        return fail(STATUS_MISMATCH,
                    "--meetings: the files of rank 0 and rank %d differ: use the same list on all workers", rank);
    warn_of_threads(trainer);
    return plan_ending(trainer->plan, trainer->steps, &trainer->ending); /* The list can have made the plan tolerant. */
}

enum status repeat_open(struct trainer *trainer)
{
    const size_t workers = (size_t)job_size(trainer->job);
    if (trainer->meetings == nullptr)
        return STATUS_OK;
    TRY(NEW_IN(&trainer->memory, trainer->repeat, 1));
    TRY(NEW_IN(&trainer->memory, trainer->repeat->clock, workers));
    TRY(NEW_IN(&trainer->memory, trainer->alive, workers));
    for (size_t rank = 0; rank < workers; rank++)
        trainer->alive[rank] = true;
    return STATUS_OK;
}

/* ---- entries ---- */

enum status repeat_barrier(const struct trainer *trainer)
{
    if (trainer->repeat == nullptr)
        return STATUS_OK;
    memset(trainer->repeat->clock, 0, (size_t)job_size(trainer->job) * sizeof(uint64_t));
    return job_barrier(trainer->job);
}

/* A collective would time out if one member came many passes before another. Insert a barrier before such a meeting. */
static enum status limit_lag(const struct trainer *trainer, const struct meetings_entry *entry)
{
    uint64_t *clock = trainer->repeat->clock, first = UINT64_MAX, last = 0;
    for (int k = 0; k < entry->members; k++) {
        const uint64_t arrival = clock[entry->member[k].rank];
        first = arrival < first ? arrival : first;
        last = arrival > last ? arrival : last;
    }
    for (int k = 0; k < entry->members; k++)
        clock[entry->member[k].rank] = last + (entry->kind == ENTRY_PASS);
    return last - first > MAX_LAG ? repeat_barrier(trainer) : STATUS_OK;
}

enum status repeat_join(const struct trainer *trainer, const struct meetings_entry *entry)
{
    for (int v = 0; v < trainer->plan->vectors; v++)
        if (acts_vector(trainer->acts, v) != nullptr)
            TRY(exchanges_meet(trainer->exchanges, entry, true, acts_vector(trainer->acts, v)));
    TRY(exchanges_copy_state(trainer->exchanges, entry, trainer->state, trainer->state_count));
    return exchanges_copy_count(trainer->exchanges, entry, &acts_state(trainer->acts)->updates);
}

static enum status perform(struct trainer *trainer, const struct meetings_entry *entry, uint64_t step, acts_pass *pass)
{
    const struct plan_step when = {.step = step, .rate = learning_rate_at(&trainer->rate, entry->rate_step)};
    struct script script;
    if (entry->kind == ENTRY_JOIN)
        return repeat_join(trainer, entry);
    TRY(meetings_script(trainer->plan, entry, when.rate, &script));
    for (const struct act *act = script.act; act < script.act + script.acts; act++) {
        if (act->kind == ACT_EXCHANGE)
            TRY(exchanges_meet(trainer->exchanges, entry, act->latest, acts_vector(trainer->acts, act->vector)));
        else
            TRY(acts_perform(trainer->acts, act, when, pass, trainer));
    }
    return STATUS_OK;
}

enum status repeat_step(struct trainer *trainer, struct plan_step when, acts_pass *pass)
{
    struct repeat *repeat = trainer->repeat;
    const size_t end = when.finishes ? trainer->meetings->entries : meetings_after(trainer->meetings, when.step + 1);
    while (repeat->next < end && acts_report(trainer->acts)->finite) {
        const struct meetings_entry *entry = &trainer->meetings->entry[repeat->next++];
        if (entry->kind == ENTRY_DEATH || entry->kind == ENTRY_JOIN)
            trainer->alive[entry->rank] = entry->kind == ENTRY_JOIN;
        TRY(limit_lag(trainer, entry));
        if (meetings_member(entry, job_rank(trainer->job)) >= 0)
            TRY(perform(trainer, entry, when.step, pass));
    }
    return STATUS_OK;
}

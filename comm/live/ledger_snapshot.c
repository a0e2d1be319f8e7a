/* ledger_snapshot.c - the shared part of a ledger as bytes, for a worker that cannot catch up record by record.
 * Snapshots are never stored, so their layout need only be the same on all workers of a job. */
#include <stdlib.h>
#include <string.h>

#include "comm/live/ledger_internal.h"

/* The workers' positions and states, both copies of the metadata, the journal, the lines and the rows follow it. */
struct snapshot_head {
    struct ledger_state state;
    uint64_t journal_bytes, lines_bytes;
    /* The rest are the fields of struct meetings with these names. */
    uint64_t steps, passes;
    double latest_s;
    int32_t threads;
    bool finishing, bounded, closed, live;
};

static void add(struct text *bytes, const void *data, size_t length)
{
    text_add_bytes(bytes, data, length);
}

void ledger_save_snapshot(const struct ledger *ledger, struct text *bytes)
{
    const size_t workers = (size_t)ledger->request.workers;
    const struct meetings *list = ledger->list;
    const struct snapshot_head head = {.state = ledger->state,
                                       .steps = list->steps,
                                       .passes = list->passes,
                                       .latest_s = list->latest_s,
                                       .threads = list->threads,
                                       .finishing = list->finishing,
                                       .bounded = list->bounded,
                                       .closed = list->closed,
                                       .live = list->live,
                                       .journal_bytes = ledger->journal.length,
                                       .lines_bytes = ledger->lines.length};
    add(bytes, &head, sizeof head);
    add(bytes, ledger->list->worker, workers * sizeof *ledger->list->worker);
    add(bytes, ledger->worker, workers * sizeof *ledger->worker);
    add(bytes, ledger->metadata, ledger->request.metadata_bytes);
    add(bytes, ledger->next_metadata, ledger->request.metadata_bytes);
    add(bytes, ledger->journal.data, ledger->journal.length);
    add(bytes, ledger->lines.data, ledger->lines.length);
    matchmaker_rows_save(ledger->rows, bytes);
}

static void take(const char **at, void *data, size_t length)
{
    memcpy(data, *at, length);
    *at += length;
}

static void take_text(const char **at, struct text *text, size_t length)
{
    text_clear(text);
    add(text, *at, length);
    *at += length;
}

static enum status take_list(struct ledger *ledger, const char **at, const struct snapshot_head *head)
{
    struct meetings theirs = {.steps = head->steps,
                              .passes = head->passes,
                              .latest_s = head->latest_s,
                              .finishing = head->finishing,
                              .bounded = head->bounded,
                              .closed = head->closed};
    const size_t workers = (size_t)ledger->request.workers;
    meetings_destroy(ledger->list);
    TRY(meetings_create(ledger->plan, theirs.steps, &ledger->list));
    TRY(NEW(theirs.worker, workers));
    take(at, theirs.worker, workers * sizeof *theirs.worker);
    meetings_adopt(ledger->list, &theirs);
    free(theirs.worker);
    ledger->list->live = head->live;
    ledger->list->threads = head->threads;
    return STATUS_OK;
}

enum status ledger_load_snapshot(struct ledger *ledger, const char *at, size_t length)
{
    const size_t workers = (size_t)ledger->request.workers;
    const size_t worker_bytes = workers * (sizeof(struct meetings_worker) + sizeof *ledger->worker);
    const size_t fixed = sizeof(struct snapshot_head) + worker_bytes + 2 * ledger->request.metadata_bytes;
    const char *end = at + length;
    struct snapshot_head head = {.journal_bytes = 0};
    if (length >= fixed)
        take(&at, &head, sizeof head);
    if (length < fixed || head.journal_bytes > length - fixed || head.lines_bytes > length - fixed - head.journal_bytes)
        return fail(STATUS_FORMAT, "an impossible ledger has arrived: start all workers with the same program");
    ledger_drop_work(ledger);
    TRY(take_list(ledger, &at, &head));
    pthread_mutex_lock(&ledger->lock);
    ledger->state = head.state;
    take(&at, ledger->worker, workers * sizeof *ledger->worker);
    pthread_mutex_unlock(&ledger->lock);
    take(&at, ledger->metadata, ledger->request.metadata_bytes);
    take(&at, ledger->next_metadata, ledger->request.metadata_bytes);
    take_text(&at, &ledger->journal, head.journal_bytes);
    take_text(&at, &ledger->lines, head.lines_bytes);
    return matchmaker_rows_load(ledger->rows, head.state.settled, at, (size_t)(end - at));
}

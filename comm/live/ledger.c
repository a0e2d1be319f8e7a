/* ledger.c - applies the journal's records, and hands out this worker's orders. See ledger.h. */
#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "base/hash.h"
#include "comm/live/ledger_internal.h"

constexpr double LOG_EVERY_S = 0.1;
constexpr int PIECE_BYTES = 1 << 16;
constexpr int MARK_BYTES_PER_WORKER = 4096; /* about 25 steps */
constexpr int REFERENCE_STEPS = 10;         /* fewer undisturbed steps are no reference for the throughput */

/* ---- this worker's orders ---- */

static enum status add_order(struct ledger *ledger, struct matchmaker_order order)
{
    if (ledger->next_order == ledger->orders)
        ledger->next_order = ledger->orders = 0;
    TRY(GROW_IN(&ledger->memory, ledger->order, ledger->order_capacity, ledger->orders + 1));
    ledger->order[ledger->orders++] = order;
    return STATUS_OK;
}

static bool is_own_work(const struct matchmaker_order *order)
{
    return order->kind == ORDER_ENTRY && (order->entry.kind == ENTRY_PASS || order->entry.kind == ENTRY_ACTS);
}

static void keep_own_work(struct ledger *ledger)
{
    size_t kept = ledger->next_order;
    for (size_t i = ledger->next_order; i < ledger->orders; i++)
        if (is_own_work(&ledger->order[i]))
            ledger->order[kept++] = ledger->order[i];
    ledger->orders = kept;
}

static void set_pass(struct ledger *ledger, bool runs)
{
    pthread_mutex_lock(&ledger->lock);
    ledger->pass = runs ? PASS_RUNS : PASS_NONE;
    pthread_mutex_unlock(&ledger->lock);
}

void ledger_drop_work(struct ledger *ledger)
{
    ledger->orders = ledger->next_order = 0;
    ledger->may_undo = ledger->undoes = false;
    set_pass(ledger, false);
}

bool ledger_next(struct ledger *ledger, struct matchmaker_order *order)
{
    if (ledger->next_order == ledger->orders)
        return false;
    *order = ledger->order[ledger->next_order++];
    if (order->kind != ORDER_ENTRY || order->entry.kind == ENTRY_ACTS)
        return true;
    if (order->entry.kind == ENTRY_PASS) {
        set_pass(ledger, true);
        return true;
    }
    ledger->may_undo = order->entry.kind == ENTRY_MEETING;
    order->entry.source = ledger->rank_of[order->entry.source];
    for (int i = 0; i < order->entry.members; i++)
        ledger->proposed[i].rank = ledger->rank_of[ledger->proposed[i].rank];
    return true;
}

void ledger_put_back(struct ledger *ledger)
{
    if (ledger->order[--ledger->next_order].entry.kind == ENTRY_PASS)
        set_pass(ledger, false);
}

uint64_t ledger_next_batch(const struct ledger *ledger)
{
    for (size_t i = ledger->next_order; i < ledger->orders; i++)
        if (ledger->order[i].kind == ORDER_ENTRY && ledger->order[i].entry.kind == ENTRY_PASS)
            return ledger->order[i].entry.batch;
    return ledger->list->worker[ledger->request.self].passes;
}

/* The caller holds the lock. */
static void send_report(const struct ledger *ledger, struct matchmaker_report report)
{
    report.odd_marks = ledger->state.odd_marks;
    if (ledger->socket >= 0 && matchmaker_report_send(ledger->socket, ledger->deadline, &report) < 0)
        (void)shutdown(ledger->socket, SHUT_RDWR);
}

void ledger_report(struct ledger *ledger, struct matchmaker_report report)
{
    pthread_mutex_lock(&ledger->lock);
    const bool ends_pass = report.kind == ENTRY_PASS && ledger->pass == PASS_RUNS;
    if (ends_pass) {
        ledger->pass = PASS_HAS_ENDED;
        ledger->pass_report = report;
    }
    if (ends_pass || report.kind != ENTRY_PASS)
        send_report(ledger, report);
    pthread_mutex_unlock(&ledger->lock);
}

/* ---- the log ---- */

static enum status write_lines(struct ledger *ledger)
{
    const struct text *lines = &ledger->lines;
    ledger->log_due_ns = deadline_after(LOG_EVERY_S);
    if (ledger->log == nullptr || ledger->written == lines->length)
        return STATUS_OK;
    const struct text rest = {.data = lines->data + ledger->written, .length = lines->length - ledger->written};
    ledger->written = lines->length;
    return meetings_log_add(ledger->log, &rest);
}

static enum status sync_lines(struct ledger *ledger)
{
    struct meetings_log_mark end;
    TRY(write_lines(ledger));
    return ledger->log != nullptr ? meetings_log_save(ledger->log, &end) : STATUS_OK;
}

/* The last line is not among the kept ones, because a death can still follow it. */
static enum status write_end(struct ledger *ledger)
{
    struct text line = {};
    if (ledger->log == nullptr)
        return STATUS_OK;
    meetings_text_end(ledger->list, &line);
    const enum status status = meetings_log_add(ledger->log, &line);
    text_release(&line);
    return status;
}

struct meetings_log_mark ledger_log_mark(const struct ledger *ledger)
{
    return ledger->state.lines_start;
}

enum status ledger_write_to(struct ledger *ledger, struct meetings_log *log)
{
    ledger->log = log;
    ledger->written = 0;
    return sync_lines(ledger);
}

/* ---- records ---- */

static double passes_per_s(const struct ledger *ledger, double until_s)
{
    return (double)(ledger->list->passes - ledger->state.first_passes) / (until_s - ledger->state.first_s);
}

static void note_change(struct ledger *ledger, const struct meetings_entry *entry)
{
    struct ledger_state *state = &ledger->state;
    pthread_mutex_lock(&ledger->lock);
    state->change[state->changes++ % LEDGER_CHANGES] = (struct ledger_change){.passes = entry->passes,
                                                                              .time_s = entry->time_s,
                                                                              .worker = entry->rank,
                                                                              .living = meetings_living(ledger->list),
                                                                              .joins = entry->kind == ENTRY_JOIN};
    if (entry->kind == ENTRY_JOIN) {
        ledger->worker[entry->rank].has_note = false;
        ledger->worker[entry->rank].loss = 0;
    }
    pthread_mutex_unlock(&ledger->lock);
}

static void settle_pause(struct ledger *ledger)
{
    if (!ledger->state.is_paused)
        return;
    ledger->state.is_paused = false;
    ledger->state.settled = ledger->state.paused;
    memcpy(ledger->metadata, ledger->next_metadata, ledger->request.metadata_bytes);
    matchmaker_rows_keep_from(ledger->rows, ledger->state.settled);
}

static enum status add_to_results(struct ledger *ledger, const struct meetings_entry *entry, double busy_s)
{
    meetings_text_entry(ledger->list, entry, &ledger->lines);
    if (entry->kind == ENTRY_PASS)
        TRY(matchmaker_rows_begin(ledger->rows, entry, &ledger->worker[entry->rank].pass_step));
    if (ledger->list->finishing)
        ledger->state.final_bytes += entry->bytes;
    if (!ledger->list->finishing && (entry->kind == ENTRY_MEETING || entry->kind == ENTRY_JOIN))
        matchmaker_rows_add_meeting(ledger->rows, busy_s, entry->bytes);
    if (entry->kind == ENTRY_DEATH && ledger->worker[entry->rank].passing)
        matchmaker_rows_lose(ledger->rows, ledger->worker[entry->rank].pass_step);
    return text_check(&ledger->lines);
}

static enum status add_entry(struct ledger *ledger, const struct meetings_entry *given, double busy_s)
{
    if (given->kind == ENTRY_PASS)
        settle_pause(ledger);
    meetings_forget(ledger->list, ledger->list->entries);
    TRY(meetings_add(ledger->list, ledger->plan, *given));
    struct meetings_entry entry = ledger->list->entry[0];
    const bool is_own = meetings_member(&entry, ledger->request.self) >= 0;
    if (ledger->request.has_results)
        TRY(add_to_results(ledger, &entry, busy_s));
    if (entry.kind == ENTRY_PASS || entry.kind == ENTRY_DEATH)
        ledger->worker[entry.rank].passing = entry.kind == ENTRY_PASS;
    if (entry.kind == ENTRY_DEATH || entry.kind == ENTRY_JOIN)
        note_change(ledger, &entry);
    if (is_own && entry.kind == ENTRY_MEETING)
        ledger->may_undo = false;
    if (is_own && (entry.kind == ENTRY_MEETING || entry.kind == ENTRY_JOIN))
        ledger->is_exchanging = false;
    if (is_own && entry.kind == ENTRY_DEATH)
        ledger_drop_work(ledger);
    entry.member = entry.owned_member = nullptr;
    const struct matchmaker_order order = {.kind = ORDER_ENTRY, .entry = entry};
    return is_own && is_own_work(&order) ? add_order(ledger, order) : STATUS_OK;
}

static enum status take_proposal(struct ledger *ledger, struct meetings_entry entry)
{
    if (meetings_member(&entry, ledger->request.self) < 0)
        return STATUS_OK;
    for (int i = 0; i < entry.members; i++)
        ledger->proposed[i] = (struct meeting_member){.rank = entry.member[i].rank, .visited = entry.member[i].visited};
    ledger->is_exchanging = true;
    TRY(meetings_preview(ledger->list, ledger->plan, &entry, ledger->proposed));
    return add_order(ledger, (struct matchmaker_order){.kind = ORDER_ENTRY, .entry = entry});
}

static enum status end_pass(struct ledger *ledger, const struct journal_record *record)
{
    if (record->entry.members != 1 || !ledger->worker[record->entry.member[0].rank].passing)
        return fail(STATUS_FORMAT, "the journal ends a pass that has not begun");
    const int worker = record->entry.member[0].rank;
    struct ledger_worker *state = &ledger->worker[worker];
    state->passing = false;
    state->loss = record->report.loss;
    if (ledger->request.has_results)
        matchmaker_rows_report(ledger->rows, state->pass_step, &record->report);
    if (worker == ledger->request.self)
        set_pass(ledger, false);
    pthread_mutex_lock(&ledger->lock);
    state->has_note = record->report.has_note;
    memcpy(state->note, record->report.note, sizeof state->note);
    pthread_mutex_unlock(&ledger->lock);
    if (ledger->state.is_paced)
        return STATUS_OK;
    ledger->state.is_paced = true;
    return add_order(ledger, (struct matchmaker_order){.kind = ORDER_PACE, .pace_s = record->report.busy_s});
}

static enum status begin_pause(struct ledger *ledger, const struct journal_record *record)
{
    ledger->state.is_paused = true;
    ledger->state.paused = record->pause.steps;
    matchmaker_rows_pause(ledger->rows, record->step_end_s);
    TRY(write_lines(ledger));
    if (ledger->list->finishing) {
        TRY(meetings_end(ledger->list, record->entry.time_s));
        TRY(write_end(ledger));
    }
    return add_order(ledger, (struct matchmaker_order){.kind = ORDER_PAUSE, .pause = record->pause});
}

static enum status begin_final_acts(struct ledger *ledger)
{
    settle_pause(ledger);
    if (ledger->request.has_results)
        meetings_text_finish(&ledger->lines);
    return meetings_finish(ledger->list, ledger->plan);
}

/* Rank 0 confirms a mark only after its lines are on disk. So nobody needs what precedes the previous mark. */
static enum status take_mark(struct ledger *ledger)
{
    struct ledger_state *state = &ledger->state;
    TRY(sync_lines(ledger));
    state->journal_start.bytes += state->journal_marked;
    state->journal_start.hash = hash_bytes(state->journal_start.hash, ledger->journal.data, state->journal_marked);
    journal_drop(&ledger->journal, state->journal_marked);
    state->journal_marked = ledger->journal.length;

    state->lines_start.bytes += state->lines_marked;
    state->lines_start.hash = hash_bytes(state->lines_start.hash, text_string(&ledger->lines), state->lines_marked);
    journal_drop(&ledger->lines, state->lines_marked);
    state->lines_marked = ledger->written = ledger->lines.length;

    pthread_mutex_lock(&ledger->lock);
    state->odd_marks = !state->odd_marks;
    pthread_mutex_unlock(&ledger->lock);
    return STATUS_OK;
}

static enum status begin_generation(struct ledger *ledger, const struct meetings_entry *survivors)
{
    struct ledger_state *state = &ledger->state;
    const uint64_t steps = (ledger->list->passes - state->first_passes) / (uint64_t)ledger->list->workers;
    if (state->changes == 0 && steps >= REFERENCE_STEPS)
        state->undisturbed = passes_per_s(ledger, ledger->list->latest_s);
    state->generations++;
    ledger->is_exchanging = false;
    state->is_paused = state->is_paced = false;
    ledger->undoes = ledger->undoes || ledger->may_undo;
    ledger->may_undo = false;
    keep_own_work(ledger);
    for (int worker = 0; worker < ledger->list->workers; worker++) {
        const struct meetings_entry death = {.kind = ENTRY_DEATH,
                                             .members = 1,
                                             .member = &(struct meeting_member){.rank = worker},
                                             .time_s = survivors->time_s};
        if (ledger->list->worker[worker].alive && meetings_member(survivors, worker) < 0)
            TRY(add_entry(ledger, &death, 0));
    }
    return STATUS_OK;
}

static enum status apply_record(struct ledger *ledger, const struct journal_record *record)
{
    switch (record->kind) {
    case RECORD_ENTRY:
        return add_entry(ledger, &record->entry, record->report.busy_s);
    case RECORD_PROPOSAL:
        return take_proposal(ledger, record->entry);
    case RECORD_PASS_END:
        return end_pass(ledger, record);
    case RECORD_PAUSE:
        return begin_pause(ledger, record);
    case RECORD_FINISH:
        return begin_final_acts(ledger);
    case RECORD_MARK:
        return take_mark(ledger);
    default:
        return begin_generation(ledger, &record->entry);
    }
}

enum status ledger_apply(struct ledger *ledger, const char *bytes, size_t length, size_t *used)
{
    struct ledger_state *state = &ledger->state;
    ledger->heard_s = clock_seconds();
    for (*used = 0;;) {
        struct journal_record record;
        size_t size = 0;
        const char *next = bytes + *used;
        const enum status status =
            journal_get(next, length - *used, ledger->list->workers, ledger->member, &record, &size);
        if (status != STATUS_OK)
            return status == STATUS_AGAIN ? text_check(&ledger->journal) : status;
        *used += size;
        text_add_bytes(&ledger->journal, next, size);
        state->journal_end.bytes += size;
        state->journal_end.hash = hash_bytes(state->journal_end.hash, next, size);
        state->now_s = fmax(state->now_s, record.entry.time_s);
        TRY(apply_record(ledger, &record));
    }
}

enum status ledger_receive(struct ledger *ledger)
{
    char piece[PIECE_BYTES];
    size_t used = 0;
    const ssize_t got = recv(ledger->socket, piece, sizeof piece, 0);
    if (got < 0 && (errno == EAGAIN || errno == EINTR))
        return STATUS_OK;
    if (got <= 0)
        return fail(STATUS_PEER_LOST, "the connection to the coordinator was lost");
    text_add_bytes(&ledger->inbox, piece, (size_t)got);
    TRY(text_check(&ledger->inbox));
    TRY(ledger_apply(ledger, ledger->inbox.data, ledger->inbox.length, &used));
    journal_drop(&ledger->inbox, used);
    return deadline_passed(ledger->log_due_ns) ? write_lines(ledger) : STATUS_OK;
}

/* ---- connecting ---- */

static enum status create_matchmaker(struct ledger *ledger, const struct star *star, uint64_t seed,
                                     struct matchmaker **matchmaker)
{
    const int workers = ledger->list->workers;
    struct meetings present = *ledger->list;
    bool *passing;
    present.latest_s = ledger->state.now_s;
    TRY(meetings_create(ledger->plan, present.steps, &ledger->matchmakers_list));
    meetings_adopt(ledger->matchmakers_list, &present);
    TRY(NEW(passing, (size_t)workers));
    for (int worker = 0; worker < workers; worker++) {
        ledger->hub[worker] = ledger->rank_of[worker] >= 0 ? star->hub[ledger->rank_of[worker]] : -1;
        passing[worker] = ledger->worker[worker].passing;
    }
    const struct matchmaker_request request = {.plan = ledger->plan,
                                               .list = ledger->matchmakers_list,
                                               .seed = seed,
                                               .socket = ledger->hub,
                                               .deadline = ledger->deadline,
                                               .passing = passing,
                                               .odd_marks = ledger->state.odd_marks,
                                               .mark_bytes = (size_t)workers * MARK_BYTES_PER_WORKER};
    const enum status status = matchmaker_create(&request, matchmaker);
    free(passing);
    return status;
}

enum status ledger_connect(struct ledger *ledger, const struct star *star, uint64_t seed, double deadline,
                           struct matchmaker **matchmaker)
{
    text_clear(&ledger->inbox);
    pthread_mutex_lock(&ledger->lock);
    ledger->socket = star->own;
    ledger->deadline = deadline;
    if (ledger->pass == PASS_HAS_ENDED)
        send_report(ledger, ledger->pass_report);
    pthread_mutex_unlock(&ledger->lock);
    return star->hub != nullptr ? create_matchmaker(ledger, star, seed, matchmaker) : STATUS_OK;
}

void ledger_disconnect(struct ledger *ledger)
{
    pthread_mutex_lock(&ledger->lock);
    ledger->socket = -1;
    pthread_mutex_unlock(&ledger->lock);
    ledger->log = nullptr;
    meetings_destroy(ledger->matchmakers_list);
    ledger->matchmakers_list = nullptr;
}

/* ---- queries ---- */

const struct meetings *ledger_list(const struct ledger *ledger)
{
    return ledger->list;
}

bool ledger_is_alive(const struct ledger *ledger)
{
    return ledger->list != nullptr && ledger->list->worker[ledger->request.self].alive;
}

uint64_t ledger_epoch(const struct ledger *ledger)
{
    return ledger_is_alive(ledger) ? ledger->state.generations + 1 : 0;
}

void ledger_set_epoch(struct ledger *ledger, uint64_t epoch)
{
    ledger->state.generations = epoch - 1;
}

uint64_t ledger_position(const struct ledger *ledger)
{
    return ledger->state.journal_end.bytes;
}

bool ledger_is_exchanging(const struct ledger *ledger)
{
    return ledger->is_exchanging;
}

double ledger_reported_loss(const struct ledger *ledger, int worker)
{
    return ledger->worker[worker].loss;
}

bool ledger_may_undo(const struct ledger *ledger)
{
    return ledger->may_undo;
}

double ledger_time_s(const struct ledger *ledger)
{
    return ledger->state.now_s;
}

uint64_t ledger_final_bytes(const struct ledger *ledger)
{
    return ledger->state.final_bytes;
}

bool ledger_note(struct ledger *ledger, int worker, unsigned char note[MATCHMAKER_NOTE_BYTES])
{
    pthread_mutex_lock(&ledger->lock);
    const bool has_note = ledger->worker[worker].has_note;
    memcpy(note, ledger->worker[worker].note, MATCHMAKER_NOTE_BYTES);
    pthread_mutex_unlock(&ledger->lock);
    return has_note;
}

bool ledger_take_row(struct ledger *ledger, struct matchmaker_row *row)
{
    return matchmaker_rows_take(ledger->rows, row);
}

uint64_t ledger_settled(const struct ledger *ledger)
{
    return ledger->state.settled;
}

const void *ledger_metadata(const struct ledger *ledger)
{
    return ledger->metadata;
}

void ledger_set_metadata(struct ledger *ledger, const void *metadata)
{
    memcpy(ledger->next_metadata, metadata, ledger->request.metadata_bytes);
}

uint64_t ledger_changes(struct ledger *ledger)
{
    pthread_mutex_lock(&ledger->lock);
    const uint64_t changes = ledger->state.changes;
    pthread_mutex_unlock(&ledger->lock);
    return changes;
}

struct ledger_change ledger_change(struct ledger *ledger, uint64_t number)
{
    pthread_mutex_lock(&ledger->lock);
    const struct ledger_change change = ledger->state.change[number % LEDGER_CHANGES];
    pthread_mutex_unlock(&ledger->lock);
    return change;
}

double ledger_throughput_kept(const struct ledger *ledger)
{
    const struct ledger_state *state = &ledger->state;
    if (state->generations <= 1 && state->changes == 0)
        return 1;
    return state->undisturbed > 0 ? passes_per_s(ledger, state->now_s) / state->undisturbed : (double)NAN;
}

/* ---- create, destroy ---- */

void ledger_begin(struct ledger *ledger, struct meetings *start, struct meetings_log_mark mark, const void *metadata)
{
    meetings_destroy(ledger->list);
    ledger->list = start;
    ledger->heard_s = clock_seconds();
    text_clear(&ledger->journal);
    text_clear(&ledger->lines);
    pthread_mutex_lock(&ledger->lock);
    ledger->state = (struct ledger_state){.journal_start.hash = HASH_START,
                                          .journal_end.hash = HASH_START,
                                          .lines_start = mark,
                                          .settled = start->passes / (uint64_t)start->workers,
                                          .now_s = start->latest_s,
                                          .first_passes = start->passes,
                                          .first_s = start->latest_s};
    memset(ledger->worker, 0, (size_t)start->workers * sizeof *ledger->worker);
    pthread_mutex_unlock(&ledger->lock);
    matchmaker_rows_keep_from(ledger->rows, ledger->state.settled);
    memcpy(ledger->metadata, metadata, ledger->request.metadata_bytes);
    ledger_set_metadata(ledger, metadata);
    ledger_drop_work(ledger);
}

void ledger_make_unique(struct ledger *ledger, uint64_t random)
{
    ledger->state.journal_start.hash = ledger->state.journal_end.hash = random;
}

void ledger_set_first_note(struct ledger *ledger, const unsigned char note[MATCHMAKER_NOTE_BYTES])
{
    struct ledger_worker *state = &ledger->worker[ledger->request.self];
    pthread_mutex_lock(&ledger->lock);
    state->has_note = true;
    memcpy(state->note, note, sizeof state->note);
    pthread_mutex_unlock(&ledger->lock);
}

static enum status set_up(struct ledger *ledger)
{
    const size_t workers = (size_t)ledger->request.workers;
    TRY(NEW_IN(&ledger->memory, ledger->worker, workers));
    TRY(NEW_IN(&ledger->memory, ledger->metadata, ledger->request.metadata_bytes));
    TRY(NEW_IN(&ledger->memory, ledger->next_metadata, ledger->request.metadata_bytes));
    TRY(NEW_IN(&ledger->memory, ledger->proposed, workers));
    TRY(NEW_IN(&ledger->memory, ledger->rank_of, workers));
    TRY(NEW_IN(&ledger->memory, ledger->member, workers));
    TRY(NEW_IN(&ledger->memory, ledger->hub, workers));
    return matchmaker_rows_create(ledger->request.workers, 0, &ledger->rows);
}

enum status ledger_create(const struct ledger_request *request, struct ledger **out)
{
    TRY(NEW(*out, 1));
    (*out)->request = *request;
    (*out)->socket = -1;
    pthread_mutex_init(&(*out)->lock, nullptr);
    const enum status status = set_up(*out);
    if (status < 0) {
        ledger_destroy(*out);
        *out = nullptr;
    }
    return status;
}

void ledger_destroy(struct ledger *ledger)
{
    if (ledger == nullptr)
        return;
    ledger_disconnect(ledger);
    meetings_destroy(ledger->list);
    matchmaker_rows_destroy(ledger->rows);
    text_release(&ledger->journal);
    text_release(&ledger->lines);
    text_release(&ledger->inbox);
    region_release(&ledger->memory);
    pthread_mutex_destroy(&ledger->lock);
    free(ledger);
}

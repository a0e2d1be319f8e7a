/* matchmaker.c - see matchmaker.h. Entries have numbers, which count the forgotten ones too. */
#include "comm/training/matchmaker.h"

#include <errno.h>
#include <math.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "algos/plan/matching.h"
#include "base/clock.h"
#include "comm/bootstrap/star.h"

#define TICK_S 0.1 /* the longest sleep, and the interval at which the log is written */
#define NO_MEETING UINT64_MAX
enum { LOGGED_AT_ONCE = 1024, REPORTS_AT_ONCE = 64 };

struct client {
    struct text outbox;
    uint64_t pass_step, meeting_step; /* the rows that its next reports belong to */
    uint64_t meeting;                 /* the number of the meeting that it has not reported yet, or NO_MEETING */
};

struct matchmaker {
    struct matchmaker_request request;
    struct meetings *list;
    struct matching *loop;
    struct matchmaker_rows *rows;
    struct client *client;
    int epoll;
    struct text lines;
    uint64_t logged, posted; /* the numbers of the list's first entry, and of the first one that has not been sent */
    uint64_t log_due_ns;
    double now_s, origin_s;        /* `origin_s` is the clock_seconds() at which `now_s` would have been 0 */
    double ran_out_s;              /* when a worker first found that all passes had begun, or NAN */
    struct matchmaker_pause pause; /* the next one */
    bool paced;                    /* ORDER_PACE has been sent */
    atomic_bool stopped;
};

static uint64_t passes_of(const struct matchmaker *maker, uint64_t steps)
{
    const uint64_t workers = (uint64_t)maker->list->workers;
    return steps <= UINT64_MAX / workers ? steps * workers : UINT64_MAX;
}

/* ---- orders ---- */

static void post_to_all(struct matchmaker *maker, const struct matchmaker_order *order)
{
    for (int rank = 0; rank < maker->list->workers; rank++)
        matchmaker_order_put(order, &maker->client[rank].outbox);
}

static enum status post_entry(struct matchmaker *maker, const struct meetings_entry *entry, uint64_t number)
{
    const struct matchmaker_order order = {.kind = ORDER_ENTRY, .entry = *entry};
    uint64_t step = 0;
    if (entry->kind != ENTRY_ACTS && !entry->finishes)
        TRY(matchmaker_rows_begin(maker->rows, entry, &step));
    for (int i = 0; i < entry->members; i++) {
        struct client *client = &maker->client[entry->member[i].rank];
        matchmaker_order_put(&order, &client->outbox);
        if (entry->kind == ENTRY_PASS)
            client->pass_step = step;
        if (entry->kind == ENTRY_MEETING) {
            client->meeting_step = step;
            client->meeting = number;
        }
    }
    return STATUS_OK;
}

/* A worker has only a few orders outstanding, so its socket always has room. */
static enum status send_orders(struct matchmaker *maker)
{
    for (; maker->posted < maker->logged + maker->list->entries; maker->posted++)
        TRY(post_entry(maker, &maker->list->entry[maker->posted - maker->logged], maker->posted));
    for (int rank = 0; rank < maker->list->workers; rank++) {
        struct text *outbox = &maker->client[rank].outbox;
        if (outbox->length == 0 && !outbox->failed)
            continue;
        TRY(text_check(outbox));
        const enum status status =
            star_send(maker->request.socket[rank], outbox->data, outbox->length, maker->request.deadline);
        if (status < 0)
            return fail_context(status, "the matchmaker has lost rank %d", rank);
        text_clear(outbox);
    }
    return STATUS_OK;
}

/* ---- the log ---- */

static enum status write_lines(struct matchmaker *maker)
{
    const enum status status = meetings_log_add(maker->request.log, &maker->lines);
    text_clear(&maker->lines);
    return status;
}

/* The line of a meeting holds its bytes, so it waits for the reports, and the later lines wait with it. */
static enum status log_entries(struct matchmaker *maker)
{
    uint64_t end = maker->posted;
    for (int rank = 0; rank < maker->list->workers; rank++)
        end = maker->client[rank].meeting < end ? maker->client[rank].meeting : end;
    const size_t count = (size_t)(end - maker->logged);
    for (size_t i = 0; i < count; i++)
        meetings_text_entry(maker->list, &maker->list->entry[i], &maker->lines);
    meetings_forget(maker->list, count);
    maker->logged = end;
    maker->log_due_ns = deadline_after(TICK_S);
    return write_lines(maker);
}

/* ---- reports ---- */

/* Bring the pause forward to the end of the present step. */
static void halt(struct matchmaker *maker)
{
    const uint64_t workers = (uint64_t)maker->list->workers;
    const uint64_t begun_steps = (maker->list->passes + workers - 1) / workers;
    maker->pause = (struct matchmaker_pause){.steps = begun_steps, .halts = true};
    matching_withhold(maker->loop, passes_of(maker, begun_steps));
}

static enum status take_report(struct matchmaker *maker, int rank)
{
    struct client *client = &maker->client[rank];
    struct matchmaker_report report;
    const enum status status = matchmaker_report_receive(maker->request.socket[rank], maker->request.deadline, &report);
    if (status < 0)
        return fail_context(status, "the matchmaker has lost rank %d", rank);
    TRY(matching_report(maker->loop, rank, report.kind, maker->now_s));
    if (report.kind == ENTRY_MEETING) {
        maker->list->entry[client->meeting - maker->logged].bytes += report.bytes;
        client->meeting = NO_MEETING;
    }
    if (report.kind == ENTRY_PASS && !maker->paced) {
        post_to_all(maker, &(struct matchmaker_order){.kind = ORDER_PACE, .pace_s = report.busy_s});
        maker->paced = true;
    }
    if (maker->list->finishing)
        return STATUS_OK;
    matchmaker_rows_report(maker->rows, report.kind == ENTRY_PASS ? client->pass_step : client->meeting_step, &report);
    if (report.sigterm)
        halt(maker);
    return STATUS_OK;
}

/* Sleep until a report arrives, or until the gathering wants to be asked again. */
static enum status await_reports(struct matchmaker *maker)
{
    struct epoll_event ready[REPORTS_AT_ONCE];
    const double left_s = matching_state(maker->loop)->gather_s - (clock_seconds() - maker->origin_s);
    const int count = epoll_wait(maker->epoll, ready, REPORTS_AT_ONCE, (int)ceil(fmax(0, fmin(left_s, TICK_S)) * 1e3));
    if (count < 0 && errno != EINTR)
        return fail(STATUS_IO, "the matchmaker: epoll_wait: %s", strerror(errno));
    if (atomic_load(&maker->stopped))
        return fail(STATUS_INTERRUPTED, "the matchmaker was stopped");
    maker->now_s = fmax(maker->now_s, clock_seconds() - maker->origin_s);
    for (int i = 0; i < count; i++)
        TRY(take_report(maker, (int)ready[i].data.u32));
    return STATUS_OK;
}

/* ---- from one pause to the next ---- */

static void note_running_out(void *context, double now_s)
{
    struct matchmaker *maker = context;
    if (isnan(maker->ran_out_s) && maker->list->passes == passes_of(maker, maker->list->steps))
        maker->ran_out_s = now_s;
}

static void set_clock(struct matchmaker *maker, double now_s)
{
    maker->now_s = now_s;
    maker->origin_s = clock_seconds() - now_s;
}

/* A pause must be followed by a pass, because a repeat of the list pauses there. So it begins only once a worker is
 * ready for that pass. A grace period goes on after the pause. After the last pass, nobody else can come in that period,
 * so the clock jumps to its end. */
static enum status serve(struct matchmaker *maker)
{
    const struct matching_state *state = matching_state(maker->loop);
    set_clock(maker, maker->now_s);
    for (;;) {
        TRY(matching_run(maker->loop, maker->now_s));
        TRY(send_orders(maker));
        if (maker->list->entries >= LOGGED_AT_ONCE || deadline_passed(maker->log_due_ns))
            TRY(log_entries(maker));
        const bool rests = state->unreported == 0;
        if (rests && state->withholds)
            return STATUS_OK;
        if (rests && isinf(state->gather_s))
            return matching_has_work(maker->loop) ? matching_stuck(maker->loop) : STATUS_OK;
        if (rests && !matching_has_work(maker->loop))
            set_clock(maker, state->gather_s);
        else
            TRY(await_reports(maker));
    }
}

static enum status announce_pause(struct matchmaker *maker)
{
    post_to_all(maker, &(struct matchmaker_order){.kind = ORDER_PAUSE, .pause = maker->pause});
    return send_orders(maker);
}

enum status matchmaker_run(struct matchmaker *maker, uint64_t steps)
{
    maker->pause = (struct matchmaker_pause){.steps = steps};
    TRY(matching_allow(maker->loop, passes_of(maker, steps)));
    TRY(serve(maker));
    matchmaker_rows_pause(maker->rows, isnan(maker->ran_out_s) ? maker->now_s : maker->ran_out_s);
    TRY(log_entries(maker));
    return announce_pause(maker);
}

enum status matchmaker_finish(struct matchmaker *maker)
{
    maker->pause = (struct matchmaker_pause){.steps = maker->list->steps};
    TRY(matching_finish(maker->loop));
    meetings_text_finish(&maker->lines);
    TRY(serve(maker));
    TRY(log_entries(maker));
    TRY(meetings_end(maker->list, maker->now_s));
    meetings_text_end(maker->list, &maker->lines);
    TRY(write_lines(maker));
    return announce_pause(maker);
}

void matchmaker_stop(struct matchmaker *maker)
{
    atomic_store(&maker->stopped, true);
}

bool matchmaker_take_row(struct matchmaker *maker, struct matchmaker_row *row)
{
    return matchmaker_rows_take(maker->rows, row);
}

double matchmaker_time_s(const struct matchmaker *maker)
{
    return maker->now_s;
}

/* ---- create, destroy ---- */

static enum status set_up(struct matchmaker *maker)
{
    const struct matchmaker_request *request = &maker->request;
    const int workers = request->list->workers;
    const struct matching_request matching = {.plan = request->plan,
                                              .list = request->list,
                                              .seed = request->seed,
                                              .runs_out = note_running_out,
                                              .context = maker};
    maker->epoll = epoll_create1(EPOLL_CLOEXEC);
    if (maker->epoll < 0)
        return fail(STATUS_IO, "the matchmaker: epoll_create1: %s", strerror(errno));
    TRY(NEW(maker->client, (size_t)workers));
    for (int rank = 0; rank < workers; rank++) {
        struct epoll_event readable = {.events = EPOLLIN, .data.u32 = (uint32_t)rank};
        maker->client[rank].meeting = NO_MEETING;
        if (epoll_ctl(maker->epoll, EPOLL_CTL_ADD, request->socket[rank], &readable) != 0)
            return fail(STATUS_IO, "the matchmaker: epoll_ctl: %s", strerror(errno));
    }
    TRY(matchmaker_rows_create(workers, request->list->passes / (uint64_t)workers, &maker->rows));
    return matching_create(&matching, &maker->loop);
}

enum status matchmaker_create(const struct matchmaker_request *request, struct matchmaker **out)
{
    TRY(NEW(*out, 1));
    (*out)->request = *request;
    (*out)->list = request->list;
    (*out)->now_s = request->list->latest_s;
    (*out)->ran_out_s = NAN;
    const enum status status = set_up(*out);
    if (status < 0) {
        matchmaker_destroy(*out);
        *out = NULL;
    }
    return status;
}

void matchmaker_destroy(struct matchmaker *maker)
{
    if (maker == NULL)
        return;
    for (int rank = 0; maker->client != NULL && rank < maker->list->workers; rank++)
        text_release(&maker->client[rank].outbox);
    if (maker->epoll >= 0)
        (void)close(maker->epoll);
    matching_destroy(maker->loop);
    matchmaker_rows_destroy(maker->rows);
    text_release(&maker->lines);
    free(maker->client);
    free(maker);
}

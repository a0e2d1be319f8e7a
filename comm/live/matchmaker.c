/* matchmaker.c - see matchmaker.h. */
#include "comm/live/matchmaker.h"

#include <errno.h>
#include <math.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "algos/plan/matching.h"
#include "base/clock.h"
#include "comm/live/sender.h"

constexpr double TICK_S = 0.1;      /* the longest sleep */
constexpr double BLOCKED_S = 0.002; /* the same while a worker's socket is full */
constexpr int REPORTS_AT_ONCE = 64;

struct matchmaker {
    struct matchmaker_request request;
    struct meetings *list;
    struct matching *loop;
    struct sender *sender;
    int epoll;
    double now_s, origin_s;        /* `origin_s` is the clock_seconds() at which `now_s` would have been 0 */
    double ran_out_s;              /* when a worker first found that all passes had begun, or NAN */
    struct matchmaker_pause pause; /* the next one */
    atomic_bool stopped;
};

static uint64_t passes_of(const struct matchmaker *maker, uint64_t steps)
{
    const uint64_t workers = (uint64_t)maker->list->workers;
    return steps <= UINT64_MAX / workers ? steps * workers : UINT64_MAX;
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
    struct matchmaker_report report;
    const enum status status = matchmaker_report_receive(maker->request.socket[rank], maker->request.deadline, &report);
    if (status < 0)
        return fail_context(status, "the coordinator has lost rank %d", rank);
    TRY(matching_report(maker->loop, rank, report.kind, maker->now_s));
    maker->sender->ops->report(maker->sender, rank, &report, maker->now_s);
    if (report.sigterm && !maker->list->finishing)
        halt(maker);
    return STATUS_OK;
}

/* Sleep until a report arrives, or until the gathering wants to be asked again. */
static enum status await_reports(struct matchmaker *maker)
{
    struct epoll_event ready[REPORTS_AT_ONCE];
    const double left_s = matching_state(maker->loop)->gather_s - (clock_seconds() - maker->origin_s);
    const double sleep_s = fmax(0, fmin(left_s, maker->sender->is_blocked ? BLOCKED_S : TICK_S));
    const int count = epoll_wait(maker->epoll, ready, REPORTS_AT_ONCE, (int)ceil(sleep_s * 1e3));
    if (count < 0 && errno != EINTR)
        return fail(STATUS_IO, "the coordinator: epoll_wait: %s", strerror(errno));
    if (atomic_load(&maker->stopped))
        return fail(STATUS_INTERRUPTED, "the coordinator was stopped");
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
        TRY(maker->sender->ops->publish(maker->sender));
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

enum status matchmaker_run(struct matchmaker *maker, uint64_t steps)
{
    maker->pause = (struct matchmaker_pause){.steps = steps};
    TRY(matching_allow(maker->loop, passes_of(maker, steps)));
    TRY(serve(maker));
    const double step_end_s = isnan(maker->ran_out_s) ? maker->now_s : maker->ran_out_s;
    return maker->sender->ops->pause(maker->sender, maker->pause, step_end_s, maker->now_s);
}

enum status matchmaker_finish(struct matchmaker *maker)
{
    const bool has_begun = maker->list->finishing;
    maker->pause = (struct matchmaker_pause){.steps = maker->list->steps};
    TRY(matching_finish(maker->loop));
    if (!has_begun)
        maker->sender->ops->finish(maker->sender);
    TRY(serve(maker));
    TRY(meetings_end(maker->list, maker->now_s));
    return maker->sender->ops->pause(maker->sender, maker->pause, maker->now_s, maker->now_s);
}

void matchmaker_stop(struct matchmaker *maker)
{
    atomic_store(&maker->stopped, true);
}

bool matchmaker_take_row(struct matchmaker *maker, struct matchmaker_row *row)
{
    return matchmaker_rows_take(maker->sender->rows, row);
}

double matchmaker_time_s(const struct matchmaker *maker)
{
    return maker->now_s;
}

/* ---- create, destroy ---- */

static enum status propose(void *context, const struct meetings_entry *entry)
{
    const struct matchmaker *maker = context;
    return maker->sender->ops->propose(maker->sender, entry);
}

static enum status connect_worker(struct matchmaker *maker, int rank)
{
    const struct matchmaker_request *request = &maker->request;
    struct epoll_event readable = {.events = EPOLLIN, .data.u32 = (uint32_t)rank};
    if (epoll_ctl(maker->epoll, EPOLL_CTL_ADD, request->socket[rank], &readable) != 0)
        return fail(STATUS_IO, "the coordinator: epoll_ctl: %s", strerror(errno));
    if (!maker->list->worker[rank].alive)
        matching_admit(maker->loop, rank);
    if (request->passing != nullptr && request->passing[rank])
        matching_expect_pass(maker->loop, rank);
    return STATUS_OK;
}

static enum status set_up(struct matchmaker *maker)
{
    const struct matchmaker_request *request = &maker->request;
    const bool tolerant = request->plan->tolerant;
    const struct matching_request matching = {.plan = request->plan,
                                              .list = request->list,
                                              .seed = request->seed,
                                              .runs_out = note_running_out,
                                              .propose = tolerant ? propose : nullptr,
                                              .context = maker};
    maker->epoll = epoll_create1(EPOLL_CLOEXEC);
    if (maker->epoll < 0)
        return fail(STATUS_IO, "the coordinator: epoll_create1: %s", strerror(errno));
    TRY((tolerant ? sender_open_journal : sender_open_orders)(request, &maker->sender));
    TRY(matching_create(&matching, &maker->loop));
    for (int rank = 0; rank < request->list->workers; rank++)
        if (request->socket[rank] >= 0)
            TRY(connect_worker(maker, rank));
    return STATUS_OK;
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
        *out = nullptr;
    }
    return status;
}

void matchmaker_destroy(struct matchmaker *maker)
{
    if (maker == nullptr)
        return;
    if (maker->epoll >= 0)
        (void)close(maker->epoll);
    if (maker->sender != nullptr)
        maker->sender->ops->close(maker->sender);
    matching_destroy(maker->loop);
    free(maker);
}

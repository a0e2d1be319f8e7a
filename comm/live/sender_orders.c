/* sender_orders.c - the sender of a run that tolerates no failure. Entries have numbers, which count the forgotten ones. */
#include <stdlib.h>

#include "base/clock.h"
#include "comm/live/sender.h"
#include "comm/live/star.h"

constexpr double LOG_EVERY_S = 0.1;
#define NO_MEETING UINT64_MAX
constexpr int LOGGED_AT_ONCE = 1024;

struct client {
    struct text outbox;
    uint64_t pass_step, meeting_step; /* the rows that its next reports belong to */
    uint64_t meeting;                 /* the number of the meeting that it has not reported yet, or NO_MEETING */
};

struct orders {
    struct sender sender;
    struct meetings *list;
    struct client *client;
    struct text lines;
    uint64_t logged, posted; /* the numbers of the list's first entry, and of the first one that has not been sent */
    uint64_t log_due_ns;
    bool paced; /* ORDER_PACE has been sent */
};

static struct orders *orders_of(struct sender *sender)
{
    return (struct orders *)sender;
}

/* ---- orders ---- */

static void post_to_all(struct orders *orders, const struct matchmaker_order *order)
{
    for (int rank = 0; rank < orders->list->workers; rank++)
        matchmaker_order_put(order, &orders->client[rank].outbox);
}

static enum status post_entry(struct orders *orders, const struct meetings_entry *entry, uint64_t number)
{
    const struct matchmaker_order order = {.kind = ORDER_ENTRY, .entry = *entry};
    uint64_t step = 0;
    if (entry->kind != ENTRY_ACTS && !entry->finishes)
        TRY(matchmaker_rows_begin(orders->sender.rows, entry, &step));
    for (int i = 0; i < entry->members; i++) {
        struct client *client = &orders->client[entry->member[i].rank];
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
static enum status send_orders(struct orders *orders)
{
    const struct matchmaker_request *request = &orders->sender.request;
    for (; orders->posted < orders->logged + orders->list->entries; orders->posted++)
        TRY(post_entry(orders, &orders->list->entry[orders->posted - orders->logged], orders->posted));
    for (int rank = 0; rank < orders->list->workers; rank++) {
        struct text *outbox = &orders->client[rank].outbox;
        if (outbox->length == 0 && !outbox->failed)
            continue;
        TRY(text_check(outbox));
        const enum status status = star_send(request->socket[rank], outbox->data, outbox->length, request->deadline);
        if (status < 0)
            return fail_context(status, "the coordinator has lost rank %d", rank);
        text_clear(outbox);
    }
    return STATUS_OK;
}

/* ---- the log ---- */

static enum status write_lines(struct orders *orders)
{
    const enum status status = meetings_log_add(orders->sender.request.log, &orders->lines);
    text_clear(&orders->lines);
    return status;
}

/* The line of a meeting holds its bytes, so it waits for the reports, and the later lines wait with it. */
static enum status log_entries(struct orders *orders)
{
    uint64_t end = orders->posted;
    for (int rank = 0; rank < orders->list->workers; rank++)
        end = orders->client[rank].meeting < end ? orders->client[rank].meeting : end;
    const size_t count = (size_t)(end - orders->logged);
    for (size_t i = 0; i < count; i++)
        meetings_text_entry(orders->list, &orders->list->entry[i], &orders->lines);
    meetings_forget(orders->list, count);
    orders->logged = end;
    orders->log_due_ns = deadline_after(LOG_EVERY_S);
    return write_lines(orders);
}

/* ---- the sender ---- */

static enum status orders_publish(struct sender *sender)
{
    struct orders *orders = orders_of(sender);
    TRY(send_orders(orders));
    const bool is_due = orders->list->entries >= LOGGED_AT_ONCE || deadline_passed(orders->log_due_ns);
    return is_due ? log_entries(orders) : STATUS_OK;
}

static void orders_report(struct sender *sender, int rank, const struct matchmaker_report *report, double)
{
    struct orders *orders = orders_of(sender);
    struct client *client = &orders->client[rank];
    if (report->kind == ENTRY_MEETING) {
        orders->list->entry[client->meeting - orders->logged].bytes += report->bytes;
        client->meeting = NO_MEETING;
    }
    if (report->kind == ENTRY_PASS && !orders->paced) {
        post_to_all(orders, &(struct matchmaker_order){.kind = ORDER_PACE, .pace_s = report->busy_s});
        orders->paced = true;
    }
    if (!orders->list->finishing)
        matchmaker_rows_report(sender->rows, report->kind == ENTRY_PASS ? client->pass_step : client->meeting_step,
                               report);
}

static void orders_finish(struct sender *sender)
{
    meetings_text_finish(&orders_of(sender)->lines);
}

static enum status orders_pause(struct sender *sender, struct matchmaker_pause pause, double step_end_s, double)
{
    struct orders *orders = orders_of(sender);
    matchmaker_rows_pause(sender->rows, step_end_s);
    TRY(log_entries(orders));
    if (orders->list->finishing) {
        meetings_text_end(orders->list, &orders->lines);
        TRY(write_lines(orders));
    }
    post_to_all(orders, &(struct matchmaker_order){.kind = ORDER_PAUSE, .pause = pause});
    return send_orders(orders);
}

static void orders_close(struct sender *sender)
{
    struct orders *orders = orders_of(sender);
    for (int rank = 0; orders->client != nullptr && rank < orders->list->workers; rank++)
        text_release(&orders->client[rank].outbox);
    matchmaker_rows_destroy(sender->rows);
    text_release(&orders->lines);
    free(orders->client);
    free(orders);
}

enum status sender_open_orders(const struct matchmaker_request *request, struct sender **sender)
{
    static const struct sender_ops ops = {.publish = orders_publish,
                                          .report = orders_report,
                                          .finish = orders_finish,
                                          .pause = orders_pause,
                                          .close = orders_close};
    const int workers = request->list->workers;
    struct orders *orders;
    TRY(NEW(orders, 1));
    *orders = (struct orders){.sender = {.ops = &ops, .request = *request}, .list = request->list};
    *sender = &orders->sender;
    TRY(NEW(orders->client, (size_t)workers));
    for (int rank = 0; rank < workers; rank++)
        orders->client[rank].meeting = NO_MEETING;
    return matchmaker_rows_create(workers, request->list->passes / (uint64_t)workers, &orders->sender.rows);
}

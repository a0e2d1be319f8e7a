/* matchmaker_wire.c - see matchmaker_wire.h. */
#include "comm/live/matchmaker_wire.h"

#include "comm/live/star.h"
#include "comm/live/wire_fields.h"

enum { ORDER_BYTES = 72, REPORT_BYTES = 40 };
enum { SIGTERM_FLAG = 1, ODD_MARKS_FLAG = 2, NOTE_FLAG = 4 }; /* of a report */

/* ---- orders ---- */

static void put_entry(unsigned char **at, const struct meetings_entry *entry)
{
    put_u32(at, entry->kind);
    put_u32(at, (uint32_t)entry->members);
    put_u32(at, (uint32_t)entry->source);
    put_u32(at, (uint32_t)entry->rank);
    put_u32(at, (uint32_t)entry->first_act);
    put_u32(at, (uint32_t)entry->acts);
    put_u32(at, entry->finishes);
    put_u64(at, entry->step);
    put_u64(at, entry->rate_step);
    put_u64(at, entry->round);
    put_u64(at, entry->batch);
    put_f64(at, entry->time_s);
}

void matchmaker_order_put(const struct matchmaker_order *order, struct text *outbox)
{
    unsigned char bytes[ORDER_BYTES] = {}, *at = bytes;
    put_u32(&at, order->kind);
    if (order->kind == ORDER_ENTRY) {
        put_entry(&at, &order->entry);
    } else if (order->kind == ORDER_PAUSE) {
        put_u64(&at, order->pause.steps);
        put_u32(&at, order->pause.halts);
    } else {
        put_f64(&at, order->pace_s);
    }
    text_add_bytes(outbox, (const char *)bytes, sizeof bytes);
    if (order->kind == ORDER_ENTRY && order->entry.kind == ENTRY_MEETING)
        put_members(&order->entry, outbox);
}

static enum status impossible(const char *what)
{
    return fail(STATUS_FORMAT, "an impossible %s has arrived: start all workers with the same program", what);
}

static enum status get_entry(const unsigned char *at, uint32_t workers, struct meetings_entry *entry)
{
    const uint32_t kind = get_u32(&at);
    const uint32_t members = get_u32(&at);
    const uint32_t source = get_u32(&at);
    const uint32_t rank = get_u32(&at);
    const uint32_t first_act = get_u32(&at);
    const uint32_t acts = get_u32(&at);
    const bool has_workers = members >= 1 && members <= workers && source < workers && rank < workers;
    if (kind > ENTRY_MEETING || !has_workers || first_act > MAX_ACTS || acts > MAX_ACTS)
        return impossible("entry");
    *entry = (struct meetings_entry){.kind = (enum entry_kind)kind,
                                     .members = kind == ENTRY_MEETING ? (int)members : 1,
                                     .source = (int)source,
                                     .rank = (int)rank,
                                     .first_act = (int)first_act,
                                     .acts = (int)acts};
    entry->finishes = get_u32(&at) != 0;
    entry->step = get_u64(&at);
    entry->rate_step = get_u64(&at);
    entry->round = get_u64(&at);
    entry->batch = get_u64(&at);
    entry->time_s = get_f64(&at);
    return STATUS_OK;
}

static enum status receive_members(int socket, double deadline, int workers, int members, struct meeting_member *member)
{
    unsigned char bytes[CONTROL_WORKERS][MEMBER_BYTES];
    if (members > CONTROL_WORKERS)
        return impossible("meeting");
    TRY(star_receive(socket, bytes, (size_t)members * MEMBER_BYTES, deadline));
    for (int i = 0; i < members; i++) {
        const unsigned char *at = bytes[i];
        member[i] = get_member(&at);
        if (member[i].rank >= workers)
            return impossible("meeting");
    }
    return STATUS_OK;
}

enum status matchmaker_order_receive(int socket, double deadline, int workers, struct meeting_member *member,
                                     struct matchmaker_order *order)
{
    unsigned char bytes[ORDER_BYTES];
    const unsigned char *at = bytes;
    TRY(star_receive(socket, bytes, sizeof bytes, deadline));
    switch (get_u32(&at)) {
    case ORDER_ENTRY:
        *order = (struct matchmaker_order){.kind = ORDER_ENTRY};
        TRY(get_entry(at, (uint32_t)workers, &order->entry));
        order->entry.member = member;
        member[0] = (struct meeting_member){.rank = order->entry.rank};
        if (order->entry.kind != ENTRY_MEETING)
            return STATUS_OK;
        return receive_members(socket, deadline, workers, order->entry.members, member);
    case ORDER_PAUSE:
        *order = (struct matchmaker_order){.kind = ORDER_PAUSE, .pause.steps = get_u64(&at)};
        order->pause.halts = get_u32(&at) != 0;
        return STATUS_OK;
    case ORDER_PACE:
        *order = (struct matchmaker_order){.kind = ORDER_PACE, .pace_s = get_f64(&at)};
        return STATUS_OK;
    default:
        return impossible("order");
    }
}

/* ---- reports ---- */

enum status matchmaker_report_send(int socket, double deadline, const struct matchmaker_report *report)
{
    unsigned char bytes[REPORT_BYTES + MATCHMAKER_NOTE_BYTES], *at = bytes;
    put_u32(&at, report->kind);
    put_u32(&at, (report->sigterm ? SIGTERM_FLAG : 0U) | (report->odd_marks ? ODD_MARKS_FLAG : 0U) |
                     (report->has_note ? NOTE_FLAG : 0U));
    put_f64(&at, report->busy_s);
    put_f64(&at, report->loss);
    put_f64(&at, report->waited_s);
    put_u64(&at, report->bytes);
    memcpy(at, report->note, MATCHMAKER_NOTE_BYTES);
    return star_send(socket, bytes, report->has_note ? sizeof bytes : REPORT_BYTES, deadline);
}

enum status matchmaker_report_receive(int socket, double deadline, struct matchmaker_report *report)
{
    unsigned char bytes[REPORT_BYTES];
    const unsigned char *at = bytes;
    TRY(star_receive(socket, bytes, sizeof bytes, deadline));
    const uint32_t kind = get_u32(&at);
    if (kind != ENTRY_PASS && kind != ENTRY_MEETING)
        return impossible("report");
    report->kind = (enum entry_kind)kind;
    const uint32_t flags = get_u32(&at);
    report->sigterm = (flags & SIGTERM_FLAG) != 0;
    report->odd_marks = (flags & ODD_MARKS_FLAG) != 0;
    report->has_note = (flags & NOTE_FLAG) != 0;
    report->busy_s = get_f64(&at);
    report->loss = get_f64(&at);
    report->waited_s = get_f64(&at);
    report->bytes = get_u64(&at);
    return report->has_note ? star_receive(socket, report->note, MATCHMAKER_NOTE_BYTES, deadline) : STATUS_OK;
}

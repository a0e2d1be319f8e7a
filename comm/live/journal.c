/* journal.c - see journal.h. */
#include "comm/live/journal.h"

#include "comm/live/wire_fields.h"

enum { HEAD_BYTES = 20, MOST_VALUE_BYTES = 3 * sizeof(double) + MATCHMAKER_NOTE_BYTES };
enum { HALTS = 1, HAS_NOTE = 2 };

static bool is_commit(const struct journal_record *record)
{
    const bool transfers = record->entry.kind == ENTRY_MEETING || record->entry.kind == ENTRY_JOIN;
    return record->kind == RECORD_ENTRY && transfers;
}

static void put_values(unsigned char **at, const struct journal_record *record)
{
    if (is_commit(record)) {
        put_u64(at, record->entry.bytes);
        put_f64(at, record->report.busy_s);
    } else if (record->kind == RECORD_PASS_END) {
        put_f64(at, record->report.busy_s);
        put_f64(at, record->report.loss);
        put_f64(at, record->report.waited_s);
    } else if (record->kind == RECORD_PAUSE) {
        put_u64(at, record->pause.steps);
        put_f64(at, record->step_end_s);
    } else if (record->kind == RECORD_GENERATION) {
        put_u64(at, record->nonce);
    }
    if (record->report.has_note) {
        memcpy(*at, record->report.note, MATCHMAKER_NOTE_BYTES);
        *at += MATCHMAKER_NOTE_BYTES;
    }
}

static void get_values(const unsigned char **at, struct journal_record *record)
{
    if (is_commit(record)) {
        record->entry.bytes = get_u64(at);
        record->report.busy_s = get_f64(at);
    } else if (record->kind == RECORD_PASS_END) {
        record->report.busy_s = get_f64(at);
        record->report.loss = get_f64(at);
        record->report.waited_s = get_f64(at);
    } else if (record->kind == RECORD_PAUSE) {
        record->pause.steps = get_u64(at);
        record->step_end_s = get_f64(at);
    } else if (record->kind == RECORD_GENERATION) {
        record->nonce = get_u64(at);
    }
    if (record->report.has_note)
        memcpy(record->report.note, *at, MATCHMAKER_NOTE_BYTES);
}

void journal_put(const struct journal_record *record, struct text *journal)
{
    const struct meetings_entry *entry = &record->entry;
    unsigned char bytes[HEAD_BYTES + MOST_VALUE_BYTES], *at = bytes, *end = bytes + HEAD_BYTES;
    put_values(&end, record);
    *at++ = (unsigned char)record->kind;
    *at++ = (unsigned char)entry->kind;
    put_u16(&at, (record->pause.halts ? HALTS : 0U) | (record->report.has_note ? HAS_NOTE : 0U));
    put_u16(&at, (unsigned)(end - bytes - HEAD_BYTES));
    put_u16(&at, (unsigned)entry->members);
    put_u16(&at, (unsigned)entry->acts);
    put_u16(&at, (unsigned)entry->source);
    put_f64(&at, entry->time_s);
    text_add_bytes(journal, (const char *)bytes, (size_t)(end - bytes));
    put_members(entry, journal);
}

static enum status impossible(void)
{
    return fail(STATUS_FORMAT, "an impossible record has arrived: start all workers with the same program");
}

enum status journal_get(const char *bytes, size_t length, int workers, struct meeting_member *member,
                        struct journal_record *record, size_t *used)
{
    const unsigned char *at = (const unsigned char *)bytes;
    if (length < HEAD_BYTES)
        return STATUS_AGAIN;
    if (at[0] >= RECORD_KINDS || at[1] > ENTRY_JOIN)
        return impossible();
    *record = (struct journal_record){.kind = at[0], .entry = {.kind = at[1], .member = member}};
    at += 2;
    const int flags = get_u16(&at);
    const size_t value_bytes = (size_t)get_u16(&at);
    record->pause.halts = (flags & HALTS) != 0;
    record->report.has_note = (flags & HAS_NOTE) != 0;
    record->entry.members = get_u16(&at);
    record->entry.acts = get_u16(&at);
    record->entry.source = get_u16(&at);
    record->entry.time_s = get_f64(&at);
    if (value_bytes > MOST_VALUE_BYTES || record->entry.members > workers || record->entry.source >= workers)
        return impossible();

    *used = HEAD_BYTES + value_bytes + (size_t)record->entry.members * MEMBER_BYTES;
    if (length < *used)
        return STATUS_AGAIN;
    unsigned char values[MOST_VALUE_BYTES] = {};
    const unsigned char *value = memcpy(values, at, value_bytes);
    get_values(&value, record);
    at += value_bytes;
    for (int i = 0; i < record->entry.members; i++) {
        member[i] = get_member(&at);
        if (member[i].rank >= workers)
            return impossible();
    }
    return STATUS_OK;
}

void journal_drop(struct text *text, size_t bytes)
{
    if (bytes == 0)
        return;
    text->length -= bytes;
    memmove(text->data, text->data + bytes, text->length + 1);
}

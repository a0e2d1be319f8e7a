/* journal.h - the records that the matchmaker of a tolerant run sends to all workers, in one order (ledger.h).
 *
 * A record has 20 bytes, 2 more for each member, and the values of its kind. All numbers are little-endian. Members are
 * named by their numbers in the list, which need not be their ranks in the job's present generation. */
#ifndef CHORALE_COMM_LIVE_JOURNAL_H
#define CHORALE_COMM_LIVE_JOURNAL_H

#include "comm/live/matchmaker_wire.h"

enum record_kind {
    RECORD_ENTRY, /* `entry` enters the list. This commits a meeting or join, and report.busy_s is its members' sum. */
    RECORD_PROPOSAL,   /* the members of `entry` perform this meeting or join, in a way that they can undo */
    RECORD_PASS_END,   /* the only member has sent `report` */
    RECORD_PAUSE,      /* `pause` begins, and the latest step has ended at `step_end_s` */
    RECORD_FINISH,     /* the final acts begin */
    RECORD_MARK,       /* all workers have the previous mark, and can forget the records before it */
    RECORD_GENERATION, /* all open proposals are void, and all workers but the members are marked as failed */
    RECORD_KINDS
};

struct journal_record {
    enum record_kind kind;
    struct meetings_entry entry; /* every kind has `time_s` */
    struct matchmaker_report report;
    struct matchmaker_pause pause;
    double step_end_s;
    uint64_t nonce; /* GENERATION: random, so that the journals of two different generations differ */
};

void journal_put(const struct journal_record *record, struct text *journal);
/* Read the first record of `bytes`, and set *used to its length. Returns STATUS_AGAIN if it is incomplete, and
 * STATUS_FORMAT if it is impossible. `member` has room for all `workers`, and record->entry points to it afterwards. */
enum status journal_get(const char *bytes, size_t length, int workers, struct meeting_member *member,
                        struct journal_record *record, size_t *used);
/* Remove the first `bytes` of a text. */
void journal_drop(struct text *text, size_t bytes);

#endif

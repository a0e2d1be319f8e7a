/* matchmaker_wire.h - the messages between the matchmaker and the workers, on the sockets of live/star.h.
 *
 * The matchmaker sends orders, and a worker reports the end of each pass and meeting. All numbers are little-endian.
 * A report has 40 bytes, and a note if it has one. An order has 72 bytes, and 2 more for each member of a meeting.
 * Times and deadlines are in seconds. The errors are those of star.h, and STATUS_FORMAT for an impossible message. */
#ifndef CHORALE_COMM_LIVE_MATCHMAKER_WIRE_H
#define CHORALE_COMM_LIVE_MATCHMAKER_WIRE_H

#include "algos/plan/meetings.h"

/* Nothing is in flight, and the first `steps` steps of the list are complete. */
struct matchmaker_pause {
    uint64_t steps;
    bool halts; /* a worker has received SIGTERM */
};

struct matchmaker_order {
    enum {
        ORDER_ENTRY, /* perform `entry`, after all earlier ones */
        ORDER_PAUSE, /* no order follows until all workers have come back from `pause` */
        ORDER_PACE   /* the first pass of any worker has ended, after `pace_s` */
    } kind;
    struct meetings_entry entry; /* a pass, acts, a meeting or a tolerant run's join, without its bytes */
    struct matchmaker_pause pause;
    double pace_s;
};

constexpr int MATCHMAKER_NOTE_BYTES = 48;

struct matchmaker_report {
    enum entry_kind kind; /* ENTRY_PASS, or ENTRY_MEETING for both meetings and joins */
    bool sigterm;         /* the worker has received SIGTERM */
    double busy_s;        /* the time of computing, or of meeting */
    double loss;          /* PASS: the mean over its batches */
    double waited_s;      /* PASS: the worker's idle time since its previous pass */
    uint64_t bytes;       /* MEETING: the payload that this worker has sent */
    /* Only a tolerant run uses the rest (ledger.h). */
    bool odd_marks; /* the worker has seen an odd number of marks */
    bool has_note;
    unsigned char note[MATCHMAKER_NOTE_BYTES]; /* PASS: for all other workers */
};

/* Append an order to the bytes that are to be sent. */
void matchmaker_order_put(const struct matchmaker_order *order, struct text *outbox);
/* `member` has room for all `workers`, and order->entry points to it afterwards. */
enum status matchmaker_order_receive(int socket, double deadline, int workers, struct meeting_member *member,
                                     struct matchmaker_order *order);

enum status matchmaker_report_send(int socket, double deadline, const struct matchmaker_report *report);
enum status matchmaker_report_receive(int socket, double deadline, struct matchmaker_report *report);

#endif

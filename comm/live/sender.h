/* sender.h - how the matchmaker's decisions reach the workers. It is private to the matchmaker, whose thread calls it.
 *
 *   sender_orders.c    sends each entry to its members, and writes the log and the rows
 *   sender_journal.c   sends all decisions to all workers, whose ledgers then write these (ledger.h) */
#ifndef CHORALE_COMM_LIVE_SENDER_H
#define CHORALE_COMM_LIVE_SENDER_H

#include "comm/live/matchmaker.h"

struct sender {
    const struct sender_ops *ops;
    struct matchmaker_request request;
    struct matchmaker_rows *rows; /* NULL with a journal */
    bool is_blocked;              /* a socket was full, so publish() must be called again soon */
};

struct sender_ops {
    /* Send the list's new entries, and all that the other functions have added. */
    enum status (*publish)(struct sender *sender);
    /* See struct matching_request. NULL without a journal. */
    enum status (*propose)(struct sender *sender, const struct meetings_entry *entry);
    /* The loop has accepted this report. */
    void (*report)(struct sender *sender, int rank, const struct matchmaker_report *report, double now_s);
    void (*finish)(struct sender *sender); /* the final acts have begun */
    /* Send the pause to all. After the final acts, the list has ended too. */
    enum status (*pause)(struct sender *sender, struct matchmaker_pause pause, double step_end_s, double now_s);
    void (*close)(struct sender *sender);
};

/* Close a non-NULL *sender even after a failure. */
enum status sender_open_orders(const struct matchmaker_request *request, struct sender **sender);
enum status sender_open_journal(const struct matchmaker_request *request, struct sender **sender);

#endif

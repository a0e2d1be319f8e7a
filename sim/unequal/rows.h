/* rows.h - turns the rows of a table into pairs, once its columns are known. Only files in sim/unequal/ use it. */
#ifndef CHORALE_SIM_UNEQUAL_ROWS_H
#define CHORALE_SIM_UNEQUAL_ROWS_H

#include "sim/unequal/columns.h"
#include "sim/unequal/objections.h"

enum drop { DROP_SELF, DROP_EMPTY, DROP_SUMMARY, DROP_HEADER, DROP_REMARK, DROPS };

/* The caller owns all of it. */
struct pairs_reading {
    struct table table;
    struct columns columns;
    struct unequal *pairs; /* the platform's sites, but only this table's pairs */
    struct objections objections;
    size_t dropped[DROPS];
    bool has_unread_rows; /* An objection has kept some pairs out. */
};

/* Add the pairs. Each fault becomes an objection, and the reading goes on until it meets the limit of pairs or sites. */
void rows_read(struct pairs_reading *reading);
/* True for a name such as "Average". In a matrix, that is no place. */
bool rows_is_summary(const char *name);

#endif

/* objections.h - collects all that is wrong with a table of pairs, so that one message can name it all. Only files in
 * sim/unequal/ use it. Begin with {0}, and end with objections_report(). */
#ifndef CHORALE_SIM_UNEQUAL_OBJECTIONS_H
#define CHORALE_SIM_UNEQUAL_OBJECTIONS_H

#include "base/text.h"

/* Faults of one kind have one remedy. The message has them in this order. */
enum objection_kind {
    OBJECTION_SECOND_TABLE,
    OBJECTION_LABEL,
    OBJECTION_COLUMNS,
    OBJECTION_DECIMAL,
    OBJECTION_WIDTH,
    OBJECTION_EMPTY_END,
    OBJECTION_END,
    OBJECTION_DELAY,
    OBJECTION_RATE,
    OBJECTION_PAIR,
    OBJECTION_LIMIT,
    OBJECTION_TABLE,
    OBJECTION_KINDS
};

enum { OBJECTION_LINES = 8 };

struct objection {
    struct text message;          /* of the first fault */
    size_t line[OBJECTION_LINES]; /* the first lines with such a fault */
    size_t lines, last_line;
};

struct objections {
    struct objection of[OBJECTION_KINDS];
};

/* Keep this thread's latest error. Add the faults of one kind in the order of their lines, which count from 1. */
void objections_add(struct objections *objections, enum objection_kind kind, size_t line);
bool objections_exist(const struct objections *objections);
/* Return STATUS_FORMAT if there is any objection to the file `name`. Releases them all. */
enum status objections_report(struct objections *objections, const char *name) MUST_CHECK;

#endif

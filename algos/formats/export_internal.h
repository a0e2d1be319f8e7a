/* export_internal.h - shared by the writers behind export.h. */
#ifndef CHORALE_ALGOS_EXPORT_INTERNAL_H
#define CHORALE_ALGOS_EXPORT_INTERNAL_H

#include "algos/formats/export.h"

static inline size_t export_bytes(const struct exporter *x, const struct graph_event *event)
{
    return event->elements * x->request.element_bytes;
}

/* A tag that is unique among the messages from one sender to one receiver. */
static inline int export_tag(const struct exporter *x, const struct graph_event *event)
{
    return (int)(event->sequence * x->request.shape->lanes + event->op.lane);
}

enum status export_goal(const struct exporter *x, struct text *text);
enum status export_chakra(const struct exporter *x, int rank, struct text *text);

#endif

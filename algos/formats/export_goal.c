/* export_goal.c - writes an event graph as GOAL text. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/formats/export_internal.h"
#include "base/memory.h"

/* Messages with the same peer, lane and direction match in order, so they must start in order. `latest` holds the
 * label of the previous such message. */
static void write_order(const struct exporter *x, size_t i, const struct graph_event *event, uint32_t *latest,
                        struct text *text)
{
    const struct shape *shape = x->request.shape;
    const size_t channel = ((size_t)event->op.peer * shape->lanes + event->op.lane) * 2 + (event->kind == EVENT_RECV);
    if (latest[channel] > 0)
        text_addf(text, "l%zu irequires l%u\n", i + 1, (unsigned)latest[channel]);
    latest[channel] = (uint32_t)i + 1;
}

static void write_goal_event(const struct exporter *x, size_t i, const struct graph_event *event, struct text *text)
{
    const size_t bytes = export_bytes(x, event);
    if (event->kind == EVENT_REDUCE)
        text_addf(text, "l%zu: calc %lld\n", i + 1, llround((double)bytes * x->request.reduce_s_per_byte * 1e9));
    else
        text_addf(text, "l%zu: %s %zub %s %d tag %u\n", i + 1, event->kind == EVENT_SEND ? "send" : "recv", bytes,
                  event->kind == EVENT_SEND ? "to" : "from", (int)event->op.peer, (unsigned)event->op.lane);
}

enum status export_goal(const struct exporter *x, struct text *text)
{
    const struct shape *shape = x->request.shape;
    const size_t channels = (size_t)shape->workers * shape->lanes * 2;
    uint32_t *latest;
    TRY(NEW(latest, channels));
    text_addf(text, "num_ranks %d\n// " EXPORT_SIGNATURE "\n", shape->workers);
    for (int r = 0; r < shape->workers; r++) {
        const struct event_list *worker = &x->graph.worker[r];
        memset(latest, 0, channels * sizeof(uint32_t));
        text_addf(text, "\nrank %d {\n", r);
        for (size_t i = 0; i < worker->events; i++)
            write_goal_event(x, i, &worker->event[i], text);
        for (size_t i = 0; i < worker->events; i++) {
            const struct graph_event *event = &worker->event[i];
            for (size_t k = 0; k < event->count; k++)
                text_addf(text, "l%zu requires l%u\n", i + 1,
                          (unsigned)worker->dependency[event->first_dependency + k] + 1);
            if (event->kind != EVENT_REDUCE)
                write_order(x, i, event, latest, text);
        }
        text_add(text, "}\n");
    }
    free(latest);
    return STATUS_OK;
}

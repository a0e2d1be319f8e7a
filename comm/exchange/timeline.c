/* timeline.c - writes the Trace Event Format: a JSON array of complete events, with times in microseconds. */
#include "comm/exchange/timeline.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/file.h"
#include "base/memory.h"
#include "base/suspension.h"
#include "base/text.h"
#include "comm/exchange/timeline_files.h"

struct event {
    const char *name;
    size_t row;
    uint64_t step, from_ns, to_ns;
};

struct timeline {
    int rank;
    bool is_simulated;
    struct text path;
    pthread_mutex_t lock; /* guards the fields below in timeline_add() */
    struct event *event;
    size_t events, capacity;
    bool failed;
};

enum status timeline_create(const char *folder, int rank, int size, struct timeline **out)
{
    struct timeline *timeline;
    enum status status = STATUS_OK;
    *out = nullptr;
    TRY(timeline_files_remove(folder, rank, size));
    TRY(NEW(timeline, 1));
    timeline->rank = rank;
    pthread_mutex_init(&timeline->lock, nullptr);
    text_addf(&timeline->path, "%s/trace.%d.json", folder, rank);
    TRY_TO(failed, text_check(&timeline->path));
    TRY_TO(failed, folder_create(folder));
    TRY_TO(failed, file_writable(text_string(&timeline->path)));
    *out = timeline;
    return STATUS_OK;
failed:
    timeline_destroy(timeline);
    return fail(status, "--trace: %s", status_message());
}

void timeline_destroy(struct timeline *timeline)
{
    if (timeline == nullptr)
        return;
    text_release(&timeline->path);
    pthread_mutex_destroy(&timeline->lock);
    free(timeline->event);
    free(timeline);
}

void timeline_mark_simulated(struct timeline *timeline)
{
    timeline->is_simulated = true;
}

void timeline_add(struct timeline *timeline, const char *name, size_t row, uint64_t step, uint64_t from_ns,
                  uint64_t to_ns)
{
    if (timeline == nullptr)
        return;
    const uint64_t suspended_ns = suspension_total_ns(); /* A suspension appears as a gap. */
    from_ns += suspended_ns;
    to_ns += suspended_ns;
    pthread_mutex_lock(&timeline->lock);
    timeline->failed = timeline->failed || GROW(timeline->event, timeline->capacity, timeline->events + 1) < 0;
    if (!timeline->failed)
        timeline->event[timeline->events++] =
            (struct event){.name = name, .row = row, .step = step, .from_ns = from_ns, .to_ns = to_ns};
    pthread_mutex_unlock(&timeline->lock);
}

static void add_name(struct text *text, const char *what, int rank, size_t row, const char *name, int number)
{
    text_addf(text, "{\"ph\":\"M\",\"pid\":%d,\"tid\":%zu,\"name\":\"%s\",\"args\":{\"name\":\"%s", rank, row, what,
              name);
    if (number >= 0)
        text_addf(text, " %d", number);
    text_add(text, "\"}},\n");
}

static void add_names(const struct timeline *timeline, struct text *text)
{
    size_t rows = 1;
    for (size_t k = 0; k < timeline->events; k++)
        rows = timeline->event[k].row >= rows ? timeline->event[k].row + 1 : rows;
    add_name(text, "process_name", timeline->rank, 0, "rank", timeline->rank);
    if (timeline->is_simulated)
        text_addf(text, "{\"ph\":\"M\",\"pid\":%d,\"name\":\"process_labels\",\"args\":{" TIMELINE_SIMULATED "}},\n",
                  timeline->rank);
    add_name(text, "thread_name", timeline->rank, TIMELINE_STEPS, "steps", -1);
    for (size_t row = TIMELINE_BUCKETS; row < rows; row++)
        add_name(text, "thread_name", timeline->rank, row, "bucket", (int)(row - TIMELINE_BUCKETS));
}

static void add_event(const struct timeline *timeline, const struct event *event, struct text *text)
{
    text_addf(text, "{\"ph\":\"X\",\"pid\":%d,\"tid\":%zu,\"name\":\"%s\",\"ts\":", timeline->rank, event->row,
              event->name);
    text_add_fixed(text, (double)event->from_ns * 1e-3, 3);
    text_add(text, ",\"dur\":");
    text_add_fixed(text, (double)(event->to_ns - event->from_ns) * 1e-3, 3);
    text_addf(text, ",\"args\":{\"step\":%llu}},\n", (unsigned long long)event->step);
}

enum status timeline_write(const struct timeline *timeline)
{
    struct text text = {};
    if (timeline->failed)
        return fail(STATUS_NO_MEMORY, "out of memory for the trace of rank %d: trace fewer steps", timeline->rank);
    text_add(&text, "[\n");
    add_names(timeline, &text);
    for (size_t k = 0; k < timeline->events; k++)
        add_event(timeline, &timeline->event[k], &text);
    text_addf(&text, "{\"ph\":\"M\",\"pid\":%d,\"name\":\"process_sort_index\",\"args\":{\"sort_index\":%d}}\n]\n",
              timeline->rank, timeline->rank);
    enum status status = text_check(&text);
    if (status >= 0)
        status = file_write_atomic(text_string(&timeline->path), text_string(&text), text.length);
    text_release(&text);
    return status;
}

/* fallbacks.c - see fallbacks.h. */
#include "comm/bootstrap/fallbacks.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"

static void keep(struct fallbacks *fallbacks, const char *line, bool is_of_ipc)
{
    const unsigned index = atomic_fetch_add(&fallbacks->count, 1);
    if (index >= FALLBACKS_KEPT)
        return;
    (void)snprintf(fallbacks->kept[index].line, FALLBACK_BYTES, "%s", line);
    fallbacks->kept[index].is_of_ipc = is_of_ipc;
}

static void note(struct fallbacks *fallbacks, const char *line, bool is_of_ipc)
{
    keep(fallbacks, line, is_of_ipc);
    if (fallbacks->print != nullptr)
        fallbacks->print(nullptr, line);
}

void fallbacks_keep(struct fallbacks *fallbacks, const char *line)
{
    keep(fallbacks, line, false);
}

void fallbacks_note(void *fallbacks, const char *line)
{
    note(fallbacks, line, false);
}

void fallbacks_note_ipc(void *fallbacks, const char *line)
{
    note(fallbacks, line, true);
}

static bool is_repeat(const struct fallback *all, size_t index)
{
    for (size_t earlier = 0; earlier < index; earlier++)
        if (strcmp(all[earlier].line, all[index].line) == 0)
            return true;
    return false;
}

enum status fallbacks_gather(const struct fallbacks *fallbacks, struct job *job, bool with_ipc, json_t **lines)
{
    static const struct fallbacks none;
    const size_t count = job_rank(job) == 0 ? (size_t)job_size(job) * FALLBACKS_KEPT : 0;
    struct fallback *all;
    TRY(NEW(all, count));
    const enum status status = job_gather(job, (fallbacks != nullptr ? fallbacks : &none)->kept, sizeof none.kept, all);
    *lines = status >= 0 ? json_array() : nullptr;
    for (size_t k = 0; status >= 0 && k < count && json_array_size(*lines) < FALLBACKS_KEPT; k++) {
        const bool counts = all[k].line[0] != '\0' && (with_ipc || !all[k].is_of_ipc);
        if (counts && !is_repeat(all, k))
            (void)json_array_append_new(*lines, json_name(all[k].line));
    }
    free(all);
    return status;
}

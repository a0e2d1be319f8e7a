/* paging_runs.c - see paging_runs.h. */
#include "algos/interpreter/paging_runs.h"

#include <stdlib.h>
#include <string.h>

static bool are_equal(const struct chunk_facts *a, const struct chunk_facts *b)
{
    const bool have_same_value = a->workers == b->workers && a->shift == b->shift && a->roundings == b->roundings;
    const bool have_same_fate = a->uses == b->uses && a->leaves_node == b->leaves_node;
    const bool have_same_twins = a->is_first == b->is_first && a->is_encoded == b->is_encoded;
    return have_same_value && have_same_fate && have_same_twins &&
           memcmp(&a->decision, &b->decision, sizeof a->decision) == 0;
}

struct runs runs_create(uint32_t chunks, struct chunk_facts facts)
{
    return (struct runs){.only = {.facts = facts, .end = chunks}, .count = 1};
}

void runs_release(struct runs *runs)
{
    if (runs->capacity > 0)
        free(runs->several);
}

static enum status make_room(struct runs *runs)
{
    struct run *run = runs->capacity > 0 ? runs->several : nullptr;
    size_t capacity = runs->capacity;
    TRY(GROW(run, capacity, (size_t)runs->count + 1));
    if (runs->capacity == 0)
        run[0] = runs->only;
    runs->several = run;
    runs->capacity = (uint32_t)capacity;
    return STATUS_OK;
}

/* Return the index of the run that has this position. */
static uint32_t find(struct runs *runs, uint32_t position)
{
    const struct run *run = runs_first(runs);
    uint32_t low = 0, high = runs->count - 1;
    while (low < high) {
        const uint32_t middle = low + (high - low) / 2;
        if (run[middle].end <= position)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* End run `index` at a position within it, and let a copy of it begin there. */
static enum status split(struct runs *runs, uint32_t index, uint32_t position)
{
    TRY(make_room(runs));
    struct run *run = runs->several;
    memmove(&run[index + 1], &run[index], (runs->count++ - index) * sizeof *run);
    run[index].end = position;
    return STATUS_OK;
}

static void merge_with_next(struct runs *runs, uint32_t index)
{
    struct run *run = runs_first(runs);
    if (index + 1 < runs->count && are_equal(&run[index].facts, &run[index + 1].facts))
        memmove(&run[index], &run[index + 1], (--runs->count - index) * sizeof *run);
}

/* The part lies within run `index`. */
static enum status replace(struct runs_part part, uint32_t index, struct chunk_facts facts)
{
    struct runs *runs = part.runs;
    if (part.begin > (index > 0 ? runs_first(runs)[index - 1].end : 0))
        TRY(split(runs, index++, part.begin));
    if (part.end < runs_first(runs)[index].end)
        TRY(split(runs, index, part.end));
    runs_first(runs)[index].facts = facts;
    merge_with_next(runs, index);
    if (index > 0)
        merge_with_next(runs, index - 1);
    return STATUS_OK;
}

enum status runs_apply(struct runs_part to, runs_rule *rule, struct chunk_facts from)
{
    while (to.begin < to.end) {
        const uint32_t index = find(to.runs, to.begin);
        const struct run run = runs_first(to.runs)[index];
        const uint32_t end = run.end < to.end ? run.end : to.end;
        struct chunk_facts changed = run.facts;
        rule(&from, &changed);
        if (!are_equal(&changed, &run.facts))
            TRY(replace((struct runs_part){to.runs, to.begin, end}, index, changed));
        to.begin = end;
    }
    return STATUS_OK;
}

enum status runs_carry(struct runs_part from, struct runs_part to, runs_rule *rule)
{
    const uint32_t offset = from.begin - to.begin; /* modulo 2^32 */
    for (const struct run *run = &runs_first(from.runs)[find(from.runs, from.begin)]; from.begin < from.end; run++) {
        const uint32_t end = run->end < from.end ? run->end : from.end;
        struct chunk_facts facts = run->facts;
        facts.shift += offset;
        TRY(runs_apply((struct runs_part){to.runs, from.begin - offset, end - offset}, rule, facts));
        from.begin = end;
    }
    return STATUS_OK;
}

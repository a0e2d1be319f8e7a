/* paging_runs.c - see paging_runs.h. */
#include "algos/interpreter/paging_runs.h"

#include <string.h>

static bool are_equal(const struct chunk_facts *a, const struct chunk_facts *b)
{
    const bool have_same_value = a->workers == b->workers && a->shift == b->shift;
    const bool have_same_fate = a->uses == b->uses && a->leaves_node == b->leaves_node;
    const bool have_same_twins = a->is_first == b->is_first && a->is_encoded == b->is_encoded;
    return have_same_value && have_same_fate && have_same_twins &&
           memcmp(&a->decision, &b->decision, sizeof a->decision) == 0;
}

enum status runs_create(struct runs *runs, uint32_t chunks, struct chunk_facts facts)
{
    *runs = (struct runs){.count = 1, .capacity = 1};
    TRY(NEW(runs->run, 1));
    runs->run[0] = (struct run){.facts = facts, .end = chunks};
    return STATUS_OK;
}

/* Return the index of the run that has this position. */
static uint32_t find(const struct runs *runs, uint32_t position)
{
    uint32_t low = 0, high = runs->count - 1;
    while (low < high) {
        const uint32_t middle = low + (high - low) / 2;
        if (runs->run[middle].end <= position)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* End run `index` at a position within it, and let a copy of it begin there. */
static enum status split(struct runs *runs, uint32_t index, uint32_t position)
{
    size_t capacity = runs->capacity;
    TRY(GROW(runs->run, capacity, (size_t)runs->count + 1));
    runs->capacity = (uint32_t)capacity;
    memmove(&runs->run[index + 1], &runs->run[index], (runs->count++ - index) * sizeof *runs->run);
    runs->run[index].end = position;
    return STATUS_OK;
}

static void merge_with_next(struct runs *runs, uint32_t index)
{
    if (index + 1 < runs->count && are_equal(&runs->run[index].facts, &runs->run[index + 1].facts))
        memmove(&runs->run[index], &runs->run[index + 1], (--runs->count - index) * sizeof *runs->run);
}

/* The part lies within run `index`. */
static enum status replace(struct runs_part part, uint32_t index, struct chunk_facts facts)
{
    struct runs *runs = part.runs;
    if (part.begin > (index > 0 ? runs->run[index - 1].end : 0))
        TRY(split(runs, index++, part.begin));
    if (part.end < runs->run[index].end)
        TRY(split(runs, index, part.end));
    runs->run[index].facts = facts;
    merge_with_next(runs, index);
    if (index > 0)
        merge_with_next(runs, index - 1);
    return STATUS_OK;
}

enum status runs_apply(struct runs_part to, runs_rule *rule, struct chunk_facts from)
{
    while (to.begin < to.end) {
        const uint32_t index = find(to.runs, to.begin);
        const struct run run = to.runs->run[index];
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
    for (const struct run *run = &from.runs->run[find(from.runs, from.begin)]; from.begin < from.end; run++) {
        const uint32_t end = run->end < from.end ? run->end : from.end;
        struct chunk_facts facts = run->facts;
        facts.shift += offset;
        TRY(runs_apply((struct runs_part){to.runs, from.begin - offset, end - offset}, rule, facts));
        from.begin = end;
    }
    return STATUS_OK;
}

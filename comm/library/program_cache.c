/* program_cache.c - see program_cache.h. */
#include "comm/library/program_cache.h"

#include <string.h>

#include "base/hash.h"

struct program_entry {
    struct program_entry *next;
    struct program_key key;
    uint64_t period; /* at least 1 */
    struct batches batches;
};

static size_t chain_of(const struct program_key *key)
{
    const uint64_t numbers[] = {key->offset, key->count};
    return hash_bytes(HASH_START, numbers, sizeof numbers) % PROGRAM_CACHE_CHAINS;
}

static bool entry_matches(const struct program_entry *entry, const struct program_key *b)
{
    const struct program_key *a = &entry->key;
    if (a->turn % entry->period != b->turn % entry->period)
        return false;
    const bool same_call = a->dtype == b->dtype && a->mixes == b->mixes && a->averages == b->averages;
    const bool same_elements = a->offset == b->offset && a->count == b->count && a->room == b->room;
    const bool same_form = a->spares_weights == b->spares_weights && a->has_old_plan == b->has_old_plan;
    return same_call && same_elements && same_form && strcmp(a->schedule, b->schedule) == 0;
}

const struct batches *program_cache_find(const struct program_cache *cache, const struct program_key *key)
{
    for (const struct program_entry *entry = cache->chain[chain_of(key)]; entry != nullptr; entry = entry->next)
        if (entry_matches(entry, key))
            return &entry->batches;
    return nullptr;
}

enum status program_cache_keep(struct program_cache *cache, const struct program_key *key, uint64_t period,
                               const struct batches *batches, struct region *memory)
{
    struct program_entry *entry;
    struct batch_step *steps;
    char *schedule;
    const size_t name_bytes = strlen(key->schedule) + 1, step_bytes = batches->count * sizeof *steps;
    const size_t bytes = sizeof *entry + name_bytes + step_bytes;
    const bool fits = bytes <= PROGRAM_CACHE_BYTES - cache->bytes;
    if (period == 0 || !fits || program_cache_find(cache, key) != nullptr)
        return STATUS_OK;
    TRY(NEW_IN(memory, entry, 1));
    TRY(NEW_IN(memory, schedule, name_bytes));
    TRY(NEW_IN(memory, steps, batches->count));
    if (step_bytes > 0)
        memcpy(steps, batches->step, step_bytes);
    struct program_entry **chain = &cache->chain[chain_of(key)];
    *entry = (struct program_entry){.next = *chain, .key = *key, .period = period, .batches = *batches};
    entry->key.schedule = memcpy(schedule, key->schedule, name_bytes);
    entry->batches.step = steps;
    entry->batches.capacity = batches->count;
    *chain = entry;
    cache->bytes += bytes;
    return STATUS_OK;
}

/* memory.c - checked allocation. */
#define _GNU_SOURCE /* MAP_ANONYMOUS, madvise */
#include "base/memory.h"

#include <errno.h>
#include <stdckdint.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

constexpr int SMALLEST_CAPACITY = 8;
constexpr size_t HUGE_PAGE_BYTES = (size_t)2 << 20;

/* The header of one allocation in a region. Blocks are allocated separately, so that sanitizers detect overruns. */
union region_block {
    struct {
        union region_block *older, *newer;
    };
    max_align_t alignment;
};

static enum status block_bytes(const struct region *region, size_t count, size_t size, size_t *bytes)
{
    if (ckd_mul(bytes, count, size) || ckd_add(bytes, *bytes, region != nullptr ? sizeof(union region_block) : 0))
        return fail(STATUS_NO_MEMORY, "out of memory: %zu x %zu bytes exceed the address space", count, size);
    return STATUS_OK;
}

/* Make the neighbours of a new or moved block point to it, and return its memory. */
static void *link_block(struct region *region, union region_block *block)
{
    if (block->older != nullptr)
        block->older->newer = block;
    *(block->newer != nullptr ? &block->newer->older : &region->newest) = block;
    return block + 1;
}

void *region_new(struct region *region, size_t count, size_t size)
{
    size_t bytes = 0;
    if (block_bytes(region, count, size, &bytes) < 0)
        return nullptr;
    void *memory = calloc(bytes != 0 ? bytes : 1, 1);
    if (memory == nullptr)
        (void)fail(STATUS_NO_MEMORY, "out of memory: cannot allocate %zu bytes", bytes);
    if (memory == nullptr || region == nullptr)
        return memory;
    union region_block *block = memory;
    block->older = region->newest;
    return link_block(region, block);
}

void region_release(struct region *region)
{
    while (region->newest != nullptr) {
        union region_block *block = region->newest;
        region->newest = block->older;
        free(block);
    }
}

static void *region_resize(struct region *region, void *array, size_t bytes)
{
    union region_block *block = realloc(array != nullptr ? (union region_block *)array - 1 : nullptr, bytes);
    if (block == nullptr)
        return nullptr;
    if (array == nullptr)
        *block = (union region_block){.older = region->newest, .newer = nullptr};
    return link_block(region, block);
}

/* Double the capacity, so that appending takes amortised constant time. On overflow, use `needed` instead. */
static size_t grown_capacity(size_t capacity, size_t needed)
{
    size_t grown = capacity > SIZE_MAX / 2 ? needed : 2 * capacity;
    if (grown < SMALLEST_CAPACITY)
        grown = SMALLEST_CAPACITY;
    return grown < needed ? needed : grown;
}

enum status region_grow(struct region *region, void *array_address, size_t *capacity, size_t needed, size_t size)
{
    void *array; /* Copy the caller's pointer with memcpy(): a cast to void ** would break strict aliasing. */
    memcpy(&array, array_address, sizeof array);
    if (needed <= *capacity && array != nullptr)
        return STATUS_OK;
    size_t grown = grown_capacity(*capacity, needed), bytes = 0;
    TRY(block_bytes(region, grown, size, &bytes));
    bytes = bytes != 0 ? bytes : 1;
    array = region != nullptr ? region_resize(region, array, bytes) : realloc(array, bytes);
    if (array == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory: cannot allocate %zu bytes", bytes);
    memcpy(array_address, &array, sizeof array);
    *capacity = grown;
    return STATUS_OK;
}

enum status memory_zeroed(void **out, size_t count, size_t size)
{
    *out = region_new(nullptr, count, size);
    return *out != nullptr ? STATUS_OK : STATUS_NO_MEMORY;
}

enum status memory_pages(void **out, size_t bytes)
{
    *out = nullptr;
    void *pages =
        mmap(nullptr, bytes != 0 ? bytes : 1, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, /* fd */ -1, 0);
    if (pages == MAP_FAILED)
        return fail(STATUS_NO_MEMORY, "out of memory: cannot map %zu bytes of pages: %s", bytes, strerror(errno));
    /* Ignore errors, because the memory also works without transparent huge pages. */
    if (bytes >= HUGE_PAGE_BYTES)
        (void)madvise(pages, bytes, MADV_HUGEPAGE);
    *out = pages;
    return STATUS_OK;
}

void memory_pages_release(void *pointer, size_t bytes)
{
    if (pointer != nullptr)
        (void)munmap(pointer, bytes != 0 ? bytes : 1);
}

enum status memory_string(char **out, const char *string)
{
    *out = nullptr;
    if (string == nullptr)
        return STATUS_OK;
    size_t bytes = strlen(string) + 1;
    TRY(NEW(*out, bytes));
    memcpy(*out, string, bytes);
    return STATUS_OK;
}

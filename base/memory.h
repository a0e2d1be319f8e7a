/* memory.h - allocation with overflow checks. Failures return STATUS_NO_MEMORY and report the requested size. */
#ifndef CHORALE_BASE_MEMORY_H
#define CHORALE_BASE_MEMORY_H

#include <stddef.h>

#include "base/status.h"

/* Allocate `count` zeroed elements and assign them to `pointer`: TRY(NEW(plan->node, n)). Release with free(). A count
 * of 0 yields a valid pointer. On failure the pointer is NULL. */
#define NEW(pointer, count) NEW_IN(nullptr, pointer, count)

/* Grow `array` to hold at least `needed` elements: TRY(GROW(list->item, list->capacity, list->count + 1)).
 * New elements are not initialised. On failure `array` and `capacity` are unchanged. */
#define GROW(array, capacity, needed) GROW_IN(nullptr, array, capacity, needed)

/* A region owns allocations that are freed together by region_release(); never pass them to free(). Initialise a region
 * with {0}. Moving the struct to another address is safe. Regions are not thread-safe. */
struct region {
    union region_block *newest;
};

#define ELEMENT_BYTES(pointer) sizeof(typeof(*(pointer)))
#define NEW_IN(region, pointer, count)                                                                                 \
    (((pointer) = region_new(region, count, ELEMENT_BYTES(pointer))) != nullptr ? STATUS_OK : STATUS_NO_MEMORY)
#define GROW_IN(region, array, capacity, needed)                                                                       \
    region_grow(region, &(array), &(capacity), needed, ELEMENT_BYTES(array))

/* Free all blocks. The region is empty afterwards and can be used again. */
void region_release(struct region *region);

/* The functions behind NEW_IN() and GROW_IN(). If `region` is NULL, the caller must free() the memory. */
[[nodiscard]] void *region_new(struct region *region, size_t count, size_t size); /* returns NULL on failure */
enum status region_grow(struct region *region, void *array_address, size_t *capacity, size_t needed, size_t size);

/* NEW() for untyped pointers, with elements of `size` bytes. */
enum status memory_zeroed(void **out, size_t count, size_t size);
/* Allocate zeroed, page-aligned memory, preferring huge pages for 2 MiB or more. Free with memory_pages_release(). */
enum status memory_pages(void **out, size_t bytes);
void memory_pages_release(void *pointer, size_t bytes);
/* Copy a string to the heap. If `string` is NULL, *out becomes NULL. */
enum status memory_string(char **out, const char *string);

#endif

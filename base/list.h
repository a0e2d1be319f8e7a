/* list.h - lists and ranges as people type them. docs/values.md lists the spellings.
 *
 * Invalid text returns STATUS_USAGE, and leaves nothing to release. All functions are thread-safe. */
#ifndef CHORALE_BASE_LIST_H
#define CHORALE_BASE_LIST_H

#include <stddef.h>

#include "base/status.h"

constexpr int LIST_MOST = 1 << 16; /* entries in a list, with its ranges expanded */

struct text_list {
    char **item;
    size_t count;
    char *storage;
};

/* Split `text` at the commas outside square brackets, and trim the entries. An empty entry is an error. Release with
 * list_release(). */
enum status list_split(const char *text, struct text_list *list);
/* Like list_split(), for numbers with optional units. A semicolon separates them too, and so does a blank before a
 * number. The whole list may stand in brackets. */
enum status list_split_numbers(const char *text, struct text_list *list);
void list_release(struct text_list *list);

/* Parse numbers and ranges within [1, most]. A..B steps by 1, and A..B:xF multiplies by F. The caller frees *counts. */
enum status list_counts(const char *text, int most, int **counts, size_t *count);
/* The same within [0, most]. */
enum status list_indices(const char *text, int most, int **indices, size_t *count);
/* Parse sizes in bytes and ranges of them. A..B doubles, and A..B:xF multiplies by F. The caller frees *sizes. */
enum status list_sizes(const char *text, size_t **sizes, size_t *count);

#endif

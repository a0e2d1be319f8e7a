/* names.h - names and paths as people type them. docs/values.md lists the spellings.
 *
 * Letter case does not matter, and neither do the hyphens, underscores and blanks inside a name: ResNet-50 is resnet50.
 * All functions are thread-safe and ignore the locale. */
#ifndef CHORALE_BASE_NAMES_H
#define CHORALE_BASE_NAMES_H

#include <stddef.h>

#include "base/status.h"
#include "base/text.h"

char name_lower(char c);
/* True if `text` begins with the lower-case word `prefix`, in any letter case. */
bool name_begins(const char *text, const char *prefix);
/* Return the number of bytes of white space at the start of `text`. No-break and thin spaces count. */
size_t name_blanks(const char *text);
/* Cut off surrounding white space in place, and return the start of the rest. */
char *name_trim(char *text);
/* Like name_trim(), and remove one pair of straight or typographic quotes too. */
char *name_unquote(char *text);

/* True if the two are spellings of one name. */
bool name_same(const char *a, const char *b);
/* Return the index of the name that `word` means, or -1. The exact spelling wins over another spelling, and that wins
 * over a synonym, such as fp16 for f16. */
int name_find(const char *word, const char *const *names, size_t count);
/* Like name_find(), among the words of "a|b|c". If one matches and `canonical` is not NULL, append it. */
int name_choose(const char *word, const char *choices, struct text *canonical);
/* Like name_find(), but also accept a part of a name, such as V100 for v100-fp32. *index is -1 if nothing matches. A
 * part of several names returns STATUS_USAGE. */
enum status name_find_part(const char *word, const char *const *names, size_t count, int *index);

/* Append `path`, with $HOME in place of the tilde of a leading "~/". A path that exists as written stays as it is. */
void path_expand(struct text *text, const char *path);

#endif

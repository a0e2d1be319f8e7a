/* lines.h - reads text files of words and key=value fields, such as profiles and platforms. '#' starts a comment. */
#ifndef CHORALE_BASE_LINES_H
#define CHORALE_BASE_LINES_H

#include <stddef.h>

#include "base/status.h"

constexpr int LINE_BYTES = 512;
constexpr int LINE_WORDS = 16;

/* A line reader. Initialise it as {.name = file_name, .next = text}. Both strings must outlive the reader. */
struct lines {
    const char *name; /* file name for messages */
    const char *next; /* unread text */
    int number;       /* current line number, from 1 */
    size_t count;     /* words in the current line, at least 1 */
    char *word[LINE_WORDS];
    char words[LINE_BYTES]; /* storage for word[] */
    char plain[LINE_BYTES]; /* the current line, trimmed and without its comment */
};

/* If a text has CR line ends and no LF, replace them with LF. */
void lines_mend_ends(char *text);
/* Like file_read(), but fails with STATUS_FORMAT if the file contains a NUL byte. */
enum status lines_load(const char *path, size_t limit, char **text);
/* Reject a repeated keyword `what` with STATUS_FORMAT. *number remembers the line where the keyword first appeared, and
 * must start at 0. */
enum status lines_once(const struct lines *lines, int *number, const char *what);
/* Advance to the next non-empty line. STATUS_AGAIN at the end of the text; STATUS_FORMAT if the line is too long. */
enum status lines_next(struct lines *lines);
/* Return the rest of the line, starting at word[first]. Returns "" if there is no such word. */
const char *lines_rest(const struct lines *lines, size_t first);
/* Fail with STATUS_FORMAT and a message that begins with "file:line: ". */
enum status lines_fail(const struct lines *lines, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Copy word[index] into `out`. Returns STATUS_FORMAT if the word is missing or too long. `what` describes the word in
 * the error message. */
enum status lines_word(const struct lines *lines, size_t index, const char *what, char *out, size_t size);

/* One key=value of a line. */
struct field {
    const char *key;
    const char *dimension; /* see parse_quantity() */
    double min, max;       /* inclusive bounds */
    bool whole, optional;
    bool given; /* set by lines_fields()                                                   */
    double value;
    char *text; /* if not NULL, the value is copied into these LINE_BYTES bytes and not parsed */
};

/* Parse the line's key=value words into `fields`, starting at word[first]. Returns STATUS_FORMAT if a field is
 * malformed, unknown, repeated, out of bounds, without its unit, or missing. Omitted optional fields are unchanged. */
enum status lines_fields(const struct lines *lines, size_t first, struct field *fields, size_t count);

#endif

/* aligned.c - see aligned.h, which has the grammar and the numbered rules. */
#include "base/formats/aligned.h"

#include <stdio.h>
#include <string.h>

#define BLANKS " \t\r"
#define DIGITS "0123456789"

enum { TAB_COLUMNS = 8, QUANTITY_BYTES = 32 };

/* ---- lines and words ---- */

static bool is_line_end(const char *at)
{
    return *at == '\n' || *at == '\0';
}

static const char *next_line(const char *line)
{
    const char *end = line + strcspn(line, "\n");
    return *end == '\n' ? end + 1 : end;
}

static const char *skip_gap(const char *at)
{
    return at + strspn(at, BLANKS);
}

static size_t word_length(const char *word)
{
    size_t quoted = 0;
    if (*word == '"')
        quoted = 1 + strcspn(word + 1, "\"\n");
    return quoted + strcspn(word + quoted, BLANKS "\n");
}

static const char *next_word(const char *word)
{
    return skip_gap(word + word_length(word));
}

static bool is_number(const char *word)
{
    return strspn(word, DIGITS ".,") == word_length(word);
}

bool aligned_is_unit(const char *word)
{
    static const char *const dimensions[] = {"s", "B/s", "B"};
    char quantity[QUANTITY_BYTES];
    const size_t length = word_length(word);
    const bool is_other_letter = length == 1 && *word != 's';
    const bool has_digit = strcspn(word, DIGITS BLANKS "\n") < length;
    const bool is_too_long = length + sizeof "1" > sizeof quantity;
    if (is_other_letter || has_digit || is_too_long)
        return false;

    (void)snprintf(quantity, sizeof quantity, "1%.*s", (int)length, word);
    for (size_t i = 0; i < sizeof dimensions / sizeof *dimensions; i++) {
        double value;
        if (parse_quantity(quantity, dimensions[i], &value) >= 0)
            return true;
    }
    return false;
}

/* ---- cells ---- */

/* True if the gap after `word` lies within a cell. Another word must follow in the line. */
static bool gap_joins(const char *word, size_t least_blanks)
{
    const char *gap = word + word_length(word);
    const char *next = skip_gap(gap);
    const bool is_single_space = *gap == ' ' && next == gap + 1;
    if (!is_single_space) /* rule 1 */
        return false;
    if (is_number(word) && is_number(next)) /* rule 2 */
        return false;
    if (*next == '(' || *next == '[') /* rule 3 */
        return true;
    if (is_number(word) && aligned_is_unit(next)) /* rule 4 */
        return true;
    return least_blanks > 1; /* rule 5 */
}

static size_t cell_length(const char *cell, size_t least_blanks)
{
    const char *last_word = cell;
    while (!is_line_end(next_word(last_word)) && gap_joins(last_word, least_blanks))
        last_word = next_word(last_word);
    return (size_t)(last_word - cell) + word_length(last_word);
}

static size_t indentation(const char *line)
{
    size_t columns = 0;
    for (; *line == ' ' || *line == '\t'; line++)
        columns += *line == '\t' ? TAB_COLUMNS : 1;
    return columns;
}

static bool has_empty_first_cell(const char *line, size_t least_blanks)
{
    const char *first_word = skip_gap(line);
    const bool begins_with_corner = memchr(first_word, '\\', word_length(first_word)) != NULL;
    if (begins_with_corner)
        return false;

    const char *below = next_line(line);
    const size_t length_below = cell_length(skip_gap(below), least_blanks);
    const bool has_row_below = length_below > 0 && *below != '#';
    return has_row_below && indentation(line) >= indentation(below) + length_below;
}

/* ---- the text ---- */

static void separate_line(const char *line, size_t least_blanks, struct text *separated)
{
    const char *cell = skip_gap(line);
    if (*cell == '#') {
        text_add(separated, "#");
        cell = skip_gap(cell + 1);
    } else if (has_empty_first_cell(line, least_blanks)) {
        text_add(separated, ALIGNED_SEPARATOR);
    }
    while (!is_line_end(cell)) {
        const size_t length = cell_length(cell, least_blanks);
        text_add_bytes(separated, cell, length);
        cell = skip_gap(cell + length);
        if (!is_line_end(cell))
            text_add(separated, ALIGNED_SEPARATOR);
    }
    text_add(separated, "\n");
}

void aligned_separate(const char *text, size_t least_blanks, struct text *separated)
{
    for (const char *line = text; *line != '\0'; line = next_line(line))
        separate_line(line, least_blanks, separated);
}

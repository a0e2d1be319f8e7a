/* aligned.c - see aligned.h. */
#include "base/formats/aligned.h"

#include <stdio.h>
#include <string.h>

#define BLANKS " \t\r"

enum { TAB_COLUMNS = 8, QUANTITY_BYTES = 32 };

static const char *next_line(const char *line)
{
    line += strcspn(line, "\n");
    return line + (*line != '\0');
}

static bool is_line_end(const char *at)
{
    return *at == '\n' || *at == '\0';
}

/* A word in quotes may have blanks. */
static size_t word_length(const char *word)
{
    const size_t quoted = *word == '"' ? 1 + strcspn(word + 1, "\"\n") : 0;
    return quoted + strcspn(word + quoted, BLANKS "\n");
}

static size_t indentation(const char *line)
{
    size_t columns = 0;
    for (; *line == ' ' || *line == '\t'; line++)
        columns += *line == '\t' ? TAB_COLUMNS : 1;
    return columns;
}

/* "B" alone is more likely the name of a site than a byte, and "s1" is no unit either. */
bool aligned_is_unit(const char *word)
{
    char quantity[QUANTITY_BYTES];
    const size_t length = word_length(word);
    const bool is_letter = length == 1 && *word != 's';
    const bool has_digit = strcspn(word, "0123456789" BLANKS "\n") < length;
    double value;
    if (is_letter || has_digit || length + 2 > sizeof quantity)
        return false;
    (void)snprintf(quantity, sizeof quantity, "1%.*s", (int)length, word);
    return parse_quantity(quantity, "s", &value) >= 0 || parse_quantity(quantity, "B/s", &value) >= 0 ||
           parse_quantity(quantity, "B", &value) >= 0;
}

static bool is_number(const char *word)
{
    return strspn(word, "0123456789.,") == word_length(word);
}

static const char *next_word(const char *word)
{
    const char *gap = word + word_length(word);
    return gap + strspn(gap, BLANKS);
}

static bool ends_cell(const char *word, size_t least_blanks)
{
    const char *gap = word + word_length(word), *next = next_word(word);
    const bool is_one_blank = next == gap + 1 && *gap == ' ';
    if (is_line_end(next) || !is_one_blank)
        return true;
    if (is_number(word) && is_number(next))
        return true;
    const bool continues_cell = *next == '(' || *next == '[' || (is_number(word) && aligned_is_unit(next));
    return least_blanks == 1 && !continues_cell;
}

static size_t cell_length(const char *cell, size_t least_blanks)
{
    const char *word = cell;
    while (!ends_cell(word, least_blanks))
        word = next_word(word);
    return (size_t)(word - cell) + word_length(word);
}

/* The corner of a matrix and the heading of an index are often empty. A word such as "from\to" is the corner. */
static bool lacks_first_cell(const char *line, size_t least_blanks)
{
    const char *first = line + strspn(line, BLANKS);
    if (memchr(first, '\\', word_length(first)) != NULL)
        return false;
    const char *below = next_line(line);
    const size_t length = cell_length(below + strspn(below, BLANKS), least_blanks);
    return length > 0 && *below != '#' && indentation(line) >= indentation(below) + length;
}

static void separate_line(const char *line, size_t least_blanks, struct text *separated)
{
    const char *at = line + strspn(line, BLANKS);
    if (*at == '#') {
        text_add(separated, "#");
        at += 1 + strspn(at + 1, BLANKS);
    } else if (lacks_first_cell(line, least_blanks)) {
        text_add(separated, ALIGNED_SEPARATOR);
    }
    while (!is_line_end(at)) {
        const size_t length = cell_length(at, least_blanks);
        text_add_bytes(separated, at, length);
        at += length + strspn(at + length, BLANKS);
        if (!is_line_end(at))
            text_add(separated, ALIGNED_SEPARATOR);
    }
    text_add(separated, "\n");
}

void aligned_separate(const char *text, size_t least_blanks, struct text *separated)
{
    for (const char *line = text; *line != '\0'; line = next_line(line))
        separate_line(line, least_blanks, separated);
}

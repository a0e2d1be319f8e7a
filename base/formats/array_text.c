/* array_text.c - see array_text.h.
 *
 * Two passes overwrite text with blanks, so that each number keeps its line for error messages. The first removes
 * Python's syntax around a bracketed array. The second removes the header and the row labels of a data frame.
 * The numbers are the weights of a square mixing matrix. A frame's corner is the cell above its row labels. */
#include "base/formats/array_text.h"

#include <stdio.h>
#include <string.h>

#include "base/names.h"

#define LETTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_"
#define DOTTED_NAME LETTERS "0123456789." /* the characters of a name such as np.float32, and of a number */

/* Overwrite the text from `begin` up to `end`, and return `end`. */
static char *blank(char *begin, char *end)
{
    memset(begin, ' ', (size_t)(end - begin));
    return end;
}

static bool begins_with_letter(const char *text)
{
    return strspn(text, LETTERS) > 0;
}

/* ---- Python's calls ---- */

/* True if `text` begins with a name such as np.array. Other functions, like transpose(), would change the numbers. */
static bool is_constructor(const char *text)
{
    const size_t end = strspn(text, DOTTED_NAME);
    size_t start = end; /* of the part after the last dot */
    while (start > 0 && text[start - 1] != '.')
        start--;
    char function[16]; /* It must be longer than every name below, so that no truncated name matches. */
    (void)snprintf(function, sizeof function, "%.*s", (int)(end - start), text + start);
    return name_choose(function, "array|asarray|matrix|tensor|float32|float64", nullptr) >= 0;
}

static bool line_has_bracket(const char *text)
{
    return text[strcspn(text, "[\n")] == '[';
}

/* `after` points behind an opening parenthesis. An array's bracket follows in this line, or begins a later one. */
static bool encloses_array(const char *after)
{
    const char *argument = after + strspn(after, " \r\n");
    return line_has_bracket(after) || *argument == '[';
}

/* `after` points behind an equals sign. A title such as `alpha = 0.5 (ring)` assigns no array. */
static bool assigns_array(const char *after)
{
    const char *value = after + strspn(after, " ");
    return line_has_bracket(value) || *value == '(' || is_constructor(value);
}

/* Return the end of a keyword argument, such as dtype=float32 or shape=(4, 4), from its equals sign. */
static char *end_of_keyword_argument(char *equals)
{
    char *at = equals;
    const bool is_tuple = equals[1] == '(';
    if (is_tuple) {
        at += strcspn(at, ")\n");
        if (*at == ')')
            at++;
    }
    return at + strcspn(at, ",)\n");
}

/* `name` begins with a letter. Blank it if it opens a constructor, a keyword argument or an assignment.
 * Returns where to continue. */
static char *strip_name(char *name, int *open_calls)
{
    char *name_end = name + strspn(name, DOTTED_NAME);
    char *sign = name_end + strspn(name_end, " ");
    const bool inside_call = *open_calls > 0;
    if (*sign == '(' && is_constructor(name)) {
        /* Inside an array, NumPy also wraps single numbers, as in np.float64(0.5). */
        if (!inside_call && !encloses_array(sign + 1))
            return name_end;
        ++*open_calls;
        return blank(name, sign + 1);
    }
    if (*sign == '=' && inside_call)
        return blank(name, end_of_keyword_argument(sign));
    if (*sign == '=' && assigns_array(sign + 1))
        return blank(name, sign + 1);
    return name_end;
}

/* Skip a comment, a number or else one character. A number is skipped whole, because its exponent looks like a name. */
static char *skip_token(char *at)
{
    if (*at == '#')
        return at + strcspn(at, "\n");
    const size_t number_length = strspn(at, DOTTED_NAME);
    return number_length > 0 ? at + number_length : at + 1;
}

static void strip_calls(char *text)
{
    int open_calls = 0; /* constructors whose closing parenthesis is still to come */
    char *at = text;
    while (*at != '\0') {
        if (begins_with_letter(at)) {
            at = strip_name(at, &open_calls);
        } else if (*at == ')' && open_calls > 0) {
            at = blank(at, at + 1);
            open_calls--;
        } else {
            at = skip_token(at);
        }
    }
}

/* ---- lines and cells ---- */

/* Return the start of the line after that of `at`, or the end of the text. */
static char *next_line(char *at)
{
    char *end = at + strcspn(at, "\n");
    return *end == '\n' ? end + 1 : end;
}

static size_t line_length(const char *line)
{
    return strcspn(line, "\r\n");
}

static bool lines_equal(const char *a, const char *b)
{
    return line_length(a) == line_length(b) && memcmp(a, b, line_length(a)) == 0;
}

/* A word of a line. Empty cells are skipped, so only the end of the line, or a comment, has length 0. */
struct cell {
    char *at;
    size_t length;
    const char *separators; /* the characters between the cells of this text */
};

static bool exists(struct cell cell)
{
    return cell.length > 0;
}

static bool ends_cell(char c, const char *separators)
{
    return c == '\0' || c == '\n' || c == '#' || strchr(separators, c) != nullptr;
}

/* Return the first cell at or after `from`, within its line. */
static struct cell first_cell(char *from, const char *separators)
{
    struct cell cell = {.at = from + strspn(from, separators), .length = 0, .separators = separators};
    while (!ends_cell(cell.at[cell.length], separators))
        cell.length++;
    return cell;
}

static struct cell next_cell(struct cell cell)
{
    return first_cell(cell.at + cell.length, cell.separators);
}

/* Return the first cell of the next line that has one. It does not exist at the end of the text. */
static struct cell cell_below(struct cell cell)
{
    do {
        cell = first_cell(next_line(cell.at), cell.separators);
    } while (!exists(cell) && *cell.at != '\0');
    return cell;
}

static bool cell_is(struct cell cell, const char *text, size_t length)
{
    return cell.length == length && memcmp(cell.at, text, length) == 0;
}

/* Count the cells from `first` to the end of its line. */
static size_t count_cells(struct cell first)
{
    size_t count = 0;
    for (struct cell cell = first; exists(cell); cell = next_cell(cell))
        count++;
    return count;
}

/* True if the cells from `first` on read 0 1 2 ... or 1 2 3 ..., and end with a number of at least `least_last`. */
static bool is_numbering(struct cell first, size_t least_last)
{
    size_t expected = first.at[0] == '1' ? 1 : 0;
    for (struct cell cell = first; exists(cell); cell = next_cell(cell)) {
        char digits[24];
        const int length = snprintf(digits, sizeof digits, "%zu", expected);
        if (!cell_is(cell, digits, (size_t)length))
            return false;
        expected++;
    }
    return expected > least_last;
}

/* ---- a data frame's labels ---- */

struct header {
    char *line;
    struct cell labels;  /* the label of the first column; the others follow it */
    bool has_row_labels; /* each row begins with a label */
};

/* A CSV leaves the cell above the row labels empty, as in `,a,b` or `"","a","b"`. A title has a space instead. */
static bool names_columns_after_empty_corner(const char *line, struct cell first)
{
    const bool empty_corner = strspn(line, ",;\t") > 0 || strncmp(line, "\"\"", 2) == 0;
    const bool has_space = line[strcspn(line, " \n")] == ' ';
    return empty_corner && begins_with_letter(first.at) && !has_space;
}

/* The cell above the row labels has a name, as in `rank 0 1`. The first row then has the first column's number. */
static bool numbers_columns_after_named_corner(struct cell corner, struct cell row_label)
{
    const struct cell first_label = next_cell(corner);
    const bool several_columns = count_cells(first_label) >= 2;
    return begins_with_letter(corner.at) && several_columns && is_numbering(first_label, 1) &&
           cell_is(row_label, first_label.at, 1);
}

/* Return true if `line` is a header. *header is valid only then. A header must differ from a title, and from a row of
 * weights. Three forms are known:
 *
 *        0    1        rank 0    1        0    1    2
 *   0  0.5  0.5           0 0.5  0.5      0.5  0.5  0
 */
static bool read_header(char *line, const char *separators, struct header *header)
{
    const struct cell first = first_cell(line, separators);
    if (!exists(first))
        return false;
    const struct cell below = cell_below(first);
    const size_t cells = count_cells(first);
    const size_t cells_below = count_cells(below);
    if (cells_below == cells + 1) {
        *header = (struct header){.line = line, .labels = first, .has_row_labels = true};
        return is_numbering(first, 1) || names_columns_after_empty_corner(line, first);
    }
    if (cells_below != cells)
        return false;
    if (numbers_columns_after_named_corner(first, below)) {
        *header = (struct header){.line = line, .labels = next_cell(first), .has_row_labels = true};
        return true;
    }
    /* Weights are at most 1, so `0 1` could be a row of them. Only a 2 shows that the line is a header. */
    *header = (struct header){.line = line, .labels = first, .has_row_labels = false};
    return is_numbering(first, 2);
}

/* Look for a header among the titles and comments that precede the numbers. *line_number becomes that of its line. */
static bool find_header(char *text, const char *separators, struct header *header, size_t *line_number)
{
    *line_number = 1;
    for (char *line = text; *line != '\0'; line = next_line(line)) {
        if (read_header(line, separators, header))
            return true;
        const struct cell first = first_cell(line, separators);
        const bool numbers_begin = exists(first) && !begins_with_letter(first.at);
        if (numbers_begin)
            return false;
        ++*line_number;
    }
    return false;
}

/* A row is out of order if its label is that of another column. A label that no column has fits any row. */
static bool is_out_of_order(const struct header *header, struct cell label, size_t row)
{
    size_t own_column = row;
    size_t column = 0;
    for (struct cell cell = header->labels; exists(cell); cell = next_cell(cell)) {
        if (cell_is(cell, label.at, label.length))
            own_column = column;
        column++;
    }
    return own_column != row;
}

/* Several square frames may follow each other, each with the same header. *line_number follows the lines. */
static enum status strip_labels(const struct header *header, size_t *line_number)
{
    const size_t columns = count_cells(header->labels);
    size_t row = 0; /* within the current frame */
    for (char *line = next_line(header->line); *line != '\0'; line = next_line(line)) {
        const struct cell label = first_cell(line, header->labels.separators);
        ++*line_number;
        if (lines_equal(line, header->line)) {
            (void)blank(line, line + line_length(line));
        } else if (header->has_row_labels && exists(label)) {
            if (is_out_of_order(header, label, row))
                return fail(STATUS_FORMAT, "the row %.*s is out of order: sort the rows like the columns",
                            (int)label.length, label.at);
            (void)blank(label.at, label.at + label.length);
            row++;
            if (row == columns)
                row = 0;
        }
    }
    /* The header goes last, because the loop compares with it. */
    (void)blank(header->line, header->line + line_length(header->line));
    return STATUS_OK;
}

enum status array_text_strip(char *text, bool decimal_commas, size_t *line)
{
    const char *separators = decimal_commas ? " \t\r;\"" : " \t\r;\",";
    struct header header;
    if (strchr(text, '[') != nullptr)
        strip_calls(text);
    if (!find_header(text, separators, &header, line))
        return STATUS_OK;
    return strip_labels(&header, line);
}

/* table.c - see table.h. */
#include "base/formats/table.h"

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/formats/aligned.h"
#include "base/formats/csv.h"
#include "base/lines.h"
#include "base/names.h"

#define DIGITS "0123456789"

enum { TITLE_LINES = 100, NUMBER_BYTES = 128 };

struct reader {
    const char *at;
    size_t line;
    struct text field;
    char **cell; /* the cells of the current row */
    size_t capacity;
    struct table *table;
    const char *column; /* The header has this cell, unless `is_header` is set. */
    table_header_fn *is_header;
    const void *context;
    size_t least_blanks; /* between aligned columns; 0 if a character separates them */
    bool commented;      /* the first header begins with '#', so further ones may too */
};

static void release_reader(struct reader *reader)
{
    text_release(&reader->field);
    free(reader->cell);
}

/* ---- cells ---- */

/* Markdown writes bold text as **text**. */
static char *without_bold(char *cell)
{
    const size_t length = strlen(cell);
    if (length <= 4 || strncmp(cell, "**", 2) != 0 || strcmp(cell + length - 2, "**") != 0)
        return cell;
    cell[length - 2] = '\0';
    return cell + 2;
}

static enum status read_cell(struct reader *reader, char **cell, bool *last)
{
    reader->at += strspn(reader->at, " ");
    TRY(csv_next(&reader->at, reader->table->separator, &reader->field, last));
    TRY(NEW_IN(&reader->table->memory, *cell, reader->field.length + 1));
    memcpy(*cell, text_string(&reader->field), reader->field.length);
    *cell = name_trim(*cell);
    if (reader->table->separator == '|')
        *cell = without_bold(*cell);
    return STATUS_OK;
}

/* Markdown and databases draw such a line below the header. */
static bool is_rule(const char *line, const char *end)
{
    bool has_dashes = false;
    for (; line < end && strchr("-=+:| \t\r\n" ALIGNED_SEPARATOR, *line) != NULL; line++) {
        const bool is_dash = line[0] == '-' || line[0] == '=';
        has_dashes |= is_dash && (line[1] == line[0] || line[1] == '|' || line[1] == ':');
    }
    return line == end && has_dashes;
}

/* Wikis write a header as ||a||b||, above rows such as |1|2|. */
static void undouble_bars(struct table_row *row, const struct table_row *next)
{
    if (row->cells + 1 != 2 * next->cells)
        return;
    for (size_t i = 0; i < row->cells; i++) {
        const bool is_heading = i % 2 == 0 && i > 0 && i + 1 < row->cells;
        if (!is_heading && row->cell[i][0] != '\0')
            return;
    }
    row->cells = next->cells;
    for (size_t i = 1; i < row->cells; i++)
        row->cell[i] = row->cell[2 * i];
}

/* A bar at the start of every line is a border, so the first column follows it. */
static void remove_border(struct table *table)
{
    for (size_t i = 0; i < table->rows; i++)
        if (table->row[i].cells > 1 && table->row[i].cell[0][0] != '\0')
            return;
    for (struct table_row *row = table->row; row < table->row + table->rows; row++) {
        if (row->cells > 1) {
            row->cell++;
            row->cells--;
        }
    }
}

/* Read the row at reader->at. A row without content gets 0 cells. The next call overwrites row->cell. */
static enum status read_row(struct reader *reader, struct table_row *row)
{
    const char *begin = reader->at;
    bool empty = true, last = *begin == '#';
    *row = (struct table_row){.line = reader->line};
    if (last) {
        reader->at += strcspn(begin, "\n");
        reader->at += *reader->at != '\0';
    }
    for (; !last; row->cells++) {
        TRY(GROW(reader->cell, reader->capacity, row->cells + 1));
        TRY(read_cell(reader, &reader->cell[row->cells], &last));
        empty = empty && reader->cell[row->cells][0] == '\0';
    }
    empty = empty || is_rule(begin, reader->at);
    for (; begin < reader->at; begin++)
        reader->line += *begin == '\n';
    row->cell = reader->cell;
    row->cells = empty ? 0 : row->cells;
    return STATUS_OK;
}

size_t table_column(const struct table_row *row, const char *column)
{
    for (size_t i = row->cells; i-- > 0;)
        if (name_same(row->cell[i], column))
            return i;
    return row->cells;
}

bool table_row_fits(const struct table *table, const struct table_row *row)
{
    size_t cells = row->cells;
    while (cells > table->row->cells && row->cell[cells - 1][0] == '\0')
        cells--;
    return cells == table->row->cells;
}

bool table_repeats_header(const struct table_row *header, const struct table_row *row)
{
    for (size_t i = 0; i < header->cells; i++)
        if (i >= row->cells || strcmp(row->cell[i], header->cell[i]) != 0)
            return false;
    return true;
}

size_t table_misfits(const struct table *table)
{
    size_t count = 0;
    for (size_t i = 1; i < table->rows; i++)
        count += !table_row_fits(table, &table->row[i]);
    return count;
}

/* ---- the header ---- */

static bool looks_like_units(const struct table_row *row)
{
    size_t units = 0;
    for (size_t i = 0; i < row->cells; i++) {
        const char *cell = row->cell[i];
        if (cell[0] == '\0' || strcmp(cell, "-") == 0)
            continue;
        if (cell[0] != '[' && cell[0] != '(' && !aligned_is_unit(cell))
            return false;
        units++;
    }
    return units > 0;
}

/* True if the row below a header looks like its data or its units. */
static bool confirms_header(const struct table_row *header, const struct table_row *next)
{
    bool has_number = false;
    for (size_t i = 0; i < next->cells; i++)
        has_number |= table_unit(next->cell[i]) != NULL;
    return has_number ? next->cells == header->cells : looks_like_units(next);
}

/* True if another separator follows the unit of a heading, as in "Size (MiB);Time". */
static bool has_further_cells(const char *heading)
{
    const char *bracket = strpbrk(heading, ")]");
    const char *separator = bracket != NULL ? strpbrk(bracket, ";\t|") : NULL;
    return separator != NULL && separator[strspn(separator, " \t")] != '\0';
}

/* True if `line` has the cell `column` among others. */
static bool has_column(struct reader *reader, const char *line, char separator)
{
    bool last = false, found = false;
    size_t cells = 0;
    for (const char *at = line; !last; cells++) {
        at += strspn(at, " ");
        if (csv_next(&at, separator, &reader->field, &last) < 0)
            break;
        if (reader->field.length == 0 || has_further_cells(reader->field.data))
            continue;
        reader->field.data[strcspn(reader->field.data, "([")] = '\0'; /* A unit may follow. */
        found = found || name_choose(name_trim(reader->field.data), reader->column, NULL) >= 0;
    }
    return found && cells > 1;
}

/* Ask the caller's `is_header`. A line that cannot be read with this separator is no header. */
static bool is_recognised(const struct reader *reader, const char *line, char separator, bool needs_confirming)
{
    struct table trial = {.separator = separator};
    struct reader first = {.at = line, .table = &trial};
    struct reader second = first;
    struct table_row row, next = {0};
    bool readable = read_row(&first, &row) >= 0 && row.cells > 1;
    for (second.at = first.at; readable && next.cells == 0 && *second.at != '\0';)
        if (read_row(&second, &next) < 0)
            break;
    if (next.cell == NULL) /* It could not be read. */
        next.cells = 0;
    if (readable && separator == '|')
        undouble_bars(&row, &next);
    readable = readable && (!needs_confirming || confirms_header(&row, &next));
    readable = readable && reader->is_header(&row, &next, reader->context);
    release_reader(&first);
    release_reader(&second);
    table_release(&trial);
    return readable;
}

static char first_separator(struct reader *reader, const char *line, const char *separators, bool needs_confirming)
{
    for (const char *separator = separators; *separator != '\0'; separator++) {
        const bool is_header = reader->is_header != NULL ? is_recognised(reader, line, *separator, needs_confirming)
                                                         : has_column(reader, line, *separator);
        if (is_header)
            return *separator;
    }
    return 0;
}

/* Return the separator with which `line` is the header, or 0. A heading such as "Ping, ms" has a comma, so another
 * separator wins if the next row confirms it. Blanks always need that, because they separate the words of a title too. */
static char separator_of(struct reader *reader, const char *line)
{
    if (reader->least_blanks > 0)
        return first_separator(reader, line, ALIGNED_SEPARATOR, true);
    const char possible = first_separator(reader, line, ",;\t|", false);
    if (possible != ',' || reader->is_header == NULL)
        return possible;
    const char confirmed = first_separator(reader, line, ";\t|", true);
    if (confirmed != 0)
        return confirmed;
    return possible;
}

/* The same for a line that begins with '#'. It is a header, as numpy.savetxt writes it, if the next line has a number. */
static char commented_separator(struct reader *reader)
{
    const char separator = separator_of(reader, reader->at + 1), ends[] = {'\n', separator, '\0'};
    if (separator == '\t' && reader->table->separator == 0 && reader->line > 1)
        return 0; /* It heads a printed table, whose title may name another collective. */
    for (const char *at = strchr(reader->at, '\n'); separator != 0 && at != NULL && at[1] != '#';) {
        at += 1 + strspn(at + 1, " ");
        if (strspn(at, DIGITS) > 0)
            return separator;
        at += strcspn(at, ends);
        at = *at == separator ? at : NULL;
    }
    return 0;
}

/* Keep the line at reader->at as the title, unless it is empty or a rule. */
static enum status keep_title(struct reader *reader)
{
    const size_t length = strcspn(reader->at, "\n");
    if (strspn(reader->at, " \t,;") >= length || is_rule(reader->at, reader->at + length))
        return STATUS_OK;
    TRY(NEW_IN(&reader->table->memory, reader->table->title, length + 1));
    memcpy(reader->table->title, reader->at, length);
    return STATUS_OK;
}

static enum status find_header(struct reader *reader, const char *name)
{
    for (; *reader->at != '\0' && reader->line <= TITLE_LINES; reader->line++) {
        reader->commented = *reader->at == '#';
        reader->table->separator = reader->commented ? commented_separator(reader) : separator_of(reader, reader->at);
        if (reader->table->separator != 0)
            return STATUS_OK;
        if (reader->is_header != NULL)
            TRY(keep_title(reader));
        reader->at += strcspn(reader->at, "\n");
        reader->at += *reader->at != '\0';
    }
    if (reader->column == NULL)
        return fail(STATUS_FORMAT, "%s:1: the header is missing", name);
    return fail(STATUS_FORMAT, "%s:1: the column %s is missing, or no commas, semicolons or tabs separate the columns",
                name, reader->column);
}

static enum status read_rows(struct reader *reader, const char *name)
{
    struct table *table = reader->table;
    while (*reader->at != '\0') {
        struct table_row row;
        reader->at += reader->commented && *reader->at == '#' && commented_separator(reader) != 0;
        const enum status status = read_row(reader, &row);
        if (status < 0)
            return fail_context(status, "%s:%zu", name, row.line);
        if (row.cells == 0)
            continue;
        TRY(NEW_IN(&table->memory, row.cell, row.cells));
        memcpy(row.cell, reader->cell, row.cells * sizeof(char *));
        TRY(GROW_IN(&table->memory, table->row, table->capacity, table->rows + 1));
        table->row[table->rows++] = row;
    }
    if (table->separator == '|' && table->rows > 1) {
        undouble_bars(&table->row[0], &table->row[1]);
        remove_border(table);
    }
    return STATUS_OK;
}

/* ---- numbers ---- */

/* Copy `cell` with a decimal point in place of `decimal`, and without the marks between groups of three digits. Returns
 * false if a mark stands elsewhere. */
static bool without_marks(const char *cell, char decimal, char plain[NUMBER_BYTES])
{
    const char group = decimal == '.' ? ',' : '.';
    const char *digits = cell + (*cell == '-' || *cell == '+');
    const size_t leading = strspn(digits, DIGITS);
    const char *at = digits + leading;
    size_t length = (size_t)(at - cell);
    if (strlen(cell) >= NUMBER_BYTES)
        return false;
    memcpy(plain, cell, length);
    while (leading >= 1 && leading <= 3 && *digits != '0') {
        const size_t mark = *at == group || *at == '\'' ? 1 : name_blanks(at);
        if (mark == 0 || strspn(at + mark, DIGITS) != 3)
            break;
        memcpy(plain + length, at + mark, 3);
        length += 3;
        at += mark + 3;
    }
    memcpy(plain + length, at, strlen(at) + 1);
    if (*at == decimal)
        plain[length] = '.';
    return strchr(at, group) == NULL;
}

static bool number_with(const char *cell, char decimal, double *value)
{
    char plain[NUMBER_BYTES];
    return without_marks(cell, decimal, plain) && parse_real(plain, value) == STATUS_OK;
}

const char *table_unit(const char *cell)
{
    const char *at = cell + (*cell == '-' || *cell == '+');
    const char *end = NULL; /* The number read so far ends here. */
    while (*at != '\0') {
        const size_t digits = strspn(at, DIGITS);
        const size_t mark = strchr(".,'", *at) != NULL ? 1 : name_blanks(at);
        if (digits == 0 && mark == 0)
            break;
        at += digits > 0 ? digits : mark;
        if (digits > 0 || (end == at - 1 && *end == '.'))
            end = at;
    }
    if (end == NULL)
        return NULL;
    const char *exponent = *end == 'e' || *end == 'E' ? end + 1 + (end[1] == '-' || end[1] == '+') : end;
    if (strspn(exponent, DIGITS) > 0)
        end = exponent + strspn(exponent, DIGITS);
    return end + name_blanks(end);
}

/* Copy a cell without its unit. Returns the unit, or NULL if the cell has no number that fits. */
static const char *split_cell(const char *cell, char number[NUMBER_BYTES])
{
    const char *unit = table_unit(cell);
    if (unit == NULL || unit - cell >= NUMBER_BYTES)
        return NULL;
    memcpy(number, cell, (size_t)(unit - cell));
    number[unit - cell] = '\0';
    (void)name_trim(number);
    return unit;
}

void table_use(struct table *table, const char *cell)
{
    char number[NUMBER_BYTES];
    double value;
    if (split_cell(cell, number) == NULL)
        return;
    const bool point = number_with(number, '.', &value);
    const bool comma = number_with(number, ',', &value);
    table->has_points |= point && !comma;
    table->has_commas |= comma && !point;
}

/* Return the decimal mark of a cell that has two meanings, or 0 if it is unknown. */
static char decimal_for(const struct table *table, const char *cell)
{
    if (table->has_points != table->has_commas)
        return table->has_points ? '.' : ',';
    const char usual = table->separator == ';' ? ',' : '.';
    return strchr(cell, usual) != NULL ? usual : '\0';
}

enum status table_number(const struct table *table, const char *cell, double *value)
{
    double with_point = 0, with_comma = 0;
    const bool point = table->decimal != ',' && number_with(cell, '.', &with_point);
    const bool comma = table->decimal != '.' && number_with(cell, ',', &with_comma);
    if (!point && !comma)
        return fail(STATUS_FORMAT, "\"%s\" is not a number", cell);
    const bool has_two_meanings = point && comma && with_point != with_comma;
    const char decimal = has_two_meanings ? decimal_for(table, cell) : '\0';
    if (has_two_meanings && decimal == '\0')
        return fail(STATUS_USAGE,
                    "\"%s\" is ambiguous: the %s can mark decimals or thousands (it is %g with a decimal "
                    "point, and %g with a decimal comma)",
                    cell, strchr(cell, ',') != NULL ? "comma" : "point", with_point, with_comma);
    *value = point && decimal != ',' ? with_point : with_comma;
    return STATUS_OK;
}

enum status table_quantity(const struct table *table, const char *cell, double *value, const char **unit)
{
    char number[NUMBER_BYTES];
    *unit = split_cell(cell, number);
    if (*unit == NULL)
        return fail(STATUS_FORMAT, "\"%s\" is not a number", cell);
    return table_number(table, number, value);
}

/* ---- the table ---- */

static enum status parse(const char *text, const char *name, struct reader reader)
{
    char *copy = NULL;
    struct text separated = {0};
    enum status status;
    *reader.table = (struct table){0};
    TRY(memory_string(&copy, text));
    lines_mend_ends(copy);
    reader.at = copy;
    reader.line = 1;
    if (reader.least_blanks > 0) {
        aligned_separate(copy, reader.least_blanks, &separated);
        reader.at = text_string(&separated);
    }
    TRY_TO(done, text_check(&separated));
    TRY_TO(done, find_header(&reader, name));
    TRY_TO(done, read_rows(&reader, name));
done:
    release_reader(&reader);
    text_release(&separated);
    free(copy);
    return status;
}

/* Return the rows of the wrong width with such gaps, or SIZE_MAX if that gives no table. */
static size_t misfits_with(const char *text, struct reader reader, size_t least_blanks)
{
    struct table trial;
    reader.table = &trial;
    reader.least_blanks = least_blanks;
    const size_t misfits = parse(text, "", reader) >= 0 ? table_misfits(&trial) : SIZE_MAX;
    table_release(&trial);
    return misfits;
}

/* Wide gaps win a tie, because the blank in "avg rtt" could otherwise make up for the one in "New York". */
static size_t best_gap(const char *text, struct reader reader)
{
    return misfits_with(text, reader, 1) < misfits_with(text, reader, 2) ? 1 : 2;
}

enum status table_parse(const char *text, const char *name, const char *column, struct table *table)
{
    return parse(text, name, (struct reader){.table = table, .column = column});
}

enum status table_parse_aligned(const char *text, const char *name, const char *column, struct table *table)
{
    struct reader reader = {.table = table, .column = column};
    reader.least_blanks = best_gap(text, reader);
    return parse(text, name, reader);
}

enum status table_parse_by(const char *text, const char *name, table_header_fn *is_header, const void *context,
                           struct table *table)
{
    struct reader reader = {.table = table, .is_header = is_header, .context = context};
    const enum status status = parse(text, name, reader);
    const bool has_ragged_tabs = status >= 0 && table->separator == '\t' && table_misfits(table) > 0;
    if (status == STATUS_FORMAT && table->separator == 0)
        reader.least_blanks = best_gap(text, reader);
    else if (has_ragged_tabs && misfits_with(text, reader, 2) == 0)
        reader.least_blanks = 2;
    else
        return status;
    table_release(table);
    return parse(text, name, reader);
}

void table_release(struct table *table)
{
    region_release(&table->memory);
    *table = (struct table){0};
}

const char *table_counted_unit(const char *heading)
{
    const char *bracket = strpbrk(heading, "([");
    if (bracket == NULL)
        return NULL;
    const char *number = bracket + 1 + strspn(bracket + 1, "x* ");
    return strncmp(number, "1 ", 2) == 0 ? NULL : table_unit(number);
}

/* matrix.c - mixing matrices from a text file, such as the output of numpy.savetxt().
 *
 *   # Line i holds the weights that worker i applies to workers 0, 1, 2.
 *   1/3  0    0.5
 *   1/3  0.5  0
 *   1/3  0.5  0.5
 *
 * Further matrices may follow, and the turns cycle through them.
 * Commas, semicolons, a title, nested brackets, and the header and index of pandas or R are accepted too.
 * Columns must sum to 1. If the rows do not, as above, only push-sum methods accept the graph.
 */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/graph.h"
#include "base/formats/array_text.h"
#include "base/lines.h"
#include "base/names.h"

#define DIGITS "0123456789"
constexpr double ROUNDED = 1.0001e-5; /* Sums this close to 1 come from float32 or from six digits, and are rescaled. */
constexpr double BALANCED = 1e-13;    /* Rescaling ends at this error, */
constexpr double BALANCE_WORK = 2e7;  /* or after it has scaled this many weights. */

static const struct option matrix_options[] = {
    {.key = "file", .type = OPTION_FILE, .help = "one or more n x n matrices, one row per line; columns must sum to 1"},
    {.key = nullptr},
};

/* The non-zero weights of all matrices, row by row. */
struct matrices {
    struct graph_edge *entry;
    size_t entries, entry_capacity;
    size_t *end; /* index after the last entry of each row */
    size_t rows, row_capacity;
    double *column, *row; /* sums of the matrix that is being read */
};

static enum status parse_weight(char *word, double *weight)
{
    char *slash = strchr(word, '/');
    double dividend = 0, divisor = 1;
    if (slash != nullptr)
        *slash = '\0';
    const bool parsed = parse_real(word, &dividend) >= 0 && (slash == nullptr || parse_real(slash + 1, &divisor) >= 0);
    if (slash != nullptr)
        *slash = '/';
    if (!parsed || !isfinite(divisor) || divisor <= 0 || dividend < 0 || dividend > divisor)
        return fail(STATUS_FORMAT, "\"%.40s\" is not a weight: use a number from 0 to 1, such as 0.25 or 1/3", word);
    *weight = dividend / divisor;
    return STATUS_OK;
}

/* Sum the rows and columns of the last matrix. Return the largest error of a column, and that of a row. */
static double sum_last(const struct matrices *all, size_t n, double *row_error)
{
    double error = 0;
    *row_error = 0;
    memset(all->column, 0, n * sizeof *all->column);
    for (size_t i = 0, index = all->rows - n; i < n; i++, index++) {
        all->row[i] = 0;
        for (size_t e = index > 0 ? all->end[index - 1] : 0; e < all->end[index]; e++) {
            all->row[i] += all->entry[e].weight;
            all->column[all->entry[e].peer] += all->entry[e].weight;
        }
        *row_error = fmax(*row_error, fabs(all->row[i] - 1));
    }
    for (size_t j = 0; j < n; j++)
        error = fmax(error, fabs(all->column[j] - 1));
    return error;
}

/* Divide each weight of the last matrix by its column's sum, or by the geometric mean of that and its row's sum. Return
 * the number of weights. */
static size_t scale_last(const struct matrices *all, size_t n, bool by_rows)
{
    const size_t first = all->rows > n ? all->end[all->rows - n - 1] : 0;
    for (size_t i = 0, e = first; i < n; i++) {
        for (; e < all->end[all->rows - n + i]; e++) {
            const double column = all->column[all->entry[e].peer];
            all->entry[e].weight /= by_rows ? sqrt(all->row[i] * column) : column;
        }
    }
    return all->entries - first;
}

/* Rescaling rows and columns at once keeps a symmetric matrix symmetric. */
static enum status end_matrix(const struct graph_instance *graph)
{
    const struct matrices *all = graph->state;
    const size_t n = (size_t)graph->vertices;
    double row_error, error = sum_last(all, n, &row_error);
    for (size_t j = 0; j < n; j++)
        if (fabs(all->column[j] - 1) > ROUNDED)
            return fail(STATUS_FORMAT,
                        "column %zu sums to %.12g, so the mean would drift: make it 1, and write 1/3 instead of 0.333",
                        j, all->column[j]);
    if (error <= GRAPH_TOLERANCE)
        return STATUS_OK;
    const bool by_rows = row_error <= ROUNDED;
    for (size_t work = 0; by_rows && fmax(error, row_error) > BALANCED && (double)work < BALANCE_WORK;) {
        work += scale_last(all, n, true);
        error = sum_last(all, n, &row_error);
    }
    if (error > BALANCED)
        (void)scale_last(all, n, false);
    return STATUS_OK;
}

/* Check and store a row of `width` weights, whose entries start at index `first`. */
static enum status end_row(struct graph_instance *graph, size_t first, int width)
{
    struct matrices *all = graph->state;
    if (width != graph->vertices && all->rows == 0)
        return fail(STATUS_REFUSED, "the matrix does not fit %d %s: use %d", graph->vertices, graph->unit, width);
    if (width != graph->vertices)
        return fail(STATUS_FORMAT, "this row has %d weight%s, but the first row has %d", width, plural((size_t)width),
                    graph->vertices);
    if (first == all->entries)
        return fail(STATUS_FORMAT, "this row is all zeros, so its worker would lose its model");
    TRY(GROW_IN(&graph->memory, all->end, all->row_capacity, all->rows + 1));
    all->end[all->rows++] = all->entries;
    return all->rows % (size_t)width == 0 ? end_matrix(graph) : STATUS_OK;
}

/* True if the text has a word such as "0,25" or "2,5e-01", which cannot be two weights. */
static bool has_decimal_commas(const char *text)
{
    for (const char *at = text; *at != '\0'; at += *at == '#' ? strcspn(at, "\n") : 1) {
        const bool begins =
            *at >= '0' && *at <= '9' && at[1] == ',' && (at == text || strchr(" \t\n;\"", at[-1]) != nullptr);
        const size_t digits = begins ? strspn(at + 2, DIGITS) : 0;
        const bool exponent = digits > 0 && at[0] > '1' && name_lower(at[2 + digits]) == 'e';
        if (exponent ||
            (digits > 0 && strchr(" \t\r\n;\"", at[2 + digits]) != nullptr && strtol(at + 2, nullptr, 10) > 1))
            return true;
    }
    return false;
}

struct scanner {
    char *at;
    size_t line, first; /* the current line, and the first entry of the current row */
    int width, depth;   /* weights in the current row, and open brackets */
    bool decimal_commas;
};

static enum status read_weight(struct graph_instance *graph, struct scanner *scanner)
{
    struct matrices *all = graph->state;
    char *word = scanner->at, *end = word + strcspn(word, scanner->decimal_commas ? " \t\r\n;\"[]#" : " \t\r\n;\"[]#,");
    const char after = *end;
    struct graph_edge entry = {.peer = scanner->width++};
    *end = '\0';
    for (char *comma = strchr(word, ','); comma != nullptr; comma = strchr(comma, ','))
        *comma = '.';
    TRY(parse_weight(word, &entry.weight));
    *end = after;
    scanner->at = end;
    TRY(GROW_IN(&graph->memory, all->entry, all->entry_capacity, all->entries + 1));
    if (entry.weight > 0)
        all->entry[all->entries++] = entry;
    return STATUS_OK;
}

/* A row ends with its line. Within brackets it ends at "]" or ";", because NumPy wraps long rows. */
static enum status read_mark(struct graph_instance *graph, struct scanner *scanner)
{
    const struct matrices *all = graph->state;
    const char mark = *scanner->at;
    const bool ends =
        mark == '\0' || mark == ']' || (mark == '\n' && scanner->depth < 2) || (mark == ';' && scanner->depth > 0);
    if (ends && scanner->width > 0) {
        TRY(end_row(graph, scanner->first, scanner->width));
        scanner->first = all->entries;
        scanner->width = 0;
    }
    scanner->depth += (mark == '[') - (mark == ']' && scanner->depth > 0);
    scanner->line += mark == '\n';
    scanner->at += mark != '\0';
    return STATUS_OK;
}

static bool is_title(const struct matrices *all, const struct scanner *scanner)
{
    const char first = name_lower(*scanner->at);
    return all->rows == 0 && scanner->width == 0 && first >= 'a' && first <= 'z' && !name_begins(scanner->at, "nan") &&
           !name_begins(scanner->at, "inf") && scanner->at[strcspn(scanner->at, "[\n")] == '\n';
}

static enum status read_text(struct graph_instance *graph, struct scanner *scanner)
{
    while (*scanner->at != '\0') {
        if (*scanner->at == '#' || is_title(graph->state, scanner))
            scanner->at += strcspn(scanner->at, "\n");
        else
            TRY(strchr(" \t\r\n;\"[],", *scanner->at) != nullptr ? read_mark(graph, scanner)
                                                                 : read_weight(graph, scanner));
    }
    return read_mark(graph, scanner);
}

static enum status read_lines(struct graph_instance *graph, const struct attachment *file)
{
    char *text = nullptr;
    if (strlen(file->text) != file->length)
        return fail(STATUS_FORMAT, "%s is not a text file: write it with numpy.savetxt()", file->path);
    TRY(memory_string(&text, file->text));
    lines_mend_ends(text);
    struct scanner scanner = {.at = text, .line = 1, .decimal_commas = has_decimal_commas(text)};
    enum status status = array_text_strip(text, scanner.decimal_commas, &scanner.line);
    if (status == STATUS_OK) {
        scanner.line = 1;
        status = read_text(graph, &scanner);
    }
    free(text);
    return status < 0 ? fail_context(status, "%s:%zu", file->path, scanner.line) : STATUS_OK;
}

static enum status matrix_setup(const struct shape_request *request, struct graph_instance *graph)
{
    const size_t n = (size_t)graph->vertices;
    const struct attachment *file;
    struct matrices *all;
    TRY(shape_file(request, "file", &file));
    TRY(NEW_IN(&graph->memory, all, 1));
    TRY(NEW_IN(&graph->memory, all->column, n));
    TRY(NEW_IN(&graph->memory, all->row, n));
    graph->state = all;
    TRY(read_lines(graph, file));
    if (all->rows == 0 || all->rows % n != 0)
        return fail(STATUS_FORMAT, "%s: the last matrix has only %zu of its %zu rows", file->path, all->rows % n, n);
    graph->period = all->rows / n;
    return STATUS_OK;
}

static void matrix_row(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row)
{
    const struct matrices *all = graph->state;
    const size_t index = turn * (size_t)graph->vertices + (size_t)vertex;
    double self = 0;
    for (size_t e = index > 0 ? all->end[index - 1] : 0; e < all->end[index]; e++) {
        if (all->entry[e].peer == vertex)
            self = all->entry[e].weight;
        else
            row_add(row, all->entry[e].peer, all->entry[e].weight);
    }
    row->self = self;
}

const struct graph graph_matrix = {
    .name = "matrix",
    .aliases = "",
    .summary = "your own matrices, read from a text file",
    .source = "the format of numpy.savetxt()",
    .traits = GRAPH_COLUMN_STOCHASTIC,
    .options = matrix_options,
    .setup = matrix_setup,
    .row = matrix_row,
};

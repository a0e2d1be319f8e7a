/* labels.c - see labels.h. */
#include "sim/unequal/labels.h"

#include "sim/unequal/rows.h"
#include "sim/unequal/shape.h"
#include "sim/unequal/site_name.h"

/* In all functions, `labels` is the column with the rows' names. */
static bool has_column(const struct table *table, size_t labels, const char *name)
{
    for (size_t i = labels + 1; i < table->row->cells; i++)
        if (site_names_are_same(table->row->cell[i], name))
            return true;
    return false;
}

static const char *label_of(const struct table *table, size_t labels, size_t row)
{
    return table_row_fits(table, &table->row[row]) ? table->row[row].cell[labels] : "";
}

static bool is_place(const char *name)
{
    return name[0] != '\0' && !rows_is_summary(name);
}

static bool has_row(const struct table *table, size_t labels, const char *name)
{
    for (size_t row = 1; row < table->rows; row++)
        if (site_names_are_same(label_of(table, labels, row), name))
            return true;
    return false;
}

static bool has_any_match(const struct table *table, size_t labels)
{
    for (size_t i = labels + 1; i < table->row->cells; i++)
        if (is_place(table->row->cell[i]) && has_row(table, labels, table->row->cell[i]))
            return true;
    return false;
}

/* Only the first row must have a column. A later one without it may belong to a triangle, unless the column at its
 * position lacks a row too. */
static enum status check_row(const struct table *table, size_t labels, size_t row)
{
    const char *name = label_of(table, labels, row);
    const char *heading = labels + row < table->row->cells ? table->row->cell[labels + row] : "";
    if (!is_place(name) || has_column(table, labels, name))
        return STATUS_OK;
    if (is_place(heading) && !has_row(table, labels, heading))
        return fail(STATUS_FORMAT,
                    "the matrix has a row \"%.60s\" but a column \"%.60s\": if they are one place, spell them alike",
                    name, heading);
    if (row == 1)
        return fail(
            STATUS_FORMAT,
            "the first row of the matrix, \"%.60s\", has no column: spell it as in the header, or add its column",
            name);
    return STATUS_OK;
}

enum status labels_check(const struct table *table, size_t *line)
{
    const bool has_size_of_matrix = table->rows >= 3 && table->rows <= SITES_MOST && table->row->cells <= SITES_MOST;
    if (!has_size_of_matrix || !shape_may_head_matrix(table->row, table->row + 1, NULL))
        return STATUS_OK;
    const size_t labels = shape_first_filled(table->row + 1);
    if (!has_any_match(table, labels))
        return STATUS_OK;
    for (size_t row = 1; row < table->rows; row++) {
        *line = table->row[row].line;
        TRY(check_row(table, labels, row));
    }
    return STATUS_OK;
}

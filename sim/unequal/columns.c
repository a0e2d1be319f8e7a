/* columns.c - see columns.h. */
#include "sim/unequal/columns.h"

#include <stdio.h>
#include <string.h>

#include "base/names.h"

const char *const role_keys[] = {[ROLE_FROM] = "from", [ROLE_TO] = "to", [ROLE_DELAY] = "delay", [ROLE_RATE] = "rate"};

const char *columns_line(const struct pairs_options *options)
{
    return options->line != NULL ? options->line : USUAL_LINE;
}

const char *columns_quantity(enum role role)
{
    return role == ROLE_RATE ? "bandwidth" : "delay";
}

/* ---- questions ---- */

/* All doubts about a table go into one message, so that the next try can succeed. */
struct questions {
    struct text doubts;
    struct text answers; /* options for the line `table` */
    struct text others;  /* the options that may be right instead */
};

static struct text *next_doubt(struct questions *questions)
{
    text_add(&questions->doubts, questions->doubts.length > 0 ? "; " : "");
    return &questions->doubts;
}

/* Fail if there is a question. Releases the texts. */
static enum status ask(enum status status, struct questions *questions, struct columns *columns)
{
    columns->are_tentative = status >= 0 && questions->doubts.length > 0;
    if (columns->are_tentative)
        status = fail(STATUS_FORMAT, "%s: add%s to %s if that is right; other answers are%s",
                      text_string(&questions->doubts), text_string(&questions->answers), columns->line,
                      text_string(&questions->others));
    else if (status >= 0)
        status = text_check(&questions->doubts);
    text_release(&questions->doubts);
    text_release(&questions->answers);
    text_release(&questions->others);
    return status;
}

static const char *title_of(const struct table *table)
{
    return table->title != NULL ? table->title : "";
}

/* Offer two units, and return the value of the first. */
static double offer_units(struct unit_offer offer, enum role role, struct questions *questions)
{
    text_addf(&questions->answers, " %s-unit=%s", role_keys[role], offer.first);
    text_addf(&questions->others, " %s-unit=%s", role_keys[role], offer.second);
    return heading_unit(offer.first, role);
}

/* Most delays come from ping, so the round trip is the usual first answer. Returns the ways of that answer. */
static int offer_ways(const struct table *table, struct questions *questions)
{
    const int ways = heading_read(title_of(table)).ways == 1 ? 1 : 2;
    text_add(ways == 1 ? &questions->answers : &questions->others, " delays=one-way");
    text_add(ways == 2 ? &questions->answers : &questions->others, " delays=round-trip");
    return ways;
}

/* ---- one row per pair ---- */

/* True if a cell of the column ends in a unit of this role. */
static bool has_unit_in_cells(const struct table *table, size_t column, enum role role)
{
    for (const struct table_row *row = table->row + 1; row < table->row + table->rows; row++) {
        const char *unit = column < row->cells ? table_unit(row->cell[column]) : NULL;
        if (unit != NULL && heading_unit(unit, role) > 0)
            return true;
    }
    return false;
}

/* The cells' units count as if the heading had them. A column that names another time counts only beside delays=. */
static enum fit fit_of(const struct table *table, size_t column, const struct pairs_options *options, enum role role)
{
    char text[LINE_BYTES];
    const bool has_own_units = role >= ROLE_DELAY && has_unit_in_cells(table, column, role);
    const char *unit = role == ROLE_RATE ? "Mbit/s" : "ms";
    (void)snprintf(text, sizeof text, "%.400s %s", table->row->cell[column], has_own_units ? unit : "");
    const enum fit fit = heading_read(text).fit[role];
    return fit == FIT_DOUBTFUL && options->ways == 0 ? FIT_NONE : fit;
}

bool columns_is_taken(const struct columns *columns, size_t column)
{
    for (int role = 0; role < ROLES; role++)
        if (columns->index[role] == column)
            return true;
    return columns->download == column;
}

static enum status take_named(const struct table_row *header, const char *name, enum role role, struct columns *columns)
{
    if (role >= ROLE_DELAY && name_same(name, "none"))
        return STATUS_OK;
    const size_t column = shape_named_column(header, name);
    if (column == NO_COLUMN)
        return fail(STATUS_FORMAT, "%s=%s names no column: give a heading, or a number from 1 to %zu", role_keys[role],
                    name, header->cells);
    if (columns_is_taken(columns, column))
        return fail(STATUS_FORMAT, "%s=%s names a column that has another role: correct one", role_keys[role], name);
    columns->index[role] = column;
    return STATUS_OK;
}

/* Two rates are no rivals if they are those of the two directions. */
static bool take_directions(const struct table_row *header, size_t upload, size_t download, struct columns *columns)
{
    if (!heading_read(header->cell[upload]).is_upload || !heading_read(header->cell[download]).is_download)
        return false;
    columns->index[ROLE_RATE] = upload;
    columns->download = download;
    return true;
}

static void take_best(const struct table *table, const struct pairs_options *options, enum role role,
                      struct columns *columns, struct questions *questions)
{
    const struct table_row *header = table->row;
    size_t best = NO_COLUMN, rival = NO_COLUMN, rivals = 0;
    enum fit best_fit = FIT_NONE;
    for (size_t i = 0; i < header->cells; i++) {
        const enum fit fit = columns_is_taken(columns, i) ? FIT_NONE : fit_of(table, i, options, role);
        if (fit > best_fit) {
            best = i;
            best_fit = fit;
            rivals = 0;
        } else if (fit == best_fit && fit != FIT_NONE) {
            rival = i;
            rivals++;
        }
    }
    columns->index[role] = best;
    if (rivals == 0)
        return;
    const bool has_two_rates = role == ROLE_RATE && rivals == 1;
    if (has_two_rates &&
        (take_directions(header, best, rival, columns) || take_directions(header, rival, best, columns)))
        return;
    text_addf(next_doubt(questions), "both \"%.60s\" and \"%.60s\" can be \"%s\"", header->cell[best],
              header->cell[rival], role_keys[role]);
    text_addf(&questions->answers, " %s=%zu", role_keys[role], best + 1);
    for (size_t i = best + 1; i <= rival; i++)
        if (!columns_is_taken(columns, i) && fit_of(table, i, options, role) == best_fit)
            text_addf(&questions->others, " %s=%zu", role_keys[role], i + 1);
    if (role >= ROLE_DELAY)
        text_add(&questions->doubts, " (only one column is read, so replace repeated runs by their mean)");
}

static void add_subject(const char *heading, const struct columns *columns, struct text *text)
{
    if (columns->is_matrix)
        text_add(text, "the matrix");
    else
        text_addf(text, "\"%.60s\"", heading);
}

/* The title of a matrix says what its corner and the options leave open. That of a list decides nothing, because it
 * cannot say which column it means. */
static struct heading read_title(const struct table *table, const struct columns *columns)
{
    return heading_read_title(columns->is_matrix ? title_of(table) : "");
}

/* An option that names the column overrules its heading. */
static enum status find_ways(const struct table *table, const char *heading, const struct pairs_options *options,
                             struct columns *columns, struct questions *questions)
{
    const int told = heading_read(heading).ways;
    columns->ways = options->ways > 0 ? options->ways : told;
    if (told > 0 && told != columns->ways && !shape_is_named(options, ROLE_DELAY))
        return fail(STATUS_FORMAT, "\"%s\" contradicts delays= in the line \"table\": correct one", heading);
    if (columns->ways == 0)
        columns->ways = read_title(table, columns).ways;
    if (columns->ways > 0)
        return STATUS_OK;
    add_subject(heading, columns, next_doubt(questions));
    text_add(&questions->doubts, " can mean one way or a round trip (ping gives round trips)");
    columns->ways = offer_ways(table, questions);
    return STATUS_OK;
}

/* The columns with the cells of a role are those from columns->index[role] up to this one. */
static size_t end_of_role(const struct table *table, const struct columns *columns, enum role role)
{
    return columns->is_matrix ? table->row->cells : columns->index[role] + 1;
}

/* True if a cell of the role ends in its unit. */
static bool has_units(const struct table *table, const struct columns *columns, enum role role)
{
    for (size_t column = columns->index[role]; column < end_of_role(table, columns, role); column++)
        if (has_unit_in_cells(table, column, role))
            return true;
    return false;
}

/* Return the offer for the first cell that mentions a unit, even a doubtful one, in the columns [first, end). */
static struct unit_offer offer_of_cells(const struct table *table, size_t first, size_t end, enum role role)
{
    for (const struct table_row *row = table->row + 1; row < table->row + table->rows; row++) {
        for (size_t column = first; column < end && column < row->cells; column++) {
            const char *after_number = table_unit(row->cell[column]);
            if (after_number == NULL || *after_number == '\0')
                continue;
            const struct unit_offer offer = heading_offer_units(after_number, role);
            if (offer.is_mentioned)
                return offer;
        }
    }
    return heading_offer_units("", role);
}

/* Return a column such as "unit" that has units of this role, or NO_COLUMN. */
static size_t column_of_units(const struct table *table, enum role role)
{
    for (size_t i = 0; i < table->row->cells; i++) {
        if (!heading_read(table->row->cell[i]).names_units)
            continue;
        for (const struct table_row *row = table->row + 1; row < table->row + table->rows; row++)
            if (i < row->cells && heading_unit(row->cell[i], role) > 0)
                return i;
    }
    return NO_COLUMN;
}

/* The nearest mention of a unit counts: that in the heading, in a column of units, in the cells, or in the title. */
static struct unit_offer likely_units(const struct table *table, const char *heading, const struct columns *columns,
                                      enum role role)
{
    const size_t units = columns->units_index[role];
    struct unit_offer offer = heading_offer_units(heading, role);
    for (size_t i = 1; !offer.is_mentioned && units != NO_COLUMN && i < table->rows; i++)
        if (units < table->row[i].cells)
            offer = heading_offer_units(table->row[i].cell[units], role);
    if (!offer.is_mentioned)
        offer = offer_of_cells(table, columns->index[role], end_of_role(table, columns, role), role);
    if (!offer.is_mentioned)
        offer = heading_offer_units(title_of(table), role);
    return offer;
}

static void find_unit(const struct table *table, const char *heading, const struct pairs_options *options,
                      enum role role, struct columns *columns, struct questions *questions)
{
    const double of_heading = heading_read(heading).unit[role];
    if (of_heading == 0)
        columns->units_index[role] = column_of_units(table, role);
    const struct unit_offer offer = likely_units(table, heading, columns, role);
    columns->likely_unit[role] = offer.first;

    /* A doubtful unit in the corner, such as "GBPS", may contradict the title. */
    const bool may_use_title = !heading_offer_units(heading, role).is_mentioned;
    if (options->unit[role] > 0)
        columns->unit[role] = options->unit[role];
    else if (of_heading > 0)
        columns->unit[role] = of_heading;
    else if (may_use_title)
        columns->unit[role] = read_title(table, columns).unit[role];
    if (columns->unit[role] > 0 || has_units(table, columns, role))
        return;

    /* No option can settle a doubtful unit within a cell. The message about that cell has the remedy. */
    if (offer_of_cells(table, columns->index[role], end_of_role(table, columns, role), role).is_mentioned)
        return;
    add_subject(heading, columns, next_doubt(questions));
    text_add(&questions->doubts, " has no clear unit");
    columns->unit[role] = offer_units(offer, role, questions);
}

static enum status find_meaning(const struct table *table, const struct pairs_options *options, enum role role,
                                struct columns *columns, struct questions *questions)
{
    const char *heading = table->row->cell[columns->index[columns->is_matrix ? ROLE_FROM : role]];
    find_unit(table, heading, options, role, columns, questions);
    return role == ROLE_DELAY ? find_ways(table, heading, options, columns, questions) : STATUS_OK;
}

/* rate-unit= holds for both directions, so it is no remedy if their headings suggest different units. */
static enum status find_download_unit(const struct table *table, const struct pairs_options *options,
                                      struct columns *columns, const struct questions *questions)
{
    const char *heading = table->row->cell[columns->download];
    const double own = heading_read(heading).unit[ROLE_RATE];
    columns->download_unit = own > 0 ? own : options->unit[ROLE_RATE];
    if (columns->download_unit > 0 || has_unit_in_cells(table, columns->download, ROLE_RATE))
        return STATUS_OK;
    const struct unit_offer offer = heading_offer_units(heading, ROLE_RATE);
    if (offer.is_mentioned && strcmp(offer.first, columns->likely_unit[ROLE_RATE]) != 0)
        return fail(STATUS_FORMAT, "\"%.60s\" has no clear unit: write %s or %s in that heading", heading, offer.first,
                    offer.second);
    if (questions->doubts.length > 0)
        columns->download_unit = columns->unit[ROLE_RATE];
    return STATUS_OK;
}

/* If no heading names an end, ask whether it is the first free column of names. */
static void propose_end(const struct table *table, enum role role, struct columns *columns, struct questions *questions)
{
    const struct table_row *header = table->row, *first = header + 1;
    for (size_t i = 0; table->rows > 1 && i < header->cells && i < first->cells; i++) {
        const bool is_remark = name_choose(header->cell[i], "note|notes|comment|comments|remark|remarks", NULL) >= 0;
        if (columns_is_taken(columns, i) || is_remark || !shape_is_name(first->cell[i]))
            continue;
        columns->index[role] = i;
        text_addf(next_doubt(questions), "\"%.60s\" may mean \"%s\"", header->cell[i], role_keys[role]);
        text_addf(&questions->answers, " %s=%zu", role_keys[role], i + 1);
        text_addf(&questions->others, " %s=NUMBER", role_keys[role]);
        return;
    }
}

static enum status find_roles(const struct table *table, const struct pairs_options *options, struct columns *columns,
                              struct questions *questions)
{
    for (enum role role = 0; role < ROLES; role++)
        if (shape_is_named(options, role))
            TRY(take_named(table->row, options->column[role], role, columns));
    for (enum role role = 0; role < ROLES; role++)
        if (!shape_is_named(options, role))
            take_best(table, options, role, columns, questions);
    for (enum role role = ROLE_FROM; role <= ROLE_TO; role++)
        if (columns->index[role] == NO_COLUMN)
            propose_end(table, role, columns, questions);
    if (columns->index[ROLE_FROM] == NO_COLUMN || columns->index[ROLE_TO] == NO_COLUMN)
        return fail(STATUS_FORMAT, "the column from or to is missing: " OTHER_HEADINGS, columns->line);
    if (columns->index[ROLE_DELAY] == NO_COLUMN && columns->index[ROLE_RATE] == NO_COLUMN)
        return fail(STATUS_FORMAT, "no column is a delay or a bandwidth: " OTHER_HEADINGS, columns->line);
    for (enum role role = ROLE_DELAY; role < ROLES; role++)
        if (columns->index[role] != NO_COLUMN)
            TRY(find_meaning(table, options, role, columns, questions));
    if (columns->download != NO_COLUMN)
        TRY(find_download_unit(table, options, columns, questions));
    return STATUS_OK;
}

/* ---- a matrix ---- */

static bool matrix_has(const struct table *table, const struct pairs_options *options, size_t labels, enum role role)
{
    const struct heading corner = heading_read(table->row->cell[labels]);
    if (options->unit[role] > 0 || corner.fit[role] != FIT_NONE || (role == ROLE_DELAY && options->ways > 0))
        return true;
    for (size_t column = labels + 1; column < table->row->cells; column++)
        if (has_unit_in_cells(table, column, role))
            return true;
    return false;
}

/* Nothing says clearly what the matrix holds. The title only chooses the first answer. */
static void ask_for_role(const struct table *table, struct columns *columns, struct questions *questions)
{
    const char *title = title_of(table);
    const bool suggests_delays = heading_offer_units(title, ROLE_DELAY).is_mentioned;
    const bool suggests_rates = heading_read(title).fit[ROLE_RATE] != FIT_NONE && !suggests_delays;
    const enum role role = suggests_rates ? ROLE_RATE : ROLE_DELAY;
    const struct unit_offer offer = heading_offer_units(title, role);
    text_add(next_doubt(questions), "neither the corner of the matrix nor its title says clearly what it holds");
    columns->index[role] = columns->index[ROLE_FROM] + 1;
    columns->likely_unit[role] = offer.first;
    columns->unit[role] = offer_units(offer, role, questions);
    if (role == ROLE_RATE) {
        text_add(&questions->others, ", or for delays delay-unit=ms delays=round-trip");
        return;
    }
    columns->ways = offer_ways(table, questions);
    text_addf(&questions->others, ", or for bandwidths only rate-unit=%s", heading_offer_units(title, ROLE_RATE).first);
}

static enum status find_matrix_role(const struct table *table, const struct pairs_options *options,
                                    struct columns *columns, struct questions *questions)
{
    const size_t labels = shape_first_filled(&table->row[1]);
    bool has_delays = matrix_has(table, options, labels, ROLE_DELAY);
    bool has_rates = matrix_has(table, options, labels, ROLE_RATE);
    columns->index[ROLE_FROM] = labels;
    columns->is_transposed = heading_read(table->row->cell[labels]).names_receiver_first;
    if (has_delays && has_rates)
        return fail(STATUS_FORMAT,
                    "a matrix holds either delays or bandwidths: put each into its own table, with a corner "
                    "such as rtt_ms or mbit_s");
    if (!has_delays && !has_rates) {
        const struct heading title = read_title(table, columns);
        const bool has_doubtful_rates = offer_of_cells(table, labels + 1, table->row->cells, ROLE_RATE).is_mentioned;
        has_delays = title.fit[ROLE_DELAY] != FIT_NONE;
        has_rates = title.fit[ROLE_RATE] != FIT_NONE || has_doubtful_rates;
    }
    if (!has_delays && !has_rates) {
        ask_for_role(table, columns, questions);
        return STATUS_OK;
    }
    const enum role role = has_delays ? ROLE_DELAY : ROLE_RATE;
    columns->index[role] = labels + 1;
    return find_meaning(table, options, role, columns, questions);
}

enum status columns_find(const struct table *table, const struct pairs_options *options, struct columns *columns)
{
    struct questions questions = {0};
    *columns = (struct columns){.index = {NO_COLUMN, NO_COLUMN, NO_COLUMN, NO_COLUMN},
                                .units_index = {NO_COLUMN, NO_COLUMN, NO_COLUMN, NO_COLUMN},
                                .download = NO_COLUMN,
                                .line = columns_line(options),
                                .is_matrix = shape_is_matrix(table, options)};
    const enum status status =
        (columns->is_matrix ? find_matrix_role : find_roles)(table, options, columns, &questions);
    return ask(status, &questions, columns);
}

/* notes.c - see notes.h. */
#include "sim/unequal/notes.h"

#include "sim/unequal/heading.h"
#include "sim/unequal/site_name.h"

static const char *const drop_reasons[DROPS] = {[DROP_SELF] = "from a place to itself",
                                                [DROP_EMPTY] = "without values",
                                                [DROP_SUMMARY] = "with a total or a mean",
                                                [DROP_HEADER] = "with the header again",
                                                [DROP_REMARK] = "with only a remark"};

/* ---- the columns ---- */

/* Append a user's text in quotes, on one line. */
static void add_quoted(struct text *text, const char *words)
{
    text_add(text, "\"");
    for (; *words != '\0'; words++)
        text_add_bytes(text, (unsigned char)*words < ' ' ? " " : words, 1);
    text_add(text, "\"");
}

static void add_unit(double unit, enum role role, struct text *text)
{
    if (unit == 0) {
        text_add(text, "; each cell has its unit");
        return;
    }
    text_add(text, "; 1 means ");
    text_add_real(text, unit * (role == ROLE_RATE ? 8e-6 : 1e3), 9);
    text_add(text, role == ROLE_RATE ? " Mbit/s" : " ms");
}

static void add_meaning(const struct columns *columns, enum role role, struct text *text)
{
    if (role < ROLE_DELAY) {
        text_add(text, role == ROLE_FROM ? "the sender" : "the receiver");
        return;
    }
    if (role == ROLE_RATE)
        text_add(text, "the bandwidth");
    else
        text_add(text, columns->ways == 2 ? "the round trip, which is halved" : "the delay of one way");
    add_unit(columns->unit[role], role, text);
}

static void describe_matrix(const struct columns *columns, const char *name, struct text *text)
{
    add_quoted(text, name);
    text_addf(text, " is a matrix, whose rows are the %s. A cell is ",
              columns->is_transposed ? "receivers" : "senders");
    add_meaning(columns, columns->index[ROLE_DELAY] != NO_COLUMN ? ROLE_DELAY : ROLE_RATE, text);
    text_add(text, "\n");
}

/* An index has no heading. */
static bool may_be_figure(const struct table *table, size_t column, enum role role)
{
    const struct table_row *first = table->row + 1;
    const char *unit = table->rows > 1 && column < first->cells ? table_unit(first->cell[column]) : NULL;
    const bool has_number =
        unit != NULL && !shape_is_name(first->cell[column]) && (*unit == '\0' || shape_is_name(unit));
    const struct heading heading = heading_read(table->row->cell[column]);
    const enum role other = role == ROLE_RATE ? ROLE_DELAY : ROLE_RATE;
    const bool is_other_figure = heading.names_other_figure && heading.unit[role] == 0;
    const bool is_something_else = is_other_figure || heading.fit[other] != FIT_NONE;
    return table->row->cell[column][0] != '\0' && has_number && !is_something_else;
}

/* Propose the options that read a column which may_be_figure() has accepted. */
static void propose_column(const struct table *table, const struct columns *columns, size_t column, enum role role,
                           struct text *text)
{
    const char *own_unit = table_unit(table->row[1].cell[column]);
    const char *heading = table->row[0].cell[column];
    const struct unit_offer offer = heading_offer_units(*own_unit != '\0' ? own_unit : heading, role);
    text_addf(text, ", add %s=%zu", role_keys[role], column + 1);
    if (*own_unit == '\0')
        text_addf(text, " %s-unit=%s", role_keys[role], offer.first);
    if (role == ROLE_DELAY)
        text_add(text, heading_read(heading).ways == 1 ? " delays=one-way" : " delays=round-trip");
    text_addf(text, " to %s", columns->line);
    if (*own_unit != '\0' && heading_unit(own_unit, role) == 0)
        text_addf(text, ", and write its cells like 12 %s", offer.first);
    if (*own_unit == '\0' || role == ROLE_DELAY)
        text_add(text, ", and correct these options if they do not fit");
}

static void warn_of_ignored(const struct table *table, const struct columns *columns, const char *name,
                            struct text *text)
{
    const enum role missing = columns->index[ROLE_DELAY] == NO_COLUMN ? ROLE_DELAY : ROLE_RATE;
    for (size_t i = 0; columns->index[missing] == NO_COLUMN && i < table->row->cells; i++) {
        if (columns_is_taken(columns, i) || !may_be_figure(table, i, missing))
            continue;
        add_quoted(text, name);
        text_addf(text, " gives no %s. If that is the ignored column ", columns_quantity(missing));
        add_quoted(text, table->row->cell[i]);
        propose_column(table, columns, i, missing, text);
        text_add(text, "\n");
        return;
    }
}

static void describe_columns(const struct table *table, const struct columns *columns, const char *name,
                             struct pairs_notes *notes)
{
    struct text *text = &notes->reading;
    if (columns->is_matrix) {
        describe_matrix(columns, name, text);
        return;
    }
    for (size_t i = 0; i < table->row->cells; i++) {
        add_quoted(text, name);
        text_addf(text, ": column %zu, ", i + 1);
        add_quoted(text, table->row->cell[i]);
        text_add(text, columns_is_taken(columns, i) ? ", is " : ", is ignored");
        for (enum role role = 0; role < ROLES; role++)
            if (columns->index[role] == i)
                add_meaning(columns, role, text);
        if (columns->download == i) {
            text_add(text, "the bandwidth from the receiver to the sender");
            add_unit(columns->download_unit, ROLE_RATE, text);
        }
        text_add(text, "\n");
    }
    warn_of_ignored(table, columns, name, &notes->warnings);
}

/* ---- rows and sites ---- */

/* Every matrix has a diagonal, and many have an empty half. */
static void note_dropped(const struct pairs_reading *reading, const char *name, struct pairs_notes *notes)
{
    const bool is_matrix = reading->columns.is_matrix;
    for (int reason = 0; reason < DROPS; reason++) {
        const size_t count = reading->dropped[reason];
        if (count == 0)
            continue;
        const bool is_expected = is_matrix && (reason == DROP_SELF || reason == DROP_EMPTY);
        struct text *text = is_expected ? &notes->reading : &notes->warnings;
        add_quoted(text, name);
        text_addf(text, ": skipped %zu %s%s %s\n", count, is_matrix && reason < DROP_HEADER ? "cell" : "row",
                  plural(count), drop_reasons[reason]);
    }
}

/* A column that is no place would silently become a site. A triangle without its diagonal gets this warning too. */
static void note_columns_without_row(const struct pairs_reading *reading, struct text *text)
{
    const struct table_row *header = reading->table.row;
    const size_t labels = reading->columns.index[ROLE_FROM];
    if (!reading->columns.is_matrix || reading->pairs->pairs_of_nodes)
        return;
    for (size_t i = labels + 1; i < header->cells; i++) {
        bool is_doubtful = header->cell[i][0] != '\0' && !rows_is_summary(header->cell[i]);
        for (size_t row = 1; is_doubtful && row < reading->table.rows; row++)
            is_doubtful = !site_names_are_same(header->cell[i], header[row].cell[labels]);
        if (!is_doubtful)
            continue;
        add_quoted(text, header->cell[i]);
        text_add(text, " has a column but no row, and counts as a site: remove it if it is none\n");
    }
}

/* Two clouds can have such names, but so can one site with a typing error. */
void notes_add_similar_sites(const struct unequal *pairs, int first_new, struct text *text)
{
    char key[SITE_KEY_BYTES], other[SITE_KEY_BYTES];
    for (int site = first_new; site < pairs->sites; site++) {
        site_key(pairs->site[site].name, key);
        for (int earlier = 0; earlier < site; earlier++) {
            site_key(pairs->site[earlier].name, other);
            if (site_keys_resemble(key, other))
                text_addf(text, "%s and %s count as two sites: if they are one, spell them alike\n",
                          pairs->site[earlier].name, pairs->site[site].name);
        }
    }
}

void notes_add(const struct pairs_reading *reading, const char *name, struct pairs_notes *notes)
{
    describe_columns(&reading->table, &reading->columns, name, notes);
    note_dropped(reading, name, notes);
    note_columns_without_row(reading, &notes->warnings);
}

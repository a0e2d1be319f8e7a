/* columns.c - see columns.h. */
#include "sim/unequal/columns.h"

#include <ctype.h>
#include <string.h>

#include "base/formats/heading.h"
#include "base/names.h"
#include "sim/unequal/site_name.h"

/* The words in a heading that give its column a role. */
#define FROM "from|source|src"
#define TO "to|destination|dest|dst|target"
#define OTHER_FROM "client|origin|sender|local"
#define OTHER_TO "server|receiver|remote|peer"
#define PLACE "site|region|node|host|hostname|machine|city|location|zone|dc|datacenter|ip|address|addr|name|id"
#define DELAY "delay|delays|latency|latencies"
#define ROUND_TRIP                                                                                                     \
    "rtt|rtts|srtt|avgrtt|meanrtt|minrtt|maxrtt|round trip|round trips|roundtrip|two way|2 way|twoway|both ways"
#define PING "ping|pings|pingtime"
#define ONE_WAY "one way|1 way|oneway|each way|per way|single way|owd"
#define HALVED "half rtt|half round|half roundtrip|half ping|rtt / 2|trip / 2|ping / 2"
#define RATE "rate|rates|bandwidth|bandwidths|bw|throughput|goodput|bitrate|speed|speeds|capacity|upload|download"
#define UPLOAD "up|upload|uplink|forward|fwd"
#define DOWNLOAD "down|download|downlink|reverse|rev"
#define EXTREME "min|max|minimum|maximum|best|worst|peak|p1|p5|p10|p25|p75|p90|p95|p99|p999"
/* A column with one of these words is neither the delay nor the bandwidth. */
#define OTHER_FIGURE                                                                                                   \
    "jitter|std|stdev|stddev|mdev|sd|deviation|var|variance|loss|error|errors|retransmit|retransmits|count|"           \
    "duration|elapsed|interval|timeout|timestamp"
/* So is one with these, unless it has the unit or the name of a delay or a bandwidth. */
#define CIRCUMSTANCE                                                                                                   \
    "packets|bytes|sent|transmitted|received|recv|lost|hops|ttl|port|distance|km|price|cost|id|index|run|round|date|"  \
    "year|start|end"

const struct role_words role_words[ROLES] = {
    [ROLE_FROM] = {.key = "from", .quantity = "sender"},
    [ROLE_TO] = {.key = "to", .quantity = "receiver"},
    [ROLE_DELAY] = {.key = "delay", .quantity = "delay", .example_unit = "ms", .unit_kind = UNIT_TIME},
    [ROLE_RATE] = {.key = "rate", .quantity = "bandwidth", .example_unit = "Mbit/s", .unit_kind = UNIT_BANDWIDTH},
};

const char *columns_line(const struct pairs_options *options)
{
    return options->line != nullptr ? options->line : "the line \"table\"";
}

/* ---- one heading ---- */

/* How well a heading fits a role. The best column gets the role, and a tie is an error. */
enum fit { FIT_NONE, FIT_LAST_RESORT, FIT_WEAK, FIT_NAMED, FIT_PLAIN };

/* Beside the word for an end, a heading may name only the kind of place. "Site A" and "host2" name ends too. */
static enum fit fit_of_end(const struct heading *heading, enum role role)
{
    int words = 0, places = 0;
    for (const char *word = heading->words + 1; *word != '\0'; word += strcspn(word, " ") + 1)
        words++;
    for (struct heading rest = *heading; heading_has(&rest, PLACE); places++)
        rest.words[heading_find(&rest, PLACE) - rest.words] = '?';
    if (words != places + 1)
        return FIT_NONE;
    if (heading_has(heading, role == ROLE_FROM ? FROM : TO))
        return places == 0 ? FIT_PLAIN : FIT_NAMED;
    const bool is_numbered = places > 0 && heading_has(heading, role == ROLE_FROM ? "a|1" : "b|2");
    return is_numbered || heading_has(heading, role == ROLE_FROM ? OTHER_FROM : OTHER_TO) ? FIT_WEAK : FIT_NONE;
}

/* "RTT of 10 samples" only describes the measurement. */
static bool is_other_figure(const struct heading *heading)
{
    const char *samples = heading_find(heading, "samples");
    const bool follows_number =
        samples != nullptr && samples > heading->words + 1 && isdigit((unsigned char)samples[-2]);
    return heading_has(heading, OTHER_FIGURE) || (samples != nullptr && !follows_number);
}

/* "Round" can also number a repetition, and "lat" can be a latitude. So both need a unit of time. */
static bool names_round_trip(const struct heading *heading)
{
    const char *round = heading_find(heading, "round");
    const bool is_numbered = round != nullptr && isdigit((unsigned char)round[strlen("round ")]);
    return heading_has(heading, ROUND_TRIP) || (round != nullptr && !is_numbered && heading->has_unit[UNIT_TIME]);
}

static bool names(const struct heading *heading, enum role role)
{
    if (role == ROLE_RATE)
        return heading_has(heading, RATE);
    const bool names_latency = heading_has(heading, "lat") && heading->has_unit[UNIT_TIME];
    return names_latency || names_round_trip(heading) || heading_has(heading, DELAY "|" PING "|" ONE_WAY);
}

/* `has_unit` says whether the heading or the cells have a unit of this role. */
static enum fit fit_of_figure(const struct heading *heading, enum role role, bool has_unit)
{
    const bool is_extreme = heading_has(heading, EXTREME);
    if (is_other_figure(heading) || !(has_unit || names(heading, role)))
        return FIT_NONE;
    if (role == ROLE_RATE)
        return is_extreme ? FIT_WEAK : has_unit ? FIT_PLAIN : FIT_NAMED;
    if (heading->has_unit[UNIT_BANDWIDTH])
        return FIT_NONE;
    if (names(heading, role))
        return is_extreme ? FIT_WEAK : FIT_NAMED;
    return is_extreme || heading_has(heading, "start|end") ? FIT_NONE : FIT_LAST_RESORT;
}

/* Return the ways that a delay covers, or 0 if the heading does not tell, or contradicts itself. */
static int ways_of(const struct heading *heading)
{
    const bool is_round_trip = names_round_trip(heading);
    if (heading_has(heading, HALVED) && !heading_has(heading, "/ 2 /"))
        return 1;
    if (heading_has(heading, "half|/ 2"))
        return 0;
    if (heading_has(heading, ONE_WAY))
        return is_round_trip ? 0 : 1;
    return is_round_trip || heading_has(heading, PING) ? 2 : 0;
}

/* ---- the header ---- */

static bool is_name(const char *cell)
{
    const char first = name_lower(cell[0]);
    const bool is_letter = (first >= 'a' && first <= 'z') || (unsigned char)first > 127;
    return is_letter && !cell_is_missing(cell);
}

static size_t first_filled(const struct table_row *row)
{
    size_t column = 0;
    while (column < row->cells && row->cell[column][0] == '\0')
        column++;
    return column;
}

/* The first row of a matrix has one name, which also heads a column. A row of a list has two. */
bool columns_head_matrix(const struct table_row *row, const struct table_row *next)
{
    const size_t corner = first_filled(next);
    if (row->cells < corner + 3 || corner == next->cells || cell_is_number(row->cell[corner]))
        return false;
    bool has_match = false;
    for (size_t i = corner + 1; i < row->cells; i++) {
        if (i < next->cells && (is_name(next->cell[i]) || strcmp(next->cell[i], row->cell[corner]) == 0) &&
            !cell_is_missing(next->cell[i]))
            return false;
        has_match |= site_names_are_same(row->cell[i], next->cell[corner]);
    }
    return has_match;
}

/* "client" and "server" can also be the names in a row of data. */
static bool heads_list(const struct table_row *row)
{
    size_t headings = 0;
    bool has_from = false, has_to = false;
    for (size_t i = 0; i < row->cells; i++) {
        const struct heading heading = heading_read(row->cell[i]);
        has_from |= fit_of_end(&heading, ROLE_FROM) != FIT_NONE;
        has_to |= fit_of_end(&heading, ROLE_TO) != FIT_NONE;
        headings += !cell_is_missing(row->cell[i]);
    }
    return has_from && has_to && headings >= 3 && table_numbers(row) == 0;
}

bool columns_are_known(const struct table_row *row, const struct table_row *next)
{
    return columns_head_matrix(row, next) || heads_list(row);
}

/* ---- roles ---- */

struct search {
    const struct table *table;
    const struct pairs_options *options;
    struct columns *columns;
};

static bool is_named(const struct search *search, enum role role)
{
    const char *name = search->options->column[role];
    return name != nullptr && name[0] != '\0';
}

static bool is_taken(const struct columns *columns, size_t column)
{
    for (enum role role = 0; role < ROLES; role++)
        if (columns->of[role].index == column)
            return true;
    return columns->download.index == column;
}

/* True if a cell in the columns [first, end) ends in a unit of this role. */
static bool has_unit_in_cells(const struct table *table, size_t first, size_t end, enum role role)
{
    for (const struct table_row *row = table->row + 1; row < table->row + table->rows; row++) {
        for (size_t column = first; column < end && column < row->cells; column++) {
            const char *unit = cell_unit(row->cell[column]);
            if (unit != nullptr && unit_value(unit, role_words[role].unit_kind) > 0)
                return true;
        }
    }
    return false;
}

static bool shows_unit(const struct table *table, size_t column, enum role role)
{
    const struct heading heading = heading_read(table->row->cell[column]);
    return heading.has_unit[role_words[role].unit_kind] || has_unit_in_cells(table, column, column + 1, role);
}

static enum fit fit_of(const struct table *table, size_t column, enum role role)
{
    const struct heading heading = heading_read(table->row->cell[column]);
    if (role < ROLE_DELAY)
        return fit_of_end(&heading, role);
    return fit_of_figure(&heading, role, shows_unit(table, column, role));
}

static enum status take_named(const struct search *search, enum role role)
{
    const char *name = search->options->column[role];
    size_t column = 0;
    if (role >= ROLE_DELAY && name_same(name, "none"))
        return STATUS_OK;
    if (table_named_column(search->table->row, name, &column) < 0)
        return fail_context(STATUS_FORMAT, "%s=", role_words[role].key);
    if (is_taken(search->columns, column))
        return fail(STATUS_FORMAT, "%s=%s names a column that has another role: correct one", role_words[role].key,
                    name);
    search->columns->of[role].index = column;
    return STATUS_OK;
}

/* Two rates are no rivals if they are those of the two directions. */
static bool take_directions(const struct search *search, size_t upload, size_t download)
{
    const struct heading up = heading_read(search->table->row->cell[upload]);
    const struct heading down = heading_read(search->table->row->cell[download]);
    if (!heading_has(&up, UPLOAD) || heading_has(&up, DOWNLOAD) || !heading_has(&down, DOWNLOAD) ||
        heading_has(&down, UPLOAD))
        return false;
    search->columns->of[ROLE_RATE].index = upload;
    search->columns->download.index = download;
    return true;
}

static enum status take_best(const struct search *search, enum role role)
{
    const struct table_row *header = search->table->row;
    size_t best = NO_COLUMN, rival = NO_COLUMN, rivals = 0;
    enum fit best_fit = FIT_NONE;
    for (size_t i = 0; i < header->cells; i++) {
        const enum fit fit = is_taken(search->columns, i) ? FIT_NONE : fit_of(search->table, i, role);
        if (fit > best_fit) {
            best = i;
            best_fit = fit;
            rivals = 0;
        } else if (fit == best_fit && fit != FIT_NONE) {
            rival = i;
            rivals++;
        }
    }
    search->columns->of[role].index = best;
    const bool has_two_rates = role == ROLE_RATE && rivals == 1;
    if (rivals == 0 ||
        (has_two_rates && (take_directions(search, best, rival) || take_directions(search, rival, best))))
        return STATUS_OK;
    const struct role_words *words = &role_words[role];
    return fail(STATUS_FORMAT, "both \"%.60s\" and \"%.60s\" can be the %s: add %s=%zu or %s=%zu to %s",
                header->cell[best], header->cell[rival], words->quantity, words->key, best + 1, words->key, rival + 1,
                columns_line(search->options));
}

static bool numbers_the_rows(const struct table *table, size_t column)
{
    const struct heading heading = heading_read(table->row->cell[column]);
    return strcmp(heading.words, " ") == 0 || heading_has(&heading, "no|nr|num|number|row|pair|n");
}

/* True if an unused column has numbers, and its heading does not show that they are something else than this role. */
static bool may_have_role(const struct table *table, size_t column, enum role role)
{
    const struct heading heading = heading_read(table->row->cell[column]);
    const bool has_unit = shows_unit(table, column, role);
    const bool is_other_time = role == ROLE_DELAY && is_other_figure(&heading) && !names(&heading, role);
    const bool suggests_role = has_unit && !is_other_time;
    const bool suggests_other = is_other_figure(&heading) || heading_has(&heading, CIRCUMSTANCE) ||
                                (!has_unit && heading_has(&heading, EXTREME)) ||
                                fit_of(table, column, role == ROLE_RATE ? ROLE_DELAY : ROLE_RATE) != FIT_NONE;
    if (table->row->cell[column][0] == '\0')
        return false;
    if ((suggests_other || numbers_the_rows(table, column)) && !suggests_role)
        return false;
    for (const struct table_row *row = table->row + 1; row < table->row + table->rows; row++) {
        const char *unit = cell_unit(row->cell[column]);
        if (unit != nullptr && (cell_is_number(row->cell[column]) || is_name(unit)))
            return true;
    }
    return false;
}

/* Without its column, a figure would silently get an assumed value. A column with the figure's unit or name is
 * ambiguous. Any other one is most likely something else. */
static enum status check_absent(const struct search *search, enum role role)
{
    const struct role_words *words = &role_words[role];
    const struct table_row *header = search->table->row;
    const bool is_expected = search->options->unit[role] > 0 || (role == ROLE_DELAY && search->options->ways > 0);
    for (size_t i = 0; i < header->cells; i++) {
        if (is_taken(search->columns, i))
            continue;
        const struct heading heading = heading_read(header->cell[i]);
        const bool is_related = heading.has_unit[words->unit_kind] || names(&heading, role);
        const bool is_candidate = may_have_role(search->table, i, role);
        if (is_candidate)
            search->columns->unknown[role] = i;
        const bool has_sign = is_related || is_expected || shows_unit(search->table, i, role);
        if ((is_candidate && has_sign) || (is_expected && is_related))
            return fail(STATUS_FORMAT, "no heading names the %s, which may be \"%.60s\": add %s=%zu or %s=none to %s",
                        words->quantity, header->cell[i], words->key, i + 1, words->key, columns_line(search->options));
    }
    return STATUS_OK;
}

static enum status find_roles(const struct search *search)
{
    const struct column *of = search->columns->of;
    for (enum role role = 0; role < ROLES; role++)
        if (is_named(search, role))
            TRY(take_named(search, role));
    for (enum role role = 0; role < ROLES; role++)
        if (!is_named(search, role))
            TRY(take_best(search, role));
    if (of[ROLE_FROM].index == NO_COLUMN || of[ROLE_TO].index == NO_COLUMN)
        return fail(STATUS_FORMAT,
                    "no heading names the sender or the receiver: add their columns like from=1 to=2 to %s; in a "
                    "matrix, the first row must be named like a column, and hold only numbers",
                    columns_line(search->options));
    for (enum role role = ROLE_DELAY; role < ROLES; role++)
        if (of[role].index == NO_COLUMN && !is_named(search, role))
            TRY(check_absent(search, role));
    if (of[ROLE_DELAY].index == NO_COLUMN && of[ROLE_RATE].index == NO_COLUMN)
        return fail(STATUS_FORMAT, "no column is a delay or a bandwidth: give it a heading such as rtt_ms or mbit_s");
    return STATUS_OK;
}

/* ---- units and ways ---- */

/* `heading` is that of the column, and `title` supplies what it leaves open. */
static enum status find_ways(const struct search *search, const char *subject, const struct heading *heading,
                             const struct heading *title)
{
    const int told = ways_of(heading), given = search->options->ways;
    if (told > 0 && given > 0 && told != given && !is_named(search, ROLE_DELAY))
        return fail(STATUS_FORMAT, "\"%.60s\" contradicts delays= in the line \"table\": correct one", subject);
    search->columns->ways = given > 0 ? given : told > 0 ? told : ways_of(title);
    if (search->columns->ways > 0)
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "the delays can be one way or a round trip (ping gives round trips): add delays=round-trip or "
                "delays=one-way to %s",
                columns_line(search->options));
}

/* An unknown unit is no error yet, because each cell may have its own. */
static enum status find_meaning(const struct search *search, enum role role, const char *subject,
                                const struct heading *title)
{
    const struct heading heading = heading_read(subject);
    const enum unit_kind kind = role_words[role].unit_kind;
    struct column *column = &search->columns->of[role];
    column->has_unit_heading = heading.unit[kind] > 0;
    if (search->options->unit[role] > 0)
        column->unit = search->options->unit[role];
    else
        column->unit = heading.has_unit[kind] ? heading.unit[kind] : title->unit[kind];
    return role == ROLE_DELAY ? find_ways(search, subject, &heading, title) : STATUS_OK;
}

/* The title of a list decides nothing, because it cannot say which column it means. */
static enum status read_list(const struct search *search)
{
    const struct heading no_title = heading_read("");
    char *const *headings = search->table->row->cell;
    struct columns *columns = search->columns;
    TRY(find_roles(search));
    for (enum role role = ROLE_DELAY; role < ROLES; role++)
        if (columns->of[role].index != NO_COLUMN)
            TRY(find_meaning(search, role, headings[columns->of[role].index], &no_title));
    if (columns->download.index == NO_COLUMN)
        return STATUS_OK;
    const double own = heading_read(headings[columns->download.index]).unit[UNIT_BANDWIDTH];
    columns->download.has_unit_heading = own > 0;
    columns->download.unit = own > 0 ? own : search->options->unit[ROLE_RATE];
    return STATUS_OK;
}

/* ---- a matrix ---- */

static bool speaks_of(const struct heading *heading, enum role role)
{
    return !is_other_figure(heading) && (names(heading, role) || heading->has_unit[role_words[role].unit_kind]);
}

/* The options, the corner and the cells overrule the title. */
static enum status read_matrix(const struct search *search)
{
    const struct table *table = search->table;
    const size_t labels = first_filled(table->row + 1);
    const struct heading corner = heading_read(table->row->cell[labels]);
    struct heading title = heading_read(table->title != nullptr ? table->title : "");
    if (speaks_of(&title, ROLE_DELAY) == speaks_of(&title, ROLE_RATE))
        title = heading_read("");
    bool holds[ROLES] = {[ROLE_DELAY] = search->options->ways > 0};
    for (enum role role = ROLE_DELAY; role < ROLES; role++)
        holds[role] |= search->options->unit[role] > 0 || speaks_of(&corner, role) ||
                       has_unit_in_cells(table, labels + 1, table->row->cells, role);
    if (!holds[ROLE_DELAY] && !holds[ROLE_RATE] && !is_other_figure(&corner))
        for (enum role role = ROLE_DELAY; role < ROLES; role++)
            holds[role] = speaks_of(&title, role);
    if (holds[ROLE_DELAY] == holds[ROLE_RATE])
        return fail(STATUS_FORMAT,
                    "a matrix must hold either delays or bandwidths: write rtt_ms or mbit_s in its corner, or add "
                    "delay-unit=ms or rate-unit=Mbit/s to %s",
                    columns_line(search->options));

    const enum role role = holds[ROLE_DELAY] ? ROLE_DELAY : ROLE_RATE;
    const char *sender = heading_find(&corner, FROM "|" OTHER_FROM), *receiver = heading_find(&corner, TO "|" OTHER_TO);
    search->columns->is_transposed = sender != nullptr && receiver != nullptr && receiver < sender;
    search->columns->of[ROLE_FROM].index = labels;
    search->columns->of[role].index = labels + 1;
    return find_meaning(search, role, table->row->cell[labels], &title);
}

enum status columns_find(const struct table *table, const struct pairs_options *options, struct columns *columns)
{
    const struct search search = {.table = table, .options = options, .columns = columns};
    *columns =
        (struct columns){.download.index = NO_COLUMN, .is_matrix = columns_head_matrix(table->row, table->row + 1)};
    for (enum role role = 0; role < ROLES; role++)
        columns->of[role].index = columns->unknown[role] = NO_COLUMN;
    return columns->is_matrix ? read_matrix(&search) : read_list(&search);
}

/* ---- describing ---- */

/* Append a user's text in quotes, on one line. */
static void add_quoted(struct text *text, const char *words)
{
    text_add(text, "\"");
    for (; *words != '\0'; words++)
        text_add_bytes(text, (unsigned char)*words < ' ' ? " " : words, 1);
    text_add(text, "\"");
}

static void add_meaning(const struct columns *columns, const struct column *column, enum role role, struct text *text)
{
    if (role == ROLE_DELAY)
        text_add(text, columns->ways == 2 ? "the round trip, which is halved" : "the delay of one way");
    else
        text_addf(text, "the %s", role_words[role].quantity);
    if (column == &columns->download)
        text_add(text, " from the receiver to the sender");
    if (role >= ROLE_DELAY && column->unit == 0)
        text_add(text, "; each cell has its unit");
    if (column->unit > 0) {
        text_add(text, "; 1 means ");
        text_add_real(text, column->unit / unit_value(role_words[role].example_unit, role_words[role].unit_kind), 9);
        text_addf(text, " %s", role_words[role].example_unit);
    }
}

void columns_describe(const struct table *table, const struct columns *columns, struct text *text)
{
    if (columns->is_matrix) {
        const enum role role = columns->of[ROLE_DELAY].index != NO_COLUMN ? ROLE_DELAY : ROLE_RATE;
        add_quoted(text, table->name);
        text_addf(text, " is a matrix, whose rows are the %s. A cell is ",
                  columns->is_transposed ? "receivers" : "senders");
        add_meaning(columns, &columns->of[role], role, text);
        text_add(text, "\n");
        return;
    }
    for (size_t i = 0; i < table->row->cells; i++) {
        add_quoted(text, table->name);
        text_addf(text, ": column %zu, ", i + 1);
        add_quoted(text, table->row->cell[i]);
        text_add(text, is_taken(columns, i) ? ", is " : ", is ignored");
        for (enum role role = 0; role < ROLES; role++)
            if (columns->of[role].index == i)
                add_meaning(columns, &columns->of[role], role, text);
        if (columns->download.index == i)
            add_meaning(columns, &columns->download, ROLE_RATE, text);
        text_add(text, "\n");
    }
}

/* platform.c - reading and writing platform files.
 *
 * docs/formats.md has the lines that users write. These are the others, most of which chorale calibrate fits:
 *
 *   piece inter until=4KiB cost=0.6ns/B   The first 4 KiB of a message cost this instead of the link's bandwidth.
 *                                         Each link has up to 12 pieces. A node with its own link ignores them.
 *   beyond cache=24MB reduce=0.15ns/B     Vectors above this size are summed at this cost. An optional stage= is paid
 *                                         once per allreduce, for each byte of its largest message.
 *   fanout cost=1ns/B                     The extra time between nodes if a node sends to several nodes at once.
 *   messages whole                        Messages are never split into segments, as in some MPI libraries.
 *   schedule NAME hash= extra=0.2         This timed algorithm's bytes between nodes take 20 % longer, in place of
 *                                         `fanout`, while its messages and the layout match the hash.
 *   library nccl nodes=4 workers=32       Begins the measured times of NCCL or MPI on this layout.
 *   times 1K=53us 1M=132us                Up to 48 of them; calibrate keeps those that best preserve the curve.
 *   nominal rate=800Gbit/s                The value of --node-rate.
 *   conditions TEXT                       What was measured.
 *   fit library|schedules                 The range of a fit, and its median= and p95= error on held-out rows.
 *   derived overhead                      The links come from a library's log, so chorale's algorithms also pay the
 *                                         overhead that the library showed at the same size.
 *   channels receiving=16 without_gdr=8   So many of NCCL's channels lacked GPUDirect RDMA.
 *   slow hosts a0,a1 count=2 share=0.64   These hosts reached this share of the best bandwidth. `slow path` blames the
 *                                         network between them. */
#include "sim/platform/platform.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/connections.h"
#include "base/file.h"
#include "base/lines.h"
#include "base/names.h"
#include "sim/platform/platform_assumed.h"

constexpr size_t PLATFORM_FILE_LIMIT = (size_t)1 << 20;
constexpr double SLOWEST_REDUCE = 1.0; /* seconds per byte */
#define NO_TABLE_EITHER                                                                                                \
    "; a table of pairs needs a header such as from,to,rtt_ms,gbit_s, or, as a matrix, the same names in its header "  \
    "and its first column"

/* Parser state. Each *_line is the line where that keyword appeared, or 0. */
struct reading {
    struct lines lines;
    struct platform *platform;
    struct pairs_notes *notes; /* NULL unless the text is a file */
    int platform_line, node_line, intra_line, inter_line, reduce_line, overhead_line, sharing_line;
    int far_line, beyond_line, mix_line, messages_line, fanout_line, connection_line, adapter_line;
    bool has_table;
};

static enum status read_name(struct reading *reading)
{
    struct platform *platform = reading->platform;
    TRY(lines_once(&reading->lines, &reading->platform_line, "platform"));
    TRY(lines_word(&reading->lines, 1, "name", platform->name, sizeof platform->name));
    if (reading->lines.count > 2)
        return lines_fail(&reading->lines, "\"%s\" after the platform's name: a name is one word",
                          reading->lines.word[2]);
    return STATUS_OK;
}

static enum status read_node(struct reading *reading)
{
    struct field field = {.key = "workers", .dimension = "", .min = 1, .max = LARGEST_NODE, .whole = true};
    TRY(lines_once(&reading->lines, &reading->node_line, "node"));
    TRY(lines_fields(&reading->lines, 1, &field, 1));
    reading->platform->node_workers = (int)field.value;
    return STATUS_OK;
}

static enum status read_far(struct reading *reading)
{
    struct field fields[] = {
        {.key = "nodes", .dimension = "", .min = 1, .max = LARGEST_NODE, .whole = true, .optional = true},
        {.key = "latency", .dimension = "s", .max = LONGEST_LATENCY},
        {.key = "bandwidth", .dimension = "B/s", .min = 1, .max = INFINITY, .optional = true},
    };
    TRY(lines_once(&reading->lines, &reading->far_line, "link far"));
    TRY(lines_fields(&reading->lines, 2, fields, 3));
    reading->platform->site_nodes = (int)fields[0].value;
    reading->platform->far = (struct link){fields[1].value, fields[2].value > 0 ? 1 / fields[2].value : 0};
    return STATUS_OK;
}

static enum status read_link(struct reading *reading)
{
    char name[16];
    TRY(lines_word(&reading->lines, 1, "class, intra or inter", name, sizeof name));
    if (name_same(name, "far"))
        return read_far(reading);
    bool intra = name_same(name, "intra");
    if (!intra && !name_same(name, "inter"))
        return lines_fail(
            &reading->lines,
            "unknown link \"%s\": use intra (within a node) or inter (between nodes), or far (between sites), or pair",
            name);
    TRY(lines_once(&reading->lines, intra ? &reading->intra_line : &reading->inter_line,
                   intra ? "link intra" : "link inter"));
    struct field fields[] = {
        {.key = "latency", .dimension = "s", .max = LONGEST_LATENCY},
        {.key = "bandwidth", .dimension = "B/s", .min = 1, .max = INFINITY}, /* inf = no transfer time */
    };
    TRY(lines_fields(&reading->lines, 2, fields, 2));
    struct link *link = intra ? &reading->platform->intra : &reading->platform->inter;
    link->latency_s = fields[0].value;
    link->seconds_per_byte = 1 / fields[1].value;
    return STATUS_OK;
}

static enum status read_piece(struct reading *reading)
{
    const struct lines *lines = &reading->lines;
    struct field fields[] = {{.key = "until", .dimension = "B", .min = 1, .max = 0x1p60},
                             {.key = "cost", .dimension = "s/B", .max = SLOWEST_REDUCE}};
    const int link = lines->count > 1 ? name_choose(lines->word[1], "intra|inter", nullptr) : -1;
    if (link < 0)
        return lines_fail(lines, "a piece needs its link: write it like piece inter until=4KiB cost=0.6ns/B");
    struct pieces *pieces = link == 0 ? &reading->platform->intra_pieces : &reading->platform->inter_pieces;
    TRY(lines_fields(lines, 2, fields, 2));
    if (pieces->count == PIECES_MOST)
        return lines_fail(lines, "more than %d pieces of one link: remove some", PIECES_MOST);
    if (pieces->count > 0 && fields[0].value <= pieces->until[pieces->count - 1])
        return lines_fail(lines, "this piece is out of order: sort a link's pieces by rising until=");
    pieces->until[pieces->count] = fields[0].value;
    pieces->seconds_per_byte[pieces->count++] = fields[1].value;
    return STATUS_OK;
}

static enum status read_cost(struct reading *reading, int *line, const char *word, double *seconds_per_byte)
{
    struct field field = {.key = "cost", .dimension = "s/B", .max = SLOWEST_REDUCE};
    TRY(lines_once(&reading->lines, line, word));
    TRY(lines_fields(&reading->lines, 1, &field, 1));
    *seconds_per_byte = field.value;
    return STATUS_OK;
}

static enum status read_beyond(struct reading *reading)
{
    struct field fields[] = {{.key = "cache", .dimension = "B", .min = 1, .max = 0x1p60},
                             {.key = "reduce", .dimension = "s/B", .max = SLOWEST_REDUCE},
                             {.key = "stage", .dimension = "s/B", .max = SLOWEST_REDUCE, .optional = true}};
    TRY(lines_once(&reading->lines, &reading->beyond_line, "beyond"));
    TRY(lines_fields(&reading->lines, 1, fields, 3));
    reading->platform->beyond = (struct beyond){fields[0].value, fields[1].value, fields[2].value};
    return STATUS_OK;
}

static enum status read_connection(struct reading *reading)
{
    struct field fields[] = {
        {.key = "bandwidth", .dimension = "B/s", .min = 1, .max = INFINITY},
        {.key = "count", .dimension = "", .min = 1, .max = CONNECTIONS_MOST, .whole = true, .optional = true},
    };
    TRY(lines_once(&reading->lines, &reading->connection_line, "connection"));
    TRY(lines_fields(&reading->lines, 1, fields, 2));
    reading->platform->limits.connection_s_per_byte = 1 / fields[0].value;
    reading->platform->limits.connections = (int)fmax(1, fields[1].value);
    return STATUS_OK;
}

static enum status read_adapter(struct reading *reading)
{
    struct field field = {.key = "bandwidth", .dimension = "B/s", .min = 1, .max = INFINITY};
    TRY(lines_once(&reading->lines, &reading->adapter_line, "adapter"));
    TRY(lines_fields(&reading->lines, 1, &field, 1));
    reading->platform->limits.adapter_s_per_byte = 1 / field.value;
    return STATUS_OK;
}

static enum status read_messages(struct reading *reading)
{
    const char *rule = lines_rest(&reading->lines, 1);
    TRY(lines_once(&reading->lines, &reading->messages_line, "messages"));
    reading->platform->whole_messages = name_same(rule, "whole");
    if (!reading->platform->whole_messages && !name_same(rule, "split"))
        return lines_fail(&reading->lines, "unknown kind of messages \"%s\": use split or whole", rule);
    return STATUS_OK;
}

static enum status read_overhead(struct reading *reading)
{
    struct field fields[] = {
        {.key = "send", .dimension = "s", .max = LONGEST_LATENCY, .optional = true},
        {.key = "receive", .dimension = "s", .max = LONGEST_LATENCY, .optional = true},
        {.key = "encoded", .dimension = "s/B", .max = SLOWEST_REDUCE, .optional = true},
    };
    TRY(lines_once(&reading->lines, &reading->overhead_line, "overhead"));
    TRY(lines_fields(&reading->lines, 1, fields, 3));
    reading->platform->codings.network_s_per_byte = fields[2].value;
    reading->platform->send_overhead_s = fields[0].value;
    reading->platform->receive_overhead_s = fields[1].value;
    return STATUS_OK;
}

static enum status read_sharing(struct reading *reading)
{
    const char *rule = lines_rest(&reading->lines, 1);
    TRY(lines_once(&reading->lines, &reading->sharing_line, "sharing"));
    reading->platform->fair = name_same(rule, "fair");
    if (!reading->platform->fair && !name_same(rule, "fifo"))
        return lines_fail(&reading->lines, "unknown sharing \"%s\": use fifo or fair", rule);
    return STATUS_OK;
}

static enum status read_assumed(struct reading *reading)
{
    const char *link = lines_rest(&reading->lines, 1);
    if (!name_same(link, "intra"))
        return lines_fail(&reading->lines, "unknown assumption \"%s\": use intra", link);
    reading->platform->intra_source = INTRA_ASSUMED;
    return STATUS_OK;
}

static int count_required_lines(const struct reading *reading)
{
    const int lines[] = {reading->platform_line, reading->node_line, reading->intra_line, reading->inter_line,
                         reading->reduce_line};
    int count = 0;
    for (size_t i = 0; i < countof(lines); i++)
        if (lines[i] != 0)
            count++;
    return count;
}

static enum status read_table(struct reading *reading)
{
    if (reading->notes == nullptr)
        return lines_fail(&reading->lines, "only a platform file can name a table: use link pair");
    reading->has_table = true;
    return unequal_read_table(&reading->lines, &reading->platform->unequal, reading->notes);
}

static enum status read_line(struct reading *reading)
{
    static const char *const words[] = {"platform", "node",     "link",       "overhead", "sharing", "piece",
                                        "beyond",   "messages", "connection", "adapter",  "assumed"};
    static enum status (*const readers[])(struct reading *) = {
        read_name,   read_node,     read_link,       read_overhead, read_sharing, read_piece,
        read_beyond, read_messages, read_connection, read_adapter,  read_assumed};
    struct platform *platform = reading->platform;
    const char *word = reading->lines.word[0];
    enum status status = unequal_read(&reading->lines, &platform->unequal);
    if (status != STATUS_AGAIN)
        return status;
    if (name_same(word, "table"))
        return read_table(reading);
    if (name_same(word, "reduce"))
        return read_cost(reading, &reading->reduce_line, "reduce", &platform->reduce_s_per_byte);
    if (name_same(word, "encode"))
        return codings_read(&reading->lines, &platform->codings);
    if (name_same(word, "mix"))
        return read_cost(reading, &reading->mix_line, "mix", &platform->mix_s_per_byte);
    if (name_same(word, "fanout"))
        return read_cost(reading, &reading->fanout_line, "fanout", &platform->fanout_s_per_byte);
    for (size_t i = 0; i < countof(words); i++)
        if (name_same(word, words[i]))
            return readers[i](reading);
    status = measured_read(&reading->lines, &platform->measured);
    if (status != STATUS_AGAIN)
        return status;
    const bool may_mean_table = reading->notes != nullptr && !reading->has_table && count_required_lines(reading) == 0;
    return lines_fail(
        &reading->lines,
        "unknown word \"%s\": a platform has lines of platform, node, link, reduce, overhead, "
        "site, table, sharing, piece, beyond, encode, mix, fanout, connection, adapter, assumed and messages, and "
        "those that chorale calibrate writes%s",
        word, may_mean_table ? NO_TABLE_EITHER : "");
}

static enum status complete_sites(struct reading *reading)
{
    struct unequal *unequal = &reading->platform->unequal;
    if (reading->far_line != 0 && (reading->platform->site_nodes > 0) == (unequal->sites > 0))
        return fail(STATUS_FORMAT, "%s:%d: %s", reading->lines.name, reading->far_line,
                    unequal->sites > 0 ? "nodes= contradicts the named sites: remove it"
                                       : "\"link\" lacks nodes=: add it, or lines such as \"site paris nodes=4\"; "
                                         "without sites, remove the line");
    if (reading->far_line == 0 && !unequal->pairs_of_nodes)
        unequal_mirror_delays(unequal);
    const bool has_far_latency = reading->far_line != 0 || reading->platform->assumed.far_latency;
    for (int a = 0; !has_far_latency && a < unequal->sites; a++) {
        for (int b = 0; b < unequal->sites; b++) {
            const struct pair *pair = unequal->pairs_of_nodes ? nullptr : unequal_pair(unequal, a, b);
            if (a != b && (pair == nullptr || pair->link.latency_s < 0))
                return fail(STATUS_FORMAT,
                            "%s has no latency from %s to %s: add a line such as \"link far latency=20ms\"",
                            reading->lines.name, unequal->site[a].name, unequal->site[b].name);
        }
    }
    return STATUS_OK;
}

static enum status check_required(const struct reading *reading)
{
    const struct {
        int line;
        const char *example;
    } required[] = {
        {reading->platform_line, "platform NAME"},
        {reading->node_line, "node workers=4"},
        {reading->intra_line, "link intra latency=5us bandwidth=10GB/s"},
        {reading->inter_line, "link inter latency=2us bandwidth=6GB/s"},
        {reading->reduce_line, "reduce cost=0.02ns/B"},
    };
    struct text examples = {};
    size_t missing = 0;
    for (size_t i = 0; i < countof(required); i++)
        if (required[i].line == 0)
            text_addf(&examples, "%s\"%s\"", missing++ > 0 ? ", " : "", required[i].example);
    enum status status = STATUS_OK;
    if (missing > 0)
        status = fail(STATUS_FORMAT, "%s lacks %s such as %s", reading->lines.name,
                      missing == 1 ? "a required line: add one" : "required lines: add lines", text_string(&examples));
    text_release(&examples);
    return status;
}

static enum status read_lines(struct reading *reading)
{
    enum status status;
    while ((status = lines_next(&reading->lines)) == STATUS_OK)
        TRY(read_line(reading));
    TRY(status);
    const bool has_only_pairs = reading->has_table && count_required_lines(reading) == 0;
    if (has_only_pairs)
        platform_assume_for_pairs(reading->lines.name, reading->far_line != 0, reading->platform);
    else
        TRY(check_required(reading));
    TRY(complete_sites(reading));
    return measured_check(&reading->platform->measured, reading->lines.name);
}

/* The title of a table can look like one line of a platform, as "Node to node latency" does, but not like two. The
 * search for a header may replace the latest error, so that is restored. */
static bool is_bare_table(const struct reading *reading, const char *text, enum status status)
{
    if (status >= 0 || reading->notes == nullptr || count_required_lines(reading) > 1)
        return false;
    struct text error = {};
    text_add(&error, status_message());
    const bool is_table = unequal_is_table(text);
    (void)fail(status, "%s", text_string(&error));
    text_release(&error);
    return is_table;
}

/* Start again, and read the whole text as a table of pairs. */
static enum status read_bare_table(const char *text, const char *name, struct pairs_notes *notes,
                                   struct platform *platform)
{
    char line[LINE_BYTES];
    (void)snprintf(line, sizeof line, "the line \"table %.200s\" of a new platform file", name);
    *platform = (struct platform){};
    pairs_notes_release(notes);
    TRY(unequal_parse_table(text, name, &(struct pairs_options){.line = line}, &platform->unequal, notes));
    platform_assume_for_pairs(name, false, platform);
    return STATUS_OK;
}

/* Each warning is one line. A platform of only pairs has all its assumptions in one. */
static void warn_of_assumptions(const struct platform *platform, const char *name, struct text *warnings)
{
    const bool has_far_rate = platform->far.seconds_per_byte > 0;
    if (platform->assumed.nodes) {
        platform_pairs_note(platform, warnings);
        text_add(warnings, ". To change these values, edit the output of: chorale parse network ");
        text_add_shell_word(warnings, strpbrk(name, "\r\n") == nullptr ? name : "FILE");
        text_add(warnings, "\n");
    } else if (!has_far_rate && unequal_describe_unmeasured(&platform->unequal, warnings) > 0) {
        text_add(warnings, "\n");
    }
}

static enum status parse(const char *text, const char *name, struct pairs_notes *notes, struct platform *platform)
{
    struct reading reading = {.lines = {.name = name, .next = text}, .platform = platform, .notes = notes};
    *platform = (struct platform){};
    enum status status = read_lines(&reading);
    if (is_bare_table(&reading, text, status))
        status = read_bare_table(text, name, notes, platform);
    TRY(status);
    const bool has_far_rate = platform->far.seconds_per_byte > 0; /* It holds for the pairs without their own. */
    if (!has_far_rate)
        unequal_guess_rates(&platform->unequal);
    if (notes != nullptr)
        warn_of_assumptions(platform, name, &notes->warnings);
    return STATUS_OK;
}

enum status platform_parse(const char *text, const char *name_for_messages, struct platform *platform)
{
    return parse(text, name_for_messages, nullptr, platform);
}

bool platform_is_rate(const char *name)
{
    double rate;
    const enum status status = parse_quantity(name, "B/s", &rate);
    const bool meant =
        status >= 0 || (status == STATUS_USAGE && strchr(name, '/') != nullptr); /* 1mb/s is ambiguous. */
    const bool is_bundled = name_choose(name, "ethernet-1g|ethernet-10g|ethernet-25g|ethernet-100g", nullptr) >= 0;
    return meant && !is_bundled && !file_is_plain(name);
}

enum status platform_read_noted(const char *path, struct platform *platform, struct pairs_notes *notes)
{
    char *text = nullptr;
    if (platform_is_rate(path))
        return platform_assume_for_rate(path, platform);
    TRY(lines_load(path, PLATFORM_FILE_LIMIT, &text));
    const enum status status = parse(text, path, notes, platform);
    free(text);
    return status;
}

enum status platform_read(const char *path, struct platform *platform)
{
    struct pairs_notes notes = {};
    const enum status status = platform_read_noted(path, platform, &notes);
    pairs_notes_release(&notes);
    return status;
}

static void add_value(struct text *text, const char *key, double value, const char *unit)
{
    text_addf(text, " %s=", key);
    text_add_real(text, value, 12);
    text_add(text, unit);
}

static void add_link(struct text *text, const char *name, const struct link *link)
{
    text_addf(text, "link %s", name);
    add_value(text, "latency", link->latency_s * 1e6, "us");
    add_value(text, "bandwidth", link->seconds_per_byte > 0 ? 1e-9 / link->seconds_per_byte : INFINITY, "GB/s");
    text_add(text, "\n");
}

static void add_cost(struct text *text, const char *word, double seconds_per_byte)
{
    text_add(text, word);
    add_value(text, "cost", seconds_per_byte * 1e9, "ns/B\n");
}

static void add_pieces(struct text *text, const char *name, const struct pieces *pieces)
{
    for (int k = 0; k < pieces->count; k++) {
        text_addf(text, "piece %s", name);
        add_value(text, "until", pieces->until[k], "B");
        add_cost(text, "", pieces->seconds_per_byte[k]);
    }
}

static void add_optional_costs(const struct platform *platform, struct text *text)
{
    if (platform->site_nodes > 0 || platform->unequal.sites > 0) {
        text_add(text, "link far");
        if (platform->site_nodes > 0)
            text_addf(text, " nodes=%d", platform->site_nodes);
        add_value(text, "latency", platform->far.latency_s * 1e6, "us");
        if (platform->far.seconds_per_byte > 0)
            add_value(text, "bandwidth", 1e-9 / platform->far.seconds_per_byte, "GB/s");
        text_add(text, "\n");
    }
    add_pieces(text, "intra", &platform->intra_pieces);
    add_pieces(text, "inter", &platform->inter_pieces);
    if (platform->beyond.cache > 0) {
        text_add(text, "beyond");
        add_value(text, "cache", platform->beyond.cache, "B");
        add_value(text, "reduce", platform->beyond.reduce_s_per_byte * 1e9, "ns/B");
        add_value(text, "stage", platform->beyond.stage_s_per_byte * 1e9, "ns/B\n");
    }
    codings_text(&platform->codings, text);
    if (platform->mix_s_per_byte > 0)
        add_cost(text, "mix", platform->mix_s_per_byte);
    if (platform->fanout_s_per_byte > 0)
        add_cost(text, "fanout", platform->fanout_s_per_byte);
    if (platform->whole_messages)
        text_add(text, "messages whole\n");
}

static void add_limits(const struct limits *limits, struct text *text)
{
    if (limits->connection_s_per_byte > 0) {
        text_add(text, "connection");
        add_value(text, "bandwidth", 1e-9 / limits->connection_s_per_byte, "GB/s");
        text_addf(text, " count=%d\n", limits->connections);
    }
    if (limits->adapter_s_per_byte > 0) {
        text_add(text, "adapter");
        add_value(text, "bandwidth", 1e-9 / limits->adapter_s_per_byte, "GB/s\n");
    }
}

void platform_text(const struct platform *platform, struct text *text)
{
    text_addf(text, "platform %s\nnode workers=%d\n", platform->name, platform->node_workers);
    add_link(text, "intra", &platform->intra);
    add_link(text, "inter", &platform->inter);
    if (platform->intra_source == INTRA_ASSUMED)
        text_add(text, "assumed intra\n");
    add_limits(&platform->limits, text);
    add_cost(text, "reduce", platform->reduce_s_per_byte);
    if (platform->send_overhead_s > 0 || platform->receive_overhead_s > 0 || platform->codings.network_s_per_byte > 0) {
        text_add(text, "overhead");
        add_value(text, "send", platform->send_overhead_s * 1e6, "us");
        add_value(text, "receive", platform->receive_overhead_s * 1e6, "us");
        if (platform->codings.network_s_per_byte > 0)
            add_value(text, "encoded", platform->codings.network_s_per_byte * 1e9, "ns/B");
        text_add(text, "\n");
    }
    if (platform->fair)
        text_add(text, "sharing fair\n");
    add_optional_costs(platform, text);
    unequal_text(&platform->unequal, text);
    measured_text(&platform->measured, text);
}

/* test_bench.c - results, traffic counts and output formats of `chorale bench` on real transports. */
#include <criterion/hooks.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "comm/kernels/copy.h"
#include "support_program.h"
#include "tests/base/sample.h"

#define TRANSPORTS "shm, tcp"
#define WORKERS "2,3,5"

TestSuite(bench, .init = program_setup, .fini = program_teardown, .timeout = 300);

/* ---- report of the tested transports ---- */

static size_t passed, tested;

static void say_matrix(void)
{
    (void)fprintf(stderr, "bench: transports %s; %s workers, each exact schedule: %zu of %zu tests passed\n",
                  TRANSPORTS, WORKERS, passed, tested);
}

ReportHook(POST_ALL)(struct criterion_global_stats *stats)
{
    passed = stats->tests_passed;
    tested = stats->nb_tests - stats->tests_skipped;
    if (tested > 0)
        (void)atexit(say_matrix);
}

/* ---- rows ---- */

static json_t *rows_of(const char *words)
{
    json_t *document = program_json(words);
    json_t *rows = json_incref(json_object_get(document, "rows"));
    cr_assert(json_is_array(rows), "%s", words);
    json_decref(document);
    return rows;
}

static bool is_about(double a, double b)
{
    return fabs(a - b) <= 1e-6 * fabs(b);
}

static bool is_refused(const json_t *row)
{
    return !json_is_null(json_object_get(row, "refused"));
}

/* Check the invariants of a measured row. */
static void expect_row(const json_t *row, const char *words)
{
    const char *name = string_of(row, "allreduce");
    double time_us = number_of(row, "time_us"), bytes = (double)integer_of(row, "bytes");
    double workers = (double)integer_of(row, "workers");
    cr_expect(json_is_null(json_object_get(row, "refused")), "%s: %s is refused", words, name);
    cr_expect_gt(time_us, 0, "%s: %s", words, name);
    cr_expect_gt(number_of(row, "p50_us"), 0, "%s: %s", words, name);
    cr_expect_leq(number_of(row, "p50_us"), number_of(row, "p99_us"), "%s: %s", words, name);
    cr_expect(is_about(number_of(row, "algbw"), bytes / (time_us * 1e-6) / 1e9), "%s: %s", words, name);
    cr_expect(is_about(number_of(row, "busbw"), number_of(row, "algbw") * 2 * (workers - 1) / workers), "%s: %s", words,
              name);
    cr_expect_eq(integer_of(row, "wire_bytes"), integer_of(row, "schedule_bytes"), "%s: %s, %g workers, %g bytes",
                 words, name, workers, bytes);
    cr_expect_eq(integer_of(row, "messages"), integer_of(row, "schedule_messages"), "%s: %s, %g workers, %g bytes",
                 words, name, workers, bytes);
    cr_expect(json_is_boolean(json_object_get(row, "in_place")));
}

static void expect_right(const json_t *row, const char *words)
{
    expect_row(row, words);
    cr_expect_eq(integer_of(row, "wrong"), 0, "%s: %s, %lld workers, %lld bytes", words, string_of(row, "allreduce"),
                 integer_of(row, "workers"), integer_of(row, "bytes"));
}

/* Select rows by these values; -1 matches anything. */
static size_t count_rows(const json_t *rows, const char *name, json_int_t workers, json_int_t bytes, int in_place)
{
    size_t index = 0, found = 0;
    json_t *row = nullptr;
    json_array_foreach(rows, index, row)
    {
        found += strcmp(string_of(row, "allreduce"), name) == 0 &&
                 (workers < 0 || integer_of(row, "workers") == workers) &&
                 (bytes < 0 || integer_of(row, "bytes") == bytes) &&
                 (in_place < 0 || json_is_true(json_object_get(row, "in_place")) == (in_place == 1));
    }
    return found;
}

static bool has_trait(const json_t *entry, const char *name)
{
    size_t index = 0;
    json_t *trait = nullptr;
    bool found = false;
    json_array_foreach(json_object_get(entry, "traits"), index, trait) found =
        found || strcmp(json_string_value(trait), name) == 0;
    return found;
}

static bool is_exact_schedule(const json_t *entry)
{
    return strcmp(string_of(entry, "kind"), "schedule") == 0 && json_is_true(json_object_get(entry, "exact")) &&
           !has_trait(entry, "needs-file");
}

/* ---- correctness ---- */

static void expect_a_row(const json_t *rows, const char *name, json_int_t workers, json_int_t bytes)
{
    for (int in_place = 0; in_place < 2; in_place++)
        cr_expect_eq(count_rows(rows, name, workers, bytes, in_place), 1, "%s on %lld workers, %lld bytes, %d", name,
                     workers, bytes, in_place);
}

/* An algorithm and worker count must have either all its rows or one refusal with a reason. */
static void expect_rows_of(const json_t *rows, const char *name, json_int_t workers)
{
    static const json_int_t sizes[] = {4, 64, 1024, 16384, 262144};
    size_t index = 0;
    json_t *row = nullptr;
    json_array_foreach(rows, index, row)
    {
        const char *reason = json_string_value(json_object_get(row, "refused"));
        if (reason != nullptr && strcmp(string_of(row, "allreduce"), name) == 0 &&
            integer_of(row, "workers") == workers) {
            cr_expect_str_not_empty(reason);
            cr_expect_eq(count_rows(rows, name, workers, -1, -1), 1, "%s", name);
            return;
        }
    }
    for (size_t i = 0; i < countof(sizes); i++)
        expect_a_row(rows, name, workers, sizes[i]);
}

static void expect_all_right(const char *transport)
{
    static const json_int_t workers[] = {2, 3, 5};
    char words[200];
    size_t index = 0, names = 0;
    json_t *row = nullptr, *entry = nullptr, *list = program_json("list --json");
    (void)snprintf(words, sizeof words,
                   "bench --allreduce=all -n " WORKERS
                   " --sizes=4..1M:x16 --check --iters=2 -w 1 --json --transport=%s",
                   transport);
    json_t *rows = rows_of(words);
    json_array_foreach(rows, index, row)
    {
        if (is_refused(row))
            continue;
        expect_right(row, words);
        cr_expect_str_eq(string_of(row, "transport"), transport);
        cr_expect_eq(integer_of(row, "bytes"), 4 * integer_of(row, "count"));
        cr_expect_str_eq(string_of(row, "dtype"), "f32");
        cr_expect_str_eq(string_of(row, "op"), "sum");
    }
    json_array_foreach(json_object_get(list, "algorithms"), index, entry)
    {
        if (!is_exact_schedule(entry))
            continue;
        names++;
        for (size_t i = 0; i < countof(workers); i++)
            expect_rows_of(rows, string_of(entry, "name"), workers[i]);
    }
    cr_expect_gt(names, 0);
    cr_expect_eq(count_rows(rows, "ring", -1, 262144, 1), 3);
    json_decref(rows);
    json_decref(list);
}

Test(bench, every_exact_schedule_is_right_over_shm)
{
    expect_all_right("shm");
}

Test(bench, every_exact_schedule_is_right_over_tcp)
{
    expect_all_right("tcp");
}

Test(bench, every_type_and_reduction_is_right)
{
    static const char *const types[] = {"f32", "f64", "i32", "i64"}, *const ops[] = {"sum", "min", "max", "avg"};
    for (size_t i = 0; i < 16; i++) {
        if (!sampled(i / 4, i % 4, 4))
            continue;
        char words[200];
        size_t index = 0;
        json_t *row = nullptr;
        (void)snprintf(words, sizeof words,
                       "bench --allreduce=all -n 3 --sizes=8..4K:x512 --check --iters=1 -w 0 --json --dtype=%s --op=%s",
                       types[i / 4], ops[i % 4]);
        json_t *rows = rows_of(words);
        cr_expect_gt(count_rows(rows, "ring", 3, 4096, -1), 0);
        json_array_foreach(rows, index, row)
        {
            if (!json_is_null(json_object_get(row, "refused")))
                continue;
            expect_right(row, words);
            cr_expect_str_eq(string_of(row, "dtype"), types[i / 4]);
            cr_expect_str_eq(string_of(row, "op"), ops[i % 4]);
        }
        json_decref(rows);
    }
}

/* ---- bits ---- */

Test(bench, deterministic_bits_do_not_depend_on_position)
{
    struct text words = {};
    size_t index = 0, asked = 0;
    json_t *entry = nullptr, *row = nullptr, *list = program_json("list --json");
    text_add(&words, "bench -n 3,5 --sizes=4..40000:x100 --check --iters=1 -w 0 --json --transport=shm "
                     "--allreduce='hierarchical:group=2,intra=rhd,inter=rd,deterministic=1");
    json_array_foreach(json_object_get(list, "algorithms"), index, entry)
    {
        if (!has_trait(entry, "same-order") || !has_trait(entry, "equal-bits") || has_trait(entry, "needs-file"))
            continue;
        text_addf(&words, " %s:deterministic=1", string_of(entry, "name"));
        asked++;
    }
    text_add(&words, "'");
    cr_assert_gt(asked, 2);
    json_t *rows = rows_of(text_string(&words));
    cr_expect_gt(json_array_size(rows), 2 * 2 * 3);
    json_array_foreach(rows, index, row)
    {
        if (is_refused(row))
            continue;
        cr_expect(json_is_true(json_object_get(row, "deterministic")), "%s", string_of(row, "allreduce"));
        cr_expect(json_is_true(json_object_get(row, "equal_bits")), "%s", string_of(row, "allreduce"));
        cr_expect_eq(integer_of(row, "wrong"), 0);
    }
    json_decref(rows);
    json_decref(list);
    text_release(&words);
}

Test(bench, reports_equal_bits_only_with_check)
{
    json_t *rows = rows_of("bench --allreduce='ring none gossip' -n 3 -b 4K -e 4K --check --iters=1 -w 0 --json");
    cr_assert_eq(json_array_size(rows), 6);
    for (size_t i = 0; i < 6; i++) {
        const json_t *equal = json_object_get(json_array_get(rows, i), "equal_bits");
        cr_expect(i < 2 ? json_is_true(equal) : json_is_false(equal), "%zu", i);
        cr_expect(json_is_null(json_object_get(json_array_get(rows, i), "deterministic")));
    }
    json_decref(rows);
    rows = rows_of("bench --allreduce=ring -n 3 -b 4K -e 4K --iters=1 -w 0 --json");
    cr_expect(json_is_null(json_object_get(json_array_get(rows, 0), "equal_bits")));
    json_decref(rows);
}

/* ---- auto ---- */

Test(bench, auto_reports_its_choice_for_each_size)
{
    struct outcome outcome;
    size_t index = 0;
    json_t *row = nullptr;
    json_t *rows = rows_of("bench --allreduce='auto ring' -n 3 --sizes=4..4M:x1048576 --check --iters=1 -w 0 --json "
                           "--in-place=only");
    cr_assert_eq(json_array_size(rows), 4);
    json_array_foreach(rows, index, row) expect_right(row, "auto");
    const char *small = string_of(json_array_get(rows, 0), "decided"),
               *large = string_of(json_array_get(rows, 1), "decided");
    cr_expect(contains(small, ", by the closed forms") && contains(large, ", by the closed forms"));
    cr_expect_str_neq(small, large);
    cr_expect(json_is_null(json_object_get(json_array_get(rows, 2), "decided")));
    json_decref(rows);
    program_run("bench --allreduce=auto -n 3 --sizes=4..4M:x1048576 --iters=1 -w 0", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    const char *first = strstr(outcome.out, "# decided: ");
    cr_expect(first != nullptr && strstr(first + 1, "# decided: ") != nullptr, "%s", outcome.out);
    outcome_release(&outcome);
}

Test(bench, auto_gives_two_workers_the_ring_only_in_shared_memory)
{
    static const char *const transports[] = {"shm", "tcp"}, *const choices[] = {"ring,", "recursive-doubling,"};
    for (size_t k = 0; k < 2; k++) {
        char words[200];
        (void)snprintf(words, sizeof words,
                       "bench --allreduce=auto -n 2 --sizes=16K --check --iters=1 -w 0 --json "
                       "--transport=%s",
                       transports[k]);
        json_t *rows = rows_of(words);
        const char *decided = string_of(json_array_get(rows, 0), "decided");
        expect_right(json_array_get(rows, 0), words);
        cr_expect(contains(decided, choices[k]), "%s: %s", transports[k], decided);
        json_decref(rows);
    }
}

Test(bench, auto_reads_the_csv_as_costs)
{
    struct outcome outcome;
    char words[300];
    program_run("bench --allreduce='ring naive' -n 2,3 --sizes=64..64K:x32 --iters=2 -w 0 --format=csv > costs.csv",
                &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    (void)snprintf(words, sizeof words,
                   "bench --allreduce=auto:costs=costs.csv -n 3 --sizes=64..1M:x16384 --check --iters=1 -w 0 --json");
    json_t *rows = rows_of(words), *row = nullptr;
    size_t index = 0;
    cr_assert_eq(json_array_size(rows), 4);
    json_array_foreach(rows, index, row)
    {
        expect_right(row, words);
        cr_expect(contains(string_of(row, "decided"), "as measured on 3 workers"));
        cr_expect_eq(strlen(string_of(row, "files_hash")), 16);
    }
    json_decref(rows);
}

/* ---- memory ---- */

/* Doubling from 8 ends at 512T = 2^49, and each of 4 workers has two such buffers, or one in place. */
Test(bench, refuses_sizes_that_exceed_memory)
{
    struct outcome outcome;
    program_run("bench --allreduce='ring naive' -n 4 -b 8 -e 1000T", &outcome);
    cr_expect_eq(outcome.exit_code, 2);
    cr_expect(contains(outcome.err, "4503599627370496 bytes for 4 workers"), "%s", outcome.err);
    cr_expect(contains(outcome.err, "are available"), "%s", outcome.err);
    cr_expect_str_empty(outcome.out);
    outcome_release(&outcome);
    program_run("bench -n 4 -b 8 -e 1000T --in-place=only", &outcome);
    cr_expect(contains(outcome.err, "2251799813685248 bytes for 4 workers"), "%s", outcome.err);
    outcome_release(&outcome);
}

Test(bench, counted_traffic_matches_the_formulas)
{
    constexpr int BYTES = 1920; /* a multiple of 4 bytes x 2, 3 and 5 workers */
    size_t index = 0;
    json_t *row = nullptr;
    json_t *rows = rows_of("bench --allreduce=ring --allreduce=naive -n " WORKERS
                           " -b 1920 -e 1920 --check --iters=1 -w 0 --in-place=only --json");
    cr_expect_eq(json_array_size(rows), 6);
    json_array_foreach(rows, index, row)
    {
        json_int_t others = integer_of(row, "workers") - 1;
        bool ring = strcmp(string_of(row, "allreduce"), "ring") == 0;
        cr_expect_eq(integer_of(row, "wire_bytes"), ring ? 2 * BYTES * others / (others + 1) : BYTES * others);
        cr_expect_eq(integer_of(row, "messages"), ring ? 2 * others : others);
    }
    json_decref(rows);
}

Test(bench, handles_empty_and_tiny_vectors)
{
    size_t index = 0;
    json_t *row = nullptr;
    json_t *rows = rows_of("bench --allreduce=all -n 5 -b 0 -e 0 --check --iters=2 -w 0 --json");
    cr_expect_gt(json_array_size(rows), 0);
    json_array_foreach(rows, index, row)
    {
        if (is_refused(row))
            continue;
        expect_right(row, "0 bytes");
        cr_expect_eq(integer_of(row, "wire_bytes"), 0);
        cr_expect_eq(number_of(row, "busbw"), 0);
    }
    json_decref(rows);
}

Test(bench, runs_with_one_worker)
{
    json_t *rows = rows_of("bench --allreduce=all -n 1 -b 4K -e 4K --check --iters=2 -w 0 --json");
    cr_expect_gt(json_array_size(rows), 0);
    size_t index = 0;
    json_t *row = nullptr;
    json_array_foreach(rows, index, row)
    {
        if (is_refused(row))
            continue;
        cr_expect_eq(integer_of(row, "wrong"), 0);
        cr_expect_eq(integer_of(row, "wire_bytes"), 0);
    }
    json_decref(rows);
}

/* ---- methods ---- */

Test(bench, times_one_period_of_a_method)
{
    static const struct {
        const char *name;
        json_int_t wire, messages; /* -1 = not checked */
        bool exact;
    } expected[] = {
        {"gossip:graph=ring", 2 * 4096, 2, false},
        {"gossip", 4096, 1, false}, /* one-peer-exponential */
        {"double-buffered", 6144, 6, true},
        {"double-buffered:inner=[hierarchical:inter=recursive-halving-doubling]", -1, -1, true},
        {"synchronous", 6144, 6, true},
    };
    json_t *rows = rows_of("bench --allreduce='gossip:graph=ring gossip:graph=one-peer-exponential double-buffered "
                           "double-buffered:inner=[hierarchical:intra=ring,inter=rhd] synchronous:inner=ring' -n 4 "
                           "-b 4K -e 4K --check --iters=2 -w 1 --json");
    cr_assert_eq(json_array_size(rows), 10);
    for (size_t i = 0; i < 10; i++) {
        const json_t *row = json_array_get(rows, i);
        cr_expect_str_eq(string_of(row, "allreduce"), expected[i / 2].name);
        expect_row(row, expected[i / 2].name);
        if (expected[i / 2].exact)
            cr_expect_eq(integer_of(row, "wrong"), 0);
        else
            cr_expect(json_is_null(json_object_get(row, "wrong")), "gossip has no exact result");
        if (expected[i / 2].wire < 0)
            continue;
        cr_expect_eq(integer_of(row, "wire_bytes"), expected[i / 2].wire, "%s", expected[i / 2].name);
        cr_expect_eq(integer_of(row, "messages"), expected[i / 2].messages, "%s", expected[i / 2].name);
    }
    json_decref(rows);
}

Test(bench, prints_the_gossip_period)
{
    struct outcome outcome;
    program_run("bench --allreduce=gossip -n 4 -b 8 -e 8 --iters=1 -w 0", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "# gossip: communication only, averaged over a period of 2 steps"), "%s",
              outcome.out);
    outcome_release(&outcome);
}

/* ---- sizes ---- */

Test(bench, measures_the_requested_sizes)
{
    static const json_int_t sizes[] = {8, 16, 32, 64};
    static const char *const words[] = {
        "bench -n 2 -b 8 -e 64 -f 2 --iters=1 -w 0 --in-place=no --json",
        "bench -n 2 --sizes=8..64 --iters=1 -w 0 --in-place=no --json",
        "bench -n 2 --sizes=8..100:x2 --iters=1 -w 0 --in-place=no --format=json",
        "bench -n2 --begin=8 --end 127 --iters 1 --warmup 0 --in-place no --format json",
    };
    for (size_t w = 0; w < countof(words); w++) {
        json_t *rows = rows_of(words[w]);
        cr_expect_eq(json_array_size(rows), 4, "%s", words[w]);
        for (size_t i = 0; i < 4; i++)
            cr_expect_eq(integer_of(json_array_get(rows, i), "bytes"), sizes[i], "%s", words[w]);
        json_decref(rows);
    }
}

/* ---- formats ---- */

constexpr int TOKENS_MOST = 64;

/* Split the line into words. */
static size_t tokens_of(char *line, char **tokens)
{
    size_t count = 0;
    char *rest = nullptr;
    for (char *token = strtok_r(line, " ", &rest); token != nullptr && count < TOKENS_MOST;
         token = strtok_r(nullptr, " ", &rest))
        tokens[count++] = token;
    return count;
}

static void expect_tokens(const char *line, const char *expected)
{
    char *copy = strdup(line), *wanted = strdup(expected), *tokens[TOKENS_MOST], *others[TOKENS_MOST] = {};
    cr_assert(copy != nullptr && wanted != nullptr);
    size_t count = tokens_of(copy, tokens);
    cr_assert_eq(count, tokens_of(wanted, others), "\"%s\" is not \"%s\"", line, expected);
    for (size_t i = 0; i < count; i++)
        cr_expect_str_eq(tokens[i], others[i], "\"%s\" is not \"%s\"", line, expected);
    free(copy);
    free(wanted);
}

static bool is_number(const char *token)
{
    char *end = nullptr;
    (void)strtod(token, &end);
    return end != token && *end == '\0';
}

/* Count the comment lines of `out` and pass each data line to `row`. Returns the number of data lines. */
static size_t each_line(char *out, size_t *comments, void (*row)(char *line, const void *context), const void *context)
{
    char *rest = nullptr;
    size_t rows = 0;
    for (char *line = strtok_r(out, "\n", &rest); line != nullptr; line = strtok_r(nullptr, "\n", &rest)) {
        if (line[0] == '#') {
            ++*comments;
            continue;
        }
        row(line, context);
        rows++;
    }
    return rows;
}

struct nccl {
    const char *type, *op;
    size_t fields;
    const char *wrong[2]; /* [0] out of place, [1] in place; NULL = not measured */
};

static void expect_nccl_row(char *line, const void *context)
{
    const struct nccl *nccl = context;
    char *tokens[TOKENS_MOST];
    char *whole = strdup(line);
    size_t count = tokens_of(line, tokens);
    cr_assert_not_null(whole);
    cr_assert_eq(count, nccl->fields, "%zu fields in \"%s\"", count, whole);
    cr_expect(is_number(tokens[0]) && is_number(tokens[1]), "%s", whole);
    cr_expect_str_eq(tokens[2], nccl->type);
    cr_expect_str_eq(tokens[3], nccl->op);
    cr_expect_str_eq(tokens[4], "-1");
    for (int half = 0; half < 2; half++) {
        char **fields = tokens + 5 + 4 * half;
        for (int i = 0; i < 3; i++)
            cr_expect_eq(is_number(fields[i]), nccl->wrong[half] != nullptr, "%s", whole);
        cr_expect_str_eq(fields[3], nccl->wrong[half] != nullptr ? nccl->wrong[half] : "-", "%s", whole);
    }
    free(whole);
}

static void expect_nccl(const char *words, const struct nccl *nccl)
{
    struct outcome outcome;
    size_t comments = 0;
    program_run(words, &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s: %s", words, outcome.err);
    cr_expect_eq(each_line(outcome.out, &comments, expect_nccl_row, nccl), 3, "%s", words);
    cr_expect_gt(comments, 4, "%s", words);
    outcome_release(&outcome);
}

Test(bench, nccl_columns_are_those_of_nccl_tests)
{
    expect_nccl("bench -n 2 --sizes=8..2K:x16 --iters=1 -w 0 --check", &(struct nccl){"float", "sum", 13, {"0", "0"}});
    expect_nccl("bench -n 2 --sizes=8..2K:x16 --iters=1 -w 0 --dtype=f64 --op=max",
                &(struct nccl){"double", "max", 13, {"N/A", "N/A"}});
    expect_nccl("bench -n 2 --sizes=8..2K:x16 --iters=1 -w 0 --dtype=i32 --op=min --check --in-place=only",
                &(struct nccl){"int32", "min", 13, {nullptr, "0"}});
    expect_nccl("bench -n 2 --sizes=8..2K:x16 --iters=1 -w 0 --dtype=i64 --op=avg --check --in-place=no --extended",
                &(struct nccl){"int64", "avg", 21, {"0", nullptr}});
}

Test(bench, header_matches_nccl_tests)
{
    struct outcome outcome;
    char *rest = nullptr;
    int found = 0;
    program_run("bench -n 2 -b 8 -e 8 --iters=1 -w 0", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    for (char *line = strtok_r(outcome.out, "\n", &rest); line != nullptr; line = strtok_r(nullptr, "\n", &rest)) {
        if (contains(line, "redop")) {
            expect_tokens(line, "# size count type redop root time algbw busbw #wrong time algbw busbw #wrong");
            found++;
        } else if (contains(line, "(elements)")) {
            expect_tokens(line, "# (B) (elements) (us) (GB/s) (GB/s) (us) (GB/s) (GB/s)");
            found++;
        } else if (contains(line, "in-place")) {
            expect_tokens(line, "# out-of-place in-place");
            found++;
        }
    }
    cr_expect_eq(found, 3);
    outcome_release(&outcome);
}

/* Check the footer. Its mean must match the row's busbw columns, which are rounded to two decimals. */
static void expect_nccl_end(const char *words, const char *wrong)
{
    struct outcome outcome;
    double out_of_place = -1, in_place = -1, mean = -1;
    program_run(words, &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, wrong), "%s", outcome.out);
    const char *row = strstr(outcome.out, "  float"), *end = strstr(outcome.out, "# Avg bus bandwidth    : ");
    cr_assert(row != nullptr && end != nullptr, "%s", outcome.out);
    cr_assert_eq(sscanf(row, " float sum -1 %*s %*s %lf %*s %*s %*s %lf", &out_of_place, &in_place), 2, "%s", row);
    cr_assert_eq(sscanf(end, "# Avg bus bandwidth : %lf", &mean), 1, "%s", end);
    cr_expect_float_eq(mean, (out_of_place + in_place) / 2, 0.0051, "%s", outcome.out);
    outcome_release(&outcome);
}

Test(bench, footer_matches_nccl_tests)
{
    expect_nccl_end("bench -n 2 -b 1M -e 1M --iters=1 -w 0 --check", "\n# Out of bounds values : 0 OK\n");
    expect_nccl_end("bench -n 2 -b 1M -e 1M --iters=1 -w 0", "\n# Out of bounds values : N/A\n");
}

/* Split a CSV line into unquoted fields. */
static size_t csv_fields(char *line, char **fields)
{
    size_t count = 0;
    for (char *from = line; from != nullptr && count < TOKENS_MOST;) {
        char *to = from;
        bool quoted = *from == '"';
        fields[count++] = to;
        from += quoted;
        while (*from != '\0' && (quoted || *from != ',')) {
            if (quoted && *from == '"' && *++from != '"')
                quoted = false;
            else
                *to++ = *from++;
        }
        from = *from == ',' ? from + 1 : nullptr;
        *to = '\0';
    }
    return count;
}

static void expect_osu_row(char *line, const void *)
{
    char *tokens[TOKENS_MOST];
    cr_assert_eq(tokens_of(line, tokens), 3);
    cr_expect(is_number(tokens[0]) && is_number(tokens[1]));
    cr_expect_str_eq(tokens[2], "Pass");
}

Test(bench, osu_columns_are_size_latency_and_validation)
{
    struct outcome outcome;
    size_t comments = 0;
    program_run("bench -n 2 --sizes=8..2K:x16 --iters=1 -w 0 --check --format=osu", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "Avg Latency(us)"));
    cr_expect_eq(each_line(outcome.out, &comments, expect_osu_row, nullptr), 3);
    outcome_release(&outcome);
}

/* The columns are size, mean, fastest and slowest worker, iterations, p50 and p99. */
static void expect_osu_full_row(char *line, const void *)
{
    char *tokens[TOKENS_MOST];
    cr_assert_eq(tokens_of(line, tokens), 7);
    cr_expect_str_eq(tokens[0], "1024");
    cr_expect_str_eq(tokens[4], "3");
    cr_expect_leq(strtod(tokens[2], nullptr), strtod(tokens[1], nullptr));
    cr_expect_geq(strtod(tokens[3], nullptr), strtod(tokens[1], nullptr));
    cr_expect_leq(strtod(tokens[5], nullptr), strtod(tokens[6], nullptr));
}

Test(bench, osu_has_least_most_and_calls_when_extended)
{
    struct outcome outcome;
    size_t comments = 0;
    program_run("bench -n 3 --sizes=1K --iters=3 -w 0 -d float --format=osu --extended", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "Avg Latency(us)   Min Latency(us)   Max Latency(us)  Iterations"));
    cr_expect_eq(each_line(outcome.out, &comments, expect_osu_full_row, nullptr), 1);
    outcome_release(&outcome);
}

Test(bench, csv_is_one_table_with_named_columns)
{
    static const char *const columns[] = {"allreduce", "workers",  "transport",  "bytes",   "count",  "dtype",
                                          "op",        "in_place", "time_us",    "p50_us",  "p99_us", "algbw",
                                          "busbw",     "wrong",    "wire_bytes", "messages"};
    struct outcome outcome;
    char *rest = nullptr, *fields[TOKENS_MOST] = {};
    size_t width = 0, rows = 0, refused = 0;
    program_run("bench --allreduce='hierarchical:intra=recursive-doubling hierarchical:intra=naive,inter=rhd' -n 2,3 "
                "-b 12 -e 12 --iters=1 -w 0 --check --format=csv",
                &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    for (char *line = strtok_r(outcome.out, "\r\n", &rest); line != nullptr; line = strtok_r(nullptr, "\r\n", &rest)) {
        size_t count = csv_fields(line, fields);
        if (width == 0) {
            width = count;
            cr_assert_geq(count, countof(columns));
            for (size_t i = 0; i < countof(columns); i++)
                cr_expect_str_eq(fields[i], columns[i]);
            cr_expect_str_eq(fields[count - 3], "refused");
            continue;
        }
        rows++;
        cr_assert_eq(count, width, "row %zu", rows);
        if (fields[count - 3][0] != '\0') {
            refused++;
            cr_expect_str_eq(fields[0], "hierarchical:intra=recursive-doubling");
            cr_expect_str_empty(fields[8]);
            continue;
        }
        cr_expect_str_eq(fields[0], "hierarchical:inter=recursive-halving-doubling,intra=naive");
        cr_expect_str_eq(fields[3], "12");
        cr_expect(is_number(fields[8]) && is_number(fields[12]));
        cr_expect_str_eq(fields[13], "0");
    }
    cr_expect_eq(refused, 2);
    cr_expect_eq(rows, 6);
    outcome_release(&outcome);
}

#define ONE_ROW "\"$CHORALE\" bench -n 2 --sizes=12 --iters=1 -w 0 --in-place=no --format=csv"

Test(bench, appended_rows_follow_the_header_of_the_file)
{
    struct outcome outcome;
    program_write("old.csv", "allreduce,workers,time_us\nring,2,1\nbytes,wire,workers,refused\r\n");
    script_run(ONE_ROW " --head=no >>old.csv && tail -n 1 old.csv && " ONE_ROW " --columns='count, op'", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_str_eq(outcome.out, "12,f32,2,\ncount,op\n3,sum\n");
    outcome_release(&outcome);
    REFUSED("bench --format=csv --columns=bytes,time", 2, "unknown column \"time\"");
    REFUSED("bench --columns=bytes", 2, "--format=csv");
}

/* With at most 100 calls, p99 is the longest call, so the mean cannot exceed it. */
Test(bench, no_mean_is_above_the_longest_call)
{
    size_t index = 0;
    json_t *row = nullptr;
    json_t *rows = rows_of("bench --allreduce='ring naive' -n 3 --sizes=8..4K:x8 --iters=1 -w 0 --repeats=3 --json");
    json_array_foreach(rows, index, row)
    {
        const double time_us = number_of(row, "time_us"), least_us = number_of(row, "least_us"),
                     most_us = number_of(row, "most_us");
        cr_expect_leq(time_us, number_of(row, "p99_us") * (1 + 1e-9));
        cr_expect(least_us <= time_us * (1 + 1e-9) && time_us <= most_us * (1 + 1e-9));
        /* With three repeats, the mean, minimum and maximum determine the third value and the deviation. */
        const double middle_us = 3 * time_us - least_us - most_us;
        const double squares = pow(least_us - time_us, 2) + pow(middle_us - time_us, 2) + pow(most_us - time_us, 2);
        cr_expect_float_eq(number_of(row, "ci95_us"), 4.303 * sqrt(squares / 6), 1e-4 * most_us);
        cr_expect_eq(integer_of(row, "repeats"), 3);
    }
    cr_expect_eq(index, 16);
    json_decref(rows);
}

Test(bench, a_table_ends_with_the_quickest_of_each_size)
{
    struct outcome outcome;
    program_run("bench --allreduce='ring rd naive' -n 2 --sizes=8..512:x8 --iters=1", &outcome);
    const char *end = strstr(outcome.out, "# The quickest");
    cr_assert_not_null(end, "%s", outcome.out);
    cr_expect_eq(lines_of(end), 5, "%s", end);
    cr_expect(contains(end, "#          8 ") && contains(end, "#        512 "), "%s", end);
    outcome_release(&outcome);
    program_run("bench --allreduce=ring -n 2 --sizes=8 --iters=1", &outcome);
    cr_expect(!contains(outcome.out, "quickest"));
    outcome_release(&outcome);
}

Test(bench, the_default_warm_up_outlasts_the_trial_of_copies)
{
    struct outcome outcome;
    struct copy_trial trial = {};
    program_run("bench --allreduce=ring -n 2 --sizes=8 --iters=1", &outcome);
    for (int call = 0; call < 25 + 20; call++) { /* A trial overrules one of the two guesses. */
        const bool tries = copy_trial_choose(&trial, true) == copy_trial_choose(&trial, false);
        cr_expect(call < 25 || !tries, "call %d is timed, and part of a trial", call);
        copy_trial_record(&trial, 1000);
    }
    cr_expect(contains(outcome.out, "after 25 warm-up calls"), "%s", outcome.out);
    outcome_release(&outcome);
}

Test(bench, a_refusal_is_a_row_with_its_reason)
{
    json_t *rows = rows_of("bench --allreduce='hierarchical:intra=recursive-doubling ring' -n 4 -b 8 -e 8 --iters=1 "
                           "-w 0 --in-place=no --json");
    cr_assert_eq(json_array_size(rows), 2);
    const json_t *row = json_array_get(rows, 0);
    cr_expect(contains(string_of(row, "refused"), "no halves"));
    cr_expect(json_is_null(json_object_get(row, "time_us")));
    cr_expect(json_is_null(json_object_get(row, "busbw")));
    expect_row(json_array_get(rows, 1), "ring");
    json_decref(rows);
}

/* ---- predictions ---- */

/* Write bench rows for a two-worker ring with 10 us latency and 1 GB/s. `more` holds extra JSON fields. */
static void write_bench(const char *more, const char *last)
{
    static const int sizes[] = {1000, 100000, 10000000};
    struct text text = {};
    text_add(&text, "{\"rows\": [");
    for (int i = 0; i < 3; i++)
        text_addf(&text,
                  "%s{\"allreduce\": \"ring\", \"workers\": 2, \"bytes\": %d, \"time_us\": %d, \"dtype\": \"f32\"%s}",
                  i > 0 ? ", " : "", sizes[i], 20 + sizes[i] / 1000, i < 2 ? more : last);
    text_add(&text, "]}");
    program_write("bench.json", text_string(&text));
    text_release(&text);
}

static void expect_calibrated(const char *fragment)
{
    struct outcome outcome;
    program_run("calibrate --bench=bench.json", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, fragment), "%s instead of %s", outcome.out, fragment);
    outcome_release(&outcome);
}

Test(bench, predicts_from_a_calibrated_platform)
{
    struct outcome outcome;
    write_bench("", "");
    program_run("calibrate --bench=bench.json --out=here.txt --name=here", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_str_empty(outcome.out);
    outcome_release(&outcome);
    json_t *rows = rows_of("bench --allreduce=ring -n 3 --sizes=1K..256K:x256 --iters=2 --platform=here.txt --json");
    cr_assert_eq(json_array_size(rows), 4);
    cr_expect_gt(number_of(json_array_get(rows, 0), "predicted_us"), 0);
    cr_expect_gt(number_of(json_array_get(rows, 2), "predicted_us"),
                 number_of(json_array_get(rows, 0), "predicted_us"));
    json_decref(rows);
}

/* calibrate must parse real bench output. Real times vary, so test only the error for a single size. */
Test(bench, calibrate_rejects_a_single_size)
{
    json_t *document = program_json("bench --allreduce='ring rd' -n 2 --sizes=1M --iters=2 --json");
    cr_assert_eq(json_dump_file(document, "bench.json", 0), 0);
    json_decref(document);
    REFUSED("calibrate --bench=bench.json", 2, "all vectors have 1048576 B", "--sizes=8..64M");
}

Test(bench, calibrate_records_injected_faults)
{
    static const char impaired[] = ", \"inject\": \"delay=50us\"";
    write_bench(impaired, impaired);
    expect_calibrated("--inject=delay=50us");
    write_bench(", \"inject\": null", impaired);
    REFUSED("calibrate --bench=bench.json", 2, "--inject=delay=50us", "others without");
}

/* Compressed or incorrect rows would distort the fitted bandwidth. */
Test(bench, calibrate_uses_only_correct_uncompressed_rows)
{
    write_bench("", ", \"wire\": \"f16\"");
    expect_calibrated("fitted to 2 rows");
    write_bench(", \"wire\": \"f32\", \"wrong\": 0", ", \"wire\": \"f32\", \"wrong\": 1");
    expect_calibrated("fitted to 2 rows");
}

Test(bench, handles_a_file_size_limit_on_shared_memory)
{
    struct outcome outcome;
    /* The limits are in 512-byte blocks. One is too small for shm, the other only for the vectors. */
    static const char *const limits[][2] = {
        {"200", "(ulimit -f)"}, {"4000", "(ulimit -f)"}, {"48000", "transport shm"}};
    for (size_t i = 0; i < countof(limits); i++) {
        char script[128];
        snprintf(script, sizeof script, "ulimit -f %s; exec \"$CHORALE\" bench -n 2 --sizes=32M --iters=2 --check",
                 limits[i][0]);
        script_run(script, &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s: %s", script, outcome.err);
        cr_expect(contains(outcome.out, limits[i][1]), "%s: %s", script, outcome.out);
        outcome_release(&outcome);
    }
}

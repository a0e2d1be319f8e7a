/* test_option.c - option parsing, error messages, help and canonical descriptions. */
#include <math.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "base/option.h"
#include "tests/base/expect.h"

static const struct option table[] = {
    {.key = "allreduce", .repeats = true, .type = OPTION_SPEC, .help = "algorithms to run"},
    {.key = "workers",
     .letter = 'n',
     .type = OPTION_INT,
     .default_text = "1",
     .unit = "workers",
     .min = 1,
     .max = 64,
     .help = "workers to start"},
    {.key = "segment",
     .type = OPTION_SIZE,
     .default_text = "256K",
     .unit = "B",
     .min = 1,
     .max = 1073741824.0,
     .help = "wire piece"},
    {.key = "lr", .type = OPTION_REAL, .default_text = "0.1", .min = 0, .max = (double)INFINITY, .help = "rate"},
    {.key = "offset", .letter = 'o', .type = OPTION_REAL, .help = "any number"},
    {.key = "deadline", .type = OPTION_SECONDS, .default_text = "30", .unit = "s", .help = "longest wait"},
    {.key = "transport",
     .letter = 't',
     .type = OPTION_CHOICE,
     .default_text = "auto",
     .choices = "auto|shm|tcp",
     .help = "how bytes travel"},
    {.key = "data", .type = OPTION_STRING, .help = "folder of images"},
    {.key = "check", .letter = 'c', .type = OPTION_FLAG, .help = "compare with a reference"},
    {.key = nullptr},
};

static struct option_values values;

static void setup(void)
{
    cr_assert_eq(option_values_init(&values, table), STATUS_OK);
}

static void teardown(void)
{
    option_values_release(&values);
}

TestSuite(option, .init = setup, .fini = teardown);

constexpr int WORD_LIMIT = 16;

/* Parse `words` as the arguments of a program. */
static enum status parse(const char *const *words, size_t count, char **rest)
{
    char *argv[WORD_LIMIT + 1] = {(char *)(uintptr_t) "program"};
    cr_assert_lt(count, WORD_LIMIT);
    for (size_t i = 0; i < count; i++)
        argv[i + 1] = (char *)(uintptr_t)words[i];
    return option_parse(&values, (int)count + 1, argv, rest);
}

#define WORDS(...) (const char *const[]){__VA_ARGS__}, sizeof((const char *const[]){__VA_ARGS__}) / sizeof(char *)

Test(option, accepts_a_valid_table)
{
    EXPECT_OK(option_table_check(table));
}

Test(option, returns_defaults_until_set)
{
    cr_expect_eq(option_int(&values, "workers"), 1);
    cr_expect_eq(option_size(&values, "segment"), 256 * 1024);
    cr_expect_eq(option_real(&values, "lr"), 0.1);
    cr_expect_eq(option_real(&values, "deadline"), 30);
    cr_expect_eq(option_real(&values, "offset"), 0);
    cr_expect_str_eq(option_text(&values, "transport"), "auto");
    cr_expect_null(option_text(&values, "data"));
    cr_expect_not(option_flag(&values, "check"));
    cr_expect_not(option_given(&values, "workers"));
    EXPECT_OK(option_set(&values, "workers", "8"));
    cr_expect_eq(option_int(&values, "workers"), 8);
    cr_expect(option_given(&values, "workers"));
}

Test(option, values_are_kept_in_their_canonical_spelling)
{
    EXPECT_OK(option_set(&values, "segment", "65536K"));
    cr_expect_str_eq(option_text(&values, "segment"), "64M");
    EXPECT_OK(option_set(&values, "segment", "1000"));
    cr_expect_str_eq(option_text(&values, "segment"), "1000");
    EXPECT_OK(option_set(&values, "lr", "0.10"));
    cr_expect_str_eq(option_text(&values, "lr"), "0.1");
    EXPECT_OK(option_set(&values, "workers", "+04"));
    cr_expect_str_eq(option_text(&values, "workers"), "4");
}

Test(option, errors_name_key_value_and_expected_type)
{
    const struct {
        const char *key, *value, *says;
    } bad[] = {
        {"workers", "0", "workers=0: it takes a whole number from 1 to 64 (workers)"},
        {"workers", "65", "from 1 to 64"},
        {"workers", "four", "workers=four"},
        {"workers", "", "workers="},
        {"segment", "1X", "segment=1X: it takes a size (bytes with an optional K, M or G) from 1 to 1G"},
        {"segment", "0", "segment=0"},
        {"lr", "-1", "lr=-1: it takes a number at least 0"},
        {"lr", "0,1", "lr=0,1"},
        {"offset", "north", "offset=north: it takes a number"},
        {"deadline", "1m", "deadline=1m: \"1m\" is ambiguous"},
        {"deadline", "1q", "deadline=1q: it takes a number of seconds"},
        {"transport", "tpc", "transport=tpc: did you mean tcp? it takes one of auto, shm, tcp"},
        {"transport", "pigeon", "transport=pigeon: it takes one of auto, shm, tcp"},
        {"transport", "", "transport="},
        {"transport", "auto|shm", "it takes one of"},
        {"check", "maybe", "check=maybe: it takes 0 or 1"},
        {"allreduce", "", "allreduce=: it takes an algorithm with its options"},
    };
    for (size_t i = 0; i < countof(bad); i++) {
        EXPECT_FAIL(STATUS_USAGE, bad[i].says, option_set(&values, bad[i].key, bad[i].value));
        cr_expect_not(option_given(&values, bad[i].key));
    }
}

Test(option, suggests_the_nearest_key)
{
    EXPECT_FAIL(STATUS_USAGE, "unknown option segmnet: did you mean segment?", option_set(&values, "segmnet", "1"));
    EXPECT_FAIL(STATUS_USAGE, "unknown option colour: valid options are allreduce, workers,",
                option_set(&values, "colour", "1"));
    static const struct option none[] = {{.key = nullptr}};
    struct option_values empty;
    EXPECT_OK(option_values_init(&empty, none));
    EXPECT_FAIL(STATUS_USAGE, "unknown option chunks: no options are accepted here", option_set(&empty, "chunks", "1"));
    option_values_release(&empty);
}

Test(option, repeated_values_are_joined_and_others_replaced)
{
    EXPECT_OK(option_set(&values, "allreduce", "ring"));
    EXPECT_OK(option_set(&values, "allreduce", "hierarchical:intra=ring,inter=rhd"));
    cr_expect_str_eq(option_text(&values, "allreduce"), "ring hierarchical:intra=ring,inter=rhd");
    EXPECT_OK(option_set(&values, "data", "a"));
    EXPECT_OK(option_set(&values, "data", ""));
    cr_expect_str_eq(option_text(&values, "data"), "");
    cr_expect(option_given(&values, "data"));
}

Test(option, parses_long_and_short_forms)
{
    EXPECT_OK(parse(WORDS("--allreduce=ring", "-n4", "--segment", "1M", "--check", "-t", "tcp", "-o", "-3",
                          "--allreduce", "rhd", "--data="),
                    nullptr));
    cr_expect_str_eq(option_text(&values, "allreduce"), "ring rhd");
    cr_expect_eq(option_int(&values, "workers"), 4);
    cr_expect_eq(option_size(&values, "segment"), (size_t)1 << 20);
    cr_expect(option_flag(&values, "check"));
    cr_expect_str_eq(option_text(&values, "transport"), "tcp");
    cr_expect_eq(option_real(&values, "offset"), -3);
    cr_expect_str_eq(option_text(&values, "data"), "");
    EXPECT_OK(parse(WORDS("--check=0", "--data=a=b"), nullptr));
    cr_expect_not(option_flag(&values, "check"));
    cr_expect_str_eq(option_text(&values, "data"), "a=b");
}

Test(option, collects_or_rejects_positional_arguments)
{
    char *rest[WORD_LIMIT + 1] = {};
    EXPECT_OK(parse(WORDS("first", "-n", "2", "-", "-c", "--", "--check=maybe", "-x"), rest));
    cr_assert_null(rest[4]);
    cr_expect_str_eq(rest[0], "first");
    cr_expect_str_eq(rest[1], "-");
    cr_expect_str_eq(rest[2], "--check=maybe");
    cr_expect_str_eq(rest[3], "-x");
    cr_expect_eq(option_int(&values, "workers"), 2);
    cr_expect(option_flag(&values, "check"));
    EXPECT_FAIL(STATUS_USAGE, "unexpected word \"ring\"", parse(WORDS("ring"), nullptr));
    rest[0] = nullptr;
    EXPECT_OK(option_parse(&values, 0, nullptr, rest));
    cr_expect_null(rest[0]);
}

Test(option, explains_invalid_command_lines)
{
    char *rest[WORD_LIMIT + 1] = {};
    EXPECT_FAIL(STATUS_USAGE, "unknown option --allreduse: did you mean --allreduce?",
                parse(WORDS("word", "--allreduse=ring"), rest));
    EXPECT_FAIL(STATUS_USAGE, "unknown option -allreduce: did you mean --allreduce?",
                parse(WORDS("-allreduce=ring"), nullptr));
    EXPECT_FAIL(STATUS_USAGE, "unknown option --colour: leave it out", parse(WORDS("--colour=red"), nullptr));
    EXPECT_FAIL(STATUS_USAGE, "unknown option --", parse(WORDS("--=red"), nullptr));
    EXPECT_FAIL(STATUS_USAGE, "--segment needs a value: it takes a size", parse(WORDS("--segment"), nullptr));
    EXPECT_FAIL(STATUS_USAGE, "--data needs a value", parse(WORDS("--data", "--check"), nullptr));
    EXPECT_FAIL(STATUS_USAGE, "--data needs a value", parse(WORDS("--data", "-n", "4"), nullptr));
    EXPECT_FAIL(STATUS_USAGE, "--workers=x: it takes", parse(WORDS("-n", "x"), nullptr));
    EXPECT_FAIL(STATUS_USAGE, "-cn: -c takes no value", parse(WORDS("-cn"), nullptr));
}

static const char *topic_of(const char *first, const char *second)
{
    char *argv[] = {nullptr, (char *)(uintptr_t)first, (char *)(uintptr_t)second};
    return option_help_topic(3, argv);
}

Test(option, finds_the_help_topic_before_a_double_dash)
{
    cr_expect_str_eq(topic_of("--colour=red", "--help"), "basics");
    cr_expect_str_eq(topic_of("-h", "x"), "basics");
    cr_expect_str_eq(topic_of("x", "--help=all"), "all");
    cr_expect_null(topic_of("--", "--help"));
    EXPECT_FAIL(STATUS_USAGE, "did you mean --help?", parse(WORDS("--hlep"), nullptr));
}

static void expect_help(const struct option *rows, const char *topic, const char *wanted)
{
    struct text help = {};
    EXPECT_OK(option_help(rows, topic, &help));
    cr_expect_str_eq(text_string(&help), wanted);
    text_release(&help);
}

Test(option, builds_help_from_the_table)
{
    expect_help(table, "basics",
                "\noptions:\n"
                "  --allreduce=NAME          algorithms to run (may be repeated, also --method)\n"
                "  -n, --workers=N           workers to start (1 to 64, default 1, also --gpus)\n"
                "  --segment=SIZE            wire piece (default 256K)\n"
                "  --lr=NUMBER               rate (default 0.1)\n"
                "  -o, --offset=NUMBER       any number\n"
                "  --deadline=SECONDS        longest wait (default 30)\n"
                "  -t, --transport=auto|shm|tcp\n"
                "                            how bytes travel (default auto)\n"
                "  --data=TEXT               folder of images\n"
                "  -c, --check               compare with a reference\n");
}

Test(option, groups_help_across_joined_tables)
{
    static const struct option first[] = {
        {.key = "a", .help = "A"}, {.key = "b", .help = "B", .group = "two words"}, {.key = nullptr}};
    static const struct option second[] = {{.key = "c", .help = "C", .group = "basics"}, {.key = nullptr}};
#define BASICS "\nbasics:\n  --a                       A\n  --c                       C\n"
#define TWO "\ntwo words:\n  --b                       B\n"
    struct option_values joined;
    struct text help = {};
    cr_assert_eq(option_values_join(&joined, OPTION_TABLES(first, second)), STATUS_OK);
    expect_help(joined.table, "basics", BASICS "\nmore options: --help=two|all\n");
    expect_help(joined.table, "two", TWO "\nmore options: --help=basics|all\n");
    expect_help(joined.table, "all", BASICS TWO);
    EXPECT_FAIL(STATUS_USAGE, "use basics|two|all", option_help(joined.table, "three", &help));
    text_release(&help);
    option_values_release(&joined);
}

static void expect_described(const char *wanted)
{
    struct text text = {};
    option_describe(&values, &text);
    EXPECT_OK(text_check(&text));
    cr_expect_str_eq(text_string(&text), wanted);
    text_release(&text);
}

Test(option, the_description_is_sorted_and_leaves_defaults_out)
{
    expect_described("");
    EXPECT_OK(option_set(&values, "workers", "4"));
    EXPECT_OK(option_set(&values, "segment", "262144"));
    EXPECT_OK(option_set(&values, "check", "0"));
    EXPECT_OK(option_set(&values, "lr", "0.10"));
    expect_described("workers=4");
    EXPECT_OK(option_set(&values, "check", "1"));
    EXPECT_OK(option_set(&values, "allreduce", "ring"));
    EXPECT_OK(option_set(&values, "segment", "1024K"));
    expect_described("allreduce=ring check=1 segment=1M workers=4");
}

Test(option, copies_are_independent)
{
    struct option_values copy;
    EXPECT_OK(option_set(&values, "workers", "4"));
    EXPECT_OK(option_values_copy(&copy, &values));
    EXPECT_OK(option_set(&copy, "workers", "5"));
    cr_expect_eq(option_int(&values, "workers"), 4);
    cr_expect_eq(option_int(&copy, "workers"), 5);
    cr_expect_not(option_given(&copy, "segment"));
    option_values_release(&copy);
    option_values_release(&copy);
}

#ifndef NDEBUG
Test(option, asserts_on_an_unknown_key, .signal = SIGABRT)
{
    (void)option_int(&values, "wrokers");
}

Test(option, asserts_on_the_wrong_type, .signal = SIGABRT)
{
    (void)option_size(&values, "workers");
}
#endif

Test(option, rejects_invalid_tables)
{
    static const struct option twice[] = {
        {.key = "a", .type = OPTION_INT}, {.key = "a", .type = OPTION_INT}, {.key = nullptr}};
    static const struct option letter[] = {{.key = "a", .letter = 'x', .type = OPTION_INT},
                                           {.key = "b", .letter = 'x', .type = OPTION_INT},
                                           {.key = nullptr}};
    static const struct option standing[] = {{.key = "a", .type = OPTION_CHOICE, .choices = "x|y", .default_text = "z"},
                                             {.key = nullptr}};
    EXPECT_FAIL(STATUS_INTERNAL, "duplicate key", option_table_check(twice));
    EXPECT_FAIL(STATUS_INTERNAL, "duplicate letter x", option_table_check(letter));
    EXPECT_FAIL(STATUS_INTERNAL, "invalid default z", option_table_check(standing));
}

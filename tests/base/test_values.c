/* test_values.c - each spelling of a value reads as the plain one, and what is written reads back. */
#include <ctype.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/formats/profile.h"
#include "base/formats/table.h"
#include "base/inject.h"
#include "base/list.h"
#include "base/names.h"
#include "base/option.h"
#include "base/rng.h"
#include "base/units.h"
#include "expect.h"

#define PICK(array) (array)[below(countof(array))]
constexpr int CASES = 2000;

static size_t below(size_t bound)
{
    static uint64_t counter;
    return (size_t)rng_below(25, counter++, bound);
}

struct unit {
    const char *name;
    double factor;
};

/* Return the number with its unit. Random blanks surround both, and the unit has random letter case if allowed. */
static const char *spell(const char *number, const char *unit, bool any_case)
{
    static const char *const blanks[] = {"", "", " ", "\t", "\xc2\xa0"};
    static char text[128];
    char cased[32] = "";
    for (size_t i = 0; unit[i] != '\0'; i++)
        cased[i] = (char)(any_case && below(2) == 0 ? toupper((unsigned char)unit[i]) : unit[i]);
    const char *before = PICK(blanks), *between = PICK(blanks), *after = PICK(blanks);
    (void)snprintf(text, sizeof text, "%s%s%s%s%s", before, number, between, cased, after);
    return text;
}

/* Draw a whole number below 10000 and one of its notations. */
static double draw_whole(char text[32])
{
    const size_t value = 1 + below(9999), form = below(4);
    if (form == 0)
        (void)snprintf(text, 32, "%zu.0", value);
    else if (form == 1)
        (void)snprintf(text, 32, "%zu.%02zue2", value / 100, value % 100);
    else if (form == 2)
        (void)snprintf(text, 32, "%zu_%03zu", value / 1000, value % 1000);
    else
        (void)snprintf(text, 32, "%zu", value);
    return (double)value;
}

static void expect_units(const char *dimension, const struct unit *units, size_t count, bool any_case)
{
    for (int i = 0; i < CASES; i++) {
        char number[32];
        const struct unit *unit = &units[below(count)];
        const double wanted = draw_whole(number) * unit->factor;
        const char *text = spell(number, unit->name, any_case);
        double value = 0;
        cr_assert_eq(parse_quantity(text, dimension, &value), STATUS_OK, "%s", status_message());
        cr_assert(fabs(value / wanted - 1) < 1e-15, "%s is %.17g", text, value);
    }
}

Test(units, times_and_rates_in_any_spelling)
{
    static const struct unit times[] = {{"s", 1},     {"seconds", 1},      {"ms", 1e-3},        {"msec", 1e-3},
                                        {"us", 1e-6}, {"\xc2\xb5s", 1e-6}, {"\xce\xbcs", 1e-6}, {"usec", 1e-6},
                                        {"ns", 1e-9}, {"min", 60},         {"h", 3600}};
    static const struct unit words[] = {{"gbit", 125e6}, {"gbit/s", 125e6},   {"mbits/sec", 125e3}, {"gbe", 125e6},
                                        {"kbit", 125},   {"gigabyte/s", 1e9}, {"mibit/s", 131072}};
    static const struct unit letters[] = {{"Gbps", 125e6}, {"gbps", 125e6}, {"Gb/s", 125e6},    {"Mbps", 125e3},
                                          {"GB/s", 1e9},   {"GBps", 1e9},   {"MiB/s", 1048576}, {"B/s", 1}};
    expect_units("s", times, countof(times), true);
    expect_units("B/s", words, countof(words), true);
    expect_units("B/s", letters, countof(letters), false);
}

Test(units, sizes_in_any_spelling_and_back)
{
    static const struct unit units[] = {{"", 1},       {"b", 1},       {"bytes", 1},    {"k", 1024},   {"kb", 1024},
                                        {"m", 0x1p20}, {"mb", 0x1p20}, {"mib", 0x1p20}, {"g", 0x1p30}, {"gb", 0x1p30}};
    for (int i = 0; i < CASES; i++) {
        char number[32];
        const struct unit *unit = &PICK(units);
        const size_t wanted = (size_t)(draw_whole(number) * unit->factor);
        size_t bytes = 0, back = 0;
        struct text written = {};
        EXPECT_OK(parse_size(spell(number, unit->name, true), &bytes));
        units_add_size(&written, bytes);
        EXPECT_OK(parse_size(text_string(&written), &back));
        cr_assert(bytes == wanted && back == wanted, "%s%s is %zu", number, unit->name, bytes);
        text_release(&written);
    }
}

Test(units, multiples_and_percentages_are_exact)
{
    for (int i = 0; i < CASES; i++) {
        char number[32], plain[32];
        const size_t tenths = below(10000);
        long long whole = 0;
        double value = 0;
        (void)snprintf(number, sizeof number, "%zu.%zu", tenths / 10, tenths % 10);
        (void)snprintf(plain, sizeof plain, "%zu.%03zu", tenths / 1000, tenths % 1000);
        EXPECT_OK(units_whole(spell(number, "m", true), &whole));
        cr_assert_eq(whole, (long long)tenths * 100000, "%sM", number);
        EXPECT_OK(units_whole(spell(number, "b", true), &whole));
        cr_assert_eq(whole, (long long)tenths * 100000000, "%sB", number);
        EXPECT_OK(units_number(spell(number, "%", false), &value));
        cr_assert_eq(value, strtod(plain, nullptr), "%s%%", number);
    }
}

Test(units, ambiguous_values_name_the_cause)
{
    double value = -1;
    long long whole = -1;
    EXPECT_FAIL(STATUS_USAGE, "bits or bytes", parse_quantity("10G", "B/s", &value));
    EXPECT_FAIL(STATUS_USAGE, "bits or bytes", parse_quantity("10gb/s", "B/s", &value));
    EXPECT_FAIL(STATUS_USAGE, "bits or bytes", parse_quantity("10GBPS", "B/s", &value));
    EXPECT_FAIL(STATUS_USAGE, "minutes or milliseconds", units_seconds("5m", &value));
    EXPECT_FAIL(STATUS_USAGE, "milli or million", units_number("1m", &value));
    EXPECT_FAIL(STATUS_USAGE, "decimals, thousands or values", units_whole("2,128", &whole));
    EXPECT_FAIL(STATUS_FORMAT, "whole number", units_whole("1.0005k", &whole));
    EXPECT_FAIL(STATUS_FORMAT, "whole number", units_whole("100%", &whole));
    EXPECT_FAIL(STATUS_FORMAT, "all its digits", units_whole("9007199254740993.0", &whole));
    cr_expect(value == -1 && whole == -1);
}

Test(names, options_store_the_plain_spelling)
{
    static const struct option table[] = {{.key = "model", .type = OPTION_CHOICE, .choices = "resnet18|resnet50"},
                                          {.key = "precision", .type = OPTION_CHOICE, .choices = "f32|bf16|f16"},
                                          {.key = "zero-gamma", .type = OPTION_CHOICE, .choices = "no|yes"},
                                          {.key = "json", .type = OPTION_FLAG},
                                          {.key = "steps", .type = OPTION_INT},
                                          {.key = "deadline", .type = OPTION_SECONDS},
                                          {.key = "data", .type = OPTION_STRING},
                                          {.key = nullptr}};
    static const char *const cases[][4] = {
        {"Model", "ResNet-50", "model", "resnet50"}, {"model", "\"resnet_18\"", "model", "resnet18"},
        {"precision", "FP16", "precision", "f16"},   {"precision", "bfloat16", "precision", "bf16"},
        {"zero_gamma", "True", "zero-gamma", "yes"}, {"json", "off", "json", "0"},
        {"steps", "1e3", "steps", "1000"},           {"deadline", "2 min", "deadline", "120"},
        {"data", "~/set", "data", "/home/a/set"},    {"data", "~set", "data", "~set"}};
    struct option_values values;
    cr_assert_eq(setenv("HOME", "/home/a", 1), 0); /* NOLINT(concurrency-mt-unsafe): one thread */
    EXPECT_OK(option_values_init(&values, table));
    for (size_t i = 0; i < countof(cases); i++) {
        EXPECT_OK(option_set(&values, cases[i][0], cases[i][1]));
        cr_expect_str_eq(option_text(&values, cases[i][2]), cases[i][3]);
    }
    EXPECT_FAIL(STATUS_USAGE, "0 or 1", option_set(&values, "json", "-1"));
    EXPECT_FAIL(STATUS_USAGE, "did you mean", option_set(&values, "model", "resnet5-0"));
    option_values_release(&values);
}

Test(names, a_part_must_be_unique)
{
    static const char *const names[] = {"a100-amp", "a100-tf32", "v100-fp32"};
    int index = 0;
    EXPECT_OK(name_find_part("V100", names, countof(names), &index));
    cr_expect_eq(index, 2);
    EXPECT_OK(name_find_part("100", names, countof(names), &index));
    cr_expect_eq(index, -1);
    EXPECT_FAIL(STATUS_USAGE, "a100-amp or a100-tf32", name_find_part("A100", names, countof(names), &index));
}

Test(lists, counts_with_any_separators)
{
    static const char *const separators[] = {",", ", ", " , ", " ", ";", "; "}, *const dots[] = {"..", " .. ", "-"};
    for (int i = 0; i < CASES; i++) {
        struct text text = {};
        int wanted[256], *counts;
        size_t expected = 0, count;
        for (size_t entries = 1 + below(4); entries > 0; entries--) {
            const int first = 1 + (int)below(9), form = (int)below(3), last = first + (form > 0 ? (int)below(40) : 0);
            text_addf(&text, "%s%d", text.length > 0 ? PICK(separators) : "", first);
            if (form > 0)
                text_addf(&text, "%s%d%s", PICK(dots), last, form == 2 ? ":x3" : "");
            for (int n = first; n <= last; n = form == 2 ? 3 * n : n + 1)
                wanted[expected++] = n;
        }
        cr_assert_eq(list_counts(text_string(&text), 64, &counts, &count), STATUS_OK, "%s", text_string(&text));
        cr_assert(count == expected && memcmp(counts, wanted, count * sizeof *counts) == 0, "%s", text_string(&text));
        free(counts);
        text_release(&text);
    }
}

Test(lists, sizes_and_limits)
{
    static const size_t wanted[] = {1024, 26214400, 8, 32, 128};
    size_t *sizes, count;
    int *counts;
    EXPECT_OK(list_sizes("1K 25 MB, 8..200:x4", &sizes, &count));
    cr_expect(count == countof(wanted) && memcmp(sizes, wanted, sizeof wanted) == 0);
    free(sizes);
    EXPECT_FAIL(STATUS_USAGE, "limit of 65536", list_counts("1..2e9", INT32_MAX, &counts, &count));
    EXPECT_FAIL(STATUS_USAGE, "thousands marks", list_counts("1,024", 4096, &counts, &count));
    EXPECT_FAIL(STATUS_USAGE, "thousands marks", list_counts("8..2,048:x2", 4096, &counts, &count));
    EXPECT_FAIL(STATUS_USAGE, "empty entry", list_counts("1,,2", 9, &counts, &count));
}

Test(files, inject_and_profiles_in_other_spellings)
{
    struct inject inject;
    struct profile profile;
    struct text text = {};
    EXPECT_OK(inject_parse("Bandwidth = 8 Gbps, delay=5\xc2\xb5s, straggler=1 : 2, vary=10%, die=1@1e3:STOP", &inject));
    inject_describe(&inject, &text);
    cr_expect_str_eq(text_string(&text), "delay=5us,bandwidth=1GB/s,straggler=1:2,vary=0.1,die=1@1000:stop");
    text_release(&text);
    EXPECT_FAIL(STATUS_USAGE, "RANK@TIME", inject_parse("die=1@20m", &inject));
    EXPECT_OK(profile_parse("Model a parameters = 25,557,032, classes=1k\ndevice b\n"
                            "step fixed=1,5 ms per-image= 4 ms backward=50 %",
                            "p", &profile));
    cr_expect(profile.parameters == 25557032 && profile.classes == 1000);
    cr_expect(profile.fixed_s == 0.0015 && profile.per_image_s == 0.004 && profile.backward_share == 0.5);
    EXPECT_FAIL(STATUS_FORMAT, "ambiguous", profile_parse("step fixed=1,500ms", "p", &profile));
}

static bool has_name(const struct table_row *row, const struct table_row *)
{
    return table_column(row, "name") != NO_COLUMN;
}

/* The first row has two decimals, which shows the table's decimal mark. */
Test(files, tables_read_back_in_every_style)
{
    static const char *const separators[] = {",", ", ", ";", "\t"}, *const ends[] = {"\n", "\r\n", "\r"};
    for (int i = 0; i < CASES / 10; i++) {
        const char *separator = PICK(separators), *end = PICK(ends);
        const char decimal = ".,"[below(2)], group = decimal == '.' ? ',' : '.';
        const char *quote = separator[0] == ',' || below(2) == 0 ? "\"" : "";
        const size_t high = 1 + below(999), low = below(1000);
        struct text text = {};
        struct table table = {.name = "t"};
        struct magnitude magnitude = {};
        const char *unit = nullptr;
        double value = 0;
        if (below(2) == 0)
            text_addf(&text, "Times, measured%s%s", end, end);
        text_addf(&text, "Name%sTime_us%s", separator, end);
        text_addf(&text, "a%s%s0%c25%s%s%s%s", separator, quote, decimal, quote, end, separator, end);
        text_addf(&text, "b%s%s%zu%c%03zu%s%s", separator, quote, high, decimal, low, quote, end);
        text_addf(&text, "c%s%s%zu%c%03zu%s", separator, quote, high, group, low, quote);
        cr_assert_eq(table_split(text_string(&text), has_name, &table), STATUS_OK, "%s", text_string(&text));
        cr_assert(table.rows == 4 && table_column(&table.row[0], "time_us") == 1, "%s", text_string(&text));
        for (size_t row = 1; row < table.rows; row++)
            decimals_learn(&table.decimals, &magnitude, table.row[row].cell[1]);
        EXPECT_OK(cell_quantity(&table.decimals, magnitude, table.row[2].cell[1], &value, &unit));
        cr_assert_eq(value, (double)(high * 1000 + low) / 1000, "%s", text_string(&text));
        EXPECT_OK(cell_quantity(&table.decimals, magnitude, table.row[3].cell[1], &value, &unit));
        cr_assert_eq(value, (double)(high * 1000 + low), "%s", text_string(&text));
        table_release(&table);
        text_release(&text);
    }
}

Test(files, a_comma_without_evidence_is_ambiguous)
{
    const char *unit = nullptr;
    double value = 0;
    static const struct decimals tables[] = {{0}, {.separator = ','}, {.has_points = true, .has_commas = true}};
    for (size_t i = 0; i < countof(tables); i++)
        EXPECT_FAIL(STATUS_USAGE, "decimals or thousands",
                    cell_quantity(&tables[i], (struct magnitude){}, "1,500", &value, &unit));
}

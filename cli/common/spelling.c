/* spelling.c - see spelling.h. */
#include "cli/common/spelling.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/list.h"
#include "base/memory.h"
#include "base/names.h"
#include "base/units.h"

constexpr int LEAST_UNITLESS_BUCKET = 1024;

/* Each rule appends the plain spelling and returns true, or returns false to keep the value. It may modify `value`. */

static bool word_or_count(char *value, const char *words, struct text *plain)
{
    long long count;
    double seconds; /* "10m" is more likely a time than 10 million steps. */
    if (parse_int(value, &count) == STATUS_OK || units_seconds(value, &seconds) == STATUS_USAGE)
        return false;
    if (units_whole(value, &count) != STATUS_OK)
        return name_choose(name_unquote(value), words, plain) >= 0;
    text_addf(plain, "%lld", count);
    return true;
}

static bool word_or_size(char *value, const char *words, struct text *plain)
{
    size_t bytes;
    if (parse_size(value, &bytes) != STATUS_OK)
        return name_choose(name_unquote(value), words, plain) >= 0;
    if (value[strspn(value, "0123456789")] == '\0' || bytes < LEAST_UNITLESS_BUCKET)
        return false; /* A small size keeps its unit for check_bucket(). */
    units_add_size(plain, bytes);
    return true;
}

/* WORD or WORD:ARGUMENT. The argument can be a path. */
static bool word_with_argument(char *value, const char *words, struct text *plain)
{
    char *colon = strchr(value, ':');
    if (colon != nullptr)
        *colon = '\0';
    if (name_choose(name_unquote(value), words, plain) < 0)
        return false;
    if (colon != nullptr) {
        text_add(plain, ":");
        path_expand(plain, colon + 1 + name_blanks(colon + 1));
    }
    return true;
}

/* FORMAT:~/PATH. The option table has expanded a tilde at the start. */
static bool prefixed_path(char *value, const char *, struct text *plain)
{
    const char *tilde = strstr(value, ":~");
    if (tilde == nullptr || file_exists(value))
        return false;
    text_add_bytes(plain, value, (size_t)(tilde + 1 - value));
    path_expand(plain, tilde + 1);
    return true;
}

static bool path_list(char *value, const char *, struct text *plain)
{
    struct text_list list;
    if (file_exists(value) || list_split(value, &list) < 0)
        return false;
    for (size_t i = 0; i < list.count; i++) {
        text_add(plain, i > 0 ? "," : "");
        path_expand(plain, list.item[i]);
    }
    list_release(&list);
    return true;
}

/* A plain number keeps its digits, because --resume compares --decay-epochs as text. */
static bool number_list(char *value, const char *, struct text *plain)
{
    struct text_list list;
    double number;
    if (list_split_numbers(value, &list) < 0)
        return false;
    for (size_t i = 0; i < list.count; i++) {
        const char *item = list.item[i];
        text_add(plain, i > 0 ? "," : "");
        if (parse_real(item, &number) < 0 && strchr(item, '%') == nullptr && units_number(item, &number) == STATUS_OK)
            text_add_real(plain, number, 17);
        else
            text_add(plain, item);
    }
    list_release(&list);
    return true;
}

/* "2 X 4" and "4 + 2". Blanks between two digits stay, and are an error later. */
static bool node_layout(char *value, const char *, struct text *plain)
{
    for (char *at = name_unquote(value); *at != '\0';) {
        const size_t length = strncmp(at, "\xc3\x97", 2) == 0 ? 2 : strchr("xX*+", *at) != nullptr;
        const char *next = at + name_blanks(at);
        if (length > 0)
            text_add(plain, *at == '+' ? "+" : "x");
        else if (next == at || (*next >= '0' && *next <= '9'))
            text_add_bytes(plain, at, 1);
        at += length > 0 ? length + name_blanks(at + length) : 1;
    }
    return true;
}

static const struct {
    const char *key;
    bool (*rewrite)(char *value, const char *words, struct text *plain);
    const char *words;
} rules[] = {
    {"eval", word_or_count, "epoch|end|never"},
    {"checkpoint", word_or_count, "epoch|end|never"},
    {"bucket", word_or_size, "tensor|all"},
    {"device", word_with_argument, "cpu|cuda|replay"},
    {"shard", word_with_argument, "global|fixed|label|dirichlet"},
    {"data", prefixed_path, nullptr},
    {"platform", path_list, nullptr},
    {"decay-epochs", number_list, nullptr},
    {"nodes", node_layout, nullptr},
};

static const char *given_text(const struct option_values *values, const char *key)
{
    const struct option *option = option_find(values->table, key);
    return option != nullptr && option->type == OPTION_STRING ? values->text[option - values->table] : nullptr;
}

static enum status check_bucket(const char *bucket)
{
    double number;
    if (bucket == nullptr || parse_real(bucket, &number) < 0 || !(number > 0 && number < LEAST_UNITLESS_BUCKET))
        return STATUS_OK;
    return fail(STATUS_USAGE,
                "--bucket=%s: so small a size needs its unit: write %sM for PyTorch's MB, or %sB for bytes", bucket,
                bucket, bucket);
}

enum status spelling_rewrite(struct option_values *values)
{
    enum status status = check_bucket(given_text(values, "bucket"));
    for (size_t i = 0; status >= 0 && i < countof(rules); i++) {
        struct text plain = {};
        char *value = nullptr;
        TRY(memory_string(&value, given_text(values, rules[i].key)));
        if (value != nullptr && rules[i].rewrite(value, rules[i].words, &plain)) {
            option_unset(values, rules[i].key);
            status = plain.failed ? text_check(&plain) : option_set(values, rules[i].key, text_string(&plain));
        }
        text_release(&plain);
        free(value);
    }
    return status;
}

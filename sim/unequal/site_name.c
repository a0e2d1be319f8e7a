/* site_name.c - see site_name.h. */
#include "sim/unequal/site_name.h"

#include <stdlib.h>
#include <string.h>
#include <utf8proc.h>

#include "base/names.h"

static bool is_digit(char c)
{
    return c >= '0' && c <= '9';
}

/* Return the bytes of the separator at `at`, or 0. */
static size_t separator_length(const char *at)
{
    if (name_blanks(at) > 0)
        return name_blanks(at);
    utf8proc_int32_t point = 0;
    const utf8proc_ssize_t length = utf8proc_iterate((const utf8proc_uint8_t *)at, -1, &point);
    if (length <= 0)
        return 0;
    const utf8proc_category_t category = utf8proc_category(point);
    const bool separates = category == UTF8PROC_CATEGORY_ZS || category == UTF8PROC_CATEGORY_PD || point == '_';
    return separates ? (size_t)length : 0;
}

void site_key(const char *name, char key[static SITE_KEY_BYTES])
{
    char *folded = (char *)utf8proc_NFKC_Casefold((const utf8proc_uint8_t *)name);
    size_t length = 0;
    bool after_separator = false;
    for (const char *at = folded != nullptr ? folded : name; *at != '\0' && length + 2 < SITE_KEY_BYTES;) {
        const size_t separator = separator_length(at);
        if (separator > 0) {
            after_separator = true;
            at += separator;
            continue;
        }
        const bool beside_digit = is_digit(*at) || (length > 0 && is_digit(key[length - 1]));
        if (after_separator && beside_digit)
            key[length++] = '-';
        key[length++] = name_lower(*at++);
        after_separator = false;
    }
    key[length] = '\0';
    free(folded);
}

bool site_names_are_same(const char *name, const char *other)
{
    char key[SITE_KEY_BYTES], other_key[SITE_KEY_BYTES];
    site_key(name, key);
    site_key(other, other_key);
    return strcmp(key, other_key) == 0;
}

bool site_keys_resemble(const char *key, const char *other)
{
    return name_same(key, other);
}

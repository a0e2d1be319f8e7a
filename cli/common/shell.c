/* shell.c - see shell.h. */
#include "cli/common/shell.h"

void shell_add_option(struct text *text, const char *key, const char *value)
{
    text_addf(text, " --%s=", key);
    text_add_shell_word(text, value);
}

void shell_add_given(const struct option_values *options, const char *const *keys, struct text *text)
{
    for (; *keys != nullptr; keys++)
        if (option_given(options, *keys))
            shell_add_option(text, *keys, option_text(options, *keys));
}

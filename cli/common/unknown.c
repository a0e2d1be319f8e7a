/* unknown.c - see unknown.h. */
#include "cli/common/unknown.h"

#include <stdio.h>
#include <string.h>

#include "algos/method.h"
#include "algos/spec.h"
#include "base/names.h"

/* Return a method that has this option, or NULL. One that the command line names comes first. */
static const struct method *method_with(const char *key, int argc, char **argv)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    const struct method *first = nullptr;
    for (size_t m = 0; m < count; m++) {
        if (methods[m]->options == nullptr || option_find(methods[m]->options, key) == nullptr)
            continue;
        for (int i = 1; i < argc; i++) {
            const char *equals = strchr(argv[i], '=');
            if (name_begins(equals != nullptr ? equals + 1 : argv[i], methods[m]->name))
                return methods[m];
        }
        if (first == nullptr)
            first = methods[m];
    }
    return first;
}

/* A method's options belong in its spec. */
static enum status check_misplaced(const struct option *table, const char *text, int argc, char **argv)
{
    char key[48];
    if (strncmp(text, "--", 2) != 0 || option_find(table, "allreduce") == nullptr)
        return STATUS_OK;
    const char *equals = strchr(text, '=');
    (void)snprintf(key, sizeof key, "%.*s", (int)strcspn(text + 2, "="), text + 2);
    const struct method *method = option_find_typed(table, key) == nullptr ? method_with(key, argc, argv) : nullptr;
    if (method == nullptr)
        return STATUS_OK;
    return fail(STATUS_USAGE, "--%s is an option of a method: write it like --allreduce=%s:%s=%s", key, method->name,
                key, equals != nullptr ? equals + 1 : "VALUE");
}

static unknown_owners_fn *add_owners;

void unknown_set_owners(unknown_owners_fn *add)
{
    add_owners = add;
}

/* An option of another command is no typing error, so it gets no correction. */
static enum status check_known(const struct option *table, const char *text)
{
    char key[64];
    struct text owners = {};
    if (strncmp(text, "--", 2) != 0)
        return STATUS_OK;
    (void)snprintf(key, sizeof key, "%.*s", (int)strcspn(text + 2, "="), text + 2);
    if (option_find_typed(table, key) != nullptr)
        return STATUS_OK;
    if (add_owners != nullptr)
        add_owners(key, &owners);
    if (owners.length == 0)
        return option_unknown(table, "--", text + 2);
    (void)fail(STATUS_USAGE, "unknown option --%s: it belongs to chorale %s: leave it out", key, text_string(&owners));
    text_release(&owners);
    return STATUS_USAGE;
}

/* Without --, chorale run takes the options of its command for its own. */
static enum status check_separated(const struct option *table, const char *text, int argc, char **argv)
{
    char key[64];
    const bool starts_command = option_find(table, "label") != nullptr;
    if (!starts_command || text[0] != '-' || text[1] == '\0')
        return STATUS_OK;
    for (int i = 1; i < argc; i++)
        if (strcmp(argv[i], "--") == 0)
            return STATUS_OK;
    (void)snprintf(key, sizeof key, "%.*s", (int)strcspn(text + 2, "="), text + 2);
    const struct option *own = text[1] == '-' ? option_find_typed(table, key) : option_find_letter(table, text[1]);
    if (own != nullptr)
        return STATUS_OK;
    return fail(STATUS_USAGE, "unknown option %s: put -- before the command that takes it", text);
}

static enum status check_word(const struct option *table, const char *word, int argc, char **argv)
{
    TRY(check_misplaced(table, word, argc, argv));
    TRY(check_separated(table, word, argc, argv));
    return check_known(table, word);
}

void unknown_options(const struct option *table, int *argc, char **argv, struct text *faults)
{
    int kept = 1;
    bool ended = false;
    for (int i = 1; i < *argc; i++) {
        ended = ended || strcmp(argv[i], "--") == 0;
        if (ended || check_word(table, argv[i], *argc, argv) == STATUS_OK)
            argv[kept++] = argv[i];
        else
            text_addf(faults, "%s%s", faults->length > 0 ? "; " : "", status_message());
    }
    *argc = kept;
}

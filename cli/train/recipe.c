/* recipe.c - see recipe.h. */
#define _GNU_SOURCE /* memfd_create */
#include "cli/train/recipe.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/file.h"
#include "base/lines.h"
#include "base/memory.h"
#include "base/names.h"

constexpr size_t RECIPE_MOST = (size_t)1 << 20;

struct recipe {
    const char *path;
    const struct recipe_instead *instead;
    size_t count;
    struct option_values *values;
    bool *given;   /* per option: true if the command line sets it */
    size_t *where; /* per option: the recipe line that sets it, or 0 */
};

/* Split a line in place, dropping comments and surrounding blanks. Returns false for an empty line. */
static bool split_line(char *line, char **key, char **value)
{
    static const char white[] = " \t\r";
    for (char *at = line; *at != '\0'; at++)
        if (*at == '#' && (at == line || strchr(white, at[-1]) != nullptr))
            *at = '\0';
    *key = name_trim(line);
    if (**key == '\0')
        return false;
    *key += strncmp(*key, "--", 2) == 0 ? 2 : 0;
    *value = strpbrk(*key, "=:");
    if (*value == nullptr)
        return true;
    *(*value)++ = '\0';
    *key = name_trim(*key);
    *value = name_unquote(*value);
    return true;
}

/* Return true if the command line sets this option, or one that replaces it (as --epochs replaces --steps). */
static bool is_given(const struct recipe *recipe, const char *key, size_t index)
{
    bool given = recipe->given[index];
    for (size_t k = 0; k < recipe->count; k++) {
        const struct recipe_instead *pair = &recipe->instead[k];
        const char *other = strcmp(pair->one, key) == 0     ? pair->other
                            : strcmp(pair->other, key) == 0 ? pair->one
                                                            : nullptr;
        const struct option *option = other != nullptr ? option_find(recipe->values->table, other) : nullptr;
        given = given || (option != nullptr && recipe->given[option - recipe->values->table]);
    }
    return given;
}

static enum status apply_line(const struct recipe *recipe, size_t line, const char *key, const char *value)
{
    const struct option *option = option_find_typed(recipe->values->table, key);
    const bool known = option != nullptr;
    if (value == nullptr && !(known && option->type == OPTION_FLAG))
        return fail(STATUS_USAGE, "%s:%zu: %s: expected key=value", recipe->path, line, key);
    key = known ? option->key : key;
    const size_t index = known ? (size_t)(option - recipe->values->table) : 0;
    if (known && strcmp(key, "recipe") == 0)
        return fail(STATUS_USAGE, "%s:%zu: recipe: recipes cannot be nested", recipe->path, line);
    if (known && recipe->where[index] > 0)
        return fail(STATUS_USAGE, "%s:%zu: %s: already set in line %zu", recipe->path, line, key, recipe->where[index]);
    if (known) {
        recipe->where[index] = line;
        if (is_given(recipe, key, index))
            return STATUS_OK;
    }
    const enum status status = option_set(recipe->values, key, value != nullptr ? value : "1");
    return status < 0 ? fail(status, "%s:%zu: %s", recipe->path, line, status_message()) : status;
}

static enum status apply_lines(const struct recipe *recipe, char *text)
{
    char *next = text, *key, *value;
    lines_mend_ends(text);
    bool is_empty = true;
    for (size_t line = 1; next != nullptr; line++) {
        char *start = next, *end = strchr(next, '\n');
        next = end != nullptr ? end + 1 : nullptr;
        if (end != nullptr)
            *end = '\0';
        if (!split_line(start, &key, &value))
            continue;
        is_empty = false;
        TRY(apply_line(recipe, line, key, value));
    }
    if (is_empty)
        return fail(STATUS_USAGE, "--recipe=%s: the file sets no option: check its contents, or remove --recipe",
                    recipe->path);
    return STATUS_OK;
}

/* Copy the recipe to an in-memory file if the workers cannot read it from `path`. A pipe can be read only once, and
 * paths under /dev and /proc differ between processes. */
static enum status copy_for_workers(const char *path, const char *text, size_t length, struct text *argument)
{
    if (file_is_plain(path) && strncmp(path, "/dev/", 5) != 0 && strncmp(path, "/proc/", 6) != 0)
        return STATUS_OK;
    const int copy = memfd_create("recipe", 0); /* stays open so that the workers inherit it */
    if (copy < 0)
        return fail(STATUS_IO, "--recipe=%s: cannot copy it for the workers: %s", path, strerror(errno));
    text_addf(argument, "--recipe=/proc/self/fd/%d", copy);
    TRY(text_check(argument));
    return file_write_atomic(strchr(text_string(argument), '/'), text, length);
}

enum status recipe_read(const char *path, const struct recipe_instead *instead, size_t count,
                        struct option_values *values, struct text *argument)
{
    struct recipe recipe = {.path = path, .instead = instead, .count = count, .values = values};
    char *text = nullptr;
    size_t length = 0;
    enum status status = file_read(path, RECIPE_MOST, &text, &length);
    if (status < 0)
        TRY_TO(done, fail(status, "--recipe=%s: %s; pass a file of options, such as those in experiments/recipes", path,
                          status_message()));
    TRY_TO(done, NEW(recipe.given, values->count));
    TRY_TO(done, NEW(recipe.where, values->count));
    for (size_t k = 0; k < values->count; k++)
        recipe.given[k] = values->text[k] != nullptr;
    if (strlen(text) != length)
        TRY_TO(done,
               fail(STATUS_USAGE,
                    "%s: a recipe must be UTF-8 text, but this file has NUL bytes (UTF-16 without a byte order mark?)",
                    path));
    if (argument != nullptr)
        TRY_TO(done, copy_for_workers(path, text, length, argument));
    TRY_TO(done, apply_lines(&recipe, text));
done:
    free(recipe.given);
    free(recipe.where);
    free(text);
    return status;
}

/* recipe.h - a recipe is a text file with one `key=value` option per line, without the leading dashes.
 *
 * `#` starts a comment. A flag is written as `deterministic=1`. `key: value`, `--key=value`, quotes around
 * the value and a flag without a value are accepted too. */
#ifndef CHORALE_CLI_RECIPE_H
#define CHORALE_CLI_RECIPE_H

#include <stddef.h>

#include "base/option.h"
#include "base/status.h"
#include "base/text.h"

/* Two alternative options, such as steps and epochs. If the command line sets one of them, both are ignored in the
 * recipe. */
struct recipe_instead {
    const char *one, *other;
};

/* Read the recipe at `path` into `values`. Options from the command line keep their values. An unknown or repeated key,
 * a nested recipe, an invalid value or a file without any option fails with STATUS_USAGE.
 *
 * Workers cannot reread a pipe, so a piped recipe is copied to a file. `argument` then receives the option
 * "--recipe=PATH" for the workers. For a regular file, `argument` stays empty. `argument` may be NULL. */
enum status recipe_read(const char *path, const struct recipe_instead *instead, size_t count,
                        struct option_values *values, struct text *argument);

#endif

/* option.h - option tables, which drive parsing, validation, --help and the manual.
 *
 * The same tables serve command lines (--key=value, --key value, -k value) and algorithm specs (key=value).
 * A table is an array that ends with a row whose key is NULL.
 */
#ifndef CHORALE_BASE_OPTION_H
#define CHORALE_BASE_OPTION_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "base/text.h"

enum option_type {
    OPTION_FLAG,    /* boolean: --key on the command line, key=0 or key=1 in an algorithm's options */
    OPTION_INT,     /* whole number in [min, max] */
    OPTION_SIZE,    /* bytes, with an optional K, M or G */
    OPTION_REAL,    /* number in [min, max] */
    OPTION_SECONDS, /* number of seconds in [min, max] */
    OPTION_CHOICE,  /* one of `choices` */
    OPTION_STRING,  /* any text, even an empty one */
    OPTION_SPEC,    /* algorithm spec; the caller parses it */
    OPTION_GRAPH,   /* gossip graph, with options as in a spec; the caller parses it */
    OPTION_FILE     /* path; the caller reads the file */
};

struct option {
    const char *key; /* "segment" for --segment */
    char letter;     /* 'n' for -n; 0 = no short form */
    bool repeats;    /* repeated values are joined with spaces instead of replacing each other */
    /* If a command line repeats any other option, the last value counts, except for these two kinds: */
    bool is_list;   /* the values are joined with commas; an empty one discards those before it */
    bool is_single; /* different values are an error, because the user probably expects a result for each */
    bool is_hidden; /* Only stored runs need the option, so no help, listing or suggestion names it. */
    enum option_type type;
    const char *default_text; /* NULL = no default */
    const char *bare;         /* value implied by a plain --key; NULL = the user must supply a value */
    const char *unit;         /* "steps", "images", ...; may be NULL */
    const char *choices;      /* for OPTION_CHOICE: "auto|shm|tcp" */
    double min, max;          /* both 0 = unbounded */
    /* On a command line, a size between 0 and the first, or a time above the second, needs a unit. 0 = no such limit. */
    double unitless_least, unitless_most;
    const char *help;
    const char *group; /* heading in --help; NULL = "basics" */
};

/* Parsed values, one for each row of the table. Release with option_values_release(). */
struct option_values {
    const struct option *table;
    size_t count;
    char **text;           /* text[i] is NULL if option i was not set */
    struct option *joined; /* table allocated by option_values_join(), if any; freed with the values */
};

/* A NULL-terminated list of tables. */
#define OPTION_TABLES(...) ((const struct option *const[]){__VA_ARGS__, nullptr})

/* Initialise `values` with every option unset. `table` must outlive `values`. */
enum status option_values_init(struct option_values *values, const struct option *table);
/* Like option_values_init(), for the concatenation of OPTION_TABLES(a, b, ...). The rows are copied. */
enum status option_values_join(struct option_values *values, const struct option *const *tables);
/* Copy the option values. The table is not copied, so from->table must outlive `to`. */
enum status option_values_copy(struct option_values *to, const struct option_values *from);
void option_values_release(struct option_values *values);

/* Return the row with this key, or NULL. */
const struct option *option_find(const struct option *table, const char *key);
/* Return the row that a key on a command line means, or NULL. The key may be spelt in another way, or be a synonym. */
const struct option *option_find_typed(const struct option *table, const char *key);
/* Return the row with this short form, or NULL. */
const struct option *option_find_letter(const struct option *table, char letter);
/* Return the other key by which a command line can name this row of the table, or NULL. */
const char *option_synonym(const struct option *table, const struct option *option);
/* Return the name that help and messages give to a key of a command line. Stored files and JSON keep the key. */
const char *option_shown(const char *key);
/* Return the index of `word` in "a|b|c", or -1. */
int choice_index(const char *choices, const char *word);

/* Validate a value and store its canonical spelling (64M for 65536K, 0.1 for 0.10).
 * An unknown key or an invalid value returns STATUS_USAGE. */
enum status option_set(struct option_values *values, const char *key, const char *text);
bool option_given(const struct option_values *values, const char *key);
void option_unset(struct option_values *values, const char *key);

/* The getters assert that the key exists and has the right type.
 * An unset option without a default reads as 0, NULL or false. */
long long option_int(const struct option_values *values, const char *key);
size_t option_size(const struct option_values *values, const char *key);
double option_real(const struct option_values *values, const char *key); /* OPTION_REAL or OPTION_SECONDS */
bool option_flag(const struct option_values *values, const char *key);
const char *option_text(const struct option_values *values, const char *key); /* works for every type */

/* Parse argv[1..]. The forms are "--key=value", "--key value", "-n 4" and "-n4"; "--" ends the options.
 * A value that looks like an option needs the first form (--key=-n).
 * Positional arguments are stored in `rest`, a zeroed array of argc pointers. Pass NULL to reject them. */
enum status option_parse(struct option_values *values, int argc, char **argv, char **rest);
/* Return STATUS_USAGE for an argument that the table lacks, with a correction if `name` looks misspelt. */
enum status option_unknown(const struct option *table, const char *dashes, const char *name);

/* Return TOPIC if argv has --help=TOPIC, "basics" if it has --help or -h, and otherwise NULL. */
const char *option_help_topic(int argc, char **argv);
/* Append the help for one group of options, or for "all". `topic` is the first word of the group's name. A final line
 * lists the remaining groups. An unknown topic returns STATUS_USAGE. */
enum status option_help(const struct option *table, const char *topic, struct text *text);
/* Append `words`, wrapped at 100 columns. Continuation lines are indented by `indent` spaces. */
void option_wrap(struct text *text, size_t indent, const char *words);
const char *option_group(const struct option *option);
const char *option_type_name(const struct option *option); /* "flag", "int", "size", ... */

/* Append the options that differ from their defaults as "key=value key=value", sorted by key. */
void option_describe(const struct option_values *values, struct text *text);

/* Return STATUS_INTERNAL if the table has a duplicate key or letter, or an invalid default. */
enum status option_table_check(const struct option *table);

#endif

/* correction.c - see correction.h. */
#include "cli/common/correction.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "cli/common/foreign.h"

enum { NAME_BYTES = 64 };

/* ---- the words ---- */

/* Append a word that consists of two parts. */
static enum status add_word(struct correction *correction, const char *start, const char *end)
{
    struct text word = {0};
    text_addf(&word, "%s%s", start, end);
    enum status status = text_check(&word);
    if (status == STATUS_OK)
        status = memory_string(&correction->word[correction->count++], text_string(&word));
    text_release(&word);
    return status;
}

void correction_release(struct correction *correction)
{
    for (int i = 0; i < correction->count; i++)
        free(correction->word[i]);
    free(correction->word);
    *correction = (struct correction){0};
}

/* Return the row of the option that a word names, as in --batch=8 or -n4, or NULL. */
static const struct option *option_of(const struct option *table, const char *word)
{
    char key[NAME_BYTES];
    if (word[0] != '-' || word[1] == '\0')
        return NULL;
    if (word[1] != '-')
        return option_find_letter(table, word[1]);
    (void)snprintf(key, sizeof key, "%.*s", (int)strcspn(word + 2, "="), word + 2);
    return option_find_typed(table, key);
}

/* ---- the typed line ---- */

struct line {
    const struct option *table;
    int argc; /* the words before a "--" */
    char **argv;
    struct foreign_meaning *meaning; /* for each word */
};

/* Return the value of the option at `index`, or NULL if the line ends first. */
static const char *value_at(const struct line *line, int index)
{
    if (line->meaning[index].value != NULL)
        return line->meaning[index].value;
    return index + 1 < line->argc ? line->argv[index + 1] : NULL;
}

/* Return the positive whole number that the option at `index` has, or 0. */
static long long count_at(const struct line *line, int index)
{
    long long count = 0;
    const char *value = index > 0 ? value_at(line, index) : NULL;
    return value != NULL && parse_int(value, &count) == STATUS_OK && count > 0 ? count : 0;
}

/* Return the row that the word at `index` means, whether or not it is spelt correctly. */
static const struct option *meant_at(const struct line *line, int index)
{
    const struct foreign_meaning *meaning = &line->meaning[index];
    return option_of(line->table, meaning->option[0] != '\0' ? meaning->option : line->argv[index]);
}

/* Return the index of the last word that means this option, or 0. The word at `except` does not count. */
static int find_option(const struct line *line, const struct option *option, int except)
{
    for (int i = line->argc - 1; option != NULL && i > 0; i--)
        if (i != except && meant_at(line, i) == option)
            return i;
    return 0;
}

static int find_role(const struct line *line, enum foreign_role role)
{
    for (int i = line->argc - 1; i > 0; i--)
        if (line->meaning[i].role == role)
            return i;
    return 0;
}

/* ---- node layouts ---- */

/* Launchers state a layout with two options, which together become --nodes=NODESxWORKERS. */
struct split_layout {
    int per_node_index; /* 0 if the line has no such layout */
    int nodes_index;    /* 0 if the number of nodes follows from -n */
    long long nodes, per_node;
};

static enum status find_layout(const struct line *line, struct split_layout *layout)
{
    const struct option *nodes_option = option_find(line->table, "nodes");
    const int per_node_index = find_role(line, FOREIGN_PER_NODE);
    const int own_index = find_option(line, nodes_option, 0);
    const int nodes_index = own_index > 0 ? own_index : find_role(line, FOREIGN_NODE_COUNT);
    const long long per_node = count_at(line, per_node_index);
    *layout = (struct split_layout){0};
    if (nodes_option == NULL || per_node == 0)
        return STATUS_OK;
    const int workers_index = find_option(line, option_find(line->table, "workers"), per_node_index);
    const long long nodes = nodes_index > 0 ? count_at(line, nodes_index) : count_at(line, workers_index) / per_node;
    if (nodes > 0)
        *layout = (struct split_layout){per_node_index, nodes_index, nodes, per_node};
    else if (nodes_index > 0)
        return fail(STATUS_USAGE, "the node layout is given twice");
    return STATUS_OK;
}

static enum status add_layout(const struct split_layout *layout, struct correction *correction)
{
    char value[NAME_BYTES];
    (void)snprintf(value, sizeof value, "%lldx%lld", layout->nodes, layout->per_node);
    return add_word(correction, "--nodes=", value);
}

/* ---- replacing ---- */

/* Append the replacement of the option at *index, and advance *index to the last word that it replaces. */
static enum status add_replacement(const struct line *line, int *index, struct correction *correction)
{
    const struct foreign_meaning *meaning = &line->meaning[*index];
    const struct option *option = meant_at(line, *index);
    if (option == NULL || (!option->repeats && find_option(line, option, *index) > 0))
        return fail(STATUS_USAGE, "%s cannot be replaced", line->argv[*index]);
    const char *value = meaning->value;
    if (value == NULL && meaning->role == FOREIGN_MEGABYTES) {
        value = value_at(line, *index);
        *index += value != NULL;
    }
    if (value == NULL)
        return add_word(correction, meaning->option, "");
    const bool is_letter = meaning->option[1] != '-';
    if (is_letter) {
        TRY(add_word(correction, meaning->option, ""));
        return add_word(correction, value, "");
    }
    struct text ending = {0};
    text_addf(&ending, "=%s%s", value, meaning->role == FOREIGN_MEGABYTES ? "M" : "");
    const enum status status =
        ending.failed ? text_check(&ending) : add_word(correction, meaning->option, text_string(&ending));
    text_release(&ending);
    return status;
}

static enum status add_options(const struct line *line, struct correction *correction)
{
    struct split_layout layout;
    TRY(find_layout(line, &layout));
    for (int i = 1; i < line->argc; i++) {
        if (i == layout.per_node_index)
            TRY(add_layout(&layout, correction));
        if (i == layout.per_node_index || i == layout.nodes_index)
            i += line->meaning[i].value == NULL; /* skip a value in the next word */
        else if (line->meaning[i].option[0] != '\0')
            TRY(add_replacement(line, &i, correction));
        else
            TRY(add_word(correction, line->argv[i], ""));
    }
    return STATUS_OK;
}

enum status correction_make(const struct option *table, int argc, char **argv, struct correction *correction)
{
    struct line line = {.table = table, .argc = 1, .argv = argv};
    enum status status;
    *correction = (struct correction){0};
    while (line.argc < argc && strcmp(argv[line.argc], "--") != 0)
        line.argc++;
    TRY(NEW(correction->word, 2 * (size_t)argc + 1)); /* A word can become two, as in -n 4. */
    TRY(NEW(line.meaning, (size_t)line.argc));
    for (int i = 1; i < line.argc; i++)
        line.meaning[i] = foreign_meaning(table, argc, argv, i);
    TRY_TO(done, add_word(correction, argv[0], ""));
    TRY_TO(done, add_options(&line, correction));
    for (int i = line.argc; i < argc; i++)
        TRY_TO(done, add_word(correction, argv[i], ""));
done:
    free(line.meaning);
    return status;
}

/* ---- the proposal ---- */

static struct {
    const char *program, *command;
    struct text text;
} proposal;

void correction_set_command(const char *program, const char *command)
{
    proposal.program = program;
    proposal.command = command;
}

/* An error is one line, so it cannot quote a line break. */
static bool is_printable(const char *text)
{
    for (; *text != '\0'; text++)
        if ((unsigned char)*text < ' ' || *text == '\x7f')
            return false;
    return true;
}

void correction_propose(const struct correction *correction)
{
    struct text *text = &proposal.text;
    if (proposal.command == NULL || text->length > 0)
        return;
    text_add(text, "; corrected command: ");
    text_add_shell_word(text, proposal.program);
    text_addf(text, " %s", proposal.command);
    const bool has_subcommand = strcmp(correction->word[0], proposal.command) != 0;
    for (int i = has_subcommand ? 0 : 1; i < correction->count; i++) {
        text_add(text, correction->word[i][0] != '\0' ? " " : " ''");
        text_add_shell_word(text, correction->word[i]);
    }
    if (text->failed || !is_printable(text_string(text)))
        text_release(text);
}

const char *correction_text(void)
{
    return text_string(&proposal.text);
}

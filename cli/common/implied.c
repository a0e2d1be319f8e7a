/* implied.c - see implied.h. */
#include "cli/common/implied.h"

#include <stdio.h>
#include <string.h>

#include "algos/layout.h"
#include "algos/spec.h"
#include "comm/bootstrap/job.h"
#include "comm/plugins/plugins.h"

/* ---- a bare method ---- */

static const char *word_before(char **argv, const char *word)
{
    while (argv[1] != word)
        argv++;
    return argv[0];
}

/* An optional value needs an equals sign, so the word in "--resume ring" may be meant as a folder. */
static enum status check_position(const struct option *table, char **argv, const char *word)
{
    const char *before = word_before(argv, word);
    if (strcmp(before, "--") == 0)
        return fail(STATUS_USAGE, "unexpected word \"%s\": this command takes nothing after --", word);
    const struct option *option = strncmp(before, "--", 2) == 0 ? option_find_typed(table, before + 2) : nullptr;
    if (option != nullptr && option->bare != nullptr)
        return fail(STATUS_USAGE, "unexpected word \"%s\": write %s=%s if it is the value of that option", word, before,
                    word);
    return STATUS_OK;
}

static enum status check_not_script(const char *word)
{
    const char *ending = strrchr(word, '.');
    const bool is_script = ending != nullptr && strcmp(ending, ".py") == 0 && strchr(word, '=') == nullptr;
    if (!is_script)
        return STATUS_OK;
    return fail(STATUS_USAGE,
                "unexpected word \"%s\": leave it out, or start a PyTorch script like torchrun -m chorale.launch "
                "--allreduce=ring train.py",
                word);
}

static enum status check_methods(const char *text)
{
    struct spec *specs = nullptr;
    size_t count = 0;
    const enum status status = spec_list_parse(text, &specs, &count);
    if (status < 0)
        return fail_context(status, "\"%s\" follows no option, so it is read as --allreduce", text);
    spec_list_release(specs, count);
    return STATUS_OK;
}

enum status implied_method(struct option_values *values, char **argv, char **words)
{
    struct text methods = {};
    if (words[0] == nullptr)
        return STATUS_OK;
    for (char **word = words; *word != nullptr; word++) {
        TRY(check_position(values->table, argv, *word));
        TRY(check_not_script(*word));
    }
    if (option_given(values, "allreduce"))
        return fail(
            STATUS_USAGE,
            "unexpected word \"%s\": --allreduce is given too: name all methods in one place, separated by commas",
            words[0]);
    enum status status;
    for (char **word = words; *word != nullptr; word++) {
        text_add(&methods, word != words ? " " : "");
        TRY_TO(done, plugins_resolve(*word, &methods));
    }
    TRY_TO(done, check_methods(text_string(&methods)));
    TRY_TO(done, option_set(values, "allreduce", text_string(&methods)));
done:
    text_release(&methods);
    return status;
}

/* ---- the worker count ---- */

static bool has_option(const struct option_values *values, const char *key)
{
    return option_find(values->table, key) != nullptr;
}

/* In a batch job of several tasks, only -n may start local workers, so that a forgotten srun stays an error. */
static bool lacks_launcher(const struct option_values *values)
{
    const bool simulates = has_option(values, "profile") && option_given(values, "platform");
    const bool starts_workers = has_option(values, "transport") && !simulates;
    return starts_workers && !job_is_worker() && job_check_alone() < 0;
}

enum status implied_workers(struct option_values *values)
{
    static char count[16];
    struct layout layout;
    const struct option *option = option_find(values->table, "workers");
    const char *nodes = has_option(values, "nodes") ? option_text(values, "nodes") : nullptr;
    if (option == nullptr || nodes == nullptr || option_given(values, "workers") || lacks_launcher(values))
        return STATUS_OK;
    if (layout_parse(nodes, 0, &layout) < 0)
        return STATUS_OK;
    const int workers = layout.workers;
    layout_release(&layout);
    if (option->max > 0 && workers > option->max)
        return fail(STATUS_USAGE, "--nodes=%s has %d workers, but the limit is %d: use fewer", nodes, workers,
                    (int)option->max);
    (void)snprintf(count, sizeof count, "%d", workers);
    values->joined[option - values->table].default_text = count;
    return STATUS_OK;
}

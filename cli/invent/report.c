/* report.c - see report.h.
 *
 * Scripts rely on these fields of the JSON:
 *
 *   allreduce, time_us     the winner, and its time in chorale sim allreduce
 *   gain                   the best built-in algorithm's time divided by the winner's, minus 1
 *   shape, reason          the kind of trees that won, or else why a built-in algorithm won
 *   bound_us, bound_link   the lower bound, and the link that sets it
 *   candidates             the best built-in algorithms and the trees that beat them, with time_us and measured_us
 *   other_segment          null, or the allreduce, segment and time_us of a faster --segment for a built-in winner
 *   other_placement        null, or the first_node with which a built-in algorithm is about as fast as the trees */
#include "cli/invent/report.h"

#include <math.h>

#include "algos/plan/traffic.h"
#include "base/file.h"
#include "cli/common/predictions.h"
#include "cli/common/program.h"
#include "cli/common/shell.h"

constexpr double TIE = 0.999; /* A time must be below this multiple of another to beat it. */

struct report {
    const struct option_values *options;
    const struct invent_request *request;
    const struct invention *invention;
    const struct finalist *chosen;
    size_t bytes;
    struct trust trust;
    bool trees_won;
    bool retunes; /* The catalogue has won, and another segment size makes it faster still. */
};

static bool is_measured(const struct finalist *finalist)
{
    return !isnan(finalist->measured_s);
}

static double deciding_s(const struct finalist *finalist)
{
    return is_measured(finalist) ? finalist->measured_s : finalist->time_s;
}

/* Trees have to beat this one. Without measurements, it may have another segment size than the finalists. */
static const struct finalist *best_of_catalogue(const struct invention *invention)
{
    const struct finalist *best = invention->finalist;
    for (const struct finalist *one = invention->finalist; one < invention->finalist + invention->known; one++)
        if (deciding_s(one) < deciding_s(best))
            best = one;
    const bool tuning_gains = !is_measured(best) && invention->tuned.time_s < TIE * best->time_s;
    return tuning_gains ? &invention->tuned : best;
}

/* Return the share by which the chosen finalist is faster than the catalogue's best. */
static double gain_of(const struct report *report)
{
    return report->trees_won ? deciding_s(best_of_catalogue(report->invention)) / deciding_s(report->chosen) - 1 : 0;
}

static void add_launch_command(const struct finalist *finalist, struct text *text)
{
    text_add(text, "torchrun ... -m chorale.launch");
    shell_add_option(text, "allreduce", finalist->spec);
    text_add(text, " train.py");
}

/* ---- JSON ---- */

static json_t *finalist_json(const struct finalist *finalist)
{
    return JSON_EXTEND(json_object(), {"allreduce", json_name(finalist->spec)},
                       {"segment", json_count(finalist->segment)}, {"time_us", json_number(finalist->time_s * 1e6)},
                       {"measured_us", json_number(finalist->measured_s * 1e6)}, {"shape", json_name(finalist->shape)});
}

static json_t *placement_json(const struct invention *invention)
{
    if (invention->moved_node == 0)
        return json_null();
    return JSON_EXTEND(finalist_json(&invention->moved), {"first_node", json_integer(invention->moved_node)});
}

static json_t *report_json(const struct report *report)
{
    const struct invention *invention = report->invention;
    const struct sim_request *network = &report->request->network;
    json_t *candidates = json_array();
    for (int i = 0; i < invention->finalists; i++)
        json_array_append_new(candidates, finalist_json(&invention->finalist[i]));
    return JSON_EXTEND(
        finalist_json(report->chosen), {"reason", json_name(report->trees_won ? nullptr : invention->why_no_trees)},
        {"proved", json_true()}, {"bound_us", json_number(invention->bound.time_s * 1e6)},
        {"bound_link", json_name(invention->bound.link)}, {"platform", json_name(network->platform->name)},
        {"workers", json_integer(network->layout->workers)},
        {"nodes", json_name(option_text(report->options, "nodes"))}, {"bytes", json_count(report->bytes)},
        {"trust", trust_json(&report->trust)}, {"candidates", candidates},
        {"other_segment", report->retunes ? finalist_json(&invention->tuned) : json_null()},
        {"other_placement", placement_json(invention)}, {"gain", json_number(gain_of(report))});
}

/* ---- text ---- */

static void add_time(double seconds, struct text *text)
{
    text_add_real(text, seconds * 1e3, seconds < 10 ? 4 : 7);
    text_add(text, " ms");
}

static void add_verdict(const struct report *report, struct text *text)
{
    const struct finalist *rival = best_of_catalogue(report->invention);
    const char *kind = is_measured(report->chosen) ? "measured" : "simulated";
    if (!report->trees_won) {
        text_addf(text,
                  "A synthesized allreduce gains nothing: %s.\n"
                  "Use %s, which takes ",
                  report->invention->why_no_trees, report->chosen->spec);
        add_time(deciding_s(report->chosen), text);
        text_addf(text, " (%s). No file was written%s.\n", kind,
                  file_is_plain(report->request->path) ? ", and the old one is unchanged" : "");
        return;
    }
    text_addf(text,
              "A synthesized allreduce is %.0f %% faster than the best built-in algorithm: ", 100 * gain_of(report));
    add_time(deciding_s(report->chosen), text);
    text_add(text, " against ");
    add_time(deciding_s(rival), text);
    text_addf(text, " for %s", rival->spec);
    if (rival->segment != report->chosen->segment)
        text_addf(text, " with --segment=%zu", rival->segment);
    text_addf(text, " (%s).\n", kind);
}

static void add_commands(const struct report *report, const struct finalist *finalist, struct text *text)
{
    static const char *const layout[] = {"nodes", nullptr};
    text_add(text, "  in PyTorch:  ");
    add_launch_command(finalist, text);
    text_add(text, "\n  in chorale: ");
    shell_add_option(text, "allreduce", finalist->spec);
    text_addf(text, " --segment=%zu", finalist->segment);
    shell_add_given(report->options, layout, text);
    text_add(text, "\n");
}

/* The answer that needs no file comes first. */
static void add_answers(const struct report *report, struct text *text)
{
    const struct invention *invention = report->invention;
    if (invention->moved_node > 0) {
        text_addf(text, "\nThe simplest answer needs no file. Give node %d the first ranks, and this takes ",
                  invention->moved_node);
        add_time(invention->moved.time_s, text);
        text_add(text, " (simulated):\n");
        add_commands(report, &invention->moved, text);
    }
    if (report->trees_won)
        text_addf(
            text,
            "\nThe synthesized schedule is in %s, and its sums are proved correct. Every worker needs the file:\n",
            report->request->path);
    add_commands(report, report->chosen, text);
    if (report->retunes) {
        text_add(text, "Also measure another segment size, whose gain is less certain. It takes ");
        add_time(invention->tuned.time_s, text);
        text_add(text, " (simulated):\n  in chorale: ");
        shell_add_option(text, "allreduce", invention->tuned.spec);
        text_addf(text, " --segment=%zu\n", invention->tuned.segment);
    }
    if (!report->trees_won && report->request->network.layout->sites > 0) {
        text_add(text, "Real workers need their sites: set CHORALE_PLATFORM=");
        text_add_shell_word(text, option_text(report->options, "platform"));
        text_add(text, "\n");
    }
}

static void add_plan_command(const struct report *report, struct text *text)
{
    static const char *const kept[] = {"platform", "nodes", "segment", nullptr};
    text_add(text,
             "\nOn GPUs, this passes through host memory. To compare it with NCCL in a training, add your model to:\n"
             "  chorale plan");
    shell_add_given(report->options, kept, text);
    text_addf(text, " -n %d", report->request->network.layout->workers);
    shell_add_option(text, "allreduce", report->chosen->spec);
    text_add(text, "\n");
}

static void add_table(const struct report *report, struct text *text)
{
    const struct invention *invention = report->invention;
    const struct bound *bound = &invention->bound;
    text_addf(text, "\n  %14s %8s %14s  %-9s  %s\n", "simulated us", "/ bound", "measured us", "from", "allreduce");
    for (const struct finalist *one = invention->finalist; one < invention->finalist + invention->finalists; one++) {
        const bool is_invented = one->shape != nullptr;
        text_addf(text, "%c %14.2f %8.2f ", one == report->chosen ? '*' : ' ', one->time_s * 1e6,
                  one->time_s > 0 ? one->time_s / bound->time_s : 1);
        if (is_measured(one))
            text_addf(text, "%14.2f", one->measured_s * 1e6);
        else
            text_addf(text, "%14s", "-");
        text_addf(text, "  %-9s  %s\n", is_invented ? "invented" : "catalogue", is_invented ? one->shape : one->spec);
    }
    text_addf(text, "No allreduce takes less than %.2f us, a lower bound set by %s", bound->time_s * 1e6, bound->link);
    if (bound->site[0] != '\0')
        text_addf(text, " (%s)", bound->site);
    text_add(text, ".\n");
}

static void add_inputs(const struct report *report, struct text *text)
{
    const struct sim_request *network = &report->request->network;
    text_addf(text, "# Platform %s, %d workers, %zu bytes: ", network->platform->name, network->layout->workers,
              report->bytes);
    trust_describe(&report->trust, text);
    text_add(text, "\n");
    if (report->chosen->segment != DEFAULT_SEGMENT)
        text_add(text, "# chorale.launch chooses its own segment size, so its time may differ.\n");
}

enum status invent_print(const struct option_values *options, const struct invent_request *request,
                         const struct invention *invention, const struct finalist *chosen)
{
    const size_t bytes = request->count * sizeof(float);
    const bool trees_won = chosen->file.length > 0;
    const struct report report = {.options = options,
                                  .request = request,
                                  .invention = invention,
                                  .chosen = chosen,
                                  .bytes = bytes,
                                  .trust = trust_of(request->network.platform, nullptr, request->network.layout, bytes),
                                  .trees_won = trees_won,
                                  .retunes = !trees_won && invention->tuned.segment != chosen->segment};
    struct text text = {};
    if (option_flag(options, "json"))
        return program_print_json(report_json(&report));
    add_verdict(&report, &text);
    add_answers(&report, &text);
    add_plan_command(&report, &text);
    add_table(&report, &text);
    add_inputs(&report, &text);
    return program_print(&text);
}

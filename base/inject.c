/* inject.c - parses, checks and prints --inject, and computes its delays. */
#include "base/inject.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/names.h"
#include "base/rng.h"
#include "base/units.h"

constexpr double NOMINAL_DELAY = 10e-6;   /* seconds; a straggler's base latency if no delay is configured */
constexpr double NOMINAL_BANDWIDTH = 1e9; /* bytes per second */
constexpr double LONGEST_S = 3600.0;
constexpr double LATEST_S = 1e9;
constexpr double LARGEST_FACTOR = 1000.0;
constexpr int RANK_MOST = 65535;
#define STEP_MOST (1LL << 53)
#define KEYS "delay, jitter, bandwidth, node-bandwidth, straggler, vary, die, join, restart, report"
constexpr double USUAL_REPORT_S = 200e-6; /* about the time in which a message wakes a thread, there and back */

/* ---- parsing and printing ---- */

static const char *const kind_name[] = {"delay", "jitter", "bandwidth"};
static const char *const death_name[] = {"kill", "stop", "exit0"};
static const char *const event_name[] = {"die", "join"};
enum { KINDS = 3, DEATHS = 3 };

static enum status wrong(const char *entry, const char *wanted)
{
    return fail(STATUS_USAGE, "--inject: %.80s: %s", entry, wanted);
}

static enum status check_room(const char *entry, int used)
{
    if (used == INJECT_MOST)
        return fail(STATUS_USAGE, "--inject: %.80s: too many entries of this kind: use at most %d", entry, used);
    return STATUS_OK;
}

/* End `text` at the first `separator`, and return the rest. Returns NULL if there is no separator. */
static char *split(char *text, char separator)
{
    char *at = strchr(text, separator);
    if (at == nullptr)
        return nullptr;
    *at = '\0';
    return name_trim(at + 1);
}

static bool parse_count(const char *text, long long most, long long *value)
{
    double seconds; /* "20m" is more likely a time than 20 million. */
    return units_seconds(text, &seconds) != STATUS_USAGE && units_whole(text, value) == STATUS_OK && *value >= 0 &&
           *value <= most;
}

/* Parse and strip the optional "@FROM-TO" suffix of `value`. */
static enum status parse_link(const char *entry, char *value, struct inject_rule *rule)
{
    long long from = 0, to = 0;
    char *at = split(value, '@');
    rule->from = rule->to = INJECT_EVERY;
    if (at == nullptr)
        return STATUS_OK;
    const char *dash = split(at, '-');
    if (dash == nullptr || !parse_count(at, RANK_MOST, &from) || !parse_count(dash, RANK_MOST, &to) || from == to)
        return wrong(entry, "a link is @FROM-TO, as in delay=50us@0-1");
    rule->from = (int)from;
    rule->to = (int)to;
    return STATUS_OK;
}

static bool parse_time(const char *text, double *seconds)
{
    double number = 0;
    if (parse_real(text, &number) == STATUS_OK)
        *seconds = number > 0 && number < 1 ? NAN : number * 1e-6; /* A fraction is probably meant as seconds. */
    else if (parse_quantity(text, "s", seconds) != STATUS_OK)
        return false;
    return *seconds >= 0 && *seconds <= LONGEST_S;
}

static enum status parse_bandwidth(const char *entry, const char *value, double *bytes_per_s)
{
    const enum status status = parse_quantity(value, "B/s", bytes_per_s);
    if (status == STATUS_USAGE)
        return wrong(entry, status_message());
    if (status != STATUS_OK || !isfinite(*bytes_per_s) || *bytes_per_s < 1)
        return wrong(entry, "expected a bandwidth with its unit, as in 100MB/s or 1Gbit/s");
    return STATUS_OK;
}

static enum status parse_rule(const char *entry, enum inject_kind kind, char *value, struct inject *inject)
{
    struct inject_rule rule = {.kind = kind};
    TRY(check_room(entry, inject->rules));
    TRY(parse_link(entry, value, &rule));
    if (kind != INJECT_BANDWIDTH && !parse_time(value, &rule.value))
        return wrong(entry,
                     "expected 1 or more microseconds, or a time up to an hour with its unit, as in 50us or 2ms");
    if (kind == INJECT_BANDWIDTH)
        TRY(parse_bandwidth(entry, value, &rule.value));
    inject->rule[inject->rules++] = rule;
    return STATUS_OK;
}

static enum status parse_straggler(const char *entry, char *value, struct inject *inject)
{
    long long rank = 0;
    double factor = 0;
    const char *after = split(value, ':');
    if (after == nullptr || !parse_count(value, RANK_MOST, &rank) || units_number(after, &factor) != STATUS_OK ||
        factor < 1 || factor > LARGEST_FACTOR)
        return wrong(entry, "expected RANK:FACTOR with a factor from 1 to 1000, as in straggler=2:1.5");
    for (int i = 0; i < inject->stragglers; i++)
        if (inject->straggler[i].rank == rank)
            return wrong(entry, "this rank is named twice: use one straggler= entry per rank");
    TRY(check_room(entry, inject->stragglers));
    inject->straggler[inject->stragglers++] = (struct inject_straggler){(int)rank, factor};
    return STATUS_OK;
}

static enum status parse_vary(const char *entry, const char *value, struct inject *inject)
{
    if (units_number(value, &inject->vary) != STATUS_OK || inject->vary < 0 || inject->vary > LARGEST_FACTOR)
        return wrong(entry,
                     "expected a share from 0 to 1000, as in vary=0.2 for iterations that take up to 20 % longer");
    return STATUS_OK;
}

static bool parse_simulated_time(const char *text, double *seconds)
{
    return parse_quantity(text, "s", seconds) == STATUS_OK && *seconds >= 0 && *seconds <= LATEST_S;
}

static enum status add_event(const char *entry, struct inject_event event, struct inject *inject)
{
    TRY(check_room(entry, inject->events));
    int i = inject->events++;
    for (; i > 0 && inject->event[i - 1].time_s > event.time_s; i--)
        inject->event[i] = inject->event[i - 1];
    inject->event[i] = event;
    return STATUS_OK;
}

static enum status add_crash(const char *entry, int rank, uint64_t step, const char *mode, struct inject *inject)
{
    int how = 0;
    while (mode != nullptr && how < DEATHS && !name_same(mode, death_name[how]))
        how++;
    if (how == DEATHS)
        return wrong(entry, "the mode must be kill, stop or exit0");
    for (int i = 0; i < inject->crashes; i++)
        if (inject->crash[i].rank == rank)
            return wrong(entry, "this rank is named twice: use only one die=RANK@STEP per rank");
    TRY(check_room(entry, inject->crashes));
    inject->crash[inject->crashes++] = (struct inject_crash){rank, step, (enum inject_death)how};
    return STATUS_OK;
}

static enum status parse_death_or_join(const char *entry, bool joins, char *value, struct inject *inject)
{
    long long rank = 0, step = 0;
    double time_s = 0;
    const char *mode = split(value, ':');
    const char *when = split(value, '@');
    if (when != nullptr && parse_count(value, RANK_MOST, &rank)) {
        if (!joins && parse_count(when, STEP_MOST, &step))
            return add_crash(entry, (int)rank, (uint64_t)step, mode, inject);
        if (mode == nullptr && parse_simulated_time(when, &time_s))
            return add_event(entry, (struct inject_event){(int)rank, joins, time_s}, inject);
    }
    return wrong(entry, joins ? "expected RANK@TIME, as in join=3@40s"
                              : "expected RANK@STEP[:kill|stop|exit0] or RANK@TIME, as in die=1@100:stop or die=3@20s");
}

static enum status parse_restart(const char *entry, char *value, struct inject *inject)
{
    long long steps = 0;
    const char *after = split(value, ':');
    if (after == nullptr || !parse_simulated_time(value, &inject->restart_s) ||
        !parse_count(after, STEP_MOST, &steps) || steps == 0)
        return wrong(entry, "expected TIME:STEPS, as in restart=30s:100 with a checkpoint every 100 steps");
    inject->checkpoint_steps = (uint64_t)steps;
    return STATUS_OK;
}

static enum status parse_report(const char *entry, const char *value, struct inject *inject)
{
    if (!parse_time(value, &inject->report_s))
        return wrong(entry,
                     "expected 1 or more microseconds, or a time up to an hour with its unit, as in 50us or 2ms");
    inject->has_report = true;
    return STATUS_OK;
}

static enum status parse_entry(const char *entry, char *copy, struct inject *inject)
{
    char *value = split(copy, '=');
    if (value == nullptr)
        return wrong(entry, "an entry is KEY=VALUE: " KEYS);
    copy = name_trim(copy);
    for (int i = 0; i < KINDS; i++)
        if (name_same(copy, kind_name[i]))
            return parse_rule(entry, (enum inject_kind)i, value, inject);
    if (name_same(copy, "node-bandwidth"))
        return parse_bandwidth(entry, value, &inject->node_bandwidth);
    if (name_same(copy, "straggler"))
        return parse_straggler(entry, value, inject);
    if (name_same(copy, "vary"))
        return parse_vary(entry, value, inject);
    if (name_same(copy, "die") || name_same(copy, "join"))
        return parse_death_or_join(entry, name_same(copy, "join"), value, inject);
    if (name_same(copy, "restart"))
        return parse_restart(entry, value, inject);
    if (name_same(copy, "report"))
        return parse_report(entry, value, inject);
    if (name_same(copy, "drop"))
        return fail(
            STATUS_REFUSED,
            "--inject: %.80s: not supported, because a lost message deadlocks every algorithm: use delay= or die=",
            entry);
    return wrong(entry, "unknown key: use one of " KEYS);
}

static enum status check_events(const struct inject *inject)
{
    for (const struct inject_event *event = inject->event; event < inject->event + inject->events; event++) {
        bool alive = true;
        for (const struct inject_event *before = inject->event; before < event; before++)
            alive = before->rank == event->rank ? before->joins : alive;
        if (alive == event->joins)
            return fail(STATUS_USAGE, "--inject: %s=%d@%gs: the worker is %s at that time: add an earlier %s=%d@TIME",
                        event_name[alive], event->rank, event->time_s, alive ? "alive" : "dead", event_name[!alive],
                        event->rank);
    }
    return STATUS_OK;
}

enum status inject_parse(const char *text, struct inject *inject)
{
    enum status status = STATUS_OK;
    char *list = nullptr, *rest = nullptr;
    *inject = (struct inject){.rules = 0};
    TRY(memory_string(&list, text));
    for (char *entry = strtok_r(name_unquote(list), ",", &rest); entry != nullptr && status >= 0;
         entry = strtok_r(nullptr, ",", &rest)) {
        char *copy = nullptr;
        entry = name_trim(entry);
        status = memory_string(&copy, entry);
        if (status == STATUS_OK && *entry != '\0')
            status = parse_entry(entry, copy, inject);
        free(copy);
    }
    free(list);
    return status < 0 ? status : check_events(inject);
}

static void begin_entry(struct text *text, const char *key)
{
    text_addf(text, "%s%s=", text->length > 0 ? "," : "", key);
}

static void describe_rule(const struct inject_rule *rule, struct text *text)
{
    begin_entry(text, kind_name[rule->kind]);
    text_add_real(text, rule->kind == INJECT_BANDWIDTH ? rule->value * 1e-9 : rule->value * 1e6, 9);
    text_add(text, rule->kind == INJECT_BANDWIDTH ? "GB/s" : "us");
    if (rule->from != INJECT_EVERY)
        text_addf(text, "@%d-%d", rule->from, rule->to);
}

static void describe_passes(const struct inject *inject, struct text *text)
{
    for (int i = 0; i < inject->stragglers; i++) {
        begin_entry(text, "straggler");
        text_addf(text, "%d:", inject->straggler[i].rank);
        text_add_real(text, inject->straggler[i].factor, 9);
    }
    if (inject->vary > 0) {
        begin_entry(text, "vary");
        text_add_real(text, inject->vary, 9);
    }
    if (inject->has_report) {
        begin_entry(text, "report");
        text_add_real(text, inject->report_s * 1e6, 9);
        text_add(text, "us");
    }
}

static void describe_deaths(const struct inject *inject, struct text *text)
{
    for (const struct inject_crash *crash = inject->crash; crash < inject->crash + inject->crashes; crash++) {
        begin_entry(text, "die");
        text_addf(text, "%d@%llu:%s", crash->rank, (unsigned long long)crash->step, death_name[crash->how]);
    }
    for (const struct inject_event *event = inject->event; event < inject->event + inject->events; event++) {
        begin_entry(text, event_name[event->joins]);
        text_addf(text, "%d@", event->rank);
        text_add_real(text, event->time_s, 9);
        text_add(text, "s");
    }
    if (inject->checkpoint_steps > 0) {
        begin_entry(text, "restart");
        text_add_real(text, inject->restart_s, 9);
        text_addf(text, "s:%llu", (unsigned long long)inject->checkpoint_steps);
    }
}

void inject_describe(const struct inject *inject, struct text *text)
{
    struct text all = {.length = 0};
    for (int kind = 0; kind < KINDS; kind++)
        for (int i = 0; i < inject->rules; i++)
            if (inject->rule[i].kind == (enum inject_kind)kind)
                describe_rule(&inject->rule[i], &all);
    if (inject->node_bandwidth > 0) {
        begin_entry(&all, "node-bandwidth");
        text_add_real(&all, inject->node_bandwidth * 1e-9, 9);
        text_add(&all, "GB/s");
    }
    describe_passes(inject, &all);
    describe_deaths(inject, &all);
    text_add(text, text_string(&all));
    text_release(&all);
}

/* ---- checks ---- */

static enum status check_rank(const char *what, int rank, int workers)
{
    return rank < workers
               ? STATUS_OK
               : fail(STATUS_USAGE, "--inject: %s: there is no rank %d in a job of %d workers", what, rank, workers);
}

static enum status check_ranks(const struct inject *inject, int workers)
{
    for (int i = 0; i < inject->rules; i++) {
        TRY(check_rank(kind_name[inject->rule[i].kind], inject->rule[i].from, workers));
        TRY(check_rank(kind_name[inject->rule[i].kind], inject->rule[i].to, workers));
    }
    for (int i = 0; i < inject->stragglers; i++)
        TRY(check_rank("straggler", inject->straggler[i].rank, workers));
    for (int i = 0; i < inject->crashes; i++)
        TRY(check_rank("die", inject->crash[i].rank, workers));
    for (int i = 0; i < inject->events; i++)
        TRY(check_rank("die", inject->event[i].rank, workers));
    return STATUS_OK;
}

enum status inject_check_real(const struct inject *inject, int workers)
{
    if (inject->events > 0 || inject->checkpoint_steps > 0)
        return fail(STATUS_USAGE, "--inject: die=RANK@TIME, join= and restart= need simulated time: use die=RANK@STEP, "
                                  "or chorale train --platform");
    if (inject->has_report)
        return fail(STATUS_USAGE, "--inject: report= needs simulated time: remove it, or use chorale train --platform");
    TRY(check_ranks(inject, workers));
    for (int i = 0; inject->crashes == workers && i < inject->crashes; i++)
        if (inject->crash[i].how == INJECT_STOP)
            return fail(
                STATUS_USAGE,
                "--inject: die=%d@%llu:stop: stopping the only worker left would hang the job: use -n %d or more",
                inject->crash[i].rank, (unsigned long long)inject->crash[i].step, workers + 1);
    return STATUS_OK;
}

enum status inject_check_simulated(const struct inject *inject, int workers)
{
    if (inject == nullptr)
        return STATUS_OK;
    if (inject->rules > 0 || inject->node_bandwidth > 0)
        return fail(STATUS_USAGE,
                    "--inject: %s= applies only to real links: set latency and bandwidth in the platform file, or use "
                    "vary= for random compute times",
                    inject->rules > 0 ? kind_name[inject->rule[0].kind] : "node-bandwidth");
    if (inject->crashes > 0)
        return fail(STATUS_USAGE,
                    "--inject: die=RANK@STEP applies only to real processes: use a time, as in die=%d@20s",
                    inject->crash[0].rank);
    return check_ranks(inject, workers);
}

bool inject_spares_nodes(const struct inject *inject)
{
    return inject->node_bandwidth > 0 && inject->rules == 0 && inject->stragglers == 0;
}

/* ---- delays ---- */

/* The value of the last matching rule for this link, or 0. */
static double rule_of(const struct inject *inject, enum inject_kind kind, int from, int to)
{
    double value = 0;
    for (int i = 0; i < inject->rules; i++) {
        const struct inject_rule *rule = &inject->rule[i];
        if (rule->kind == kind && (rule->from == INJECT_EVERY || (rule->from == from && rule->to == to)))
            value = rule->value;
    }
    return value;
}

static double slowdown(const struct inject *inject, int rank)
{
    for (int i = 0; i < inject->stragglers; i++)
        if (inject->straggler[i].rank == rank)
            return inject->straggler[i].factor;
    return 1;
}

double inject_pass_factor(const struct inject *inject, uint64_t seed, int rank, uint64_t step)
{
    if (inject == nullptr)
        return 1;
    if (inject->vary == 0)
        return slowdown(inject, rank);
    return slowdown(inject, rank) * (1 + inject->vary * rng_uniform(rng_key(seed, "vary", (uint64_t)rank, 0), step));
}

double inject_report_s(const struct inject *inject)
{
    return inject != nullptr && inject->has_report ? inject->report_s : USUAL_REPORT_S;
}

double inject_seconds_per_byte(const struct inject *inject, int from, int to)
{
    const double bandwidth = rule_of(inject, INJECT_BANDWIDTH, from, to), factor = slowdown(inject, from);
    if (bandwidth > 0)
        return factor / bandwidth;
    return (factor - 1) / NOMINAL_BANDWIDTH;
}

double inject_lateness(const struct inject *inject, uint64_t seed, int from, int to, uint64_t number)
{
    const double delay = rule_of(inject, INJECT_DELAY, from, to), jitter = rule_of(inject, INJECT_JITTER, from, to);
    const double factor = slowdown(inject, from);
    double late = delay > 0 ? delay * factor : NOMINAL_DELAY * (factor - 1);
    if (jitter > 0)
        late += jitter * rng_uniform(rng_key(seed, "inject", (uint64_t)from, (uint64_t)to), number);
    return late;
}

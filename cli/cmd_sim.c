/* cmd_sim.c - chorale sim: predicts one collective, or a training run, on a simulated platform. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/progression.h"
#include "algos/plan/spec_shape.h"
#include "algos/plan/traffic.h"
#include "base/file.h"
#include "base/formats/csv.h"
#include "base/list.h"
#include "base/memory.h"
#include "base/names.h"
#include "base/output.h"
#include "base/units.h"
#include "cli/common/better.h"
#include "cli/common/predictions.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/common/sim_timelines.h"
#include "cli/common/workload.h"
#include "cli/train/times.h"
#include "comm/exchange/timeline_files.h"
#include "sim/platform/nccl_mpi.h"
#include "sim/work.h"

static const char head[] =
    "usage: chorale sim allreduce|train [--allreduce=]NAMES -n COUNTS --platform=FILE [options]\n"
    "Predicts the time of an allreduce or a training step on a simulated platform (docs/simulation.md).\n"
    "Training uses the compute times of a profile, or --parameters and --pass. Nothing is measured.\n";

static const struct option options_table[] = {
    {.key = "allreduce",
     .repeats = true,
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "algorithms to simulate (see chorale list)"},
    {.key = "workers",
     .letter = 'n',
     .is_list = true,
     .type = OPTION_STRING,
     .default_text = "4",
     .help = "worker counts, such as 8, the list 2,3,5, the range 1..64, or 64..1024:x2, which doubles; --nodes also "
             "sets the count"},
    {.key = "platform",
     .is_list = true,
     .type = OPTION_STRING,
     .help = "clusters to simulate: platform files, tables of pairs, bandwidths, or names from chorale list platforms"},
    {.key = "bytes",
     .is_list = true,
     .type = OPTION_STRING,
     .default_text = "1M",
     .help = "sizes of the f32 vector for chorale sim allreduce, such as 1M, the list 1K,1M, or 1K..1G:x4, which "
             "grows by factors of 4"},
    {.key = "steps",
     .group = "training",
     .type = OPTION_INT,
     .default_text = "0",
     .min = 0,
     .max = 100000,
     .help = "training steps to simulate; 0 = report the average step of a long run, after any warm-up"},
    {.key = "efficiency",
     .is_list = true,
     .group = "training",
     .type = OPTION_STRING,
     .help = "target efficiencies in percent, e.g. 50,90,99; chorale sim train prints the bandwidth that each needs"},
    {.key = "seed",
     .group = "training",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 0,
     .max = 9007199254740992.0,
     .help = "seed of random graphs and of --inject=vary=, for chorale sim train"},
    {.key = "inject",
     .is_list = true,
     .group = "training",
     .type = OPTION_STRING,
     .help = "stragglers and worker failures in chorale sim train, separated by commas: straggler=2:1.5 makes rank 2 "
             "compute 1.5 times as long, and die=3@20s makes rank 3 fail after 20 s. See docs/cluster.md for all "
             "faults"},
    {.key = "trace",
     .group = "training",
     .type = OPTION_STRING,
     .help = "write the timelines of the first 128 workers to this folder, replacing simulated ones; draw them with "
             "chorale plot"},
    {.key = "bucket",
     .group = "exchange",
     .type = OPTION_STRING,
     .help = "gradient bucket size in bytes; tensor = one bucket per tensor; all = one bucket " BUCKET_DEFAULT_TEXT},
    {.key = "choose",
     .group = "exchange",
     .type = OPTION_CHOICE,
     .choices = "inner|bucket",
     .help = "in training, inner = give each method without inner= its fastest allreduce; bucket = also replace "
             "--bucket by a faster size"},
    {.key = "tiny-buckets",
     .group = "exchange",
     .type = OPTION_CHOICE,
     .choices = "keep|join",
     .help = BUCKET_TINY_TEXT},
    {.key = "host-overhead",
     .group = "costs",
     .type = OPTION_SECONDS,
     .min = 0,
     .max = 1,
     .help = "minimum CPU time to issue each send and each receive in chorale's own algorithms. It replaces "
             "a GPU's costs for messages and CUDA calls"},
    {.key = "network-speed",
     .group = "costs",
     .type = OPTION_REAL,
     .default_text = "1",
     .min = 1e-6,
     .max = 1e6,
     .help = "multiply the platform's bandwidths between nodes by this factor"},
    {.key = "as-library",
     .group = "exchange",
     .type = OPTION_FLAG,
     .help = "in training, simulate each allreduce like an NCCL call: it starts when the last worker is ready, and "
             "ends for all workers together"},
    {.key = "staging",
     .group = "costs",
     .type = OPTION_CHOICE,
     .choices = STAGING_NAMES,
     .help = "in training, add the time that chorale's own algorithms need to copy gradients between GPU and host "
             "memory: vector = each bucket is copied whole, as in chorale.launch; segments = it is copied in pieces "
             "while other pieces are sent, as in chorale train. On a GPU, the default is that of the program that can "
             "train the model, and none with --as-library"},
    {.key = "overlap",
     .group = "exchange",
     .type = OPTION_CHOICE,
     .default_text = "bucket",
     .choices = OVERLAP_CHOICES,
     .help = "none = exchange after the backward pass; bucket = exchange each bucket when it is ready; forward = also "
             "during the next forward pass"},
    {.key = "window",
     .group = "exchange",
     .type = OPTION_INT,
     .default_text = "4",
     .min = 1,
     .max = PROGRESSION_WINDOW_MOST,
     .help = "pre-posted receives per peer and lane (a lane is like an NCCL channel)"},
    {.key = "wire",
     .group = "exchange",
     .type = OPTION_STRING,
     .help = "wire format (see chorale list); a platform file can replace its measured cost (default f32, or the "
             "method's own)"},
    {.key = "overlap-reduction",
     .group = "costs",
     .type = OPTION_CHOICE,
     .default_text = "yes",
     .choices = "yes|no",
     .help = "overlap reductions with transfers; use `no` to match the textbook cost formulas"},
    {.key = "engine",
     .group = "other",
     .type = OPTION_CHOICE,
     .default_text = "auto",
     .choices = "auto|event",
     .help = "simulation engine; auto uses a faster one wherever it gives the same times"},
    {.key = "costs-out",
     .group = "other",
     .type = OPTION_STRING,
     .help = "write the times of chorale sim allreduce to this file, for auto:costs=FILE"},
    {.key = nullptr},
};

constexpr int TARGETS_MOST = 32;

struct run {
    const struct option_values *options;
    struct platform *platforms, *given; /* all of --platform, and the current one */
    struct platform platform;           /* the same after --shards */
    size_t platform_count;
    struct workload model;
    struct path_request path; /* only for a training */
    size_t bucket;
    struct wire_format wire;
    struct inject inject;
    struct text injected; /* --inject in canonical form */
    bool train, json;
    double target[TARGETS_MOST]; /* --efficiency, as fractions */
    int targets;
    json_t *rows;
    struct text notes;                     /* the lines below the current platform's table */
    int hinted;                            /* the most workers of the current platform's exact rows, or 0 */
    struct sim_train_result hinted_result; /* of the fastest of them */
    const struct spec *hinted_spec;
    struct text costs; /* for --costs-out */
    size_t count;      /* f32 elements in the vector, or in the whole gradient */
    size_t simulated;
    struct text refused; /* error message of the first unsupported combination of algorithm and worker count */
};

static struct path_request path_request_of(const struct run *run)
{
    const struct option_values *options = run->options;
    struct path_request request = workload_path(&run->model);
    request.has_staging = option_given(options, "staging");
    if (request.has_staging)
        request.staging = (enum staging)choice_index(STAGING_NAMES, option_text(options, "staging"));
    request.has_segment = option_given(options, "segment");
    request.has_overlap = option_given(options, "overlap");
    request.as_library = option_flag(options, "as-library");
    request.has_message_s = option_given(options, "host-overhead");
    request.message_s = option_real(options, "host-overhead");
    return request;
}

/* Return the compressed size of a message segment divided by its f32 size. If messages are not split into segments
 * (--segment=0), compute the ratio for 2^20 elements. */
static double wire_ratio(const struct run *run)
{
    const size_t segment = option_size(run->options, "segment") / 4;
    return wire_format_ratio(&run->wire, segment > 0 ? segment : 1 << 20);
}

static struct sim_request network_of(const struct run *run, const struct layout *layout)
{
    return (struct sim_request){.platform = &run->platform,
                                .layout = layout,
                                .segment = option_size(run->options, "segment"),
                                .window = (unsigned)option_int(run->options, "window"),
                                .overlap_reduction = strcmp(option_text(run->options, "overlap-reduction"), "yes") == 0,
                                .wire = &run->wire,
                                .events_only = strcmp(option_text(run->options, "engine"), "event") == 0,
                                .progress = progress_of_simulator()};
}

static enum overlap overlap_of(const struct run *run)
{
    return (enum overlap)choice_index(OVERLAP_CHOICES, option_text(run->options, "overlap"));
}

/* ---- notes ---- */

/* This releases `line`. */
static void note_once(struct run *run, struct text *line)
{
    if (strstr(text_string(&run->notes), text_string(line)) == nullptr)
        text_add(&run->notes, text_string(line));
    text_release(line);
}

static void note_trust(struct run *run, const char *library, const struct trust *trust)
{
    struct text line = {};
    text_addf(&line, "# %s: ", library != nullptr ? library : "chorale's schedules");
    trust_describe(trust, &line);
    text_add(&line, "\n");
    note_once(run, &line);
}

static void note_drift(struct run *run, const char *name)
{
    struct text line = {};
    text_addf(&line, "# chorale train would reject %s, because its sums can round differently on each worker\n", name);
    note_once(run, &line);
}

static void note_path(struct run *run, const char *name, const struct path *path)
{
    struct text line = {};
    if (path->obstacle != nullptr)
        text_addf(&line, "# %s cannot run: %s\n", name, path->obstacle);
    else if (path->by_backend)
        text_addf(&line, "# %s is timed as a PyTorch script whose exchanges NCCL sends\n", name);
    note_once(run, &line);
}

static void note_link(struct run *run, const struct layout *layout)
{
    const enum intra_source source = run->given->intra_source;
    if (layout->nodes == layout->workers || (source != INTRA_ASSUMED && source != INTRA_PROFILE))
        return;
    struct text line = {};
    text_add(&line, "# within a node: ");
    text_add_real(&line, 1e-9 / run->given->intra.seconds_per_byte, 3);
    text_addf(&line, " GB/s, %s; --intra-rate sets it\n", source == INTRA_ASSUMED ? "assumed" : "usual for this GPU");
    note_once(run, &line);
}

/* ---- rows ---- */

/* Simulate each schedule of the algorithm once; gossip can have several. In *result, the simulated time is the mean
 * over the schedules, while the event count and wall time are sums. Append a description of the first schedule to
 * *decided. */
static enum status sim_period(const struct run *run, const struct spec *spec, const struct layout *layout,
                              struct sim_result *result, struct text *decided)
{
    struct shape *shape = nullptr;
    const struct sim_request request = network_of(run, layout);
    struct sim_result call = {};
    uint64_t period = 1;
    *result = call;
    TRY(spec_period(spec, layout, &period));
    const uint64_t turns = graph_turns(period);
    for (uint64_t step = 0; step < turns; step++) {
        const struct sim_request one = sim_part(&request, (double)step / (double)turns, 1 / (double)turns);
        const struct shape_request wanted = {.layout = layout, .step = step, .count = run->count};
        TRY(spec_shape_paged(spec, &wanted, page_rules_of(&run->wire), &shape));
        const enum status status = sim_time(&one, shape, run->count, 4, &call);
        if (step == 0)
            (void)shape_describe(shape, decided);
        shape_destroy(shape);
        TRY(status);
        result->time_s += call.time_s;
        result->wall_s += call.wall_s;
        result->events += call.events;
        result->engines |= call.engines;
    }
    result->time_s /= (double)turns;
    if (period == 0)
        text_addf(decided, "; never repeats, so the time is the mean of the first %llu steps",
                  (unsigned long long)turns);
    return STATUS_OK;
}

static enum status sim_collective(struct run *run, const struct spec *spec, const char *name,
                                  const struct layout *layout)
{
    struct sim_result result = {.time_s = 0};
    struct text decided = {};
    const struct sim_request request = network_of(run, layout);
    const char *library = spec->kind == SPEC_EXTERNAL ? nccl_mpi_name(spec) : nullptr;
    size_t sent;
    const bool bounded = library == nullptr && spec_is_exact(spec);
    struct bound bound = {.time_s = NAN};
    enum status status = library != nullptr ? nccl_mpi_exchange(&run->platform, library, layout, &run->wire, run->count,
                                                                &result.time_s, &sent)
                                            : sim_period(run, spec, layout, &result, &decided);
    if (status >= 0 && bounded) /* The bound can take long, so a refusal comes first. */
        status = sim_bound(&request, run->count, sizeof(float), &bound);
    const struct trust trust = trust_of(&run->platform, library, layout, run->count * 4);
    if (status >= 0)
        note_trust(run, library, &trust);
    const char *words = decided.length > 0 ? text_string(&decided) : nullptr;
    if (status >= 0 && spec->kind == SPEC_SCHEDULE &&
        !spec_is_size_dependent(spec)) { /* The table needs positive times, even on an ideal network. */
        csv_add(&run->costs, name);
        text_addf(&run->costs, ",%d,%zu,%.17g", layout->workers, run->count * 4, fmax(result.time_s * 1e6, 1e-9));
        csv_add(&run->costs, run->platform.name);
        csv_end(&run->costs);
    }
    if (status >= 0 && run->json) {
        json_t *row = prediction_json(&request, name, layout->workers, run->count, &result);
        json_object_set_new(row, "trust", trust_json(&trust));
        json_object_set_new(row, "decided", json_name(words));
        json_object_set_new(row, "bound_us", json_number(bound.time_s * 1e6));
        json_object_set_new(row, "bound_link", json_name(bounded ? bound.link : nullptr));
        json_array_append_new(run->rows, row);
    } else if (status >= 0) {
        if (words != nullptr)
            printf("# %s decided: %s\n", name, words);
        printf("%-36s %6d %12zu %14.2f %12llu %8.2f", name, layout->workers, run->count * 4, result.time_s * 1e6,
               (unsigned long long)result.events, result.wall_s);
        printf(bounded ? " %14.2f  %s\n" : "\n", bound.time_s * 1e6, bound.link);
    }
    text_release(&decided);
    return status;
}

static struct sim_train_request training_of(const struct run *run, const struct spec *spec, const struct layout *layout)
{
    struct sim_train_request request = workload_request(&run->model, network_of(run, layout));
    request.spec = spec;
    request.steps = (int)option_int(run->options, "steps");
    request.seed = (uint64_t)option_int(run->options, "seed");
    request.bucket = run->bucket;
    if (option_given(run->options, "tiny-buckets"))
        request.joins_tiny = strcmp(option_text(run->options, "tiny-buckets"), "join") == 0;
    request.overlap = overlap_of(run);
    request.inject = &run->inject;
    return request;
}

static enum status find_bandwidths(const struct run *run, const struct sim_train_request *request, double *gbit_per_s)
{
    for (int i = 0; i < run->targets; i++) {
        TRY(sim_bandwidth(request, run->target[i], &gbit_per_s[i]));
        gbit_per_s[i] *= 8e-9;
    }
    return STATUS_OK;
}

static json_t *bandwidths_json(const struct run *run, const double *gbit_per_s)
{
    json_t *list = json_array();
    for (int i = 0; i < run->targets; i++)
        json_array_append_new(
            list, json_pack("{s:f, s:o}", "efficiency", run->target[i], "gbit_per_s", json_number(gbit_per_s[i])));
    return list;
}

static bool prints_rates(const struct run *run)
{
    return run->injected.length > 0 && run->targets == 0;
}

static void print_training(const struct run *run, const struct sim_train_result *result, const double *gbit_per_s)
{
    if (run->targets == 0)
        printf(" %10.2f %10.2f %10.2f %12.1f %10.4f", result->step_s * 1e3, result->compute_s * 1e3,
               result->exposed_s * 1e3, result->images_per_s, result->efficiency);
    if (prints_rates(run))
        printf(" %10.4g %10.4g", result->slowest_steps_per_s, result->others_steps_per_s);
    for (int i = 0; i < run->targets; i++)
        printf(" %10.4g", gbit_per_s[i]);
    printf("\n");
}

static bool is_synchronous(const struct spec *spec)
{
    return spec_is_exact(spec) && (spec->kind != SPEC_METHOD || spec->method == method_find("synchronous"));
}

static enum status sim_routed(struct run *run, const struct spec *spec, const char *name,
                              const struct routed_training *routed)
{
    struct sim_train_result result = {.step_s = 0};
    const struct sim_train_request request = routed->request;
    const struct layout *layout = request.network.layout;
    double gbit_per_s[TARGETS_MOST] = {};
    TRY(find_bandwidths(run, &request, gbit_per_s));
    const char *trace = option_text(run->options, "trace");
    TRY(trace != nullptr ? sim_train_with_timelines(&request, trace, &result) : sim_train(&request, &result));
    if (result.asynchronous && run->inject.checkpoint_steps > 0)
        program_note(nullptr, TIMES_NO_RESTART);
    if (!run->json) {
        const struct trust trust = trust_of_training(&request, &result);
        note_link(run, layout);
        note_trust(run, result.library, &trust);
        if (result.could_drift)
            note_drift(run, name);
        note_path(run, name, &routed->path);
        const bool is_fastest = layout->workers == run->hinted && result.step_s < run->hinted_result.step_s;
        const bool gets_hint = is_synchronous(spec) && run->model.shards == 1 && routed->path.obstacle == nullptr;
        if (gets_hint && (layout->workers > run->hinted || is_fastest)) {
            run->hinted_result = result;
            run->hinted_spec = spec;
            run->hinted = layout->workers;
        }
        printf("%-36s %6d", name, layout->workers * run->model.shards);
        print_training(run, &result, gbit_per_s);
        return STATUS_OK;
    }
    json_t *row = JSON_EXTEND(training_json(&request, name, &result),
                              {"inject", json_name(run->injected.length > 0 ? text_string(&run->injected) : nullptr)},
                              {"bandwidth", bandwidths_json(run, gbit_per_s)});
    json_array_append_new(run->rows, path_json(links_json(row, run->given), &routed->path));
    return STATUS_OK;
}

static enum status route(const struct run *run, const struct spec *spec, const struct layout *layout,
                         struct routed_training *routed)
{
    const struct sim_train_request training = training_of(run, spec, layout);
    return path_route(&run->path, &training, routed);
}

static enum status sim_training(struct run *run, const struct spec *spec, const char *name, const struct layout *layout)
{
    struct routed_training routed;
    enum status status = route(run, spec, layout, &routed);
    if (status >= 0)
        status = sim_routed(run, spec, name, &routed);
    path_release(&routed);
    return status;
}

/* Report an unsupported algorithm in a result row instead of failing, so that the remaining algorithms still run. */
static void add_refusal(struct run *run, const char *name, int workers)
{
    const struct sim_result none = {.time_s = NAN};
    if (run->json) {
        const struct sim_request request = network_of(run, nullptr);
        json_t *row = prediction_json(&request, name, workers, run->count, &none);
        json_object_set_new(row, "refused", json_string(status_message()));
        json_array_append_new(run->rows, row);
    } else {
        printf("%-36s %6d rejected: %s\n", name, workers, status_message());
    }
    if (run->refused.length == 0)
        text_add(&run->refused, status_message());
}

/* Check that the algorithm supports --wire. This examines only the schedule of the first training step. */
static enum status check_wire(const struct run *run, const struct spec *spec, const struct layout *layout)
{
    struct shape *shape = nullptr;
    TRY(spec_shape(spec, layout, 0, run->count, &shape));
    const enum status status = wire_format_check(&run->wire, DTYPE_F32, REDUCE_SUM, shape);
    shape_destroy(shape);
    return status;
}

static struct advice_request search_of(const struct run *run, const struct routed_training *routed)
{
    struct advice_request request = {.train = routed->request,
                                     .wire = traffic_wire(routed->request.spec, option_text(run->options, "wire")),
                                     .from_gpu = path_is_on_gpu(&run->path)};
    request.train.network.progress = (struct sim_progress){};
    return request;
}

/* A spec and a bucket size, and the step that they give. */
struct form {
    struct spec spec;
    size_t bucket;
    double step_s;
};

/* NCCL chooses its own algorithm, so a method that it sends keeps its spec. */
static enum status search_form(const struct run *run, const struct path_request *path,
                               const struct sim_train_request *given, struct form *form)
{
    const bool keeps_bucket = strcmp(option_text(run->options, "choose"), "bucket") != 0;
    struct routed_training routed;
    enum status status;
    TRY_TO(done, path_route(path, given, &routed));
    struct advice_request request = search_of(run, &routed);
    request.keeps = KEEPS_OVERLAP | (keeps_bucket ? KEEPS_BUCKET : 0);
    TRY_TO(done, better_form(&request, &form->spec, &form->bucket));
    if (routed.path.by_backend) {
        spec_release(&form->spec);
        status = spec_copy(given->spec, &form->spec);
    }
done:
    path_release(&routed);
    return status;
}

static enum status time_form(const struct run *run, struct sim_train_request training, struct form *form)
{
    struct routed_training routed;
    struct sim_train_result result = {.step_s = INFINITY};
    training.spec = &form->spec;
    training.bucket = form->bucket;
    enum status status = path_route(&run->path, &training, &routed);
    if (status >= 0)
        status = sim_train(&routed.request, &result);
    form->step_s = status >= 0 ? result.step_s : INFINITY;
    path_release(&routed);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

/* A script's method leaves NCCL only for a schedule that is clearly faster, although it passes through the host. The
 * caller releases the spec even after a failure. */
static enum status choose_form(const struct run *run, const struct sim_train_request *given, struct form *best)
{
    struct path_request on_host = run->path;
    struct form own = {};
    enum status status;
    TRY(search_form(run, &run->path, given, best));
    if (!path_of_training(&run->path, given).by_backend)
        return STATUS_OK;
    on_host.has_staging = true;
    on_host.staging = STAGING_VECTOR;
    TRY_TO(done, search_form(run, &on_host, given, &own));
    TRY_TO(done, time_form(run, *given, best));
    TRY_TO(done, time_form(run, *given, &own));
    if (own.step_s * (1 + ADVICE_LEAST_GAIN) < best->step_s) {
        const struct form slower = *best;
        *best = own;
        own = slower;
    }
done:
    spec_release(&own.spec);
    return status;
}

static enum status sim_fastest_form(struct run *run, const struct spec *spec, const struct layout *layout)
{
    const size_t given_bucket = run->bucket;
    const struct sim_train_request given = training_of(run, spec, layout);
    struct text name = {};
    struct form chosen = {};
    enum status status;
    TRY_TO(done, choose_form(run, &given, &chosen));
    run->bucket = chosen.bucket;
    spec_canonical(&chosen.spec, &name);
    if (run->bucket != given_bucket && !run->json)
        printf("# %s on %d workers uses --bucket=%zu\n", text_string(&name), layout->workers, run->bucket);
    status = sim_training(run, &chosen.spec, text_string(&name), layout);
    run->bucket = given_bucket;
    run->hinted_spec = nullptr; /* It may point to `chosen`, and --choose gets no hint. */
done:
    text_release(&name);
    spec_release(&chosen.spec);
    return status;
}

static enum status sim_one(struct run *run, const struct spec *spec, int workers)
{
    struct layout layout = {};
    struct text name = {};
    spec_canonical(spec, &name);
    progress_begin(run->train ? PROGRESS_REUSING : PROGRESS_STEADY, "sim: %s on %d workers", text_string(&name),
                   workers);
    enum status status = program_layout(run->options, &run->platform, workers, &layout);
    run->platform = *run->given;
    if (status >= 0 && run->model.shards > 1)
        status = costs_of_shard(run->model.shards, &layout, &run->platform);
    if (!run->train && reducer_of(option_text(run->options, "reduce-on")) == REDUCER_GPU)
        costs_on_gpu(host_costs_of(nullptr), &run->platform);
    if (status >= 0 && !run->train && spec->kind != SPEC_EXTERNAL)
        status = check_wire(run, spec, &layout);
    if (status >= 0 && option_given(run->options, "choose"))
        status = sim_fastest_form(run, spec, &layout);
    else if (status >= 0)
        status = (run->train ? sim_training : sim_collective)(run, spec, text_string(&name), &layout);
    if (status == STATUS_OK)
        run->simulated++;
    if (status == STATUS_REFUSED) {
        add_refusal(run, text_string(&name), workers);
        status = STATUS_OK;
    }
    if (status == STATUS_OK)
        status = program_flush(); /* show this row now, because simulating the next one can be slow */
    progress_end();
    layout_release(&layout);
    text_release(&name);
    return status;
}

static void print_training_columns(const struct run *run)
{
    if (run->injected.length > 0)
        printf(" --inject=%s", text_string(&run->injected));
    printf("; %s%s\n# %-34s %6s",
           run->targets > 0 ? "Gbit/s per node for each efficiency (inf = unreachable)" : "ms per step",
           prints_rates(run) ? ", and steps/s of the slowest worker and of the others" : "", "allreduce", "n");
    if (run->targets == 0)
        printf(" %10s %10s %10s %12s %10s", "step", "compute", "exposed", "images/s", "efficiency");
    if (prints_rates(run))
        printf(" %10s %10s", "slowest", "others");
    for (int i = 0; i < run->targets; i++)
        printf(" %8g %%", 100 * run->target[i]);
    printf("\n");
}

static void print_head(const struct run *run)
{
    if (run->json)
        return;
    printf("# simulated on platform %s", run->platform.name);
    if (wire_format_changes(&run->wire, DTYPE_F32))
        printf(", %s on the wire (%.3g of the bytes%s)", option_text(run->options, "wire"), wire_ratio(run),
               wire_format_has_pages(&run->wire) ? " between nodes; f32 within a node" : "");
    if (run->train) {
        if (option_given(run->options, "profile"))
            printf(", %s with the profile of %s, batch %d per worker", run->model.profile.model,
                   run->model.profile.device, run->model.batch);
        else
            printf(", %zu parameters", run->model.parameters);
        if (option_int(run->options, "accumulate") > 1)
            printf(", %lld batches per step", (long long)option_int(run->options, "accumulate"));
        if (run->bucket == BUCKET_TENSOR)
            printf(", --bucket=tensor");
        else
            printf(", --bucket=%zu", run->bucket);
        const struct path path = path_of_schedules(&run->path, run->given);
        printf(" --overlap=%s --seed=%lld --reduce-on=%s", option_text(run->options, "overlap"),
               (long long)option_int(run->options, "seed"), path.adds_on_gpu ? "gpu" : "platform");
        if (path_has_option(&path))
            printf(" --staging=%s", staging_name(path.staging));
        print_training_columns(run);
    } else {
        printf("\n# %-34s %6s %12s %14s %12s %8s %14s  %s\n", "allreduce", "n", "bytes", "time us", "events", "wall s",
               "bound us", "set by");
    }
}

static enum status parse_targets(struct run *run)
{
    const char *text = option_text(run->options, "efficiency");
    if (text != nullptr && !run->train)
        return fail(STATUS_USAGE, "--efficiency: an allreduce alone has no efficiency: use chorale sim train");
    if (text == nullptr)
        return STATUS_OK;
    struct text_list list;
    bool valid = list_split_numbers(text, &list) == STATUS_OK && list.count <= TARGETS_MOST;
    for (size_t i = 0; valid && i < list.count; i++) {
        double percent = 0;
        valid = units_percent(list.item[i], &percent) == STATUS_OK && percent >= 1 && percent < 100;
        run->target[run->targets++] = percent / 100;
    }
    list_release(&list);
    if (!valid)
        return fail(STATUS_USAGE,
                    "--efficiency=%s: invalid list: use up to %d percentages from 1 to below 100, as in 50,90,99.5",
                    text, TARGETS_MOST);
    return STATUS_OK;
}

static enum status parse_inject(struct run *run)
{
    if (!option_given(run->options, "inject"))
        return STATUS_OK;
    if (!run->train)
        return fail(STATUS_USAGE, "--inject: simulated faults apply to training steps: use chorale sim train");
    TRY(inject_parse(option_text(run->options, "inject"), &run->inject));
    inject_describe(&run->inject, &run->injected);
    return text_check(&run->injected);
}

static enum status adjust_costs(const struct run *run, struct platform *platform)
{
    const struct option_values *options = run->options;
    platform->measured.charges |= option_flag(options, "library-overhead");
    costs_of_host((struct host_costs){.message_s = option_real(options, "host-overhead")}, platform);
    platform_speed_up_network(platform, option_real(options, "network-speed"));
    return prediction_set_links(options, run->train ? path_intra_rate(&run->path) : 0, platform);
}

static enum status read_files(struct run *run)
{
    const char *platform = option_text(run->options, "platform");
    TRY(program_check_needs(run->options));
    TRY(bucket_parse(option_text(run->options, "bucket"), BUCKET_WHOLE, &run->bucket));
    if (option_given(run->options, "wire"))
        TRY(wire_format_parse(option_text(run->options, "wire"), &run->wire));
    TRY(program_platforms(platform, &run->platforms, &run->platform_count));
    const bool has_path = option_given(run->options, "staging") || option_given(run->options, "as-library");
    if (!run->train && (has_path || option_given(run->options, "choose")))
        return fail(STATUS_USAGE, "--staging, --as-library and --choose apply to a training: use chorale sim train");
    if (!run->train)
        return STATUS_OK;
    TRY(workload_read(run->options, run->bucket == BUCKET_TENSOR, &run->model));
    run->path = path_request_of(run);
    if (!option_given(run->options, "bucket"))
        run->bucket = bucket_default(overlap_of(run), run->model.gpu);
    return STATUS_OK;
}

/* Without --wire, each training method uses its own default. */
static enum status choose_wire(struct run *run, const struct spec *spec)
{
    const char *wire = run->train ? traffic_wire(spec, nullptr) : "f32";
    if (option_given(run->options, "wire"))
        return STATUS_OK;
    wire_format_release(&run->wire);
    TRY(wire_format_parse(wire, &run->wire));
    if (!run->json && wire_format_changes(&run->wire, DTYPE_F32))
        printf("# %s uses --wire=%s\n", spec->method->name, wire);
    return STATUS_OK;
}

/* The combinations to simulate on each platform. */
struct grid {
    struct spec *specs;
    int *counts;
    size_t *sizes; /* bytes */
    size_t spec_count, count, size_count;
};

static enum status read_grid(const struct run *run, struct grid *grid)
{
    const char *bytes = option_text(run->options, "bytes");
    const enum status status = list_sizes(bytes, &grid->sizes, &grid->size_count);
    if (status < 0)
        return fail_context(status, "--bytes=%s", bytes);
    for (size_t i = 0; i < grid->size_count; i++)
        if (grid->sizes[i] > SIM_BYTES_MOST)
            return fail(STATUS_USAGE, "--bytes=%s: the limit is %zuT", bytes, SIM_BYTES_MOST >> 40);
    if (run->train) {
        grid->sizes[0] = run->model.profile.parameters * 4;
        grid->size_count = 1;
    }
    TRY(program_specs(option_text(run->options, "allreduce"), &grid->specs, &grid->spec_count));
    TRY(program_counts(option_text(run->options, "workers"), SIM_WORKERS_MOST, &grid->counts, &grid->count));
    for (size_t i = 0; i < grid->count; i++)
        TRY(inject_check_simulated(&run->inject, grid->counts[i]));
    const bool is_one_training = run->train && run->platform_count * grid->spec_count * grid->count == 1;
    if (option_given(run->options, "trace") && !is_one_training)
        return fail(
            STATUS_USAGE,
            "--trace: a folder holds one training: use chorale sim train, with one method, worker count and platform");
    for (int rank = 0; option_given(run->options, "trace") && rank < SIM_TIMELINES_MOST; rank++)
        TRY(timeline_files_check(option_text(run->options, "trace"), rank, SIM_TIMELINES_MOST));
    return STATUS_OK;
}

static enum status note_better(struct run *run, const struct routed_training *routed)
{
    struct advice_request request = search_of(run, routed);
    struct candidate best = advice_given(&request);
    request.forward = !routed->path.is_script && !request.train.as_library;
    request.clear_gain = BETTER_CLEAR_GAIN;
    best.result = run->hinted_result;
    best.simulated = true;
    if (best.result.step_s < BETTER_CLEAR_GAIN * best.result.compute_s)
        return STATUS_OK;
    TRY(advice_improve(&request, &best));
    if (run->hinted_result.step_s < BETTER_CLEAR_GAIN * best.result.step_s)
        return STATUS_OK;
    text_addf(&run->notes, "# on %d workers, ", run->hinted);
    spec_canonical(run->hinted_spec, &run->notes);
    text_add(&run->notes, " is not the fastest: with");
    TRY(better_options(&request, &best, &run->notes));
    text_addf(&run->notes, ", a step takes %.2f ms (efficiency %.2f); chorale plan ranks all choices\n",
              best.result.step_s * 1e3, best.result.efficiency);
    return STATUS_OK;
}

/* Name a clearly faster setting than that of the fastest exact row on the most workers. */
static enum status note_hint(struct run *run)
{
    struct layout layout = {};
    run->platform = *run->given;
    TRY(program_layout(run->options, &run->platform, run->hinted, &layout));
    struct routed_training routed;
    enum status status = route(run, run->hinted_spec, &layout, &routed);
    if (status >= 0)
        status = note_better(run, &routed);
    path_release(&routed);
    layout_release(&layout);
    return status;
}

static enum status print_notes(struct run *run)
{
    const bool is_plain = run->injected.length == 0 && run->targets == 0 && !option_given(run->options, "choose");
    const enum status status = run->hinted > 1 && is_plain ? note_hint(run) : STATUS_OK;
    run->hinted = 0;
    if (run->train) {
        if (run->simulated > 0)
            text_addf(&run->notes, "# %s\n", trust_step_note);
        workload_assumptions(&run->model, &run->notes);
        workload_check_memory(&run->model, run->given, "# ", &run->notes);
    }
    return status < 0 ? status : program_print(&run->notes);
}

static enum status sim_grid(struct run *run, const struct grid *grid)
{
    if (!option_given(run->options, "wire")) /* the previous platform's last method may have chosen one */
        wire_format_release(&run->wire);
    print_head(run);
    for (size_t s = 0; s < grid->spec_count; s++) {
        TRY(choose_wire(run, &grid->specs[s]));
        if (!option_given(run->options, "choose")) /* The search must see that `inner` is open. */
            TRY(spec_use_pages(&grid->specs[s], wire_format_page(&run->wire)));
        for (size_t i = 0; i < grid->count * grid->size_count; i++) {
            run->count = grid->sizes[i % grid->size_count] / 4;
            TRY(sim_one(run, &grid->specs[s], grid->counts[i / grid->size_count]));
        }
    }
    return run->json ? STATUS_OK : print_notes(run);
}

/* The last column tells this table from one with measured times, which must be kept. */
static enum status begin_costs(struct run *run, const char *path)
{
    static const char header[] = "allreduce,workers,bytes,time_us,simulated_on\n";
    text_add(&run->costs, header);
    if (path == nullptr)
        return STATUS_OK;
    if (run->train || run->platform_count > 1)
        return fail(STATUS_USAGE, "--costs-out holds allreduce times: use chorale sim allreduce, with one platform");
    return output_check_own("--costs-out", path, header);
}

static enum status simulate(struct run *run)
{
    enum status status = STATUS_OK;
    struct grid grid = {};
    TRY(parse_targets(run));
    TRY(parse_inject(run));
    const char *costs = option_text(run->options, "costs-out");
    program_set_output(costs);
    TRY_TO(done, read_files(run));
    for (size_t p = 0; p < run->platform_count; p++)
        TRY_TO(done, adjust_costs(run, &run->platforms[p]));
    TRY_TO(done, read_grid(run, &grid));
    TRY_TO(done, begin_costs(run, costs));
    for (size_t p = 0; p < run->platform_count; p++) {
        run->given = &run->platforms[p];
        run->platform = *run->given;
        TRY_TO(done, sim_grid(run, &grid));
    }
    TRY_TO(done, text_check(&run->costs));
    if (costs != nullptr && run->simulated > 0)
        TRY_TO(done, file_write_atomic(costs, run->costs.data, run->costs.length));
    if (run->simulated == 0)
        status = fail(STATUS_REFUSED, "%s", text_string(&run->refused));
    else if (run->json && json_array_size(run->rows) == 1)
        status = json_print(stdout, json_array_get(run->rows, 0));
    else if (run->json)
        status = program_print_json(json_pack("{s:O}", "rows", run->rows));
done:
    free(grid.counts);
    free(grid.sizes);
    free(run->platforms);
    spec_list_release(grid.specs, grid.spec_count);
    workload_release(&run->model);
    wire_format_release(&run->wire);
    return status;
}

#define PLATFORM_MISSING "--platform is missing: pass --platform=dgx-a100 (chorale list platforms), or --platform=FILE"

static const struct need allreduce_needs[] = {{.key = "platform", .message = PLATFORM_MISSING}, {.key = nullptr}};
static const struct need train_needs[] = {
    {.key = "platform", .message = PLATFORM_MISSING},
    {.key = "profile", .other_key = "parameters", .message = WORKLOAD_MISSING},
    {.key = "step", .other_key = "profile", .only_with = "parameters", .message = WORKLOAD_PASS_MISSING},
    {.key = nullptr},
};

#define SUBCOMMAND_MISSING                                                                                             \
    "unknown or missing subcommand: use sim allreduce --platform=dgx-a100, "                                           \
    "or sim train --platform=dgx-a100 --profile=a100-amp"

#define SIM_TABLES OPTION_TABLES(options_table, prediction_options, simulator_options)

/* The options are checked too, so that one message names all faults. */
static int refuse_subcommand(int argc, char **argv)
{
    const bool has_word = argc > 1 && argv[1][0] != '-';
    (void)fail(STATUS_USAGE, "sim%s%s: " SUBCOMMAND_MISSING, has_word ? " " : "", has_word ? argv[1] : "");
    return program_error(program_add_faults(SIM_TABLES, argc - has_word, argv + has_word));
}

int cmd_sim(int argc, char **argv)
{
    struct option_values options;
    int exit_code = 0;
    const char *what = argc > 1 ? argv[1] : "";
    const bool train = name_same(what, "train"), help = option_help_topic(argc, argv) != nullptr;
    if (!train && !help && !name_same(what, "allreduce"))
        return refuse_subcommand(argc, argv);
    program_set_needs(train ? train_needs : allreduce_needs);
    if (!program_options(head, SIM_TABLES, help ? argc : argc - 1, help ? argv : argv + 1, &options, nullptr,
                         &exit_code))
        return exit_code;
    struct run run = {.options = &options, .train = train, .json = option_flag(&options, "json"), .rows = json_array()};
    const enum status status = simulate(&run);
    text_release(&run.refused);
    text_release(&run.costs);
    text_release(&run.notes);
    text_release(&run.injected);
    json_decref(run.rows);
    option_values_release(&options);
    return status < 0 ? program_error(status) : 0;
}

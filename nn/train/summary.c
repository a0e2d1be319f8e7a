/* summary.c - summary.json. Options come from the table in settings.c; this file adds derived and measured values.
 *
 * docs/training.md describes the main fields. flop_per_step counts one worker's operations. bytes_moved_per_step is a
 * lower bound on one GPU's memory traffic, from the tensor shapes. data.wait_ms leaves out the first steps only if
 * --timing-skip is given. After a failure, the step times of a synchronous run cover only its last generation. */
#include <math.h>
#include <stdlib.h>

#include "algos/interpreter/paging.h"
#include "base/suspension.h"
#include "nn/train/files/summary_upgrade.h"
#include "nn/train/live.h"
#include "nn/train/tolerance.h"
#include "nn/train/weights/weights.h"

enum status summary_counters(const struct trainer *trainer, struct run_counters *total)
{
    struct data_facts facts = {.skipped = 0};
    if (trainer->data != nullptr)
        data_facts(trainer->data, &facts);
    struct run_counters mine = {.skipped = facts.skipped}, *all;
    if (trainer->exchanges != nullptr)
        mine.wire = exchanges_wire(trainer->exchanges);
    const int received = job_rank(trainer->job) == 0 ? job_size(trainer->job) : 0;
    TRY(NEW(all, (size_t)received));
    const enum status status = job_gather(trainer->job, &mine, sizeof mine, all);
    struct run_counters sum = {.skipped = 0};
    for (int r = 0; r < received; r++) {
        sum.skipped += all[r].skipped;
        codec_statistics_add(&sum.wire, &all[r].wire);
    }
    free(all);
    TRY(status);
    TRY(job_broadcast(trainer->job, 0, &sum, sizeof sum));
    *total = trainer->counters;
    total->skipped += sum.skipped;
    codec_statistics_add(&total->wire, &sum.wire);
    return STATUS_OK;
}

json_t *summary_hash(uint64_t hash)
{
    return json_sprintf("%016llx", (unsigned long long)hash);
}

json_t *summary_add_init(json_t *object, const struct trainer *trainer)
{
    const bool has = trainer->init.path[0] != '\0';
    return JSON_EXTEND(object, {"init", json_name(has ? trainer->init.path : nullptr)},
                       {"init_hash", has ? summary_hash(trainer->init.hash) : json_null()});
}

json_t *summary_versions(const struct trainer *trainer)
{
    struct text backend = {}, transport = {};
    trainer->settings->backend->describe(trainer->backend, &backend);
    comm_describe(trainer->request->comm, &transport);
    json_t *object = json_pack("{ss ss ss*}", "backend", text_string(&backend), "transport", text_string(&transport),
                               "device", trainer->device_name.data);
    text_release(&backend);
    text_release(&transport);
    return object;
}

static json_t *count_or_null(uint64_t count)
{
    return count > 0 ? json_count(count) : json_null();
}

static json_t *rate_json(const struct trainer *trainer)
{
    const struct learning_rate *rate = &trainer->rate;
    json_t *milestones = json_array();
    for (int k = 0; rate->schedule == RATE_STEP && k < rate->milestones; k++)
        (void)json_array_append_new(milestones, json_count(rate->milestone[k]));
    return JSON_EXTEND(json_object(), {"schedule", json_string(option_text(trainer->settings->options, "lr-schedule"))},
                       {"scaled", json_number(learning_rate_scaled(rate))},
                       {"limit", rate->limit > 0 ? json_number(rate->limit) : json_null()},
                       {"global_batch", json_count(rate->global_batch)}, {"lr_batch", json_count(rate->images)},
                       {"warmup_steps", json_count(rate->warmup)},
                       {"warmup_lr", json_number(learning_rate_first(rate))},
                       {"end", json_number(learning_rate_last(rate))}, {"power", json_number(rate->power)},
                       {"decay_factor", json_number(rate->factor)}, {"decay_steps", milestones});
}

struct usable_images {
    size_t train, test;
};

static enum status count_usable(const struct trainer *trainer, struct usable_images *usable)
{
    *usable = (struct usable_images){.train = 0};
    if (trainer->data == nullptr)
        return STATUS_OK;
    TRY(trainer_count_usable(trainer, false, &usable->train));
    return trainer_count_usable(trainer, true, &usable->test);
}

static json_t *data_json(const struct trainer *trainer, const struct run_counters *counters,
                         struct usable_images usable)
{
    const struct data *data = trainer->data;
    struct data_facts facts;
    if (data == nullptr)
        return json_null();
    data_facts(data, &facts);
    json_t *names = facts.class_name != nullptr ? json_array() : json_null();
    for (int c = 0; facts.class_name != nullptr && c < data_classes(data); c++)
        (void)json_array_append_new(names, json_name(facts.class_name[c]));
    const double first = fmax((double)trainer->order.origin.step, (double)steps_first_wait(trainer));
    const double steps = fmax((double)trainer->steps - first, 1);
    const struct normalisation normalisation = data_normalisation(data);
    json_t *object = JSON_EXTEND(
        json_object(), {"format", json_string(facts.format)}, {"path", json_name(facts.path)},
        {"train_images", json_count(usable.train)}, {"test_images", json_count(usable.test)},
        {"classes", json_integer(data_classes(data))}, {"class_names", names},
        {"class_hash", summary_hash(facts.class_hash)}, {"augment", json_string(facts.augment)},
        {"shard", json_string(data_shard_name(trainer->order.shard))},
        {"last", json_string(trainer->order.keep_last ? "keep" : "drop")}, {"skew", json_number(trainer->skew)},
        {"rest", json_count(data_order_rest(&trainer->order))}, {"loaders", json_integer(trainer->settings->loaders)},
        {"skipped_images", json_count(counters->skipped)}, {"wait_ms", json_number(counters->wait_s / steps * 1e3)},
        {"notes", json_name(facts.notes)});
    return weights_add_normalisation(object, &normalisation);
}

static const char *mode_of(const struct train_settings *settings)
{
    if (settings->platform != nullptr)
        return "simulated";
    if (settings->peers != nullptr)
        return "peers";
    return settings->profile != nullptr ? "replayed" : "measured";
}

static json_t *add_run(json_t *object, const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const struct model *model = trainer->model;
    const char *bn = settings->bn == BN_LOCAL && trainer->exact ? "averaged" : option_text(settings->options, "bn");
    return JSON_EXTEND(
        object, {"workers", json_integer(trainer->order.workers)}, {"mode", json_string(mode_of(settings))},
        {"model", json_string(model->name)}, {"parameters", json_count(model->parameters)},
        {"image_size", json_integer(model->image_size)},
        {"flop_per_step", json_number(model_flop(model, trainer->order.batch))}, {"steps", json_count(trainer->steps)},
        {"epochs", json_number(data_order_epochs(&trainer->order, trainer->steps))},
        {"resumed_at", count_or_null(trainer->first)},
        {"workers_changed_at", count_or_null(trainer->order.origin.step)},
        {"global_batch", json_count(trainer->rate.global_batch)}, {"warmup_steps", json_count(trainer->rate.warmup)},
        {"learning_rate", rate_json(trainer)}, {"loss_scale_last", json_number(trainer->loss_scale.scale)},
        {"skipped_steps", json_count(trainer->loss_scale.skipped)}, {"batch_norm_statistics", json_string(bn)},
        {"started", json_string(trainer->started)});
}

/* A format with pages leaves short buckets, and all messages within a node, in f32. */
static bool sends_only_f32(const struct trainer *trainer)
{
    const size_t page = wire_format_page(&trainer->settings->wire);
    for (size_t b = 0; b < trainer->buckets; b++)
        if (paging_applies(page, trainer->settings->layout, trainer->bucket[b].count))
            return false;
    return page > 0;
}

/* Only the host's encoders count what a format loses. A library or a GPU rounds unobserved. */
static json_t *add_wire_losses(json_t *object, const struct trainer *trainer, const struct codec_statistics *wire)
{
    const struct wire_format *format = &trainer->settings->wire;
    const bool rounds = wire_format_changes(format, DTYPE_F32) && !wire_format_has_pages(format);
    const bool device_rounds = rounds && trainer->request->device != nullptr;
    const bool is_measured =
        trainer->request->library == nullptr && !device_rounds && trainer->settings->peers == nullptr;
    return JSON_EXTEND(
        object, {"wire_infinite", is_measured ? json_count(wire->infinite) : json_null()},
        {"wire_nan", is_measured ? json_count(wire->nan) : json_null()},
        {"wire_flushed", is_measured ? json_count(wire->flushed) : json_null()},
        {"wire_error", is_measured ? json_number(wire->worst) : json_null()},
        {"wire_sum_error", trainer->settings->peers == nullptr ? json_number(codec_sum_error(wire)) : json_null()});
}

static json_t *add_exchange(json_t *object, const struct trainer *trainer, const struct codec_statistics *wire)
{
    const struct comm *comm = trainer->request->comm;
    const size_t bucket = trainer->settings->bucket;
    uint64_t hash = 0;
    const bool has_files = spec_files_hash(&trainer->settings->spec, &hash);
    object = JSON_EXTEND(
        object, {"exact", json_boolean(trainer->exact)},
        {"bucket_bytes", bucket == BUCKET_TENSOR ? json_string("tensor") : json_count(bucket)},
        {"files_hash", has_files ? summary_hash(hash) : json_null()},
        {"meetings_hash", trainer->meetings != nullptr ? summary_hash(trainer->meetings_hash) : json_null()},
        {"decided", json_name(trainer->decided.length > 0 ? trainer->decided.data : nullptr)},
        {"transport", json_string(comm_transport(comm))}, {"provider", json_name(comm_network(comm).provider)},
        {"adapter", json_name(comm_network(comm).adapters)},
        {"connections", json_count(comm_network(comm).connections)},
        {"library_network", json_name(external_network(trainer->request->library))},
        {"segment", json_count(comm_segment(comm))}, {"window", json_count(comm_window(comm))},
        {"progress", json_string(comm_has_thread(comm) ? "thread" : "between-layers")});
    if (sends_only_f32(trainer))
        object = JSON_EXTEND(object, {"wire", json_string("f32")});
    return add_wire_losses(object, trainer, wire);
}

static size_t device_memory_bytes(const struct trainer *trainer)
{
    const struct backend_ops *ops = trainer->settings->backend;
    const struct acts_request acts = steps_acts_request(trainer);
    const size_t vectors = (size_t)acts_arenas(&acts) + (trainer->ema != nullptr) + (trainer->live != nullptr);
    const size_t arenas = (vectors * trainer->model->parameters + trainer->state_count) * sizeof(float);
    return trainer->space.device == nullptr ? 0 : arenas + (ops->memory != nullptr ? ops->memory(trainer->backend) : 0);
}

static json_t *add_moved(json_t *object, const struct trainer *trainer)
{
    const struct backend_ops *ops = trainer->settings->backend;
    struct moved moved;
    uint64_t total = 0;
    if (ops->moved == nullptr)
        return JSON_EXTEND(object, {"bytes_moved_per_step", json_null()});
    ops->moved(trainer->backend, &moved);
    json_t *parts = json_object();
    for (enum moved_part part = 0; part < MOVED_PARTS; part++) {
        const uint64_t bytes = moved.bytes[part] * (part == MOVED_UPDATE ? 1 : (uint64_t)trainer->settings->accumulate);
        parts = JSON_EXTEND(parts, {moved_part_name(part), json_count(bytes)});
        total += bytes;
    }
    return JSON_EXTEND(object, {"bytes_moved_per_step", json_count(total)}, {"bytes_moved", parts});
}

static json_t *add_machine(json_t *object, const struct trainer *trainer, const struct worker_time *used)
{
    json_t *wall = json_array(), *run = json_array(), *wait = json_array(), *issue = json_array();
    for (int r = 0; r < job_size(trainer->job); r++) {
        (void)json_array_append_new(wall, json_number(used[r].wall_s));
        (void)json_array_append_new(run, json_number(used[r].run_s));
        (void)json_array_append_new(wait, json_number(used[r].wait_s));
        (void)json_array_append_new(issue, json_number(used[r].issue_s));
    }
    const struct comm_network network = comm_network(trainer->request->comm);
    json_t *processor = json_pack("{so so so so}", "wall_s", wall, "run_s", run, "wait_s", wait, "issue_s", issue);
    return JSON_EXTEND(object, {"host", json_string(job_host(trainer->job))}, {"versions", summary_versions(trainer)},
                       {"placement", json_incref(trainer->request->placement)},
                       {"workers_per_card", count_or_null((uint64_t)trainer->workers_per_gpu)},
                       {"peer_access", network.knows_peer_access ? json_boolean(network.has_peer_access) : json_null()},
                       {"device_memory_bytes", count_or_null(device_memory_bytes(trainer))}, {"processor", processor});
}

/* Return quantile `q` of the sorted times in milliseconds, without interpolation. */
static json_t *quantile_ms(const double *sorted, size_t count, double q)
{
    return count > 0 ? json_number(sorted[(size_t)ceil(q * (double)count) - 1] * 1e3) : json_null();
}

static json_t *add_times(json_t *object, const struct trainer *trainer)
{
    const struct metrics_totals *totals = metrics_totals(trainer->metrics);
    size_t count = 0;
    const double n = totals->timed, *times = metrics_sorted_times(trainer->metrics, &count);
    const bool counted = trainer->request->library == nullptr && totals->byte_steps > 0;
    return JSON_EXTEND(
        object, {"images_per_s", json_number(totals->images / totals->step_s)},
        {"step_ms", json_number(totals->step_s / n * 1e3)}, {"step_ms_p50", quantile_ms(times, count, 0.5)},
        {"step_ms_p99", quantile_ms(times, count, 0.99)}, {"compute_ms", json_number(totals->compute_s / n * 1e3)},
        {"comm_ms", json_number(totals->comm_s / n * 1e3)}, {"exposed_ms", json_number(totals->exposed_s / n * 1e3)},
        {"bytes_sent_per_step", counted ? json_integer(llround(totals->bytes / totals->byte_steps)) : json_null()},
        {"bytes_sent", counted ? json_integer(llround(totals->sent)) : json_null()},
        {"timing_skip", json_count((uint64_t)totals->timed_from)}, {"steps_timed", json_count((uint64_t)n)},
        {"quantiles_of_steps", json_count(count)});
}

/* Add the run's initial and final loss to `object`. Each is a mean over a few steps. */
static json_t *add_losses(json_t *object, const struct trainer *trainer)
{
    const struct metrics_totals *totals = metrics_totals(trainer->metrics);
    const size_t steps = (size_t)totals->steps, half = steps > 1 ? steps / 2 : 1;
    const size_t count = half < METRICS_LOSSES ? half : METRICS_LOSSES;
    double first = settings_learn(trainer->settings) ? 0 : (double)NAN, last = first;
    for (size_t i = 0; i < count; i++) {
        first += totals->first[i];
        last += totals->last[(steps - count + i) % METRICS_LOSSES];
    }
    return JSON_EXTEND(object, {"loss_first", json_number(first / (double)count)},
                       {"loss_last", json_number(last / (double)count)});
}

static json_t *add_evaluation(json_t *object, const struct trainer *trainer)
{
    const struct evaluation_results *results = &trainer->results;
    json_t *parameters = json_array(), *state = json_array();
    json_t *top1 = !isnan(results->top1_worst) ? json_array() : json_null();
    const int hashed = trainer->settings->peers == nullptr ? trainer->order.workers : 0;
    for (int worker = 0; worker < hashed; worker++) {
        const int r = trainer_rank_of(trainer, worker);
        (void)json_array_append_new(parameters, summary_hash(r >= 0 ? results->parameter_hash[r] : 0));
        (void)json_array_append_new(state, summary_hash(r >= 0 ? results->state_hash[r] : 0));
        if (!isnan(results->top1_worst))
            (void)json_array_append_new(top1, r >= 0 ? json_number(results->top1[r]) : json_null());
    }
    return JSON_EXTEND(
        object, {"top1", json_number(results->accuracy.top1)}, {"top5", json_number(results->accuracy.top5)},
        {"test_loss", json_number(results->accuracy.loss)}, {"top1_of_workers", top1},
        {"top1_worst", json_number(results->top1_worst)}, {"top1_average", json_number(results->average.top1)},
        {"top5_average", json_number(results->average.top5)}, {"test_loss_average", json_number(results->average.loss)},
        {"top1_ema", json_number(results->ema.top1)}, {"top5_ema", json_number(results->ema.top5)},
        {"test_loss_ema", json_number(results->ema.loss)}, {"consensus", json_number(results->consensus)},
        {"consensus_worst", json_number(results->consensus_worst)}, {"parameter_hash", parameters},
        {"state_hash", state});
}

/* False if the steps exchange nothing, or only through NCCL or MPI. */
static bool steps_use_comm(const struct trainer *trainer)
{
    return metrics_totals(trainer->metrics)->bytes > 0 || trainer->settings->bn == BN_SYNC;
}

enum status summary_write(struct trainer *trainer, const struct worker_time *used, json_t **summary)
{
    struct run_counters counters;
    struct usable_images usable;
    struct worker_time *all;
    json_t *fallbacks;
    struct text path = {};
    double suspended_s = (double)suspension_total_ns() * 1e-9;
    TRY(together_max(trainer->job, &suspended_s, 1));
    TRY(NEW_IN(&trainer->memory, all, (size_t)job_size(trainer->job)));
    TRY(job_gather(trainer->job, used, sizeof *used, all));
    TRY(summary_counters(trainer, &counters));
    TRY(count_usable(trainer, &usable));
    TRY(fallbacks_gather(trainer->request->fallbacks, trainer->job, steps_use_comm(trainer), &fallbacks));
    json_t *object = add_run(summary_add_init(settings_for_summary(trainer->settings), trainer), trainer);
    object = add_exchange(object, trainer, &counters.wire);
    object = add_times(object, trainer);
    if (trainer->live != nullptr && job_rank(trainer->job) == 0)
        object = live_add_summary(object, trainer);
    object = add_losses(object, trainer);
    object = add_evaluation(object, trainer);
    object = add_moved(add_machine(object, trainer, all), trainer);
    *summary =
        JSON_EXTEND(object, {"data", data_json(trainer, &counters, usable)}, {"tolerance", tolerance_json(trainer)},
                    {"model_file", trainer->settings->keeps_model ? json_string(RUN_MODEL) : json_null()},
                    {"suspended_s", json_number(suspended_s)}, {"fallbacks", fallbacks},
                    {"summary_version", json_integer(SUMMARY_VERSION)});
    if (*summary == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory for the summary");
    text_addf(&path, "%s/summary.json", tolerance_folder(trainer));
    enum status status = text_check(&path);
    if (status >= 0 && job_rank(trainer->job) == 0)
        status = json_write(text_string(&path), *summary);
    text_release(&path);
    return status;
}

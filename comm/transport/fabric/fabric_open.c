/* fabric_open.c - opening a transport collectively: the first candidate that works on all workers is taken. Jobs on one
 * node first try to do without libfabric. */
#include <stdio.h>
#include <string.h>

#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr double PROBE_SECONDS_MOST = 20.0; /* The limit applies only if another attempt can follow. */
constexpr int DROPPINGS_MOST = 3;           /* Each can cost the time limit of a probe. */

/* The providers, addresses and adapters that earlier attempts gave up. */
struct passed_over {
    struct text text;
    bool slows;            /* the job runs on less than the hosts offer, and not by the user's choice */
    enum fabric_loss loss; /* a cause of that which is no failure */
};

/* Without IPv4, verbs;ofi_rxm fails in many versions of libfabric although it lists the adapter. */
static bool has_fallback_address(const struct fabric_trial *trial)
{
    return trial->addressings > 1 && trial->addressing != FABRIC_IPV4;
}

/* Connect and probe one candidate. After a negative verdict, *out is NULL. */
static enum status attempt(const struct fabric_request *request, const struct fabric_plan *plan, size_t index,
                           struct fabric_trial *trial, struct fabric **out, struct fabric_verdict *verdict)
{
    const struct fabric_choice *choice = &plan->choice[index];
    struct job *job = request->job;
    struct fabric *fabric = nullptr;
    const bool probes =
        !request->skips_probe && job_size(job) > 1 && (choice->family == FAMILY_DEVICE || !plan->one_network);
    enum status status = fabric_connect(request, plan, choice, trial, &fabric, verdict);
    double seconds = job_deadline(job);
    if (index + 1 < plan->choices || trial->has_choice || has_fallback_address(trial))
        seconds = seconds / 3 < PROBE_SECONDS_MOST ? seconds / 3 : PROBE_SECONDS_MOST;
    const bool is_connected = status == STATUS_OK && verdict->status == STATUS_OK;
    if (is_connected && request->probe != nullptr)
        status = request->probe(request->context, &fabric->transport);
    else if (is_connected && probes)
        status = fabric_probe(fabric, job, choice->with_node, seconds, trial, verdict);
    *out = status == STATUS_OK && verdict->status == STATUS_OK ? fabric : nullptr;
    if (*out == nullptr && fabric != nullptr)
        fabric_ops.close(&fabric->transport);
    return status;
}

static void pass_over(struct passed_over *passed, const char *what, const char *how, const char *reason)
{
    text_addf(&passed->text, "%s%s%s: %s", passed->text.length > 0 ? "; " : "", what, how, reason);
}

static void begin_attempt(struct fabric_trial *trial)
{
    trial->spreads = trial->has_choice = false;
    trial->addressings = 0;
    trial->seat = nullptr;
    trial->loss = LOSS_NONE;
    text_clear(&trial->left_out);
}

/* Spread the workers over the adapters, and drop those that fail. Equally fast adapters with IPv4 addresses come before
 * that, because the site has set them up for such traffic. */
static enum status try_spreading(const struct fabric_request *request, const struct fabric_plan *plan, size_t index,
                                 struct fabric_trial *trial, struct passed_over *passed, struct fabric **fabric,
                                 struct fabric_verdict *verdict)
{
    trial->spread = true;
    trial->dropped = 0;
    for (int droppings = 0;; droppings++) {
        bool dropped = false;
        begin_attempt(trial);
        TRY(attempt(request, plan, index, trial, fabric, verdict));
        passed->slows |= *fabric != nullptr && droppings > 0;
        const bool may_drop = trial->has_choice && !trial->ipv4_as_fast && droppings < DROPPINGS_MOST;
        if (*fabric == nullptr && may_drop)
            TRY(fabric_drop_adapters(request->job, trial, &dropped));
        if (!dropped)
            return STATUS_OK;
    }
}

/* A host's adapters may lie on separate rails. If spreading over them fails, all workers try their first one. */
static enum status try_addressing(const struct fabric_request *request, const struct fabric_plan *plan, size_t index,
                                  struct fabric_trial *trial, struct passed_over *passed, struct fabric **fabric,
                                  struct fabric_verdict *verdict)
{
    TRY(try_spreading(request, plan, index, trial, passed, fabric, verdict));
    if (*fabric != nullptr || !trial->spreads || trial->ipv4_as_fast)
        return STATUS_OK;
    const struct fabric_verdict spreading = *verdict;
    trial->spread = false;
    trial->dropped = 0;
    begin_attempt(trial);
    TRY(attempt(request, plan, index, trial, fabric, verdict));
    if (*fabric != nullptr) {
        pass_over(passed, plan->choice[index].name, " on several adapters", spreading.reason);
        passed->slows = true;
    }
    return STATUS_OK;
}

static enum status try_candidate(const struct fabric_request *request, const struct fabric_plan *plan, size_t index,
                                 struct passed_over *passed, struct fabric **fabric, struct fabric_verdict *verdict)
{
    struct fabric_trial trial = {.spread = true};
    enum status status;
    while ((status = try_addressing(request, plan, index, &trial, passed, fabric, verdict)) == STATUS_OK &&
           *fabric == nullptr && has_fallback_address(&trial)) {
        char how[32];
        (void)snprintf(how, sizeof how, " with %s addresses", fabric_addressing_name(trial.addressing));
        pass_over(passed, plan->choice[index].name, how, verdict->reason);
        trial.failed[trial.addressing] = true;
    }
    if (*fabric != nullptr && trial.loss != LOSS_NONE)
        passed->loss = trial.loss;
    if (trial.left_out.length > 0)
        text_addf(&passed->text, "%s%s", passed->text.length > 0 ? "; " : "", text_string(&trial.left_out));
    text_release(&trial.left_out);
    region_release(&trial.memory);
    return status;
}

static bool is_provider_known(const struct fabric_request *request, const struct fabric_choice *choice)
{
    return request->provider != nullptr || fabric_named(choice->name) != nullptr ||
           strchr(choice->name, ';') != nullptr;
}

static enum status none_works(const struct fabric_request *request, const struct fabric_plan *plan,
                              const struct fabric_verdict *verdict, const struct text *passed_over)
{
    if (verdict->absent && !is_provider_known(request, &plan->choice[0]))
        return fabric_unknown(plan->choice[0].name);
    if (passed_over->length == 0)
        return fail(verdict->status, "%s", verdict->reason);
    return fail(verdict->status, "%s (passed over %s)", verdict->reason, text_string(passed_over));
}

/* Before sockets, look for adapters that no provider has offered. */
static enum status pass_over_hidden(const struct fabric_request *request, struct passed_over *passed)
{
    struct text notes = {};
    const enum status status = fabric_find_hidden(request, &notes, &passed->loss);
    if (passed->text.length == 0 || passed->loss != LOSS_NONE)
        text_addf(&passed->text, "%s%s", passed->text.length > 0 ? "; " : "", text_string(&notes));
    text_release(&notes);
    return status;
}

static enum status try_all(const struct fabric_request *request, const struct fabric_plan *plan,
                           struct passed_over *passed, struct fabric **fabric)
{
    bool adapter_failed = false;
    for (size_t i = 0;; i++) {
        struct fabric_verdict verdict = {.status = STATUS_OK};
        const bool last = i + 1 == plan->choices;
        if (last && i > 0 && !adapter_failed)
            TRY(pass_over_hidden(request, passed));
        TRY(try_candidate(request, plan, i, passed, fabric, &verdict));
        if (*fabric != nullptr) {
            passed->slows |= adapter_failed && plan->choice[i].family == FAMILY_IP;
            TRY(fabric_add_connections(*fabric, request, plan));
            return plan->choice[i].with_node ? fabric_add_node(*fabric, request->job) : STATUS_OK;
        }
        if (last)
            return none_works(request, plan, &verdict, &passed->text);
        if (!verdict.absent)
            pass_over(passed, plan->choice[i].name, "", verdict.reason);
        const bool ruled_out = verdict.status == STATUS_USAGE; /* by --interface */
        adapter_failed |= !verdict.absent && !verdict.unlinked && !ruled_out;
    }
}

static enum status open_libfabric(const struct fabric_request *request, struct transport **transport)
{
    struct fabric_plan plan;
    struct fabric *fabric = nullptr;
    struct passed_over passed = {.slows = false};
    TRY(fabric_choose(request, &plan));
    const enum status status = try_all(request, &plan, &passed, &fabric);
    if (status < 0 || fabric == nullptr) {
        text_release(&passed.text);
        fabric_ops.close(fabric != nullptr ? &fabric->transport : nullptr);
        return status;
    }
    fabric->passed_over = passed.text;
    fabric->transport.passed_over = passed.text.length > 0 ? text_string(&fabric->passed_over) : nullptr;
    fabric->transport.uses_rdma = fabric->family == FAMILY_DEVICE;
    fabric->transport.fell_back = passed.slows || passed.loss != LOSS_NONE;
    fabric->transport.cure = fabric_cure(passed.loss);
    if (!(fabric->traits & FABRIC_IN_KERNEL) && fabric->transport.size > 1)
        return fabric_keep(&fabric->transport, transport);
    *transport = &fabric->transport;
    return STATUS_OK;
}

/* A misspelt provider must be reported even on one node, so only known names skip libfabric. */
static bool may_skip_libfabric(const struct fabric_request *request)
{
    const char *name = request->name != nullptr ? request->name : "auto";
    const size_t prefix = strlen(FABRIC_WITH_NODE);
    if (request->provider != nullptr || job_layout(request->job)->nodes > 1)
        return false;
    return strcmp(name, "auto") == 0 || strcmp(name, "shm") == 0 ||
           (strncmp(name, FABRIC_WITH_NODE, prefix) == 0 && fabric_named(name + prefix) != nullptr);
}

enum status fabric_open(const struct fabric_request *request, struct transport **transport)
{
    TRY(fabric_parse_connections(request->connections, &(unsigned){0}));
    const enum status status = may_skip_libfabric(request) ? fabric_open_node(request, transport) : STATUS_AGAIN;
    return status == STATUS_AGAIN ? open_libfabric(request, transport) : status;
}

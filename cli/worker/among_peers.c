/* among_peers.c - see among_peers.h. */
#include "cli/worker/among_peers.h"

#include <stdcountof.h>
#include <string.h>

#include "algos/plan/spec_shape.h"
#include "base/formats/profile.h"
#include "cli/common/program.h"
#include "comm/peers/peers.h"
#include "sim/platform/platform.h"

bool among_peers(const struct option_values *options)
{
    return option_find(options->table, "peers") != nullptr && option_given(options, "peers");
}

static const struct {
    const char *keys;
    const char *accepted; /* the values that work, or NULL */
    const char *reason;
} unsupported[] = {
    {"platform|add-times", nullptr, "are not simulated"},
    {"save|ema|meetings", nullptr, "train no model"},
    {"eval", "never", "train no model"},
    {"bn", "local|averaged", "share no batch norms"},
    {"inject", nullptr, "all behave like this worker"},
    {"tolerate|max-restarts", "0", "all behave like this worker"},
    {"transport|connections", "auto", "use no network"},
    {"provider|interface", nullptr, "use no network"},
};

enum status among_peers_check(const struct option_values *options, const struct spec *spec)
{
    for (const struct option *option = options->table; option->key != nullptr; option++) {
        for (size_t k = 0; option_given(options, option->key) && k < countof(unsupported); k++) {
            const char *accepted = unsupported[k].accepted;
            if (choice_index(unsupported[k].keys, option->key) >= 0 &&
                (accepted == nullptr || choice_index(accepted, option_text(options, option->key)) < 0))
                return fail(STATUS_REFUSED, "--%s: the workers of --peers %s: remove the option", option->key,
                            unsupported[k].reason);
        }
    }
    if (spec_library(spec) != nullptr || spec_gathers(spec))
        return fail(STATUS_REFUSED, "--peers: %s cannot be emulated: time it with chorale sim train",
                    spec_gathers(spec) ? "partners that depend on time" : "MPI and NCCL");
    if (job_is_worker())
        return fail(STATUS_REFUSED, "--peers: only one worker is real: start chorale without a launcher");
    return STATUS_OK;
}

/* A replayed GPU brings its own link within a node, as in the simulator. */
static enum status use_profile(const char *path, struct platform *platform)
{
    struct profile profile = {};
    TRY(profile_read(path, &profile));
    platform_use_intra_rate(platform, profile.intra_rate);
    profile_release(&profile);
    return STATUS_OK;
}

static enum status check_links(const struct platform *platform, const struct layout *layout)
{
    const bool is_unequal = unequal_any(&platform->unequal) || layout->sites > 1;
    if (layout->nodes == 1 || !(is_unequal || platform_limits_bind(platform)))
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "--peers: the platform %s has %s, which cannot be emulated: time it with chorale sim train",
                platform->name, is_unequal ? "unequal links" : "limits per connection or adapter");
}

enum status among_peers_open(const struct option_values *options, const struct accelerator *accelerator,
                             struct worker *worker, struct transport **transport)
{
    struct platform platform;
    TRY(program_platform(option_text(options, "peers"), &platform));
    if (accelerator->profile != nullptr)
        TRY(use_profile(accelerator->profile, &platform));
    TRY(program_layout(options, &platform, worker_count(options) > 0 ? worker_count(options) : 1, &worker->layout));
    TRY(check_links(&platform, &worker->layout));
    const struct peers_request request = {
        .layout = &worker->layout,
        .latency_s = {[REACH_NODE] = platform.intra.latency_s, [REACH_NETWORK] = platform.inter.latency_s},
        .seconds_per_byte =
            {[REACH_NODE] = platform.intra.seconds_per_byte, [REACH_NETWORK] = platform.inter.seconds_per_byte},
        .device = worker->device};
    return worker->layout.workers > 1 ? peers_open(&request, transport) : solo_open(transport);
}

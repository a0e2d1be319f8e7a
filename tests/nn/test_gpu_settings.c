/* test_gpu_settings.c - the parts of training on a GPU that need no device: the loss scale and the loader threads. */
#include <criterion/criterion.h>
#include <stdcountof.h>

#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/settings.h"
#include "nn/train/step/loss_scale.h"

/* The defaults of torch.amp.GradScaler are growth_factor=2, backoff_factor=0.5 and growth_interval=2000. */
Test(loss_scale, follows_the_rule_of_pytorch_within_its_limits)
{
    struct loss_scale state = {.scale = 1 << 23};
    for (uint64_t step = 0; step < 9000; step++) {
        loss_scale_step(&state, step, step == 1500);
        const double expected = step < 1500 ? 0x1p23 : step < 3500 ? 0x1p22 : step < 5500 ? 0x1p23 : 0x1p24;
        cr_assert(state.scale == expected && loss_scale_skipped(&state, step) == (step == 1500), "step %d", (int)step);
    }
    state = (struct loss_scale){.scale = 2};
    loss_scale_step(&state, 0, true);
    loss_scale_step(&state, 1, true);
    cr_expect(state.scale == 1 && state.skipped == 1 && loss_scale_skipped(&state, 0) &&
              !loss_scale_skipped(&state, 1));
}

Test(loss_scale, is_stored_whole_and_checked)
{
    const struct loss_scale state = {.scale = 64, .good = 1999, .recent = 0x80000001, .skipped = 7};
    static const struct {
        const char *key;
        json_int_t value;
    } bad[] = {{"scale", 0}, {"scale", 48}, {"scale", 1 << 25}, {"good", 2000}, {"recent", -1}, {"skipped", -1}};
    struct loss_scale read = {};
    json_t *json = loss_scale_json(&state);
    cr_assert(loss_scale_parse(json, &read));
    cr_expect(read.scale == 64 && read.good == 1999 && read.recent == 0x80000001 && read.skipped == 7);
    cr_expect_not(loss_scale_parse(nullptr, &read));
    for (size_t k = 0; k < countof(bad); k++) {
        json_t *changed = json_deep_copy(json);
        cr_assert_eq(json_object_set_new(changed, bad[k].key, json_integer(bad[k].value)), 0);
        cr_expect_not(loss_scale_parse(changed, &read), "%s", bad[k].key);
        json_decref(changed);
    }
    json_decref(json);
}

Test(loss_scale, stays_fixed_in_a_run_of_an_earlier_release)
{
    json_t *options = json_pack("{ss}", "precision", "f16");
    for (int version = CHECKPOINT_OLDEST; version <= 3; version++)
        cr_expect_str_eq(checkpoint_former_default(version, options, "loss-scaling"), "fixed");
    json_decref(options);
}

/* Two hosts have 64 CPUs and 8 workers each. Each run of `together` ranks is bound to its share of the CPUs. */
static int loaders(unsigned together, double quota)
{
    struct host_cpus cpus[16] = {{{0}}};
    int node_of[16];
    for (unsigned rank = 0; rank < 16; rank++) {
        node_of[rank] = (int)rank / 8;
        for (unsigned cpu = 0; cpu < 8 * together; cpu++)
            host_cpus_add(&cpus[rank], rank % 8 / together * together * 8 + cpu);
    }
    return settings_loaders(cpus, &(struct layout){.workers = 16, .nodes = 2, .node_of = node_of}, 11, quota);
}

Test(loaders, leave_two_of_a_workers_cpus_free_with_any_binding)
{
    cr_expect_eq(loaders(1, 0), 6, "bound to cores");
    cr_expect_eq(loaders(4, 0), 6, "bound to sockets");
    cr_expect_eq(loaders(8, 0), 6, "not bound");
    cr_expect_eq(loaders(1, 40), 3, "the quota is that of the whole host");
    cr_expect_eq(loaders(8, 0.5), 1);
}

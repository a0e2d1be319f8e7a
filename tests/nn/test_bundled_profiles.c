/* test_bundled_profiles.c - the bundled profiles have their model's layers, and the step times of their even forms. */
#include <glob.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/formats/profile.h"
#include "nn/layer_work.h"
#include "tests/base/expect.h"

#define FOLDER CHORALE_SOURCE_DIR "/experiments/profiles/"
#define EVEN "-even.txt"

/* chorale has no GPT-2 to compare with. */
static void for_each_layered(void (*check)(const char *path))
{
    glob_t found;
    size_t checked = 0;
    cr_assert_eq(glob(FOLDER "*.txt", 0, nullptr, &found), 0); /* NOLINT(concurrency-mt-unsafe): one thread */
    for (size_t i = 0; i < found.gl_pathc; i++) {
        if (strstr(found.gl_pathv[i], EVEN) != nullptr || strstr(found.gl_pathv[i], "/gpt2-") != nullptr)
            continue;
        check(found.gl_pathv[i]);
        checked++;
    }
    globfree(&found);
    cr_expect_geq(checked, 5);
}

static void expect_current(const char *path)
{
    struct profile profile;
    struct model *model;
    struct text wanted = {};
    char *text;
    size_t length;
    EXPECT_OK(profile_read(path, &profile));
    EXPECT_OK(model_create(profile.model, profile.classes, profile.image_size, &model));
    EXPECT_OK(file_read(path, 1 << 20, &text, &length));
    layer_work_lines(model, &wanted);
    const char *before_layers = strstr(text, "\nlayer ");
    cr_expect(before_layers != nullptr && strcmp(before_layers + 1, text_string(&wanted)) == 0,
              "%s is stale: build the target write_layers, and run it on this file", path);
    free(text);
    text_release(&wanted);
    model_destroy(model);
    profile_release(&profile);
}

Test(bundled_profiles, have_the_layers_of_their_model)
{
    for_each_layered(expect_current);
}

static void expect_times_of_even_form(const char *path)
{
    char even_path[4096];
    struct profile layered, even;
    (void)snprintf(even_path, sizeof even_path, "%.*s" EVEN, (int)(strlen(path) - strlen(".txt")), path);
    if (!file_exists(even_path)) /* Only the profiles of release 0.5.0 have one. */
        return;
    EXPECT_OK(profile_read(path, &layered));
    EXPECT_OK(profile_read(even_path, &even));
    cr_expect_eq(even.layers, 0);
    for (int batch = 1; batch < 1000; batch *= 3) {
        double ours[2], theirs[2];
        profile_times(&layered, batch, &ours[0], &ours[1], nullptr);
        profile_times(&even, batch, &theirs[0], &theirs[1], nullptr);
        cr_expect(ours[0] == theirs[0] && ours[1] == theirs[1], "%s at batch %d", path, batch);
        cr_expect_eq(profile_backward_until(&layered, batch, 0), theirs[1], "%s at batch %d", path, batch);
    }
    profile_release(&layered);
    profile_release(&even);
}

Test(bundled_profiles, keep_the_step_times_of_their_even_forms)
{
    for_each_layered(expect_times_of_even_form);
}

/* The oracle is table 1 of He et al. (arXiv:1512.03385), and torchvision's count of 4.089e9 multiply-adds in all. */
Test(bundled_profiles, the_last_stage_of_resnet50_has_most_parameters_and_a_fifth_of_the_work)
{
    const double first_block = 196 * 1024 * 512.0 + 49 * (9 * 512 * 512 + 512 * 2048 + 1024 * 2048.0);
    const double later_block = 49 * (2048 * 512 + 9 * 512 * 512 + 512 * 2048.0);
    const double classifier = 2048 * 1000;
    const double stem = 112 * 112 * 49 * 3 * 64.0; /* It needs no gradient of its input. */
    const double share = (first_block + 2 * later_block + classifier) / (4.089e9 - stem / 2);
    const size_t before_last_stage = 8543296;
    struct profile profile;
    EXPECT_OK(profile_read(FOLDER "p100-fp32.txt", &profile));
    const double backward_s = 0.164 * 0.667;
    cr_expect_float_eq(profile_backward_until(&profile, 32, before_last_stage) / backward_s, share, 1e-4);
    profile_release(&profile);
}

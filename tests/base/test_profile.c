/* test_profile.c - parsing of profiles, and its error messages. */
#include <float.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>

#include "base/formats/profile.h"
#include "base/lines.h"
#include "tests/base/expect.h"

#define MODEL "model resnet50 parameters=300 classes=10 image_size=32 batch=4\n"
#define DEVICE "device P100 in a DGX-1\n"
#define STEP "step fixed=36ms per_image=4.0ms backward=0.75\n"
#define LAYERS                                                                                                         \
    "layer conv1 parameters=100 forward=1ms backward=2ms\nlayer fc parameters=200 forward=500us backward=1.5ms\n"

static void expect_time(double wanted, double seconds)
{
    cr_expect(fabs(seconds - wanted) <= 1e-12, "%.17g s instead of %.17g s", seconds, wanted);
}

static void expect_refused(const char *fragment, const char *text)
{
    struct profile profile;
    EXPECT_FAIL(STATUS_FORMAT, fragment, profile_parse(text, "p.txt", &profile));
    cr_expect(strstr(status_message(), "p.txt") != nullptr, "\"%s\" does not name the file", status_message());
    cr_expect_null(profile.layer);
}

static double forward_until(const char *text, size_t offset)
{
    struct profile profile;
    EXPECT_OK(profile_parse(text, "p.txt", &profile));
    const double seconds = profile_forward_until(&profile, 16, offset);
    profile_release(&profile);
    return seconds;
}

Test(profile, a_layer_needs_all_its_parameters_when_it_begins)
{
    expect_time(0, forward_until(MODEL DEVICE LAYERS, 99));
    expect_time(4e-3, forward_until(MODEL DEVICE LAYERS, 100));
    expect_time(4e-3, forward_until(MODEL DEVICE LAYERS, 299));
    expect_time(5e-3, forward_until(MODEL DEVICE STEP, 60));
    expect_time(20e-3,
                forward_until(MODEL DEVICE STEP "layer a parameters=100 work=4\nlayer b parameters=200 work=1\n", 100));
}

Test(profile, names_who_fills_the_buckets)
{
    struct profile profile;
    cr_assert_eq(profile_parse("model m parameters=7\ndevice d\nbuckets ddp\nstep fixed=1s per_image=0s backward=0.5\n",
                               "p", &profile),
                 STATUS_OK);
    cr_expect(profile.ddp);
    cr_expect_eq(profile_parse("model m parameters=7\ndevice d\nbuckets\n", "p", &profile), STATUS_FORMAT);
}

static bool is_cpu(const char *lines)
{
    char text[512];
    struct profile profile;
    (void)snprintf(text, sizeof text, MODEL STEP "%s\n", lines);
    EXPECT_OK(profile_parse(text, "p.txt", &profile));
    const bool cpu = profile.cpu;
    profile_release(&profile);
    return cpu;
}

Test(profile, the_kind_line_overrides_any_name)
{
    cr_expect(is_cpu("device EPYC 7763\nkind cpu"));
    cr_expect(is_cpu("Kind CPU\ndevice EPYC 7763"));
    cr_expect_not(is_cpu("device cpu offload on an A100\nkind gpu"));
    cr_expect_not(is_cpu("kind gpu\ndevice cpu offload on an A100"));
    expect_refused("use cpu or gpu", MODEL DEVICE STEP "kind tpu\n");
    expect_refused("use cpu or gpu", MODEL DEVICE STEP "kind\n");
    expect_refused("line 4", MODEL DEVICE STEP "kind cpu\nkind gpu\n");
}

Test(profile, without_a_kind_only_the_forms_of_the_releases_mean_a_cpu)
{
    cr_expect(is_cpu("device cpu threads=2 oneDNN 2.6.3, avx2"));
    cr_expect(is_cpu("device cpu"));
    cr_expect(is_cpu("device CPU, 8 cores"));
    cr_expect(is_cpu("device a pass of 12.5 ms (measured on cpu)"));
    cr_expect(is_cpu("device a pass of 1e+06 ms (measured on cpu)"));
    cr_expect_not(is_cpu("device a pass of 12.5 ms (measured on cuda:0)"));
    cr_expect_not(is_cpu("device a pass of 12.5 ms (given)"));
    cr_expect_not(is_cpu("device NVIDIA GH200 with Grace CPU"));
    cr_expect_not(is_cpu("device cpus feed an A100"));
}

Test(profile, parses_the_affine_form)
{
    struct profile profile;
    double forward_s;
    double backward_s;
    bool scaled = true;
    EXPECT_OK(profile_parse("# TensorFlow's figures\n\n" MODEL "  " DEVICE STEP "# end", "p.txt", &profile));
    cr_expect_str_eq(profile.model, "resnet50");
    cr_expect_str_eq(profile.device, "P100 in a DGX-1");
    cr_expect_eq(profile.parameters, (size_t)300);
    cr_expect_eq(profile.classes, 10);
    cr_expect_eq(profile.image_size, 32);
    cr_expect_eq(profile.batch, 4);
    cr_expect(profile.affine);
    profile_times(&profile, 32, &forward_s, &backward_s, &scaled);
    expect_time(0.041, forward_s);
    expect_time(0.123, backward_s);
    cr_expect(!scaled, "an affine profile holds for every batch");
    profile_release(&profile);
}

#define WORK "layer conv1 parameters=100 work=9\nlayer pool parameters=0 work=1\nlayer fc parameters=200 work=2\n"

Test(profile, divides_a_steps_backward_pass_by_the_layers_work)
{
    struct profile profile;
    EXPECT_OK(profile_parse("model m parameters=300\n" DEVICE STEP WORK, "p.txt", &profile));
    expect_time(0.123 * 2 / 12, profile_backward_until(&profile, 32, 299));
    expect_time(0.123 * 2 / 12, profile_backward_until(&profile, 32, 100));
    expect_time(0.123, profile_backward_until(&profile, 32, 99));
    expect_time(0.030 * 2 / 12, profile_backward_until(&profile, 1, 100));
    profile_release(&profile);
    expect_refused("divides the time of a step line", MODEL DEVICE WORK);
    expect_refused("divides the time of a step line", MODEL DEVICE LAYERS WORK);
    expect_refused("not both", MODEL DEVICE STEP WORK LAYERS);
    expect_refused("no layer has any work", MODEL DEVICE STEP "layer all parameters=300 work=0\n");
    expect_refused("forward", MODEL DEVICE STEP "layer all parameters=300 work=1 forward=1ms\n");
}

Test(profile, parses_layer_times)
{
    struct profile profile;
    double forward_s;
    double backward_s;
    bool scaled = true;
    EXPECT_OK(profile_parse(MODEL DEVICE LAYERS, "p.txt", &profile));
    cr_assert(profile.layer != nullptr && profile.layers == 2);
    cr_expect_str_eq(profile.layer[1].name, "fc");
    cr_expect_eq(profile.layer[1].parameters, (size_t)200);
    profile_times(&profile, 4, &forward_s, &backward_s, &scaled);
    expect_time(0.0015, forward_s);
    expect_time(0.0035, backward_s);
    cr_expect(!scaled);
    profile_times(&profile, 8, &forward_s, &backward_s, &scaled);
    expect_time(0.003, forward_s);
    cr_expect(scaled);
    profile_release(&profile);
}

Test(profile, completes_the_last_gradients_first)
{
    struct profile profile;
    EXPECT_OK(profile_parse(MODEL DEVICE LAYERS, "p.txt", &profile));
    expect_time(0, profile_backward_until(&profile, 4, 300));
    expect_time(1.5e-3, profile_backward_until(&profile, 4, 299));
    expect_time(1.5e-3, profile_backward_until(&profile, 4, 100));
    expect_time(3.5e-3, profile_backward_until(&profile, 4, 99));
    expect_time(3.5e-3, profile_backward_until(&profile, 4, 0));
    expect_time(7e-3, profile_backward_until(&profile, 8, 0));
    profile_release(&profile);
    EXPECT_OK(profile_parse(MODEL DEVICE STEP, "p.txt", &profile)); /* backward: 0.75 (36 + 4 * 4) ms */
    expect_time(0, profile_backward_until(&profile, 4, 300));
    expect_time(13e-3, profile_backward_until(&profile, 4, 200));
    expect_time(39e-3, profile_backward_until(&profile, 4, 0));
    profile_release(&profile);
}

Test(profile, optional_fields_are_zero)
{
    struct profile profile;
    EXPECT_OK(profile_parse("model cnn parameters=5\n" DEVICE STEP, "p.txt", &profile));
    cr_expect_eq(profile.classes, 0);
    cr_expect_eq(profile.image_size, 0);
    cr_expect_eq(profile.batch, 0);
    profile_release(&profile);
}

Test(profile, refuses_unknown_words_and_fields)
{
    expect_refused("p.txt:2: unknown word \"devise\"", MODEL "devise P100\n" STEP);
    expect_refused("p.txt:1: unknown field \"parameter\" of \"model\": did you mean parameters=?",
                   "model a parameter=5\n" DEVICE STEP);
    expect_refused("valid fields are parameters= forward= backward=",
                   MODEL DEVICE "layer a parameters=1 zzzzzzzzz=2\n");
    expect_refused("p.txt:3: \"fast\" is not of the form key=value", MODEL DEVICE "step fast\n");
}

Test(profile, refuses_bad_values)
{
    expect_refused("p.txt:3: fixed: \"36\" is not a number with its unit",
                   MODEL DEVICE "step fixed=36 per_image=4ms backward=0.7\n");
    expect_refused("backward=1.5 is out of bounds: use 0 to 1",
                   MODEL DEVICE "step fixed=36ms per_image=4ms backward=1.5\n");
    expect_refused("per_image=-4ms is out of bounds", MODEL DEVICE "step fixed=36ms per_image=-4ms backward=0.5\n");
    expect_refused("per_image=infs is out of bounds", MODEL DEVICE "step fixed=36ms per_image=infs backward=0.5\n");
    expect_refused("parameters=1.5: use a whole number", "model a parameters=1.5\n" DEVICE STEP);
    expect_refused("parameters=0 is out of bounds", "model a parameters=0\n" DEVICE STEP);
    expect_refused("takes no time", MODEL DEVICE "step fixed=0ms per_image=0ms backward=0.5\n");
}

Test(profile, refuses_missing_or_repeated_entries)
{
    expect_refused("no model line", DEVICE STEP);
    expect_refused("no device line", MODEL STEP);
    expect_refused("no times", MODEL DEVICE);
    expect_refused("no model line", "");
    expect_refused("p.txt:1: \"model\" lacks its name", "model\n");
    expect_refused("p.txt:2: \"device\" lacks its name", MODEL "device\n" STEP);
    expect_refused("p.txt:3: \"step\" lacks backward=", MODEL DEVICE "step fixed=36ms per_image=4ms\n");
    expect_refused("p.txt:2: \"model\" appears twice: the first is in line 1", MODEL MODEL DEVICE STEP);
    expect_refused("fixed= appears twice: keep one",
                   MODEL DEVICE "step fixed=1ms fixed=2ms per_image=4ms backward=0.5\n");
}

Test(profile, refuses_both_forms)
{
    expect_refused(
        "p.txt:4: a profile has one step line or layer lines with times, not both (the other kind is in line 3)",
        MODEL DEVICE STEP LAYERS);
    expect_refused(
        "p.txt:5: a profile has one step line or layer lines with times, not both (the other kind is in line 3)",
        MODEL DEVICE LAYERS STEP);
}

Test(profile, layers_agree_with_the_model)
{
    expect_refused("the layers have 300 parameters, the model line says 304",
                   "model a parameters=304 batch=1\n" DEVICE LAYERS);
    for (size_t parameters = 298; parameters <= 303; parameters++) {
        char text[512];
        struct profile profile;
        size_t listed = 0;
        (void)snprintf(text, sizeof text, "model a parameters=%zu batch=1\n%s", parameters, DEVICE LAYERS);
        cr_assert_eq(profile_parse(text, "p.txt", &profile), STATUS_OK, "%s", status_message());
        for (size_t i = 0; i < profile.layers; i++)
            listed += profile.layer[i].parameters;
        cr_expect(profile.parameters == parameters && listed == parameters);
        profile_release(&profile);
    }
    expect_refused("add batch= to the model line", "model a parameters=300\n" DEVICE LAYERS);
}

Test(profile, layers_of_batch_0_do_not_scale)
{
    struct profile profile;
    double forward_s, backward_s;
    bool scaled = true;
    cr_assert_eq(profile_parse("model a parameters=3 batch=0\n" DEVICE "layer b parameters=3 forward=1s backward=2s\n",
                               "file", &profile),
                 STATUS_OK);
    profile_times(&profile, 32, &forward_s, &backward_s, &scaled);
    cr_expect(forward_s == 1 && backward_s == 2 && !scaled);
    profile_release(&profile);
}

Test(profile, refuses_overlong_input)
{
    char text[2 * LINE_BYTES + 64];
    (void)memset(text, 'x', sizeof text);
    text[sizeof text - 1] = '\0';
    expect_refused("p.txt:1: a line of", text);
    text[100] = '\0';
    (void)memcpy(text, "model ", 6);
    expect_refused("is longer than 31 bytes", text);
    expect_refused("more than 16 words", "model a b c d e f g h i j k l m n o p q\n");
}

Test(profile, reports_a_missing_file)
{
    struct profile profile;
    EXPECT_FAIL(STATUS_IO, "/nonexistent/p.txt", profile_read("/nonexistent/p.txt", &profile));
    profile_release(&profile);
}

Test(profile, reads_the_shipped_files)
{
    static const char *const names[] = {"p100-fp32.txt", "v100-fp32.txt"};
    for (size_t i = 0; i < countof(names); i++) {
        char path[512];
        struct profile profile;
        double forward_s;
        double backward_s;
        (void)snprintf(path, sizeof path, CHORALE_SOURCE_DIR "/experiments/profiles/%s", names[i]);
        EXPECT_OK(profile_read(path, &profile));
        cr_expect_eq(profile.parameters, (size_t)25557032);
        profile_times(&profile, 32, &forward_s, &backward_s, nullptr);
        cr_expect(forward_s > 0.01 && backward_s > forward_s && backward_s < 0.2, "%s: %g s and %g s", names[i],
                  forward_s, backward_s);
        profile_release(&profile);
    }
}

Test(profile, refuses_the_layers_of_another_model)
{
    struct profile profile;
    cr_expect_eq(profile_parse("model m parameters=1000\n" DEVICE "step fixed=2s per_image=0s backward=0.5\n" WORK,
                               "p.txt", &profile),
                 STATUS_FORMAT);
    cr_expect_not_null(strstr(status_message(), "remove the layer lines"));
}

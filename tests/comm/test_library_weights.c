/* test_library_weights.c - a 16-bit wire format must not erase a method's small updates, or change the workers' mean.
 * Simulated workers minimise a quadratic loss whose minimum lies a few spacings of bf16 from the start. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/rng.h"
#include "comm/library/chorale.h"
#include "tests/base/expect.h"

TestSuite(library_weights, .timeout = 300);

enum { COUNT = 150, STEPS = 240, MOST = 13 };
constexpr double RATE = 0.004; /* Each update is below a thirtieth of bf16's spacing, and below a quarter of f16's. */
constexpr double DISTANCE = 0.002; /* from the start to the minimum */
/* The sums of an exchange are in f32, so each step may err by a few of that type's spacings. */
#define MOST_DRIFT (STEPS * 4 * 0x1p-27)

static const size_t tensors[] = {100, 1, 49};

struct setting {
    const char *method, *wire;
    int workers, node_workers;
};

static double uniform(uint64_t seed, size_t index)
{
    return (double)rng_below(seed, index, 2001) / 1000 - 1;
}

static float start_of(size_t i)
{
    return (float)(0.1 + 0.02 * uniform(1, i));
}

static double minimum_of(size_t i)
{
    return (double)start_of(i) + DISTANCE * uniform(2, i);
}

static chorale_method *open_method(struct setting setting)
{
    char path[] = "/tmp/chorale-nodes-XXXXXX";
    float start[COUNT];
    chorale_method *method;
    const int file = mkstemp(path);
    cr_assert_geq(file, 0);
    dprintf(file,
            "platform nodes\nnode workers=%d\nreduce cost=0ns/B\nlink intra latency=1us bandwidth=10GB/s\n"
            "link inter latency=10us bandwidth=1GB/s\n",
            setting.node_workers);
    close(file);
    for (size_t i = 0; i < COUNT; i++)
        start[i] = start_of(i);
    const chorale_method_options options = {.size = sizeof options,
                                            .method = setting.method,
                                            .wire = setting.wire,
                                            .tensor_sizes = tensors,
                                            .tensors = 3,
                                            .start = start,
                                            .seed = 3,
                                            .steps = STEPS,
                                            .workers = setting.workers,
                                            .platform = path,
                                            .pass_seconds = 0.01,
                                            .inject = "vary=0.2"};
    const int status = chorale_method_open(nullptr, &options, &method);
    unlink(path);
    cr_assert_eq(status, CHORALE_OK, "%s: %s", setting.method, chorale_error());
    return method;
}

struct outcome {
    double gain;  /* the share of the loss that the workers' mean has lost */
    double drift; /* the most by which the workers' mean differs from the start plus the mean of their updates */
};

static void perform(const chorale_turn *turn, int workers, double *expected_mean)
{
    const uint64_t noise = 7 + turn->step * MOST + (uint64_t)turn->rank;
    for (size_t i = 0; turn->kind == CHORALE_PASS && i < COUNT; i++)
        turn->gradient[i] = (float)((double)turn->parameters[i] - minimum_of(i) + DISTANCE * uniform(noise, i));
    for (size_t i = 0; turn->kind == CHORALE_UPDATE && i < COUNT; i++) {
        const float before = turn->parameters[i];
        turn->parameters[i] -= (float)RATE * turn->gradient[i];
        expected_mean[i] += ((double)turn->parameters[i] - (double)before) / (turn->for_all ? 1 : workers);
    }
}

static struct outcome train(struct setting setting)
{
    chorale_method *method = open_method(setting);
    chorale_turn turn = {.size = sizeof turn};
    double expected_mean[COUNT], first_loss = 0, loss = 0, drift = 0;
    for (size_t i = 0; i < COUNT; i++)
        expected_mean[i] = (double)start_of(i);
    do {
        cr_assert_eq(chorale_method_next(method, RATE, &turn), CHORALE_OK, "%s", chorale_error());
        perform(&turn, setting.workers, expected_mean);
    } while (turn.kind != CHORALE_OVER);
    for (size_t i = 0; i < COUNT; i++) {
        double mean = 0;
        for (int rank = 0; rank < setting.workers; rank++)
            mean += (double)chorale_method_parameters(method, rank)[i] / setting.workers;
        drift = fmax(drift, fabs(mean - expected_mean[i]));
        first_loss += pow((double)start_of(i) - minimum_of(i), 2);
        loss += pow(mean - minimum_of(i), 2);
    }
    chorale_method_close(method);
    return (struct outcome){.gain = 1 - loss / first_loss, .drift = drift};
}

static const struct {
    const char *method;
    bool keeps_mean; /* its exchanges only average */
} methods[] = {{"gossip", true},
               {"gossip:graph=ring,order=overlapped", true},
               {"gossip:period=5,final=mean", true},
               {"sgp", true},
               {"sgp:order=overlapped", true},
               {"local:period=4", true},
               {"local:period=4,late=2,inner=rhd", true},
               {"sparta", true},
               {"ad-psgd", true},
               {"local:period=4,inner=quorum", true},
               {"gradient-tracking:graph=ring", true},
               {"noloco:period=4", false},
               {"relay-sum", false}};

/* A node of 10 sends its results in two messages. */
static const struct {
    int workers, node_workers;
} teams[] = {{2, 1}, {7, 1}, {11, 8}, {MOST, 10}};

Test(library_weights, small_updates_survive_and_the_mean_is_kept)
{
    for (size_t m = 0; m < countof(methods); m++) {
        for (size_t t = 0; t < countof(teams); t++) {
            struct setting setting = {methods[m].method, "f32", teams[t].workers, teams[t].node_workers};
            const struct outcome exact = train(setting);
            for (int format = 0; format < 2; format++) {
                setting.wire = format == 0 ? "bf16" : "f16";
                const struct outcome half = train(setting);
                cr_expect(exact.gain > 0.1 && half.gain >= 0.9 * exact.gain, "%s, %s on %d: gain %g against %g",
                          setting.method, setting.wire, setting.workers, half.gain, exact.gain);
                cr_expect(!methods[m].keeps_mean || half.drift < MOST_DRIFT,
                          "%s, %s on %d: the mean drifts by %g, with f32 by %g", setting.method, setting.wire,
                          setting.workers, half.drift, exact.drift);
            }
        }
    }
}

Test(library_weights, the_former_rounding_erases_them)
{
    static const char *const frozen[] = {"gossip", "local:period=4", "ad-psgd"};
    for (size_t m = 0; m < countof(frozen); m++) {
        const struct outcome rounded = train((struct setting){frozen[m], "bf16:weights=rounded", 7, 1});
        cr_expect(rounded.gain < 0.1 && rounded.drift > 1e-4, "%s: gain %g", frozen[m], rounded.gain);
    }
}

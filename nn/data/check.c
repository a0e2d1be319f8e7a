/* check.c - see check.h. */
#include "nn/data/check.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/memory.h"
#include "base/rng.h"
#include "nn/data/copies.h"
#include "nn/data/faults.h"

enum {
    SAMPLE = 1000,
    LEAST_SAMPLE = 100,  /* of images that are so large that SAMPLE_PIXELS ends the sample early */
    CONVINCING_BAD = 100 /* so many bad images give their share to within about a tenth */
};
constexpr double SAMPLE_PIXELS = 256e6;

struct check {
    const struct data *data;
    struct data_facts facts;
    struct data_scratch *scratch;
    bool test;
    size_t count;
    size_t looked, bad;
    double pixels;   /* of the decoded images */
    bool *decodes;   /* per class: one of its images has been decoded */
    size_t last_bad; /* an example for the message */
};

static enum status try_image(struct check *check, size_t index)
{
    int width = 0, height = 0;
    const enum status status = data_check_image(check->data, check->scratch, check->test, index, true, &width, &height);
    check->looked++;
    if (status == STATUS_FORMAT) {
        check->bad++;
        check->last_bad = index;
        return STATUS_OK;
    }
    check->pixels += (double)width * height;
    check->decodes[data_label(check->data, check->test, index)] = true;
    return status;
}

static bool has_too_many_bad(const struct check *check)
{
    return check->bad > images_tolerated(check->looked);
}

/* A sample with too many bad images grows until chance can't explain them. */
static bool sample_suffices(const struct check *check)
{
    if (check->looked == check->count)
        return true;
    if (has_too_many_bad(check))
        return check->bad >= CONVINCING_BAD;
    return check->looked >= SAMPLE || (check->looked >= LEAST_SAMPLE && check->pixels >= SAMPLE_PIXELS);
}

static enum status refuse_undecodable(const struct check *check, const char *which, size_t example)
{
    struct text name = {};
    data_name(check->data, check->test, example, &name);
    const enum status status = fail(STATUS_REFUSED, "data %s: %s can't be decoded, such as %s: " DATA_REPAIR,
                                    check->facts.path, which, text_string(&name));
    text_release(&name);
    return status;
}

static enum status check_sample(struct check *check)
{
    char which[100];
    const uint64_t key = rng_key(0, "check", 0, 0);
    while (!sample_suffices(check))
        TRY(try_image(check, (size_t)rng_permute(key, check->count, check->looked)));
    if (!has_too_many_bad(check))
        return STATUS_OK;
    (void)snprintf(which, sizeof which, "%zu of %zu checked %s images", check->bad, check->looked,
                   check->test ? "test" : "training");
    return refuse_undecodable(check, which, check->last_bad);
}

static enum status check_classes(struct check *check)
{
    for (size_t index = 0; index < check->count; index++)
        if (!check->decodes[data_label(check->data, check->test, index)])
            TRY(try_image(check, index));
    for (size_t index = 0; index < check->count; index++)
        if (!check->decodes[data_label(check->data, check->test, index)])
            return refuse_undecodable(check, check->test ? "a class's test images" : "a class's training images",
                                      index);
    return STATUS_OK;
}

static enum status check_files(struct check *check)
{
    TRY(data_scratch_open(check->data, &check->scratch));
    TRY(NEW(check->decodes, (size_t)data_classes(check->data)));
    TRY(check_sample(check));
    return check_classes(check);
}

enum status data_check(const struct data *data, bool test)
{
    struct check check = {.data = data, .test = test, .count = test ? data_test_count(data) : data_train_count(data)};
    data_facts(data, &check.facts);
    const char *fault = test ? check.facts.test_fault : check.facts.train_fault;
    if (!check.facts.checked)
        return STATUS_OK;
    if (fault != nullptr)
        return fail(STATUS_REFUSED, "data %s: %s" DATA_ACCEPT, check.facts.path, fault);
    if (test && check.facts.checks_leaks && !check.facts.repeats)
        TRY(data_check_copies(data));
    if (!check.facts.has_files)
        return STATUS_OK;
    const enum status status = check_files(&check);
    data_scratch_close(check.scratch);
    free(check.decodes);
    return status;
}

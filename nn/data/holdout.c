/* holdout.c - see holdout.h. */
#include "nn/data/holdout.h"

#include <stdlib.h>

#include "base/rng.h"
#include "nn/data/data.h"

struct holdout {
    struct reader reader;
    const struct data_set *whole;
    size_t *source[PARTS]; /* each sample's index in the training set of `whole` */
};

static enum status view_pixels(const struct data_set *view, enum part part, size_t index, uint8_t *to)
{
    const struct holdout *holdout = view->state;
    return holdout->whole->reader->pixels(holdout->whole, PART_TRAIN, holdout->source[part][index], to);
}

static enum status view_encoded(const struct data_set *view, enum part part, size_t index, struct bytes *bytes)
{
    const struct holdout *holdout = view->state;
    return holdout->whole->reader->encoded(holdout->whole, PART_TRAIN, holdout->source[part][index], bytes);
}

static uint64_t view_length(const struct data_set *view, enum part part, size_t index)
{
    const struct holdout *holdout = view->state;
    return holdout->whole->reader->length(holdout->whole, PART_TRAIN, holdout->source[part][index]);
}

static void view_name(const struct data_set *view, enum part part, size_t index, struct text *text)
{
    const struct holdout *holdout = view->state;
    holdout->whole->reader->name_of(holdout->whole, PART_TRAIN, holdout->source[part][index], text);
}

enum status holdout_choose(const struct data_set *set, enum part part, size_t count, size_t *chosen)
{
    const uint64_t all = set->count[part], key = rng_key(0, "holdout", 0, 0);
    uint32_t *sorted = nullptr;
    const enum status status = data_sort_by_label(set->label[part], all, set->classes, &sorted);
    for (size_t k = 0; status >= 0 && k < count; k++)
        chosen[rng_permute(key, count, k)] = sorted[(k * all + all / 2) / count];
    free(sorted);
    return status;
}

static enum status divide(struct holdout *holdout, size_t count)
{
    const size_t all = holdout->whole->count[PART_TRAIN];
    bool *held = nullptr;
    TRY(holdout_choose(holdout->whole, PART_TRAIN, count, holdout->source[PART_TEST]));
    TRY(NEW(held, all));
    for (size_t k = 0; k < count; k++)
        held[holdout->source[PART_TEST][k]] = true;
    for (size_t index = 0, kept = 0; index < all; index++)
        if (!held[index])
            holdout->source[PART_TRAIN][kept++] = index;
    free(held);
    return STATUS_OK;
}

enum status holdout_open(const struct data_set *whole, size_t count, struct data_set *view)
{
    const struct reader *reader = whole->reader;
    const size_t all = whole->count[PART_TRAIN];
    struct holdout *holdout = nullptr;
    *view = *whole;
    view->memory = (struct region){};
    view->notes = (struct text){};
    view->files = nullptr;
    view->state = nullptr;
    view->fault[PART_TEST] = whole->fault[PART_TRAIN];
    if (count == DATA_HOLD_OUT_ALL)
        count = all;
    else if (count >= all)
        return fail(STATUS_USAGE, "--holdout=%zu: the training set has only %zu image%s: hold out fewer", count, all,
                    plural(all));
    TRY(NEW_IN(&view->memory, holdout, 1));
    *holdout = (struct holdout){.reader = {.name = reader->name,
                                           .pixels = reader->pixels != nullptr ? view_pixels : nullptr,
                                           .encoded = reader->encoded != nullptr ? view_encoded : nullptr,
                                           .length = reader->length != nullptr ? view_length : nullptr,
                                           .name_of = view_name},
                                .whole = whole};
    view->reader = &holdout->reader;
    view->state = holdout;
    for (enum part part = PART_TRAIN; part < PARTS; part++) {
        TRY(set_labels(view, part, part == PART_TEST ? count : all - count));
        TRY(NEW_IN(&view->memory, holdout->source[part], view->count[part]));
    }
    TRY(divide(holdout, count));
    for (enum part part = PART_TRAIN; part < PARTS; part++)
        for (size_t i = 0; i < view->count[part]; i++)
            view->label[part][i] = whole->label[PART_TRAIN][holdout->source[part][i]];
    text_add(&view->notes, text_string(&whole->notes));
    return text_check(&view->notes);
}

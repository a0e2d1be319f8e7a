/* classes.c - see classes.h. */
#include "nn/train/weights/classes.h"

#include <stdio.h>

/* Return the name in the form in which weights store it, or NULL if memory is short. The caller owns it. */
static json_t *name_in_data(const struct data *data, int number)
{
    struct data_facts facts;
    data_facts(data, &facts);
    return json_name(facts.class_name[number]);
}

/* The result is borrowed. It is NULL beyond the last class. */
static const json_t *name_in_weights(const struct weights *weights, int number)
{
    return json_array_get(weights->class_names, (size_t)number);
}

static bool both_have_names(const struct weights *weights, const struct data *data)
{
    struct data_facts facts;
    data_facts(data, &facts);
    const int classes = weights->model->classes;
    bool are_named = !weights->headless && json_array_size(weights->class_names) == (size_t)classes;
    for (int c = 0; are_named && c < classes; c++)
        are_named = json_is_string(name_in_weights(weights, c));
    return are_named && facts.class_name != nullptr;
}

/* Give class `number` of the data the first output in [first, end) that has its name and is not yet taken. */
static enum status take_output(const struct weights *weights, const struct data *data, int number, int first, int end,
                               bool *taken, int32_t *output)
{
    json_t *name = name_in_data(data, number);
    if (name == nullptr)
        return fail(STATUS_NO_MEMORY, "class names: out of memory");
    *output = CLASS_UNKNOWN;
    for (int k = first; k < end && *output == CLASS_UNKNOWN; k++) {
        if (json_equal(name, name_in_weights(weights, k)) && !taken[k]) {
            taken[k] = true;
            *output = k;
        }
    }
    json_decref(name);
    return STATUS_OK;
}

enum status classes_match(const struct weights *weights, const struct data *data, struct region *memory,
                          struct class_match *match)
{
    const int classes = data_classes(data);
    const int outputs = weights->model->classes;
    bool *taken;
    *match = (struct class_match){.by_name = false};
    if (!both_have_names(weights, data))
        return STATUS_OK;
    TRY(NEW_IN(memory, match->output, (size_t)classes));
    TRY(NEW_IN(memory, taken, (size_t)outputs));
    /* Equal numbers go first, because a name can occur twice, as "crane" does in ImageNet. */
    for (int c = 0; c < classes; c++)
        TRY(take_output(weights, data, c, c, c + 1, taken, &match->output[c]));
    for (int c = 0; c < classes; c++) {
        if (match->output[c] == CLASS_UNKNOWN)
            TRY(take_output(weights, data, c, 0, outputs, taken, &match->output[c]));
        const bool is_shared = match->output[c] != CLASS_UNKNOWN;
        const bool numbers_agree = match->output[c] == c && classes == outputs;
        match->by_name |= is_shared && !numbers_agree;
    }
    return STATUS_OK;
}

bool classes_differ(const struct weights *weights, const struct data *data, char difference[CLASS_DIFFERENCE_BYTES])
{
    bool differs = false;
    if (!both_have_names(weights, data))
        return false;
    for (int c = 0; !differs && c < data_classes(data) && c < weights->model->classes; c++) {
        json_t *name = name_in_data(data, c);
        const json_t *trained = name_in_weights(weights, c);
        differs = name != nullptr && !json_equal(name, trained);
        if (differs)
            (void)snprintf(difference, CLASS_DIFFERENCE_BYTES,
                           "class %d is %.80s in the data, but %.80s in the weights", c, json_string_value(name),
                           json_string_value(trained));
        json_decref(name);
    }
    return differs;
}

/* stored_order.c - see stored_order.h. */
#include "nn/train/files/stored_order.h"

#include <stdlib.h>
#include <string.h>

#include "algos/node_order.h"
#include "base/memory.h"

/* NULL stands for zeros. */
static json_t *numbers_json(const int *numbers, int count)
{
    json_t *array = json_array();
    for (int i = 0; i < count; i++)
        if (json_array_append_new(array, json_integer(numbers != nullptr ? numbers[i] : 0)) != 0) {
            json_decref(array);
            return nullptr;
        }
    return array;
}

json_t *stored_order_json(const struct layout *layout)
{
    return JSON_EXTEND(json_object(), {"by_rank", json_boolean(layout->keeps_rank_order)},
                       {"node_of", numbers_json(layout->node_of, layout->workers)},
                       {"site_of", numbers_json(layout->site_of, layout->workers)});
}

static enum status invalid(void)
{
    return fail(STATUS_FORMAT, "--resume: the checkpoint's header field \"" STORED_ORDER_KEY "\" is invalid");
}

/* Nodes and sites are numbered by their lowest ranks. */
static enum status parse_numbers(const json_t *array, int count, int *numbers, int *distinct)
{
    *distinct = 0;
    for (int i = 0; i < count; i++) {
        const json_t *number = json_array_get(array, (size_t)i);
        if (!json_is_integer(number) || json_integer_value(number) < 0 || json_integer_value(number) > *distinct)
            return invalid();
        numbers[i] = (int)json_integer_value(number);
        *distinct += numbers[i] == *distinct;
    }
    return STATUS_OK;
}

/* The caller releases `layout`, even after a failure. */
static enum status parse_layout(const json_t *stored, int workers, struct layout *layout)
{
    TRY(layout_flat(workers, layout));
    TRY(parse_numbers(json_object_get(stored, "node_of"), workers, layout->node_of, &layout->nodes));
    TRY(NEW(layout->site_of, (size_t)workers));
    TRY(parse_numbers(json_object_get(stored, "site_of"), workers, layout->site_of, &layout->sites));
    return layout_set_sites(layout, layout->site_of);
}

static bool have_same_sizes(const struct layout *a, const struct layout *b)
{
    struct text one = {}, other = {};
    layout_describe_sites(a, &one);
    layout_describe_sites(b, &other);
    const bool same = strcmp(text_string(&one), text_string(&other)) == 0;
    text_release(&one);
    text_release(&other);
    return same;
}

/* The layouts have the same sizes. */
static bool have_same_places(const struct layout *a, const struct layout *b)
{
    const size_t bytes = (size_t)a->workers * sizeof(int);
    return memcmp(a->node_of, b->node_of, bytes) == 0 && (a->sites == 0 || memcmp(a->site_of, b->site_of, bytes) == 0);
}

static enum status restore_places(const json_t *stored, struct layout *layout, bool *is_foreign)
{
    struct layout former;
    if (json_array_size(json_object_get(stored, "node_of")) != (size_t)layout->workers)
        return STATUS_OK;
    const enum status status = parse_layout(stored, layout->workers, &former);
    *is_foreign = status >= 0 && have_same_sizes(&former, layout) && !have_same_places(&former, layout);
    if (*is_foreign) {
        layout_release(layout);
        *layout = former;
    } else {
        layout_release(&former);
    }
    return status;
}

enum status stored_order_restore(const json_t *header, struct layout *layout, bool *is_foreign)
{
    const json_t *stored = json_object_get(header, STORED_ORDER_KEY);
    const json_t *by_rank = json_object_get(stored, "by_rank");
    *is_foreign = false;
    if (stored != nullptr && !json_is_boolean(by_rank))
        return invalid();
    TRY(restore_places(stored, layout, is_foreign));
    if (json_is_false(by_rank))
        return STATUS_OK;
    *is_foreign = *is_foreign || !node_order_is_by_rank(layout);
    layout->keeps_rank_order = true;
    return STATUS_OK;
}

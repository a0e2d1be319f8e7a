/* loss_scale.c - see loss_scale.h. */
#include "nn/train/step/loss_scale.h"

#include <math.h>

enum { GROWTH_STEPS = 2000, SCALE_MOST = 1 << 24 };

static uint32_t bit_of(uint64_t step)
{
    return UINT32_C(1) << (step % 32);
}

void loss_scale_step(struct loss_scale *state, uint64_t step, bool overflowed)
{
    state->recent &= ~bit_of(step);
    state->good = overflowed ? 0 : (state->good + 1) % GROWTH_STEPS;
    if (overflowed && state->scale > 1) {
        state->scale /= 2;
        state->recent |= bit_of(step);
        state->skipped++;
    } else if (!overflowed && state->good == 0 && state->scale < SCALE_MOST) {
        state->scale *= 2;
    }
}

bool loss_scale_skipped(const struct loss_scale *state, uint64_t step)
{
    return (state->recent & bit_of(step)) != 0;
}

json_t *loss_scale_json(const struct loss_scale *state)
{
    return json_pack("{sI sI sI sI}", "scale", (json_int_t)state->scale, "good", (json_int_t)state->good, "recent",
                     (json_int_t)state->recent, "skipped", (json_int_t)state->skipped);
}

/* Return the field, or -1 if it is no integer from 0 to `most`. */
static json_int_t field(const json_t *json, const char *key, json_int_t most)
{
    const json_t *value = json_object_get(json, key);
    const json_int_t number = json_integer_value(value);
    return json_is_integer(value) && number >= 0 && number <= most ? number : -1;
}

bool loss_scale_parse(const json_t *json, struct loss_scale *state)
{
    const json_int_t scale = field(json, "scale", SCALE_MOST), good = field(json, "good", GROWTH_STEPS - 1);
    const json_int_t recent = field(json, "recent", UINT32_MAX), skipped = field(json, "skipped", INT64_MAX / 2);
    int exponent;
    if (frexp((double)scale, &exponent) != 0.5 || good < 0 || recent < 0 || skipped < 0)
        return false;
    *state = (struct loss_scale){(double)scale, (uint32_t)good, (uint32_t)recent, (uint64_t)skipped};
    return true;
}

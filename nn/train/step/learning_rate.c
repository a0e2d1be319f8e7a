/* learning_rate.c - see learning_rate.h. */
#include "nn/train/step/learning_rate.h"

#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "base/text.h"
#include "nn/data/order.h"

constexpr double PI = 3.14159265358979323846;

double learning_rate_unlimited(const struct learning_rate *rate)
{
    return rate->images > 0 ? rate->rate * (double)rate->global_batch / (double)rate->images : rate->rate;
}

double learning_rate_scaled(const struct learning_rate *rate)
{
    const double unlimited = learning_rate_unlimited(rate);
    return rate->limit > 0 ? fmin(unlimited, rate->limit) : unlimited;
}

static double not_above(const struct learning_rate *rate, double other)
{
    const double scaled = learning_rate_scaled(rate);
    return !rate->uncapped && other <= rate->rate && other > scaled ? scaled : other;
}

double learning_rate_first(const struct learning_rate *rate)
{
    return not_above(rate, rate->warmup_from);
}

double learning_rate_last(const struct learning_rate *rate)
{
    return not_above(rate, rate->end);
}

/* Return the completed fraction of the decay phase, from 0 to 1. */
static double progress(const struct learning_rate *rate, uint64_t step)
{
    const double begin = rate->began + (double)rate->warmup, at = (double)step;
    if (at <= begin)
        return 0;
    return step >= rate->steps ? 1 : (at - begin) / ((double)rate->steps - begin);
}

static double decayed(const struct learning_rate *rate, uint64_t step)
{
    const double end = learning_rate_last(rate);
    double scaled = learning_rate_scaled(rate), left = scaled - end;
    switch (rate->schedule) {
    case RATE_CONSTANT:
        break;
    case RATE_STEP:
        for (int k = 0; k < rate->milestones; k++)
            scaled *= step >= rate->milestone[k] ? rate->factor : 1;
        break;
    case RATE_COSINE:
        return end + left * (1 + cos(PI * progress(rate, step))) / 2;
    case RATE_POLYNOMIAL:
        return end + left * pow(1 - progress(rate, step), rate->power);
    }
    return scaled;
}

double learning_rate_at(const struct learning_rate *rate, uint64_t step)
{
    const double value = decayed(rate, step), done = (double)step - rate->warmup_began;
    if (done >= (double)rate->warmup)
        return value;
    const double from = learning_rate_first(rate);
    return from + (value - from) * ((done + 1) / (double)rate->warmup);
}

static enum status bad_milestones(const char *epochs)
{
    return fail(STATUS_USAGE, "decay epochs %s: expected up to %d ascending positive numbers, such as 30,60,80", epochs,
                MILESTONES_MOST);
}

enum status learning_rate_milestones(struct learning_rate *rate, const char *epochs, double steps_per_epoch)
{
    rate->milestones = 0;
    double last = 0;
    for (const char *next = epochs; *next != '\0';) {
        char number[32];
        size_t length = strcspn(next, ",");
        double epoch = 0;
        if (length >= sizeof number || rate->milestones == MILESTONES_MOST)
            return bad_milestones(epochs);
        memcpy(number, next, length);
        number[length] = '\0';
        next += length;
        bool more = *next == ',';
        if (parse_real(number, &epoch) < 0 || !(epoch > last) || epoch > 1e9 || (more && next[1] == '\0'))
            return bad_milestones(epochs);
        next += more;
        last = epoch;
        rate->milestone[rate->milestones++] = data_order_steps(epoch, steps_per_epoch);
    }
    return STATUS_OK;
}

void learning_rate_usual_milestones(struct learning_rate *rate, uint64_t steps)
{
    static const double epochs[] = {30, 60, 80};
    rate->milestones = countof(epochs);
    for (int k = 0; k < rate->milestones; k++)
        rate->milestone[k] = data_order_steps(epochs[k] / 90, (double)steps);
}

void learning_rate_shift(struct learning_rate *rate, double steps)
{
    for (int k = 0; k < rate->milestones; k++) {
        const double milestone = (double)rate->milestone[k] + steps;
        rate->milestone[k] = milestone > 0 ? (uint64_t)milestone : 0;
    }
}

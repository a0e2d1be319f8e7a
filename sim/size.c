/* size.c - simulated time as a function of the vector's size. */
#include <math.h>

#include "sim/sim.h"
#include "sim/work.h"

/* Simulate `count` elements, and store the time in result->time_s if it exceeds the value there. `count` is rounded up
 * to make all chunks equal, because unequal chunks would reorder messages and distort the time. */
static enum status add_run(const struct sim_request *request, const struct shape *shape, size_t count, size_t size,
                           struct sim_result *result)
{
    const size_t rest = count % shape->chunks;
    struct sim_result one;
    TRY(sim_schedule(request, shape, count > shape->chunks && rest > 0 ? count + (shape->chunks - rest) : count, size,
                     nullptr, nullptr, &one));
    result->time_s = fmax(result->time_s, one.time_s);
    result->events += one.events;
    result->engines |= one.engines;
    result->wall_s += one.wall_s;
    return STATUS_OK;
}

/* Simulate `count` elements, a power of two. A smaller vector must never seem slower, but empty chunks can cause that.
 * So if `count` is at most the number of chunks, also simulate all smaller powers of two and report the longest
 * time. */
static enum status run_power(const struct sim_request *request, const struct shape *shape, size_t count, size_t size,
                             struct sim_result *result)
{
    TRY(add_run(request, shape, count, size, result));
    return count > 1 && count <= shape->chunks ? run_power(request, shape, count / 2, size, result) : STATUS_OK;
}

enum status sim_time(const struct sim_request *request, const struct shape *shape, size_t count, size_t size,
                     struct sim_result *result)
{
    struct sim_result larger = {};
    size_t below = 1;
    const struct sim_request first = sim_part(request, 0, 1.0 / 3), second = sim_part(request, 1.0 / 3, 2.0 / 3);
    *result = (struct sim_result){};
    if (count == 0)
        return add_run(request, shape, 0, size, result);
    while (below <= count / 2)
        below *= 2;
    struct sim_work work; /* Refuse the larger simulation before the smaller one has taken its time. */
    if (below != count)
        TRY(sim_work_check(shape, 2 * below, size, sim_segment(request), &work));
    TRY(run_power(below == count ? request : &first, shape, below, size, result));
    if (below == count)
        return STATUS_OK;
    TRY(run_power(&second, shape, 2 * below, size, &larger));
    result->time_s += (larger.time_s - result->time_s) * ((double)(count - below) / (double)below);
    result->events += larger.events;
    result->engines |= larger.engines;
    result->wall_s += larger.wall_s;
    return STATUS_OK;
}

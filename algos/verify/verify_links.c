/* verify_links.c - proves gossip that keeps the state of its links, by running one turn three times. */
#include <stdlib.h>

#include "algos/mixing/mixing.h"
#include "algos/verify/verify_internal.h"

/* The fresh run, one that follows it, and one that follows a rounded run. */
constexpr uint32_t RUNS = 3;

struct series {
    const struct shape *fresh, *later;
    double *between; /* two values per worker */
};

static enum status series_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct series *series = shape->state;
    const struct shape *run = round < series->fresh->rounds ? series->fresh : series->later;
    return run->algorithm->emit(run, rank, round % run->rounds, sink);
}

static void series_mix(const struct shape *shape, const double *from, double *to)
{
    const struct series *series = shape->state;
    const struct shape *run = series->later;
    run->algorithm->mix(run, from, series->between);
    run->algorithm->mix(run, series->between, series->between + shape->workers);
    run->algorithm->mix(run, series->between + shape->workers, to);
}

enum status verify_linked_shapes(const struct shape *fresh, const struct shape *later, const struct layout *layout,
                                 struct verify_result *result)
{
    static const struct algorithm algorithm = {
        .name = "mixing", .traits = TRAIT_MIXING, .emit = series_emit, .mix = series_mix};
    struct series series = {.fresh = fresh, .later = later};
    struct shape shape = *later;
    shape.algorithm = &algorithm;
    shape.state = &series;
    shape.rounds *= RUNS;
    TRY(NEW(series.between, 2 * (size_t)shape.workers));
    const enum status status = verify_with_errors(&shape, layout, result);
    free(series.between);
    return status;
}

enum status verify_links(const struct mixing *mixing, uint64_t turn, const struct layout *layout,
                         struct verify_result *result)
{
    struct shape *fresh = nullptr, *later = nullptr;
    enum status status = STATUS_OK;
    if (!result->ok || layout->nodes == 1 || layout->workers > VERIFY_LINKS_WORKERS || mixing_period(mixing) == 0)
        return STATUS_OK;
    TRY_TO(done, mixing_schedule(mixing, turn, &fresh));
    TRY_TO(done, mixing_schedule(mixing, turn, &later));
    TRY_TO(done, mixing_keep_links(fresh, layout, 1, true));
    TRY_TO(done, mixing_keep_links(later, layout, 1, false));
    if (later->links > 0)
        status = verify_linked_shapes(fresh, later, layout, result);
done:
    shape_destroy(fresh);
    shape_destroy(later);
    return status;
}

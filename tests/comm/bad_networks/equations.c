/* equations.c - an oracle for local SGD and DiLoCo. See properties.h.
 *
 * It keeps every version of the model that a site has had. A new version must follow from an old one by the method's
 * equations, with the rounds of some of the sites that have trained on exactly that one. If an exchange took effect on only
 * some survivors, they would mix different versions, and their next model would follow from none. */
#include <math.h>
#include <string.h>

#include "tests/comm/bad_networks/properties.h"

struct version {
    uint64_t step;
    double lane[LANES], momentum[LANES];
    site_set trained_by;
    struct version *next;
};

static struct version *versions;

static struct version version_of(const struct model *model)
{
    struct version version = {.step = model->step};
    for (int k = 0; k < LANES; k++) {
        version.lane[k] = model->value[k];
        version.momentum[k] = model->state_count > 0 ? model->state[k] : 0;
    }
    return version;
}

/* A site that is given the final model does not get the momentum. */
static bool are_equal(const struct version *one, const struct version *other)
{
    if (one->step != other->step)
        return false;
    for (int k = 0; k < LANES; k++) {
        const double tolerance = 1e-5 * (10 + fabs(one->lane[k]));
        const bool has_momentum =
            one->step == scenario.steps || fabs(one->momentum[k] - other->momentum[k]) <= tolerance;
        if (fabs(one->lane[k] - other->lane[k]) > tolerance || !has_momentum)
            return false;
    }
    return true;
}

static struct version *find(const struct version *wanted)
{
    struct version *version = versions;
    while (version != nullptr && !are_equal(version, wanted))
        version = version->next;
    return version;
}

static struct version *keep(struct version version)
{
    version.next = versions;
    return versions = memcpy(allocate(sizeof version), &version, sizeof version);
}

/* ---- the equations ---- */

static uint64_t step_after(const struct version *version)
{
    return version->step + scenario.period < scenario.steps ? version->step + scenario.period : scenario.steps;
}

static double update_of(int site, const struct version *from)
{
    double sum = 0;
    if (scenario.plot == PLOT_EXPLOSION && site == scenario.victim && from->step == scenario.victims_step)
        return 0;
    for (uint64_t step = from->step; step < step_after(from); step++)
        sum += scenario_increment(site, step);
    return sum;
}

static struct version exchange(const struct version *from, site_set sites)
{
    struct version next = {.step = step_after(from)};
    for (int k = 0; k < LANES; k++) {
        const double mean = set_has(sites, k) ? update_of(k, from) / set_size(sites) : 0;
        if (scenario.equations == EQUATIONS_LOCAL) {
            next.lane[k] = from->lane[k] + mean;
        } else {
            next.momentum[k] = OUTER_MOMENTUM * from->momentum[k] - mean;
            next.lane[k] = from->lane[k] - OUTER_RATE * (OUTER_MOMENTUM * next.momentum[k] - mean);
        }
    }
    return next;
}

static bool follows_from(const struct version *version, const struct version *from, site_set needed)
{
    site_set trained_by = 0;
    if (step_after(from) != version->step)
        return false;
    for (const struct version *copy = versions; copy != nullptr; copy = copy->next)
        trained_by |= are_equal(copy, from) ? copy->trained_by : 0;
    for (site_set sites = trained_by; sites != 0; sites = (sites - 1) & trained_by) {
        const struct version next = exchange(from, sites);
        if ((sites & needed) == needed && are_equal(&next, version))
            return true;
    }
    return false;
}

static bool is_possible(const struct version *version)
{
    for (const struct version *from = versions; from != nullptr; from = from->next)
        if (follows_from(version, from, 0))
            return true;
    return find(version) != nullptr;
}

/* ---- what the trainers report ---- */

void equations_start(const struct model *model)
{
    this_process()->life->received = keep(version_of(model));
}

/* A site can found a log from the result of its own round, so that is a version too. */
void equations_hand_in(const struct model *model)
{
    this_process()->life->received->trained_by |= set_of(this_process()->site);
    (void)keep(version_of(model));
}

/* A survivor loses none of its steps, and without a fault no site does. */
void equations_round(const chorale_round *round, const struct model *model)
{
    const int site = this_process()->site;
    struct life *life = this_process()->life;
    const struct version version = version_of(model);
    const bool is_survivor = round->donor < 0 && !life->has_founded;
    const bool has_no_fault = scenario.plot == PLOT_NO_FAULT || scenario.plot == PLOT_EXPLOSION;
    const site_set needed = has_no_fault ? scenario.healthy : set_of(site);
    if (scenario.equations == EQUATIONS_UNKNOWN)
        return;
    if (is_survivor ? !follows_from(&version, life->received, needed) : !is_possible(&version))
        violation("the model of site %d at step %d follows from no exchange%s", site, (int)round->step,
                  is_survivor ? " of its previous one" : "");
    life->received = keep(version);
}

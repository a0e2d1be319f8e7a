/* site_outliers.c - keeps one site's exploding update out of the common model. See replica.h.
 *
 * Each site reports the norm of its round's update as the `loss` of its pass, so the log has all norms. A site judges only
 * its own round. A jump that most sites share, as after a change of the learning rate, is kept. */
#include <math.h>

#include "comm/library/sites/replica.h"

static double norm_of(const struct replica *replica, int site)
{
    return ledger_reported_loss(replica->site->ledger, site);
}

static bool exceeds(const struct replica *replica, double norm)
{
    return norm_of(replica, replica->site->request.site) / replica->site->update_limit > norm;
}

bool outliers_is_suspicious(const struct replica *replica)
{
    return exceeds(replica, replica->largest_update);
}

/* A site that does not move is no measure. One that is still in its first round cannot confirm a jump. */
static bool is_measure(const struct replica *replica, int site)
{
    const struct meetings_worker *worker = &ledger_list(replica->site->ledger)->worker[site];
    const bool is_awaited = worker->passes <= 1 && replica->largest_update > 0;
    return site != replica->site->request.site && worker->alive && (norm_of(replica, site) > 0 || is_awaited);
}

static bool exceeds_most_others(const struct replica *replica)
{
    int others = 0, exceeded = 0;
    for (int site = 0; site < replica->site->request.sites; site++) {
        if (!is_measure(replica, site))
            continue;
        others++;
        exceeded += exceeds(replica, norm_of(replica, site));
    }
    return 2 * exceeded > others;
}

void outliers_judge(struct replica *replica)
{
    chorale_site *site = replica->site;
    const double norm = norm_of(replica, site->request.site);
    if (!outliers_is_suspicious(replica) || !exceeds_most_others(replica)) {
        replica->largest_update = fmax(replica->largest_update, norm);
        return;
    }
    site_method_discard_round(&site->method);
    replica->discarded++;
    const bool is_power_of_two = (replica->discarded & (replica->discarded - 1)) == 0;
    if (is_power_of_two)
        round_warn(
            site,
            "site %d loses its round from step %llu (%llu so far), because its update has the norm %.3g, over %g "
            "times that of the other sites and of its earlier rounds: check its data and optimizer, or pass "
            "--update-limit=inf",
            site->request.site, (unsigned long long)replica->held.step, (unsigned long long)replica->discarded, norm,
            site->update_limit);
}

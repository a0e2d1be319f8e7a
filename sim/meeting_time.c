/* meeting_time.c - a mean is simulated bucket by bucket, once for each way in which its members share nodes
 * and have links. */
#include "sim/meeting_time.h"

#include <math.h>
#include <string.h>

#include "sim/route.h"

struct mean_cost {
    int members, *node_of, *site_of, *like;
    struct sim_result result;
};

enum status meeting_timer_init(struct meeting_timer *timer, struct training *training)
{
    *timer = (struct meeting_timer){.training = training};
    TRY(NEW_IN(&training->region, timer->interface_free_s, 2 * training->workers + PAIRS_MOST));
    TRY(NEW_IN(&training->region, timer->like, training->workers));
    TRY(NEW_IN(&training->region, timer->site, training->workers));
    TRY(NEW_IN(&training->region, timer->site_of, training->workers));
    TRY(NEW_IN(&training->region, timer->members.node_of, training->workers));
    return NEW_IN(&training->region, timer->node, training->workers);
}

static int first_like(const struct platform *platform, int node)
{
    const struct unequal *unequal = &platform->unequal;
    const struct link own = unequal_node(unequal, node);
    const int site = platform_site(platform, node);
    if (!unequal_any(unequal) || unequal->pairs_of_nodes)
        return unequal->pairs_of_nodes ? node : 0;
    int like = 0;
    while (unequal_node(unequal, like).latency_s != own.latency_s ||
           unequal_node(unequal, like).seconds_per_byte != own.seconds_per_byte ||
           platform_site(platform, like) != site)
        like++;
    return like;
}

static void place_members(struct meeting_timer *timer, const struct meetings_entry *entry)
{
    struct layout *members = &timer->members;
    members->workers = entry->members;
    members->nodes = 0;
    for (int i = 0; i < entry->members; i++) {
        const int node = timer->training->plan->layout.node_of[entry->member[i].rank];
        int k = 0;
        while (k < members->nodes && timer->node[k] != node)
            k++;
        if (k == members->nodes)
            timer->node[members->nodes++] = node;
        members->node_of[i] = k;
    }
    timer->sites = 0;
    for (int i = 0; i < members->nodes; i++) {
        const int site = site_of(&timer->training->request->network, timer->node[i]);
        int k = 0;
        while (k < timer->sites && timer->site[k] != site)
            k++;
        if (k == timer->sites)
            timer->site[timer->sites++] = site;
        timer->site_of[i] = k;
        timer->like[i] = first_like(timer->training->request->network.platform, timer->node[i]);
    }
}

static enum status simulate_mean(const struct meeting_timer *timer, struct region *scratch, struct sim_result *result)
{
    struct training *training = timer->training;
    struct method_plan team = *training->plan; /* borrows the carriers */
    const struct act_task task = {.act = {.by = team.carrier[0].key, .sent = NO_VECTOR}};
    struct network network;
    double *ready_s;
    enum status status;
    team.layout = timer->members;
    TRY(NEW_IN(scratch, ready_s, (size_t)team.layout.workers));
    TRY_TO(done, network_init(&network, &training->request->network, &team, scratch));
    network.outcomes.request.progress.call = nullptr;
    network.outcomes.request.site_of = timer->site_of;
    network.outcomes.request.node_number = timer->like;
    for (size_t b = 0; b < training->buckets; b++) { /* A real meeting also waits for each bucket. */
        TRY_TO(done, network_add(&network, &task, training->bucket[b].count, ready_s, 0));
        TRY_TO(done, network_wait(&network, network.added, ready_s));
    }
    *result = network_totals(&network);
    for (int i = 0; i < team.layout.workers; i++)
        result->time_s = fmax(result->time_s, ready_s[i]);
    training->network.outcomes.events += result->events;
    training->network.outcomes.engines |= result->engines;
done:
    network_release(&network);
    return status;
}

static enum status find_mean(struct meeting_timer *timer, struct sim_result *result)
{
    struct region *region = &timer->training->region, scratch = {};
    struct mean_cost cost = {.members = timer->members.workers};
    const size_t bytes = (size_t)cost.members * sizeof(int), site_bytes = (size_t)timer->members.nodes * sizeof(int);
    for (size_t k = 0; k < timer->cached; k++) {
        *result = timer->cache[k].result;
        if (timer->cache[k].members == cost.members &&
            memcmp(timer->cache[k].node_of, timer->members.node_of, bytes) == 0 &&
            memcmp(timer->cache[k].site_of, timer->site_of, site_bytes) == 0 &&
            memcmp(timer->cache[k].like, timer->like, site_bytes) == 0)
            return STATUS_OK;
    }
    const enum status status = simulate_mean(timer, &scratch, &cost.result);
    region_release(&scratch);
    TRY(status);
    TRY(NEW_IN(region, cost.node_of, (size_t)cost.members));
    memcpy(cost.node_of, timer->members.node_of, bytes);
    TRY(NEW_IN(region, cost.site_of, (size_t)timer->members.nodes));
    memcpy(cost.site_of, timer->site_of, site_bytes);
    TRY(NEW_IN(region, cost.like, (size_t)timer->members.nodes));
    memcpy(cost.like, timer->like, site_bytes);
    TRY(GROW_IN(region, timer->cache, timer->capacity, timer->cached + 1));
    timer->cache[timer->cached++] = cost;
    *result = cost.result;
    return STATUS_OK;
}

/* The source sends one message to each member that is behind, one after the other. */
static void add_copies(const struct training *training, const struct meetings_entry *entry, int copies,
                       struct sim_result *cost)
{
    const struct platform *platform = training->request->network.platform;
    const struct exchange exchange = {
        .request = &training->request->network, .platform = platform, .layout = &training->plan->layout, .size = 1};
    size_t bytes = 0;
    for (size_t b = 0; b < training->buckets; b++)
        bytes += (size_t)copies * training->bucket[b].count * sizeof(float);
    for (const struct meeting_member *to = entry->member; to < entry->member + entry->members; to++) {
        if (!to->behind)
            continue;
        struct sim_route route;
        double wire_s = 0;
        route_find(exchange.request, exchange.layout, entry->source, to->rank, &route);
        if (route.leaves_node)
            wire_s = (double)bytes * limits_s_per_byte(&platform->limits);
        for (int h = 0; h < route.hops; h++)
            wire_s = fmax(wire_s, hop_occupies_s(&exchange, &route.hop[h], 0, (double)bytes));
        cost->time_s += platform->send_overhead_s + route.latency_s + wire_s + platform->receive_overhead_s;
        cost->bytes += bytes;
        cost->messages++;
    }
}

/* A shared link is busy only while bytes pass, so the latencies of its meetings overlap. Return the meeting's end. */
static double pass_shared(double *free_s, double begin_s, double duration_s, double busy_s)
{
    const double passes_s = busy_s > 0 ? fmax(*free_s, begin_s) : begin_s;
    *free_s = passes_s + fmin(duration_s, busy_s);
    return passes_s + duration_s;
}

/* Each network interface serves its meetings in turn. A meeting ends when all of its interfaces have served it. */
static double occupy_interfaces(struct meeting_timer *timer, double begin_s, double duration_s, double member_bytes)
{
    double end_s = begin_s + duration_s;
    for (int k = 0; timer->members.nodes > 1 && k < timer->members.nodes; k++) {
        double *free_s = &timer->interface_free_s[timer->node[k]];
        *free_s = fmax(*free_s, begin_s) + duration_s;
        end_s = fmax(end_s, *free_s);
    }
    const struct platform *platform = timer->training->request->network.platform;
    const struct unequal *unequal = &platform->unequal;
    double *site_free_s = timer->interface_free_s + timer->training->workers;
    double *pair_free_s = site_free_s + timer->training->workers;
    for (int k = 0; timer->sites > 1 && k < timer->sites; k++) { /* The bytes go from each site to the next. */
        const int site = timer->site[k];
        const struct pair *pair = unequal_pair(unequal, site, timer->site[(k + 1) % timer->sites]);
        end_s = fmax(end_s, pass_shared(&site_free_s[site], begin_s, duration_s,
                                        member_bytes * platform_site_s_per_byte(platform, site)));
        if (pair != nullptr && !unequal->pairs_of_nodes)
            end_s = fmax(end_s, pass_shared(&pair_free_s[pair - unequal->pair], begin_s, duration_s,
                                            member_bytes * pair->link.seconds_per_byte));
    }
    return end_s;
}

enum status meeting_time(struct meeting_timer *timer, struct meetings_entry *entry, int means, int copies,
                         double *time_s)
{
    struct sim_result cost = {};
    place_members(timer, entry);
    if (means > 0 && entry->members > 1)
        TRY(find_mean(timer, &cost));
    cost.time_s *= means;
    cost.bytes *= (size_t)means;
    cost.messages *= (size_t)means;
    if (copies > 0)
        add_copies(timer->training, entry, copies, &cost);
    entry->bytes = cost.bytes;
    timer->training->network.bytes += cost.bytes;
    timer->training->network.messages += cost.messages;
    *time_s = occupy_interfaces(timer, *time_s, cost.time_s, (double)cost.bytes / entry->members);
    return STATUS_OK;
}

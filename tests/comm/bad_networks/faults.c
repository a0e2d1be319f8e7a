/* faults.c - see scenario.h. Each seed uses only some kinds of fault, so that each kind also gets seeds to itself. */
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "tests/comm/bad_networks/properties.h"

enum fault { KILL, CRASH, CLOSE, PAUSE, HANG, CUT, ISOLATE, SPLIT, LOSS, FORGET, RESET, DEFECT, FAULTS };

struct site_runner {
    int number;
    struct process *process;
    struct trainer_request *request;
    bool is_finished;
    struct model latest, old; /* checkpoints */
    int checkpoints;
};

static struct {
    struct site_runner site[SITES_MOST];
    unsigned kinds;
    double interval_s; /* between two faults */
    double zeal;       /* multiplies the probability of a fault in a critical phase */
    bool turns_tables, is_calm;
    site_set training; /* in the latest round */
} faults;

struct process *faults_process(int site)
{
    return faults.site[site].process;
}

static bool runs(const struct site_runner *site)
{
    return site->process != nullptr && !site->process->has_ended;
}

static bool may_fail(int site)
{
    return !faults.is_calm || !set_has(scenario.healthy, site);
}

/* ---- starting ---- */

static const struct model *draw_checkpoint(const struct site_runner *site)
{
    if (site->checkpoints == 0 || draw_chance(0.25))
        return nullptr;
    return memcpy(allocate(sizeof site->latest), draw_chance(0.7) ? &site->latest : &site->old, sizeof site->latest);
}

/* A site can return at another address. The hub stays where the lists of peers expect it. */
static void start(void *context)
{
    struct site_runner *site = context;
    if (runs(site) || site->is_finished)
        return;
    const bool moves = site->process != nullptr && site->number != scenario.hub && draw_chance(0.1);
    if (site->process != nullptr)
        properties_restart(site->process);
    network.host[site->number].is_down = false;
    network.host[site->number].lookup_s = 0;
    site->request = allocate(sizeof *site->request);
    site->request->site = site->number;
    site->request->port = FIRST_PORT + (moves ? PORTS_PER_SITE : 0);
    site->request->checkpoint = draw_checkpoint(site);
    site->process = process_start(site->number, trainer_run, site->request);
    site->process->life = properties_new_life();
}

void faults_note_checkpoint(const struct model *checkpoint)
{
    struct site_runner *site = &faults.site[this_process()->site];
    site->latest = *checkpoint;
    if (draw_below(++site->checkpoints) == 0)
        site->old = *checkpoint;
}

/* ---- the kinds of fault ---- */

static double draw_duration_s(void)
{
    if (draw_chance(0.15))
        return 1e5;
    return draw_chance(0.4) ? draw_between(0.002, scenario.deadline) : scenario.deadline * draw_between(0.3, 5);
}

static void end(struct site_runner *site, bool crashes_host, double restart_s)
{
    network_end_process(site->process, crashes_host);
    network.host[site->number].lookup_s = 5;
    after(restart_s, start, site);
}

void faults_note_exit(bool is_finished)
{
    struct site_runner *site = &faults.site[this_process()->site];
    site->is_finished = is_finished;
    end(site, false, may_fail(site->number) ? draw_duration_s() : 0);
}

static void cut(site_set one, site_set other, double seconds)
{
    enum { BOTH_WAYS, OUTWARDS, INWARDS };
    static const char *const arrows[] = {"<->", "->", "<-"};
    const int way = draw_chance(0.6) ? BOTH_WAYS : OUTWARDS + draw_below(2);
    note("the links %s %s %s are cut for %.3g s", set_text(one).text, arrows[way], set_text(other).text, seconds);
    for (int a = 0; a < scenario.sites; a++) {
        for (int b = 0; b < scenario.sites; b++) {
            if (set_has(one, a) && set_has(other, b) && way != INWARDS)
                network.link[a][b].cut_until_s = now_s() + seconds;
            if (set_has(one, a) && set_has(other, b) && way != OUTWARDS)
                network.link[b][a].cut_until_s = now_s() + seconds;
        }
    }
}

static void make_lossy(int site, double seconds)
{
    note("the links of site %d lose and delay packets for %.3g s", site, seconds);
    for (int other = 0; other < scenario.sites; other++)
        network.link[site][other].lossy_until_s = network.link[other][site].lossy_until_s = now_s() + seconds;
}

static void give_defect(int site, struct defect defect)
{
    network.host[site].defect = defect;
    note("the host of site %d: closed ports in %#x and out %#x%s%s%s%s", site, defect.closed_in, defect.closed_out,
         defect.rejects ? ", rejecting" : "", defect.drops_full_packets ? ", a small MTU" : "",
         defect.is_behind_nat ? ", NAT" : "", defect.lacks_transport ? ", no transport" : "");
}

static struct defect draw_defect(void)
{
    const int kind = draw_below(8);
    struct defect defect = {.drops_full_packets = kind == 0, .is_behind_nat = kind == 1, .lacks_transport = kind == 2};
    if (kind > 3)
        defect.closed_in = (unsigned)draw_below(1 << PORTS_PER_SITE) & ~(unsigned)draw_chance(0.5);
    if (kind > 5)
        defect.closed_out = (unsigned)draw_below(1 << PORTS_PER_SITE) & ~(unsigned)draw_chance(0.8);
    defect.rejects = kind > 3 && draw_chance(0.3);
    return defect;
}

static void strike_process(struct site_runner *site, enum fault fault, double seconds)
{
    static const char *const verbs[] = {"is killed", "loses its host", "is asked to close", "is paused", "hangs"};
    if (!runs(site))
        return;
    note("site %d %s (%.3g s)", site->number, verbs[fault], seconds);
    if (fault == KILL || fault == CRASH)
        end(site, fault == CRASH, seconds);
    else if (fault == CLOSE)
        site->request->must_close = true;
    else if (fault == PAUSE)
        site->process->paused_until_s = now_s() + seconds;
    else
        site->request->hangs_until_s = now_s() + seconds;
}

static void strike(int site)
{
    const site_set all = set_of_all(scenario.sites), failing = faults.is_calm ? all & ~scenario.healthy : all;
    const site_set part = (draw_bits() & failing) | set_of(site);
    const double seconds = draw_duration_s();
    enum fault fault;
    do
        fault = (enum fault)draw_below(FAULTS);
    while ((faults.kinds >> fault & 1) == 0);
    if (fault <= HANG)
        strike_process(&faults.site[site], fault, seconds);
    else if (fault == CUT)
        cut(set_of(site), set_of((site + 1 + draw_below(scenario.sites - 1)) % scenario.sites), seconds);
    else if (fault == ISOLATE)
        cut(set_of(site), all & ~set_of(site), seconds);
    else if (fault == SPLIT)
        cut(part, all & ~part, seconds);
    else if (fault == LOSS)
        make_lossy(site, seconds);
    else if (fault == FORGET && runs(&faults.site[site]))
        network_forget_connection(faults.site[site].process);
    else if (fault == RESET && runs(&faults.site[site]))
        network_reset_connections(faults.site[site].process);
    else if (fault == DEFECT)
        give_defect(site, draw_defect());
    if (fault == DEFECT && draw_chance(0.6))
        strike_process(&faults.site[site], KILL, draw_between(0.01, 3));
}

/* ---- when faults strike ---- */

static void set_ambush(int site);

/* A second fault often falls into the recovery from the first. */
static void strike_and_follow_up(int site)
{
    if (!may_fail(site))
        return;
    strike(site);
    if (draw_chance(0.5))
        set_ambush(draw_below(scenario.sites));
}

static void spring_ambush(struct process *process)
{
    strike_and_follow_up(process->site);
}

static void set_ambush(int site)
{
    if (runs(&faults.site[site]))
        process_set_ambush(faults.site[site].process, 1 + draw_below(draw_chance(0.5) ? 150 : 600), spring_ambush);
}

static void strike_again_and_again(void *context)
{
    const int site = draw_below(scenario.sites);
    if (draw_chance(0.5))
        strike_and_follow_up(site);
    else
        set_ambush(site);
    after(faults.interval_s * draw_between(0.1, 3), strike_again_and_again, context);
}

static void pause_at_clock(struct process *process)
{
    if (may_fail(process->site))
        strike_process(&faults.site[process->site], PAUSE, draw_duration_s());
}

/* The phases of the protocol are short, so random times would rarely hit them. A pause matters most between two readings
 * of the clock. */
void faults_note_phase(double probability, int places)
{
    constexpr int PLACES_PER_CLOCK = 8;
    if (!draw_chance(faults.zeal * probability / scenario.sites))
        return;
    if ((faults.kinds >> PAUSE & 1) != 0 && draw_chance(0.5)) {
        process_set_ambush(this_process(), 1 + draw_below(places / PLACES_PER_CLOCK), pause_at_clock);
        this_process()->counts_only_clock = true;
    } else {
        process_set_ambush(this_process(), 1 + draw_below(places), spring_ambush);
    }
}

void faults_delay_thread(void)
{
    const int site = this_process()->site;
    if ((faults.kinds >> HANG & 1) == 0 || !may_fail(site) || !draw_chance(0.03))
        return;
    const double until_s = now_s() + draw_duration_s();
    note("the thread of site %d is stuck for %.3g s", site, until_s - now_s());
    while (now_s() < until_s && may_fail(site))
        thread_sleep(0.25);
}

static void strike_victim(void *context)
{
    static const struct defect defects[] = {
        {.closed_in = 0xf}, {.closed_in = 0xe}, {.closed_in = 0x8, .rejects = true}, {.is_behind_nat = true}};
    if (scenario.plot == PLOT_BLACK_HOLE) {
        note("the links of site %d drop all models from now on", scenario.victim);
        network.host[scenario.victim].defect.drops_models = true;
        return;
    }
    strike_process(context, KILL, scenario.plot == PLOT_KILL ? 1e5 : draw_between(0.01, 3));
    if (scenario.plot == PLOT_DEFECT)
        give_defect(scenario.victim, defects[draw_below(countof(defects))]);
}

/* Repair a site, and its links to `others`. */
static void heal(struct site_runner *site, site_set others)
{
    network.host[site->number].defect = (struct defect){.closed_in = 0};
    for (; others != 0; others &= others - 1) {
        struct link *link = &network.link[site->number][set_lowest(others)];
        link->cut_until_s = link->lossy_until_s = 0;
    }
    start(site);
    site->process->paused_until_s = 0;
    site->request->hangs_until_s = 0;
}

/* The stale sites return just when most of the up-to-date ones fail. */
static void turn_the_tables(void *)
{
    const site_set all = set_of_all(scenario.sites);
    if (faults.is_calm)
        return;
    note("all sites and links are repaired");
    for (int site = 0; site < scenario.sites; site++)
        heal(&faults.site[site], all);
    for (int site = 0; site < scenario.sites; site++) {
        if (!set_has(faults.training, site))
            continue;
        if (draw_chance(0.6))
            strike_process(&faults.site[site], KILL, draw_between(0.01, 2));
        else if (draw_chance(0.7))
            cut(set_of(site), all & ~set_of(site), draw_duration_s());
    }
}

void faults_note_round(uint64_t step, site_set training)
{
    struct site_runner *site = &faults.site[this_process()->site];
    const bool has_victim = scenario.plot >= PLOT_KILL;
    const double per_round = set_size(training) < scenario.sites ? 0.15 : 0.02;
    faults.training = training;
    if (has_victim && site->number == scenario.victim && step == scenario.victims_step)
        after(draw_between(0.01, 2) * scenario.round_s, strike_victim, site);
    if (faults.turns_tables && draw_chance(per_round / set_size(training)))
        after(draw_between(0.01, 2) * scenario.round_s, turn_the_tables, nullptr);
}

/* ---- the calm ---- */

/* If no healthy site has kept a model, the job needs all sites. */
static void become_calm(void *)
{
    bool has_model = false;
    for (const struct site_runner *site = faults.site; site < faults.site + scenario.sites; site++) {
        const bool stays = runs(site) && set_has(scenario.healthy, site->number) && !site->request->must_close;
        has_model = has_model || (stays && properties_has_trained(site->process));
    }
    if (!has_model)
        scenario.healthy = set_of_all(scenario.sites);
    faults.is_calm = true;
    note("from now on, the sites %s are healthy", set_text(scenario.healthy).text);
    for (int site = 0; site < scenario.sites; site++)
        if (set_has(scenario.healthy, site))
            heal(&faults.site[site], scenario.healthy);
}

void faults_begin(void)
{
    for (int site = 0; site < scenario.sites; site++) {
        faults.site[site].number = site;
        after(draw_between(0.001, 0.5), start, &faults.site[site]);
    }
    faults.is_calm = scenario.plot != PLOT_CHAOS;
    if (faults.is_calm)
        return;
    for (int kinds = 1 + draw_below(6); kinds > 0; kinds--)
        faults.kinds |= 1U << draw_below(FAULTS);
    faults.kinds |= draw_chance(0.4) ? 1U << KILL : 0;
    faults.kinds |= draw_chance(0.4) ? 1U << RESET : 0;
    faults.zeal = draw_between(0.7, 3);
    faults.turns_tables = draw_chance(0.5);
    faults.interval_s = scenario.deadline * draw_between(0.2, 4);
    after(draw_between(0.3, 1 + (double)scenario.steps * scenario.step_s[0]), strike_again_and_again, nullptr);
    after(scenario.calm_s, become_calm, nullptr);
}

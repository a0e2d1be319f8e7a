/* scenario.h - the job and the faults of one seed.
 *
 * Until `calm_s`, any site and any link can fail. From then on, the *healthy* sites, which are a majority, and the links
 * between them work. The other sites keep failing for ever.
 *
 *   scenario.c   draws the job and its network
 *   faults.c     starts the sites, and draws their faults
 *   trainer.c    the program of a site, which uses only chorale.h */
#ifndef CHORALE_TESTS_BAD_NETWORKS_SCENARIO_H
#define CHORALE_TESTS_BAD_NETWORKS_SCENARIO_H

#include "comm/election/site_set.h"
#include "tests/comm/bad_networks/network.h"

/* A model repeats a few values, its lanes, so a half-finished exchange leaves them unequal. Site k trains lane k.
 * The last lane and the last statistic never change, so any true average keeps them. */
enum { LANES = SITES_MOST + 1, PARAMETERS_COUNT = 32 * LANES, STATISTICS_MOST = 2 };
constexpr float CONSTANT = 8.0F;
constexpr double OUTER_RATE = 0.7;
constexpr double OUTER_MOMENTUM = 0.5;

struct model {
    uint64_t step, job, rounds;
    float value[PARAMETERS_COUNT + STATISTICS_MOST];
    float state[2 * PARAMETERS_COUNT];
    size_t state_count;
};

extern struct scenario {
    enum {
        PLOT_CHAOS,
        PLOT_NO_FAULT,   /* but perhaps slow links and slow sites */
        PLOT_EXPLOSION,  /* one update of the victim is huge */
        PLOT_KILL,       /* the victim dies for good, and its name becomes slow to look up */
        PLOT_BLACK_HOLE, /* the links of the victim begin to drop models, and nothing else */
        PLOT_DEFECT      /* the victim returns on a host that cannot be reached */
    } plot;
    int victim;
    uint64_t victims_step;

    int sites, primary;
    char method[128];
    const char *wire;
    enum { EQUATIONS_UNKNOWN, EQUATIONS_LOCAL, EQUATIONS_DILOCO } equations;
    bool is_synchronous;
    uint64_t period, steps;
    size_t statistics;
    bool has_names, knows_all_peers, starts_equal;
    double deadline, patience;
    double step_s[SITES_MOST];
    double round_s, latency_s, copy_s; /* the longest ones; the last is that of one vector */

    double calm_s;
    site_set healthy;
    int hub; /* a healthy site that all know, and that knows all */
} scenario;

void scenario_draw(void);
bool scenario_is_majority(site_set sites);
struct set_text {
    char text[2 * SITES_MOST + 2];
};
struct set_text set_text(site_set sites); /* such as "{0,2}" */
/* What one step adds to the site's lane. */
float scenario_increment(int site, uint64_t step);

/* ---- faults.c ---- */

void faults_begin(void);
struct process *faults_process(int site); /* the site's latest one, or NULL */
/* A critical phase begins in this process. With this probability per job, a fault strikes within so many places. */
void faults_note_phase(double probability, int places);
void faults_delay_thread(void); /* may put only the present thread to sleep */
/* The trainer calls these. */
void faults_note_round(uint64_t step, site_set training);
void faults_note_checkpoint(const struct model *checkpoint);
void faults_note_exit(bool is_finished);

/* ---- trainer.c ---- */

struct trainer_request {
    int site, port;
    const struct model *checkpoint; /* or NULL */
    double hangs_until_s;           /* faults.c changes these two while it runs */
    bool must_close;
};

void *trainer_run(void *request);

#endif

/* trainer.c - see scenario.h. */
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "tests/comm/bad_networks/properties.h"

constexpr double WAIT_S = 1.0;
constexpr double FOR_EVER_S = 1e6;

static void list_peers(int self, struct text *peers)
{
    for (int site = 0; site < scenario.sites; site++) {
        if (!scenario.knows_all_peers && self != scenario.hub && site != scenario.hub)
            continue;
        if (scenario.has_names)
            text_addf(peers, HOST_NAME ",", site);
        else
            text_addf(peers, HOST_ADDRESS ",", site + 1);
    }
}

static void initialise(int site, struct model *model)
{
    for (int i = 0; i < PARAMETERS_COUNT; i++)
        model->value[i] = i % LANES == LANES - 1 ? CONSTANT : scenario.starts_equal ? 0 : (float)site;
    model->value[PARAMETERS_COUNT + 1] = CONSTANT;
}

/* Only the sites that keep failing may give up. */
static chorale_site *open_site(const struct trainer_request *request, const struct model *model)
{
    const bool gives_up = scenario.plot == PLOT_CHAOS && !set_has(scenario.healthy, request->site) && draw_chance(0.2);
    struct text listen = {}, peers = {};
    chorale_site *site;
    text_addf(&listen, HOST_ADDRESS ":%d", request->site + 1, request->port);
    list_peers(request->site, &peers);
    const chorale_site_options options = {.size = sizeof options,
                                          .method = scenario.method,
                                          .wire = scenario.wire,
                                          .count = PARAMETERS_COUNT,
                                          .statistics = scenario.statistics,
                                          .steps = scenario.steps,
                                          .sites = scenario.sites,
                                          .primary = scenario.primary,
                                          .token = "a secret of enough letters",
                                          .site = request->site,
                                          .listen = text_string(&listen),
                                          .peers = text_string(&peers),
                                          .start = model->value,
                                          .start_step = model->step,
                                          .start_note = (int[CHORALE_NOTE_BYTES / sizeof(int)]){request->site},
                                          .deadline = scenario.deadline,
                                          .patience = scenario.patience,
                                          .start_job = model->job,
                                          .start_rounds = model->rounds,
                                          .start_state = model->state_count > 0 ? model->state : nullptr,
                                          .start_state_count = model->state_count,
                                          .wait_patience = gives_up ? 2 * scenario.deadline : FOR_EVER_S};
    properties_start(model, gives_up);
    if (chorale_site_open(&options, &site) != CHORALE_OK)
        violation("site %d does not open: %s", request->site, chorale_error());
    text_release(&listen);
    text_release(&peers);
    return site;
}

static void read_state(chorale_site *site, struct model *model)
{
    model->state_count = countof(model->state);
    if (chorale_site_state(site, model->state, &model->state_count) != CHORALE_OK)
        violation("%s", chorale_error());
}

/* Some checkpoints are like those of chorale 0.6.0. */
static void save(chorale_site *site, const struct model *model)
{
    struct model checkpoint = *model;
    if (model->step == scenario.steps)
        return;
    read_state(site, &checkpoint);
    if (draw_chance(0.1))
        checkpoint.job = checkpoint.state_count = 0;
    faults_note_checkpoint(&checkpoint);
}

static void make_step(const struct trainer_request *request, chorale_site *site, struct model *model)
{
    const int self = request->site;
    const bool explodes =
        scenario.plot == PLOT_EXPLOSION && self == scenario.victim && model->step == scenario.victims_step;
    thread_sleep(scenario.step_s[self]);
    while (now_s() < request->hangs_until_s)
        thread_sleep(WAIT_S / 4);
    for (int i = self; i < PARAMETERS_COUNT; i += LANES)
        model->value[i] += explodes ? 1e12F : scenario_increment(self, model->step);
    if (scenario.statistics > 0)
        model->value[PARAMETERS_COUNT] = (float)self;
    model->step++;
    chorale_site_beat(site);
}

static void check_notes(chorale_site *site)
{
    for (int other = 0; other < scenario.sites; other++) {
        int author[CHORALE_NOTE_BYTES / sizeof(int)];
        if (chorale_site_note(site, other, author) == CHORALE_OK && author[0] != other)
            violation("the note of site %d is from site %d", other, author[0]);
    }
}

/* Returns false if the site must end. */
static bool await_round(const struct trainer_request *request, chorale_site *site, struct model *model,
                        chorale_round *round)
{
    const int author[CHORALE_NOTE_BYTES / sizeof(int)] = {request->site};
    int status;
    while ((status = chorale_site_next(site, model->value, author, WAIT_S, round)) == CHORALE_AGAIN) {
        properties_wait(chorale_error());
        if (request->must_close) {
            save(site, model);
            return false;
        }
    }
    if (status != CHORALE_OK) {
        properties_error(chorale_error());
        return false;
    }
    model->step = round->step;
    model->job = round->job;
    model->rounds = round->rounds;
    read_state(site, model);
    properties_round(round, model);
    check_notes(site);
    return true;
}

/* Returns true if the job has ended. */
static bool train(const struct trainer_request *request, chorale_site *site, struct model *model)
{
    chorale_round round = {.size = sizeof round};
    while (await_round(request, site, model, &round)) {
        if (round.steps == 0)
            return true;
        faults_note_round(round.step, round.living);
        for (uint64_t step = 0; step < round.steps; step++) {
            if (request->must_close || draw_chance(0.5))
                save(site, model);
            if (request->must_close)
                return false;
            make_step(request, site, model);
        }
        properties_hand_in(model);
    }
    return false;
}

void *trainer_run(void *context)
{
    const struct trainer_request *request = context;
    struct model model = {.step = 0};
    if (request->checkpoint != nullptr)
        model = *request->checkpoint;
    else
        initialise(request->site, &model);
    chorale_site *site = open_site(request, &model);
    const bool is_finished = train(request, site, &model);
    chorale_site_close(site);
    properties_closed();
    faults_note_exit(is_finished);
    return nullptr;
}

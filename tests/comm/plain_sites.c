/* plain_sites.c - jobs of chorale_site, with a thread for each site, also for ThreadSanitizer.
 *
 * In each step, site j adds 1 to element j of its model. So the elements show whose steps a model contains, and under
 * any average they add up to the number of steps. */
#include <math.h>
#include <pthread.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "tests/comm/support_library.h"

enum { MOST = 7, STATISTICS = 1, FLOATS = MOST + STATISTICS, FIRST_PORT = 21000, PERIOD = 3 };
enum { LONG_STEPS = 900, DEATHS = 6, STEPS_BETWEEN_DEATHS = 9 };

struct job {
    const char *method;
    int sites;
    uint64_t steps;
    bool has_one_model; /* in each round */
    bool keeps_sum;
    unsigned seed; /* of the deaths; with 0, there are none */

    pthread_mutex_t lock;
    int deaths, away;
    int victim;
    uint64_t due; /* the victim dies in its first round from this step on */
    bool was_offered[LONG_STEPS + 1];
    float offered[LONG_STEPS + 1][MOST];
    float final[MOST][FLOATS];
};

struct site {
    struct job *job;
    int number;
    char listen[32], peers[64];
    float model[FLOATS];
    chorale_site_options options;
};

/* Other tests can run at the same time, so each process takes a loopback address of its own. */
static void print_address(char *text, size_t room, int number)
{
    const unsigned pid = (unsigned)getpid();
    (void)snprintf(text, room, "127.%u.%u.%u:%d", 64 + (pid >> 16 & 63), pid >> 8 & 255, pid & 255,
                   FIRST_PORT + 4 * number);
}

/* Each site knows only its two neighbours. */
static void describe(struct job *job, int number, struct site *site)
{
    char next[32], previous[32];
    *site = (struct site){.job = job, .number = number};
    print_address(site->listen, sizeof site->listen, number);
    print_address(next, sizeof next, (number + 1) % job->sites);
    print_address(previous, sizeof previous, (number + job->sites - 1) % job->sites);
    (void)snprintf(site->peers, sizeof site->peers, "%s,%s", next, previous);
    site->options = (chorale_site_options){.size = sizeof site->options,
                                           .method = job->method,
                                           .count = MOST,
                                           .statistics = STATISTICS,
                                           .steps = job->steps,
                                           .sites = job->sites,
                                           .token = "a secret of enough letters",
                                           .site = number,
                                           .listen = site->listen,
                                           .peers = site->peers,
                                           .start = site->model};
}

static bool are_equal(const float *a, const float *b, int count)
{
    for (int i = 0; i < count; i++)
        if (a[i] != b[i])
            return false;
    return true;
}

static bool is_near(double value, double expected)
{
    return fabs(value - expected) <= 1e-4 * (1 + fabs(expected));
}

static void check_offer(struct job *job, uint64_t step, const float *model)
{
    double sum = 0;
    for (int i = 0; i < MOST; i++)
        sum += model[i];
    MUST(!job->keeps_sum || is_near(sum, (double)step));
    pthread_mutex_lock(&job->lock);
    MUST(!job->has_one_model || !job->was_offered[step] || are_equal(job->offered[step], model, MOST));
    job->was_offered[step] = true;
    memcpy(job->offered[step], model, sizeof job->offered[step]);
    pthread_mutex_unlock(&job->lock);
}

/* ---- deaths ---- */

static unsigned draw(struct job *job, unsigned count)
{
    job->seed = job->seed * 1103515245U + 12345U;
    return (job->seed >> 16) % count;
}

static bool must_die(struct job *job, int number, uint64_t step)
{
    pthread_mutex_lock(&job->lock);
    const bool leaves_majority = 2 * (job->sites - job->away - 1) > job->sites;
    const bool dies = job->deaths > 0 && number == job->victim && step >= job->due && leaves_majority;
    if (dies) {
        job->deaths--;
        job->away++;
        job->victim = (int)draw(job, (unsigned)job->sites);
        job->due = step + draw(job, STEPS_BETWEEN_DEATHS);
    }
    pthread_mutex_unlock(&job->lock);
    return dies;
}

/* The job must not end before a restarted site is back, nor before a slow victim has died. */
static void dawdle_if_needed(struct job *job, uint64_t step)
{
    pthread_mutex_lock(&job->lock);
    const bool must_wait = job->away > 0 || (job->deaths > 0 && step > job->due + STEPS_BETWEEN_DEATHS);
    pthread_mutex_unlock(&job->lock);
    if (must_wait)
        (void)nanosleep(&(struct timespec){.tv_nsec = 150000000}, nullptr);
}

static void note_return(struct job *job)
{
    pthread_mutex_lock(&job->lock);
    job->away--;
    pthread_mutex_unlock(&job->lock);
}

/* ---- a site ---- */

/* Returns false if the site has died. It hands its round in first, so that it can be inside the exchange. */
static bool live(struct site *site, bool is_restarted)
{
    struct job *job = site->job;
    chorale_round round = {.size = sizeof round};
    chorale_site *handle;
    OK(chorale_site_open(&site->options, &handle));
    OK(chorale_site_next(handle, site->model, nullptr, 0, &round));
    if (is_restarted) {
        MUST(round.donor >= 0 && round.donor != site->number);
        note_return(job);
    }
    while (round.steps > 0) {
        check_offer(job, round.step, site->model);
        dawdle_if_needed(job, round.step);
        site->model[site->number] += (float)round.steps;
        site->model[MOST] = (float)site->number;
        if (must_die(job, site->number, round.step)) {
            MUST(chorale_site_next(handle, site->model, nullptr, 1e-4 * (double)(1 + round.step % 5), &round) >= 0);
            break;
        }
        OK(chorale_site_next(handle, site->model, nullptr, 0, &round));
    }
    chorale_site_close(handle);
    return round.steps == 0;
}

static void *run_site(void *context)
{
    struct site *site = context;
    for (bool is_restarted = false; !live(site, is_restarted); is_restarted = true)
        site->model[0] = 1e6F; /* A restarted site's own model must have no effect. */
    memcpy(site->job->final[site->number], site->model, sizeof site->model);
    return nullptr;
}

static void run_job(struct job *job, void (*meanwhile)(struct job *job))
{
    struct site site[MOST];
    pthread_t thread[MOST];
    printf("%s on %d sites, seed %u\n", job->method, job->sites, job->seed);
    pthread_mutex_init(&job->lock, nullptr);
    job->deaths = job->seed != 0 ? DEATHS : 0;
    job->due = STEPS_BETWEEN_DEATHS;
    job->away = meanwhile != nullptr;
    for (int number = 0; number < job->sites; number++) {
        describe(job, number, &site[number]);
        MUST(pthread_create(&thread[number], nullptr, run_site, &site[number]) == 0);
    }
    if (meanwhile != nullptr) {
        meanwhile(job);
        note_return(job);
    }
    for (int number = 0; number < job->sites; number++)
        pthread_join(thread[number], nullptr);
    MUST(job->deaths == 0);
    for (int number = 0; number < job->sites; number++)
        MUST(are_equal(job->final[number], job->final[0], FLOATS));
    MUST(is_near(job->final[0][MOST], (job->sites - 1) / 2.0));
    check_offer(job, job->steps, job->final[0]);
    pthread_mutex_destroy(&job->lock);
}

/* ---- the tests ---- */

/* DiLoCo's outer step is SGD with Nesterov momentum. The last of these four rounds has one step. */
static void diloco_follows_its_equations(void)
{
    struct job job = {
        .method = "diloco:period=3,rate=0.7,momentum=0.9", .sites = 5, .steps = 10, .has_one_model = true};
    double value = 0, momentum = 0;
    run_job(&job, nullptr);
    for (int step = 0; step < 10; step += PERIOD) {
        const double gradient = -fmin(PERIOD, 10 - step) / job.sites;
        MUST(job.was_offered[step] && is_near(job.offered[step][0], value));
        momentum = 0.9 * momentum + gradient;
        value -= 0.7 * (gradient + 0.9 * momentum);
    }
    for (int i = 0; i < MOST; i++)
        MUST(is_near(job.final[0][i], i < job.sites ? value : 0));
}

static void no_step_is_lost_without_a_death(void)
{
    const char *const methods[] = {"local:period=3", "gossip", "gossip:graph=ring"};
    for (int k = 0; k < 3; k++) {
        struct job job = {.method = methods[k], .sites = 3 + 2 * k, .steps = 20, .keeps_sum = true};
        run_job(&job, nullptr);
        for (int i = 0; i < job.sites; i++)
            MUST(is_near(job.final[0][i], 20.0 / job.sites));
    }
}

static void jobs_outlive_their_sites(void)
{
    struct job jobs[] = {
        {.method = "local:period=3", .sites = 3, .has_one_model = true, .keeps_sum = true},
        {.method = "diloco:period=3", .sites = 5, .has_one_model = true},
        {.method = "gossip", .sites = 4, .keeps_sum = true},
        {.method = "diloco:period=3,inner=quorum", .sites = 5},
        {.method = "ad-psgd", .sites = 3},
    };
    for (unsigned k = 0; k < countof(jobs); k++) {
        jobs[k].steps = LONG_STEPS;
        jobs[k].seed = k + 1;
        run_job(&jobs[k], nullptr);
    }
}

static void expect_refusal(struct site *stranger, const char *cause)
{
    chorale_round round = {.size = sizeof round};
    chorale_site *handle;
    print_address(stranger->listen, sizeof stranger->listen, MOST);
    OK(chorale_site_open(&stranger->options, &handle));
    FAILS(chorale_site_next(handle, stranger->model, nullptr, 0, &round), CHORALE_REFUSED, cause);
    chorale_site_close(handle);
}

static void send_strangers(struct job *job)
{
    struct site stranger;
    describe(job, 2, &stranger);
    stranger.options.token = "another secret of enough letters";
    expect_refusal(&stranger, "another token");
    describe(job, 2, &stranger);
    stranger.options.method = "local:period=4";
    expect_refusal(&stranger, "another method");
    describe(job, 2, &stranger);
    stranger.options.model_id = 1;
    expect_refusal(&stranger, "another model");
    describe(job, 2, &stranger);
    stranger.options.steps++;
    expect_refusal(&stranger, "another number of steps");
    describe(job, 2, &stranger);
    stranger.options.sites++;
    expect_refusal(&stranger, "another number of sites");
}

static void strangers_do_no_harm(void)
{
    struct job job = {.method = "local:period=3", .sites = 3, .steps = LONG_STEPS, .keeps_sum = true};
    run_job(&job, send_strangers);
    for (int i = 0; i < job.sites; i++)
        MUST(is_near(job.final[0][i], (double)LONG_STEPS / job.sites));
}

/* Sites 0 and 1 go on without site 2, which returns with the checkpoint of another job. */
static void the_further_checkpoint_of_another_job_is_not_replaced(void)
{
    struct job job = {.method = "local", .sites = 3, .steps = 1000};
    chorale_round round = {.size = sizeof round};
    chorale_site *handle[3];
    struct site site[3];
    for (int number = 0; number < 3; number++) {
        describe(&job, number, &site[number]);
        OK(chorale_site_open(&site[number].options, &handle[number]));
    }
    for (int number = 0; number < 3; number++)
        OK(chorale_site_next(handle[number], site[number].model, nullptr, 0, &round));
    chorale_site_close(handle[2]);
    site[2].options.start_job = round.job + 2;
    site[2].options.start_step = 500;
    site[2].model[0] = 7;
    OK(chorale_site_open(&site[2].options, &handle[2]));
    FAILS(chorale_site_next(handle[2], site[2].model, nullptr, 0, &round), CHORALE_REFUSED, "is from another job");
    MUST(site[2].model[0] == 7);
    for (int number = 0; number < 3; number++)
        chorale_site_close(handle[number]);
}

static void a_lone_site_begins_no_job(void)
{
    struct job job = {.method = "local", .sites = 2, .steps = 10};
    chorale_round round = {.size = sizeof round};
    chorale_site *handle;
    struct site site;
    describe(&job, 0, &site);
    site.options.patience = 0.2;
    OK(chorale_site_open(&site.options, &handle));
    FAILS(chorale_site_next(handle, site.model, nullptr, 0, &round), CHORALE_TIMEOUT, "site 1, because no running job");
    chorale_site_close(handle);
}

static void a_waiting_site_says_whom_it_has_refused(void)
{
    struct job job = {.method = "local", .sites = 2, .steps = 10};
    chorale_round round = {.size = sizeof round};
    chorale_site *handle;
    struct site site, stranger;
    describe(&job, 0, &site);
    describe(&job, 1, &stranger);
    stranger.options.seed = 1;
    OK(chorale_site_open(&site.options, &handle));
    expect_refusal(&stranger, "another seed");
    do
        MUST(chorale_site_next(handle, site.model, nullptr, 0.01, &round) == CHORALE_AGAIN);
    while (!error_has("site 1, because a site that tried to join has another seed"));
    chorale_site_close(handle);
}

static void the_start_note_comes_with_the_first_model(void)
{
    struct job job = {.method = "local", .sites = 2, .steps = 10};
    const char notes[2][CHORALE_NOTE_BYTES] = {"behind", "ahead"};
    chorale_round round = {.size = sizeof round};
    char note[CHORALE_NOTE_BYTES];
    chorale_site *handle[2];
    struct site site[2];
    for (int number = 0; number < 2; number++) {
        describe(&job, number, &site[number]);
        site[number].options.start_step = (uint64_t)number;
        site[number].options.start_note = notes[number];
        OK(chorale_site_open(&site[number].options, &handle[number]));
    }
    OK(chorale_site_next(handle[0], site[0].model, nullptr, 0, &round));
    MUST(round.donor == 1 && round.step == 1);
    MUST(chorale_site_note(handle[0], 1, note) == CHORALE_OK && strcmp(note, "ahead") == 0);
    MUST(chorale_site_note(handle[1], 0, note) == CHORALE_AGAIN);
    for (int number = 0; number < 2; number++)
        chorale_site_close(handle[number]);
}

/* The bytes behind the shorter structs must be neither read nor written. */
static void the_structs_of_0_6_0_work(void)
{
    struct job job = {.method = "local", .sites = 2, .steps = 10};
    chorale_round round = {.size = offsetof(chorale_round, job), .job = 77};
    chorale_site *handle[2];
    struct site site[2];
    for (int number = 0; number < 2; number++) {
        describe(&job, number, &site[number]);
        site[number].options.size = offsetof(chorale_site_options, start_job);
        site[number].options.update_limit = site[number].options.wait_patience = -1;
        OK(chorale_site_open(&site[number].options, &handle[number]));
    }
    OK(chorale_site_next(handle[0], site[0].model, nullptr, 0, &round));
    MUST(round.steps > 0 && round.job == 77);
    for (int number = 0; number < 2; number++)
        chorale_site_close(handle[number]);
}

static void wrong_options_are_refused(void)
{
    const char *const methods[] = {"ring", "double-buffered", "diloco:late=1", "diloco:fragments=2", "local:inner=rhd"};
    struct job job = {.sites = 3, .steps = 10};
    chorale_site *handle;
    struct site site;
    for (size_t k = 0; k < countof(methods); k++) {
        job.method = methods[k];
        describe(&job, 0, &site);
        FAILS(chorale_site_open(&site.options, &handle), CHORALE_REFUSED, "cannot run between sites");
    }
    site.options.method = "local";
    site.options.token = "short";
    FAILS(chorale_site_open(&site.options, &handle), CHORALE_USAGE, "secret");
    describe(&job, 3, &site);
    site.options.method = "local";
    FAILS(chorale_site_open(&site.options, &handle), CHORALE_USAGE, "site 3 does not exist");
    MUST(handle == nullptr);
}

int main(void)
{
    (void)setvbuf(stdout, nullptr, _IOLBF, 0);
    wrong_options_are_refused();
    a_lone_site_begins_no_job();
    a_waiting_site_says_whom_it_has_refused();
    the_start_note_comes_with_the_first_model();
    the_structs_of_0_6_0_work();
    the_further_checkpoint_of_another_job_is_not_replaced();
    diloco_follows_its_equations();
    no_step_is_lost_without_a_death();
    strangers_do_no_harm();
    jobs_outlive_their_sites();
    return 0;
}

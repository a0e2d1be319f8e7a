/* site.c - the public calls of a site. See site.h. */
#include "comm/library/sites/site.h"

#include <math.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "comm/library/sites/replica.h"
#include "comm/transport/transport.h"

/* The sizes of the structs in chorale 0.6.0. */
#define OPTIONS_LEAST offsetof(chorale_site_options, start_job)
#define ROUND_LEAST offsetof(chorale_round, job)

static_assert((int)CHORALE_NOTE_BYTES == (int)MATCHMAKER_NOTE_BYTES, "a note travels in a report");

static enum status check_site(const chorale_site *site)
{
    if (site != nullptr && site->pid == getpid())
        return STATUS_OK;
    (void)fail(STATUS_USAGE, "the site is NULL, or belongs to the parent of a fork(): use chorale_site_open()");
    return STATUS_USAGE;
}

/* ---- rounds; the caller of these three holds the lock ---- */

static void hand_in(chorale_site *site, const float *parameters, const void *note)
{
    struct matchmaker_report report = {.kind = ENTRY_PASS, .has_note = note != nullptr};
    site->round.phase = ROUND_NONE;
    report.loss = site_method_hand_in(&site->method, parameters); /* see site_outliers.c */
    if (isnan(report.loss)) {
        site->round.failure = STATUS_FORMAT;
        (void)snprintf(site->round.cause, sizeof site->round.cause,
                       "the model of site %d is not finite, so the site leaves the job: lower the learning rate",
                       site->request.site);
        atomic_store(&site->stops, true);
        return;
    }
    if (note != nullptr)
        memcpy(report.note, note, sizeof report.note);
    ledger_report(site->ledger, report);
}

static void await_offer(chorale_site *site, double seconds)
{
    const uint64_t due_ns = deadline_after(seconds);
    const struct timespec due = clock_timespec(due_ns);
    site->round.is_waiting = true;
    while (site->round.phase != ROUND_OFFERED && site->round.failure == STATUS_OK && !deadline_passed(due_ns))
        (void)pthread_cond_timedwait(&site->changed, &site->lock, &due);
    site->round.is_waiting = false;
    site->round.beat_s = clock_seconds();
}

/* The last offer stays, so that further calls repeat it. */
static enum status take_offer(chorale_site *site, float *parameters, chorale_round *round)
{
    chorale_round offer = site->round.offer;
    if (site->round.failure < 0)
        return fail(site->round.failure, "%s", site->round.cause);
    if (site->round.phase != ROUND_OFFERED)
        return fail(STATUS_AGAIN, "site %d waits for %s", site->request.site, site->round.waits_for);
    memcpy(parameters, site->method.vector[GRADIENT],
           (site->method.count + site->method.statistics_count) * sizeof(float));
    memcpy(site->round.taken_warning, site->round.warning, sizeof site->round.warning);
    site->round.warning[0] = '\0';
    offer.size = round->size;
    offer.warning = site->round.taken_warning[0] != '\0' ? site->round.taken_warning : nullptr;
    memcpy(round, &offer, offer.size < sizeof offer ? offer.size : sizeof offer);
    if (offer.steps > 0) {
        site->round.phase = ROUND_TAKEN;
        site->round.offer.donor = -1;
    }
    return STATUS_OK;
}

int chorale_site_next(chorale_site *site, float *parameters, const void *note, double seconds, chorale_round *round)
{
    TRY(check_site(site));
    if (parameters == nullptr || round == nullptr || round->size < ROUND_LEAST || !(seconds >= 0))
        return fail(STATUS_USAGE, "next round: pass the model, a time of 0 or more, and a chorale_round with its size");
    pthread_mutex_lock(&site->lock);
    if (site->round.phase == ROUND_TAKEN)
        hand_in(site, parameters, note);
    await_offer(site, seconds);
    const enum status status = take_offer(site, parameters, round);
    pthread_mutex_unlock(&site->lock);
    return status;
}

void chorale_site_beat(chorale_site *site)
{
    if (check_site(site) < 0)
        return;
    pthread_mutex_lock(&site->lock);
    site->round.beat_s = clock_seconds();
    pthread_mutex_unlock(&site->lock);
}

int chorale_site_note(chorale_site *site, int number, void *note)
{
    TRY(check_site(site));
    if (number < 0 || number >= site->request.sites || note == nullptr)
        return fail(STATUS_USAGE, "read a note: pass a buffer, and a site from 0 to %d", site->request.sites - 1);
    return ledger_note(site->ledger, number, note) ? STATUS_OK : STATUS_AGAIN;
}

int chorale_site_state(chorale_site *site, float *state, size_t *count)
{
    TRY(check_site(site));
    const size_t needed = site_method_state_count(&site->method);
    if (count == nullptr || (state != nullptr && *count < needed))
        return fail(STATUS_USAGE, "read the method's state: pass a buffer and its count, which must be %zu", needed);
    *count = needed;
    if (state != nullptr)
        site_method_copy_state(&site->method, state);
    return STATUS_OK;
}

/* ---- open, close ---- */

static enum status start_thread(chorale_site *site)
{
    sigset_t all, former;
    fabric_set_environment(); /* The thread's own call would race with the caller's getenv(). */
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &former);
    const int error = pthread_create(&site->thread, nullptr, site_run, site);
    pthread_sigmask(SIG_SETMASK, &former, nullptr);
    if (error != 0)
        return fail(STATUS_IO, "cannot start a thread for the site: %s", strerror(error));
    site->has_thread = true;
    site_watch_forks(site);
    return STATUS_OK;
}

static enum status open_site(const chorale_site_options *options, chorale_site *site)
{
    const struct ledger_request ledger = {
        .workers = options->sites, .self = options->site, .metadata_bytes = sizeof(struct log_origin)};
    TRY(site_method_open(options, &site->method));
    TRY(site_read_options(options, site));
    TRY(ledger_create(&ledger, &site->ledger));
    site->round.offer.donor = -1;
    site->round.beat_s = clock_seconds();
    (void)snprintf(site->round.waits_for, sizeof site->round.waits_for, "the other sites");
    return start_thread(site);
}

static enum status check_size(const chorale_site_options *options)
{
    if (options == nullptr || options->size < OPTIONS_LEAST)
        return fail(STATUS_USAGE, "open a site: set options.size to sizeof(chorale_site_options)");
    for (size_t i = sizeof *options; i < options->size; i++)
        if (((const unsigned char *)options)[i] != 0)
            return fail(STATUS_REFUSED,
                        "open a site: an option is newer than libchorale " CHORALE_VERSION ": update it");
    return STATUS_OK;
}

int chorale_site_open(const chorale_site_options *options, chorale_site **out)
{
    pthread_condattr_t monotonic;
    chorale_site_options known = {.size = 0};
    chorale_site *site;
    *out = nullptr;
    TRY(check_size(options));
    memcpy(&known, options, options->size < sizeof known ? options->size : sizeof known);
    TRY(NEW(site, 1));
    site->pid = getpid();
    pthread_mutex_init(&site->lock, nullptr);
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&site->changed, &monotonic);
    pthread_condattr_destroy(&monotonic);
    const enum status status = open_site(&known, site);
    if (status < 0)
        chorale_site_close(site);
    else
        *out = site;
    return status;
}

void chorale_site_close(chorale_site *site)
{
    if (site == nullptr || site->pid != getpid())
        return;
    atomic_store(&site->stops, true);
    if (site->has_thread) {
        pthread_join(site->thread, nullptr);
        site_ignore_forks(site);
    }
    ledger_destroy(site->ledger);
    site_method_close(&site->method);
    region_release(&site->memory);
    pthread_cond_destroy(&site->changed);
    pthread_mutex_destroy(&site->lock);
    free(site);
}

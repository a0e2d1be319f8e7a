/* site_round.c - see site.h. */
#include <stdarg.h>
#include <string.h>

#include "base/clock.h"
#include "comm/library/sites/site.h"

void round_offer(chorale_site *site, chorale_round round)
{
    pthread_mutex_lock(&site->lock);
    site_method_fill_mailbox(&site->method);
    if (round.donor < 0) /* The caller may not have taken the offer that told it of a join. */
        round.donor = site->round.offer.donor;
    site->round.offer = round;
    site->round.phase = ROUND_OFFERED;
    pthread_mutex_unlock(&site->lock);
    pthread_cond_broadcast(&site->changed);
}

void round_withdraw(chorale_site *site)
{
    pthread_mutex_lock(&site->lock);
    site->round.phase = ROUND_NONE;
    pthread_mutex_unlock(&site->lock);
}

void round_fail(chorale_site *site, enum status status)
{
    pthread_mutex_lock(&site->lock);
    if (site->round.failure == STATUS_OK) { /* Otherwise the caller's thread has stopped the site's. */
        site->round.failure = status;
        (void)snprintf(site->round.cause, sizeof site->round.cause, "%s", status_message());
    }
    pthread_mutex_unlock(&site->lock);
    pthread_cond_broadcast(&site->changed);
}

void round_warn(chorale_site *site, const char *format, ...)
{
    char *warning = site->round.warning;
    va_list arguments;
    pthread_mutex_lock(&site->lock);
    size_t length = strlen(warning);
    if (length > 0 && length + 1 < SITE_MESSAGE_BYTES)
        warning[length++] = '\n';
    va_start(arguments, format);
    (void)vsnprintf(warning + length, SITE_MESSAGE_BYTES - length, format, arguments);
    va_end(arguments);
    pthread_mutex_unlock(&site->lock);
}

void round_note_wait(chorale_site *site, const char *what)
{
    pthread_mutex_lock(&site->lock);
    (void)snprintf(site->round.waits_for, sizeof site->round.waits_for, "%s", what);
    pthread_mutex_unlock(&site->lock);
}

bool round_caller_hangs(chorale_site *site)
{
    pthread_mutex_lock(&site->lock);
    const bool hangs = !site->round.is_waiting && clock_seconds() - site->round.beat_s > site->patience;
    pthread_mutex_unlock(&site->lock);
    return hangs;
}

/* signal_thread.c - see signal_thread.h. */
#include "cli/worker/signal_thread.h"

#include <pthread.h>
#include <signal.h>
#include <stdcountof.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

static sigset_t former_mask; /* written before the thread starts */

static void restore_mask(void)
{
    (void)pthread_sigmask(SIG_SETMASK, &former_mask, nullptr);
}

static void *receive_signals(void *unused)
{
    (void)prctl(PR_SET_NAME, "signals", 0, 0, 0);
    restore_mask();
    for (;;)
        (void)pause();
    return unused;
}

/* A thread causes the signals that are left out by a fault or by a system call of its own. They cannot go to another
 * thread, and blocking them would change what the fault or the call does. */
static void list_outside_signals(sigset_t *signals)
{
    static const int own[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGSYS, SIGABRT, SIGPIPE, SIGTTIN, SIGTTOU};
    (void)sigfillset(signals);
    for (size_t k = 0; k < countof(own); k++)
        (void)sigdelset(signals, own[k]);
}

enum status signal_thread_start(void)
{
    sigset_t outside;
    pthread_t thread;
    list_outside_signals(&outside);
    (void)pthread_sigmask(SIG_BLOCK, &outside, &former_mask);
    int error = pthread_atfork(nullptr, nullptr, restore_mask);
    if (error == 0)
        error = pthread_create(&thread, nullptr, receive_signals, nullptr);
    if (error != 0) {
        restore_mask();
        return fail(STATUS_UNAVAILABLE, "cannot start a thread for signals: %s: raise the limit with ulimit -u",
                    strerror(error));
    }
    (void)pthread_detach(thread);
    return STATUS_OK;
}

void signal_raise_unblocked(int number)
{
    sigset_t one;
    (void)sigemptyset(&one);
    (void)sigaddset(&one, number);
    (void)pthread_sigmask(SIG_UNBLOCK, &one, nullptr);
    (void)raise(number);
}

/* termination.c - see termination.h. */
#include "cli/worker/termination.h"

#include <signal.h>
#include <stdatomic.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/worker/signal_thread.h"
#include "comm/bootstrap/launch.h"

/* termination_catch() sets these two before it installs the handler, which only reads them. */
static struct sigaction former_action; /* It can be libfabric's handler, which cleans up /dev/shm. */
static pid_t launcher;                 /* 0 unless the local launcher started this process */

/* The handler runs in another thread than the training (signal_thread.h), so these are atomic. */
static atomic_bool received;
static _Atomic uint64_t first_signal_ns; /* when the first signal that is not the launcher's arrived, or 0 */

/* ---- the handler, which may call only async-signal-safe functions ---- */

void termination_obey(void)
{
    (void)sigaction(SIGTERM, &former_action, NULL);
    signal_raise_unblocked(SIGTERM);
}

static bool is_from_launcher(const siginfo_t *info)
{
    return launcher != 0 && info->si_pid == launcher;
}

/* The launcher (comm/bootstrap/shutdown.c) forwards a SIGTERM with sigqueue(), and orders an immediate end with
 * kill(). */
static bool is_forwarded(const siginfo_t *info)
{
    return info->si_code == SI_QUEUE;
}

/* Record `now_ns` if no signal came before. Returns the time of the first signal. */
static uint64_t record_first_signal(uint64_t now_ns)
{
    uint64_t recorded_ns = 0;
    const bool is_first = atomic_compare_exchange_strong(&first_signal_ns, &recorded_ns, now_ns);
    return is_first ? now_ns : recorded_ns;
}

static void on_launcher_signal(const siginfo_t *info)
{
    if (!is_forwarded(info))
        termination_obey();
}

/* One request can arrive as several signals in quick succession. Only a later signal is a second request. */
static void on_other_signal(void)
{
    const uint64_t now_ns = clock_ns();
    const uint64_t first_ns = record_first_signal(now_ns);
    const bool is_second_request = now_ns > first_ns + LAUNCH_REPEAT_NS;
    if (is_second_request)
        termination_obey();
}

static void on_signal(int number, siginfo_t *info, void *context)
{
    (void)number;
    (void)context;
    atomic_store(&received, true);
    if (is_from_launcher(info))
        on_launcher_signal(info);
    else
        on_other_signal();
}

/* ---- outside the handler ---- */

void termination_catch(void)
{
    static bool installed;
    if (installed)
        return;
    if (sigaction(SIGTERM, NULL, &former_action) != 0)
        return;
    if (former_action.sa_handler == SIG_IGN) /* The parent wants this process to ignore SIGTERM. */
        return;
    installed = true;
    if (job_is_launched_here())
        launcher = getppid();
    const struct sigaction action = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO};
    (void)sigaction(SIGTERM, &action, NULL);
}

bool termination_received(void)
{
    return atomic_load_explicit(&received, memory_order_relaxed);
}

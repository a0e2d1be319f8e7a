/* termination.c - see termination.h. */
#include "cli/worker/termination.h"

#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdcountof.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/worker/signal_thread.h"
#include "comm/bootstrap/launch.h"

static const int caught[] = {SIGTERM, SIGINT, SIGHUP, LAUNCH_WARNINGS};
enum { CAUGHT = countof(caught) };

/* termination_catch() sets these two before it installs the handler, which only reads them. */
static struct sigaction former_action[CAUGHT]; /* One can be libfabric's handler, which cleans up /dev/shm. */
static pid_t launcher;                         /* 0 unless the local launcher started this process */

/* The handler runs in another thread than the training (signal_thread.h), so these are atomic. */
static atomic_int received;
static _Atomic uint64_t first_signal_ns; /* when the first signal that is not the launcher's arrived, or 0 */

/* ---- the handler, which may call only async-signal-safe functions ---- */

static void obey(int number)
{
    for (int k = 0; k < CAUGHT; k++)
        if (caught[k] == number)
            (void)sigaction(number, &former_action[k], nullptr);
    signal_raise_unblocked(number);
}

static bool is_from_launcher(const siginfo_t *info)
{
    return launcher != 0 && info->si_pid == launcher;
}

/* The launcher (comm/bootstrap/shutdown.c) forwards a signal with sigqueue(), and orders an immediate end with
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

/* Ctrl-C also ends a reader of our output, such as tee. A write to its pipe must not end the process before the save. */
static void record_request(int number)
{
    int none = 0;
    (void)signal(SIGPIPE, SIG_IGN);
    (void)atomic_compare_exchange_strong(&received, &none, number);
}

static void on_launcher_signal(int number, const siginfo_t *info)
{
    if (is_forwarded(info))
        record_request(info->si_value.sival_int);
    else
        obey(number);
}

static void tell_terminal(void)
{
    static const char line[] = "chorale: " LAUNCH_STOPPING "\n";
    const int reason = errno;
    (void)!write(STDERR_FILENO, line, sizeof line - 1);
    errno = reason;
}

/* One request can arrive as several signals in quick succession. Only a later signal is a second request. */
static void on_other_signal(int number, const siginfo_t *info)
{
    const uint64_t now_ns = clock_system_ns();
    const uint64_t first_ns = record_first_signal(now_ns);
    const bool is_second_request = now_ns > first_ns + LAUNCH_REPEAT_NS;
    const bool is_ctrl_c = number == SIGINT && info->si_code == SI_KERNEL;
    if (is_second_request)
        obey(number);
    record_request(number);
    if (is_ctrl_c && now_ns == first_ns)
        tell_terminal();
}

static void on_signal(int number, siginfo_t *info, void *)
{
    if (launch_is_warning(number))
        record_request(number);
    else if (is_from_launcher(info))
        on_launcher_signal(number, info);
    else
        on_other_signal(number, info);
}

/* ---- outside the handler ---- */

void termination_catch(void)
{
    static bool installed;
    if (installed)
        return;
    installed = true;
    if (job_is_launched_here())
        launcher = getppid();
    const struct sigaction action = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO};
    for (int k = 0; k < CAUGHT; k++) {
        (void)sigaction(caught[k], nullptr, &former_action[k]);
        if (former_action[k].sa_handler != SIG_IGN) /* The parent can want the signal ignored, as nohup does. */
            (void)sigaction(caught[k], &action, nullptr);
    }
}

int termination_received(void)
{
    return atomic_load_explicit(&received, memory_order_relaxed);
}

/* The local launcher expects SIGTERM from its workers, and reports the original signal itself. */
static int ending_signal(void)
{
    return launcher == 0 && termination_received() != 0 ? termination_received() : SIGTERM;
}

void termination_obey(void)
{
    /* SIGURG would be ignored, and SIGXCPU would dump core. */
    obey(launch_is_warning(ending_signal()) ? SIGTERM : ending_signal());
}

int termination_exit_code(void)
{
    return 128 + ending_signal();
}

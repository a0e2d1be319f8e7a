/* main.c - sets up signals and dispatches to the commands in cmd_*.c. */
#include <signal.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/names.h"
#include "base/text.h"
#include "cli/cmd_script.h"
#include "cli/common/program.h"
#include "cli/common/unknown.h"
#include "cli/worker/signal_thread.h"

static const struct {
    const char *name;
    int (*run)(int argc, char **argv);
    const char *help;
} commands[] = {
    {"list", cmd_list, "list the algorithms, methods, gossip graphs and wire formats"},
    {"bench", cmd_bench, "time and check allreduce algorithms, like nccl-tests"},
    {"train", cmd_train, "train a model with any allreduce algorithm or training method"},
    {"eval", cmd_eval, "test the weights of a safetensors file or a checkpoint"},
    {"convert", cmd_convert, "write a checkpoint's model as a safetensors file, for PyTorch"},
    {"sim", cmd_sim, "predict allreduce and training times on a simulated cluster"},
    {"plan", cmd_plan, "rank training configurations for your model on a simulated cluster"},
    {"invent", cmd_invent, "synthesize and verify an allreduce that fits a cluster's links"},
    {"sweep", cmd_script, "compare algorithms over worker counts, and rank them"},
    {"study", cmd_script, "compare training methods at equal simulated time, with tuning and seeds"},
    {"plot", cmd_script, "draw a sweep, a study, a benchmark or training runs"},
    {"verify", cmd_verify, "prove that an algorithm is correct and free of deadlocks"},
    {"explain", cmd_explain, "show an algorithm's rounds, messages and bytes"},
    {"export", cmd_export, "write an algorithm's schedule for MSCCL, SimGrid, GOAL or Chakra"},
    {"run", cmd_run, "start any command as several local workers"},
    {"data", cmd_data, "index, pack and inspect data sets"},
    {"calibrate", cmd_calibrate, "fit a platform file to the logs of nccl-tests, OSU or chorale bench"},
    {"parse", cmd_parse, "print the plain form of a value such as 10Gbps, for scripts"},
    {"doctor", cmd_doctor, "check this host and this build, and suggest fixes"},
};
enum { COMMANDS = countof(commands) };

static int end_output(void)
{
    return program_flush() < 0 ? program_error(STATUS_IO) : 0;
}

static int print_commands(void)
{
    puts("usage: chorale COMMAND [options]\n\ncommands:");
    for (int i = 0; i < COMMANDS; i++)
        printf("  %-10s %s\n", commands[i].name, commands[i].help);
    puts("\nexamples:\n"
         "  chorale bench --allreduce=ring,halving-doubling -n 2 -e 1M --check\n"
         "  chorale train --allreduce=ring -n 2 --model=cnn --steps=20 --eval=never\n"
         "  chorale sim allreduce --allreduce=ring,hierarchical -n 64 --platform=dgx-a100\n"
         "\nRun chorale COMMAND --help for the options of a command.\n"
         "The manual is docs/ in the source tree, and share/chorale/docs/ in an installation.");
    return end_output();
}

static struct {
    const char *key;
    bool found;
} sought;

static enum status seek_key(const struct option_values *values)
{
    sought.found = option_find_typed(values->table, sought.key) != nullptr;
    return STATUS_OK;
}

static bool can_be_diverted(int command)
{
    int (*const run)(int, char **) = commands[command].run;
    return run != cmd_script && run != cmd_parse;
}

/* A diverted command shows its table without running. No command can run afterwards, so this is only for refusals. */
static void add_owners(const char *key, struct text *names)
{
    static char train[] = "train";
    program_divert(seek_key);
    for (int i = 0; i < COMMANDS; i++) {
        int (*const run)(int, char **) = commands[i].run;
        if (!can_be_diverted(i))
            continue;
        const bool has_subcommand = run == cmd_sim;
        sought.key = key;
        sought.found = false;
        (void)run(has_subcommand ? 2 : 1, (char *[]){train, has_subcommand ? train : nullptr, nullptr});
        if (sought.found)
            text_addf(names, "%s%s", names->length > 0 ? ", " : "", commands[i].name);
    }
}

/* Return the index of the command that an unknown word may mean, or -1. */
static int meant_command(const char *word)
{
    static const char *const other_words[][2] = {
        {"describe|info|show|ls", "list"},
        {"predict|estimate", "sim"},
        {"rank|recommend", "plan"},
        {"fit", "calibrate"},
        {"launch", "run"},
    };
    const char *names[COMMANDS];
    for (int i = 0; i < COMMANDS; i++)
        names[i] = commands[i].name;
    const char *near = nearest_spelling(word, names, COMMANDS);
    for (int i = 0; i < COMMANDS; i++)
        if (name_begins(word, names[i])) /* such as benchmark */
            near = names[i];
    for (size_t i = 0; i < countof(other_words); i++)
        if (choice_index(other_words[i][0], word) >= 0)
            near = other_words[i][1];
    return near != nullptr ? name_find(near, names, COMMANDS) : -1;
}

/* The message also has the faults that the right command would find in the options. */
static int suggest(int command, int argc, char **argv)
{
    static char question[160], name[32];
    (void)snprintf(question, sizeof question, "unknown command %.80s: did you mean %s?", argv[0],
                   commands[command].name);
    (void)snprintf(name, sizeof name, "%s", commands[command].name);
    argv[0] = name;
    program_set_first_fault(question);
    program_divert(program_check_line);
    const bool can_check = can_be_diverted(command) && argc > 1 && option_help_topic(argc, argv) == nullptr;
    const bool is_reported = can_check && commands[command].run(argc, argv) != 0;
    if (!is_reported)
        fprintf(stderr, "chorale: %s\n", question);
    return 2;
}

static int unknown(int argc, char **argv)
{
    const char *word = argv[0];
    const char *cure = "chorale --help lists the commands, and chorale COMMAND --help their options";
    if (strcmp(word, "version") == 0)
        cure = "did you mean --version?";
    else if (strcmp(word, "test") == 0)
        cure = "chorale verify proves an algorithm, and tests/run.sh runs the tests";
    else if (choice_index("algorithms|methods|platforms|profiles", word) >= 0)
        cure = "put list before it, as in chorale list platforms";
    else if (strcmp(word, "compare") == 0)
        cure = "chorale bench --allreduce=ring,rhd -n 2 times algorithms, and chorale sweep --allreduce=ring,rhd ranks "
               "them in training";
    else if (meant_command(word) >= 0)
        return suggest(meant_command(word), argc, argv);
    fprintf(stderr, "chorale: unknown command %s: %s\n", word, cure);
    return 2;
}

/* A topic that is no command may be an entry of the catalogue. */
static int help_on(char *topic)
{
    static char help[] = "--help", list[] = "list";
    for (int i = 0; i < COMMANDS; i++)
        if (strcmp(topic, commands[i].name) == 0)
            return commands[i].run(2, (char *[]){topic, help, nullptr});
    return topic[0] == '-' ? print_commands() : cmd_list(2, (char *[]){list, topic, nullptr});
}

static void end_by_signal(int number)
{
    _exit(128 + number);
}

/* PID 1 ignores signals that have no handler. Without these handlers a container could not be stopped. */
static void handle_signals_as_pid_1(void)
{
    static const int deadly[] = {SIGHUP, SIGINT, SIGQUIT, SIGPIPE, SIGTERM, SIGUSR1, SIGUSR2, SIGXCPU};
    const struct sigaction end = {.sa_handler = end_by_signal};
    struct sigaction action;
    for (size_t i = 0; getpid() == 1 && i < countof(deadly); i++)
        if (sigaction(deadly[i], nullptr, &action) == 0 && action.sa_handler == SIG_DFL)
            (void)sigaction(deadly[i], &end, nullptr);
}

/* Re-raise SIGINT. A shell aborts its script on Ctrl-C only if the command died of the signal. */
static int end(int exit_code)
{
    if (exit_code == 128 + SIGINT) {
        (void)fflush(nullptr);
        (void)signal(SIGINT, SIG_DFL);
        signal_raise_unblocked(SIGINT); /* if we are PID 1, the signal is ignored and we return normally */
    }
    return exit_code;
}

int main(int argc, char **argv)
{
    handle_signals_as_pid_1();
    (void)signal(SIGXFSZ, SIG_IGN); /* exceeding the file size limit then yields a normal write error */
    unknown_set_owners(add_owners);
    if (argc >= 3 && strcmp(argv[1], "help") == 0)
        return help_on(argv[2]);
    if (argc < 2 || option_help_topic(2, argv) != nullptr || strcmp(argv[1], "help") == 0)
        return print_commands();
    if (strcmp(argv[1], "--version") == 0) {
        puts("chorale " CHORALE_VERSION);
        return end_output();
    }
    for (int i = 0; i < COMMANDS; i++)
        if (strcmp(argv[1], commands[i].name) == 0)
            return end(commands[i].run(argc - 1, argv + 1));
    return unknown(argc - 1, argv + 1);
}

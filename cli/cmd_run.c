/* cmd_run.c - chorale run: starts any command as N local workers. */
#include <stdlib.h>

#include "cli/common/program.h"
#include "cli/worker/worker.h"

static const char head[] =
    "usage: chorale run -n N [--label] -- COMMAND [ARGUMENT ...]\n"
    "Starts COMMAND as N local workers. Like torchrun, it sets RANK, WORLD_SIZE, LOCAL_RANK,\n"
    "MASTER_ADDR, a free MASTER_PORT and torchrun's other variables. For several workers,\n"
    "OMP_NUM_THREADS defaults to 1. It forwards signals and returns the exit code of the first worker\n"
    "that fails.\n";

static const struct option options_table[] = {
    {.key = "label", .type = OPTION_FLAG, .help = "prefix each output line with [rank]"},
    {.key = "deadline",
     .type = OPTION_SECONDS,
     .default_text = "30",
     .min = 0.1,
     .max = 86400,
     .help = "time limit for all workers to join the job; if you pass it, it is also their CHORALE_DEADLINE"},
    {.key = nullptr},
};

int cmd_run(int argc, char **argv)
{
    struct option_values options;
    char **rest = nullptr;
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(worker_count_option, options_table), argc, argv, &options, &rest,
                         &exit_code))
        return exit_code;
    const struct launch_request request = {.workers = option_given(&options, "workers") ? worker_count(&options) : 1,
                                           .argv = rest,
                                           .label = option_flag(&options, "label")};
    if (rest[0] != nullptr)
        exit_code = worker_launch_request(&options, request);
    else
        exit_code =
            program_error(fail(STATUS_USAGE, "run: no command: write it after --, as in chorale run -n 2 -- hostname"));
    free(rest);
    option_values_release(&options);
    return exit_code;
}

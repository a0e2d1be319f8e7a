/* calibrate_job.c - see calibrate_job.h. */
#define _GNU_SOURCE /* memfd_create */
#include "cli/calibrate_job.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/calibrate_logs.h"
#include "cli/common/program.h"
#include "cli/worker/worker.h"

#define LARGEST ((size_t)32 << 20) /* bytes; beyond the cache, and quick even on 1 Gbit/s */
enum { WORDS_MOST = 32 };

/* One word per line. ring separates latency and bandwidth, rd adds reductions, and hierarchical the link within nodes.
 * circulant sends to several nodes, and is balanced for every worker count.
 * The volume outlasts the burst that a rate limiter lets pass. */
static void add_command(const struct option_values *options, const char *path, struct text *command)
{
    const size_t smallest = option_size(options, "smallest");
    text_addf(command,
              "bench\n--allreduce=ring rhd rd hierarchical circulant\n--sizes=%zu..%zu:x4\n--iters=5\n--warmup=2\n"
              "--volume=4M\n--in-place=only\n--json\n--rows=%s\n",
              smallest > 8 ? smallest : 8, option_given(options, "largest") ? option_size(options, "largest") : LARGEST,
              path);
    for (const struct option *option = worker_options; option->key != NULL; option++)
        if (option_given(options, option->key))
            text_addf(command, "--%s=%s\n", option->key, option_text(options, option->key));
}

/* The rows name the real nodes, but --nodes decides which messages count as leaving one. */
static enum status apply_nodes(const struct option_values *options, struct measurements *list)
{
    struct layout layout;
    if (!option_given(options, "nodes"))
        return STATUS_OK;
    TRY(layout_parse(option_text(options, "nodes"), 0, &layout));
    for (size_t i = 0; i < list->count; i++)
        list->row[i].nodes = layout.nodes;
    layout_release(&layout);
    return STATUS_OK;
}

enum status calibrate_measure(const struct option_values *options, struct measurements *list, int *exit_code)
{
    char path[64], *words[WORDS_MOST + 1] = {0}, *rest = NULL;
    struct text command = {0};
    struct stat about;
    size_t used = 0;
    int count = 0;
    enum status status;
    const int fd = memfd_create("rows", MFD_CLOEXEC);
    if (fd < 0)
        return fail(STATUS_UNAVAILABLE, "cannot create a memfd for the results: %s", strerror(errno));
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    add_command(options, path, &command);
    TRY_TO(done, text_check(&command));
    while (count < WORDS_MOST && (words[count] = strtok_r(count == 0 ? command.data : NULL, "\n", &rest)) != NULL)
        count++;
    *exit_code = cmd_bench(count, words);
    if (*exit_code == 0 && fstat(fd, &about) == 0 && about.st_size > 0)
        TRY_TO(done, calibrate_read(path, options, &used, list));
    status = apply_nodes(options, list);
done:
    text_release(&command);
    (void)close(fd);
    return status;
}

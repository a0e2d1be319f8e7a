/* library.c - finds the MPI or NCCL library behind --allreduce=mpi or nccl. */
#include "cli/worker/library.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "algos/plan/spec_shape.h"
#include "cli/common/program.h"
#include "cli/worker/nccl_log.h"
#include "cli/worker/nccl_network.h"

bool library_is_mpi(const struct external *external)
{
    return strcmp(external->stem, "mpi") == 0;
}

static enum status no_mpi(const struct external *external, const char *method)
{
    return fail(STATUS_REFUSED,
                "the external collective %s needs an MPI launcher: use mpiexec -n 2 chorale ... --allreduce=%s",
                external->name, method);
}

/* `spec` is the library, and `method` is the whole value of --allreduce. */
static enum status check_library(const struct spec *spec, const char *method, bool is_inner, const char *device)
{
    const struct external *external = spec->external;
    if (!library_is_mpi(external) && option_given(&spec->options, "algo"))
        return fail(STATUS_REFUSED, "nccl:algo= is for simulations: use %s=nccl, and set NCCL_ALGO=%s",
                    is_inner ? "inner" : "--allreduce", option_text(&spec->options, "algo"));
    if (library_is_mpi(external) && device != nullptr)
        return fail(STATUS_REFUSED,
                    "chorale uses %s only with host memory, because not every MPI supports GPUs: leave out --device=%s",
                    external->name, device);
    if (library_is_mpi(external) && external_manager() == nullptr)
        return no_mpi(external, method);
    if (!library_is_mpi(external) && device == nullptr)
        return fail(STATUS_REFUSED, "the external collective %s needs GPU memory: use --device=cuda", external->name);
    return STATUS_OK;
}

enum status library_possible(const struct spec *spec, const char *device)
{
    struct spec library;
    struct text method = {};
    TRY(spec_main_exchange(spec, &library));
    spec_canonical(spec, &method);
    const enum status status = check_library(&library, text_string(&method), spec->kind == SPEC_METHOD, device);
    text_release(&method);
    spec_release(&library);
    return status;
}

/* The end of the process also ends NCCL's kernel. */
static void report_and_exit(struct job *job, enum status status)
{
    (void)fail_context(status, "rank %d on %s", job_rank(job), job_host(job));
    nccl_log_flush();
    (void)fflush(stdout);
    if (!job_abort(job, status, status_message()))
        fprintf(stderr, "chorale: %s\n", status_message());
    job_remove_leftovers((long)getpid());
    _exit(status_exit_code(status));
}

/* On one node NCCL names a network too, but sends nothing through it. */
static enum status join_nccl(const struct external *external, const struct worker *worker, struct library *library)
{
    const bool uses_network = job_layout(worker->job)->nodes > 1;
    char network[NCCL_LOG_NAME_BYTES];
    if (uses_network)
        nccl_log_begin(job_rank(worker->job));
    const struct external_watchers watchers = {.stuck = report_and_exit, .note = program_note};
    const enum status status = external_join(external->stem, worker->job, worker->device, watchers, &library->external);
    nccl_log_end(network);
    TRY(status);
    library->joined = true;
    if (!uses_network)
        return STATUS_OK;
    TRY(nccl_network_judge(worker, network, library->external, library->fallback));
    if (library->fallback[0] != '\0' && job_rank(worker->job) == 0)
        program_note(nullptr, library->fallback);
    return STATUS_OK;
}

enum status library_open(const struct external *external, const struct worker *worker, struct library *library)
{
    if (worker->inject != nullptr)
        return fail(
            STATUS_REFUSED,
            "--inject works only with chorale's own algorithms, not with the external collective %s: omit --inject",
            external->name);
    if (library->external != nullptr)
        return STATUS_OK;
    if (!library_is_mpi(external))
        return join_nccl(external, worker, library);
    library->external = worker->library;
    return library->external != nullptr ? STATUS_OK : no_mpi(external, external->name);
}

enum status library_find(const struct external *external, struct worker *worker, struct library *library)
{
    TRY(library_open(external, worker, library));
    if (library->fallback[0] != '\0')
        fallbacks_keep(&worker->fallbacks, library->fallback);
    return STATUS_OK;
}

void library_release(struct library *library, bool succeeded)
{
    if (library->joined && succeeded)
        external_close(library->external);
    else if (library->joined)
        external_abandon(library->external);
    nccl_log_flush();
    *library = (struct library){.external = nullptr};
}

/* external.c - loading and calling the MPI and NCCL modules. */
#include "comm/collective/external.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/memory.h"
#include "base/module.h"
#include "comm/bootstrap/environment.h"

#define SPIN_NS 2000000U /* external_wait() polls this long before it starts to sleep */
#define PAUSE_NS 20000U

struct external_library {
    const struct external_module *module;
    char name[48];              /* "external openmpi", for messages */
    struct job_manager manager; /* set by external_open() */
    struct device *device;      /* set by external_join() */
    struct job *job;            /* set by external_join() */
};

const char *external_manager(void)
{
    if (environment_variable("OMPI_COMM_WORLD_RANK") != NULL && environment_variable("OMPI_COMM_WORLD_SIZE") != NULL)
        return "openmpi";
    return environment_variable("PMI_RANK") != NULL && environment_variable("PMI_SIZE") != NULL ? "mpich" : NULL;
}

/* The module stays loaded even after a failure: MPI libraries cannot be unloaded safely. */
static enum status create(const char *stem, bool joins, struct external_library **library)
{
    struct external_library loaded = {.module = NULL};
    char file[64];
    snprintf(loaded.name, sizeof loaded.name, "external %s", stem);
    snprintf(file, sizeof file, "chorale-external-%s", stem);
    const struct module_request request = {
        .what = loaded.name,
        .file = file,
        .symbol = EXTERNAL_SYMBOL,
        .version = EXTERNAL_VERSION,
        .cure = "install libopenmpi-dev, libmpich-dev, or NCCL and the CUDA toolkit, then rebuild",
        .global = true}; /* Open MPI's plugins need libmpi's symbols */
    const void *table = NULL;
    TRY(module_load(&request, &table));
    loaded.module = table;
    if (joins ? loaded.module->join == NULL : loaded.module->open == NULL) {
        (void)fail(STATUS_UNAVAILABLE, "%s: the module cannot %s a job", loaded.name, joins ? "join" : "start");
        return STATUS_UNAVAILABLE;
    }
    loaded.module->share(status_buffer());
    TRY(NEW(*library, 1));
    **library = loaded;
    return STATUS_OK;
}

/* Prefix a module's error message with the module's name. */
static enum status named(const struct external_library *library, enum status status)
{
    return status < 0 ? fail_context(status, "%s", library->name) : status;
}

enum status external_open(const char *stem, struct external_library **out)
{
    struct external_library *library = NULL;
    TRY(create(stem, false, &library));
    if (library->module->open(&library->manager) < 0) {
        free(library);
        return fail_context(STATUS_UNAVAILABLE, "external %s", stem);
    }
    *out = library;
    return STATUS_OK;
}

enum status external_job(struct external_library *library, const struct job_options *options, struct job **job)
{
    return job_adopt(&library->manager, options, job);
}

static enum status allgather(void *job, const void *mine, size_t bytes, void *all)
{
    return job_allgather(job, mine, bytes, all);
}

enum status external_join(const char *stem, struct job *job, struct device *device, struct external_library **out)
{
    const struct job_manager manager = {
        .rank = job_rank(job), .size = job_size(job), .allgather = allgather, .context = job};
    struct external_library *library = NULL;
    TRY(create(stem, true, &library));
    library->job = job;
    library->device = device;
    if (library->module->join(&manager, device->number) < 0) {
        free(library);
        return fail_context(STATUS_REFUSED, "external %s", stem);
    }
    *out = library;
    return STATUS_OK;
}

enum status external_allreduce(struct external_library *library, const void *input, void *output, size_t count,
                               enum dtype dtype, enum reduce_op op)
{
    struct device *device = library->device;
    void *queue = device != NULL ? device->ops->native(device->ops->compute(device)) : NULL;
    return named(library, library->module->allreduce(input, output, count, dtype, op, queue));
}

enum status external_wait(struct external_library *library, struct device_event *event)
{
    const struct device_ops *ops = library->device->ops;
    const uint64_t began_ns = clock_ns();
    const double deadline = job_deadline(library->job);
    for (;;) {
        const enum status status = ops->query(event);
        if (status != STATUS_AGAIN)
            return status;
        const uint64_t waited_ns = clock_ns() - began_ns;
        if (waited_ns < SPIN_NS)
            continue;
        TRY(job_check(library->job));
        if (library->module->check != NULL)
            TRY(named(library, library->module->check()));
        if ((double)waited_ns * 1e-9 > deadline)
            return fail(STATUS_TIMEOUT,
                        "%s: not done within %g s: another worker is stuck or called a different collective",
                        library->name, deadline);
        clock_sleep_ns(PAUSE_NS);
    }
}

void external_describe(const struct external_library *library, struct text *text)
{
    char words[256] = "";
    library->module->describe(words, sizeof words);
    text_add(text, words);
}

void external_abort(struct external_library *library, int exit_code)
{
    if (library->module->abort != NULL)
        library->module->abort(exit_code);
}

void external_close(struct external_library *library)
{
    if (library == NULL)
        return;
    library->module->close();
    free(library);
}

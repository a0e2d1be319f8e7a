/* mpi.c - wraps MPI_Allreduce (external.h); built once per installed MPI. avg is MPI_SUM followed by a division. */
#include <mpi.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "comm/collective/external.h"

constexpr size_t PIECE = (size_t)1 << 30; /* maximum elements per call, because MPI counts are ints */

static MPI_Comm all_workers = MPI_COMM_NULL;
static MPI_Comm bootstrap = MPI_COMM_NULL;
static int workers;

static enum status check(int code, const char *what)
{
    char words[MPI_MAX_ERROR_STRING] = "";
    int length = 0;
    if (code == MPI_SUCCESS)
        return STATUS_OK;
    MPI_Error_string(code, words, &length);
    return fail(STATUS_IO, "%s: %.180s", what, words);
}

static enum status duplicate(MPI_Comm *comm)
{
    TRY(check(MPI_Comm_dup(MPI_COMM_WORLD, comm), "MPI_Comm_dup"));
    return check(MPI_Comm_set_errhandler(*comm, MPI_ERRORS_RETURN), "MPI_Comm_set_errhandler");
}

static enum status allgather(void *, const void *mine, size_t bytes, void *all)
{
    if (bytes == 0)
        return check(MPI_Barrier(bootstrap), "MPI_Barrier");
    return check(MPI_Allgather(mine, (int)bytes, MPI_BYTE, all, (int)bytes, MPI_BYTE, bootstrap), "MPI_Allgather");
}

static enum status gather(void *, const void *mine, size_t bytes, void *all)
{
    return check(MPI_Gather(mine, (int)bytes, MPI_BYTE, all, (int)bytes, MPI_BYTE, 0, bootstrap), "MPI_Gather");
}

static enum status broadcast(void *, void *data, size_t bytes)
{
    return check(MPI_Bcast(data, (int)bytes, MPI_BYTE, 0, bootstrap), "MPI_Bcast");
}

static enum status mpi_open(bool threads, struct job_manager *job)
{
    int provided = 0;
    TRY(check(MPI_Init_thread(nullptr, nullptr, threads ? MPI_THREAD_MULTIPLE : MPI_THREAD_FUNNELED, &provided),
              "MPI_Init_thread"));
    if (threads && provided < MPI_THREAD_MULTIPLE)
        return fail(STATUS_UNAVAILABLE,
                    "overlap needs MPI_THREAD_MULTIPLE, which this MPI lacks: load an MPI that has it");
    TRY(duplicate(&all_workers));
    TRY(duplicate(&bootstrap));
    TRY(check(MPI_Comm_size(all_workers, &workers), "MPI_Comm_size"));
    *job = (struct job_manager){.size = workers, .allgather = allgather, .gather = gather, .broadcast = broadcast};
    return check(MPI_Comm_rank(all_workers, &job->rank), "MPI_Comm_rank");
}

static MPI_Op operator_of(enum reduce_op op)
{
    if (op == REDUCE_MIN)
        return MPI_MIN;
    return op == REDUCE_MAX ? MPI_MAX : MPI_SUM;
}

static void divide(void *data, size_t count, enum dtype dtype)
{
    for (size_t i = 0; i < count; i++)
        switch (dtype) {
        case DTYPE_F32:
            ((float *)data)[i] /= (float)workers;
            break;
        case DTYPE_F64:
            ((double *)data)[i] /= workers;
            break;
        case DTYPE_I32:
            ((int32_t *)data)[i] /= workers;
            break;
        default:
            ((int64_t *)data)[i] /= workers;
        }
}

static enum status mpi_allreduce(const void *input, void *output, size_t count, enum dtype dtype, enum reduce_op op,
                                 void *)
{
    const MPI_Datatype types[DTYPE_COUNT] = {
        [DTYPE_F32] = MPI_FLOAT, [DTYPE_F64] = MPI_DOUBLE, [DTYPE_I32] = MPI_INT32_T, [DTYPE_I64] = MPI_INT64_T};
    if (dtype == DTYPE_F16 || dtype == DTYPE_BF16)
        return fail(STATUS_IO, "MPI has no 16-bit floating-point type: use --dtype=f32, f64, i32 or i64");
    for (size_t done = 0; done < count; done += PIECE) {
        const size_t n = count - done < PIECE ? count - done : PIECE, offset = done * dtype_size(dtype);
        const void *from = input == output ? MPI_IN_PLACE : (const char *)input + offset;
        char *to = (char *)output + offset;
        TRY(check(MPI_Allreduce(from, to, (int)n, types[dtype], operator_of(op), all_workers), "MPI_Allreduce"));
    }
    if (op == REDUCE_AVG && workers > 1)
        divide(output, count, dtype);
    return STATUS_OK;
}

static void mpi_describe(char *text, size_t size)
{
    char version[MPI_MAX_LIBRARY_VERSION_STRING] = "";
    int length = 0;
    MPI_Get_library_version(version, &length);
    version[strcspn(version, "\n,")] = '\0'; /* keep only name and release */
    for (char *c = version; *c != '\0'; c++)
        if (*c == '\t')
            *c = ' ';
    snprintf(text, size, "%s", version);
}

static void mpi_abort(int exit_code)
{
    MPI_Abort(MPI_COMM_WORLD, exit_code);
}

static void mpi_close(void)
{
    MPI_Comm_free(&bootstrap);
    MPI_Comm_free(&all_workers);
    MPI_Finalize();
}

__attribute__((visibility("default"))) extern const struct external_module chorale_external;
const struct external_module chorale_external = {
    .version = EXTERNAL_VERSION,
    .share = status_share,
    .open = mpi_open,
    .allreduce = mpi_allreduce,
    .describe = mpi_describe,
    .abort = mpi_abort,
    .close = mpi_close,
};

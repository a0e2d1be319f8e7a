/* nccl.c - wraps ncclAllReduce (external.h), like ChainerMN's pure_nccl (Akiba, Fukuda, Suzuki 2017).
 *
 * NCCL needs one GPU per worker. It sums f16 and bf16 in their own precision.
 */
#include <cuda_runtime_api.h>
#include <nccl.h>
#include <stdio.h>

#include "comm/collective/external.h"

static ncclComm_t communicator;
static bool joined;

static enum status check(ncclResult_t code, const char *what)
{
    if (code == ncclSuccess)
        return STATUS_OK;
    const char *detail = ncclGetLastError(joined ? communicator : nullptr);
    return fail(STATUS_IO, "%s: %.180s", what,
                detail != nullptr && detail[0] != '\0' ? detail : ncclGetErrorString(code));
}

/* Workers exchange this struct before they initialise NCCL. If one worker reports an error, all of them stop. NCCL
 * itself would wait forever for the failed worker. */
struct setup {
    ncclUniqueId id; /* set by rank 0 */
    char error[256]; /* empty on success */
};

constexpr int WORKERS_MOST = 512;

static enum status nccl_join(const struct job_manager *job, int gpu)
{
    static struct setup all[WORKERS_MOST];
    struct setup mine = {.error = ""};
    ncclConfig_t config = NCCL_CONFIG_INITIALIZER;
    config.blocking = 1;
    if (job->size > WORKERS_MOST)
        return fail(STATUS_REFUSED, "the NCCL module supports at most %d workers", WORKERS_MOST);
    const cudaError_t code = cudaSetDevice(gpu);
    if (code != cudaSuccess)
        snprintf(mine.error, sizeof mine.error, "cudaSetDevice: %s", cudaGetErrorString(code));
    else if (job->rank == 0 && check(ncclGetUniqueId(&mine.id), "ncclGetUniqueId") < 0)
        snprintf(mine.error, sizeof mine.error, "%s", status_message());
    TRY(job->allgather(job->context, &mine, sizeof mine, all));
    for (int r = 0; r < job->size; r++)
        if (all[r].error[0] != '\0')
            return fail(STATUS_REFUSED, "rank %d: %.200s", r, all[r].error);
    TRY(check(ncclCommInitRankConfig(&communicator, job->size, all[0].id, job->rank, &config),
              "ncclCommInitRankConfig (NCCL needs one GPU per worker)"));
    joined = true;
    return STATUS_OK;
}

static enum status nccl_check(void)
{
    ncclResult_t error = ncclSuccess;
    TRY(check(ncclCommGetAsyncError(communicator, &error), "ncclCommGetAsyncError"));
    return check(error, "NCCL");
}

static enum status nccl_allreduce(const void *input, void *output, size_t count, enum dtype dtype, enum reduce_op op,
                                  void *queue)
{
    static const ncclDataType_t types[DTYPE_COUNT] = {
        [DTYPE_F32] = ncclFloat32, [DTYPE_F64] = ncclFloat64, [DTYPE_I32] = ncclInt32,
        [DTYPE_I64] = ncclInt64,   [DTYPE_F16] = ncclFloat16, [DTYPE_BF16] = ncclBfloat16};
    static const ncclRedOp_t operators[REDUCE_OP_COUNT] = {
        [REDUCE_SUM] = ncclSum, [REDUCE_MIN] = ncclMin, [REDUCE_MAX] = ncclMax, [REDUCE_AVG] = ncclAvg};
    if (queue == nullptr)
        return fail(STATUS_IO, "NCCL needs buffers in device memory: use --device=cuda");
    if (count == 0)
        return STATUS_OK;
    TRY(check(ncclAllReduce(input, output, count, types[dtype], operators[op], communicator, queue), "ncclAllReduce"));
    return nccl_check();
}

static void nccl_describe(char *text, size_t size)
{
    int version = 0;
    if (ncclGetVersion(&version) != ncclSuccess)
        version = 0;
    snprintf(text, size, "NCCL %d.%d.%d", version / 10000, version / 100 % 100, version % 100);
}

static void nccl_close(void)
{
    if (joined && ncclCommFinalize(communicator) == ncclSuccess)
        (void)ncclCommDestroy(communicator);
    joined = false;
}

__attribute__((visibility("default"))) extern const struct external_module chorale_external;
const struct external_module chorale_external = {
    .version = EXTERNAL_VERSION,
    .share = status_share,
    .join = nccl_join,
    .allreduce = nccl_allreduce,
    .check = nccl_check,
    .describe = nccl_describe,
    .close = nccl_close,
};

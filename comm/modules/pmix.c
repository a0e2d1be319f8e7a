/* pmix.c - the PMIx key-value store (bootstrap/store.h), for Open MPI's mpirun and srun --mpi=pmix.
 *
 * Open MPI 4 and Slurm 22 ignore PMIX_TIMEOUT. We therefore use non-blocking fences and enforce the timeout ourselves.
 */
#include <strings.h> /* PMIx 4 calls strncasecmp() without it */

#include <pmix.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "comm/bootstrap/store.h"

static pmix_proc_t self;
static double timeout;             /* seconds */
static atomic_bool fence_done;     /* set by the fence's callback, which can still run after our wait times out */
static pmix_status_t fence_status; /* written before fence_done */

static enum status check(pmix_status_t code, const char *what)
{
    return code == PMIX_SUCCESS ? STATUS_OK : fail(STATUS_UNAVAILABLE, "%s: %s", what, PMIx_Error_string(code));
}

static enum status job_size(int *size)
{
    pmix_proc_t all;
    pmix_value_t *value = nullptr;
    PMIX_LOAD_PROCID(&all, self.nspace, PMIX_RANK_WILDCARD);
    TRY(check(PMIx_Get(&all, PMIX_JOB_SIZE, nullptr, 0, &value), "PMIx: job size"));
    const bool fits = value->type == PMIX_UINT32 && value->data.uint32 <= INT32_MAX;
    *size = fits ? (int)value->data.uint32 : 0;
    PMIX_VALUE_RELEASE(value);
    return check(fits ? PMIX_SUCCESS : PMIX_ERR_BAD_PARAM, "PMIx: job size");
}

static void pmix_close(void)
{
    (void)PMIx_Finalize(nullptr, 0);
}

static enum status pmix_open(double seconds, int *rank, int *size)
{
    timeout = seconds;
    TRY(check(PMIx_Init(&self, nullptr, 0), "PMIx_Init"));
    *rank = (int)self.rank;
    const enum status status = job_size(size);
    if (status < 0)
        pmix_close();
    return status;
}

static enum status pmix_put(const char *key, const char *value)
{
    char text[STORE_VALUE_BYTES];
    pmix_value_t entry = {.type = PMIX_STRING, .data.string = text};
    pmix_key_t name;
    (void)snprintf(text, sizeof text, "%s", value);
    (void)snprintf(name, sizeof name, "%s", key);
    TRY(check(PMIx_Put(PMIX_GLOBAL, name, &entry), "PMIx_Put"));
    return check(PMIx_Commit(), "PMIx_Commit");
}

static void on_fence(pmix_status_t status, void *)
{
    fence_status = status;
    atomic_store(&fence_done, true);
}

static enum status pmix_fence(void)
{
    pmix_info_t collect;
    const bool yes = true;
    PMIX_INFO_LOAD(&collect, PMIX_COLLECT_DATA, &yes, PMIX_BOOL);
    atomic_store(&fence_done, false);
    TRY(check(PMIx_Fence_nb(nullptr, 0, &collect, 1, on_fence, nullptr), "PMIx_Fence"));
    for (const uint64_t deadline = deadline_after(timeout + 1); !atomic_load(&fence_done); clock_sleep_ns(1000000))
        if (deadline_passed(deadline))
            return check(PMIX_ERR_TIMEOUT, "PMIx_Fence: not all workers arrived within the deadline");
    return check(fence_status, "PMIx_Fence");
}

static enum status pmix_get(int rank, const char *key, char *text, size_t bytes)
{
    pmix_proc_t other;
    pmix_key_t name;
    pmix_value_t *value = nullptr;
    PMIX_LOAD_PROCID(&other, self.nspace, (pmix_rank_t)rank);
    (void)snprintf(name, sizeof name, "%s", key);
    TRY(check(PMIx_Get(&other, name, nullptr, 0, &value), "PMIx_Get"));
    const bool fits = value->type == PMIX_STRING && value->data.string != nullptr && strlen(value->data.string) < bytes;
    if (fits)
        memcpy(text, value->data.string, strlen(value->data.string) + 1);
    PMIX_VALUE_RELEASE(value);
    return check(fits ? PMIX_SUCCESS : PMIX_ERR_BAD_PARAM, "PMIx_Get");
}

__attribute__((visibility("default"))) extern const struct store_module chorale_store;
const struct store_module chorale_store = {.version = STORE_VERSION,
                                           .share = status_share,
                                           .open = pmix_open,
                                           .put = pmix_put,
                                           .fence = pmix_fence,
                                           .get = pmix_get,
                                           .close = pmix_close};

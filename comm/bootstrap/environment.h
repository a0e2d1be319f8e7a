/* environment.h - detects the launcher from environment variables. The first match wins:
 *
 *   chorale    CHORALE_CONTROL, CHORALE_TOKEN, RANK, WORLD_SIZE (launch.h).
 *   torchrun   TORCHELASTIC_RUN_ID and the generic variables. Checked early, as it often runs under srun or mpirun.
 *   PMIx       PMIX_NAMESPACE, PMIX_RANK. Set by Open MPI's mpirun and srun --mpi=pmix.
 *   PMI        PMI_FD. Set by MPICH's mpiexec and srun --mpi=pmi2.
 *   Slurm      SLURM_STEP_ID, SLURM_PROCID, SLURM_STEP_NUM_TASKS (above 1), SLURM_STEP_NODELIST.
 *   generic    RANK, WORLD_SIZE, MASTER_ADDR, MASTER_PORT. See environment.c for Horovod, Flux, jsrun and others.
 *
 * Incomplete variables are an error, so that a worker never runs alone by mistake. MASTER_ADDR and MASTER_PORT alone
 * are ignored, and so is what a command inherits from the interactive shell of srun --pty. See docs/cluster.md.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_ENVIRONMENT_H
#define CHORALE_COMM_BOOTSTRAP_ENVIRONMENT_H

#include "base/status.h"
#include "comm/control/address.h"
#include "comm/control/auth.h"

enum launcher_kind { LAUNCHER_NONE, LAUNCHER_CHORALE, LAUNCHER_PMIX, LAUNCHER_PMI, LAUNCHER_ADDRESS, LAUNCHER_CALLER };

struct environment {
    enum launcher_kind kind;
    const char *name; /* "torchrun", "Slurm", ...: for messages */
    /* The remaining fields are set for LAUNCHER_ADDRESS, where the variables give rank 0's address. */
    int rank, size;
    int local_rank; /* -1 = unknown */
    bool one_host;  /* all workers are known to be on one host */
    char host[ADDRESS_HOST_BYTES];
    int port;
    bool secret; /* true if the token comes from CHORALE_JOB_TOKEN, and not from the user's file (secret.h) */
    unsigned char token[AUTH_TOKEN_BYTES];
};

/* Returns STATUS_USAGE if a launcher's variables are incomplete or malformed. The message names the variable. */
enum status environment_read(struct environment *env);

/* Returns the value of an environment variable, or NULL if it is unset or empty. `name` may be NULL. */
const char *environment_variable(const char *name);
/* Read the variable `name` as an integer in [low, high]. If `name` is unset and `by` is NULL, *out is unchanged. If
 * `name` is unset and `by` is given, fail with "NAME is not set although BY is". */
enum status environment_number(const char *name, const char *by, int low, int high, int *out);
/* Get the first host of a Slurm host list: "n[01-03,7],m" yields "n01". `host` needs ADDRESS_HOST_BYTES. */
enum status environment_first_host(const char *list, char *host);

#endif

/* shared_folder.c - see shared_folder.h. Rank 0 creates a file with a new name, and the others look for it. */
#include "nn/train/files/shared_folder.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/file.h"
#include "comm/bootstrap/together.h"

static enum status create_probe(const char *folder, char probe[PATH_MAX])
{
    (void)snprintf(probe, PATH_MAX, "%s/.shared-XXXXXX", folder);
    const int fd = mkstemp(probe);
    if (fd < 0)
        return fail(STATUS_IO, "create a file in %s: %s", folder, strerror(errno));
    (void)close(fd);
    return STATUS_OK;
}

/* NFS caches that a name does not exist, until its parent folder is opened again. */
static void refresh_parent(const char *folder)
{
    char parent[PATH_MAX];
    file_folder_of(folder, parent);
    const int fd = open(parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0)
        (void)close(fd);
}

static enum status find_probe(struct job *job, const char *folder, char probe[PATH_MAX], int *rank)
{
    TRY(job_broadcast(job, 0, probe, PATH_MAX));
    refresh_parent(folder);
    const bool is_shared = file_exists(probe) && file_writable(probe) >= 0;
    return together_first(job, !is_shared, rank);
}

enum status shared_folder_check(struct job *job, const char *folder, int *rank)
{
    char probe[PATH_MAX] = "";
    if (job_rank(job) == 0)
        TRY(create_probe(folder, probe));
    const enum status status = find_probe(job, folder, probe, rank);
    if (job_rank(job) == 0)
        (void)unlink(probe);
    return status;
}

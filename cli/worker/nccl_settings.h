/* nccl_settings.h - the log that the user has asked NCCL for, read as NCCL reads it (NCCL's user guide, version 2.28).
 *
 * A variable of the environment comes first. Then come NCCL_CONF_FILE or else ~/.nccl.conf, and /etc/nccl.conf.
 * Not thread-safe. */
#ifndef CHORALE_CLI_WORKER_NCCL_SETTINGS_H
#define CHORALE_CLI_WORKER_NCCL_SETTINGS_H

#include "base/text.h"

/* Each level includes those before it. NCCL's further levels count as NCCL_INFO. */
enum nccl_level { NCCL_SILENT, NCCL_VERSION_ONLY, NCCL_WARNINGS, NCCL_INFO };

struct nccl_settings {
    enum nccl_level level;
    struct text subsystems; /* NCCL_DEBUG_SUBSYS; empty = NCCL's default */
    struct text file;       /* NCCL_DEBUG_FILE for this host and process; empty = stdout */
};

/* Append the value of one of NCCL's variables. Appends nothing if it is not set. */
void nccl_setting(const char *name, struct text *value);

/* Release the result with nccl_settings_release(). */
void nccl_settings_read(struct nccl_settings *settings);
void nccl_settings_release(struct nccl_settings *settings);

#endif

/* accelerator.h - parses --device and loads its module. */
#ifndef CHORALE_CLI_ACCELERATOR_H
#define CHORALE_CLI_ACCELERATOR_H

#include "base/status.h"
#include "comm/machine/device.h"
#include "nn/backend.h"

struct accelerator {
    const char *name;                   /* "cpu", "replay", "cuda"                                        */
    const struct backend_ops *backend;  /* NULL if the module has no training backend */
    const struct device_module *module; /* NULL for host memory */
    int number;                         /* GPU index; negative = use the local rank */
    const char *profile;                /* FILE of "replay:FILE", else NULL */
};

/* Parse "cpu", "cuda", "cuda:1" or "replay:FILE" and load the module, without opening a GPU. Returns
 * STATUS_UNAVAILABLE if the module is missing. `text` must outlive the accelerator. */
enum status accelerator_parse(const char *text, enum device_use use, struct accelerator *accelerator);

#endif

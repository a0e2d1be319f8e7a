/* absent.c - the `cpu` backend of a build without oneDNN. It replaces all other files of this folder. */
#include "nn/backend.h"

static enum status absent_open(const struct backend_request *, struct backend **backend)
{
    *backend = nullptr;
    return fail(STATUS_UNAVAILABLE, "device cpu: this build has no oneDNN: install it (apt: libdnnl-dev, dnf: "
                                    "onednn-devel, conda: onednn) and build again");
}

static void absent_close(struct backend *)
{
}

const struct backend_ops backend_cpu = {.name = "cpu", .open = absent_open, .close = absent_close};

/* device.c - loading a device module. */
#include "comm/machine/device.h"

#include <stdio.h>

#include "base/module.h"

enum status device_module_load(const char *name, enum device_use use, const struct device_module **module)
{
    char what[48], file[64];
    snprintf(what, sizeof what, "device %s", name);
    snprintf(file, sizeof file, "chorale-device-%s%s", name, use == DEVICE_COMMUNICATES ? "-comm" : "");
    const struct module_request request = {
        .what = what,
        .file = file,
        .symbol = DEVICE_MODULE_SYMBOL,
        .version = DEVICE_MODULE_VERSION,
        .cure = "it is built when CMake finds the CUDA toolkit, cuBLAS and cuDNN 9",
        .library_cure = "load the site's CUDA modules, or install chorale's wheel with its extra [cuda]"};
    const void *table = nullptr;
    TRY(module_load(&request, &table));
    *module = table;
    (*module)->share(status_buffer());
    return STATUS_OK;
}

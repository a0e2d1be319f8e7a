/* rdma.c - reads the state, the rate and the PCI address of each RDMA adapter from sysfs. */
#include "comm/machine/rdma.h"

#include <dirent.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { VALUE_BYTES = 64, PARENT_BYTES = 512, FOLDER_BYTES = 1024 };

static bool read_port(const char *folder, int port, const char *file, char value[VALUE_BYTES])
{
    char path[PATH_MAX];
    (void)snprintf(path, sizeof path, "%s/ports/%d/%s", folder, port, file);
    FILE *stream = fopen(path, "re");
    const bool read = stream != NULL && fgets(value, VALUE_BYTES, stream) != NULL;
    if (stream != NULL)
        (void)fclose(stream);
    return read;
}

/* The link `device` ends in an address such as 0000:3b:00.0. Software adapters have none. */
static struct topology_pci read_pci(const char *folder)
{
    char path[PATH_MAX], target[PATH_MAX] = "";
    unsigned part[4];
    (void)snprintf(path, sizeof path, "%s/device", folder);
    char *at = readlink(path, target, sizeof target - 1) > 0 ? strrchr(target, '/') : NULL;
    for (int i = 0; i < 4; i++) {
        if (at == NULL || *at != "/::."[i])
            return (struct topology_pci){.known = false};
        part[i] = (unsigned)strtoul(at + 1, &at, 16);
    }
    return (struct topology_pci){true, part[0], part[1], part[2], part[3]};
}

/* The files hold "4: ACTIVE" and "2.5 Gb/sec (1X SDR)". strtod() would follow the program's locale. */
static struct rdma_device read_device(const char *parent, const char *name)
{
    char folder[FOLDER_BYTES], value[VALUE_BYTES], *rest = NULL;
    (void)snprintf(folder, sizeof folder, "%s/%.63s", parent, name);
    struct rdma_device device = {.pci = read_pci(folder)};
    (void)snprintf(device.name, sizeof device.name, "%.63s", name);
    for (int port = 1; !device.active && read_port(folder, port, "state", value); port++) {
        device.active = strstr(value, "ACTIVE") != NULL;
        device.port = device.active ? port : 0;
        if (device.active && read_port(folder, port, "rate", value)) {
            const long whole = strtol(value, &rest, 10);
            device.bits_per_s = ((double)whole + (*rest == '.' ? 0.5 : 0)) * 1e9;
        }
    }
    return device;
}

static void find_parent(char parent[PARENT_BYTES])
{
    const char *root = getenv("SYSFS_PATH");
    (void)snprintf(parent, PARENT_BYTES, "%s/class/infiniband", root != NULL && root[0] != '\0' ? root : "/sys");
}

bool rdma_has_interface(const char *device, const char *interface)
{
    char parent[PARENT_BYTES], path[PATH_MAX];
    find_parent(parent);
    (void)snprintf(path, sizeof path, "%s/%.63s/device/net/%.63s", parent, device, interface);
    return interface[0] != '\0' && access(path, F_OK) == 0;
}

enum status rdma_devices(struct region *region, struct rdma_device **devices, size_t *count)
{
    char parent[PARENT_BYTES];
    struct dirent **entry = NULL;
    find_parent(parent);
    const int entries = scandir(parent, &entry, NULL, alphasort);
    const enum status status = NEW_IN(region, *devices, entries > 0 ? (size_t)entries : 1);
    *count = 0;
    for (int i = 0; i < entries; i++) {
        if (status == STATUS_OK && entry[i]->d_name[0] != '.')
            (*devices)[(*count)++] = read_device(parent, entry[i]->d_name);
        free(entry[i]);
    }
    free(entry);
    return status;
}

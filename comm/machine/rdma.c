/* rdma.c - reads the state, the rate and the PCI address of each RDMA adapter from sysfs. */
#include "comm/machine/rdma.h"

#include <dirent.h>
#include <limits.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { VALUE_BYTES = 64, FOLDER_BYTES = 1024 };

static bool read_value(const char *path, char value[VALUE_BYTES])
{
    FILE *stream = fopen(path, "re");
    const bool read = stream != nullptr && fgets(value, VALUE_BYTES, stream) != nullptr;
    if (stream != nullptr)
        (void)fclose(stream);
    return read;
}

static bool read_port(const char *folder, int port, const char *file, char value[VALUE_BYTES])
{
    char path[PATH_MAX];
    (void)snprintf(path, sizeof path, "%s/ports/%d/%s", folder, port, file);
    return read_value(path, value);
}

/* The entries of a folder, by name. A missing folder has none. */
struct listing {
    struct dirent **entry;
    size_t count;
};

static int is_visible(const struct dirent *entry)
{
    return entry->d_name[0] != '.';
}

static struct listing list_folder(const char *path)
{
    struct dirent **entry = nullptr;
    const int count = scandir(path, &entry, is_visible, alphasort);
    return (struct listing){entry, count > 0 ? (size_t)count : 0};
}

static void release_listing(struct listing listing)
{
    for (size_t i = 0; i < listing.count; i++)
        free(listing.entry[i]);
    free(listing.entry);
}

/* Read a file of the adapter's first IP interface. */
static bool read_interface(const char *folder, const char *file, char value[VALUE_BYTES])
{
    char path[PATH_MAX];
    (void)snprintf(path, sizeof path, "%s/device/net", folder);
    const struct listing interfaces = list_folder(path);
    if (interfaces.count > 0)
        (void)snprintf(path, sizeof path, "%s/device/net/%s/%s", folder, interfaces.entry[0]->d_name, file);
    release_listing(interfaces);
    return interfaces.count > 0 && read_value(path, value);
}

/* The link `device` ends in an address such as 0000:3b:00.0. Software adapters have none. */
static struct topology_pci read_pci(const char *folder)
{
    char path[PATH_MAX], target[PATH_MAX] = "";
    unsigned part[4];
    (void)snprintf(path, sizeof path, "%s/device", folder);
    char *at = readlink(path, target, sizeof target - 1) > 0 ? strrchr(target, '/') : nullptr;
    for (int i = 0; i < 4; i++) {
        if (at == nullptr || *at != "/::."[i])
            return (struct topology_pci){.known = false};
        part[i] = (unsigned)strtoul(at + 1, &at, 16);
    }
    return (struct topology_pci){true, part[0], part[1], part[2], part[3]};
}

static bool is_efa(const char *folder)
{
    char path[PATH_MAX], target[PATH_MAX] = "";
    (void)snprintf(path, sizeof path, "%s/device/driver", folder);
    const char *driver = readlink(path, target, sizeof target - 1) > 0 ? strrchr(target, '/') : nullptr;
    return driver != nullptr && strcmp(driver, "/efa") == 0;
}

/* The files hold "4: ACTIVE" and "2.5 Gb/sec (1X SDR)". strtod() would follow the program's locale. */
static void read_infiniband(const char *folder, struct rdma_device *device)
{
    char value[VALUE_BYTES], *rest = nullptr;
    device->kind = is_efa(folder) ? RDMA_EFA : RDMA_VERBS;
    for (int port = 1; !device->active && read_port(folder, port, "state", value); port++) {
        device->active = strstr(value, "ACTIVE") != nullptr;
        device->port = device->active ? port : 0;
        if (device->active && read_port(folder, port, "rate", value)) {
            const long whole = strtol(value, &rest, 10);
            device->bits_per_s = ((double)whole + (*rest == '.' ? 0.5 : 0)) * 1e9;
        }
    }
}

/* The one port is also an Ethernet interface. A container may hide that, and the adapter then counts as active. */
static void read_slingshot(const char *folder, struct rdma_device *device)
{
    char value[VALUE_BYTES];
    const bool is_down = read_interface(folder, "operstate", value) && strstr(value, "down") != nullptr;
    const long megabits_per_s = !is_down && read_interface(folder, "speed", value) ? strtol(value, nullptr, 10) : 0;
    device->kind = RDMA_SLINGSHOT;
    device->active = !is_down;
    device->port = is_down ? 0 : 1;
    device->bits_per_s = megabits_per_s > 0 ? (double)megabits_per_s * 1e6 : 0;
}

/* The folders of /sys/class that list adapters. */
static const struct device_class {
    const char *name;
    void (*read)(const char *folder, struct rdma_device *device);
} classes[] = {{"cxi", read_slingshot}, {"infiniband", read_infiniband}};
enum { CLASSES = countof(classes) };

/* An empty `device` gives the folder of the class. */
static void find_folder(const struct device_class *of, const char *device, char folder[FOLDER_BYTES])
{
    const char *root = getenv("SYSFS_PATH");
    (void)snprintf(folder, FOLDER_BYTES, "%.512s/class/%s/%.63s", root != nullptr && root[0] != '\0' ? root : "/sys",
                   of->name, device);
}

static struct rdma_device read_device(const struct device_class *of, const char *name)
{
    char folder[FOLDER_BYTES];
    find_folder(of, name, folder);
    struct rdma_device device = {.pci = read_pci(folder)};
    (void)snprintf(device.name, sizeof device.name, "%.63s", name);
    of->read(folder, &device);
    return device;
}

bool rdma_has_interface(const char *device, const char *interface)
{
    char folder[FOLDER_BYTES], path[PATH_MAX];
    for (int c = 0; c < CLASSES && interface[0] != '\0'; c++) {
        find_folder(&classes[c], device, folder);
        (void)snprintf(path, sizeof path, "%s/device/net/%.63s", folder, interface);
        if (access(path, F_OK) == 0)
            return true;
    }
    return false;
}

enum status rdma_devices(struct region *region, struct rdma_device **devices, size_t *count)
{
    char folder[FOLDER_BYTES];
    struct listing listing[CLASSES];
    size_t total = 0;
    for (int c = 0; c < CLASSES; c++) {
        find_folder(&classes[c], "", folder);
        listing[c] = list_folder(folder);
        total += listing[c].count;
    }
    const enum status status = NEW_IN(region, *devices, total > 0 ? total : 1);
    *count = 0;
    for (int c = 0; c < CLASSES; c++) {
        for (size_t i = 0; status == STATUS_OK && i < listing[c].count; i++)
            (*devices)[(*count)++] = read_device(&classes[c], listing[c].entry[i]->d_name);
        release_listing(listing[c]);
    }
    return status;
}

/* pci.c - see pci.h. */
#include "comm/machine/pci.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

constexpr int PATH_BYTES = 1024;

struct place {
    char link[PATH_BYTES]; /* such as "../../../devices/pci0000:00/0000:00:01.1/0000:01:00.0" */
    const char *path;      /* the part of `link` from the host bridge on */
    long numa;             /* -1 = unknown */
};

static long read_numa(const char *folder)
{
    char path[PATH_MAX], value[16];
    (void)snprintf(path, sizeof path, "%s/numa_node", folder);
    FILE *stream = fopen(path, "re");
    const bool read = stream != nullptr && fgets(value, sizeof value, stream) != nullptr;
    if (stream != nullptr)
        (void)fclose(stream);
    return read ? strtol(value, nullptr, 10) : -1;
}

static bool find(const struct topology_pci *pci, struct place *place)
{
    const char *root = getenv("SYSFS_PATH");
    char folder[PATH_BYTES];
    *place = (struct place){.numa = -1};
    (void)snprintf(folder, sizeof folder, "%s/bus/pci/devices/%04x:%02x:%02x.%x",
                   root != nullptr && root[0] != '\0' ? root : "/sys", pci->domain, pci->bus, pci->device,
                   pci->function);
    if (!pci->known || readlink(folder, place->link, sizeof place->link - 1) <= 0)
        return false;
    place->path = strstr(place->link, "/pci");
    place->numa = read_numa(folder);
    return place->path != nullptr;
}

/* Count the leading folders that both paths have. The first is the host bridge. */
static int shared_bridges(const char *one, const char *other)
{
    int shared = 0;
    for (size_t i = 1; one[i] != '\0' && one[i] == other[i]; i++)
        shared += one[i] == '/';
    return shared;
}

static uint8_t distance_between(const struct place *one, const struct place *other)
{
    const int shared = shared_bridges(one->path, other->path);
    if (shared > 0)
        return (uint8_t)(shared < PCI_SAME_NODE ? PCI_SAME_NODE - shared : 0);
    return one->numa == other->numa ? PCI_SAME_NODE : PCI_FAR;
}

bool pci_distances(const struct topology_pci *origin, const struct topology_pci *devices, int count, uint8_t *distance)
{
    struct place from, to;
    bool all_listed = find(origin, &from);
    for (int i = 0; all_listed && i < count; i++)
        all_listed = find(&devices[i], &to);
    for (int i = 0; all_listed && i < count; i++)
        if (find(&devices[i], &to))
            distance[i] = distance_between(&from, &to);
    return all_listed;
}

/* fabric_inventory.c - joins libfabric's list of adapters with the kernel's, and selects from it. */
#include "comm/transport/fabric/fabric_inventory.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "comm/machine/nccl_names.h"
#include "comm/machine/rdma.h"

/* ---- listing ---- */

static struct adapter adapter_of(const struct fi_info *info)
{
    static const struct fid_nic unknown = {.link_attr = nullptr};
    const struct fid_nic *nic = info->nic != nullptr ? info->nic : &unknown;
    struct adapter adapter = {.info = info,
                              .domain = info->domain_attr->name != nullptr ? info->domain_attr->name : ""};
    char address[HOST_ADDRESS_BYTES];
    adapter.device =
        nic->device_attr != nullptr && nic->device_attr->name != nullptr ? nic->device_attr->name : adapter.domain;
    fabric_address_text(info->src_addr, info->src_addrlen, info->addr_format, address);
    adapter.addressing = address[0] == '\0'                ? FABRIC_NATIVE
                         : strchr(address, ':') != nullptr ? FABRIC_IPV6
                                                           : FABRIC_IPV4;
    if (address[0] != '\0')
        (void)host_address_interface(address, adapter.interface);
    const bool down = nic->link_attr != nullptr && nic->link_attr->state == FI_LINK_DOWN;
    adapter.usable = fabric_is_usable(info) && !down;
    adapter.fate = down ? FATE_DOWN : FATE_UNSUPPORTED;
    adapter.bits_per_s = nic->link_attr != nullptr ? (double)nic->link_attr->speed : 0;
    /* verbs reports 0 for the links that its table lacks. Before libfabric 2.0, these include HDR and NDR. */
    if (adapter.bits_per_s == 0 && strncmp(info->fabric_attr->prov_name, "verbs", 5) == 0)
        adapter.bits_per_s = INFINITY;
    if (nic->bus_attr != nullptr && nic->bus_attr->bus_type == FI_BUS_PCI) {
        const struct fi_pci_attr *pci = &nic->bus_attr->attr.pci;
        adapter.pci = (struct topology_pci){true, pci->domain_id, pci->bus_id, pci->device_id, pci->function_id};
    }
    return adapter;
}

/* The kernel knows every link's rate, and the PCI address that verbs lacks before libfabric 2.4. Providers that choose
 * an adapter themselves also name it in their own way, so a device that they do not list may still be in use. */
static void add_kernel_device(struct inventory *inventory, const struct rdma_device *device)
{
    const bool is_slingshot = device->kind == RDMA_SLINGSHOT;
    bool listed = false;
    for (struct adapter *at = inventory->entry; at < inventory->entry + inventory->entries; at++) {
        if (strcmp(at->device, device->name) != 0)
            continue;
        listed = true;
        at->bits_per_s = device->bits_per_s > 0 ? device->bits_per_s : at->bits_per_s;
        at->pci = at->pci.known ? at->pci : device->pci;
        at->port = device->port;
        at->is_slingshot = is_slingshot;
    }
    if (!listed && inventory->spreads)
        inventory->entry[inventory->entries++] = (struct adapter){.domain = device->name,
                                                                  .device = device->name,
                                                                  .bits_per_s = device->bits_per_s,
                                                                  .port = device->port,
                                                                  .is_slingshot = is_slingshot,
                                                                  .fate = device->active ? FATE_HIDDEN : FATE_DOWN};
}

static enum status add_entries(struct inventory *inventory, const char *provider)
{
    const struct fi_info *first = fabric_first(inventory->list, provider);
    struct rdma_device *device;
    size_t devices, most = 1;
    TRY(rdma_devices(&inventory->memory, &device, &devices));
    for (const struct fi_info *info = inventory->list; info != nullptr; info = info->next)
        most++;
    TRY(NEW_IN(&inventory->memory, inventory->entry, most + devices));
    for (const struct fi_info *info = inventory->list; info != nullptr; info = info->next)
        if (first == nullptr || strcmp(info->fabric_attr->prov_name, first->fabric_attr->prov_name) == 0)
            inventory->entry[inventory->entries++] = adapter_of(info);
    for (size_t i = 0; i < devices; i++)
        add_kernel_device(inventory, &device[i]);
    return STATUS_OK;
}

enum status inventory_read(const struct libfabric *fi, const char *provider, struct inventory *inventory)
{
    TRY(fabric_query(fi, provider, nullptr, &inventory->list));
    return add_entries(inventory, provider);
}

enum status inventory_read_kernel(struct inventory *inventory)
{
    return add_entries(inventory, "");
}

void inventory_release(const struct libfabric *fi, struct inventory *inventory)
{
    fi->freeinfo(inventory->list);
    region_release(&inventory->memory);
}

/* ---- choosing ---- */

static bool is_listed(const char *list, const char *word)
{
    for (size_t length = strlen(word); length > 0; list += strcspn(list, ",") + 1) {
        if (strcspn(list, ",") == length && strncmp(list, word, length) == 0)
            return true;
        if (strchr(list, ',') == nullptr)
            break;
    }
    return false;
}

static bool is_named(const struct adapter *adapter, const char *names)
{
    return names == nullptr || is_listed(names, adapter->domain) || is_listed(names, adapter->device) ||
           is_listed(names, adapter->interface);
}

bool inventory_has(const struct inventory *inventory, const char *names)
{
    for (size_t i = 0; i < inventory->entries; i++)
        if (inventory->entry[i].usable && is_named(&inventory->entry[i], names))
            return true;
    return false;
}

/* Only the kernel knows the interfaces of an adapter that libfabric does not list. */
static bool has_named_interface(const struct adapter *adapter, const char *names)
{
    char interface[HOST_INTERFACE_BYTES];
    for (;; names = strchr(names, ',') + 1) {
        (void)snprintf(interface, sizeof interface, "%.*s", (int)strcspn(names, ","), names);
        if (rdma_has_interface(adapter->device, interface))
            return true;
        if (strchr(names, ',') == nullptr)
            return false;
    }
}

bool inventory_wants(const struct inventory *inventory, const struct adapter *adapter)
{
    if (adapter->unwanted)
        return false;
    if (is_named(adapter, inventory->names))
        return true;
    return adapter->info == nullptr && has_named_interface(adapter, inventory->names);
}

bool inventory_has_link(const struct inventory *inventory)
{
    for (size_t i = 0; i < inventory->entries; i++)
        if (inventory->entry[i].info != nullptr && inventory->entry[i].fate != FATE_DOWN)
            return true;
    return false;
}

/* An unknown port counts as the first. */
static bool nccl_allows(const struct adapter *adapter, const char *value)
{
    return nccl_names_allow(value, adapter->device, adapter->port > 0 ? (int)adapter->port : 1);
}

void inventory_follow_nccl(struct inventory *inventory, const char *value)
{
    struct adapter *end = inventory->entry + inventory->entries;
    bool leaves_one = false;
    for (const struct adapter *at = inventory->entry; value != nullptr && at < end; at++)
        leaves_one = leaves_one || (at->usable && nccl_allows(at, value));
    for (struct adapter *at = inventory->entry; leaves_one && at < end; at++) {
        at->unwanted = !nccl_allows(at, value);
        if (!at->usable || !at->unwanted)
            continue;
        at->usable = false;
        at->fate = FATE_EXCLUDED;
    }
}

/* Further ports and VLANs of a device count only if `names` lists their interfaces. */
static bool is_repeat(const struct inventory *inventory, const struct adapter *adapter)
{
    const bool by_interface = inventory->names != nullptr && is_listed(inventory->names, adapter->interface);
    for (int i = 0; i < inventory->count; i++)
        if (strcmp(inventory->chosen[i]->device, adapter->device) == 0 &&
            (!by_interface || strcmp(inventory->chosen[i]->interface, adapter->interface) == 0))
            return true;
    return false;
}

/* A slower adapter usually serves storage or management, and would hold back every collective. */
void inventory_choose(struct inventory *inventory, enum fabric_addressing addressing)
{
    struct adapter *end = inventory->entry + inventory->entries;
    const bool named = inventory->names != nullptr;
    const int most = inventory->spreads || named ? FABRIC_ADAPTERS : 1;
    inventory->count = 0;
    inventory->bits_per_s = 0;
    for (const struct adapter *at = inventory->entry; at < end; at++)
        if (at->usable && at->addressing == addressing && inventory->spreads && !named)
            inventory->bits_per_s = fmax(inventory->bits_per_s, at->bits_per_s);
    for (struct adapter *at = inventory->entry; at < end; at++) {
        if (!at->usable || !is_named(at, inventory->names))
            continue;
        const bool slower = at->bits_per_s > 0 && at->bits_per_s < inventory->bits_per_s;
        at->fate = slower ? FATE_SLOWER : at->addressing != addressing ? FATE_OTHER_ADDRESS : FATE_SPARE;
        if (at->fate == FATE_SPARE && inventory->count < most && !is_repeat(inventory, at))
            inventory->chosen[inventory->count++] = at;
    }
}

/* ---- reporting ---- */

/* True for one entry of each device that is left out: the first of those that got furthest. */
static bool is_reported(const struct inventory *inventory, const struct adapter *adapter)
{
    for (const struct adapter *at = inventory->entry; at < inventory->entry + inventory->entries; at++)
        if (strcmp(at->device, adapter->device) == 0 && is_named(at, inventory->names) &&
            (at->fate > adapter->fate || (at->fate == adapter->fate && at < adapter)))
            return false;
    return adapter->fate != FATE_USED && is_named(adapter, inventory->names);
}

static bool share_reason(const struct adapter *a, const struct adapter *b)
{
    return a->fate == b->fate && (a->fate != FATE_SLOWER || a->bits_per_s == b->bits_per_s);
}

static void add_reason(const struct inventory *inventory, const struct adapter *adapter, struct text *text)
{
    static const char *const reasons[] = {[FATE_HIDDEN] = "libfabric does not offer it for this transport",
                                          [FATE_UNSUPPORTED] = "it needs a mode of libfabric that chorale lacks",
                                          [FATE_DOWN] = "the link is down",
                                          [FATE_EXCLUDED] = "NCCL_IB_HCA leaves it out",
                                          [FATE_FAILED] = "it failed to open or to carry test messages",
                                          [FATE_SPARE] = "each worker uses only one adapter"};
    if (adapter->fate == FATE_OTHER_ADDRESS) {
        text_addf(text, "it has no %s address", fabric_addressing_name(inventory->chosen[0]->addressing));
    } else if (adapter->fate == FATE_SLOWER) {
        text_add_real(text, adapter->bits_per_s / 1e9, 4);
        text_add(text, " Gbit/s is slower than ");
        if (isfinite(inventory->bits_per_s))
            text_add_real(text, inventory->bits_per_s / 1e9, 4);
        else
            text_add(text, "a link that is too new for libfabric to rate");
    } else if (adapter->fate == FATE_SPARE && !inventory->spreads && inventory->names == nullptr) {
        text_add(text, "chorale takes this provider's first offer");
    } else {
        text_add(text, reasons[adapter->fate]);
    }
}

void inventory_explain(const struct inventory *inventory, struct text *text)
{
    const struct adapter *end = inventory->entry + inventory->entries;
    for (const struct adapter *first = inventory->entry; first < end; first++) {
        bool leads = is_reported(inventory, first);
        for (const struct adapter *at = inventory->entry; leads && at < first; at++)
            leads = !share_reason(at, first) || !is_reported(inventory, at);
        if (!leads)
            continue;
        text_addf(text, "%s%s", text->length > 0 ? "; " : "", first->device);
        for (const struct adapter *at = first + 1; at < end; at++)
            if (share_reason(at, first) && is_reported(inventory, at))
                text_addf(text, "+%s", at->device);
        text_add(text, ": ");
        add_reason(inventory, first, text);
    }
}

void inventory_list(const struct inventory *inventory, bool for_people, struct text *text)
{
    for (const struct adapter *at = inventory->entry; at < inventory->entry + inventory->entries; at++) {
        const struct adapter *first = inventory->entry;
        while (first < at && (!first->usable || strcmp(first->device, at->device) != 0))
            first++;
        if (!at->usable || first < at)
            continue;
        text_addf(text, "%s%s", for_people ? " " : "", at->domain);
        if (for_people && at->interface[0] != '\0')
            text_addf(text, " (%s)", at->interface);
        text_add(text, for_people ? "" : "\n");
    }
}

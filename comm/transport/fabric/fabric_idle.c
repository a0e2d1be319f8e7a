/* fabric_idle.c - finds the adapters that stay idle although the job would be faster with them.
 *
 * Adapters that are down, slower, spare or left out by the user cost nothing that the job could have. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_inventory.h"

constexpr int NOTES_SHOWN = 4; /* different notes of hosts; a large job could have one per host */

const char *fabric_cure(enum fabric_loss loss)
{
    static const char cures[][TRANSPORT_CURE_MOST + 1] = {
        [LOSS_NO_ADDRESS] = "give the adapters' interfaces IPv4 addresses, or name the adapters to use in --interface",
        [LOSS_NOT_OFFERED] = "install libfabric's provider and the driver for the adapter (`fi_info -l` lists the "
                             "providers), or choose a network by --transport or --interface",
        [LOSS_FILTERED] = "unset FI_PROVIDER, which may hide the adapter's provider, or pass --transport=tcp to "
                          "measure sockets",
        [LOSS_NO_CXI] = "set LD_PRELOAD to the system's libfabric.so.1, which has the provider cxi, or pass "
                        "--transport=tcp to measure sockets"};
    return loss != LOSS_NONE ? cures[loss] : nullptr;
}

/* ---- one host ---- */

/* A device has one entry for each of its addresses. Its fate is that of the one that got furthest. */
static enum fate fate_of_device(const struct inventory *inventory, const char *device)
{
    enum fate fate = FATE_HIDDEN;
    for (const struct adapter *at = inventory->entry; at < inventory->entry + inventory->entries; at++)
        if (strcmp(at->device, device) == 0 && at->fate > fate)
            fate = at->fate;
    return fate;
}

static bool offers_slingshot(const struct inventory *inventory)
{
    for (const struct adapter *at = inventory->entry; at < inventory->entry + inventory->entries; at++)
        if (at->is_slingshot && at->info != nullptr)
            return true;
    return false;
}

/* A value of FI_PROVIDER that allows cxi does not explain a missing Slingshot adapter. */
static bool may_be_filtered(const struct adapter *adapter)
{
    const char *filter = environment_variable("FI_PROVIDER");
    if (filter == nullptr || !adapter->is_slingshot)
        return filter != nullptr;
    const bool excludes = filter[0] == '^';
    const bool names_cxi = strstr(filter, "cxi") != nullptr;
    return excludes == names_cxi;
}

static enum fabric_loss loss_of(const struct inventory *inventory, const struct adapter *adapter)
{
    const enum fate fate = fate_of_device(inventory, adapter->device);
    if (!inventory_wants(inventory, adapter))
        return LOSS_NONE;
    if (fate == FATE_OTHER_ADDRESS)
        return LOSS_NO_ADDRESS;
    if (fate != FATE_HIDDEN && fate != FATE_UNSUPPORTED)
        return LOSS_NONE;
    const bool has_provider = inventory->list != nullptr;
    if (!has_provider && may_be_filtered(adapter))
        return LOSS_FILTERED;
    return adapter->is_slingshot && !offers_slingshot(inventory) ? LOSS_NO_CXI : LOSS_NOT_OFFERED;
}

/* An adapter helps if it is faster than those in use, or as fast while workers share them. Without a chosen adapter
 * the job uses sockets. An unknown rate counts as equal. */
static bool would_help(const struct inventory *inventory, const struct adapter *adapter, int workers)
{
    if (inventory->count == 0)
        return true;
    const double used = inventory->chosen[0]->bits_per_s;
    const bool are_rated = used > 0 && adapter->bits_per_s > 0;
    if (are_rated && adapter->bits_per_s != used)
        return adapter->bits_per_s > used;
    return workers > inventory->count;
}

static enum fabric_loss find_loss(const struct inventory *inventory, int workers)
{
    if (!inventory->spreads) /* The provider picks its adapters itself. */
        return LOSS_NONE;
    for (const struct adapter *at = inventory->entry; at < inventory->entry + inventory->entries; at++) {
        const enum fabric_loss loss = loss_of(inventory, at);
        if (loss != LOSS_NONE && would_help(inventory, at, workers))
            return loss;
    }
    return LOSS_NONE;
}

static void write_note(const struct inventory *inventory, struct fabric_idle *idle)
{
    const int room = (int)(sizeof idle->note - sizeof "...");
    struct text note = {};
    inventory_explain(inventory, &note);
    (void)snprintf(idle->note, sizeof idle->note, "%.*s%s", room, text_string(&note),
                   (int)note.length > room ? "..." : "");
    text_release(&note);
}

void idle_describe(const struct inventory *inventory, int workers, struct fabric_idle *idle)
{
    *idle = (struct fabric_idle){.loss = (int32_t)find_loss(inventory, workers)};
    struct inventory shown = *inventory;
    if (idle->loss != LOSS_NONE) /* The note would omit an adapter that only its interface names. */
        shown.names = nullptr;
    write_note(&shown, idle);
}

/* ---- all hosts ---- */

/* Every worker collects the notes of all hosts, because only one of them prints. */
static void join_notes(const struct job *job, const struct fabric_idle *all, struct text *text)
{
    const int size = job_size(job);
    for (int rank = 0, shown = 0; rank < size && shown <= NOTES_SHOWN; rank++) {
        int first = 0;
        while (strcmp(all[first].note, all[rank].note) != 0)
            first++;
        if (first < rank || all[rank].note[0] == '\0')
            continue;
        text_add(text, shown > 0 ? "; " : "");
        if (rank > 0 && shown < NOTES_SHOWN)
            text_addf(text, "on worker %s's host, ", rank_name(job_names(job), rank).text);
        text_add(text, shown++ < NOTES_SHOWN ? all[rank].note : "more on other hosts");
    }
}

enum status idle_gather(struct job *job, const struct fabric_idle *mine, struct text *notes, enum fabric_loss *loss)
{
    const int size = job_size(job);
    struct fabric_idle *all;
    enum status status;
    TRY(NEW(all, (size_t)size));
    TRY_TO(done, job_allgather(job, mine, sizeof *mine, all));
    join_notes(job, all, notes);
    *loss = LOSS_NONE;
    for (int rank = 0; rank < size && *loss == LOSS_NONE; rank++)
        *loss = (enum fabric_loss)all[rank].loss;
done:
    free(all);
    return status;
}

enum status fabric_find_hidden(const struct fabric_request *request, struct text *notes, enum fabric_loss *loss)
{
    struct inventory inventory = {.spreads = true, .names = request->interface};
    struct fabric_idle idle = {.loss = LOSS_NONE};
    const enum status status = inventory_read_kernel(&inventory);
    if (status == STATUS_OK) {
        idle.loss = (int32_t)find_loss(&inventory, 0);
        inventory.names = nullptr;
        write_note(&inventory, &idle);
    }
    region_release(&inventory.memory);
    TRY(status);
    return idle_gather(request->job, &idle, notes, loss);
}

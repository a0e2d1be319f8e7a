/* nccl_channels.c - see nccl_channels.h. */
#include "sim/logs/nccl_channels.h"

#include <string.h>

#include "base/names.h"

/* The name of a network can have blanks, as in "NET/AWS Libfabric/0". Return the text after the number of its device,
 * or NULL if the line is cut off before that. */
static const char *after_device(const struct log_line *line, int network_at)
{
    for (int at = network_at; at < line->words; at++) {
        for (const char *slash = strchr(line->word[at], '/'); slash != nullptr; slash = strchr(slash + 1, '/')) {
            const size_t digits = strspn(slash + 1, "0123456789");
            if (digits > 0)
                return slash + 1 + digits;
        }
    }
    return nullptr;
}

void nccl_channels_read(struct nccl_channels *channels, const struct log_line *line)
{
    const int via_at = log_find(line, "[receive]") + 1;
    const int network_at = via_at + 1;
    const bool is_receive = via_at > 0 && network_at < line->words && strcmp(line->word[via_at], "via") == 0;
    if (!is_receive || !line->ended)
        return;
    const char *network = line->word[network_at];
    if (!name_begins(network, "net/") || name_begins(network, "net/socket"))
        return;
    const char *flags = after_device(line, network_at);
    if (flags == nullptr)
        return;
    const bool has_gdr = strstr(flags, "GDRDMA") != nullptr;
    const bool is_whole = flags[0] == '\0' || strcmp(flags, "/Shared") == 0; /* Other output can cut into a line. */
    if (!has_gdr && !is_whole)
        return;
    channels->pending.receiving++;
    if (!has_gdr)
        channels->pending.without_gdr++;
}

void nccl_channels_note_row(struct nccl_channels *channels)
{
    channels->of_rows.receiving += channels->pending.receiving;
    channels->of_rows.without_gdr += channels->pending.without_gdr;
    channels->pending = (struct channels){};
}

void nccl_channels_restart(struct nccl_channels *channels, bool drops_pending)
{
    channels->of_rows = (struct channels){};
    if (drops_pending)
        channels->pending = (struct channels){};
}

/* nccl_ranks.c - see nccl_ranks.h. */
#include "sim/logs/nccl_ranks.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/memory.h"

/* These are the places of a line's words, counted from the word "device". */
enum { AT_ON = -2, AT_HOST = -1, AT_DEVICE_NUMBER = 1, AT_BUS = 2, AT_NAME = 3 };

/* ---- one line ---- */

bool nccl_rank_is_line(const struct log_line *line)
{
    const int rank_at = log_find(line, "Rank");
    if (rank_at < 0)
        return false;
    const int number_at = rank_at + 1;
    const int on_at = log_find(line, "device") + AT_ON;
    return on_at > number_at && strcmp(line->word[on_at], "on") == 0;
}

static uint64_t hash_word(uint64_t hash, const char *word)
{
    return hash_bytes(hash, word, strlen(word));
}

bool nccl_rank_parse(const struct log_line *line, struct nccl_rank *rank)
{
    const double number = log_number(line->word[log_find(line, "Rank") + 1]);
    const bool in_range = number >= 0 && number < MEASURED_WORKERS_MOST;
    if (!in_range)
        return false;

    const int device_at = log_find(line, "device");
    const bool has_bus = device_at + AT_BUS < line->words;
    const char *bus = has_bus ? line->word[device_at + AT_BUS] : "";
    const char *device_number = has_bus ? line->word[device_at + AT_DEVICE_NUMBER] : "";
    const struct logged_host host = logged_host_of(line->word[device_at + AT_HOST]);
    *rank = (struct nccl_rank){
        .is_first = number == 0,
        .ranks_at_least = (int)(number + 1),
        .host = host,
        .gpu = hash_word(hash_word(host.hash, bus), device_number),
        .has_pci_address = strchr(bus, ':') != nullptr,
        .name_at = device_at + AT_NAME,
    };
    return true;
}

enum status nccl_rank_note_gpu(const struct nccl_rank *rank, const struct log_line *line, struct measurements *list)
{
    struct text words = {};
    for (int k = rank->name_at; k < line->words; k++) {
        if (k > rank->name_at)
            text_add(&words, " ");
        text_add(&words, line->word[k]);
    }
    const char *name = text_string(&words);
    const char *earlier = list->gpu;
    enum status status = STATUS_OK;
    if (!gpu_names_match(name, earlier) && !list->mixes_gpus)
        status = fail(STATUS_REFUSED, "the runs are of %s and of %.80s: fit each cluster by itself, or pass --force",
                      earlier, name);
    (void)snprintf(list->gpu, sizeof list->gpu, "%s", name);
    (void)snprintf(list->conditions, sizeof list->conditions, "%s", name);
    text_release(&words);
    return status;
}

/* ---- the list ---- */

bool nccl_ranks_are_gapless(const struct nccl_ranks *ranks)
{
    return ranks->lines == ranks->count;
}

enum status nccl_ranks_check_one_job(const struct nccl_ranks *ranks, const struct nccl_rank *rank, size_t line_number)
{
    const bool interrupts_list = rank->is_first && !ranks->is_followed_by_row;
    const bool lists_one_host = ranks->hosts == 1 && nccl_ranks_are_gapless(ranks);
    if (interrupts_list && lists_one_host && rank->host.hash != ranks->host[0].hash)
        return fail(STATUS_REFUSED,
                    "line %zu: several hosts have a rank 0, so each ran alone: rebuild nccl-tests with MPI=1, "
                    "or remove the unfinished run before this line",
                    line_number);
    return STATUS_OK;
}

void nccl_ranks_restart(struct nccl_ranks *ranks, const struct nccl_rank *first)
{
    nccl_ranks_release(ranks);
    ranks->first_gpu = first->gpu;
    ranks->gpus_are_distinct = first->has_pci_address;
}

static enum status add_host(struct nccl_ranks *ranks, const struct logged_host *host)
{
    for (size_t i = 0; i < ranks->hosts; i++)
        if (ranks->host[i].hash == host->hash)
            return STATUS_OK;
    TRY(GROW(ranks->host, ranks->capacity, ranks->hosts + 1));
    ranks->host[ranks->hosts] = *host;
    ranks->hosts++;
    return STATUS_OK;
}

enum status nccl_ranks_add(struct nccl_ranks *ranks, const struct nccl_rank *rank)
{
    TRY(add_host(ranks, &rank->host));
    const bool is_on_first_host = rank->host.hash == ranks->host[0].hash;
    const bool is_on_first_gpu = rank->gpu == ranks->first_gpu;
    if (is_on_first_host)
        ranks->on_first_host++;
    if (is_on_first_host && !is_on_first_gpu)
        ranks->gpus_are_distinct = true;
    if (is_on_first_gpu && ranks->lines > 0)
        ranks->first_gpu_repeats = true;
    if (rank->ranks_at_least > ranks->count)
        ranks->count = rank->ranks_at_least;
    ranks->lines++;
    return STATUS_OK;
}

bool nccl_ranks_find_nodes(const struct nccl_ranks *ranks, int workers, int *nodes)
{
    /* Ranks cannot share a GPU, so one that comes twice shows that several hosts have one name. */
    const bool hosts_share_name = ranks->gpus_are_distinct && ranks->first_gpu_repeats;
    if (hosts_share_name)
        return false;
    if (ranks->lines == workers) {
        *nodes = (int)ranks->hosts;
        return true;
    }

    /* If only the end of the list is cut off, its first host shows how many workers share a node. */
    const bool first_host_is_whole = nccl_ranks_are_gapless(ranks) && ranks->hosts > 1;
    if (!first_host_is_whole || workers % ranks->on_first_host != 0)
        return false;
    *nodes = workers / ranks->on_first_host;
    return true;
}

enum status nccl_ranks_copy_hosts(const struct nccl_ranks *ranks, int workers, struct region *region,
                                  struct logged_run *run)
{
    int nodes = 0;
    const bool lists_all = workers > 0 && ranks->lines == workers;
    if (!lists_all || !nccl_ranks_find_nodes(ranks, workers, &nodes))
        return STATUS_OK;
    TRY(NEW_IN(region, run->host, ranks->hosts));
    memcpy(run->host, ranks->host, ranks->hosts * sizeof *run->host);
    run->hosts = ranks->hosts;
    logged_run_sort_hosts(run);
    return STATUS_OK;
}

void nccl_ranks_release(struct nccl_ranks *ranks)
{
    free(ranks->host);
    *ranks = (struct nccl_ranks){};
}

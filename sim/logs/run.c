/* run.c - see run.h. */
#include "sim/logs/run.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"

static bool is_plain(char c)
{
    const bool is_letter = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z');
    const bool is_digit = c >= '0' && c <= '9';
    return is_letter || is_digit || c == '.' || c == '-';
}

struct logged_host logged_host_of(const char *name)
{
    struct logged_host host = {.hash = hash_bytes(HASH_START, name, strlen(name))};
    (void)snprintf(host.name, sizeof host.name, "%s", name);
    for (char *c = host.name; *c != '\0'; c++)
        if (!is_plain(*c))
            *c = '_';
    return host;
}

static int by_name(const void *first, const void *second)
{
    const struct logged_host *a = first;
    const struct logged_host *b = second;
    const int names = strcmp(a->name, b->name);
    return names != 0 ? names : (a->hash > b->hash) - (a->hash < b->hash);
}

void logged_run_sort_hosts(struct logged_run *run)
{
    qsort(run->host, run->hosts, sizeof *run->host, by_name);
    run->hosts_hash = HASH_START;
    for (size_t i = 0; i < run->hosts; i++)
        run->hosts_hash = hash_bytes(run->hosts_hash, &run->host[i].hash, sizeof run->host[i].hash);
}

bool logged_run_has_host(const struct logged_run *run, const struct logged_host *host)
{
    return run->hosts > 0 && bsearch(host, run->host, run->hosts, sizeof *host, by_name) != nullptr;
}

bool gpu_names_match(const char *a, const char *b)
{
    return strstr(a, b) != nullptr || strstr(b, a) != nullptr;
}

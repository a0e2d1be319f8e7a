/* variables.c - see variables.h. */
#define _GNU_SOURCE /* environ, MAP_ANONYMOUS */
#include "comm/machine/variables.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

/* To add a variable, setenv() may free the list that other threads are reading. This function publishes a longer copy
 * instead, which lasts as long as the process. */
void variable_set_default(const char *name, const char *value)
{
    while (getenv(name) == nullptr) {
        char **old = __atomic_load_n(&environ, __ATOMIC_ACQUIRE);
        size_t count = 0;
        while (old != nullptr && old[count] != nullptr)
            count++;
        const size_t length = strlen(name) + strlen(value) + sizeof "=", bytes = (count + 2) * sizeof *old + length;
        char **list = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (list == MAP_FAILED)
            return;
        for (size_t i = 0; i < count; i++)
            list[i] = old[i];
        list[count] = (char *)(list + count + 2);
        (void)snprintf(list[count], length, "%s=%s", name, value);
        if (__atomic_compare_exchange_n(&environ, &old, list, false, __ATOMIC_RELEASE, __ATOMIC_RELAXED))
            return;
        (void)munmap(list, bytes);
    }
}

/* For a variable that exists, setenv() only replaces one pointer of the list. */
bool variable_set(const char *name, const char *value)
{
    variable_set_default(name, value);
    return getenv(name) != nullptr && setenv(name, value, 1) == 0;
}

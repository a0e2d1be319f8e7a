/* worker_library.c - joins any launcher through libchorale.so. With an argument, rank 1 aborts with that cause. */
#include <stdio.h>

#include "comm/library/chorale.h"

int main(int argc, char **argv)
{
    chorale_group *group = nullptr, *second = nullptr;
    if (chorale_open(nullptr, &group) < 0)
        return puts(chorale_error()) >= 0;
    int32_t sum = 1 << chorale_rank(group);
    if (argc > 1 && chorale_rank(group) == 1)
        chorale_abort(group, argv[1]);
    if (chorale_allreduce(group, nullptr, &sum, &sum, 1, CHORALE_I32, CHORALE_SUM, nullptr) < 0)
        puts(chorale_error());
    else
        printf("%s: sum %d, second group %s\n", chorale_version(), sum,
               chorale_status_name(chorale_open(nullptr, &second)));
    return chorale_close(group) < 0 || chorale_close(second) < 0;
}

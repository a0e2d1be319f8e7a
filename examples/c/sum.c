/* Sums a vector over all workers: chorale run -n 3 -- ./sum [SPEC] */
#include <chorale.h>
#include <stdio.h>
#include <stdlib.h>

static void check(int status, chorale_group *group)
{
    if (status < 0) {
        fprintf(stderr, "sum: %s\n", chorale_error());
        chorale_close(group);
        exit(1);
    }
}

int main(int argc, char **argv)
{
    chorale_group *group;
    check(chorale_open(NULL, &group), NULL);
    const int rank = chorale_rank(group);
    float x[3] = {1, (float)rank, (float)(rank * rank)};
    check(chorale_allreduce(group, argc > 1 ? argv[1] : "ring", x, x, 3, CHORALE_F32, CHORALE_SUM, NULL), group);
    printf("rank %d has %g %g %g\n", rank, x[0], x[1], x[2]);
    check(chorale_close(group), NULL);
    return 0;
}

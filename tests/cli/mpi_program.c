/* mpi_program.c - a plain MPI program that compares MPI_Allreduce with PMPI_Allreduce in many cases.
 *
 *   mpi_program [threads | die | order | many | char]
 *
 *   threads  with MPI_THREAD_MULTIPLE
 *   die      the last rank kills itself before the last call
 *   order    each rank frees its communicators in an order of its own
 *   many     300 communicators at once
 *   char     one call of 8-bit elements, then MPI_Abort
 *
 * Prints "calls C other O": the MPI_Allreduce calls of all ranks, and how many of them chorale must leave to MPI.
 * A wrong result prints "WRONG ..." and makes the exit code 1.
 */
#define _GNU_SOURCE
#include <mpi.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { LARGE = 300001, MESSAGE_BYTES = 1 << 20 };

static unsigned long long calls, other, wrong;
static int rank, size;
static unsigned char *input, *output, *expected;

struct type {
    const char *name;
    MPI_Datatype type;
    size_t bytes;
};

static void fill(void *data, const struct type *type, int count)
{
    for (int i = 0; i < count; i++) {
        const int value = (i * 7 + rank * 13) % 101 - 50;
        if (type->type == MPI_FLOAT)
            ((float *)data)[i] = (float)value;
        else if (type->type == MPI_DOUBLE)
            ((double *)data)[i] = value;
        else if (type->bytes == 4)
            ((int32_t *)data)[i] = value;
        else
            ((int64_t *)data)[i] = value * INT64_C(10000000000);
    }
}

static void compare(const struct type *type, MPI_Op op, MPI_Comm comm, int count, int in_place)
{
    const size_t bytes = (size_t)count * type->bytes;
    fill(input, type, count);
    memset(expected, 1, bytes);
    memset(output, 2, bytes + 8);
    if (in_place)
        memcpy(output, input, bytes);
    PMPI_Allreduce(input, expected, count, type->type, op, comm);
    MPI_Allreduce(in_place ? MPI_IN_PLACE : input, output, count, type->type, op, comm);
    calls += count > 0;
    if (memcmp(output, expected, bytes) != 0 || output[bytes] != 2) {
        printf("WRONG: rank %d: %s, %d elements%s\n", rank, type->name, count, in_place ? ", in place" : "");
        wrong++;
    }
}

static void bitwise_or(void *in, void *inout, int *count, MPI_Datatype *type)
{
    (void)type;
    for (int i = 0; i < *count; i++)
        ((int *)inout)[i] = ((int *)in)[i] | ((int *)inout)[i];
}

/* Types, operators and communicators that chorale does not support. */
static void unsupported_calls(void)
{
    static const struct type bytes4 = {"unsigned", MPI_UNSIGNED, 4}, integer = {"int", MPI_INT, 4};
    MPI_Op own;
    MPI_Op_create(bitwise_or, 1, &own);
    compare(&bytes4, MPI_SUM, MPI_COMM_WORLD, 17, 0);
    compare(&integer, MPI_BAND, MPI_COMM_WORLD, 17, 1);
    compare(&integer, own, MPI_COMM_WORLD, 17, 0);
    other += 3;
    MPI_Op_free(&own);
    if (size < 2)
        return;
    MPI_Comm half, between;
    MPI_Comm_split(MPI_COMM_WORLD, rank % 2, rank, &half);
    MPI_Intercomm_create(half, 0, MPI_COMM_WORLD, 1 - rank % 2, 5, &between);
    compare(&integer, MPI_SUM, between, 17, 0);
    other++;
    MPI_Comm_free(&between);
    MPI_Comm_free(&half);
}

static void communicators(const struct type *type)
{
    for (int round = 0; round < 3; round++) {
        MPI_Comm copy, half, reversed;
        MPI_Comm_dup(MPI_COMM_WORLD, &copy);
        MPI_Comm_split(MPI_COMM_WORLD, rank % 2, rank, &half);
        MPI_Comm_split(MPI_COMM_WORLD, 0, -rank, &reversed);
        compare(type, MPI_SUM, reversed, 1000, round == 1);
        compare(type, MPI_MAX, half, 1000, 0);
        compare(type, MPI_SUM, copy, 1000, 1);
        compare(type, MPI_SUM, MPI_COMM_SELF, 1000, round == 1);
        MPI_Comm_free(&copy);
        compare(type, MPI_MIN, half, 999, 0);
        MPI_Comm_free(&half);
        MPI_Comm_free(&reversed);
    }
}

/* Rank 1 reaches its allreduce only if rank 0 progresses a pending MPI_Isend while waiting in its own. */
static void pending_send(const struct type *type)
{
    static char message[MESSAGE_BYTES];
    if (size < 2)
        return;
    if (rank == 0) {
        MPI_Request request;
        MPI_Isend(message, MESSAGE_BYTES, MPI_CHAR, 1, 3, MPI_COMM_WORLD, &request);
        MPI_Allreduce(input, output, 10, type->type, MPI_SUM, MPI_COMM_WORLD);
        MPI_Wait(&request, MPI_STATUS_IGNORE);
    } else {
        if (rank == 1)
            MPI_Recv(message, MESSAGE_BYTES, MPI_CHAR, 0, 3, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
        MPI_Allreduce(input, output, 10, type->type, MPI_SUM, MPI_COMM_WORLD);
    }
    calls++;
}

/* Unaligned buffers, with a different offset on each rank. Some ranks are aligned. */
static void unaligned_buffers(const struct type *type)
{
    for (int offset = 0; offset < 9; offset++) {
        const size_t in = (size_t)(offset * (rank + 1)) % 9, out = (size_t)(offset + rank) % 9,
                     bytes = 2000 * type->bytes;
        fill(expected, type, 2000);
        memcpy(input + in, expected, bytes);
        MPI_Allreduce(input + in, output + out, 2000, type->type, MPI_SUM, MPI_COMM_WORLD);
        PMPI_Allreduce(MPI_IN_PLACE, expected, 2000, type->type, MPI_SUM, MPI_COMM_WORLD);
        MPI_Allreduce(MPI_IN_PLACE, input + in, 2000, type->type, MPI_SUM, MPI_COMM_WORLD);
        calls += 2;
        if (memcmp(output + out, expected, bytes) != 0 || memcmp(input + in, expected, bytes) != 0) {
            printf("WRONG: rank %d: %s, buffers at %zu and %zu\n", rank, type->name, in, out);
            wrong++;
        }
    }
}

static int error_class(int code)
{
    int class = 0;
    MPI_Error_class(code, &class);
    return class;
}

static void compare_errors(const void *in, void *out, MPI_Datatype type, MPI_Op op, MPI_Comm comm)
{
    const int theirs = error_class(PMPI_Allreduce(in, out, 1, type, op, comm));
    const int ours = error_class(MPI_Allreduce(in, out, 1, type, op, comm));
    calls += ours == MPI_SUCCESS;
    if (ours != theirs) {
        printf("WRONG: rank %d: error class %d, expected %d\n", rank, ours, theirs);
        wrong++;
    }
}

static void errors(void)
{
    int one = 1, result = 0;
    MPI_Comm_set_errhandler(MPI_COMM_WORLD, MPI_ERRORS_RETURN);
    compare_errors(&one, MPI_IN_PLACE, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    compare_errors(&one, &one, MPI_INT, MPI_MAX, MPI_COMM_WORLD); /* MPICH rejects aliased buffers */
    compare_errors(&one, &result, MPI_INT, MPI_OP_NULL, MPI_COMM_WORLD);
    compare_errors(&one, &result, MPI_DOUBLE, MPI_BAND, MPI_COMM_WORLD);
    compare_errors(&one, &result, MPI_INT, MPI_SUM, MPI_COMM_NULL);
#ifdef MPICH_VERSION /* Open MPI crashes */
    compare_errors(NULL, &result, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    compare_errors(&one, NULL, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    MPI_Comm copy, freed;
    MPI_Comm_dup(MPI_COMM_WORLD, &copy);
    freed = copy;
    compare_errors(&one, &result, MPI_INT, MPI_SUM, copy);
    MPI_Comm_free(&copy);
    compare_errors(&one, &result, MPI_INT, MPI_SUM, freed);
#endif
    MPI_Comm_set_errhandler(MPI_COMM_WORLD, MPI_ERRORS_ARE_FATAL);
}

static unsigned draw(unsigned *state)
{
    *state = *state * 1103515245 + 12345;
    return *state >> 16;
}

static void free_one(MPI_Comm *comm)
{
    if (*comm != MPI_COMM_NULL)
        MPI_Comm_free(comm);
}

/* Create communicators with random members. Each rank frees them at different times. */
static void any_order(const struct type *type)
{
    enum { KEPT = 8 };
    MPI_Comm comm[KEPT];
    unsigned common = 7, own = (unsigned)rank + 1;
    for (int k = 0; k < KEPT; k++)
        comm[k] = MPI_COMM_NULL;
    for (int round = 0; round < 150; round++) {
        MPI_Comm *new = &comm[round % KEPT];
        int color = 0;
        for (int r = 0; r < size; r++) {
            const int drawn = (int)(draw(&common) % 3);
            color = r == rank ? drawn : color;
        }
        free_one(new);
        MPI_Comm_split(MPI_COMM_WORLD, color == 2 ? MPI_UNDEFINED : color, 0, new);
        if (*new != MPI_COMM_NULL)
            compare(type, MPI_SUM, *new, 10 + round, round % 2);
        free_one(&comm[draw(&own) % KEPT]);
    }
    for (int k = 0; k < KEPT; k++)
        free_one(&comm[(k + rank) % KEPT]);
}

/* Deadlocks if MPI_Comm_free synchronises: rank 0 frees before a broadcast, the others after it. */
static void one_early(const struct type *type)
{
    int message = 0;
    MPI_Comm copy;
    MPI_Comm_dup(MPI_COMM_WORLD, &copy);
    compare(type, MPI_SUM, copy, 5, 0);
    if (rank == 0)
        MPI_Comm_free(&copy);
    MPI_Bcast(&message, 1, MPI_INT, 0, MPI_COMM_WORLD);
    if (rank != 0)
        MPI_Comm_free(&copy);
}

static void many_communicators(const struct type *type)
{
    enum { MANY = 300, OURS_MOST = 255 };
    static MPI_Comm comm[MANY];
    for (int i = 0; i < MANY; i++) {
        MPI_Comm_dup(MPI_COMM_WORLD, &comm[i]);
        compare(type, MPI_SUM, comm[i], 10, 0);
    }
    other += size > 1 ? MANY - OURS_MOST : 0;
    for (int i = 0; i < MANY; i++)
        MPI_Comm_free(&comm[i]);
}

static void one_of_chars(void)
{
    char one = 1, sum = 0;
    MPI_Allreduce(&one, &sum, 1, MPI_CHAR, MPI_SUM, MPI_COMM_WORLD);
    if (sum != size)
        printf("WRONG: rank %d: char\n", rank);
    if (rank == 0)
        fputs("the call has returned\n", stderr);
}

int main(int argc, char **argv)
{
    const char *how = argc > 1 ? argv[1] : "";
    int provided;
    if (strcmp(how, "threads") == 0)
        MPI_Init_thread(&argc, &argv, MPI_THREAD_MULTIPLE, &provided);
    else
        MPI_Init(&argc, &argv);
    const struct type types[] = {{"float", MPI_FLOAT, 4},        {"double", MPI_DOUBLE, 8},   {"int", MPI_INT, 4},
                                 {"int32_t", MPI_INT32_T, 4},    {"int64_t", MPI_INT64_T, 8}, {"long", MPI_LONG, 8},
                                 {"long long", MPI_LONG_LONG, 8}};
    const MPI_Op operators[] = {MPI_SUM, MPI_MIN, MPI_MAX};
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    input = malloc(LARGE * sizeof(double) + 8);
    output = malloc(LARGE * sizeof(double) + 8);
    expected = malloc(LARGE * sizeof(double) + 8);
    if (input == NULL || output == NULL || expected == NULL)
        return 1;
    if (strcmp(how, "char") == 0)
        one_of_chars();
    if (strcmp(how, "order") == 0)
        any_order(&types[4]);
    if (strcmp(how, "many") == 0)
        many_communicators(&types[1]);
    one_early(&types[2]);
    for (size_t t = 0; t < sizeof types / sizeof *types; t++)
        for (size_t o = 0; o < 3; o++)
            compare(&types[t], operators[o], MPI_COMM_WORLD, 1000 + (int)t, (t + o) % 2 == 0);
    for (int count = 0; count <= 40; count++) /* the second call of each size hits the cache */
        for (int in_place = 0; in_place < 2; in_place++)
            compare(&types[0], MPI_SUM, MPI_COMM_WORLD, count, in_place);
    compare(&types[1], MPI_SUM, MPI_COMM_WORLD, LARGE, 0);
    communicators(&types[4]);
    unsupported_calls();
    pending_send(&types[0]);
    unaligned_buffers(&types[0]);
    unaligned_buffers(&types[6]);
    errors();
    if (strcmp(how, "die") == 0 && rank == size - 1)
        raise(SIGKILL);
    compare(&types[0], MPI_SUM, MPI_COMM_WORLD, 40, 0);

    unsigned long long mine[3] = {calls, other, wrong}, all[3];
    PMPI_Allreduce(mine, all, 3, MPI_UNSIGNED_LONG_LONG, MPI_SUM, MPI_COMM_WORLD);
    if (rank == 0)
        printf("calls %llu other %llu\n", all[0], all[1]);
    free(input);
    free(output);
    free(expected);
    MPI_Finalize();
    return all[2] == 0 ? 0 : 1;
}

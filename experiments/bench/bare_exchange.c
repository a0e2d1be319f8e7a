/* bare_exchange.c - bench_bare_exchange: the time in which two processes swap a vector without any library.
 *
 *   bench_bare_exchange shm|tcp BYTES[,BYTES...] CALLS WARMUP
 *
 * In an allreduce of two workers, each must send and receive as many bytes as the vector has. This program does only
 * that. It adds nothing up, sends no headers, and spins while it waits. Its time is a baseline and not a lower bound,
 * because a library can move a large vector faster.
 *
 *   shm   Each process copies its vector into shared cache lines and sets a flag, then copies the other's vector out.
 *         This suits only small vectors, so sizes end at 8192 bytes.
 *   tcp   The processes use one nonblocking connection on 127.0.0.1.
 *
 * The loop is that of chorale bench: processes are bound, the input is written before each call, and each call is
 * timed. The time is the mean over calls and processes. It prints one CSV row per size.
 * Exits with 1 if a step fails, takes 30 s or delivers wrong bytes, and with 2 for wrong usage. */
#define _GNU_SOURCE /* sched_setaffinity, MAP_ANONYMOUS */
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { LINE = 64, SHM_MOST = 8192, CELLS = 8, SIZES_MOST = 64, SPINS = 1 << 14, DEADLINE_S = 30 };
constexpr size_t TCP_PIECE = (size_t)1 << 20;

/* A short vector shares its cache line with the flag. */
struct cell {
    alignas(2 * LINE) atomic_ulong call;
    unsigned char data[SHM_MOST];
};

struct side {
    struct cell (*cell)[CELLS]; /* indexed by the sender's rank */
    int rank, socket;           /* socket < 0 selects shared memory */
    unsigned long calls;
};

static void need(bool fine, const char *step)
{
    if (fine)
        return;
    fprintf(stderr, "bench_bare_exchange: cannot %s: %s\n", step, strerror(errno));
    exit(1);
}

static double seconds(void)
{
    struct timespec now = {};
    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Call this after each poll that found nothing. `since` starts at 0. */
static void keep_waiting(unsigned polls, double *since)
{
    if (polls % SPINS != 0)
        return;
    *since = *since > 0 ? *since : seconds();
    errno = ETIMEDOUT;
    need(seconds() - *since < DEADLINE_S, "hear from the other process");
    (void)sched_yield(); /* The other process may need this core. */
}

static void swap_lines(struct side *side, const void *input, void *output, size_t bytes)
{
    const unsigned long call = ++side->calls;
    struct cell *mine = &side->cell[side->rank][call % CELLS], *theirs = &side->cell[1 - side->rank][call % CELLS];
    double since = 0;
    memcpy(mine->data, input, bytes);
    atomic_store_explicit(&mine->call, call, memory_order_release);
    for (unsigned polls = 1; atomic_load_explicit(&theirs->call, memory_order_acquire) != call; polls++)
        keep_waiting(polls, &since);
    memcpy(output, theirs->data, bytes);
}

static size_t moved_by(ssize_t result)
{
    errno = result == 0 ? ECONNRESET : errno;
    need(result > 0 || errno == EAGAIN, "use the connection");
    return result > 0 ? (size_t)result : 0;
}

static size_t piece_of(size_t left)
{
    return left < TCP_PIECE ? left : TCP_PIECE;
}

/* A process sends at most one piece more than it has received, which keeps the socket's buffers in the cache. */
static void swap_stream(const struct side *side, const unsigned char *input, unsigned char *output, size_t bytes)
{
    double since = 0;
    unsigned polls = 0;
    for (size_t sent = 0, received = 0; sent < bytes || received < bytes;) {
        const size_t before = sent + received;
        if (sent < bytes && sent <= received + TCP_PIECE / 2)
            sent += moved_by(send(side->socket, input + sent, piece_of(bytes - sent), MSG_DONTWAIT | MSG_NOSIGNAL));
        if (received < bytes)
            received += moved_by(recv(side->socket, output + received, piece_of(bytes - received), MSG_DONTWAIT));
        if (sent + received == before)
            keep_waiting(++polls, &since);
        else
            since = 0;
    }
}

static void swap(struct side *side, const void *input, void *output, size_t bytes)
{
    if (side->socket < 0)
        swap_lines(side, input, output, bytes);
    else
        swap_stream(side, input, output, bytes);
}

static unsigned char byte_at(int rank, size_t i)
{
    return (unsigned char)((i + (size_t)rank * 100) % 251);
}

static double time_calls(struct side *side, unsigned char *input, unsigned char *output, size_t bytes, long calls)
{
    volatile unsigned char *written = input;
    double total = 0;
    for (long call = 0; call < calls; call++) {
        for (size_t i = 0; i < bytes; i += LINE)
            written[i] = written[i];
        const double begin = seconds();
        swap(side, input, output, bytes);
        total += seconds() - begin;
    }
    return total;
}

/* Returns false if wrong bytes arrived. */
static bool measure(struct side *side, size_t bytes, long calls, long warmup)
{
    struct {
        double seconds, wrong;
    } mine = {0, 0}, theirs = {0, 0};
    unsigned char *input = malloc(bytes), *output = calloc(bytes, 1);
    need(input != nullptr && output != nullptr, "allocate two vectors");
    for (size_t i = 0; i < bytes; i++)
        input[i] = byte_at(side->rank, i);
    (void)time_calls(side, input, output, bytes, warmup);
    swap(side, &mine, &theirs, sizeof mine); /* a barrier */
    mine.seconds = time_calls(side, input, output, bytes, calls) / (double)calls;
    for (size_t i = 0; i < bytes; i++)
        mine.wrong += output[i] != byte_at(1 - side->rank, i);
    swap(side, &mine, &theirs, sizeof mine);
    if (side->rank == 0)
        printf("bare,2,%zu,false,%.7g,%.0f,%ld\n", bytes, (mine.seconds + theirs.seconds) / 2 * 1e6,
               mine.wrong + theirs.wrong, calls);
    free(input);
    free(output);
    return mine.wrong + theirs.wrong == 0;
}

static void connect_pair(int ends[2])
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    const int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    need(listener >= 0 && bind(listener, (struct sockaddr *)&address, length) == 0 && listen(listener, 1) == 0 &&
             getsockname(listener, (struct sockaddr *)&address, &length) == 0,
         "listen on 127.0.0.1");
    ends[0] = socket(AF_INET, SOCK_STREAM, 0);
    need(ends[0] >= 0 && connect(ends[0], (struct sockaddr *)&address, length) == 0, "connect");
    ends[1] = accept(listener, nullptr, nullptr);
    need(ends[1] >= 0, "accept the connection");
    (void)close(listener);
    for (int k = 0; k < 2; k++)
        need(setsockopt(ends[k], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0, "set TCP_NODELAY");
}

/* Bind to the first or the second allowed CPU. With a single CPU, both processes share it. */
static void bind_to_cpu(int rank)
{
    cpu_set_t allowed, one;
    int seen = 0;
    need(sched_getaffinity(0, sizeof allowed, &allowed) == 0, "read the allowed CPUs");
    for (size_t cpu = 0; cpu < CPU_SETSIZE; cpu++) {
        if (!CPU_ISSET(cpu, &allowed) || seen++ != rank)
            continue;
        CPU_ZERO(&one);
        CPU_SET(cpu, &one);
        need(sched_setaffinity(0, sizeof one, &one) == 0, "bind to a CPU");
    }
}

/* Returns how many numbers `text` lists, or 0 if one is malformed or out of range. */
static int read_numbers(const char *text, long least, long most, long *numbers, int capacity)
{
    for (int count = 0; count < capacity;) {
        char *end = nullptr;
        const long number = strtol(text, &end, 10);
        if (end == text || number < least || number > most || (*end != ',' && *end != '\0'))
            break;
        numbers[count++] = number;
        if (*end == '\0')
            return count;
        text = end + 1;
    }
    return 0;
}

int main(int argc, char **argv)
{
    long sizes[SIZES_MOST], calls = 0, warmup = 0;
    const long most = 1L << 30;
    const bool tcp = argc == 5 && strcmp(argv[1], "tcp") == 0, shm = argc == 5 && strcmp(argv[1], "shm") == 0;
    const int count = tcp || shm ? read_numbers(argv[2], 1, tcp ? most : SHM_MOST, sizes, SIZES_MOST) : 0;
    if (count == 0 || read_numbers(argv[3], 1, most, &calls, 1) == 0 ||
        read_numbers(argv[4], 0, most, &warmup, 1) == 0) {
        fputs("usage: bench_bare_exchange shm|tcp BYTES[,BYTES...] CALLS WARMUP (shm: at most 8192 bytes)\n", stderr);
        return 2;
    }
    int ends[2] = {-1, -1}, code = 0;
    void *cells =
        mmap(nullptr, sizeof(struct cell[2][CELLS]), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    need(cells != MAP_FAILED, "map shared memory");
    if (tcp)
        connect_pair(ends);
    const pid_t child = fork();
    need(child >= 0, "start the second process");
    struct side side = {.cell = cells, .rank = child == 0, .socket = ends[child == 0]};
    if (tcp)
        (void)close(ends[child != 0]);
    bind_to_cpu(side.rank);
    if (side.rank == 0)
        puts("system,workers,bytes,in_place,time_us,wrong,calls");
    bool right = true;
    for (int k = 0; k < count; k++)
        right = measure(&side, (size_t)sizes[k], calls, warmup) && right;
    need(child == 0 || waitpid(child, &code, 0) == child, "wait for the second process");
    return right && code == 0 ? 0 : 1;
}

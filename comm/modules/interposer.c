/* interposer.c - replaces MPI_Allreduce through LD_PRELOAD. Built once per MPI; see docs/c-and-mpi.md.
 *
 * All ranks must agree on whether chorale or MPI handles a call. The decision therefore uses only arguments that MPI
 * requires to match. Buffer alignment can differ between ranks, so chorale copies a misaligned buffer instead of using
 * MPI. Invalid calls go to MPI, which returns its own error. A failure inside chorale aborts the job.
 *
 * While a rank waits, it also drives MPI's progress, because a peer might still be blocked in an earlier MPI transfer.
 * As in MPI, waits never time out.
 *
 * MPI_MIN and MPI_MAX always propagate NaN here, whereas MPI's result depends on which rank holds it. */
#include <math.h>
#include <mpi.h>
#include <stdatomic.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <unistd.h>

#include "algos/groups.h"
#include "algos/spec.h"
#include "base/clock.h"
#include "base/file.h"
#include "base/hash.h"
#include "base/memory.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"
#include "comm/collective/comm.h"
#include "comm/machine/idle.h"
#include "comm/plugins/plugins.h"
#include "comm/transport/transport.h"

#define HOOK __attribute__((visibility("default")))
constexpr uint64_t STAGGER_NS = 200000000; /* rank r waits r times this long before it prints a fatal error */
constexpr uint64_t FORWARD_NS = 100000000; /* time for mpiexec to forward the error before MPI_Abort */
constexpr int PRESENCE_YIELDS = 1000;
constexpr int PRESENCE_SLEEP_NS = 50000;
constexpr uint64_t PRESENCE_NS = 10000000000; /* timeout of check_presence() */
constexpr int PRESENCE_TAG = 32767;           /* the largest tag that every MPI supports */

enum {
    CALLS_MOST = 64, /* collectives cached per communicator; the oldest is evicted */
    RANKS_NAMED = 8
};

/* OURS if chorale handles a call, otherwise the reason for passing it to MPI. */
enum route { OURS, TYPE, OPERATOR, REFUSED, INTERCOMM, OUTSIDE, MANY, THREADS, ROUTE_COUNT, UNCOUNTED = ROUTE_COUNT };
static const struct {
    const char *reason, *advice;
} fallbacks[ROUTE_COUNT] = {
    [TYPE] = {"type",
              "chorale reduces float, double and signed integers of 32 and 64 bits (osu_allreduce: -T mpi_float)"},
    [OPERATOR] = {"operator", "chorale supports only MPI_SUM, MPI_MIN and MPI_MAX"},
    [REFUSED] = {"the algorithm does not support this worker count", "`chorale list` shows others"},
    [INTERCOMM] = {"intercommunicator", "chorale supports only intracommunicators"},
    [OUTSIDE] = {"communicator with processes from outside MPI_COMM_WORLD", "chorale cannot connect to them"},
    [MANY] = {"more than 255 communicators at once", "free unused communicators earlier"},
    [THREADS] = {"MPI_THREAD_MULTIPLE", "initialise MPI with MPI_THREAD_SERIALIZED"},
};

struct call {
    struct shape *shape; /* the algorithm's plan for this call; NULL if the call is unsupported */
    struct collective *collective;
    size_t count;
    enum dtype dtype;
    enum reduce_op op;
};

/* State attached to a communicator as an MPI attribute. */
struct group {
    LIST_ENTRY(group) link;
    enum route route;
    struct team *team; /* NULL for a single rank, or if MPI handles this communicator */
    struct layout layout;
    struct call calls[CALLS_MOST];
    struct call *latest;
    size_t made; /* cache entries created so far, including evicted ones */
};

static struct {
    bool open, many_threads;
    bool refuses_aliases; /* this MPI rejects sendbuf == recvbuf */
    int rank, size, keyval;
    MPI_Comm world; /* private duplicate of MPI_COMM_WORLD */
    struct spec spec;
    struct job *job;
    struct comm *comm;
    LIST_HEAD(, group) groups;
    struct group *latest; /* cached lookup for `latest_comm`, or NULL */
    MPI_Comm latest_comm;
    atomic_ullong calls[ROUTE_COUNT];
} ours = {.world = MPI_COMM_NULL, .keyval = MPI_KEYVAL_INVALID};

/* ---- failures ---- */

static enum status check(int code, const char *what)
{
    char words[MPI_MAX_ERROR_STRING] = "";
    int length = 0;
    if (code == MPI_SUCCESS)
        return STATUS_OK;
    PMPI_Error_string(code, words, &length);
    return fail(STATUS_IO, "%s: %s", what, words);
}

/* Print the error and abort. Higher ranks wait longer, so that an error common to all ranks is printed only once. */
[[noreturn]] static void give_up(enum status status)
{
    clock_sleep_ns((uint64_t)ours.rank * STAGGER_NS);
    fprintf(stderr, "chorale: rank %d: %s\n", ours.rank, status_message());
    clock_sleep_ns(FORWARD_NS);
    job_remove_leftovers((long)getpid());
    PMPI_Abort(MPI_COMM_WORLD, status_exit_code(status));
    _exit(status_exit_code(status));
}

static void must(enum status status)
{
    if (status < 0)
        give_up(status);
}

/* ---- opening ---- */

static enum status read_spec(void)
{
    const char *text = environment_variable("CHORALE_ALLREDUCE");
    if (text == nullptr)
        return fail(STATUS_USAGE, "not set: set this variable to an algorithm from `chorale list`");
    TRY(plugins_parse_spec(text, &ours.spec));
    if (ours.spec.kind != SPEC_SCHEDULE || !spec_is_exact(&ours.spec))
        return fail(STATUS_REFUSED,
                    "%s: MPI_Allreduce needs an exact allreduce algorithm, such as ring or rhd; see "
                    "`chorale list`",
                    text);
    return spec_read_files(&ours.spec, file_read_for_spec, nullptr);
}

/* Fail in MPI_Init if the algorithm cannot run on this node layout. */
static enum status check_spec(void)
{
    struct shape *shape = nullptr;
    TRY(spec_shape(&ours.spec, job_layout(ours.job), 0, 1, &shape));
    shape_destroy(shape);
    return STATUS_OK;
}

static enum status gather(void *, const void *mine, size_t bytes, void *all)
{
    if (bytes == 0)
        return check(PMPI_Barrier(ours.world), "MPI_Barrier");
    return check(PMPI_Allgather(mine, (int)bytes, MPI_BYTE, all, (int)bytes, MPI_BYTE, ours.world), "MPI_Allgather");
}

/* Check that all ranks use the same algorithm. If any rank uses MPI_THREAD_MULTIPLE, all ranks fall back to MPI. */
static enum status compare(bool many_threads)
{
    enum status status = STATUS_OK;
    struct text text = {};
    uint64_t mine[2] = {0, many_threads}, *all = nullptr;
    spec_identity(&ours.spec, &text);
    TRY_TO(done, text_check(&text));
    TRY_TO(done, NEW(all, 2 * (size_t)ours.size));
    mine[0] = hash_bytes(HASH_START, text_string(&text), text.length);
    TRY_TO(done, job_allgather(ours.job, mine, sizeof mine, all));
    for (int r = 0; r < ours.size; r++) {
        ours.many_threads = ours.many_threads || all[2 * r + 1] != 0;
        if (all[2 * r] != mine[0])
            TRY_TO(done,
                   fail(STATUS_USAGE, "rank %d uses an algorithm other than %s: export the same value to all ranks", r,
                        text_string(&text)));
    }
done:
    free(all);
    text_release(&text);
    return status;
}

/* Append the ranks whose requests are incomplete, as in "rank 1, 2 and 5 others". */
static enum status name_missing(MPI_Request *requests, int first, int count, struct text *names)
{
    int missing = 0;
    text_add(names, "rank ");
    for (int i = 0; i < count; i++) {
        int here = 0;
        TRY(check(PMPI_Test(&requests[i], &here, MPI_STATUS_IGNORE), "MPI_Test"));
        if (!here && missing++ < RANKS_NAMED)
            text_addf(names, "%s%d", missing > 1 ? ", " : "", first + i);
    }
    if (missing > RANKS_NAMED)
        text_addf(names, " and %d others", missing - RANKS_NAMED);
    return text_check(names);
}

/* Receive an empty message from `count` consecutive ranks, starting at `first`. Fails on timeout. */
static enum status await_presence(int first, int count)
{
    enum status status = STATUS_OK;
    MPI_Request *requests = nullptr;
    struct text names = {};
    int heard = 0;
    unsigned idle = 0;
    TRY(NEW(requests, (size_t)count));
    for (int i = 0; i < count; i++)
        TRY_TO(done, check(PMPI_Irecv(nullptr, 0, MPI_BYTE, first + i, PRESENCE_TAG, MPI_COMM_WORLD, &requests[i]),
                           "MPI_Irecv"));
    for (uint64_t end = clock_ns() + PRESENCE_NS; heard < count && clock_ns() < end;) {
        int here = 0;
        TRY_TO(done, check(PMPI_Test(&requests[heard], &here, MPI_STATUS_IGNORE), "MPI_Test"));
        heard += here;
        idle = here ? 0 : idle + 1;
        if (here)
            end = clock_ns() + PRESENCE_NS;
        else if (idle_pause(&(struct idle_limits){.yields = PRESENCE_YIELDS, .crowded = true}, idle) > 0)
            clock_sleep_ns(PRESENCE_SLEEP_NS);
    }
    if (heard < count) {
        TRY_TO(done, name_missing(requests, first, count, &names));
        status =
            fail(STATUS_USAGE,
                 "some ranks were started without libchorale-mpi.so: %s; set LD_PRELOAD for all ranks, to a path that "
                 "exists on every host",
                 text_string(&names));
    }
done:
    text_release(&names);
    free(requests);
    return status;
}

static enum status send_presence(int rank)
{
    MPI_Request request = MPI_REQUEST_NULL;
    TRY(check(PMPI_Isend(nullptr, 0, MPI_BYTE, rank, PRESENCE_TAG, MPI_COMM_WORLD, &request), "MPI_Isend"));
    return check(PMPI_Request_free(&request), "MPI_Request_free");
}

static enum status send_presence_to_all(void)
{
    for (int rank = 1; rank < ours.size; rank++)
        TRY(send_presence(rank));
    return STATUS_OK;
}

/* Check that every rank has loaded this library, since our collectives would otherwise hang. Rank 0 exchanges a message
 * with every rank. Once all have answered, it sends a second message that lets them continue. */
static enum status check_presence(void)
{
    if (ours.rank > 0) {
        TRY(send_presence(0));
        TRY(await_presence(0, 1));
        return check(PMPI_Recv(nullptr, 0, MPI_BYTE, 0, PRESENCE_TAG, MPI_COMM_WORLD, MPI_STATUS_IGNORE), "MPI_Recv");
    }
    TRY(send_presence_to_all());
    TRY(await_presence(1, ours.size - 1));
    return send_presence_to_all();
}

static enum status drive_mpi(void *)
{
    int flag = 0;
    return check(PMPI_Iprobe(MPI_ANY_SOURCE, MPI_ANY_TAG, ours.world, &flag, MPI_STATUS_IGNORE), "MPI_Iprobe");
}

static enum status open_comm(void)
{
    struct transport *transport = nullptr;
    const char *name = environment_variable("CHORALE_TRANSPORT");
    const struct fabric_request fabric = {.job = ours.job, .name = name != nullptr ? name : "auto"};
    enum status status = fabric_open(&fabric, &transport);
    if (status < 0)
        return fail_context(status, "CHORALE_TRANSPORT");
    const struct comm_request request = {
        .transport = transport, .job = ours.job, .deadline = INFINITY, .drive = drive_mpi};
    return comm_open(&request, &ours.comm);
}

static void group_destroy(struct group *group)
{
    if (ours.latest == group)
        ours.latest = nullptr;
    LIST_REMOVE(group, link);
    for (size_t i = 0; i < CALLS_MOST; i++) {
        collective_destroy(group->calls[i].collective);
        shape_destroy(group->calls[i].shape);
    }
    team_destroy(group->team);
    layout_release(&group->layout);
    free(group);
}

/* MPI calls this when a communicator is freed. No barrier is needed: finished collectives leave no messages in flight,
 * and chorale never reuses a communicator id that a member still holds. */
static int forget(MPI_Comm, int, void *value, void *)
{
    if (ours.open) /* after MPI_Finalize, the group is already freed */
        group_destroy(value);
    return MPI_SUCCESS;
}

static enum status open_all(bool many_threads)
{
    TRY(check(PMPI_Comm_rank(MPI_COMM_WORLD, &ours.rank), "MPI_Comm_rank"));
    TRY(check(PMPI_Comm_size(MPI_COMM_WORLD, &ours.size), "MPI_Comm_size"));
    enum status status = read_spec();
    if (status < 0)
        return fail_context(status, "CHORALE_ALLREDUCE");
    TRY(check_presence());
    TRY(check(PMPI_Comm_dup(MPI_COMM_WORLD, &ours.world), "MPI_Comm_dup"));
    TRY(check(PMPI_Comm_set_errhandler(ours.world, MPI_ERRORS_RETURN), "MPI_Comm_set_errhandler"));
    /* Test whether this MPI rejects sendbuf == recvbuf. All ranks must take part, in case MPI accepts the call. */
    int one = 1;
    ours.refuses_aliases = PMPI_Allreduce(&one, &one, 1, MPI_INT, MPI_MAX, ours.world) != MPI_SUCCESS;
    TRY(check(PMPI_Comm_create_keyval(MPI_COMM_NULL_COPY_FN, forget, &ours.keyval, nullptr), "MPI_Comm_create_keyval"));
    TRY(job_adopt(&(struct job_manager){.rank = ours.rank, .size = ours.size, .allgather = gather}, nullptr,
                  &ours.job));
    status = compare(many_threads);
    if (status >= 0)
        status = check_spec();
    if (status < 0)
        return fail_context(status, "CHORALE_ALLREDUCE");
    if (ours.size > 1)
        TRY(open_comm());
    ours.open = true;
    return STATUS_OK;
}

/* ---- communicators ---- */

/* Translate the communicator's ranks to world ranks. Sets *outside if a member is not in MPI_COMM_WORLD. */
static enum status find_members(MPI_Comm comm, int *ranks, int *indices, int size, bool *outside)
{
    MPI_Group all = MPI_GROUP_NULL, members = MPI_GROUP_NULL;
    TRY(check(PMPI_Comm_group(ours.world, &all), "MPI_Comm_group"));
    TRY(check(PMPI_Comm_group(comm, &members), "MPI_Comm_group"));
    for (int i = 0; i < size; i++)
        indices[i] = i;
    TRY(check(PMPI_Group_translate_ranks(members, size, indices, all, ranks), "MPI_Group_translate_ranks"));
    for (int i = 0; i < size; i++)
        *outside = *outside || ranks[i] == MPI_UNDEFINED;
    TRY(check(PMPI_Group_free(&members), "MPI_Group_free"));
    return check(PMPI_Group_free(&all), "MPI_Group_free");
}

static enum status make_team(MPI_Comm comm, int size, struct group *group)
{
    enum status status = STATUS_OK;
    int *ranks = nullptr;
    bool outside = false;
    TRY(NEW(ranks, 2 * (size_t)size));
    TRY_TO(done, find_members(comm, ranks, ranks + size, size, &outside));
    if (outside) {
        group->route = OUTSIDE;
    } else {
        TRY_TO(done, layout_of_members(job_layout(ours.job), ranks, size, &group->layout));
        status = team_create(ours.comm, ranks, size, &group->team);
        if (status == STATUS_REFUSED) { /* too many communicators: all members fall back to MPI together */
            group->route = MANY;
            status = STATUS_OK;
        }
    }
done:
    free(ranks);
    return status;
}

static enum status make_group(MPI_Comm comm, struct group **out)
{
    enum status status = STATUS_OK;
    int between = 0, size = 0;
    struct group *group = nullptr;
    TRY(NEW(group, 1));
    LIST_INSERT_HEAD(&ours.groups, group, link);
    TRY_TO(done, check(PMPI_Comm_test_inter(comm, &between), "MPI_Comm_test_inter"));
    TRY_TO(done, check(PMPI_Comm_size(comm, &size), "MPI_Comm_size"));
    if (between)
        group->route = INTERCOMM;
    else if (size > 1)
        TRY_TO(done, make_team(comm, size, group));
    TRY_TO(done, check(PMPI_Comm_set_attr(comm, ours.keyval, group), "MPI_Comm_set_attr"));
    *out = group;
done:
    if (status < 0)
        group_destroy(group);
    return status;
}

/* *group is NULL if the communicator is invalid. */
static enum status find_group(MPI_Comm comm, struct group **group)
{
    int found = 0;
    if (ours.latest != nullptr && ours.latest_comm == comm) {
        *group = ours.latest;
        return STATUS_OK;
    }
    if (PMPI_Comm_get_attr(comm, ours.keyval, (void *)group, &found) != MPI_SUCCESS) {
        *group = nullptr;
        return STATUS_OK;
    }
    if (!found)
        TRY(make_group(comm, group));
    ours.latest = *group;
    ours.latest_comm = comm;
    return STATUS_OK;
}

/* ---- calls ---- */

static_assert(sizeof(int) == 4 && sizeof(long) == 8 && sizeof(long long) == 8, "find_dtype() assumes LP64");

static bool find_dtype(MPI_Datatype type, enum dtype *dtype)
{
    const struct {
        MPI_Datatype type;
        enum dtype dtype;
    } known[] = {{MPI_FLOAT, DTYPE_F32},   {MPI_DOUBLE, DTYPE_F64}, {MPI_INT, DTYPE_I32},      {MPI_INT32_T, DTYPE_I32},
                 {MPI_INT64_T, DTYPE_I64}, {MPI_LONG, DTYPE_I64},   {MPI_LONG_LONG, DTYPE_I64}};
    for (size_t i = 0; i < countof(known); i++) {
        if (known[i].type == type) {
            *dtype = known[i].dtype;
            return true;
        }
    }
    return false;
}

static bool find_operator(MPI_Op op, enum reduce_op *reduce_op)
{
    if (op == MPI_SUM)
        *reduce_op = REDUCE_SUM;
    else if (op == MPI_MIN)
        *reduce_op = REDUCE_MIN;
    else if (op == MPI_MAX)
        *reduce_op = REDUCE_MAX;
    else
        return false;
    return true;
}

/* Create the collective for a call. For an unsupported call, leave call->shape NULL, so that MPI handles the call. */
static enum status make_call(const struct group *group, struct call *call)
{
    struct text name = {};
    const struct shape_request wanted = {.layout = &group->layout,
                                         .count = call->count,
                                         .element_bytes = dtype_size(call->dtype),
                                         .no_shared_memory = comm_lacks_shared_memory(ours.comm)};
    enum status status = spec_shape_for(&ours.spec, &wanted, &call->shape);
    if (status == STATUS_REFUSED) {
        call->shape = nullptr;
        return STATUS_OK;
    }
    TRY(status);
    spec_call_name(&ours.spec, call->shape, &name);
    const struct collective_request request = {.team = group->team,
                                               .shape = call->shape,
                                               .name = text_string(&name),
                                               .count = call->count,
                                               .dtype = call->dtype,
                                               .op = call->op};
    status = text_check(&name);
    if (status >= 0)
        status = collective_create(&request, &call->collective);
    text_release(&name);
    return status;
}

static bool is_same(const struct call *a, const struct call *b)
{
    return a->count == b->count && a->dtype == b->dtype && a->op == b->op;
}

static enum status find_call(struct group *group, const struct call *wanted, struct call **call)
{
    const size_t kept = group->made < CALLS_MOST ? group->made : CALLS_MOST;
    *call = group->latest;
    if (*call != nullptr && is_same(*call, wanted))
        return STATUS_OK;
    for (size_t i = 0; i < kept; i++) {
        if (is_same(&group->calls[i], wanted)) {
            *call = group->latest = &group->calls[i];
            return STATUS_OK;
        }
    }
    *call = group->latest = &group->calls[group->made % CALLS_MOST];
    collective_destroy((*call)->collective);
    shape_destroy((*call)->shape);
    **call = *wanted;
    TRY(make_call(group, *call));
    group->made++;
    return STATUS_OK;
}

static enum status exchange(struct call *call, const void *input, void *output)
{
    TRY(collective_start(call->collective, input, output));
    return collective_wait(call->collective);
}

/* True if our kernels can use the buffers without a copy. They must be aligned, and either identical or disjoint. */
static bool is_usable(const void *input, const void *output, size_t bytes, size_t size)
{
    const uintptr_t in = (uintptr_t)input, out = (uintptr_t)output;
    return in % size == 0 && out % size == 0 && (in == out || in >= out + bytes || out >= in + bytes);
}

static enum status exchange_copy(struct call *call, const void *input, void *output, size_t bytes)
{
    void *copy = malloc(bytes);
    if (copy == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory: %zu bytes for a copy of the vector", bytes);
    memcpy(copy, input, bytes);
    const enum status status = exchange(call, copy, copy);
    memcpy(output, copy, bytes);
    free(copy);
    return status;
}

static enum status run(struct group *group, const void *input, void *output, const struct call *wanted,
                       enum route *route)
{
    struct call *call = nullptr;
    const size_t size = dtype_size(wanted->dtype), bytes = wanted->count * size;
    if (group->team == nullptr) {
        memmove(output, input, bytes);
        return STATUS_OK;
    }
    TRY(find_call(group, wanted, &call));
    if (call->shape == nullptr) {
        *route = REFUSED;
        return STATUS_OK;
    }
    return is_usable(input, output, bytes, size) ? exchange(call, input, output)
                                                 : exchange_copy(call, input, output, bytes);
}

/* True if the buffers are invalid. Such a call is passed to MPI, which returns its usual error. */
static bool is_refused(const void *input, const void *output)
{
    return input == nullptr || output == nullptr || output == MPI_IN_PLACE || (input == output && ours.refuses_aliases);
}

/* Run the allreduce and return OURS, or return the reason why MPI must run it. */
static enum route try_allreduce(const void *input, void *output, long long count, MPI_Datatype type, MPI_Op op,
                                MPI_Comm comm)
{
    struct group *group = nullptr;
    struct call wanted = {.count = (size_t)count};
    enum route route = OURS;
    if (!ours.open || count <= 0 || comm == MPI_COMM_NULL)
        return UNCOUNTED;
    if (ours.many_threads)
        return THREADS;
    if (!find_dtype(type, &wanted.dtype))
        return TYPE;
    if (!find_operator(op, &wanted.op))
        return OPERATOR;
    if (is_refused(input, output))
        return UNCOUNTED;
    must(find_group(comm, &group));
    if (group == nullptr)
        return UNCOUNTED;
    if (group->route != OURS)
        return group->route;
    const enum status status = run(group, input == MPI_IN_PLACE ? output : input, output, &wanted, &route);
    if (status < 0)
        give_up(fail_context(status, "MPI_Allreduce"));
    if (route == OURS)
        atomic_fetch_add_explicit(&ours.calls[OURS], 1, memory_order_relaxed);
    return route;
}

/* Warn at once that a call fell back to MPI. Otherwise a user could mistake MPI's benchmark results for chorale's. */
static void warn_fallback(enum route route, MPI_Datatype type)
{
    char name[MPI_MAX_OBJECT_NAME] = "";
    int length = 0;
    if (route == TYPE && PMPI_Type_get_name(type, name, &length) != MPI_SUCCESS)
        name[0] = '\0';
    fprintf(stderr, "chorale: calls of MPI_Allreduce are left to MPI: %s%s%s: %s\n", fallbacks[route].reason,
            name[0] != '\0' ? " " : "", name, fallbacks[route].advice);
}

/* Count a call that MPI handled. Returns `code` unchanged. */
static int count_fallback(int code, enum route route, MPI_Datatype type)
{
    if (route == UNCOUNTED || code != MPI_SUCCESS)
        return code;
    if (atomic_fetch_add(&ours.calls[route], 1) == 0 && ours.rank == 0)
        warn_fallback(route, type);
    return code;
}

/* ---- closing ---- */

static enum status print_counts(void)
{
    unsigned long long mine[ROUTE_COUNT], all[ROUTE_COUNT] = {}, others = 0;
    struct text line = {};
    for (int w = 0; w < ROUTE_COUNT; w++)
        mine[w] = atomic_load(&ours.calls[w]);
    TRY(check(PMPI_Reduce(mine, all, ROUTE_COUNT, MPI_UNSIGNED_LONG_LONG, MPI_SUM, 0, ours.world), "MPI_Reduce"));
    if (ours.rank != 0)
        return STATUS_OK;
    for (int w = OURS + 1; w < ROUTE_COUNT; w++)
        others += all[w];
    text_addf(&line, "chorale: MPI_Allreduce on %d workers, total calls: %llu by ", ours.size, all[OURS]);
    spec_canonical(&ours.spec, &line);
    text_addf(&line, " over %s, %llu by MPI itself", ours.comm != nullptr ? comm_transport(ours.comm) : "nothing",
              others);
    const char *between = " (";
    for (int w = OURS + 1; w < ROUTE_COUNT; w++) {
        if (all[w] == 0)
            continue;
        text_addf(&line, "%s%llu: %s", between, all[w], fallbacks[w].reason);
        between = ", ";
    }
    text_add(&line, others > 0 ? ")\n" : "\n");
    enum status status = text_check(&line);
    if (status >= 0)
        fputs(text_string(&line), stderr);
    text_release(&line);
    return status;
}

static enum status close_all(void)
{
    TRY(print_counts());
    TRY(job_barrier(ours.job)); /* all transfers must finish before any endpoint closes */
    for (struct group *group = LIST_FIRST(&ours.groups), *next; group != nullptr; group = next) {
        next = LIST_NEXT(group, link);
        group_destroy(group);
    }
    ours.open = false;
    comm_close(ours.comm);
    job_destroy(ours.job);
    spec_release(&ours.spec);
    TRY(check(PMPI_Comm_free_keyval(&ours.keyval), "MPI_Comm_free_keyval"));
    return check(PMPI_Comm_free(&ours.world), "MPI_Comm_free");
}

/* ---- MPI entry points ---- */

HOOK int MPI_Init(int *argc, char ***argv)
{
    fabric_set_environment(); /* must come first, because PMPI_Init() might initialise libfabric */
    const int code = PMPI_Init(argc, argv);
    if (code == MPI_SUCCESS)
        must(open_all(false));
    return code;
}

HOOK int MPI_Init_thread(int *argc, char ***argv, int required, int *provided)
{
    fabric_set_environment();
    const int code = PMPI_Init_thread(argc, argv, required, provided);
    if (code == MPI_SUCCESS)
        must(open_all(required == MPI_THREAD_MULTIPLE && *provided == MPI_THREAD_MULTIPLE));
    return code;
}

HOOK int MPI_Finalize(void)
{
    if (ours.open)
        must(close_all());
    return PMPI_Finalize();
}

HOOK int MPI_Allreduce(const void *input, void *output, int count, MPI_Datatype type, MPI_Op op, MPI_Comm comm)
{
    const enum route route = try_allreduce(input, output, count, type, op, comm);
    return route == OURS ? MPI_SUCCESS
                         : count_fallback(PMPI_Allreduce(input, output, count, type, op, comm), route, type);
}

#if MPI_VERSION >= 4
HOOK int MPI_Allreduce_c(const void *input, void *output, MPI_Count count, MPI_Datatype type, MPI_Op op, MPI_Comm comm)
{
    const enum route route = try_allreduce(input, output, count, type, op, comm);
    return route == OURS ? MPI_SUCCESS
                         : count_fallback(PMPI_Allreduce_c(input, output, count, type, op, comm), route, type);
}
#endif

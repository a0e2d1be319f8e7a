/* transport.h - the interface for tagged point-to-point messages. fabric.c implements it on libfabric.
 *
 * A transport is not thread-safe. Only wait() blocks. A posted receive matches by peer and by the tag bits outside
 * its `ignore` mask. Messages with the same peer and tag arrive in order, unless they use several connections. Post
 * receives early, because providers buffer only a limited number of unexpected messages.
 *
 * A message must not be longer than the receive buffer. A longer message causes STATUS_FORMAT, a hang or the loss of
 * the connection.
 *
 * Messages from processes outside the job are dropped (fabric/fabric_tags.c). */
#ifndef CHORALE_COMM_TRANSPORT_H
#define CHORALE_COMM_TRANSPORT_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "algos/plan/connections.h"
#include "base/status.h"
#include "base/text.h"
#include "comm/control/rank_names.h"

constexpr int TRANSPORT_ANY = -1;      /* receive from any peer */
constexpr int TRANSPORT_TAG_BITS = 48; /* the width of tags and masks; Slingshot's provider has no more */
constexpr int TRANSPORT_CURE_MOST = 160;
/* The space in /dev/shm that the shm provider needs per worker, with a margin. */
constexpr uint64_t TRANSPORT_SHM_BYTES = (uint64_t)18 << 20;

/* A pending send or receive. The caller owns this struct and must not move it until progress() returns it as done. */
struct transfer {
    void *provider[8];  /* libfabric's fi_context2; must be first */
    void *context;      /* free for the caller's use */
    size_t bytes;       /* set when done: bytes moved */
    enum status status; /* set when done: STATUS_OK, PEER_LOST, INTERRUPTED (cancelled), ... */
    /* Set by the caller: a send may take any of this many connections to its peer; 0 counts as 1. With more than one,
     * it can overtake other messages, and its receive must accept TRANSPORT_ANY. */
    unsigned connections;
    unsigned *backlog; /* private to the transport */
};

struct transport;

struct transport_ops {
    /* Call close() only after a barrier, because it abandons pending transfers. Accepts NULL. */
    void (*close)(struct transport *transport);
    /* Post a send or receive. On STATUS_AGAIN, call progress() and retry. Use a timeout, because a dead peer causes
     * STATUS_AGAIN forever. progress() reports the completion of every transfer, however small. */
    enum status (*send)(struct transport *transport, int peer, uint64_t tag, const void *data, size_t bytes,
                        struct transfer *transfer);
    enum status (*receive)(struct transport *transport, int peer, uint64_t tag, uint64_t ignore, void *data,
                           size_t bytes, struct transfer *transfer);
    /* Make progress and return up to `limit` completed transfers. */
    enum status (*progress)(struct transport *transport, struct transfer **done, size_t limit, size_t *count);
    /* Wait at most `ns` for activity. `idle` counts the preceding empty polls, so that the transport can yield first
     * and sleep later (comm/machine/idle.h). Never spins if there are more workers than cores. */
    void (*wait)(struct transport *transport, uint64_t ns, unsigned idle);
    /* Cancel a receive. progress() reports it with STATUS_INTERRUPTED, unless it completes first. */
    void (*cancel)(struct transport *transport, struct transfer *transfer);
    /* After a failure: stop adapters from reading or writing the buffers of pending transfers. Later sends and
     * receives may fail. NULL if the transport has nothing to stop. */
    void (*revoke)(struct transport *transport);
    /* Append provider, version and interface. Result files include this text. */
    void (*describe)(const struct transport *transport, struct text *text);
};

struct node;
struct peers;
struct sockets;

struct transport {
    const struct transport_ops *ops;
    const char *name;    /* "shm", "tcp", "shm+tcp", ... */
    const char *network; /* the name to report if shared memory is not used; may be NULL */
    struct node *node;   /* shared memory for peers on this node, owned by the transport; may be NULL */
    bool mixed;          /* the job uses both shared memory and the network; equal on all workers */
    struct peers *peers; /* NULL unless the other workers are emulated (comm/peers/peers.h) */
    /* The next four texts are NULL if they do not apply. All but `adapter` are equal on all workers. */
    const char *provider;    /* libfabric's name, such as "verbs;ofi_rxm" */
    const char *adapter;     /* this worker's RDMA adapter, or its network interface */
    const char *adapters;    /* those of all workers, such as "mlx5_0+mlx5_1" */
    const char *passed_over; /* better providers that were found but not taken, with the reasons */
    bool uses_rdma;          /* the provider uses adapters, and not sockets or shared memory */
    /* An active adapter failed or is out of libfabric's reach, so the job uses fewer or slower ones, or sockets. The
     * user's own choice does not count. `passed_over` has the cause. Equal on all workers, as is `cure`. */
    bool fell_back;
    const char *cure; /* how to avoid that, in at most TRANSPORT_CURE_MOST characters; may be NULL */
    struct rank_names names;
    int rank, size;
    size_t eager_limit;     /* largest message to send without a rendezvous, in bytes including our header */
    size_t segment;         /* preferred size in bytes of the pieces of a long message; 0 = no preference */
    unsigned window, ahead; /* preferred number of pending receives per peer, and of sends per connection; 0 = any */
    unsigned connections;   /* the most that sends to one peer can use, equal on all workers; 0 counts as 1 */
    const struct sockets *sockets; /* see sockets.h; NULL unless the provider uses TCP */
    int sends, receives;           /* maximum payload transfers in flight, summed over all peers; 0 = no preference */
};

struct job;
struct topology_pci;

struct fabric_request {
    struct job *job;
    /* "auto", "shm", "tcp", "net", "verbs", "efa", or libfabric's name of any provider. The prefix "shm+" adds shared
     * memory within each node. "auto" is "shm" on one node, and otherwise "shm+" with the first fabric_candidate()
     * that works. "tcp" uses libfabric's `net` provider if all workers have it, else `tcp;ofi_rxm`. */
    const char *name;
    const char *provider; /* a libfabric provider string that overrides `name`; may have the prefix, or be NULL */
    /* Network interfaces or adapters, separated by commas. Local ranks spread over them. NULL selects the fastest
     * adapters, with verbs among those of NCCL_IB_HCA. For sockets it selects lo on one host, and else the interface of
     * the job's control connection. */
    const char *interface;
    const struct topology_pci *gpu; /* the worker prefers the adapters near this device; may be NULL */
    bool bypasses_node; /* The caller needs send() and receive() even within a node, as inject_open() does. */
    bool skips_probe;   /* The caller tests the connections itself. */
    /* If this is set, it replaces the probe, and its error ends fabric_open(). All workers call it before any other
     * transfer. Transfers that it leaves pending must stay valid until fabric_open() has returned. */
    enum status (*probe)(void *context, struct transport *transport);
    void *context;
    bool *fails_here; /* is set if this worker cannot open its endpoint; may be NULL */
    /* TCP connections per peer, as fabric_parse_connections() reads them. If the workers differ, the largest number
     * applies. Other providers ignore this. */
    const char *connections;
    atomic_uint *measured; /* keeps the result of "auto" for the job's later transports; begins as 0; may be NULL */
};

/* Read a number or "auto". NULL stands for CHORALE_CONNECTIONS, or else "auto". Returns STATUS_USAGE otherwise. */
enum status fabric_parse_connections(const char *option, unsigned *connections);

/* Open a transport. All workers must call this. "auto", "shm" and "shm+..." first try chorale's own shared memory
 * (node.h), unless `request->provider` is set. If that reaches all workers, libfabric is not loaded. Loading changes no
 * signal handler. Only libfabric's shm provider adds handlers, which remove its files and then call the previous ones.
 *
 * Adapters, and sockets between hosts, must pass a short exchange (the probe). For adapters, the soft limit on locked
 * memory is raised. Providers other than shm and TCP get a thread that polls while the caller does not.
 *
 * Returns STATUS_USAGE for an unknown name, and STATUS_UNAVAILABLE if libfabric, a provider or a resource is missing, or
 * the probe fails. All workers then get the same error, and the job can try another transport. */
enum status fabric_open(const struct fabric_request *request, struct transport **transport);

/* The transports that "auto" tries between nodes, best first. Returns NULL after the last. */
const char *fabric_candidate(size_t index);
/* Append this host's adapters for a transport such as "verbs", one per line. Finding none is no error. Pass the job if
 * this process opens a transport later, else NULL. */
enum status fabric_adapters(const struct job *job, const char *name, struct text *names);

/* Give a transport of known size the limits, segments and windows that TCP has between hosts. */
void fabric_tune_like_tcp(struct transport *transport, double round_trip_s);

/* Set defaults for libfabric's environment variables. fabric_open() does this automatically. Call this function earlier
 * if another library might initialise libfabric first. Other threads may call getenv() meanwhile, but not setenv(). */
void fabric_set_environment(void);
/* Load libfabric and append its version, or return STATUS_UNAVAILABLE. */
enum status fabric_version(struct text *text);

/* The transport of a job with one worker (--transport=loopback). It carries no messages and needs no libfabric. */
enum status solo_open(struct transport **transport);
/* The same for a job on one node. On success the transport owns `node`, which may be NULL for one worker. */
enum status solo_open_node(struct node *node, int rank, int size, struct transport **transport);

#endif

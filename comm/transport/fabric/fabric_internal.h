/* fabric_internal.h - shared by the files of the libfabric transport. Each row calls only the rows below it.
 *
 *   fabric_open.c                   tries the candidates in turn
 *   fabric_choose.c                 lists the candidates for a request
 *   fabric_connections.c            adds TCP connections, and measures how many are needed
 *   fabric_endpoint.c               opens one candidate on all workers
 *   fabric_adapter.c, _reach.c      choose each worker's RDMA adapter or IP address
 *   fabric_idle.c                   finds the unused adapters that would make the job faster
 *   fabric_inventory.c              this host's adapters, and why some are left out
 *   fabric_probe.c, _node.c         the test exchange; shared memory beside the network
 *   fabric_blame.c                  finds the adapters that made an attempt fail
 *   fabric.c, fabric_keeper.c       messages; progress while the worker is elsewhere
 *   fabric_tags.c                   keeps foreign messages out
 *   fabric_providers.c, _load.c     settings per provider; loading the library */
#ifndef CHORALE_COMM_FABRIC_INTERNAL_H
#define CHORALE_COMM_FABRIC_INTERNAL_H

#include <rdma/fabric.h>
#include <rdma/fi_domain.h>
#include <rdma/fi_endpoint.h>
#include <rdma/fi_eq.h>
#include <sys/queue.h>

#include "base/memory.h"
#include "comm/machine/host.h"
#include "comm/transport/node.h"
#include "comm/transport/sockets.h"
#include "comm/transport/transport.h"

constexpr int FABRIC_NAME_BYTES = 64;
constexpr int FABRIC_REASON_BYTES = 400;
constexpr int FABRIC_CANDIDATES = 8;
constexpr int FABRIC_ADAPTERS = 32;      /* the most adapters of one host that workers spread over */
constexpr int FABRIC_TAG_BITS_MOST = 62; /* Some providers use a high bit themselves, although they report 64. */
#define FABRIC_SINKS (FABRIC_TAG_BITS_MOST - TRANSPORT_TAG_BITS + 1) /* per endpoint */
/* ofi_rxm takes in up to 32 messages in one poll. A flood of foreign ones piles up unless a poll can drop more. */
constexpr int FABRIC_SPARE_SINKS = 64;
constexpr int FABRIC_BATCH = 128;
#define FABRIC_WITH_NODE "shm+"

/* The exported functions that we need. All other fi_*() calls are inline functions of libfabric's headers. */
struct libfabric {
    typeof(fi_getinfo) *getinfo;
    typeof(fi_dupinfo) *dupinfo;
    typeof(fi_freeinfo) *freeinfo;
    typeof(fi_fabric) *fabric;
    typeof(fi_strerror) *strerror;
    typeof(fi_version) *version;
};

/* The table of the module that a self-contained wheel has in place of the host's libfabric. */
constexpr int FABRIC_MODULE_VERSION = 1;
struct fabric_module {
    unsigned version;
    struct libfabric fi;
};

enum fabric_family {
    FAMILY_SHARED_MEMORY, /* one host, /dev/shm */
    FAMILY_IP,            /* sockets */
    FAMILY_DEVICE         /* RDMA adapters, and providers that we do not know */
};

/* Facts that fi_getinfo() does not report. A provider that we do not know has none of them. */
enum {
    FABRIC_BLOCKS = 1,    /* fi_cq_sread() sleeps until a message arrives */
    FABRIC_IN_KERNEL = 2, /* a completed transfer needs no further call of this process */
    FABRIC_SPREADS = 4    /* each domain is an adapter that any worker may use */
};

struct fabric_choice {
    const char *name;     /* the value of --transport */
    const char *provider; /* libfabric's name */
    enum fabric_family family;
    unsigned traits; /* FABRIC_BLOCKS, ... */
    size_t eager_limit, segment;
    unsigned window, ahead;
    bool with_node; /* use our own shared memory (node.h) inside each node */
};

/* The candidates for a request, best first, and what the workers know of each other. Equal on all workers. */
struct fabric_plan {
    struct libfabric fi;
    struct fabric_choice choice[FABRIC_CANDIDATES];
    size_t choices;
    bool automatic;
    unsigned connections; /* per peer, over TCP */
    bool measures;        /* whether more are needed */
    bool one_network;     /* all workers reach each other on the loopback interface */
    char without[200];    /* why --transport=auto did not choose shm for a single-host job, or "" */
};

/* The outcome of a step, equal on all workers. Functions that fill a verdict return an error only if the job itself has
 * failed. After a negative verdict the job is intact, so the next candidate can be tried. */
struct fabric_verdict {
    enum status status;
    bool absent;   /* no worker has the provider */
    bool unlinked; /* all adapters that the provider lists, on any host, are down */
    char reason[FABRIC_REASON_BYTES + 32];
};

/* Kinds of address, best first. A native one is the adapter's own, such as InfiniBand's GID. */
enum fabric_addressing { FABRIC_IPV4, FABRIC_IPV6, FABRIC_NATIVE, FABRIC_ADDRESSINGS };

/* Why an adapter stays idle although the job would be faster with it. */
enum fabric_loss : int32_t { LOSS_NONE, LOSS_NO_ADDRESS, LOSS_NOT_OFFERED, LOSS_FILTERED, LOSS_NO_CXI };

/* A host's idle adapters. */
struct fabric_idle {
    enum fabric_loss loss;
    char note[FABRIC_REASON_BYTES]; /* all adapters that no worker uses, with the reasons */
};

/* The adapter that one worker has taken. */
struct fabric_seat {
    int first;   /* the lowest rank on that adapter */
    int adapter; /* its index among this worker's adapters, or -1 if it belongs to another host */
};

/* The messages that have passed one adapter, and the attempts to open it. */
struct fabric_outcomes {
    double failed, all;
};

/* One attempt to use a provider's adapters. Equal on all workers, unless a field says otherwise. */
struct fabric_trial {
    bool spread;                     /* if false, every worker takes its first adapter */
    bool failed[FABRIC_ADDRESSINGS]; /* kinds of address to skip */
    uint32_t dropped;                /* a bit for each adapter of this host that has failed */
    struct region memory;            /* owns the arrays below */
    /* The attempt sets the rest, which must be zero before it. */
    bool spreads;    /* some worker took another adapter than its first */
    bool has_choice; /* some worker has several adapters */
    enum fabric_addressing addressing;
    bool ipv4_as_fast;                /* it is not the chosen kind, but only because it has fewer adapters */
    int addressings;                  /* kinds that all workers have and that have not failed */
    struct text left_out;             /* the unused adapters of all hosts, with the reasons */
    enum fabric_loss loss;            /* the first host's that has one */
    int adapters;                     /* the number of this host's adapters, including the dropped ones */
    struct fabric_seat *seat;         /* by rank; NULL unless `has_choice` */
    struct fabric_outcomes *outcomes; /* that this worker has seen, by fabric_seat.first */
};
static_assert(FABRIC_ADAPTERS <= 32, "each adapter has a bit in fabric_trial.dropped");

/* One worker's end of the network. */
struct fabric_end {
    char adapter[FABRIC_NAME_BYTES];  /* libfabric's domain, or for sockets the interface; may be "" */
    char address[HOST_ADDRESS_BYTES]; /* "" if the provider has no IP address */
};

/* The TCP connections to one peer. */
struct fabric_link {
    uint64_t lead[CONNECTIONS_MOST];    /* the bytes by which each is ahead of the least used one */
    unsigned backlog[CONNECTIONS_MOST]; /* the spread sends that have not completed */
    uint32_t used;                      /* a bit for each that has taken a message */
};

/* What one worker's provider can do with tags. */
struct fabric_tag_offer {
    uint64_t key; /* random; that of rank 0 applies */
    int32_t bits;
    int32_t matches_addresses;
};

/* A receive for foreign messages. */
struct fabric_sink {
    struct fi_context2 context; /* must be first */
    bool is_posted;
    unsigned connection;
    int mark; /* the index of the mark that it tests, or fabric_tags.marks for messages without a tag */
};

/* The layout of tags on the wire, which fabric_tags.c describes. */
struct fabric_tags {
    uint64_t key;
    uint64_t sender;    /* the bits of the sender's rank; may be 0 */
    uint64_t ignorable; /* the bits that a receive's mask may have */
    int first_mark, marks;
    bool has_idle_sink;
    uint64_t dropped; /* messages that regular sinks have taken */
    struct {
        struct fabric_sink regular[CONNECTIONS_MOST][FABRIC_SINKS], spare[FABRIC_SPARE_SINKS];
    } sinks;
    const struct fabric_sink *latest; /* the regular sink that has completed last, or NULL */
    unsigned char waste[64];          /* the buffer of all sinks, which nobody reads */
};

/* Completions that have been read from the queue. Those from `next` on wait for progress(). */
struct fabric_batch {
    struct fi_cq_tagged_entry entry[FABRIC_BATCH];
    size_t next, count;
};

struct fabric {
    struct transport transport; /* must be first */
    struct libfabric fi;
    enum fabric_family family;
    unsigned traits;
    bool crowded;                                             /* this host has more workers than cores */
    bool sleeps;                                              /* the completion queue supports blocking reads */
    bool cma;                                                 /* shm can use cross-memory attach (a single copy) */
    char name[FABRIC_NAME_BYTES], network[FABRIC_NAME_BYTES]; /* storage for the names in `transport` */
    char provider[FABRIC_NAME_BYTES];
    struct text adapters, passed_over;
    char without[200];       /* why --transport=auto did not choose shm, or "" */
    char nodes[64];          /* workers per node with shm+tcp, such as "2+1+1+2"; truncated if too long */
    struct fabric_end *ends; /* by rank */
    struct fi_info *info;
    struct fid_fabric *fabric;
    struct fid_domain *domain;
    struct fid_av *av;
    struct fid_cq *cq;
    struct fid_ep *endpoint[CONNECTIONS_MOST]; /* only the first one receives */
    struct region memory;                      /* outlives the endpoints */
    struct fabric_tags tags;
    struct sockets sockets;
    struct fabric_link *links; /* by rank; NULL without TCP */
    bool leaves_host;          /* a firewall may lie between the workers */
    bool has_new_connection;   /* which has no keepalive yet */
    fi_addr_t *peers;          /* by rank */
    struct fabric_batch batch;
    SLIST_HEAD(, send_copy) copies; /* buffers for data that the provider cannot register */
    void *probe;                    /* the memory of a failed probe, which the endpoint may still use */
};

extern const struct transport_ops fabric_ops;
/* Open one more endpoint for sending, or close all but the first `kept`. Both update transport.connections. */
enum status fabric_add_endpoint(struct fabric *fabric);
void fabric_close_endpoints(struct fabric *fabric, unsigned kept);

/* ---- fabric_tags.c ---- */

/* Returns STATUS_UNAVAILABLE if the provider's tags are too narrow. */
enum status fabric_offer_tags(const struct fabric *fabric, struct fabric_tag_offer *offer);
/* `common` begins as the offer of rank 0. Merge those of all other workers into it, and then set the tags. */
void fabric_merge_offer(struct fabric_tag_offer *common, const struct fabric_tag_offer *offer);
void fabric_set_tags(struct fabric *fabric, const struct fabric_tag_offer *common);
/* Post the sinks that are idle. Call this if tags.has_idle_sink is set. */
enum status fabric_post_sinks(struct fabric *fabric);
/* Returns true if the context of a completion is a sink, which is then idle. */
bool fabric_take_sink(struct fabric *fabric, void *context);

/* Return the tag on the wire for a message from `sender`. */
static inline uint64_t fabric_wire_tag(const struct fabric *fabric, int sender, uint64_t tag)
{
    const uint64_t rank_field = ((uint64_t)sender << TRANSPORT_TAG_BITS) & fabric->tags.sender;
    return (tag | rank_field) ^ fabric->tags.key;
}

/* ---- fabric_load.c ---- */

/* Load libfabric, or return STATUS_UNAVAILABLE. `job` sizes the providers' queues, and may be NULL. */
enum status fabric_load(const struct job *job, struct libfabric *fi);
/* Omni-Path's providers keep jobs apart by a key. All workers must set the same one before their first query. */
constexpr int FABRIC_KEY_BYTES = 40;
bool fabric_propose_key(char key[FABRIC_KEY_BYTES]); /* true if this process has the key already */
void fabric_set_key(const char *key);
/* Adapters pin their buffers. Raise the soft limit on locked memory to the hard one. */
void fabric_raise_memlock(void);
/* If locked memory is limited, append that limit and its cure to status_message(). Returns `status`. */
enum status fabric_name_memlock(enum status status);

/* ---- fabric_providers.c ---- */

/* Return the settings for a value of --transport, or NULL. */
const struct fabric_choice *fabric_named(const char *name);
/* Return the settings for libfabric's name of a provider. The result points to `provider`. */
struct fabric_choice fabric_raw(const char *provider);
/* Return the settings of libfabric's plain TCP provider, which is `net` before version 1.18. */
struct fabric_choice fabric_plain_tcp(const struct libfabric *fi);
/* Adapt a choice to sockets between hosts, whose longest round trip to the control server takes `round_trip_s`. */
void fabric_tune_for_links(struct fabric_choice *choice, double round_trip_s, int workers);
enum status fabric_unknown(const char *name); /* returns STATUS_USAGE and suggests a name */
/* Call fi_getinfo() for a provider and an optional source address. If nothing matches, this succeeds with an empty list.
 * Release the list with fi_freeinfo(). */
enum status fabric_query(const struct libfabric *fi, const char *provider, const char *source, struct fi_info **list);
enum status fabric_not_offered(const char *provider); /* the error for an empty list */
/* Return the first entry that we can use, or NULL. An entry named exactly `provider` wins: "tcp" over "tcp;ofi_rxm". */
const struct fi_info *fabric_first(const struct fi_info *list, const char *provider);
bool fabric_is_usable(const struct fi_info *info);
/* Return transport.receives, which is at most half of the provider's queue. */
int fabric_receive_limit(const struct fi_info *info, unsigned window);
const char *fabric_addressing_name(enum fabric_addressing addressing);
void fabric_address_text(const void *address, size_t length, uint32_t format, char text[HOST_ADDRESS_BYTES]);

/* ---- fabric_idle.c ---- */

/* Return the advice for transport.cure, or NULL for LOSS_NONE. */
const char *fabric_cure(enum fabric_loss loss);

/* ---- fabric_blame.c ---- */

/* Count a success or a failure for the adapter of `rank`. Does nothing unless the trial has a choice. */
void fabric_record_outcome(struct fabric_trial *trial, int rank, bool failed);

/* ---- Steps that all workers must call together. ---- */

/* Gather each worker's `status` and status_message(). The verdict is the failure of the lowest rank. */
enum status fabric_agree(struct job *job, enum status status, struct fabric_verdict *verdict);
/* Load libfabric and list the candidates. */
enum status fabric_choose(const struct fabric_request *request, struct fabric_plan *plan);
/* Open an endpoint and connect it to all workers. The caller closes *fabric, which may be NULL, after any failure. */
enum status fabric_connect(const struct fabric_request *request, const struct fabric_plan *plan,
                           const struct fabric_choice *choice, struct fabric_trial *trial, struct fabric **fabric,
                           struct fabric_verdict *verdict);
/* Give a connected TCP transport the connections of the plan, and a window that suits them. */
enum status fabric_add_connections(struct fabric *fabric, const struct fabric_request *request,
                                   const struct fabric_plan *plan);
/* Set fabric->info to this worker's adapter. If `strict` is false, an interface without an adapter is ignored. */
enum status fabric_take_adapter(struct fabric *fabric, const struct fabric_request *request, bool strict,
                                struct fabric_trial *trial, struct fabric_verdict *verdict);
/* Find this worker's IP address that the other hosts can reach. An empty result leaves the choice to libfabric. */
enum status fabric_reach(const struct fabric *fabric, struct job *job, char address[HOST_ADDRESS_BYTES]);
/* Exchange and compare a few messages, waiting at most `seconds`. Their outcomes are recorded in the trial.
 * `with_node` means that the workers of a node will use shared memory. */
enum status fabric_probe(struct fabric *fabric, struct job *job, bool with_node, double seconds,
                         struct fabric_trial *trial, struct fabric_verdict *verdict);
/* Add the adapters that made the last attempt fail to trial->dropped. This needs trial->has_choice.
 * Sets *dropped to false if no adapter stands out, or if a host would have none left. */
enum status fabric_drop_adapters(struct job *job, struct fabric_trial *trial, bool *dropped);
/* For a job that is left with sockets: append the kernel's RDMA adapters of all hosts to `notes`. *loss tells if one of
 * them is active, unless the request names an interface that belongs to none of them. */
enum status fabric_find_hidden(const struct fabric_request *request, struct text *notes, enum fabric_loss *loss);
/* Add shared memory within each node, and update the transport's name, as in "shm+tcp". */
enum status fabric_add_node(struct fabric *fabric, struct job *job);
/* Open a transport without libfabric for a job on one node. If that is impossible, all workers get STATUS_AGAIN. */
enum status fabric_open_node(const struct fabric_request *request, struct transport **transport);

/* ---- fabric_keeper.c ---- */

/* Wrap `inner` with a thread that polls it while the caller does not. The result owns `inner`, even on failure. */
enum status fabric_keep(struct transport *inner, struct transport **transport);

#endif

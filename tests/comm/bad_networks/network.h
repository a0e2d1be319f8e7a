/* network.h - simulated hosts and TCP connections. No real socket is opened.
 *
 * Site k runs on host k. A connection delivers its packets in order, and repeats a lost one after ever longer waits, as TCP
 * does. Send buffers never fill. sockets.c puts the C library's calls on top of this. */
#ifndef CHORALE_TESTS_BAD_NETWORKS_NETWORK_H
#define CHORALE_TESTS_BAD_NETWORKS_NETWORK_H

#include "tests/comm/bad_networks/scheduler.h"

#define HOST_ADDRESS "127.0.2.%d" /* with the host's number plus 1 */
#define HOST_NAME "site%d.test"
enum { FIRST_PORT = 29600, PORTS_PER_SITE = 4, WATCHED_MOST = SITES_MOST };

/* What is permanently wrong with a host, until it is repaired. */
struct defect {
    unsigned closed_in, closed_out; /* one bit for each of a site's ports */
    bool rejects;                   /* a closed port answers, instead of dropping the packet */
    bool drops_full_packets, drops_models;
    bool is_behind_nat;
    bool lacks_transport; /* it cannot open its endpoint */
};

struct host {
    bool is_down;
    struct defect defect;
    double lookup_s; /* If this is not 0, its name takes so long to fail. */
};

/* One direction between two hosts. */
struct link {
    double latency_s;
    double cut_until_s;
    double lossy_until_s;    /* Until then, packets are often late or lost. */
    double seconds_per_byte; /* of the model, so that a small one can stand for a large one */
};

extern struct network {
    struct host host[SITES_MOST];
    struct link link[SITES_MOST][SITES_MOST];
} network;

struct endpoint {
    int host, port;
};

struct packet_queue {
    struct packet *first, *last;
};

struct file {
    enum { FILE_SOCKET, FILE_LISTENER, FILE_EVENT, FILE_EPOLL } kind;
    struct thread *waiter;

    struct endpoint own, other;
    struct file *peer;
    bool is_connected, is_closed, has_eof, is_forgotten, keeps_alive;
    int error;
    double user_timeout_s; /* 0 if there is none */
    double retry_s;        /* the latest wait before the first outgoing packet was repeated, or 0 */
    double moved_s;        /* when data last arrived at either end */
    struct packet_queue outgoing, incoming;
    struct file *backlog, *next; /* a listener's connections; and the link in that list, or in that of the listeners */

    uint64_t counter;                    /* FILE_EVENT */
    int watched[WATCHED_MOST], watching; /* FILE_EPOLL */
    uint32_t watched_data[WATCHED_MOST];
};

bool network_listen(struct file *socket);           /* returns false if the port is taken */
struct file *network_accept(struct file *listener); /* returns NULL if no connection waits */
void network_connect(struct file *socket);
void network_send(struct file *socket, const void *data, size_t bytes, bool is_model);
size_t network_receive(struct file *socket, void *data, size_t bytes);
void network_keep_alive(struct file *socket);
void network_shut_down(struct file *socket);
void network_close(struct file *file);

/* End a process. If its host crashes too, the unsent data are lost, and no peer is told. */
void network_end_process(struct process *process, bool crashes_host);
/* A firewall forgets one of the process's connections, and drops its packets from now on. */
void network_forget_connection(const struct process *process);
/* All connections of the process to other hosts break at once, and what is on its way to the process is lost. */
void network_reset_connections(const struct process *process);

#endif

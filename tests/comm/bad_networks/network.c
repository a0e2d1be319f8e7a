/* network.c - see network.h. */
#include "tests/comm/bad_networks/network.h"

#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

constexpr double LOOPBACK_S = 2e-5;
constexpr double FIRST_RETRY_S = 0.2;
constexpr double FIRST_SYN_RETRY_S = 1.0;
constexpr double LONGEST_RETRY_S = 120.0;
constexpr double KEEPALIVE_S = 2.0;
constexpr double GIVE_UP_S = 900.0;
enum { PACKET_BYTES = 1460, SLOW_PACKET_BYTES = 16, NARROW_BYTES = 1300 };

enum packet_kind { SYN, SYN_ACK, ACK, DATA, KEEPALIVE, FIN, RESET };

struct packet {
    enum packet_kind kind;
    double arrives_s; /* unless it is lost */
    size_t bytes, taken;
    struct packet *next;
    unsigned char data[];
};

struct network network;
static struct file *listeners;

static void push(struct packet_queue *queue, struct packet *packet)
{
    packet->next = nullptr;
    *(queue->first != nullptr ? &queue->last->next : &queue->first) = packet;
    queue->last = packet;
}

static struct link *link_of(const struct file *socket)
{
    return &network.link[socket->own.host][socket->other.host];
}

static bool is_local(const struct file *socket)
{
    return socket->own.host == socket->other.host;
}

/* ---- sending ---- */

static void deliver_first(void *context);

static double draw_delay_s(const struct file *socket)
{
    const struct link *link = link_of(socket);
    if (is_local(socket))
        return LOOPBACK_S;
    const bool is_late = now_s() < link->lossy_until_s && draw_chance(0.2);
    return link->latency_s * (1 + draw_below(100) / 200.0) + (is_late ? draw_between(0.01, 3) : 0);
}

static void transmit(struct file *socket, enum packet_kind kind, const void *data, size_t bytes, double duration_s)
{
    struct packet *packet = allocate(sizeof *packet + bytes);
    const bool is_first = socket->outgoing.first == nullptr;
    packet->kind = kind;
    packet->bytes = bytes;
    if (data != nullptr)
        memcpy(packet->data, data, bytes);
    packet->arrives_s =
        fmax(now_s() + draw_delay_s(socket), is_first ? 0 : socket->outgoing.last->arrives_s) + duration_s;
    push(&socket->outgoing, packet);
    if (is_first)
        after(packet->arrives_s - now_s(), deliver_first, socket);
}

static void signal_peer(struct file *socket, enum packet_kind kind)
{
    transmit(socket, kind, nullptr, 0, 0);
}

void network_send(struct file *socket, const void *data, size_t bytes, bool is_model)
{
    const double seconds_per_byte = is_model ? link_of(socket)->seconds_per_byte : 0;
    const size_t most = seconds_per_byte > 0 ? SLOW_PACKET_BYTES : PACKET_BYTES;
    const bool meets_black_hole =
        network.host[socket->own.host].defect.drops_models || network.host[socket->other.host].defect.drops_models;
    socket->is_forgotten = socket->is_forgotten || (is_model && meets_black_hole);
    for (size_t sent = 0; sent < bytes; sent += most) {
        const size_t count = bytes - sent < most ? bytes - sent : most;
        transmit(socket, DATA, (const char *)data + sent, count, (double)count * seconds_per_byte);
    }
}

void network_connect(struct file *socket)
{
    signal_peer(socket, SYN);
}

static void send_keepalive(void *context)
{
    struct file *socket = context;
    if (socket->error != 0)
        return;
    if (socket->is_connected && socket->outgoing.first == nullptr)
        signal_peer(socket, KEEPALIVE);
    after(KEEPALIVE_S, send_keepalive, socket);
}

void network_keep_alive(struct file *socket)
{
    if (!socket->keeps_alive)
        after(KEEPALIVE_S, send_keepalive, socket);
    socket->keeps_alive = true;
}

/* ---- what stops a packet ---- */

/* Return the defect that closes the port to which this socket connects, or NULL. */
static const struct defect *find_firewall(const struct file *socket)
{
    const struct defect *from = &network.host[socket->own.host].defect, *to = &network.host[socket->other.host].defect;
    const unsigned port = 1U << (socket->other.port - FIRST_PORT) % PORTS_PER_SITE;
    if (is_local(socket))
        return nullptr;
    if ((from->closed_out & port) != 0)
        return from;
    return (to->closed_in & port) != 0 || to->is_behind_nat ? to : nullptr;
}

static bool is_lost(const struct file *socket, const struct packet *packet)
{
    const struct host *from = &network.host[socket->own.host], *to = &network.host[socket->other.host];
    const struct defect *firewall = packet->kind == SYN ? find_firewall(socket) : nullptr;
    if (is_local(socket))
        return false;
    if (to->is_down || socket->is_forgotten || now_s() < link_of(socket)->cut_until_s)
        return true;
    if (packet->bytes > NARROW_BYTES && (from->defect.drops_full_packets || to->defect.drops_full_packets))
        return true;
    if (firewall != nullptr && !firewall->rejects)
        return true;
    return now_s() < link_of(socket)->lossy_until_s && draw_chance(0.2);
}

/* ---- arriving ---- */

static struct file *find_listener(struct endpoint at)
{
    struct file *listener = listeners;
    while (listener != nullptr && (listener->own.host != at.host || listener->own.port != at.port))
        listener = listener->next;
    return listener;
}

static void reset(struct file *socket)
{
    socket->is_closed = true;
    signal_peer(socket, RESET);
}

static void take_syn(struct file *client)
{
    struct file *server = allocate(sizeof *server);
    *server = (struct file){.own = client->other, .other = client->own, .peer = client, .is_connected = true};
    client->peer = server;
    if (find_listener(server->own) == nullptr || find_firewall(client) != nullptr)
        reset(server);
    else
        signal_peer(server, SYN_ACK);
}

static void take_ack(struct file *server)
{
    struct file *listener = find_listener(server->own);
    if (listener == nullptr) {
        reset(server);
        return;
    }
    struct file **end = &listener->backlog;
    while (*end != nullptr)
        end = &(*end)->next;
    *end = server;
    thread_wake(listener->waiter);
}

/* Returns true if the socket keeps the packet. */
static bool take_packet(struct file *socket, struct packet *packet)
{
    if (socket->is_closed) {
        if (packet->kind == DATA || packet->kind == KEEPALIVE)
            reset(socket);
        return false;
    }
    if (packet->kind == KEEPALIVE)
        return false;
    thread_wake(socket->waiter);
    if (packet->kind == SYN_ACK) {
        socket->is_connected = true;
        signal_peer(socket, ACK);
    } else if (packet->kind == ACK) {
        take_ack(socket);
    } else if (packet->kind == FIN) {
        socket->has_eof = true;
    } else if (packet->kind == RESET) {
        socket->error = socket->is_connected ? ECONNRESET : ECONNREFUSED;
    } else {
        socket->moved_s = socket->peer->moved_s = now_s();
        push(&socket->incoming, packet);
    }
    return packet->kind == DATA;
}

static void retry(struct file *socket, const struct packet *packet)
{
    const double left_s =
        packet->arrives_s + (socket->user_timeout_s > 0 ? socket->user_timeout_s : GIVE_UP_S) - now_s();
    if (left_s < 1e-6 || (socket->is_closed && packet->kind == SYN)) {
        socket->error = ETIMEDOUT;
        socket->outgoing.first = nullptr;
        thread_wake(socket->waiter);
        return;
    }
    const double first_s = packet->kind <= SYN_ACK ? FIRST_SYN_RETRY_S : FIRST_RETRY_S;
    socket->retry_s = fmin(fmax(2 * socket->retry_s, first_s), LONGEST_RETRY_S);
    after(fmin(socket->retry_s, left_s), deliver_first, socket);
}

static void deliver_first(void *context)
{
    struct file *socket = context;
    struct packet *packet = socket->outgoing.first;
    if (packet == nullptr)
        return;
    if (is_lost(socket, packet)) {
        retry(socket, packet);
        return;
    }
    socket->retry_s = 0;
    socket->outgoing.first = packet->next;
    if (packet->next != nullptr)
        after(fmax(packet->next->arrives_s - now_s(), 0), deliver_first, socket);
    if (packet->kind == SYN)
        take_syn(socket);
    if (packet->kind == SYN || !take_packet(socket->peer, packet))
        free(packet);
}

size_t network_receive(struct file *socket, void *data, size_t bytes)
{
    size_t got = 0;
    while (got < bytes && socket->incoming.first != nullptr) {
        struct packet *packet = socket->incoming.first;
        const size_t left = packet->bytes - packet->taken, count = left < bytes - got ? left : bytes - got;
        memcpy((char *)data + got, packet->data + packet->taken, count);
        got += count;
        packet->taken += count;
        if (packet->taken == packet->bytes) {
            socket->incoming.first = packet->next;
            free(packet);
        }
    }
    return got;
}

/* ---- listening and closing ---- */

bool network_listen(struct file *socket)
{
    if (find_listener(socket->own) != nullptr)
        return false;
    socket->kind = FILE_LISTENER;
    socket->next = listeners;
    listeners = socket;
    return true;
}

struct file *network_accept(struct file *listener)
{
    struct file *socket = listener->backlog;
    if (socket != nullptr)
        listener->backlog = socket->next;
    return socket;
}

void network_shut_down(struct file *socket)
{
    if (socket->is_connected && socket->error == 0)
        signal_peer(socket, FIN);
    socket->has_eof = true;
    socket->error = EPIPE;
    thread_wake(socket->waiter);
}

void network_close(struct file *file)
{
    file->waiter = nullptr;
    network_shut_down(file);
    file->is_closed = true;
    if (file->kind != FILE_LISTENER)
        return;
    struct file **at = &listeners;
    while (*at != file)
        at = &(*at)->next;
    *at = file->next;
    for (struct file *socket; (socket = network_accept(file)) != nullptr;)
        reset(socket);
}

/* ---- faults ---- */

void network_end_process(struct process *process, bool crashes_host)
{
    process_end(process);
    network.host[process->site].is_down = crashes_host;
    for (int fd = 0; fd < FILES_MOST; fd++) {
        struct file *file = process->file[fd];
        if (file == nullptr)
            continue;
        network_close(file);
        if (crashes_host)
            file->outgoing.first = nullptr;
    }
}

void network_forget_connection(const struct process *process)
{
    struct file *chosen = nullptr;
    for (int fd = 0, seen = 0; fd < FILES_MOST; fd++) {
        struct file *file = process->file[fd];
        if (file != nullptr && file->is_connected && !is_local(file) && draw_below(++seen) == 0)
            chosen = file;
    }
    if (chosen == nullptr)
        return;
    chosen->is_forgotten = chosen->peer->is_forgotten = true;
    note("a firewall forgets the connection between port %d of site %d and port %d of site %d", chosen->own.port,
         chosen->own.host, chosen->other.port, chosen->other.host);
}

void network_reset_connections(const struct process *process)
{
    note("the connections of site %d are reset", process->site);
    for (int fd = 0; fd < FILES_MOST; fd++) {
        struct file *file = process->file[fd];
        if (file == nullptr || !file->is_connected || is_local(file))
            continue;
        file->incoming.first = nullptr;
        file->error = ECONNRESET;
        reset(file);
        thread_wake(file->waiter);
    }
}

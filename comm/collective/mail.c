/* mail.c - tasks, buffers, and the queues in front of the transport (mail.h). */
#include "comm/collective/mail.h"

#include <string.h>

constexpr int POOL_BUFFERS = 64; /* pre-posted receives for small messages */
constexpr int POOL_OF_PAIR = 8;  /* the same for two workers; buffers are used in turn, and so few stay in the cache */
constexpr int SMALL_LEAST = 512; /* smallest allowed value of `mail.network_bytes` */
/* These limits apply if the transport sets none. The shm provider allows 1024 posted receives. DEFAULT_RECEIVES is much
 * lower, because small messages and the oldest collective post additional ones. */
constexpr int DEFAULT_RECEIVES = 512;
constexpr int DEFAULT_SENDS = 512;
constexpr int DEFAULT_AHEAD = 4;
#define LAST_TAG ((UINT64_C(1) << TRANSPORT_TAG_BITS) - 1)

/* Outgoing messages for one peer. Each peer has its own queues, so that a blocked peer can't delay the others. Small
 * messages have priority, and only a few large ones are posted at a time. Bulk data therefore does not hold up
 * clear-to-send messages. */
struct outbox {
    struct task_list small, payload;
    size_t posted;     /* bytes of large sends that are posted but not yet complete */
    struct task *open; /* the batch that small messages are being appended to, or NULL */
    bool listed;       /* this outbox is in the list `mail->backlog` */
    struct outbox *next, *next_open;
};

/* ---- tasks and buffers ---- */

enum status task_take(struct mail *mail, enum task_kind kind, struct task **out)
{
    struct task *task = TAILQ_FIRST(&mail->spare);
    if (task != nullptr)
        TAILQ_REMOVE(&mail->spare, task, entry);
    else
        TRY(NEW_IN(&mail->region, task, 1));
    /* Tasks are large, so only these fields are reset. The caller sets the others that it needs. */
    task->kind = kind;
    task->owner = nullptr;
    task->parcel = (struct parcel){.action = &task->action};
    task->transient = task->borrowed = false;
    task->transfer.context = task;
    *out = task;
    return STATUS_OK;
}

void task_give(struct mail *mail, struct task *task)
{
    const bool small = task->kind == TASK_SMALL || task->kind == TASK_POOL || task->kind == TASK_EARLY;
    if (task->parcel.buffer != nullptr)
        buffer_give(small ? &mail->small : &mail->bounce, task->parcel.buffer);
    task_release_parcel(mail, task);
    TAILQ_INSERT_TAIL(&mail->spare, task, entry);
}

/* ---- posting ---- */

static unsigned own_connections(const struct task *task)
{
    return task->owner != nullptr ? task->owner->connections : 1;
}

/* A send uses no more connections than either end allows. */
static unsigned agreed_connections(const struct task *send)
{
    const unsigned granted = send->grant.connections > 0 ? send->grant.connections : 1;
    return granted < own_connections(send) ? granted : own_connections(send);
}

static enum status transport_post(struct mail *mail, struct task *task)
{
    struct transport *transport = mail->transport;
    void *into = (void *)(uintptr_t)task->parcel.data; /* used only for receive buffers, which are writable */
    if (task->kind == TASK_POOL)
        return transport->ops->receive(transport, TRANSPORT_ANY, WIRE_TAG_SMALL, 0, into, task->parcel.bytes,
                                       &task->transfer);
    if (task->kind == TASK_SMALL) {
        task->transfer.connections = 1; /* Small messages must stay in order. */
        return transport->ops->send(transport, task->peer, WIRE_TAG_SMALL, task->parcel.data, task->parcel.bytes,
                                    &task->transfer);
    }
    if (task->kind == TASK_SEND) {
        task->transfer.connections = agreed_connections(task);
        return transport->ops->send(transport, task->peer, task->grant.tag, task->parcel.data, task->parcel.bytes,
                                    &task->transfer);
    }
    mail->tags = mail->tags % LAST_TAG + 1; /* never WIRE_TAG_SMALL */
    task->grant = (struct wire_grant){mail->tags, own_connections(task)};
    const int source = task->grant.connections > 1 ? TRANSPORT_ANY : task->peer; /* The tag alone is unique. */
    return transport->ops->receive(transport, source, task->grant.tag, 0, into, task->parcel.bytes, &task->transfer);
}

/* Post a task that is queued in `list`. Returns STATUS_AGAIN if the transport is full. */
static enum status post(struct mail *mail, struct task_list *list, struct task *task)
{
    const enum status status = transport_post(mail, task);
    if (status != STATUS_OK)
        return status;
    TAILQ_REMOVE(list, task, entry);
    TAILQ_INSERT_TAIL(&mail->posted, task, entry);
    if (task->kind == TASK_SEND) {
        mail->sending++;
        mail->outbox[task->peer].posted += task->parcel.bytes;
    }
    if (task->kind != TASK_RECEIVE)
        return STATUS_OK;
    mail->receiving++;
    return mail_grant(mail, task);
}

/* Decrement the count of unsent messages. The check for 0 covers messages whose collective was destroyed: they have no
 * owner, but mail->outgoing does not include them. */
static void small_sent(struct mail *mail, const struct task *task)
{
    if (task->owner != nullptr)
        task->owner->outgoing--;
    else if (mail->outgoing > 0)
        mail->outgoing--;
}

static enum status send_first(struct mail *mail, struct task_list *list)
{
    struct task *task = TAILQ_FIRST(list);
    const unsigned char *bytes = task->parcel.data;
    if (!is_near(mail, task->peer))
        return post(mail, list, task);
    if (node_send(mail->node, task->peer, bytes, bytes + WIRE_HEADER_BYTES, task->parcel.bytes - WIRE_HEADER_BYTES) ==
        STATUS_AGAIN)
        return STATUS_AGAIN;
    TAILQ_REMOVE(list, task, entry);
    small_sent(mail, task);
    task_give(mail, task);
    return STATUS_OK;
}

static bool may_post_payload(const struct mail *mail, const struct outbox *outbox)
{
    const struct task *next = TAILQ_FIRST(&outbox->payload);
    return next != nullptr && outbox->posted < mail->ahead * agreed_connections(next) &&
           mail->sending < mail->send_limit;
}

static enum status flush_outbox(struct mail *mail, struct outbox *outbox, bool *moved)
{
    enum status status = STATUS_OK;
    while (status == STATUS_OK && (!TAILQ_EMPTY(&outbox->small) || may_post_payload(mail, outbox))) {
        status = send_first(mail, !TAILQ_EMPTY(&outbox->small) ? &outbox->small : &outbox->payload);
        *moved = *moved || status == STATUS_OK;
    }
    return status < 0 ? status : STATUS_OK;
}

static bool is_empty(const struct outbox *outbox)
{
    return TAILQ_EMPTY(&outbox->small) && TAILQ_EMPTY(&outbox->payload);
}

enum status mail_post_sends(struct mail *mail, bool *moved)
{
    for (struct outbox **at = &mail->backlog; *at != nullptr;) {
        struct outbox *outbox = *at;
        TRY(flush_outbox(mail, outbox, moved));
        if (!is_empty(outbox)) {
            at = &outbox->next;
            continue;
        }
        *at = outbox->next;
        outbox->listed = false;
    }
    return STATUS_OK;
}

/* Return the next receive task to post. The oldest running collective of each team (sub-communicator) ignores
 * `receive_limit`. Without this exception, newer collectives could use up the limit and deadlock the oldest. */
static struct task *next_receive(const struct mail *mail)
{
    struct task *task = TAILQ_FIRST(&mail->receives);
    while (task != nullptr && mail->receiving >= mail->receive_limit &&
           (task->owner == nullptr || !task->owner->oldest))
        task = TAILQ_NEXT(task, entry);
    return task;
}

enum status mail_post_receives(struct mail *mail, bool *moved)
{
    for (;;) {
        struct task *task = !TAILQ_EMPTY(&mail->pool) ? TAILQ_FIRST(&mail->pool) : next_receive(mail);
        if (task == nullptr)
            return STATUS_OK;
        const enum status status = post(mail, task->kind == TASK_POOL ? &mail->pool : &mail->receives, task);
        if (status != STATUS_OK)
            return status < 0 ? status : STATUS_OK;
        *moved = true;
    }
}

static bool is_older(const struct task_owner *a, const struct task_owner *b)
{
    return b != nullptr && a->team == b->team && (int32_t)(a->epoch - b->epoch) < 0;
}

/* Queue a payload before those of later collectives. Each has its own tag, so the receiver accepts any order. */
static void insert_payload(struct task_list *list, struct task *task)
{
    struct task *before = TAILQ_LAST(list, task_list);
    while (before != nullptr && is_older(task->owner, before->owner))
        before = TAILQ_PREV(before, task_list, entry);
    if (before != nullptr)
        TAILQ_INSERT_AFTER(list, before, task, entry);
    else
        TAILQ_INSERT_HEAD(list, task, entry);
}

static enum status submit_send(struct mail *mail, struct task *task)
{
    struct outbox *outbox = &mail->outbox[task->peer];
    struct task_list *list = task->kind == TASK_SEND ? &outbox->payload : &outbox->small;
    bool moved = false;
    if (task->kind == TASK_SEND && task->owner != nullptr && task->owner->overtakes)
        insert_payload(list, task);
    else
        TAILQ_INSERT_TAIL(list, task, entry);
    if (TAILQ_FIRST(list) == task)
        TRY(flush_outbox(mail, outbox, &moved));
    if (is_empty(outbox) || outbox->listed)
        return STATUS_OK;
    outbox->listed = true;
    outbox->next = mail->backlog;
    mail->backlog = outbox;
    return STATUS_OK;
}

enum status task_submit(struct mail *mail, struct task *task)
{
    struct task_list *list = task->kind == TASK_POOL ? &mail->pool : &mail->receives;
    bool moved = false;
    /* A grant that followed the payload would wait for it on a slow link, so the two directions would take turns. */
    if (task->kind == TASK_SEND && mail->outbox[task->peer].open != nullptr)
        TRY(mail_flush(mail));
    if (task->kind != TASK_POOL && task->kind != TASK_RECEIVE)
        return submit_send(mail, task);
    TAILQ_INSERT_TAIL(list, task, entry);
    return TAILQ_FIRST(list) == task ? mail_post_receives(mail, &moved) : STATUS_OK;
}

enum status mail_completed(struct mail *mail, struct task *task)
{
    /* TCP providers cancel the transfers of a broken connection. This file cancels only after the comm has failed. */
    const enum status status = task->transfer.status == STATUS_INTERRUPTED ? STATUS_PEER_LOST : task->transfer.status;
    TAILQ_REMOVE(&mail->posted, task, entry);
    mail->receiving -= task->kind == TASK_RECEIVE;
    if (task->kind == TASK_SEND) {
        mail->sending--;
        mail->outbox[task->peer].posted -= task->parcel.bytes;
    }
    if (task->kind == TASK_SMALL)
        small_sent(mail, task);
    if (status >= 0)
        return STATUS_OK;
    if (task->kind == TASK_POOL)
        return fail_context(status, "%s: receive of a small message", mail->transport->name);
    return fail_context(status, "%s: %s rank %s", mail->transport->name,
                        task->kind == TASK_RECEIVE ? "receive from" : "send to", peer_name(mail, task->peer).text);
}

/* ---- small messages ---- */

static void small_append(struct task *task, const struct wire_header *header, const void *payload)
{
    unsigned char *to = (unsigned char *)task->parcel.buffer + task->parcel.bytes;
    wire_encode(header, to);
    if (header->bytes > 0)
        memcpy(to + WIRE_HEADER_BYTES, payload, header->bytes);
    task->parcel.bytes += WIRE_HEADER_BYTES + header->bytes;
}

static enum status small_task(struct mail *mail, struct task_owner *owner, int peer, struct task **out)
{
    struct task *task = nullptr;
    TRY(task_take(mail, TASK_SMALL, &task));
    TRY(buffer_take(&mail->small, &task->parcel.buffer));
    task->owner = owner;
    task->peer = peer;
    task->parcel.data = task->parcel.buffer;
    task->parcel.bytes = 0;
    if (owner != nullptr)
        owner->outgoing++;
    else
        mail->outgoing++;
    *out = task;
    return STATUS_OK;
}

static enum status outbox_close(struct mail *mail, struct outbox *outbox)
{
    struct task *task = outbox->open;
    outbox->open = nullptr;
    return task != nullptr ? task_submit(mail, task) : STATUS_OK;
}

enum status mail_flush(struct mail *mail)
{
    while (mail->open != nullptr) {
        struct outbox *outbox = mail->open;
        mail->open = outbox->next_open;
        TRY(outbox_close(mail, outbox));
    }
    return STATUS_OK;
}

static enum status send_on_network(struct mail *mail, struct task_owner *owner, int peer,
                                   const struct wire_header *header, const void *payload)
{
    struct outbox *outbox = &mail->outbox[peer];
    struct task *task = outbox->open;
    const bool listed = task != nullptr;
    if (task != nullptr &&
        (task->owner != owner || task->parcel.bytes + WIRE_HEADER_BYTES + header->bytes > mail->network_bytes)) {
        TRY(outbox_close(mail, outbox));
        task = nullptr;
    }
    if (task == nullptr)
        TRY(small_task(mail, owner, peer, &task));
    small_append(task, header, payload);
    outbox->open = task;
    if (listed)
        return STATUS_OK;
    outbox->next_open = mail->open;
    mail->open = outbox;
    return STATUS_OK;
}

enum status mail_send(struct mail *mail, struct task_owner *owner, int peer, struct wire_header *header,
                      const void *payload, size_t bytes)
{
    struct task *task = nullptr;
    header->source = (uint16_t)mail->transport->rank;
    header->bytes = (uint32_t)bytes;
    if (!is_near(mail, peer))
        return send_on_network(mail, owner, peer, header, payload);
    if (TAILQ_EMPTY(&mail->outbox[peer].small)) {
        unsigned char encoded[WIRE_HEADER_BYTES];
        wire_encode(header, encoded);
        if (node_send(mail->node, peer, encoded, payload, bytes) == STATUS_OK)
            return STATUS_OK;
    }
    TRY(small_task(mail, owner, peer, &task));
    small_append(task, header, payload);
    return task_submit(mail, task);
}

enum status mail_grant(struct mail *mail, const struct task *receive)
{
    const struct wire_grant for_neighbour = {};
    unsigned char bytes[WIRE_GRANT_BYTES];
    if (receive->owner == nullptr)
        return STATUS_OK;
    wire_encode_grant(receive->kind == TASK_RECEIVE ? receive->grant : for_neighbour, bytes);
    return mail_send_for(mail, receive->owner, receive->peer, WIRE_GRANT, &receive->action, bytes, sizeof bytes);
}

/* ---- open, close ---- */

static bool tasks_orphan(struct mail *mail, struct task_list *list, const struct task_owner *owner)
{
    bool any = false;
    for (struct task *task = TAILQ_FIRST(list); task != nullptr; task = TAILQ_NEXT(task, entry)) {
        if (task->owner != owner)
            continue;
        any = true;
        task->owner = nullptr;
        if (list == &mail->posted && task->kind == TASK_RECEIVE)
            mail->transport->ops->cancel(mail->transport, &task->transfer);
    }
    return any;
}

bool mail_orphan(struct mail *mail, const struct task_owner *owner)
{
    bool any = tasks_orphan(mail, &mail->posted, owner);
    any = tasks_orphan(mail, &mail->receives, owner) || any;
    for (struct outbox *outbox = mail->backlog; outbox != nullptr; outbox = outbox->next) {
        any = tasks_orphan(mail, &outbox->small, owner) || any;
        any = tasks_orphan(mail, &outbox->payload, owner) || any;
    }
    for (struct outbox *outbox = mail->open; outbox != nullptr; outbox = outbox->next_open)
        if (outbox->open != nullptr && outbox->open->owner == owner)
            outbox->open->owner = nullptr;
    return any;
}

static enum status pool_post(struct mail *mail)
{
    struct task *task = nullptr;
    TRY(task_take(mail, TASK_POOL, &task));
    TRY(buffer_take(&mail->small, &task->parcel.buffer));
    task->parcel.data = task->parcel.buffer;
    task->parcel.bytes = mail->network_bytes;
    return task_submit(mail, task);
}

/* Keep the eager limit below the segment size, so that full segments always wait for a clear-to-send. */
static size_t eager_bytes(const struct mail *mail)
{
    size_t most = mail->transport->eager_limit;
    if (most >= WIRE_HEADER_BYTES + mail->segment)
        most = WIRE_HEADER_BYTES + mail->segment / 2;
    return most > SMALL_LEAST ? most : SMALL_LEAST;
}

enum status mail_open(struct mail *mail, size_t segment)
{
    const struct transport *transport = mail->transport;
    const bool uses_network = transport->node == nullptr || transport->mixed;
    mail->node = transport->node;
    mail->mixed = transport->mixed;
    mail->segment = segment;
    mail->bounce = (struct buffer_stack){.bytes = segment, .memory = &mail->region, .shared = mail->node};
    mail->small.memory = &mail->region;
    mail->ahead = segment * (transport->ahead > 0 ? transport->ahead : DEFAULT_AHEAD);
    mail->send_limit = transport->sends > 0 ? transport->sends : DEFAULT_SENDS;
    mail->receive_limit = transport->receives > 0 ? transport->receives : DEFAULT_RECEIVES;
    mail->network_bytes = eager_bytes(mail);
    mail->small.bytes = uses_network ? mail->network_bytes : 0;
    if (mail->node != nullptr && mail->small.bytes < WIRE_HEADER_BYTES + NODE_PAYLOAD_BYTES_MOST)
        mail->small.bytes = WIRE_HEADER_BYTES + NODE_PAYLOAD_BYTES_MOST;
    TAILQ_INIT(&mail->pool);
    TAILQ_INIT(&mail->receives);
    TAILQ_INIT(&mail->posted);
    TAILQ_INIT(&mail->spare);
    TRY(NEW_IN(&mail->region, mail->outbox, (size_t)transport->size));
    for (int peer = 0; peer < transport->size; peer++) {
        TAILQ_INIT(&mail->outbox[peer].small);
        TAILQ_INIT(&mail->outbox[peer].payload);
    }
    const int buffers = transport->size == 2 ? POOL_OF_PAIR : POOL_BUFFERS;
    for (int i = 0; i < buffers && uses_network; i++)
        TRY(pool_post(mail));
    return STATUS_OK;
}

void mail_close(struct mail *mail)
{
    mail->transport->ops->close(mail->transport);
    region_release(&mail->region);
}

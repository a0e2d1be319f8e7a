/* connection.c - the server's end of a control connection. */
#include "comm/control/connection.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/memory.h"

enum status blob_create(struct blob **out, enum control_type type, size_t payload)
{
    struct blob *blob = region_new(nullptr, 1, sizeof(struct blob) + CONTROL_HEADER_BYTES + payload);
    if (blob == nullptr)
        return STATUS_NO_MEMORY;
    blob->references = 1;
    blob->length = CONTROL_HEADER_BYTES + payload;
    control_header(blob->data, type, payload);
    *out = blob;
    return STATUS_OK;
}

unsigned char *blob_payload(struct blob *blob)
{
    return blob->data + CONTROL_HEADER_BYTES;
}

void blob_release(struct blob *blob)
{
    if (blob != nullptr && --blob->references == 0)
        free(blob);
}

void connection_init(struct connection *connection, int fd)
{
    *connection = (struct connection){.fd = fd};
}

static void drop_queue(struct connection *connection)
{
    for (size_t i = 0; i < connection->queued; i++)
        blob_release(connection->queue[i]);
    connection->queued = 0;
    connection->sent = 0;
}

void connection_close(struct connection *connection)
{
    if (connection->fd < 0)
        return;
    drop_queue(connection);
    control_reader_release(&connection->reader);
    close(connection->fd);
    connection->fd = -1;
}

static void pop(struct connection *connection)
{
    blob_release(connection->queue[0]);
    connection->queued--;
    connection->sent = 0;
    for (size_t i = 0; i < connection->queued; i++)
        connection->queue[i] = connection->queue[i + 1];
}

void connection_flush(struct connection *connection)
{
    while (connection->queued > 0) {
        struct blob *blob = connection->queue[0];
        ssize_t count = send(connection->fd, blob->data + connection->sent, blob->length - connection->sent,
                             MSG_NOSIGNAL | MSG_DONTWAIT);
        if (count < 0 && errno == EINTR)
            continue;
        if (count < 0 && (errno == EAGAIN || errno == EWOULDBLOCK))
            return;
        if (count < 0) { /* the next read reports the lost peer */
            connection->write_failed = true;
            drop_queue(connection);
            return;
        }
        connection->sent += (size_t)count;
        if (connection->sent == blob->length)
            pop(connection);
    }
}

void connection_send(struct connection *connection, struct blob *blob)
{
    if (connection->fd < 0 || connection->write_failed)
        return;
    if (connection->queued == CONNECTION_QUEUE) { /* the peer has stopped reading, so stop sending to it */
        connection->write_failed = true;
        drop_queue(connection);
        return;
    }
    blob->references++;
    connection->queue[connection->queued++] = blob;
    connection_flush(connection);
}

enum status connection_send_copy(struct connection *connection, enum control_type type, const void *payload,
                                 size_t length)
{
    struct blob *blob = nullptr;
    TRY(blob_create(&blob, type, length));
    memcpy(blob_payload(blob), payload, length);
    connection_send(connection, blob);
    blob_release(blob);
    return STATUS_OK;
}

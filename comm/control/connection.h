/* connection.h - the server's end of a control connection, with a non-blocking queue of reference-counted frames. */
#ifndef CHORALE_COMM_BOOTSTRAP_CONNECTION_H
#define CHORALE_COMM_BOOTSTRAP_CONNECTION_H

#include <stddef.h>

#include "base/status.h"
#include "comm/control/control.h"

struct blob {
    size_t references;
    size_t length;
    unsigned char data[];
};

/* Create a frame whose payload is `payload` bytes long and zeroed. The caller holds one reference. */
enum status blob_create(struct blob **blob, enum control_type type, size_t payload);
unsigned char *blob_payload(struct blob *blob);
void blob_release(struct blob *blob); /* drops one reference; accepts NULL */

constexpr int CONNECTION_QUEUE = 8; /* queue capacity; the protocol needs at most four frames per worker */

struct connection {
    int fd; /* -1: none */
    struct control_reader reader;
    struct blob *queue[CONNECTION_QUEUE];
    size_t queued;
    size_t sent;       /* bytes of queue[0] already written */
    bool ready;        /* set by members_poll() */
    bool ended;        /* the peer has closed its sending side, but might still be reading */
    bool write_failed; /* outgoing frames are dropped, but reading continues */
};

void connection_init(struct connection *connection, int fd);
void connection_close(struct connection *connection); /* fd becomes -1; may be called again */
/* Queue a reference to the frame and start sending. A closed or failed connection drops the frame. */
void connection_send(struct connection *connection, struct blob *blob);
void connection_flush(struct connection *connection);
/* Like connection_send(), with a new frame that holds a copy of `payload`. */
enum status connection_send_copy(struct connection *connection, enum control_type type, const void *payload,
                                 size_t length);

#endif

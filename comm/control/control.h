/* control.h - the wire protocol between workers and the control server (the local launcher, or rank 0).
 *
 * A frame has an 8-byte header (payload length and type, 32-bit little-endian each) and a payload. Readers validate the
 * type, the length and all fields.
 *
 *   server -> worker: CHALLENGE on connect, WELCOME once all have sent HELLO, GATHERED, GOODBYE_ACK, STOP, ASK
 *   worker -> server: HELLO in reply to CHALLENGE, COLLECT (one at a time), ABORT, GOODBYE, ANSWER in reply to ASK
 *
 * ASK is the heartbeat. After a timeout it also requests each worker's pending operations.
 * HALT goes both ways, and implements job_halts().
 */
#ifndef CHORALE_COMM_BOOTSTRAP_CONTROL_H
#define CHORALE_COMM_BOOTSTRAP_CONTROL_H

#include <pthread.h>
#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "comm/control/auth.h"

enum control_type {
    CONTROL_CHALLENGE = 1, /* version (4 bytes), nonce                               */
    CONTROL_HELLO,         /* struct control_hello                                     */
    CONTROL_WELCOME,       /* HMAC, then the server's struct control_process and host name */
    CONTROL_COLLECT,       /* sequence, a struct pattern's kind and argument (4 bytes each), the worker's bytes */
    CONTROL_GATHERED,      /* sequence (4 bytes), the result of COLLECT (pattern.h)    */
    CONTROL_ABORT,         /* status (4 bytes), text                                   */
    CONTROL_GOODBYE,       /* empty                                                    */
    CONTROL_GOODBYE_ACK,   /* empty                                                    */
    CONTROL_STOP,          /* the dead worker's struct control_process, status (4 bytes), text */
    /* Two 4-byte fields. The first is the heartbeat interval in ms, or 0 to request the worker's pending operations.
     * The second is 1 if any worker is in a phase without a deadline. */
    CONTROL_ASK,
    CONTROL_ANSWER, /* activity (4 bytes, see bootstrap/activity.h), then an optional list of pending operations */
    /* From a worker: the earliest step at which it can halt (8 bytes). After the first such frame, the server asks all
     * workers for theirs with an empty frame. It finally sends the latest of these steps to all. */
    CONTROL_HALT,
    CONTROL_SAVES, /* empty; implements job_saves_on_signal() */
    CONTROL_TYPES
};

enum {
    CONTROL_HEADER_BYTES = 8,
    CONTROL_TOKEN_BYTES = AUTH_TOKEN_BYTES,
    CONTROL_TOKEN_TEXT = 2 * CONTROL_TOKEN_BYTES + 1, /* in hexadecimal, with the NUL */
    CONTROL_HOST_BYTES = 64,
    CONTROL_CHALLENGE_BYTES = 4 + AUTH_NONCE_BYTES,
    CONTROL_PROCESS_BYTES = 12,
    CONTROL_HELLO_FIXED = AUTH_MAC_BYTES + AUTH_NONCE_BYTES + CONTROL_PROCESS_BYTES + 3 * 4,
    CONTROL_HELLO_BYTES = CONTROL_HELLO_FIXED + CONTROL_HOST_BYTES, /* maximum */
    CONTROL_WELCOME_FIXED = AUTH_MAC_BYTES + CONTROL_PROCESS_BYTES,
    CONTROL_WELCOME_BYTES = CONTROL_WELCOME_FIXED + CONTROL_HOST_BYTES, /* maximum */
    CONTROL_TEXT_BYTES = 1023,
    CONTROL_GATHER_BYTES = 65536,
    CONTROL_COLLECT_FIXED = 3 * 4,
    CONTROL_ANSWER_BYTES = 16384,
    CONTROL_WORKERS = 1024
};

/* Deadlines in seconds. */
constexpr double CONTROL_DEFAULT_DEADLINE = 30.0;
constexpr double CONTROL_SHORTEST_DEADLINE = 1e-3;
constexpr double CONTROL_LONGEST_DEADLINE = 86400.0;

/* The text of a STOP, with STATUS_REFUSED, after which a worker that has not joined yet connects again.
 * These bytes are part of the protocol. */
#define CONTROL_CROWDED "join the job: other programs keep connecting to the job's port: stop them, or use another port"
bool control_stop_is_crowded(enum status status, const char *text);

/* Limits on the payload of a frame, in bytes. */
#define CONTROL_CLIENT_LIMIT ((size_t)CONTROL_HELLO_BYTES)                          /* a worker's first frame */
#define CONTROL_MEMBER_LIMIT ((size_t)CONTROL_GATHER_BYTES + CONTROL_COLLECT_FIXED) /* a worker's later frames */
#define CONTROL_UNKNOWN_SERVER_LIMIT ((size_t)CONTROL_CHALLENGE_BYTES)              /* the server's first frame */
/* The server's later frames. Compression can lengthen random bytes by less than a thousandth. */
#define CONTROL_WORKER_LIMIT ((size_t)CONTROL_GATHER_BYTES * (CONTROL_WORKERS + 1))

/* Identifies a process. If the process dies, a worker on the same node removes the leftover shared-memory files. */
struct control_process {
    uint32_t pid;    /* 0: none */
    uint64_t memory; /* host_identity.memory */
};

struct control_hello {
    unsigned char nonce[AUTH_NONCE_BYTES];
    uint32_t rank, size;
    struct control_process process;
    uint32_t deadline_ms; /* this worker's timeout for all-gathers */
    char host[CONTROL_HOST_BYTES + 1];
};

/* Reads frames incrementally from a non-blocking socket. Initialise it with zeros. */
struct control_reader {
    unsigned char header[CONTROL_HEADER_BYTES];
    size_t have; /* bytes of header and payload so far */
    unsigned char *payload;
    size_t capacity;
};

/* The payload is valid until the next control_read(). */
struct control_frame {
    enum control_type type;
    const unsigned char *payload;
    size_t length;
};

/* Returns STATUS_OK for a complete frame, STATUS_AGAIN for a partial one, and STATUS_PEER_LOST at EOF. An unknown type
 * or a payload above `limit` is STATUS_FORMAT. May also return STATUS_IO or STATUS_NO_MEMORY. */
enum status control_read(struct control_reader *reader, int fd, size_t limit, struct control_frame *frame);
void control_reader_release(struct control_reader *reader);

void control_header(unsigned char header[CONTROL_HEADER_BYTES], enum control_type type, size_t payload);

/* Start a thread with all signals blocked. *wake is a new eventfd for waking the thread. The caller must close *wake
 * unless the value is negative. */
enum status control_thread_start(pthread_t *thread, int *wake, void *(*run)(void *), void *argument);

/* Returns true for the errors that a dead or hung worker causes. */
bool control_is_loss(enum status status);

/* Clamp a deadline to the valid range. Values <= 0 select the default. */
double control_deadline(double seconds);
constexpr int CONTROL_STALL_MS = 6000; /* the shortest heartbeat timeout; a busy machine can stall this long */
/* Returns the number of consecutive missed heartbeats after which a peer counts as hung. */
int control_missed_beats_most(uint32_t beat_ms);
void control_host_name(char name[CONTROL_HOST_BYTES + 1]); /* "localhost" if gethostname() fails */

/* Copy untrusted bytes into a string of `length` + 1 bytes, replacing control characters with spaces. */
void control_line_get(char *text, const unsigned char *bytes, size_t length);

void control_put_u32(unsigned char *bytes, uint32_t value);
uint32_t control_get_u32(const unsigned char *bytes);
void control_put_u64(unsigned char *bytes, uint64_t value);
uint64_t control_get_u64(const unsigned char *bytes);

/* `bytes` must hold CONTROL_PROCESS_BYTES. */
void control_process_put(unsigned char *bytes, const struct control_process *process);
struct control_process control_process_get(const unsigned char *bytes);

/* The payload has CONTROL_CHALLENGE_BYTES. Decoding returns STATUS_FORMAT for another protocol version. */
void control_challenge_put(unsigned char *payload, const unsigned char nonce[AUTH_NONCE_BYTES]);
enum status control_challenge_get(const struct control_frame *frame, unsigned char nonce[AUTH_NONCE_BYTES]);

/* Encode HELLO into a buffer of CONTROL_HELLO_BYTES and return its length. `nonce` is the server's. */
size_t control_hello_put(unsigned char *payload, const struct control_hello *hello,
                         const unsigned char token[CONTROL_TOKEN_BYTES], const unsigned char nonce[AUTH_NONCE_BYTES]);
/* Returns STATUS_FORMAT for a malformed frame. Returns STATUS_REFUSED for a wrong token, but still fills *hello. */
enum status control_hello_get(const struct control_frame *frame, const unsigned char token[CONTROL_TOKEN_BYTES],
                              const unsigned char nonce[AUTH_NONCE_BYTES], struct control_hello *hello);

/* Encode an error for ABORT or STOP, truncating long texts. Returns the length, at most 4 + CONTROL_TEXT_BYTES. */
size_t control_text_put(unsigned char *payload, enum status status, const char *text);
/* Decode an error. `text` must hold CONTROL_TEXT_BYTES + 1 bytes. Invalid error codes decode as STATUS_INTERNAL. */
enum status control_text_get(const unsigned char *payload, size_t length, enum status *status, char *text);

/* Encode as lowercase hexadecimal. `text` needs 2 * count + 1 bytes. */
void control_hex_put(const unsigned char *bytes, size_t count, char *text);
/* Returns the number of bytes decoded, or -1 if the text is invalid or encodes more than `most`. */
int control_hex_get(const char *text, unsigned char *bytes, size_t most);
void control_token_text(const unsigned char token[CONTROL_TOKEN_BYTES], char text[CONTROL_TOKEN_TEXT]);
enum status control_token_parse(const char *text, unsigned char token[CONTROL_TOKEN_BYTES]);

#endif

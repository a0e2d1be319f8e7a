/* control.c - framing and fields of the control protocol. */
#include "comm/control/control.h"

#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/memory.h"

#define PROTOCOL 0x63683130u /* "ch10": magic number and version */

enum { FIELDS_BYTES = 12 + CONTROL_PROCESS_BYTES }; /* size of HELLO's fields between nonce and host name */

enum status control_thread_start(pthread_t *thread, int *wake, void *(*run)(void *), void *argument)
{
    sigset_t all, before;
    *wake = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (*wake < 0)
        return fail(STATUS_IO, "control channel: eventfd: %s", strerror(errno));
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    const int error = pthread_create(thread, nullptr, run, argument);
    pthread_sigmask(SIG_SETMASK, &before, nullptr);
    return error == 0 ? STATUS_OK : fail(STATUS_IO, "control channel: cannot start a thread: %s", strerror(error));
}

bool control_is_loss(enum status status)
{
    return status == STATUS_PEER_LOST || status == STATUS_TIMEOUT;
}

double control_deadline(double seconds)
{
    if (!(seconds > 0))
        return CONTROL_DEFAULT_DEADLINE;
    if (seconds < CONTROL_SHORTEST_DEADLINE)
        return CONTROL_SHORTEST_DEADLINE;
    return seconds < CONTROL_LONGEST_DEADLINE ? seconds : CONTROL_LONGEST_DEADLINE;
}

int control_missed_beats_most(uint32_t beat_ms)
{
    constexpr int SILENCES = 8;
    return beat_ms * SILENCES >= CONTROL_STALL_MS || beat_ms == 0 ? SILENCES : (int)(CONTROL_STALL_MS / beat_ms) + 1;
}

void control_host_name(char name[CONTROL_HOST_BYTES + 1])
{
    name[CONTROL_HOST_BYTES] = '\0';
    if (gethostname(name, CONTROL_HOST_BYTES) != 0)
        memcpy(name, "localhost", sizeof "localhost");
}

void control_put_u32(unsigned char *bytes, uint32_t value)
{
    for (int i = 0; i < 4; i++)
        bytes[i] = (unsigned char)(value >> (8 * i));
}

uint32_t control_get_u32(const unsigned char *bytes)
{
    return (uint32_t)bytes[0] | (uint32_t)bytes[1] << 8 | (uint32_t)bytes[2] << 16 | (uint32_t)bytes[3] << 24;
}

void control_put_u64(unsigned char *bytes, uint64_t value)
{
    control_put_u32(bytes, (uint32_t)value);
    control_put_u32(bytes + 4, (uint32_t)(value >> 32));
}

uint64_t control_get_u64(const unsigned char *bytes)
{
    return control_get_u32(bytes) | (uint64_t)control_get_u32(bytes + 4) << 32;
}

void control_process_put(unsigned char *bytes, const struct control_process *process)
{
    control_put_u32(bytes, process->pid);
    control_put_u64(bytes + 4, process->memory);
}

struct control_process control_process_get(const unsigned char *bytes)
{
    return (struct control_process){.pid = control_get_u32(bytes), .memory = control_get_u64(bytes + 4)};
}

void control_header(unsigned char header[CONTROL_HEADER_BYTES], enum control_type type, size_t payload)
{
    control_put_u32(header, (uint32_t)payload);
    control_put_u32(header + 4, (uint32_t)type);
}

/* One recv() for at most `wanted` bytes. */
static enum status read_some(int fd, unsigned char *to, size_t wanted, size_t *got)
{
    for (;;) {
        ssize_t bytes = recv(fd, to, wanted, MSG_DONTWAIT);
        if (bytes > 0) {
            *got = (size_t)bytes;
            return STATUS_OK;
        }
        if (bytes == 0)
            return fail(STATUS_PEER_LOST, "control channel: closed by the other side");
        if (errno == EAGAIN || errno == EWOULDBLOCK)
            return STATUS_AGAIN;
        if (errno == ECONNRESET || errno == EPIPE)
            return fail(STATUS_PEER_LOST, "control channel: %s", strerror(errno));
        if (errno != EINTR)
            return fail(STATUS_IO, "control channel: read: %s", strerror(errno));
    }
}

/* Validate the header and allocate the payload buffer. */
static enum status header_check(struct control_reader *reader, size_t limit)
{
    size_t length = control_get_u32(reader->header);
    uint32_t type = control_get_u32(reader->header + 4);
    if (type == 0 || type >= CONTROL_TYPES)
        return fail(STATUS_FORMAT, "control channel: unknown message type %lu", (unsigned long)type);
    if (length > limit)
        return fail(STATUS_FORMAT, "control channel: message of %zu bytes exceeds the limit of %zu", length, limit);
    return GROW(reader->payload, reader->capacity, length);
}

enum status control_read(struct control_reader *reader, int fd, size_t limit, struct control_frame *frame)
{
    for (;;) {
        size_t got = 0;
        if (reader->have < CONTROL_HEADER_BYTES) {
            enum status status =
                read_some(fd, reader->header + reader->have, CONTROL_HEADER_BYTES - reader->have, &got);
            if (status != STATUS_OK)
                return status;
            reader->have += got;
            if (reader->have == CONTROL_HEADER_BYTES)
                TRY(header_check(reader, limit));
            continue;
        }
        size_t length = control_get_u32(reader->header);
        size_t have = reader->have - CONTROL_HEADER_BYTES;
        if (have == length) {
            *frame = (struct control_frame){.type = (enum control_type)control_get_u32(reader->header + 4),
                                            .payload = reader->payload,
                                            .length = length};
            reader->have = 0;
            return STATUS_OK;
        }
        enum status status = read_some(fd, reader->payload + have, length - have, &got);
        if (status != STATUS_OK)
            return status;
        reader->have += got;
    }
}

void control_reader_release(struct control_reader *reader)
{
    free(reader->payload);
    *reader = (struct control_reader){.have = 0};
}

void control_line_get(char *text, const unsigned char *bytes, size_t length)
{
    for (size_t i = 0; i < length; i++)
        text[i] = bytes[i] >= ' ' && bytes[i] != 127 ? (char)bytes[i] : ' ';
    text[length] = '\0';
}

void control_challenge_put(unsigned char *payload, const unsigned char nonce[AUTH_NONCE_BYTES])
{
    control_put_u32(payload, PROTOCOL);
    memcpy(payload + 4, nonce, AUTH_NONCE_BYTES);
}

enum status control_challenge_get(const struct control_frame *frame, unsigned char nonce[AUTH_NONCE_BYTES])
{
    if (frame->type != CONTROL_CHALLENGE || frame->length != CONTROL_CHALLENGE_BYTES ||
        control_get_u32(frame->payload) != PROTOCOL)
        return fail(STATUS_FORMAT, "the peer is not chorale, or is a different version");
    memcpy(nonce, frame->payload + 4, AUTH_NONCE_BYTES);
    return STATUS_OK;
}

/* Layout: HMAC, nonce, fields, host name. */
size_t control_hello_put(unsigned char *payload, const struct control_hello *hello,
                         const unsigned char token[CONTROL_TOKEN_BYTES], const unsigned char nonce[AUTH_NONCE_BYTES])
{
    const size_t host = strnlen(hello->host, CONTROL_HOST_BYTES);
    unsigned char *body = payload + AUTH_MAC_BYTES, *fields = body + AUTH_NONCE_BYTES;
    memcpy(body, hello->nonce, AUTH_NONCE_BYTES);
    control_put_u32(fields, hello->rank);
    control_put_u32(fields + 4, hello->size);
    control_put_u32(fields + 8, hello->deadline_ms);
    control_process_put(fields + 12, &hello->process);
    memcpy(fields + FIELDS_BYTES, hello->host, host);
    auth_mac(token, AUTH_WORKER, nonce, hello->nonce, fields, FIELDS_BYTES + host, payload);
    return CONTROL_HELLO_FIXED + host;
}

enum status control_hello_get(const struct control_frame *frame, const unsigned char token[CONTROL_TOKEN_BYTES],
                              const unsigned char nonce[AUTH_NONCE_BYTES], struct control_hello *hello)
{
    unsigned char mac[AUTH_MAC_BYTES];
    if (frame->type != CONTROL_HELLO || frame->length < CONTROL_HELLO_FIXED || frame->length > CONTROL_HELLO_BYTES)
        return fail(STATUS_FORMAT, "control channel: the first message is not a valid HELLO");
    const unsigned char *body = frame->payload + AUTH_MAC_BYTES, *fields = body + AUTH_NONCE_BYTES;
    const size_t host = frame->length - CONTROL_HELLO_FIXED;
    memcpy(hello->nonce, body, AUTH_NONCE_BYTES);
    hello->rank = control_get_u32(fields);
    hello->size = control_get_u32(fields + 4);
    hello->deadline_ms = control_get_u32(fields + 8);
    hello->process = control_process_get(fields + 12);
    control_line_get(hello->host, fields + FIELDS_BYTES, host);
    auth_mac(token, AUTH_WORKER, nonce, hello->nonce, fields, FIELDS_BYTES + host, mac);
    if (!auth_equal(mac, frame->payload))
        return fail(STATUS_REFUSED, "wrong token");
    return STATUS_OK;
}

size_t control_text_put(unsigned char *payload, enum status status, const char *text)
{
    size_t length = strnlen(text, CONTROL_TEXT_BYTES);
    control_put_u32(payload, (uint32_t)(int32_t)status);
    memcpy(payload + 4, text, length);
    return 4 + length;
}

enum status control_text_get(const unsigned char *payload, size_t length, enum status *status, char *text)
{
    if (length < 4 || length > 4 + CONTROL_TEXT_BYTES)
        return fail(STATUS_FORMAT, "control channel: error text has an invalid length of %zu bytes", length);
    int32_t code = (int32_t)control_get_u32(payload);
    *status = code < STATUS_OK && code >= STATUS_INTERRUPTED ? (enum status)code : STATUS_INTERNAL;
    control_line_get(text, payload + 4, length - 4);
    return STATUS_OK;
}

bool control_stop_is_crowded(enum status status, const char *text)
{
    return status == STATUS_REFUSED && strcmp(text, CONTROL_CROWDED) == 0;
}

static const char digits[] = "0123456789abcdef";

void control_hex_put(const unsigned char *bytes, size_t count, char *text)
{
    for (size_t i = 0; i < count; i++) {
        text[2 * i] = digits[bytes[i] >> 4];
        text[2 * i + 1] = digits[bytes[i] & 15];
    }
    text[2 * count] = '\0';
}

int control_hex_get(const char *text, unsigned char *bytes, size_t most)
{
    const size_t length = strlen(text), count = length / 2;
    if (length % 2 != 0 || count > most)
        return -1;
    for (size_t i = 0; i < count; i++) {
        const char *high = strchr(digits, text[2 * i]), *low = strchr(digits, text[2 * i + 1]);
        if (high == nullptr || low == nullptr)
            return -1;
        bytes[i] = (unsigned char)((high - digits) * 16 + (low - digits));
    }
    return (int)count;
}

void control_token_text(const unsigned char token[CONTROL_TOKEN_BYTES], char text[CONTROL_TOKEN_TEXT])
{
    control_hex_put(token, CONTROL_TOKEN_BYTES, text);
}

enum status control_token_parse(const char *text, unsigned char token[CONTROL_TOKEN_BYTES])
{
    if (control_hex_get(text, token, CONTROL_TOKEN_BYTES) == CONTROL_TOKEN_BYTES)
        return STATUS_OK;
    /* The token is secret: keep it out of the message. */
    return fail(STATUS_USAGE, "CHORALE_TOKEN: expected %d hexadecimal digits", CONTROL_TOKEN_TEXT - 1);
}

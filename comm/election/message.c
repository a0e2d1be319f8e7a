/* message.c - see message.h. */
#include "comm/election/message.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "base/hash.h"

#define PROTOCOL "sites 2" /* Change this with any message between sites, also those of the log. */

static_assert(sizeof(struct greeting) == 776, "the greeting's layout is frozen");
static_assert(sizeof(struct message) > 1500, "a probe must fill a packet");

static uint64_t hash_text(uint64_t hash, const char *text)
{
    return hash_bytes(hash, text, strlen(text) + 1);
}

void message_init(const struct election_request *request, const char *address, uint64_t incarnation,
                  struct message *message)
{
    struct greeting *greeting = &message->greeting;
    memset(message, 0, sizeof *message);
    greeting->incarnation = incarnation;
    greeting->site = request->site;
    greeting->kind = MESSAGE_STATUS;
    greeting->sites = request->sites;
    greeting->protocol = hash_text(hash_text(HASH_START, PROTOCOL), request->release);
    (void)snprintf(greeting->address, sizeof greeting->address, "%s", address);
    (void)snprintf(greeting->release, sizeof greeting->release, "%s", request->release);
    for (int i = 0; i < ELECTION_SETTINGS; i++) {
        struct message_setting *setting = &message->setting[i];
        setting->hash = hash_text(HASH_START, request->setting[i].value);
        (void)snprintf(setting->text, sizeof setting->text, "%s", request->setting[i].value);
    }
}

/* ---- sending and receiving ---- */

/* Sign the first `bytes` of a message. */
static void sign(const unsigned char token[AUTH_TOKEN_BYTES], const struct message *message, size_t bytes,
                 unsigned char mac[AUTH_MAC_BYTES])
{
    static const unsigned char label[AUTH_NONCE_BYTES] = "notice 1";
    auth_mac(token, AUTH_WORKER, label, label, message, bytes, mac);
}

static bool has_signature_at(const unsigned char token[AUTH_TOKEN_BYTES], const struct message *message, size_t offset)
{
    unsigned char mac[AUTH_MAC_BYTES];
    sign(token, message, offset, mac);
    return auth_equal(mac, (const unsigned char *)message + offset);
}

/* The empty buffer of a new socket has room for the whole message. */
bool message_send(int fd, const unsigned char token[AUTH_TOKEN_BYTES], struct message *message, bool to_stranger)
{
    const size_t bytes = to_stranger ? sizeof message->greeting : sizeof *message;
    sign(token, message, offsetof(struct greeting, mac), message->greeting.mac);
    sign(token, message, offsetof(struct message, mac), message->mac);
    return send(fd, message, bytes, MSG_NOSIGNAL | MSG_DONTWAIT) == (ssize_t)bytes;
}

static void end_strings(struct message *message)
{
    struct greeting *greeting = &message->greeting;
    greeting->address[sizeof greeting->address - 1] = '\0';
    greeting->release[sizeof greeting->release - 1] = '\0';
    greeting->other_address[sizeof greeting->other_address - 1] = '\0';
    message->seen_address[sizeof message->seen_address - 1] = '\0';
    for (int i = 0; i < ELECTION_SETTINGS; i++)
        message->setting[i].text[sizeof message->setting[i].text - 1] = '\0';
}

bool message_is_from_stranger(const struct message *own, const struct inbox *inbox)
{
    return !inbox->is_signed || inbox->message.greeting.protocol != own->greeting.protocol;
}

enum status message_receive(int fd, const unsigned char token[AUTH_TOKEN_BYTES], const struct message *own,
                            struct inbox *inbox)
{
    struct message *message = &inbox->message;
    const ssize_t got = recv(fd, (char *)message + inbox->bytes, sizeof *message - inbox->bytes, MSG_DONTWAIT);
    if (got < 0 && (errno == EAGAIN || errno == EINTR))
        return STATUS_AGAIN;
    if (got <= 0)
        return STATUS_PEER_LOST;
    inbox->bytes += (size_t)got;
    if (inbox->bytes < sizeof message->greeting)
        return STATUS_AGAIN;
    inbox->is_signed = has_signature_at(token, message, offsetof(struct greeting, mac));
    if (!message_is_from_stranger(own, inbox)) {
        if (inbox->bytes < sizeof *message)
            return STATUS_AGAIN;
        inbox->is_signed = has_signature_at(token, message, offsetof(struct message, mac));
    }
    end_strings(message);
    return STATUS_OK;
}

/* ---- sites of other jobs ---- */

static struct difference differs_in(const char *name, const char *theirs, const char *ours, const char *cure)
{
    struct difference difference = {.cure = cure};
    (void)snprintf(difference.what, sizeof difference.what, "another %s (%.151s there, %.151s here)", name, theirs,
                   ours);
    return difference;
}

struct difference message_difference(const struct election_request *request, const struct message *own,
                                     const struct inbox *inbox)
{
    const struct greeting *greeting = &inbox->message.greeting;
    if (!inbox->is_signed)
        return (struct difference){"another token", "give all sites the same CHORALE_JOB_TOKEN"};
    if (greeting->protocol != own->greeting.protocol)
        return differs_in("release of chorale", greeting->release, request->release,
                          "install the same release on all sites");
    if (greeting->sites != request->sites || greeting->site < 0 || greeting->site >= request->sites) {
        char theirs[16], ours[16];
        (void)snprintf(theirs, sizeof theirs, "%d", greeting->sites);
        (void)snprintf(ours, sizeof ours, "%d", request->sites);
        return differs_in("number of sites", theirs, ours, "give all sites the same one");
    }
    for (int i = 0; i < ELECTION_SETTINGS; i++) {
        const struct message_setting *theirs = &inbox->message.setting[i], *ours = &own->setting[i];
        if (theirs->hash != ours->hash)
            return differs_in(request->setting[i].name, theirs->text, ours->text, request->setting[i].cure);
    }
    return (struct difference){.cure = nullptr};
}

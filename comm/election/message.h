/* message.h - the one message of the election. A probe is a new TCP connection to a site's first port, on which each
 * side sends one message. It is signed with the job's token, but not encrypted. The structs travel as they are, so they
 * have no padding, and all sites must have the same byte order. */
#ifndef CHORALE_COMM_ELECTION_MESSAGE_H
#define CHORALE_COMM_ELECTION_MESSAGE_H

#include "comm/control/address.h"
#include "comm/control/auth.h"
#include "comm/election/election.h"

enum { MESSAGE_STATUS = 5, MESSAGE_REFUSAL = 7 }; /* the kinds, which are the same in all releases */

/* The beginning of a message has the same layout in all releases, so that each can refuse the others by name. */
struct greeting {
    uint64_t incarnation; /* random for each process */
    uint64_t nonce;       /* numbers the sender's probes */
    uint64_t unused_1;
    int32_t site, unused_2;
    char address[ADDRESS_BYTES]; /* where the sender listens */
    char release[72];
    uint64_t to_incarnation, to_nonce; /* An answer repeats those of the probe, so it cannot be replayed. */
    int32_t kind, sites, unused_3[4];
    uint64_t protocol, unused_4[5];
    uint64_t is_in_job;                /* not 0 if the sender has a model of the job, or is about to get one */
    char other_address[ADDRESS_BYTES]; /* of a site that the sender reaches and the receiver does not; or empty */
    unsigned char mac[AUTH_MAC_BYTES];
};

/* The reasons for which a site suspects another one. */
enum suspicion { SUSPECT_UNSTABLE, SUSPECT_CONTROL_PORT, SUSPECT_STAR_PORT, SUSPECT_DATA_PORT, SUSPICIONS };

/* What a site tells all others about itself. */
struct site_status {
    uint64_t version;   /* rises with each change, because messages can overtake each other */
    uint64_t ballot;    /* rises with each election_begin() */
    uint64_t freshness; /* see election_begin() */
    uint64_t demotion;  /* the member with the lowest value leads */
    site_set reaches;   /* the sites that answer its probes */
    site_set suspects[SUSPICIONS];
    uint64_t generation; /* a random number while the site is a member, and 0 while it votes */
    site_set members;    /* of that generation, or of its vote; empty if it finds no majority */
    int32_t leader;
    int32_t has_progress; /* it has committed a meeting in that generation */
};

struct message_setting {
    uint64_t hash;
    char text[152]; /* the beginning of the value, for the user */
};

/* The message is longer than an Ethernet frame, so a path that drops full packets fails the probe too. */
struct message {
    struct greeting greeting;
    struct site_status status;
    /* From a leader: the process and the ballot of the receiver's vote for this generation. */
    uint64_t invited_incarnation, invited_ballot;
    char seen_address[64]; /* in an answer: where the probe came from, which reveals NAT */
    uint64_t age_ms;       /* of the sender's election */
    struct message_setting setting[ELECTION_SETTINGS];
    unsigned char mac[AUTH_MAC_BYTES];
};

/* A message that arrives in pieces. Initialise it with zeros. */
struct inbox {
    struct message message;
    size_t bytes;
    bool is_signed; /* with this job's token */
};

/* Fill in the fields that never change. `address` is this site's numeric one. */
void message_init(const struct election_request *request, const char *address, uint64_t incarnation,
                  struct message *message);
/* Sign and send a message on a new connection, without a wait. A stranger gets only the greeting. */
bool message_send(int fd, const unsigned char token[AUTH_TOKEN_BYTES], struct message *message, bool to_stranger);
/* Read what has arrived, without a wait. Returns STATUS_AGAIN until the message is complete, and STATUS_PEER_LOST, without
 * a text, if the connection ends before that. Of a stranger's message, only the greeting is valid. */
enum status message_receive(int fd, const unsigned char token[AUTH_TOKEN_BYTES], const struct message *own,
                            struct inbox *inbox);
/* A stranger has another token or another release. */
bool message_is_from_stranger(const struct message *own, const struct inbox *inbox);

/* How a site of another job differs from this one. */
struct difference {
    char what[400];   /* completes "the site has ..." */
    const char *cure; /* NULL if nothing differs */
};
struct difference message_difference(const struct election_request *request, const struct message *own,
                                     const struct inbox *inbox);

#endif

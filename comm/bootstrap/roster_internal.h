/* roster_internal.h - what roster.c and roster_sites.c share. */
#ifndef CHORALE_COMM_BOOTSTRAP_ROSTER_INTERNAL_H
#define CHORALE_COMM_BOOTSTRAP_ROSTER_INTERNAL_H

#include "comm/bootstrap/roster.h"

/* Identifies one process. Like the records of all-gathers, it assumes that all hosts have the same byte order. */
struct contact {
    uint64_t life;   /* random; a restarted worker has another one */
    uint64_t ticket; /* random for each attempt, so that an old invitation cannot be replayed */
    uint64_t memory; /* host_identity.memory */
    int32_t worker, pid;
    char address[ADDRESS_BYTES], host[CONTROL_HOST_BYTES + 8];
};

enum notice_kind {
    NOTICE_APPLY,   /* the sender is no member yet */
    NOTICE_PRESENT, /* the sender is a member; among sites, it accepts an invitation */
    NOTICE_INVITE,
    NOTICE_DROP, /* the job continues without the receiver */
    NOTICE_END,  /* the job cannot continue, and the sender prints the reason */
    /* Only sites send the following kinds. */
    NOTICE_SEEK,    /* the sender is in no generation */
    NOTICE_RUNNING, /* an answer: the sender is in a generation */
    NOTICE_REFUSE   /* an answer: the receiver has another token, number of sites or identity */
};

struct notice {
    struct contact from;
    uint64_t life, ticket; /* the receiver's, as far as the sender knows them */
    int32_t kind, workers;
    int32_t generation, rank, size, port; /* NOTICE_INVITE */
    /* The rest is for sites. */
    uint64_t identity[JOB_IDENTITY_PARTS], seniority;
    char leader[ADDRESS_BYTES]; /* the address of the site that the sender expects to lead */
    unsigned char mac[AUTH_MAC_BYTES];
};

enum presence { ABSENT, AWAITED, PRESENT, DEAD, SILENT };

struct seat {
    struct contact member, applicant;
    enum presence presence; /* ABSENT: the worker is not in the current generation */
    bool applies;
    double quiet; /* seconds of waiting since the member's last notice */
};

struct roster {
    struct environment env;
    struct job_options options;
    double deadline;
    int listener;
    char address[ADDRESS_BYTES]; /* worker 0's */
    struct contact self;
    struct seat *seat;       /* by worker */
    struct contact *members; /* by rank */
    int generation;          /* -1 until this process is a member */
    double unanswered;       /* seconds that this process has applied without an answer */
    bool dropped, ended, invited;
    struct notice invitation;
    /* The invitation's connection, or -1. It stays open until this worker has joined, so the leader sees a death. */
    int lifeline;
    uint64_t look_due;
    struct seeker *seeker; /* NULL unless the workers are sites */
};

/* ---- roster.c ---- */

/* Fill in the sender and the signature. */
void notice_sign(const struct roster *roster, const struct contact *to, struct notice *notice);
/* Read one whole notice without a wait, and end its strings. Returns false if there is none. */
bool notice_receive(const struct roster *roster, int fd, struct notice *notice, bool *is_signed);
/* Handle the notices that have arrived. */
void roster_read(struct roster *roster);

/* ---- roster_sites.c ---- */

/* Set roster->seeker and roster->listener. */
enum status seeker_open(struct roster *roster) MUST_CHECK;
void seeker_close(struct seeker *seeker); /* accepts NULL */
/* Handle another site's notice, and answer on its connection. */
void seeker_answer(struct roster *roster, int fd, const struct notice *notice, bool is_signed);
void seeker_begin(struct roster *roster); /* the previous generation has ended */
/* Wait until this site is invited, or may invite those whose seats are then PRESENT. */
enum status seeker_roll_call(struct roster *roster) MUST_CHECK;
/* Wait until the sites at the other ends of these connections have accepted their invitations. Close the connection
 * of one that has not, and set it to -1. Without this, two leaders could wait for each other. */
void seeker_await_acceptance(struct roster *roster, int *connection, int count);
void seeker_entered(struct roster *roster); /* roster->members has a new generation */
bool seeker_wants_regroup(struct roster *roster);

#endif

/* What the sentinels of the built-in registers (paxos.h) say to each other: the argument and the answer of the
 * operation `acceptor`. Both have the same fields. An answer repeats what its request was about, so the way that it
 * came by need not be known. Pure. */
#ifndef KV_SENTINEL_PAXOS_PAXOS_MESSAGE_H
#define KV_SENTINEL_PAXOS_PAXOS_MESSAGE_H

#include "kvcore/topology/register_value.h"
#include "sentinel/paxos/paxos_members.h"

/* The register that holds the newest list of members. Its name is not valid for any other. */
#define PAXOS_MEMBERS_NAME "_members"

/* No two rounds have the same ballot. All zeros is lower than any. */
struct paxos_ballot {
    uint64_t counter;
    uint64_t run; /* drawn at the proposer's start */
};

enum paxos_kind {
    PAXOS_HELLO,   /* who are you, and what is your list? */
    PAXOS_NAMES,   /* which registers do you know? */
    PAXOS_PEEK,    /* what have you accepted? */
    PAXOS_PREPARE, /* the same; and promise to accept no lower ballot */
    PAXOS_ACCEPT,  /* store this value */
};

enum paxos_verdict {
    PAXOS_GRANTED,
    PAXOS_OUTBID,   /* it has promised a higher ballot */
    PAXOS_OUTDATED, /* it has a newer list */
    PAXOS_STRANGER, /* it is not the acceptor that was addressed */
    PAXOS_FOREIGN,  /* it belongs to other registers */
    PAXOS_UNSAVED,  /* its disk has failed */
    PAXOS_CROWDED,  /* it has REGISTERS_MAX other names */
};

struct paxos_message {
    enum paxos_kind kind;
    uint64_t tag;                       /* pairs an answer with its request */
    uint64_t addressee;                 /* the acceptor that the request is for; 0: whoever listens there */
    char address[MEMBER_ADDRESS_BYTES]; /* HELLO: where the request was sent */
    struct paxos_members members;       /* as the sender knows them */
    char name[REGISTER_NAME_BYTES];
    struct paxos_ballot ballot;  /* in a request the round's, in an answer the promised one */
    bool may_create;             /* PREPARE: this is a swap, which REGISTERS_MAX applies to */
    struct register_value value; /* to accept, or accepted; in the answer to NAMES its bytes are packed names */
    /* Only in answers: */
    enum paxos_verdict verdict;
    uint64_t acceptor; /* who answers */
    struct paxos_ballot accepted;
    uint64_t configured; /* HELLO: paxos_addresses_hash of its configuration */
};

/* Negative, 0 or positive, as strcmp. */
int paxos_ballot_compare(struct paxos_ballot a, struct paxos_ballot b);
bool paxos_name_is_valid(const char *name);

/* Appends to `out`. -ENOMEM. */
int paxos_message_encode(struct buf *out, const struct paxos_message *message);
/* -EPROTO. The value borrows from `bytes`. */
int paxos_message_decode(struct bytes bytes, struct paxos_message *ret_message);

#endif

/* The acceptor of the built-in registers (paxos.h): it votes, and has each vote on disk before it answers.
 *
 * Its id is drawn when its directory is new, and requests are addressed to that id. So a sentinel that has lost its
 * disk never answers for the member that it was, whose promises it has forgotten.
 *
 * Each request carries a list of members. The acceptor refuses an older list than its own, and stores a newer one
 * before it votes. So no round under an old list succeeds once a majority has voted under the next. */
#ifndef KV_SENTINEL_PAXOS_PAXOS_ACCEPTOR_H
#define KV_SENTINEL_PAXOS_PAXOS_ACCEPTOR_H

#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk.h"
#include "sentinel/paxos/paxos_message.h"

#include <sys/queue.h>

/* What the acceptor has on disk about one register. */
struct paxos_vote {
    LIST_ENTRY(paxos_vote) list;
    char name[REGISTER_NAME_BYTES];
    struct paxos_ballot promised, accepted;
    struct register_value value; /* borrows from `content` */
    struct buf content;          /* of the file */
};

struct paxos_acceptor {
    struct disk *disk; /* borrowed */
    uint64_t id;
    struct paxos_members members; /* the newest that this sentinel has heard of */
    bool members_are_saved;
    LIST_HEAD(, paxos_vote) votes;
    unsigned name_count; /* without PAXOS_MEMBERS_NAME */
    int disk_error;      /* of the last save */
    struct buf names;    /* for the last answer to NAMES */
};

/* Reads the directory; in a new one the acceptor gets `new_id`, which is not 0. Negative with a sentence in
 * `errmsg`. */
int paxos_acceptor_open(struct paxos_acceptor *acceptor, struct disk *disk, uint64_t new_id, struct errmsg *errmsg);
void paxos_acceptor_close(struct paxos_acceptor *acceptor);

/* Takes the list if it is a newer one of the same registers, or the first. If it cannot be saved, the acceptor does not
 * vote until it can. */
void paxos_acceptor_learn(struct paxos_acceptor *acceptor, const struct paxos_members *members);
/* After a failed save, tries whether the disk works again. */
void paxos_acceptor_retry(struct paxos_acceptor *acceptor);

/* NULL: it has never voted on this register. Borrowed until the next request. */
const struct paxos_vote *paxos_acceptor_find(const struct paxos_acceptor *acceptor, const char *name);

/* The answer's value is borrowed until the next request. */
void paxos_acceptor_answer(struct paxos_acceptor *acceptor, const struct paxos_message *request,
                           struct paxos_message *ret_answer);

#endif

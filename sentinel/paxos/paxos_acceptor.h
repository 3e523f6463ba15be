/* The Paxos acceptor for the compare-and-swap records that the sentinels share (paxos.h). It syncs every vote to disk
 * before it replies.
 *
 * An acceptor gets a random id when its directory is new, and requests are addressed to that id. A sentinel that has
 * lost its disk, and with it its promises, therefore never votes as its former identity.
 *
 * Every request carries a member list. The acceptor rejects a list older than its own, and persists a newer one before
 * it votes. No round under an old list can therefore succeed once a majority has voted under the next list.
 */
#ifndef KV_SENTINEL_PAXOS_PAXOS_ACCEPTOR_H
#define KV_SENTINEL_PAXOS_PAXOS_ACCEPTOR_H

#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk.h"
#include "sentinel/paxos/paxos_message.h"

#include <sys/queue.h>

/* The acceptor's persistent state for one register. */
struct paxos_vote {
    LIST_ENTRY(paxos_vote) list;
    char name[REGISTER_NAME_BYTES];
    struct paxos_ballot promised, accepted;
    struct register_value value; /* points into `content` */
    struct buf content;          /* contents of the register's file */
};

struct paxos_acceptor {
    struct disk *disk; /* borrowed */
    uint64_t id;
    struct paxos_members members; /* the newest member list received */
    bool members_are_saved;
    LIST_HEAD(, paxos_vote) votes;
    unsigned name_count; /* number of registers, excluding PAXOS_MEMBERS_NAME */
    int disk_error;      /* result of the last save */
    struct buf names;    /* buffer for the last reply to PAXOS_NAMES */
};

/* Loads the state from the directory. If the directory is new, the acceptor's id becomes `new_id`, which must not be 0.
 * Returns a negative error and sets `errmsg` on failure. */
int paxos_acceptor_open(struct paxos_acceptor *acceptor, struct disk *disk, uint64_t new_id, struct errmsg *errmsg);
void paxos_acceptor_close(struct paxos_acceptor *acceptor);

/* Adopts the list if the acceptor has none, or if it is a newer list with the same registers_id. The acceptor does not
 * vote until the list has been saved. */
void paxos_acceptor_learn(struct paxos_acceptor *acceptor, const struct paxos_members *members);
/* Retries writing to the disk if the last save failed. */
void paxos_acceptor_retry(struct paxos_acceptor *acceptor);

/* Returns the state of a register, valid until the next request, or NULL if the acceptor has never voted on it. */
const struct paxos_vote *paxos_acceptor_find(const struct paxos_acceptor *acceptor, const char *name);

/* Handles one request. The value in the reply is valid until the next request. */
void paxos_acceptor_handle(struct paxos_acceptor *acceptor, const struct paxos_message *request,
                           struct paxos_message *ret_reply);

#endif

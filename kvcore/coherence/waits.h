/* Answers that wait for recalls to be acknowledged. Pure: events and times in, ready answers and overdue parties out.
 *
 *   waits_prepare   before a request runs: from here on nothing can fail
 *   waits_for       its answer must wait until this party has acknowledged this ticket; for any number of parties
 *   waits_take      the request has run: returns the wait to park its answer with; NULL: nothing to wait for
 *   waits_acknowledged, waits_party_gone      -> waits_next_ready says whose answers may leave
 *
 * If an answer has waited for a party for a whole term (waits_since), the owner ends the party's session and calls
 * waits_party_gone. So no answer waits longer than a term.
 */
#ifndef KV_COHERENCE_WAITS_H
#define KV_COHERENCE_WAITS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/durability.h"

#include <sys/queue.h>

struct wait_edge;
TAILQ_HEAD(wait_edges, wait_edge);

/* A party that answers wait for. Embedded by its owner. Zeroed: no answer waits for it. */
struct wait_party {
    struct wait_edges edges; /* waiting answers, the oldest first */
    struct wait_edge *last;  /* that of the running request */
    uint64_t ticket_max;     /* the highest in `edges`; a later reply may wait for an earlier ticket */
    TAILQ_ENTRY(wait_party) list;
    bool listed; /* an answer waits for this party */
    bool apart;  /* waits_for_all leaves it out */
};

/* A waiting answer. */
struct wait {
    struct buf answer;
    uint32_t id;            /* the request's message id */
    struct store_wait safe; /* the durability that the answer must wait for afterwards */
    void *owner;            /* NULL: the answer is no longer wanted */
    uint64_t owed_bytes;    /* for the owner */
    /* The fields below are private. */
    size_t left;
    int64_t since_ms;
    bool blind;             /* there was no memory to note a party, so the answer waits for a whole term */
    TAILQ_ENTRY(wait) list; /* in the list `ready` or `blind` */
    struct wait *owner_next, **owner_link; /* links in the owner's list */
};

TAILQ_HEAD(wait_list, wait);
TAILQ_HEAD(wait_parties, wait_party);

struct waits {
    size_t count; /* number of waiting answers */
    uint64_t total;
    struct wait *next; /* for the running request */
    struct wait_list ready, blind;
    struct wait_parties parties;
};

void waits_init(struct waits *waits);
/* No answer may be waiting for any party. */
void waits_close(struct waits *waits);

void waits_party_init(struct wait_party *party);
/* The party will acknowledge nothing more: no answer waits for it any longer. */
void waits_party_gone(struct waits *waits, struct wait_party *party);

/* -ENOMEM. */
int waits_prepare(struct waits *waits);
void waits_for(struct waits *waits, struct wait_party *party, uint64_t ticket, int64_t now_ms);
/* The same for all acknowledgements that any answer waits for now, except those of `but` (may be NULL). */
void waits_for_all(struct waits *waits, const struct wait_party *but, int64_t now_ms);
struct wait *waits_take(struct waits *waits);

void waits_acknowledged(struct waits *waits, struct wait_party *party, uint64_t ticket);

/* When the oldest answer that waits for this party began to wait. False: none does. */
bool waits_since(const struct wait_party *party, int64_t *ret_ms);

/* Makes the blind waits ready that are older than a term. */
void waits_tick(struct waits *waits, int64_t now_ms, int64_t term_ms);

/* The next answer that may leave, in the order in which they became ready. The caller sends it and calls wait_free. */
struct wait *waits_next_ready(struct waits *waits);
void wait_free(struct wait *wait);

/* wait_own adds an answer to its owner's list. wait_disown_all: the owner is gone, and its answers are not wanted. */
void wait_own(struct wait *wait, void *owner, struct wait **list);
void wait_disown_all(struct wait **list);

#endif

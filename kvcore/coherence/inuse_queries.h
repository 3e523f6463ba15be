/* A farewell is the question to all mounts whether they still use a node that has lost its last name. If none does, the
 * node goes. Pure: events and times in, questions and decisions out.
 *
 * The server does not know what is open: a mount's kernel opens a file without a word. But the kernel knows its inodes,
 * and the mount knows what the kernel knows. So before such a node goes, every mount is asked, many nodes at a time:
 *
 *   unlink x ──> add ──> ... ──> seal ──> gone [7, x, ...] ──> every mount ──> keep [7, those it still knows] ──> done
 *                                                                                                         the rest goes
 *
 * So the server stores nothing about open files, and no open file is lost. The client that has removed the name does
 * not wait for the answers. A mount that does not answer within FAREWELL_TERMS terms of a lease is not waited for any
 * longer.
 *
 * A party answers batches in order. A party that joins after a batch was sealed is not asked about it, since it cannot
 * know a node that already had no name. A party whose connection broke is asked again when it is back
 * (farewells_unanswered).
 */
#ifndef KV_COHERENCE_INUSE_QUERIES_H
#define KV_COHERENCE_INUSE_QUERIES_H

#include "kvcore/base/buf.h"

#include <sys/queue.h>

enum { FAREWELL_TERMS = 2 };

/* A batch of nodes to ask about. */
struct farewell {
    uint64_t number; /* from 1 on */
    struct buf ids;  /* one uint64_t for each node */
    uint64_t bytes;  /* memory of the nodes */
    size_t left;     /* number of parties that have not answered */
    int64_t since_ms;
    STAILQ_ENTRY(farewell) list;
};

STAILQ_HEAD(farewell_list, farewell);

/* A mount that is asked. Embedded by its owner. */
struct farewell_party {
    bool joined;
    uint64_t answered; /* the last batch that it has answered */
};

struct farewells {
    uint64_t bytes; /* memory of all nodes that are not decided yet */
    uint64_t asked; /* number of the last batch that was sealed */
    size_t parties;
    /* The fields below are private. */
    struct farewell *open;
    struct farewell_list sealed; /* the oldest first */
};

void farewells_init(struct farewells *farewells);
void farewells_close(struct farewells *farewells);

/* Both accept a party in either state. */
void farewells_join(struct farewells *farewells, struct farewell_party *party);
void farewells_leave(struct farewells *farewells, struct farewell_party *party);

/* Adds a node to the open batch. -ENOMEM. */
int farewells_add(struct farewells *farewells, uint64_t id, uint64_t bytes, int64_t now_ms);

static inline bool farewells_waiting(const struct farewells *farewells) { return farewells->open; }
static inline size_t farewell_count(const struct farewell *farewell) { return farewell->ids.len / sizeof(uint64_t); }

/* Closes the open batch; the caller must now ask all parties about it. NULL: there is none. */
const struct farewell *farewells_seal(struct farewells *farewells);

/* The first batch behind `previous` (NULL: of all) that this party must answer and has not answered. NULL: there is
 * none. */
const struct farewell *farewells_unanswered(const struct farewells *farewells, const struct farewell_party *party,
                                            const struct farewell *previous);

/* The party has answered batch `number`. -EINVAL: it was not asked that. */
int farewells_answered(struct farewells *farewells, struct farewell_party *party, uint64_t number);

/* The next batch, oldest first, for which no answer is awaited any more. The caller frees it by farewell_free. NULL:
 * there is none. */
struct farewell *farewells_next_done(struct farewells *farewells, int64_t now_ms, int64_t term_ms);
void farewell_free(struct farewell *farewell);

#endif

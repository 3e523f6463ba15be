/* The store's side of a restart of the daemon. With a server, it keeps the client's records in the journal
 * (kvcore/client/resume.h).
 *
 * An embedded store is loaded again. After an upgrade it has exactly the state that the kernel has cached. After a
 * crash the kernel may have missed invalidations, so all names and pages are dropped before key clients get replies.
 * The mount ends instead if the kernel cannot drop all names, or if acknowledged writes may be lost.
 *
 *   store_resume_read -> (the store opens) -> store_resume_start -> takeover_restore -> store_resume_inodes
 */
#ifndef KV_FSD_STORE_RESUME_H
#define KV_FSD_STORE_RESUME_H

#include "kvcore/base/buf.h"
#include "kvcore/client/route/resume_log.h"
#include "kvcore/text/moment.h"

struct journal;
struct store_events;

/* See kvcore/server/embedded.h, which only main.c may use. */
struct store_resume_embedded {
    void *store; /* NULL with a server */
    bool (*hold_orphan)(void *store, uint64_t id);
    int (*flush)(void *store, uint64_t *ret_index);
    uint64_t loaded_index;
    bool is_complete;
};

struct store_resume {
    struct store_resume_embedded embedded; /* set by the owner before store_resume_start */
    /* The fields below are private. */
    struct journal *journal;
    struct store_events *events;
    struct resume_log log;
    struct buf inherited; /* the predecessors' records, until store_resume_start */
    struct moment at;
    uint64_t end_index; /* 1 + the last index of an embedded store that can no longer change; otherwise 0 */
};

/* Reads the predecessors' records, if any, and replaces `at` by their moment, because an age would now mean a later
 * one. Borrows the journal. */
int store_resume_read(struct store_resume *resume, struct journal *journal, struct moment *at, struct errmsg *errmsg);
/* Resumes the sessions, and starts to record. Marks the journal as broken if no daemon can take over. */
int store_resume_start(struct store_resume *resume, struct store_events *events, struct errmsg *errmsg);
/* For an embedded store, holds the kernel's unlinked inodes and drops its pages. Needs the notifier. */
void store_resume_inodes(struct store_resume *resume);

/* Returns an error if an upgrade would lose data. With `is_exiting`, the caller must exit after a success. */
int store_resume_hand_over(struct store_resume *resume, bool is_exiting, struct errmsg *errmsg);

#endif

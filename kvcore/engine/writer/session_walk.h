/* Encodes all lasting sessions as they were at one instant, little by little, while they change: what snapshot_walk.h
 * does for nodes. Pure.
 *
 * Sessions are encoded in the order of their ids. If one that has not been reached is about to change, it is encoded
 * first, as it was. Each session notes the last walk that has encoded it; a session that begins during the walk counts
 * as encoded. A session is always encoded whole.
 */
#ifndef KV_ENGINE_WRITER_SESSION_WALK_H
#define KV_ENGINE_WRITER_SESSION_WALK_H

#include "kvcore/store/state/sessions.h"

struct session_walk {
    struct sessions_hook watcher; /* first */
    struct sessions *sessions;    /* NULL: the walk is over */
    uint64_t next_id;
    struct buf out; /* the encoded sessions; the caller may take them at any time */
    int error;
};

/* Becomes the only watcher of the sessions until session_walk_stop. */
void session_walk_start(struct session_walk *walk, struct sessions *sessions);

/* Encodes sessions until `out` has `bytes`. 1: all sessions are encoded; 0: some are left; -ENOMEM. */
int session_walk_slice(struct session_walk *walk, size_t bytes);

/* Accepts a zeroed walk. */
void session_walk_stop(struct session_walk *walk);

#endif

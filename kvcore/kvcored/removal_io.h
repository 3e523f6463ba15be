/* Reads the removed members from the sentinels, applies replica/member/removal.h, and records the id for `forget`.
 *
 * Only a primary needs the list, and a node without a primary, which may be on it. No copy is stored on disk: a primary
 * that cannot reach the sentinels cannot admit a member either.
 */
#ifndef KV_KVCORED_REMOVAL_IO_H
#define KV_KVCORED_REMOVAL_IO_H

#include "replica/host/replication.h"
#include "replica/member/removal.h"

/* A `forget` request that waits until its member is recorded. */
struct pending_forget {
    struct conn *conn; /* NULL if there is none */
    uint32_t id;
    uint64_t node;
    char address[MEMBER_ADDRESS_BYTES];
    int64_t deadline_ms;
};

/* All fields are private. */
struct removal_io {
    struct replication *replication;
    struct removals removals;
    struct buf value; /* the storage of removals.value */
    struct pending_forget forget;
    uv_timer_t timer;
    bool is_calling;
    uint64_t call_epoch;   /* becomes removals.epoch if the call succeeds */
    uint64_t call_version; /* likewise, removals.version */
    int64_t call_ms;
    unsigned failed_calls; /* selects the sentinel */
};

/* Borrows `replication`. Close before replication_close. */
void removal_io_open(struct removal_io *io, struct replication *replication);
void removal_io_close(struct removal_io *io);

/* Returns true, after replying, if the message is the sync request of a node that must not join. */
bool removal_io_reject_replica(struct removal_io *io, struct conn *conn, const struct message *message);
void removal_io_drop_conn(struct removal_io *io, const struct conn *conn);

/* Returns whether this node has learned of its own removal. */
bool removal_io_is_removed(const struct removal_io *io);

#endif

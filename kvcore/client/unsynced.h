/* Tracks the writes that one shard has acknowledged, and decides after a reconnect which of them the
 * shard may have lost (docs/dev/protocol.md, "Lost writes"). No I/O.
 *
 * Writes are numbered in the order of their replies. A `sync` covers those that were acknowledged before it was sent.
 * Synced writes keep their versions, because a restore or a forced promotion can lose them too.
 *
 * The last write to each inode is kept in the newer of two tables. When that is full, the older table is reduced to one
 * entry with the id 0, which stands for all inodes that are no longer tracked. The caller syncs the older table
 * before that, so a power failure concerns only tracked inodes.
 */
#ifndef KV_CLIENT_UNSYNCED_H
#define KV_CLIENT_UNSYNCED_H

#include "kvcore/client/link/identity_check.h"
#include "kvcore/client/route/resume_log.h"
#include "kvcore/rpc/request.h"

enum {
    UNSYNCED_INODES_MAX = 16384,  /* in each of the two tables */
    UNSYNCED_BACKLOG_MAX = 65536, /* replaces that limit while the older table waits for its sync */
};

#define UNSYNCED_LOSS_MESSAGE                                                                                          \
    "sync: the store may have lost writes that it acknowledged since the last sync; write them again"

/* What must be remembered of a request until its reply arrives. */
struct unsynced_request {
    uint64_t ids[2];      /* the inodes that it modifies, or 0 */
    uint64_t last_number; /* the last write that was acknowledged before the request */
    enum kv_op op;
    bool is_synced; /* it has the durability `synced` */
};

struct unsynced_write {
    uint64_t id, number;
    uint64_t version; /* UINT64_MAX if the reply had none; 0 if the entry has no write */
    uint64_t index;   /* from the notification `logged`, or 0 */
};

struct unsynced_table {
    struct unsynced_write *entries;
    size_t count, capacity;
};

/* A zeroed struct is valid. */
struct unsynced {
    bool tracks_inodes;           /* otherwise all writes are recorded under the id 0 */
    const struct resume_log *log; /* receives every change; may be NULL */
    uint32_t serial;              /* of the channel, for `log` */
    struct identity node;
    uint64_t last_number, synced_number;
    /* The fields below are private. */
    struct unsynced_table newer, older;
    struct unsynced_write untracked;
    uint64_t older_number; /* no write in `older` has a higher number */
    uint64_t max_version;  /* the highest known version of a write since the last loss */
    uint64_t write_epoch;  /* of the last write; `hello` may report a later one before its first record is logged */
    uint64_t logged_index; /* the highest index in a notification `logged` */
    uint64_t reply_index;  /* the index for the next reply, or 0 */
    uint64_t start_index;  /* `logged_index` when the session started; a node with the session has that write */
    uint64_t lost_index;   /* the node lacks the session's writes from this index on; 0 if none, or once reported */
    bool is_resumed;       /* if false, the node may only have discarded the session */
};

void unsynced_close(struct unsynced *unsynced);

struct unsynced_request unsynced_describe(const struct unsynced *unsynced, const struct kv_request *request);
void unsynced_on_reply(struct unsynced *unsynced, const struct unsynced_request *request, const struct kv_reply *reply);
void unsynced_on_logged(struct unsynced *unsynced, uint64_t index);

/* Returns whether the caller should send `sync`, because unsynced writes will soon be untracked. */
bool unsynced_needs_sync(const struct unsynced *unsynced);

/* Returns whether this inode is known to have an unsynced write. */
bool unsynced_has_inode(const struct unsynced *unsynced, uint64_t id);
void unsynced_forget_inode(struct unsynced *unsynced, uint64_t id);

/* Returns whether a new connection to this node would report a loss for the id 0. */
bool unsynced_is_lost_at(const struct unsynced *unsynced, const struct identity *node);

/* Call this for a new connection, before unsynced_on_hello. `logged_index` is the field `logged` of the reply to
 * `hello`, or UINT64_MAX if the reply has none. */
void unsynced_on_session(struct unsynced *unsynced, const struct identity *node, bool is_resumed,
                         uint64_t logged_index);

/* Returns whether requests must wait: the node lacks writes of the session, and is either replaced or restored. Only
 * a restored node gets a lease, which a later reply to `hello` shows. */
static inline bool unsynced_awaits_lease(const struct unsynced *unsynced) { return unsynced->lost_index; }

/* Call this with each reply to `hello`; `is_new` is true for a new connection. Calls on_loss once for each inode with a
 * write that may be lost, and forgets that write. See client_options.on_write_loss. Returns whether the shard may have
 * lost writes of any client. */
bool unsynced_on_hello(struct unsynced *unsynced, const struct identity *node, bool is_new,
                       void (*on_loss)(void *user, uint64_t id, bool is_unverified), void *user);

/* Writes the whole state to `log`. */
void unsynced_save(const struct unsynced *unsynced);
/* Applies a record that an earlier process wrote. `log` must be NULL. */
void unsynced_replay(struct unsynced *unsynced, const struct resume_record *record);

#endif

/* Keeps the caches of all clients coherent. Replies grant leases, writes recall them, and the reply to a write is
 * delayed until no cache can serve the old state. No I/O: the server (kvcore/server) sends the messages.
 *
 *   mount B:  write x ──> executed ──> invalidations ──> leases_recall ──> recall [7, [x, true]] ──> mount A
 *                            │                                                        its kernel drops x │
 *                            └─> reply parked ......... reply sent <── recalled [7] <────────────────────┘
 *
 * Guarantee: a write is applied immediately, and every later reply from the server reflects it. The write's own reply
 * is sent once every other holder of a recalled lease has acknowledged the recall or its session has expired. So after
 * a write, rename or removal has returned, on a mount or to a key client, no client sees the older state. Until it
 * returns, one reader may see the old state and another the new, because replies to reads never wait for recalls. If
 * they did, two concurrent readers of a file could deadlock, each with a page locked that its own recall needs.
 *
 * Writes by key: recalling the written inode is not enough. After `mv t f`, a mount that has not acknowledged that
 * recall still resolves f to the old inode, and would miss `set f`. A changed entry therefore stays pending for each
 * client that its recall waits for (leases.h), and a write also waits for the pending entries on all paths from the
 * root to the inodes that it modifies. A symlink may be on any path, so every write waits for a pending symlink. The
 * mount that changed the entry gets no recall, but its kernel may lag too, so the first write there by another session
 * makes it revalidate the name. Rejected: making every write wait for all pending entries, because one dead mount would
 * stall all writers. The CONSISTENCY section of kvfs(8) lists the exceptions.
 *
 * Large requests: each changed entry becomes pending for each mount with a lease on its directory. Once a request has
 * spent many steps on this, it recalls all entries of each further directory in one step, and makes them all pending.
 *
 * The mount's part: a recall makes the kernel send a new request, but does not deliver the new attributes. The reply
 * postdates the write, yet the kernel may discard it and serve the process from the inode's old attributes. The mount
 * therefore passes a reply on only where that is harmless, or once the kernel's inode matches the reply
 * (fsd/coherence/attr_barrier.h). This works only if no older reply can still reach the inode. For that reason every
 * reply about a file is leased: a recall's invalidation makes the kernel discard all replies sent before it. A reply
 * without a lease has no such cutoff, so the mount has to enforce one itself. Directories may be without a lease for a
 * while (throttling, see leases.h), because processes depend little on their attributes.
 *
 * Lease duration: any message from a session renews its leases, and a mount pings three times per lease duration. A
 * session expires if it sends nothing, or leaves a recall unacknowledged, for one lease duration. Its leases then end
 * and its connection is closed, and the mount drops all cached state before it reconnects. A mount that receives no
 * replies drops its caches on its own, a tenth of the duration earlier. A stopped or partitioned holder thus delays a
 * writer by at most one lease duration.
 *
 * Cache leases: a mount may promise to use its caches for only a short time after it has sent a ping, and only once it
 * has applied the recalls that precede the reply (fsd/cache/cache_lease.h). A recall then counts as acknowledged one
 * cache lease after the last message that arrived before the recall was sent. The session and its other leases remain.
 *
 * Mount points: every path walk checks the mount point's permissions, so every mount leases that directory, and the
 * kernel cannot cache a mode without the times. A dead mount would then delay each new top-level key by a lease
 * duration. A mount that caches no listing of its mount point therefore requests a traversal lease (leases.h). Adding
 * or removing a name recalls it as usual, but the reply waits only ADVISORY_TIMEOUT_MS, after which that mount may show
 * stale times and a stale link count. Rejected: a short lease for the mount point, which would cost an active mount one
 * request per second.
 *
 * Leases granted by each reply (grants.c):
 *   stat or creation by [directory, name]     the entry and the inode
 *   stat or creation by id, setattr           the inode
 *   stat with `long`                          also each descendant's entry and inode
 *   stat of a missing name                    the entry
 *   readdir with `lease`                      each entry and its inode
 *   rename                                    the target entry, which the kernel keeps as valid as the source was
 *
 * A write ends the leases on what it modifies, with one exception. When an inode's owner, group or mode changes, the
 * holders of its entries are notified but keep these leases: the name still refers to the same inode, and the kernel
 * may be about to revalidate it from a reply sent just before. File contents and listings need no leases of their own,
 * because the kernel validates them against the attributes before it serves them.
 *
 * Returned leases: a mount returns the leases that it has prefetched but not used, so that no writer waits for it.
 * The server does not just forget them, which would race with grants in flight. It recalls them instead.
 */
#ifndef KV_COHERENCE_COHERENCE_H
#define KV_COHERENCE_COHERENCE_H

#include "kvcore/base/spread.h"
#include "kvcore/coherence/inuse_queries.h"
#include "kvcore/coherence/lease_scope.h"
#include "kvcore/coherence/leases.h"
#include "kvcore/coherence/waits.h"
#include "kvcore/rpc/request.h"

struct clock;
struct kv_fields;
struct effect;
struct inode;
struct tree;

enum { ADVISORY_TIMEOUT_MS = 500, CACHE_LEASE_MS_DEFAULT = 1000 };

/* The coherence state of one session. It is zeroed until the session requests leases. */
struct lease_client {
    bool joined;
    bool must_close;     /* a message could not be allocated, so the session must be ended immediately */
    bool awaits_reclaim; /* its leases are unknown after a restart, so every write in its scope waits for it */
    const struct lease_scope *scope; /* covers every inode that it has leased; borrowed; may be NULL */
    struct lease_holder holder;
    struct wait_queue wait_queue;
    struct wait_queue advisory_queue; /* replies that wait for this client at most ADVISORY_TIMEOUT_MS */
    uint64_t required_seq;            /* sequence number of the newest non-advisory recall */
    bool is_unresponsive;             /* an advisory wait timed out, and nothing was acknowledged since */
    struct inuse_client inuse;        /* joined if the session is resumable, and then until the session ends */
    bool is_active;                   /* has sent a message since joining, so it can be sent notifications */
    bool missed_root_recall;          /* the root was recalled before is_active was set */
    struct buf changes;               /* encoded recalls for the message under construction */
    size_t change_count;
    struct buf messages;     /* complete messages waiting to be sent */
    int64_t last_recv_ms;    /* backdated to make the session expire sooner */
    int64_t renewed_ms;      /* when the last message really arrived */
    uint32_t cache_lease_ms; /* what the client has promised on this connection, or 0 */
    struct buf deadlines;    /* a struct recall_deadline for its unacknowledged recalls, oldest first */
    bool has_output;
    bool supports_file_cache;    /* accepts data versions and subscriptions */
    bool supports_trees;         /* accepts the sizes of subtrees, and the mark on a listing's last page */
    bool supports_xattr_digests; /* accepts them in leased attributes */
    bool supports_targets;       /* accepts a symlink's target as the value of a stat */
    uint64_t stale_seq; /* while in stale_clients, the recall that ends its stale view of coherence.entry; else 0 */
    SLIST_ENTRY(lease_client) stale_list;
    TAILQ_ENTRY(lease_client) output_list;
    TAILQ_ENTRY(lease_client) list;
};

TAILQ_HEAD(lease_client_list, lease_client);

/* The leases that the last request granted to a client with a lease scope. */
struct grants {
    bool any;
    bool incomplete;         /* out_of_scope is incomplete because memory ran out */
    struct buf out_of_scope; /* uint64_t ids of the leased inodes that are not in the scope */
};

/* Determines which names and inodes are hidden from a client's user. A change to a hidden name recalls nothing from
 * that client, not even the directory, and hidden inodes are omitted from its in-use queries. A zeroed struct hides
 * nothing. */
struct lease_visibility {
    bool (*hides_name)(void *owner, const struct lease_client *client, uint64_t dir, struct bytes name);
    bool (*hides_inode)(void *owner, const struct lease_client *client, uint64_t id);
    void *owner;
};

/* The work that the current request has already done for a directory, so that a multi-key request does not repeat
 * it. */
struct dir_memo {
    uint64_t dir, request;
    bool is_path_awaited;
    bool are_entries_recalled;
};

enum { DIR_MEMOS = 256 };

struct coherence {
    struct leases leases;
    struct waits waits;
    struct inuse_queries inuse_queries; /* unlinked inodes that mounts may have open */
    struct clock *clock;
    int64_t lease_ms;
    uint32_t cache_lease_ms;          /* offered to mounts if it is shorter than lease_ms; 0 for none */
    struct lease_client *current;     /* the client whose request is executing */
    bool in_request;                  /* a request is executing */
    uint64_t request;                 /* number of the current request */
    uint64_t request_steps;           /* leases.steps when the current request started */
    struct dir_memo memos[DIR_MEMOS]; /* indexed by a hash of the id; a collision only repeats work */
    struct grants grants;
    struct lease_visibility visibility;
    struct kv_invalidation entry; /* the entry that is being recalled */
    bool is_recalling_entry;
    SLIST_HEAD(, lease_client) stale_clients; /* during that recall, the clients that may still serve the old entry */
    struct lease_client_list clients, output_clients;
    /* Called when messages are queued outside a request, for example because an inode has expired. May be NULL. */
    void (*on_output)(struct coherence *coherence);
    void *owner; /* user data for on_output */
    uint64_t client_count, messages, expired;
    size_t reclaim_count; /* number of clients with awaits_reclaim set */
};

/* Returns -ENOMEM on failure. */
int coherence_init(struct coherence *coherence, int64_t lease_ms, uint64_t seed, struct clock *clock);
/* All clients must have left. */
void coherence_close(struct coherence *coherence);

/* Enables leases for the session. Returns -ENOMEM on failure. */
int coherence_join(struct coherence *coherence, struct lease_client *client);
/* Registers a session that had leases before the store restarted. Only their `scope`, which is borrowed, is known. The
 * client leaves when the session reconnects; otherwise the session expires after `within_ms`. Returns -ENOMEM on
 * failure. */
int coherence_await_reclaim(struct coherence *coherence, struct lease_client *client, const struct lease_scope *scope,
                            int64_t within_ms);
/* Ends the client's leases, and releases all replies that wait for it. Does nothing if the client has not joined. */
void coherence_leave(struct coherence *coherence, struct lease_client *client);
/* Like coherence_leave, and also removes the session from the in-use queries. */
void coherence_end_session(struct coherence *coherence, struct lease_client *client);
/* Removes all clients. Moves their leases to *ret_leases, for the caller to free with leases_close, which is slow for a
 * large table and may run on any thread. Returns -ENOMEM, with nothing changed, on failure. */
int coherence_leave_all(struct coherence *coherence, struct leases *ret_leases);
/* Renews the client's leases. Must be called for each message received from the session. */
void coherence_renew(struct coherence *coherence, struct lease_client *client);

/* Call coherence_begin before each request, coherence_recall_effect for each effect applied, and coherence_end
 * afterwards. If coherence_begin returns -ENOMEM, the request must not be executed. coherence_end grants the reply's
 * leases and flags them in the reply. It returns the wait on which to park the reply, or NULL if the reply can be sent
 * now. `client` may be NULL, and so may `request` if no leases should be granted. */
int coherence_begin(struct coherence *coherence, struct lease_client *client);
void coherence_recall_effect(struct coherence *coherence, const struct tree *tree, struct lease_client *by,
                             const struct effect *effect);
struct wait *coherence_end(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply);

/* Clears the lease flags in a read's reply that will be sent late, and might arrive after the recalls of these leases.
 * The leases stay in the table, and cost at most an unnecessary recall. */
void coherence_hide_leases(struct kv_reply *reply);
/* Recalls from the client the entries that its own rename created, which its kernel caches regardless of the reply. */
void coherence_recall_renamed(struct coherence *coherence, struct lease_client *client,
                              const struct kv_request *rename);

/* Replaces coherence_end for a reply that is replayed from the reply cache. Returns a wait for all recalls that any
 * reply is currently waiting for, and for the clients awaiting reclaim whose scope intersects `changed`. */
struct wait *coherence_end_replay(struct coherence *coherence, const struct write_set *changed);
/* Makes the current request's reply wait until all recalls issued so far are acknowledged. */
void coherence_await_all(struct coherence *coherence);
/* Like coherence_await_all, and also waits for all clients that are awaiting reclaim. */
void coherence_await_all_and_reclaims(struct coherence *coherence);
/* Like coherence_await_all, but waits at most ADVISORY_TIMEOUT_MS for advisory recalls, as a write does. */
void coherence_await_visible(struct coherence *coherence);
/* Recalls the root and all its entries from every client, whether or not it holds such a lease. No reply waits for
 * this. A client that has sent only hello gets the recall after its next message. Also recalls the leases on the spread
 * directories; `spreads` may be NULL. */
void coherence_recall_root(struct coherence *coherence, const struct spread_table *spreads);
/* Recalls the leases on an unchanged inode's attributes, so that its next access causes a request. No reply waits for
 * this. Returns false if there was no such lease. */
bool coherence_recall_attributes(struct coherence *coherence, uint64_t id);
/* Recalls the client's leases on an inode and on its names, at the client's request. Nothing has changed, so a name is
 * recalled like one whose permissions have changed, and the client keeps what it knows of the directory. */
void coherence_return(struct coherence *coherence, struct lease_client *client, const struct inode *inode);
/* Sends the client an item that ends no lease with its next recall. No reply waits for this. */
void coherence_notify(struct coherence *coherence, struct lease_client *client, const struct kv_invalidation *change);
/* Like coherence_await_visible, for a deferred reply. Returns the wait, or NULL if there is nothing to wait for. */
struct wait *coherence_deferred_wait(struct coherence *coherence);

/* Returns the next client with messages to send and moves them to *ret_messages, or returns NULL if there is none. If
 * out of memory, sets the client's must_close. */
struct lease_client *coherence_next_output(struct coherence *coherence, struct buf *ret_messages);

/* Processes the client's acknowledgement of all recalls up to recall_seq. Returns -EINVAL if that was never sent. */
int coherence_acknowledge(struct coherence *coherence, struct lease_client *client, uint64_t recall_seq);

/* coherence_add_unlinked queues an inode that has lost its last link for an in-use query (inuse_queries.h), or returns
 * -ENOMEM. A batch that is full or covers much memory is sent immediately. Otherwise the caller sends it with
 * coherence_send_inuse_queries, inuse_queries_delay_ms after its first inode. */
int coherence_add_unlinked(struct coherence *coherence, uint64_t id, uint64_t bytes, uint64_t cold_bytes);
void coherence_send_inuse_queries(struct coherence *coherence);
/* Returns the next completed in-use query, or NULL. See inuse_queries_next_done. */
struct inuse_batch *coherence_next_inuse_batch(struct coherence *coherence);
/* Returns whether coherence_next_inuse_batch may have a result. Cheap. */
static inline bool coherence_has_inuse_batch(const struct coherence *coherence)
{
    return !STAILQ_EMPTY(&coherence->inuse_queries.sealed);
}

/* Sends the open-inodes query `inuse?` (kvcore/store/exec/open_inodes.h), unless the client has sent only hello. */
void coherence_query_open_inodes(struct coherence *coherence, struct lease_client *client);

/* Returns a client whose session has expired, or NULL. The caller must end that session, which makes the client leave,
 * and then call this function again. */
struct lease_client *coherence_next_expired(struct coherence *coherence);

/* Returns the interval at which to call coherence_next_expired. */
static inline int64_t coherence_period_ms(const struct coherence *coherence)
{
    int64_t period_ms = coherence->lease_ms / 16 > 0 ? coherence->lease_ms / 16 : 1;
    return period_ms < ADVISORY_TIMEOUT_MS / 2 ? period_ms : ADVISORY_TIMEOUT_MS / 2;
}

void coherence_info(const struct coherence *coherence, struct kv_fields *fields);

#endif

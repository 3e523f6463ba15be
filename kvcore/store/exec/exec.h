/* What the handlers of operations share: the request being executed, and the functions by which it finds nodes and
 * changes them. Internal to the store.
 */
#ifndef KV_STORE_EXEC_EXEC_H
#define KV_STORE_EXEC_EXEC_H

#include "kvcore/rpc/fields.h"
#include "kvcore/store/exec/store.h"

/* What the warden has found out about a restricted user's request (warden.h). */
struct clearance {
    bool has_looked;    /* the decision rests on the tree, not on the request alone */
    bool may_lapse;     /* the removal of a node could change it, so it is made again right before the handler runs */
    bool is_past_gate;  /* this is that second time */
    bool is_passage;    /* the request's node is a directory of which the user sees only a part */
    bool is_on_the_way; /* it is a directory above what the user may write */
};

/* The parent directory of the previous key, in a request with many keys. Keys that share it skip the walk to it. */
struct last_parent {
    struct bytes key;
    struct inode *dir; /* NULL: not looked up yet */
};

struct exec {
    struct store *store;
    struct tree *tree;
    struct session *session;
    const struct user *user; /* the session's `restricted` */
    struct clearance clearance;
    struct last_parent last_parent; /* to be zeroed when a directory or symlink may have been removed */
    uint64_t walk_generation;       /* of store->walk_cache while it has this request's entries; 0: none */
    const struct kv_request *request;
    struct kv_reply *reply;
    struct store_outcome *outcome; /* NULL for the store's own doings */
    int64_t now_ns;                /* time of this request's changes */
    int64_t timeline_ns;           /* the present on the timeline (expiry_clock.h), which decides what has expired */
    uint64_t index;                /* of this request's record, if it changes anything */
    uint64_t seen;                 /* version of the newest change that the request has read, or a later one */
    uint64_t held;                 /* the node that has lost its last name by this request; 0: none */
    uint64_t effect_bytes;         /* about what its effects take in the record */
    struct write_set footprint;    /* in a shard, if the answer is remembered: what the request has changed */
    struct room_need need;         /* for eviction, if exec_admit fails */
    uint64_t granted_bytes;        /* eviction has made room for so much */
    bool is_admitted;              /* exec_admit has succeeded */
    bool changed;
    bool has_effects;   /* it has changed the tree, not only sessions */
    bool tells_touched; /* changed nodes are noted in store->touched */
};

/* A handler fills exec->reply and returns 0, or returns a negative error. It may first set a text for the error by
 * kv_reply_fail. With session->may_yield it may return -EINPROGRESS, for store_outcome.yields. */
typedef int exec_handler(struct exec *exec);

exec_handler exec_KEEP, exec_RELEASE, exec_INUSE;

/* Notes that the request has read something that was last changed by this version. */
static inline void exec_saw(struct exec *exec, uint64_t version)
{
    if (version > exec->seen)
        exec->seen = version;
}

/* Notes that what the request has read may depend on any change so far. */
static inline void exec_saw_all(struct exec *exec)
{
    exec_saw(exec, state_version(&exec->store->state, exec->store->state.index));
}

/* Virtual xattrs, which tell what the store knows of a node. They can be read on every node but are not listed, so that
 * `cp -a` does not try to copy them. */
#define XATTR_TTL     "user.kv.ttl"
#define XATTR_VERSION "user.kv.version"
#define XATTR_SLOT    "user.kv.slot"
#define XATTR_PREFIX  "user.kv."

/* --- finding nodes (resolve.c) --- */

/* Finds the place that a ref names, and changes nothing. The place's node is NULL if nothing is there, or only an
 * expired node. Keys are checked and walked, symlinks at their end followed with `follow`. 0, -EINVAL and
 * -ENAMETOOLONG (bad key), -ENOTDIR, -ELOOP, -EXDEV, -ESTALE (no such id). For a ref by id, dir and name stay empty. */
int exec_place(struct exec *exec, const struct kv_ref *ref, bool follow, struct lookup_result *ret_place);

/* Finds an existing node. -ENOENT: there is none; -EPERM: the node is not owned by the user in the option `if_owner`.
 * Follows symlinks according to the operation's flag F and the option `follow`. */
int exec_node(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode);

/* The same for a regular file: else -EISDIR or -EINVAL. */
int exec_file(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode);

/* Removes the expired node of a place, if there is one, so that another node can have the name. */
int exec_clear(struct exec *exec, struct lookup_result *place);

/* Memory for a new inode at this place, and for one of its missing parents. */
uint64_t exec_create_cost(const struct exec *exec, const struct lookup_result *place, uint32_t type,
                          uint64_t value_len);
uint64_t exec_parent_cost(const struct lookup_result *place, size_t name_len);

/* -ENOENT if a parent directory of the place is missing, else 0. */
int exec_need_parent(const struct lookup_result *place);

/* May a new name be made at this place? -EPERM: the name is reserved for a mount's own files (OWN_NAME). -ENAMETOOLONG
 * with a text: the place's key would be too long. Names that are made by directory id can add up to more than a client
 * could ever write as a key. */
int exec_check_key(struct exec *exec, const struct lookup_result *place);

/* --- changing nodes (exec.c) --- */

/* Starts a request that the store itself makes, or a client's. Call exec_stamp before the first change, and exec_end at
 * the end. */
struct exec exec_begin(struct store *store, struct session *session, const struct kv_request *request,
                       struct kv_reply *reply);
void exec_stamp(struct exec *exec);
/* The same as exec_stamp, after the store has made other records since exec_begin. */
void exec_renew(struct exec *exec);
void exec_end(struct exec *exec);

/* How long a session may be silent before it loses what it holds. */
static inline int64_t store_term_ms(const struct store *store)
{
    return store->coherence ? store->coherence->lease_ms : LEASE_TERM_MS_DEFAULT;
}

/* May the store make a change of its own now? False: the log has no room; the change is made later. */
bool store_may_shrink(struct store *store, uint64_t record_bytes);

/* The most that a record takes, about, for a removed name or a changed node. */
enum { RECORD_NAME_BYTES = 512 };

/* --- room for a request (admission.c) --- */

/* Is there memory for the request? A handler calls it with its whole need before its first effect, so that it can run
 * again after an eviction (eviction.h). Later calls for the same request check only the size of its record. -ENOSPC;
 * -E2BIG with a text. */
int exec_admit(struct exec *exec, uint64_t bytes);
/* The same for bytes that are added to an existing file. */
int exec_admit_growth(struct exec *exec, const struct inode *file, uint64_t bytes);
/* Evicts for the need that exec_admit has noted. The request must have changed nothing, and pointers into the tree
 * become invalid. Returns an error of eviction_make_room. */
int exec_evict(struct exec *exec);
/* Rejects the request for lack of memory, with a text. `cause`: an error of eviction_make_room. Returns -ENOSPC. */
int exec_reject_full(struct exec *exec, int cause);

/* Checks that the disk has room for the request's record. Negative with a text in the reply. */
int store_admit_record(struct store *store, const struct kv_request *request, struct kv_reply *reply);

/* Can the client ask for the answer again if it is lost? */
static inline bool exec_can_repeat(const struct session *session) { return session->resumable && session->message; }

/* --- effects --- */

/* A new effect with this request's time and version. */
struct effect exec_effect(const struct exec *exec, enum effect_kind kind);

/* Removes every name of a node, and everything in it if it is a directory, in the name of no session. `why` is
 * EFFECT_EXPIRED or EFFECT_EVICTED. */
int exec_drop(struct exec *exec, struct inode *inode, enum effect_flag why);
/* Removes one name by an UNLINK, RMDIR or DETACH with these flags. */
int exec_remove_name(struct exec *exec, const struct dentry *name, enum effect_kind kind, uint32_t flags);
/* Removes an expired node with all its names, and a directory with everything below it. Of a file with more than
 * EXPIRED_NAMES_MAX names it removes so many, and the timer of expiry removes the rest. */
enum { EXPIRED_NAMES_MAX = 4096 };
int exec_expire(struct exec *exec, struct inode *inode);
/* Has everything in this directory expired? 0, or -ENOTEMPTY: no, or there is too much in it to tell in short time.
 * Then the caller can try again when the timer of expiry has removed some. */
int exec_check_children_expired(const struct exec *exec, const struct inode *dir);

/* Sets the time at which the node expires. The node may move in memory. */
int exec_set_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns);

/* Applies an effect and tells the sinks. KV_READONLY: the store follows, so its changes come from the primary alone. */
int exec_apply(struct exec *exec, struct effect *effect);

/* Creates an inode at an empty place, and its missing parents. Owner and mode come from the request's options, or else
 * from the parent. */
int exec_create(struct exec *exec, struct lookup_result *place, uint32_t type, uint32_t default_mode,
                struct bytes value, uint64_t rdev, struct inode **ret_inode);

/* Creates a file without a name, held by the session, as if made in `dir`. Owner and mode as in exec_create. */
int exec_create_unnamed(struct exec *exec, struct inode *dir, struct inode **ret_inode);

/* --- nodes without a name (exec_hold.c) --- */

/* Makes `session`, or the store itself if NULL, keep a node that has lost its last name (effect.ret_held). -ENOMEM:
 * this cannot be noted, and the node is gone unless others keep it. */
int exec_hold(struct exec *exec, struct session *session, uint64_t id);
void exec_let_go(struct exec *exec, uint64_t id);
/* Has the node holds in the tree, but nobody who keeps it? Then exec_release ends it. */
bool exec_is_orphan(const struct exec *exec, const struct inode *inode);
void exec_release(struct exec *exec, uint64_t id);
/* Reserves the nameless nodes in the stored answers of a session that is back after a restart. */
void exec_reserve_answered(struct exec *exec, struct resumable_session *resumable);
/* The client has repeated `request`, which took the last name of the node `id`: it now holds what was reserved. */
void store_take_reserved(struct store *store, struct session *session, const struct kv_request *request, uint64_t id);
/* Releases what is still reserved for sessions that have been connected for a term. */
void store_end_reservations(struct store *store, int64_t now_ms);
/* Releases up to `max` nodes of a session's `held`, and removes them from it. Returns how many. */
size_t exec_release_held(struct exec *exec, struct radix *held, size_t max);
/* Releases all nodes that the session keeps. */
void exec_release_session(struct exec *exec, struct session *session);
/* May the request's session know of this node? */
bool exec_may_see(const struct exec *exec, const struct inode *inode);
/* For a file from `tmpfile`: notes its directory and whose it is, and forgets that when it has got a name
 * (effective_perm.h). The file does not move. */
void exec_note_maker(struct exec *exec, const struct inode *file, const struct inode *dir);
void exec_forget_maker(struct exec *exec, const struct inode *file);
/* exec_apply for an effect that removes a name (UNLINK, RMDIR, DETACH, RENAME). The node lives on while other mounts
 * use it. */
int exec_remove(struct exec *exec, struct effect *effect);

/* --- directories that go with their contents (exec_detach.c) --- */

/* Removes a directory with everything in it. `flags`: EFFECT_EXPIRED or EFFECT_EVICTED, and EFFECT_HOLD if the
 * request's session will hold the directory. */
int exec_detach(struct exec *exec, struct inode *dir, uint32_t flags);
/* Has this directory or one above it expired, or lost its name? Then the directory is empty for every request. */
bool exec_is_gone(struct exec *exec, const struct inode *dir);
/* The time at which the node or a directory above it expires, whichever is first. INT64_MAX: never, or it has expired
 * already. */
int64_t exec_expires_ns(const struct exec *exec, const struct inode *inode);

/* --- settings and marks of directories (exec_policy.c) --- */

/* Checks the value of a setting, and removes the white space around it. -ENOTDIR or -EINVAL with a text. */
int exec_check_setting(struct exec *exec, const struct inode *inode, struct bytes name, struct bytes *value);
/* Adds marks (enum dir_flag) to a directory. Without memory for them the directory counts as clutter (evict.h). */
void exec_mark_dir(struct exec *exec, struct inode *dir, unsigned marks);
/* Call it when expiry or eviction has removed an entry of the directory. */
void exec_mark_if_emptied(struct exec *exec, struct inode *dir);

/* Is this a locked file below user.kv.default-ttl? It must not expire, or a second client could create and lock another
 * file of its name. */
bool exec_outlives_ttl(const struct exec *exec, const struct inode *file);
/* Gives such a file a new time to live, although the old one has run out. */
int exec_prolong_ttl(struct exec *exec, struct inode *file);
/* The expiry time that user.kv.default-ttl gives this file now; INT64_MAX: none. */
int64_t exec_default_expiry(const struct exec *exec, const struct inode *file);
/* The file was created, or its contents were replaced: gives it the default time to live, if one applies. The file may
 * move in memory. */
int exec_renew_ttl(struct exec *exec, struct inode **file);
/* The file has been renamed or linked: gives it the default time to live if it has no expiry, unless the same setting
 * applied in the directory `from`, which may be NULL. The file may move in memory. */
void exec_inherit_ttl(struct exec *exec, struct inode **file, const struct inode *from);

/* --- modes and POSIX ACLs (exec_acl.c) --- */

/* With the option `groups`: the mode that the caller may set on this node, without S_ISGID unless the caller is in its
 * group. */
uint32_t exec_mode_theirs(const struct exec *exec, const struct inode *inode, uint32_t mode);
/* With the option `drop_setid`: clears S_ISUID and S_ISGID before a user's change. The node may move. */
int exec_drop_setid(struct exec *exec, struct inode **inode);

/* Does a new node in this directory inherit a default ACL? Then no umask applies. */
bool exec_inherits(const struct inode *dir, uint32_t type);
/* Memory of the ACLs that a new inode in this directory inherits. */
uint64_t exec_inherited_cost(const struct inode *dir, uint32_t type);
/* Applies a CREATE in a directory with a default ACL. */
int exec_create_inheriting(struct exec *exec, const struct inode *dir, struct effect *effect, struct inode **ret_inode);
/* Call it before the mode changes: gives an access ACL, if the node has one, the same permissions. The node may
 * move. */
int exec_chmod_acl(struct exec *exec, struct inode **inode, uint32_t mode);
bool exec_is_acl(struct bytes name);
/* Sets the ACL `name`. An access ACL sets the mode too. -EINVAL, -E2BIG, -EACCES, -EOPNOTSUPP. */
int exec_set_acl(struct exec *exec, struct inode *inode, struct bytes name, struct bytes acl);

/* --- answering --- */

/* Defers the answer (deferred.h). Zeroes `deferred`; the handler then returns 0. KV_BUSY with a text: the session has
 * too many deferred answers. */
int exec_defer(struct exec *exec, struct deferred *deferred, const struct deferred_kind *kind);

void exec_reply_uint(struct exec *exec, uint64_t number);
void exec_reply_bool(struct exec *exec, bool yes);
void exec_reply_int(struct exec *exec, int64_t number);
void exec_reply_attr(struct exec *exec, const struct inode *inode);
/* Answers with the value's bytes from offset on. -EFBIG: too many for one message. */
int exec_reply_value(struct exec *exec, const struct inode *inode, uint64_t offset, uint64_t length);
/* Answers with one piece of text or bytes, which must stay valid until the next request. */
int exec_reply_bytes(struct exec *exec, struct bytes bytes);

/* Begins a reply of a map or of rows. `section`: the only section of the map to include; empty: all. */
struct kv_fields exec_fields(struct exec *exec, struct bytes section);

void exec_fill_attr(const struct exec *exec, const struct inode *inode, struct kv_attr *ret_attr);

/* Scratch memory for `count` entries. NULL: out of memory. */
struct kv_entry *exec_entries(struct exec *exec, size_t count);

/* Refuses a request that is meant for a sentinel. */
int exec_no_sentinel(struct exec *exec);

#endif

/* The execution context of a request, and the helpers with which operation handlers look up inodes, change them and
 * reply. Internal to the store.
 */
#ifndef KV_STORE_EXEC_EXEC_H
#define KV_STORE_EXEC_EXEC_H

#include "kvcore/rpc/fields.h"
#include "kvcore/store/exec/store.h"

/* The result of authorizing a non-admin user's request (authz.h). */
struct authz_result {
    bool used_tree; /* the decision depends on the tree, not only on the request */
    /* removing an inode could change the decision, so it is repeated just before the handler runs */
    bool needs_recheck;
    bool is_recheck;        /* this is the repeated check */
    bool is_traverse_only;  /* the request names a directory of which the user sees only some entries */
    bool is_above_writable; /* the request names a directory above a prefix that the user may write */
};

/* The parent directory of the previous key, in a request with many keys. Keys that share it skip the walk to it. */
struct last_parent {
    struct bytes key;
    struct inode *dir; /* NULL until looked up */
};

struct exec {
    struct store *store;
    struct tree *tree;
    struct session *session;
    const struct user *user; /* the session's `non_admin` */
    struct authz_result authz;
    struct last_parent last_parent; /* must be zeroed when a directory or symlink may have been removed */
    uint64_t walk_generation;       /* generation of store->walk_cache that has this request's entries, or 0 */
    const struct kv_request *request;
    struct kv_reply *reply;
    struct store_outcome *outcome; /* NULL for work that the store itself starts */
    int64_t now_ns;                /* timestamp of this request's writes */
    int64_t expiry_now_ns;         /* current time on the expiry clock (expiry_clock.h) */
    uint64_t index;                /* log index of this request's record, if it writes anything */
    uint64_t read_version;         /* upper bound on the versions that the request has read */
    uint64_t held;                 /* the inode that this request has left unlinked, or 0 */
    uint64_t effect_bytes;         /* approximate size of the request's effects in the log record */
    uint64_t copied_xattr_bytes;   /* what xattrs of replaced inodes will add to the record; exec_admit checks it */
    /* what the request has changed; tracked only with replicas, if the reply is cached */
    struct write_set write_set;
    struct memory_need need;       /* what eviction must free if exec_admit fails */
    uint64_t granted_bytes;        /* memory that eviction has freed for this request */
    uint64_t granted_charge_bytes; /* the same below directory limits (charges.h) */
    uint64_t overdraft_bytes;      /* by how much a script that can no longer evict may exceed a limit; otherwise 0 */
    int64_t redis_work;            /* done by the request's slow Redis commands (redis/call.h) */
    bool is_admitted;              /* exec_admit has succeeded */
    bool has_charges;              /* store->eviction.charges belongs to the next exec_admit */
    bool has_lost_charge;          /* there was no memory to record one */
    bool keeps_access;             /* a file passes through a temporary name, which must not revoke any user's access */
    bool sets_expiry;              /* the file that is being created will get a time to live */
    bool cannot_evict;             /* an eviction for this request has failed */
    bool only_inspects;            /* the current Redis command does not count as an access for eviction */
    bool changed;
    bool has_effects;         /* the request has changed the tree, not only sessions */
    bool wants_post_op_attrs; /* changed inodes are collected in store->post_op_attrs */
};

/* A handler fills exec->reply and returns 0, or returns a negative error, optionally after setting a message with
 * kv_reply_fail. If session->may_yield is set, it may return -EINPROGRESS to yield (store_outcome.yields). */
typedef int exec_handler(struct exec *exec);

exec_handler exec_KEEP, exec_RELEASE, exec_INUSE;

/* Records that the request has read data of this version. The reply may have to wait until that version is durable. */
static inline void exec_record_read(struct exec *exec, uint64_t version)
{
    if (version > exec->read_version)
        exec->read_version = version;
}

/* Records that the reply may depend on any write so far. */
static inline void exec_record_read_all(struct exec *exec)
{
    exec_record_read(exec, state_version(&exec->store->state, exec->store->state.index));
}

/* Virtual xattrs, which expose the store's metadata for an inode. They are readable on every inode but are not listed,
 * so that `cp -a` does not try to copy them. */
#define XATTR_TTL     "user.kv.ttl"
#define XATTR_VERSION "user.kv.version"
#define XATTR_SLOT    "user.kv.slot"

/* --- looking up inodes (resolve.c) --- */

/* Resolves a reference, without changing the tree. The result has no inode if the name is absent or has expired. With
 * `follow`, a symlink at the end of a key is followed. For a reference by id, `dir` and `name` stay empty. Returns
 * -EINVAL or -ENAMETOOLONG for a bad key, -ESTALE for an unknown id, -ENOTDIR, -ELOOP or -EXDEV. */
int exec_lookup(struct exec *exec, const struct kv_ref *ref, bool follow, struct lookup_result *ret_lookup);

/* Finds an existing inode. Follows symlinks if the operation has the flag KV_OP_F or the request has the option
 * `follow`. Returns -ENOENT if there is no inode, or -EPERM if its owner differs from the option `if_owner`. */
int exec_find_inode(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode);

/* Like exec_find_inode, but returns -EISDIR or -EINVAL unless the inode is a regular file. */
int exec_find_file(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode);

/* Removes the expired inode that the lookup has found, if any, so that its name can be reused. */
int exec_remove_expired(struct exec *exec, struct lookup_result *lookup);

/* Return the memory needed for a new inode at the looked-up name, and for one of its missing parents. */
uint64_t exec_create_cost(const struct exec *exec, const struct lookup_result *lookup, uint32_t type,
                          uint64_t value_len);
uint64_t exec_parent_cost(const struct lookup_result *lookup, size_t name_len);

/* Call this if a directory that the request's earlier lookups have found may have been moved or removed. */
static inline void exec_forget_lookups(struct exec *exec)
{
    exec->last_parent = (struct last_parent){0};
    exec->walk_generation = 0;
}

/* Returns -ENOENT if the lookup has found a parent directory missing, otherwise 0. */
int exec_check_parent(const struct lookup_result *lookup);

/* Checks the source of a rename against the option `kind`. Returns -EISDIR or -EINVAL on failure. */
int exec_check_kind(struct exec *exec, const struct inode *source);

/* Checks that the looked-up name may be created. Returns -EPERM if it is reserved for a mount's control files
 * (CONTROL_DIR_NAME), or -ENAMETOOLONG if the resulting key would be too long. Names that are created by directory id
 * can add up to a longer key than a client could send. */
int exec_check_key(struct exec *exec, const struct lookup_result *lookup);

/* --- changing inodes (exec.c) --- */

/* Begins a request or other work. Call exec_set_time before the first change, and exec_end at the end. */
struct exec exec_begin(struct store *store, struct session *session, const struct kv_request *request,
                       struct kv_reply *reply);
/* Like exec_begin, without copying the struct, for the path that every request takes. */
void exec_init(struct exec *exec, struct store *store, struct session *session, const struct kv_request *request,
               struct kv_reply *reply);
void exec_set_time(struct exec *exec);
/* Begins work that the store itself starts, and sets its time. */
struct exec exec_begin_internal(struct store *store);
/* Like exec_set_time, but also takes the next log index. Call this if the store has written other records since
 * exec_begin. */
void exec_refresh(struct exec *exec);
void exec_end(struct exec *exec);

/* Prepares a directory for dir_list. Returns 0, -ENOMEM, or -EINPROGRESS if the request must yield. */
int exec_prepare_list(const struct exec *exec, const struct inode *dir);
/* Returns whether the request could stop here, and run again later from its start. */
bool exec_may_yield(const struct exec *exec);

/* Returns the lease duration: how long a session may be unresponsive before it loses what it holds. */
static inline int64_t store_lease_ms(const struct store *store)
{
    return store->coherence ? store->coherence->lease_ms : LEASE_MS_DEFAULT;
}

/* Returns whether the log, including its reserve for deletes, has space for a record that the store itself writes. If
 * not, the caller postpones the change. */
bool store_has_log_space(struct store *store, uint64_t record_bytes);

/* Adds a session event to the current request's record. If the log has no space, a restarted store will lack the
 * session, or will still have one that has ended. */
void exec_log_session(struct exec *exec, enum session_event event, const struct resumable_session *resumable);
/* Writes a record with the session's current flags. Must not be called inside a request that has changed something. */
void store_log_session(struct store *store, const struct resumable_session *resumable);

/* Approximate upper bound on the record size for one removed name or changed inode. */
enum { RECORD_NAME_BYTES = 512 };
enum { EFFECT_BASE_BYTES = 64 }; /* approximate size of an effect in a record, excluding its name and value */

/* --- admission control (admission.c) --- */

/* Checks that there is memory for the request. A handler must call this with its total need before its first effect, so
 * that it can run again after an eviction (eviction.h). Later calls for the same request check only the size of its
 * record. Also checks the directory limits for the charges so far (charges.h). Returns 0, -ENOSPC, -ENOMEM, -E2BIG with
 * a message, -EINPROGRESS if the request must wait for uploads, or an error of exec_admit_record. */
int exec_admit(struct exec *exec, uint64_t bytes);
/* Like exec_admit, for bytes that are added to an existing file, up to the offset `end`. Charges them too. */
int exec_admit_growth(struct exec *exec, const struct inode *file, uint64_t end, uint64_t bytes);
/* Evicts for the need that exec_admit has recorded. The request must not have changed anything yet. Invalidates
 * pointers into the tree. Returns an error of eviction_free_memory on failure. */
int exec_evict(struct exec *exec);
/* Fails the request for lack of memory, with advice that depends on `cause`, an error of eviction_free_memory. Returns
 * -ENOSPC, or the error of charges_reject. */
int exec_reject_full(struct exec *exec, int cause);

/* Checks that the disk has space for the request's record. On failure returns a negative error and sets a message in
 * the reply. */
int store_admit_record(struct store *store, const struct session *session, const struct kv_request *request,
                       struct kv_reply *reply);
/* The same for `resp`, whose need only its handler knows. `more` is what the request's size does not show. */
int exec_admit_record(struct exec *exec, struct storage_need more);

/* Returns whether the current request's reply can be cached, and replayed if the client resends the request. */
static inline bool exec_can_replay(const struct session *session) { return session->resumable && session->message; }

/* Returns whether the files that the request writes are complete afterwards. A mount's are not: it creates them empty,
 * and appends by id. */
static inline bool exec_completes_file(const struct exec *exec)
{
    enum kv_op op = exec->request->op;
    return op != KV_OP_CREATE && op != KV_OP_MKNOD && (op != KV_OP_APPEND || exec->request->inode.kind != KV_REF_ID);
}

/* --- effects --- */

/* Returns a new effect with this request's time and version. */
struct effect exec_effect(const struct exec *exec, enum effect_kind kind);
/* Like exec_effect, for an effect on this inode. */
struct effect exec_inode_effect(const struct exec *exec, enum effect_kind kind, struct inode *inode);
/* Like exec_effect, without copying the struct. */
void exec_effect_init(struct effect *effect, const struct exec *exec, enum effect_kind kind);

/* Removes all names of an inode, and the contents of a directory, on behalf of the store rather than a session. `cause`
 * is EFFECT_EXPIRED or EFFECT_EVICTED. */
int exec_drop(struct exec *exec, struct inode *inode, enum effect_flag cause);
/* Removes an expired inode with all its names, and a directory with everything below it. One call removes at most
 * EXPIRED_NAMES_MAX names of a file; the expiry timer removes the rest. */
enum { EXPIRED_NAMES_MAX = 4096 };
int exec_expire(struct exec *exec, struct inode *inode);
/* Returns 0 if everything in the directory has expired. Returns -ENOTEMPTY if not, or if the directory is too large to
 * check quickly. In that case the caller can retry after the expiry timer has removed some entries. */
int exec_check_children_expired(const struct exec *exec, const struct inode *dir);

/* Applies an effect, recalls the leases that it invalidates, and passes it to the sinks. A failure leaves the tree
 * unchanged. Returns KV_READONLY on a replica, whose writes come only from the primary. Other errors are -EBUSY
 * (exec_reject_pinned), the error of an earlier read of cold data, and those of state_apply. */
int exec_apply(struct exec *exec, struct effect *effect);
/* Fails the request with -EBUSY, as exec_apply does for an effect that would end the key of a pinned directory. */
int exec_reject_pinned(struct exec *exec, const struct inode *dir);

/* Creates an inode at a name that the lookup has found unused, along with any missing parents. Owner and mode come from
 * the request's options, or otherwise from the parent. Calls exec_check_key and exec_admit itself. After a failure, the
 * parents that it has created stay. */
int exec_create(struct exec *exec, struct lookup_result *lookup, uint32_t type, uint32_t default_mode,
                struct bytes value, uint64_t rdev, struct inode **ret_inode);

/* Creates the first missing parent of a lookup, and advances the lookup into it. */
int exec_make_parent(struct exec *exec, struct lookup_result *lookup);

/* Creates an unlinked file, held by the session, as if in `dir`. Owner and mode are as in exec_create. */
int exec_create_unnamed(struct exec *exec, struct inode *dir, struct inode **ret_inode);

/* --- unlinked inodes (exec_hold.c) --- */

/* Makes `session`, or the store itself if NULL, hold an inode that has lost its last name (effect.ret_held). Returns
 * -ENOMEM if the hold cannot be recorded; the inode is then freed unless it has other holders. */
int exec_hold(struct exec *exec, struct session *session, uint64_t id);
/* Like exec_hold, for an inode that may have been held before a restart or failover. */
int exec_reclaim_hold(struct exec *exec, struct session *session, const struct inode *inode);
void exec_drop_hold(struct exec *exec, uint64_t id);
/* Returns whether the inode is held in the tree but has no holder. exec_release frees such an inode. */
bool exec_is_orphan(const struct exec *exec, const struct inode *inode);
void exec_release(struct exec *exec, uint64_t id);
/* Call this when a session reconnects and has yet to reclaim its inodes. Marks the holds of an interrupted attempt as
 * unconfirmed, and reserves the unlinked inodes in its cached replies. */
void exec_begin_reclaim(struct exec *exec, struct resumable_session *resumable);
/* Call this when the session has reclaimed all its inodes. The store takes over its unconfirmed holds. */
void exec_complete_reclaim(struct exec *exec, struct session *session);
/* Starts an in-use query for the unlinked inodes that a mount holds through replies that it may not have received. */
void exec_query_cached_holds(struct exec *exec, const struct resumable_session *resumable);
/* Turns the reservation of inode `id` into a hold, because the client has resent `request`, which left that inode
 * unlinked. */
void store_take_reserved(struct store *store, struct session *session, const struct kv_request *request, uint64_t id);
/* Releases the remaining reservations of sessions that have been connected for a lease duration. */
void store_end_reservations(struct store *store, int64_t now_ms);
/* Releases up to `max` inodes from a session's `held`, and removes them from it. Returns their number. */
size_t exec_release_held(struct exec *exec, struct radix *held, size_t max);
/* Releases all inodes that the session holds or has reserved. */
void exec_release_session(struct exec *exec, struct session *session);
/* Returns whether the request's user may know that this inode exists. */
bool exec_is_visible(const struct exec *exec, const struct inode *inode);
/* exec_record_creator stores the directory and user of a file from `tmpfile` (effective_perm.h). exec_clear_creator
 * removes them once the file has a name. The file does not move in memory. */
void exec_record_creator(struct exec *exec, const struct inode *file, const struct inode *dir);
void exec_clear_creator(struct exec *exec, const struct inode *file);
/* Like exec_apply, for an effect that removes a name (UNLINK, RMDIR, DETACH, RENAME). The inode is kept while other
 * mounts use it. */
int exec_remove(struct exec *exec, struct effect *effect);
/* Removes one name with an UNLINK, RMDIR or DETACH effect that has these flags. */
int exec_remove_name(struct exec *exec, const struct dentry *name, enum effect_kind kind, uint32_t flags);

/* --- removing directories with their contents (exec_detach.c) --- */

/* Removes a directory with everything in it. `flags` are those of the effect: its cause, such as EFFECT_EXPIRED, or 0
 * for a Redis flush. Add EFFECT_HOLD if the request's session will hold the directory. */
int exec_detach(struct exec *exec, struct inode *dir, uint32_t flags);
/* Returns whether this directory or an ancestor has expired or been removed. Every request then sees the directory as
 * empty. */
bool exec_is_dir_removed(struct exec *exec, const struct inode *dir);
/* Returns the earliest expiry time of the inode and its ancestors, or INT64_MAX if there is none or it has already
 * passed. */
int64_t exec_expires_ns(const struct exec *exec, const struct inode *inode);

/* --- directory settings and flags (exec_policy.c) --- */

/* Validates the value of a setting, and trims the white space around it. Fails with a message. */
int exec_check_setting(struct exec *exec, const struct inode *inode, struct bytes name, struct bytes *value);
/* Fails a request with KV_OPT_KEEP_LIMITS that would change or end a limit. Returns -EPERM. */
int exec_reject_limit_change(struct exec *exec);
/* Checks that KV_OPT_KEEP_LIMITS allows the request to remove, rename or expire the inode, which may be NULL. */
int exec_check_keeps_limits(struct exec *exec, const struct inode *inode);
/* Adds flags (dir_policy.h) to a directory. If there is no memory for them, eviction treats the directory as clutter
 * (evict.h). */
void exec_add_dir_flags(struct exec *exec, struct inode *dir, unsigned flags);
int exec_remove_dir_flags(struct exec *exec, struct inode *dir, unsigned flags);
/* Clears DIR_TRANSIENT. Call this when a client renames the inode or sets its mode, its owner or an xattr. */
int exec_make_permanent(struct exec *exec, struct inode *inode);
/* Call this when expiry or eviction has removed an entry of the directory. */
void exec_flag_if_emptied(struct exec *exec, struct inode *dir);

/* Sets the inode's expiry time. The inode may move in memory. */
int exec_set_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns);
/* Returns whether this is a locked file below user.kv.default-ttl. Such a file must not expire, or a second client
 * could create and lock another file of the same name. */
bool exec_outlives_ttl(const struct exec *exec, const struct inode *file);
/* Gives such a file a new time to live, even though the old one has run out. */
int exec_extend_ttl(struct exec *exec, struct inode *file);
/* Returns the expiry time that user.kv.default-ttl would give this file now, or INT64_MAX if none applies. */
int64_t exec_default_expiry(const struct exec *exec, const struct inode *file);
/* Applies the default time to live, if any, to a file that was created or whose contents were replaced. The file may
 * move in memory. */
int exec_renew_ttl(struct exec *exec, struct inode **file);
/* Applies the default time to live to a renamed or linked file that has no expiry, unless the same setting applied in
 * its old directory `from`, which may be NULL. The file may move in memory. */
void exec_inherit_ttl(struct exec *exec, struct inode **file, const struct inode *from);

/* --- modes and POSIX ACLs (exec_acl.c) --- */

/* Returns the mode that the caller may set on this inode. If the request has the option `groups`, S_ISGID is cleared
 * unless the caller is in the inode's group. */
uint32_t exec_permitted_mode(const struct exec *exec, const struct inode *inode, uint32_t mode);
/* If the request has the option `drop_setid`, clears S_ISUID and S_ISGID before the write. The inode may move in
 * memory. */
int exec_drop_setid(struct exec *exec, struct inode **inode);

/* Returns whether a new inode in this directory inherits a default ACL, in which case no umask applies. */
bool exec_inherits_acl(const struct inode *dir, uint32_t type);
/* Returns the memory for the ACLs that a new inode in this directory inherits. */
uint64_t exec_inherited_cost(const struct inode *dir, uint32_t type);
/* Applies a CREATE in a directory with a default ACL. */
int exec_create_inheriting(struct exec *exec, const struct inode *dir, struct effect *effect, struct inode **ret_inode);
/* Updates the inode's access ACL, if any, to match `mode`. Call this before the mode changes. The inode may move in
 * memory. */
int exec_chmod_acl(struct exec *exec, struct inode **inode, uint32_t mode);
bool exec_is_acl(struct bytes name);
/* Sets the ACL `name`. An access ACL also sets the mode. Returns -EINVAL, -E2BIG, -EACCES or -EOPNOTSUPP on failure. */
int exec_set_acl(struct exec *exec, struct inode *inode, struct bytes name, struct bytes acl);

/* --- replies (reply.c) --- */

/* Writes the inode's key for a message, shortened if necessary, and returns `out`. */
enum { EXEC_SHOWN_KEY_BYTES = 100 };
const char *exec_show_key(const struct inode *inode, char out[EXEC_SHOWN_KEY_BYTES]);
/* Copies the reply's message to one of eviction.warnings, unless that is in use or *next_ms has not come. */
void exec_warn(struct exec *exec, char warning[ERROR_TEXT_BYTES], int64_t *next_ms, int64_t interval_ms);

/* Defers the reply (deferred.h) and zeroes `deferred`; the handler then returns 0. Returns KV_BUSY with a message if
 * the session has too many deferred replies. */
int exec_defer(struct exec *exec, struct deferred *deferred, const struct deferred_kind *kind);

void exec_reply_uint(struct exec *exec, uint64_t number);
void exec_reply_bool(struct exec *exec, bool yes);
void exec_reply_int(struct exec *exec, int64_t number);
void exec_reply_attr(struct exec *exec, const struct inode *inode);
/* Adds the current attributes of the inodes in store->post_op_attrs, except for the inode that is the result. Call this
 * at the end of the request. */
void exec_reply_post_op_attrs(struct exec *exec);
/* Replies with a range of the inode's value. Returns -EFBIG if the range is too large for one message. */
int exec_reply_value(struct exec *exec, const struct inode *inode, uint64_t offset, uint64_t length);
/* Replies with bytes, which must stay valid until the next request. */
int exec_reply_bytes(struct exec *exec, struct bytes bytes);

/* Begins a reply that is a map or rows. A non-empty `section` restricts the map to that section. */
struct kv_fields exec_fields(struct exec *exec, struct bytes section);

void exec_fill_attr(const struct exec *exec, const struct inode *inode, struct kv_attr *ret_attr);

/* Returns scratch memory for `count` entries, or NULL if out of memory. */
struct kv_entry *exec_entries(struct exec *exec, size_t count);

/* Rejects a request that is meant for a sentinel. */
int exec_reject_sentinel_op(struct exec *exec);

/* exec_check_reply_size records that the reply has at least `bytes` of values and names. It returns -EINPROGRESS if the
 * request must yield instead of sending so much. A handler that copies values calls it before each copy. */
int exec_check_large_reply(struct exec *exec, uint64_t bytes);
static inline int exec_check_reply_size(struct exec *exec, uint64_t bytes)
{
    return bytes > LARGE_REPLY_BYTES ? exec_check_large_reply(exec, bytes) : 0;
}

#endif

#include "kvcore/store/session/session_auth.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/session/fencing.h"
#include "kvcore/store/session/watches.h"
#include "kvcore/store/state/effective_perm.h"

/* Stands in for a user who is no longer in the table. */
static const struct user removed_user = {.name = "(removed)"};

static const struct user *non_admin_of(const struct user *user)
{
    return user && !permissions_is_admin(&user->permissions) ? user : NULL;
}

const struct user *session_auth_non_admin(const struct store *store, struct bytes name)
{
    const struct user *user = users_find(store->users, name);
    return user ? non_admin_of(user) : &removed_user;
}

static struct session *session_of(const struct lease_client *client)
{
    return container_of(client, struct session, lease_client);
}

/* --- hiding names and inodes from recalls --- */

static bool hides_name(void *owner, const struct lease_client *client, uint64_t dir, struct bytes name)
{
    const struct store *store = owner;
    const struct user *user = session_of(client)->non_admin;
    const struct inode *inode = user ? tree_find(store->state.tree, dir) : NULL;
    return inode && inode_is_dir(inode) && effective_perm_of_name(user, inode, name) == PERM_NONE;
}

static bool hides_inode(void *owner, const struct lease_client *client, uint64_t id)
{
    const struct store *store = owner;
    const struct user *user = session_of(client)->non_admin;
    const struct inode *inode = user ? tree_find(store->state.tree, id) : NULL;
    return user && (!inode || effective_perm_of_inode(user, inode, PERM_TRAVERSE) == PERM_NONE);
}

/* --- revocation --- */

struct revocation {
    struct store *store;
    struct session *session;
    /* limits the revocation to this directory and the inodes below it; NULL for all inodes */
    const struct inode *below;
};

/* A full set is cleared, after which its inodes give ESTALE instead of EACCES. */
static void record_if_revoked(const struct revocation *revocation, uint64_t id)
{
    struct session *session = revocation->session;
    if (!session->non_admin || !hides_inode(revocation->store, &session->lease_client, id))
        return;
    if (session->revoked_ids && session->revoked_ids->count >= SESSION_REVOKED_MAX)
        hash_set_free(&session->revoked_ids);
    (void)hash_set_add(&session->revoked_ids, session_revoked_hash(id));
}

/* Returns true for every file with several names, because there may be too many to check. */
static bool may_be_within(const struct inode *inode, const struct inode *top)
{
    if (inode == top || (!inode_is_dir(inode) && inode_nlink(inode) > 1))
        return true;
    for (const struct dentry *up = inode_first_dentry(inode); up; up = inode_dir_dentry(up->dir))
        if (up->dir == top)
            return true;
    return false;
}

static bool is_recalled(void *user, uint64_t id)
{
    const struct revocation *revocation = user;
    const struct inode *inode = tree_find(revocation->store->state.tree, id);
    if (revocation->below && !(inode && may_be_within(inode, revocation->below)))
        return false;
    if (inode)
        record_if_revoked(revocation, id);
    return true;
}

static void recall(struct store *store, struct session *session, const struct inode *below)
{
    struct revocation revocation = {store, session, below};
    if (session->lease_client.joined)
        leases_recall_holder(&store->coherence->leases, &session->lease_client.holder, is_recalled, &revocation);
}

/* Revokes leases after an inode's key has changed. */
static void after_key_change(struct store *store, const struct inode *inode, uint64_t from_id, struct bytes from)
{
    const struct inode *from_dir = tree_find(store->state.tree, from_id);
    struct lease_client *client;
    TAILQ_FOREACH(client, &store->coherence->clients, list) {
        struct session *session = session_of(client);
        enum permission before =
            session->non_admin ? effective_perm_of_name(session->non_admin, from_dir, from) : PERM_NONE;
        if (before == PERM_NONE ||
            (before >= PERM_READ && effective_perm_of_inode(session->non_admin, inode, PERM_READ) >= PERM_READ))
            continue;
        if (inode_is_dir(inode))
            recall(store, session, inode);
        /* the effect recalls the lease */
        else if (leases_has_record(&store->coherence->leases, &client->holder, inode->id))
            record_if_revoked(&(struct revocation){store, session, NULL}, inode->id);
    }
}

/* Checks the locks on and below an inode whose keys have changed. */
static void recheck_locks(struct store *store, const struct inode *inode)
{
    struct session *session;
    bool may_have_locks = inode_is_dir(inode) || locks_has(&store->locks, inode->id);
    if ((may_have_locks && store->locks.waiting) || !TAILQ_EMPTY(&store->grace_lock_requests))
        TAILQ_FOREACH(session, &store->all_sessions, all)
            store_cancel_unauthorized_locks(store, session);
    if (may_have_locks)
        fencing_revoke_unauthorized(store, inode_is_dir(inode) ? 0 : inode->id);
}

/* Returns whether a session with locks or waiting requests has fewer permissions in this directory than under its old
 * name. */
static bool reduces_lock_holder_perms(struct store *store, const struct inode *dir, uint64_t from_id, struct bytes from)
{
    struct session *session;
    struct key_builder before, now;
    if (!store->locks.held && TAILQ_EMPTY(&store->grace_lock_requests))
        return false;
    if (!key_builder_init_at(&before, tree_find(store->state.tree, from_id)) || !key_builder_init_at(&now, dir))
        return true;
    key_builder_push(&before, from);
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        if (!session->non_admin || (!session->locker.count && LIST_EMPTY(&session->deferred.all)))
            continue;
        if (permissions_may_shrink(&session->non_admin->permissions, key_builder_key(&before), key_builder_key(&now)))
            return true;
    }
    return false;
}

/* Call this when the inode `id` has lost a name. */
static void after_name_loss(struct store *store, uint64_t id, uint64_t dir, struct bytes name)
{
    const struct inode *inode = id ? tree_find(store->state.tree, id) : NULL;
    if (!inode || inode_nlink(inode) == 0)
        return;
    if (store->coherence)
        after_key_change(store, inode, dir, name);
    /* for a directory, this checks all locks */
    if (!inode_is_dir(inode) || reduces_lock_holder_perms(store, inode, dir, name))
        recheck_locks(store, inode);
}

void session_auth_after_effect(struct store *store, const struct effect *effect)
{
    if (effect->flags & EFFECT_MIGRATING)
        return;
    if (effect->kind == EFFECT_LINK) /* a file from another shard brings its locks */
        recheck_locks(store, effect->ret_inode);
    if (effect->kind == EFFECT_UNLINK)
        after_name_loss(store, effect->ret_other, effect->dir, effect->name);
    if (effect->kind != EFFECT_RENAME || !effect->ret_inode)
        return;
    after_name_loss(store, effect->ret_inode->id, effect->dir, effect->name);
    after_name_loss(store, effect->ret_other, effect->to_dir, effect->to_name);
}

/* --- logins --- */

static bool has_same_perms(const struct user *one, const struct user *other)
{
    if (!one || !other)
        return one == other;
    return strcmp(one->name, other->name) == 0 && permissions_equal(&one->permissions, &other->permissions);
}

/* Returns whether the session's permissions have changed. */
static bool set_user(struct session *session, const struct user *user)
{
    const struct user *before = session->non_admin;
    session->user = user;
    session->non_admin = non_admin_of(user);
    return !has_same_perms(before, session->non_admin);
}

/* Call this before revoking locks, which could otherwise be granted to the session's waiting requests. */
static void revoke_session(struct store *store, struct session *session)
{
    watches_wake_session(session);
    store_cancel_unauthorized_locks(store, session);
    recall(store, session, NULL);
}

void store_session_login(struct store *store, struct session *session, const struct user *user)
{
    session->authenticated = session->user_is_known = true;
    if (user && store->coherence)
        store->coherence->visibility = (struct lease_visibility){hides_name, hides_inode, store};
    if (!set_user(session, user))
        return;
    revoke_session(store, session);
    if (session->locker.count)
        fencing_revoke_unauthorized(store, 0);
}

void store_set_users(struct store *store, const struct users *users)
{
    struct session *session;
    traverse_dirs_set_users(&store->state.traverse_dirs, users);
    store->users = users_count(users) ? users : NULL;
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        const struct user *user = session->user ? users_find(users, bytes_of(session->user->name)) : NULL;
        if (set_user(session, session->user && !user ? &removed_user : user))
            revoke_session(store, session);
    }
    fencing_revoke_unauthorized(store, 0);
    fencing_log_revocations(store);
}

bool store_allows(const struct session *session, const struct kv_request *request)
{
    return session->authenticated &&
           (!session->non_admin || (observation_is_allowed(session->non_admin) && observation_matches(request)));
}

static void add_perm(struct kv_fields *fields, const char *user, const char *permission, const char *prefix)
{
    fields_row(fields);
    fields_bytes(fields, "user", bytes_of(user));
    fields_bytes(fields, "right", bytes_of(permission));
    fields_bytes(fields, "prefix", bytes_of(prefix));
}

int exec_WHOAMI(struct exec *exec)
{
    const struct user *user = exec->session->user;
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    if (!user)
        add_perm(&fields, "", permission_name(PERM_ADMIN), "/");
    else if (user->permissions.can_monitor)
        add_perm(&fields, user->name, "monitor", "");
    else if (user->permissions.count == 0)
        add_perm(&fields, user->name, permission_name(PERM_NONE), "");
    for (size_t i = 0; user && i < user->permissions.count; i++) {
        const struct grant *grant = &user->permissions.grants[i];
        add_perm(&fields, user->name, permission_name(grant->permission), grant->text);
    }
    return fields_finish_rows(&fields, exec->reply);
}

#include "kvcore/store/session/session_auth.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/session/fencing.h"
#include "kvcore/store/session/watches.h"
#include "kvcore/store/state/effective_perm.h"

/* Stands in for a user who is no longer in the table. */
static const struct user removed_user = {.name = "(removed)"};

static const struct user *restricted_of(const struct user *user)
{
    return user && !rights_is_admin(&user->rights) ? user : NULL;
}

const struct user *logins_restricted(const struct store *store, struct bytes name)
{
    const struct user *user = users_find(store->users, name);
    return user ? restricted_of(user) : &removed_user;
}

static struct session *session_of(const struct lease_client *client)
{
    return container_of(client, struct session, lease_client);
}

/* --- what mounts are not told --- */

static bool hides_name(void *owner, const struct lease_client *client, uint64_t dir, struct bytes name)
{
    const struct store *store = owner;
    const struct user *user = session_of(client)->non_admin;
    const struct inode *inode = user ? tree_find(store->state.tree, dir) : NULL;
    return inode && inode_is_dir(inode) && effective_perm_of_name(user, inode, name) == RIGHT_NONE;
}

static bool hides_node(void *owner, const struct lease_client *client, uint64_t id)
{
    const struct store *store = owner;
    const struct user *user = session_of(client)->non_admin;
    const struct inode *inode = user ? tree_find(store->state.tree, id) : NULL;
    return user && (!inode || effective_perm_of_inode(user, inode, RIGHT_PASS) == RIGHT_NONE);
}

/* --- what a session loses --- */

struct loss {
    struct store *store;
    struct session *session;
    const struct inode *below; /* only the nodes in and below this directory are concerned; NULL: all */
};

/* A set that is full begins anew: the error for the nodes in it is ESTALE then. */
static void note_if_lost(const struct loss *loss, uint64_t id)
{
    struct session *session = loss->session;
    if (!session->non_admin || !hides_node(loss->store, &session->lease_client, id))
        return;
    if (session->revoked_ids && session->revoked_ids->count >= SESSION_LOST_MAX)
        hash_set_free(&session->revoked_ids);
    (void)hash_set_add(&session->revoked_ids, session_revoked_hash(id));
}

/* True for every file with several names, since these may be too many to look at. */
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
    const struct loss *loss = user;
    const struct inode *inode = tree_find(loss->store->state.tree, id);
    if (loss->below && !(inode && may_be_within(inode, loss->below)))
        return false;
    if (inode)
        note_if_lost(loss, id);
    return true;
}

static void recall(struct store *store, struct session *session, const struct inode *below)
{
    struct loss loss = {store, session, below};
    if (session->lease_client.joined)
        leases_recall_holder(&store->coherence->leases, &session->lease_client.holder, is_recalled, &loss);
}

/* A node has got another key. */
static void after_move(struct store *store, const struct inode *inode, uint64_t from_id, struct bytes from)
{
    const struct inode *from_dir = tree_find(store->state.tree, from_id);
    struct lease_client *client;
    TAILQ_FOREACH(client, &store->coherence->clients, list) {
        struct session *session = session_of(client);
        enum right before =
            session->non_admin ? effective_perm_of_name(session->non_admin, from_dir, from) : RIGHT_NONE;
        if (before == RIGHT_NONE ||
            (before >= RIGHT_READ && effective_perm_of_inode(session->non_admin, inode, RIGHT_READ) >= RIGHT_READ))
            continue;
        if (inode_is_dir(inode))
            recall(store, session, inode);
        else if (leases_has_record(&store->coherence->leases, &client->holder, inode->id)) /* the effect recalls it */
            note_if_lost(&(struct loss){store, session, NULL}, inode->id);
    }
}

/* The node has other keys than before, and so has all that lies below it. */
static void judge_locks(struct store *store, const struct inode *inode)
{
    struct session *session;
    bool may_have_locks = inode_is_dir(inode) || locks_has(&store->locks, inode->id);
    if ((may_have_locks && store->locks.waiting) || !TAILQ_EMPTY(&store->grace_lock_requests))
        TAILQ_FOREACH(session, &store->all_sessions, all)
            locks_dismiss_unentitled(store, session);
    if (may_have_locks)
        locks_end_unentitled(store, inode_is_dir(inode) ? 0 : inode->id);
}

/* Has a session with locks or waiting requests fewer rights in this directory than under its old name? */
static bool weakens_a_locker(struct store *store, const struct inode *dir, uint64_t from_id, struct bytes from)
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
        if (rights_may_fall(&session->non_admin->rights, key_builder_key(&before), key_builder_key(&now)))
            return true;
    }
    return false;
}

/* The node of this id has lost a name. */
static void after_name_loss(struct store *store, uint64_t id, uint64_t dir, struct bytes name)
{
    const struct inode *inode = id ? tree_find(store->state.tree, id) : NULL;
    if (!inode || inode_nlink(inode) == 0)
        return;
    if (store->coherence)
        after_move(store, inode, dir, name);
    if (!inode_is_dir(inode) || weakens_a_locker(store, inode, dir, name)) /* for a directory all locks are looked at */
        judge_locks(store, inode);
}

void logins_after_effect(struct store *store, const struct effect *effect)
{
    if (effect->flags & EFFECT_MIGRATING)
        return;
    if (effect->kind == EFFECT_LINK) /* a file from another shard brings its locks */
        judge_locks(store, effect->ret_inode);
    if (effect->kind == EFFECT_UNLINK)
        after_name_loss(store, effect->ret_other, effect->dir, effect->name);
    if (effect->kind != EFFECT_RENAME || !effect->ret_inode)
        return;
    after_name_loss(store, effect->ret_inode->id, effect->dir, effect->name);
    after_name_loss(store, effect->ret_other, effect->to_dir, effect->to_name);
}

/* --- logins --- */

static bool has_same_rights(const struct user *one, const struct user *other)
{
    if (!one || !other)
        return one == other;
    return strcmp(one->name, other->name) == 0 && rights_equal(&one->rights, &other->rights);
}

/* Returns whether that changes its rights. */
static bool set_user(struct session *session, const struct user *user)
{
    const struct user *before = session->non_admin;
    session->user = user;
    session->non_admin = restricted_of(user);
    return !has_same_rights(before, session->non_admin);
}

/* Call it before locks end, which the session's waiting requests could be granted. */
static void take_back(struct store *store, struct session *session)
{
    watches_wake_session(session);
    locks_dismiss_unentitled(store, session);
    recall(store, session, NULL);
}

void store_session_login(struct store *store, struct session *session, const struct user *user)
{
    session->authenticated = session->user_is_known = true;
    if (user && store->coherence)
        store->coherence->visibility = (struct lease_visibility){hides_name, hides_node, store};
    if (!set_user(session, user))
        return;
    take_back(store, session);
    if (session->locker.count)
        locks_end_unentitled(store, 0);
}

void store_use_users(struct store *store, const struct users *users)
{
    struct session *session;
    traverse_dirs_set_users(&store->state.traverse_dirs, users);
    store->users = users_count(users) ? users : NULL;
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        const struct user *user = session->user ? users_find(users, bytes_of(session->user->name)) : NULL;
        if (set_user(session, session->user && !user ? &removed_user : user))
            take_back(store, session);
    }
    locks_end_unentitled(store, 0);
    fencing_log_revocations(store);
}

bool store_may_administer(const struct session *session) { return session->authenticated && !session->non_admin; }

static void add_right(struct kv_fields *fields, const char *user, enum right perm, const char *prefix)
{
    fields_row(fields);
    fields_bytes(fields, "user", bytes_of(user));
    fields_bytes(fields, "right", bytes_of(right_name(perm)));
    fields_bytes(fields, "prefix", bytes_of(prefix));
}

int exec_WHOAMI(struct exec *exec)
{
    const struct user *user = exec->session->user;
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    if (!user)
        add_right(&fields, "", RIGHT_ADMIN, "/");
    else if (user->rights.count == 0)
        add_right(&fields, user->name, RIGHT_NONE, "");
    for (size_t i = 0; user && i < user->rights.count; i++)
        add_right(&fields, user->name, user->rights.grants[i].right, user->rights.grants[i].text);
    return fields_finish_rows(&fields, exec->reply);
}

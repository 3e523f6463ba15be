#include "kvcore/store/session/logins.h"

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

static struct session *session_of(const struct lease_client *member)
{
    return container_of(member, struct session, member);
}

/* --- what mounts are not told --- */

static bool hides_name(void *owner, const struct lease_client *member, uint64_t dir, struct bytes name)
{
    const struct store *store = owner;
    const struct user *user = session_of(member)->restricted;
    const struct node *node = user ? tree_find(store->state.tree, dir) : NULL;
    return node && node_is_dir(node) && reach_name(user, node, name) == RIGHT_NONE;
}

static bool hides_node(void *owner, const struct lease_client *member, uint64_t id)
{
    const struct store *store = owner;
    const struct user *user = session_of(member)->restricted;
    const struct node *node = user ? tree_find(store->state.tree, id) : NULL;
    return user && (!node || reach_node(user, node, RIGHT_PASS) == RIGHT_NONE);
}

/* --- what a session loses --- */

struct loss {
    struct store *store;
    struct session *session;
    const struct node *below; /* only the nodes in and below this directory are concerned; NULL: all */
};

/* A set that is full begins anew: the error for the nodes in it is ESTALE then. */
static void note_if_lost(const struct loss *loss, uint64_t id)
{
    struct session *session = loss->session;
    if (!session->restricted || !hides_node(loss->store, &session->member, id))
        return;
    if (session->lost && session->lost->count >= SESSION_LOST_MAX)
        hash_set_free(&session->lost);
    (void)hash_set_add(&session->lost, session_lost_hash(id));
}

/* True for every file with several names, since these may be too many to look at. */
static bool may_be_within(const struct node *node, const struct node *top)
{
    if (node == top || (!node_is_dir(node) && node_nlink(node) > 1))
        return true;
    for (const struct dentry *up = node_first_dentry(node); up; up = node_dir_dentry(up->dir))
        if (up->dir == top)
            return true;
    return false;
}

static bool is_recalled(void *user, uint64_t id)
{
    const struct loss *loss = user;
    const struct node *node = tree_find(loss->store->state.tree, id);
    if (loss->below && !(node && may_be_within(node, loss->below)))
        return false;
    if (node)
        note_if_lost(loss, id);
    return true;
}

static void recall(struct store *store, struct session *session, const struct node *below)
{
    struct loss loss = {store, session, below};
    if (session->member.joined)
        leases_recall_of(&store->coherence->leases, &session->member.lessee, is_recalled, &loss);
}

/* A node has got another key. */
static void after_move(struct store *store, const struct node *node, uint64_t from_id, struct bytes from)
{
    const struct node *from_dir = tree_find(store->state.tree, from_id);
    struct lease_client *member;
    TAILQ_FOREACH(member, &store->coherence->members, list) {
        struct session *session = session_of(member);
        enum right before = session->restricted ? reach_name(session->restricted, from_dir, from) : RIGHT_NONE;
        if (before == RIGHT_NONE ||
            (before >= RIGHT_READ && reach_node(session->restricted, node, RIGHT_READ) >= RIGHT_READ))
            continue;
        if (node_is_dir(node))
            recall(store, session, node);
        else if (leases_is_holder(&store->coherence->leases, &member->lessee, node->id)) /* the effect recalls it */
            note_if_lost(&(struct loss){store, session, NULL}, node->id);
    }
}

/* The node has other keys than before, and so has all that lies below it. */
static void judge_locks(struct store *store, const struct node *node)
{
    struct session *session;
    bool may_have_locks = node_is_dir(node) || locks_has(&store->locks, node->id);
    if ((may_have_locks && store->locks.waiting) || !TAILQ_EMPTY(&store->early_locks))
        TAILQ_FOREACH(session, &store->all_sessions, all)
            locks_dismiss_unentitled(store, session);
    if (may_have_locks)
        locks_end_unentitled(store, node_is_dir(node) ? 0 : node->id);
}

/* Has a session with locks or waiting requests fewer rights in this directory than under its old name? */
static bool weakens_a_locker(struct store *store, const struct node *dir, uint64_t from_id, struct bytes from)
{
    struct session *session;
    struct way before, now;
    if (!store->locks.held && TAILQ_EMPTY(&store->early_locks))
        return false;
    if (!way_begin_at(&before, tree_find(store->state.tree, from_id)) || !way_begin_at(&now, dir))
        return true;
    way_down(&before, from);
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        if (!session->restricted || (!session->locker.count && LIST_EMPTY(&session->deferred.all)))
            continue;
        if (rights_may_fall(&session->restricted->rights, way_key(&before), way_key(&now)))
            return true;
    }
    return false;
}

/* The node of this id has lost a name. */
static void after_name_loss(struct store *store, uint64_t id, uint64_t dir, struct bytes name)
{
    const struct node *node = id ? tree_find(store->state.tree, id) : NULL;
    if (!node || node_nlink(node) == 0)
        return;
    if (store->coherence)
        after_move(store, node, dir, name);
    if (!node_is_dir(node) || weakens_a_locker(store, node, dir, name)) /* for a directory all locks are looked at */
        judge_locks(store, node);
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
    const struct user *before = session->restricted;
    session->user = user;
    session->restricted = restricted_of(user);
    return !has_same_rights(before, session->restricted);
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
        store->coherence->sight = (struct member_sight){hides_name, hides_node, store};
    if (!set_user(session, user))
        return;
    take_back(store, session);
    if (session->locker.count)
        locks_end_unentitled(store, 0);
}

void store_use_users(struct store *store, const struct users *users)
{
    struct session *session;
    passages_use_users(&store->state.passages, users);
    store->users = users_count(users) ? users : NULL;
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        const struct user *user = session->user ? users_find(users, bytes_of(session->user->name)) : NULL;
        if (set_user(session, session->user && !user ? &removed_user : user))
            take_back(store, session);
    }
    locks_end_unentitled(store, 0);
    fencing_log_revocations(store);
}

bool store_may_administer(const struct session *session) { return session->authenticated && !session->restricted; }

static void add_right(struct kv_fields *fields, const char *user, enum right right, const char *prefix)
{
    fields_row(fields);
    fields_bytes(fields, "user", bytes_of(user));
    fields_bytes(fields, "right", bytes_of(right_name(right)));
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

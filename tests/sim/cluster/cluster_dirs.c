/* Calls on the permanent directories themselves, which may be spread: stat, listings, chmod and xattrs. Mounts cache
 * their attributes from every reply that has a lease.
 *
 * A write to a spread directory reaches its copies one after the other, so it is not linearizable, and these calls are
 * checked outside the model. Writers write increasing numbers. A write starts when the previous one has been
 * acknowledged or, with cluster.contends, has been read. A reader must see at least what had been acknowledged when its
 * call started, and the same holds for the mtime. Without a cache, it must also see the owner that others had read.
 */
#include "kvcore/containers/key.h"
#include "tests/sim/cluster/cluster_internal.h"

enum { BASE = 0, FIRST_TOP = 1, FIRST_HIDDEN = FIRST_TOP + DIRS, ABOVE_BASE = SIM_DIRS - 1 };

/* The link count may be higher than `nlink`, because it includes subdirectories that are being imported or purged. */
static const struct {
    const char *key;
    uint32_t nlink;
} layout[SIM_DIRS] = {{"", 2 + DIRS}, {"d0", 3}, {"d1", 3}, {"d2", 3}, {"d0/z", 3}, {"d0/z/y", 2}, {NULL, 3}};

static void raise_to(uint64_t *number, uint64_t least) { *number = *number < least ? least : *number; }

static uint32_t mode_for(uint64_t number) { return 0700 | (number & 077); }

void dirs_load(const struct primary *primary)
{
    static struct lookup_result lookup;
    for (unsigned i = 0; i < SIM_DIRS; i++) {
        struct sim_dir *dir = &cluster.dirs[i];
        struct bytes name, key = i == ABOVE_BASE ? key_parent(sim_key(""), &name) : sim_key(layout[i].key);
        snprintf(dir->key, sizeof dir->key, "%.*s", (int)key.len, key.data);
        CHECK(tree_walk(primary->store.state.tree, key, false, 0, &lookup) == 0 && lookup.inode);
        dir->id = lookup.inode->id;
        dir->parent_id = key.len ? inode_dir_dentry(lookup.inode)->dir->id : 0;
    }
}

void dirs_record_change(unsigned path, int64_t started_ms)
{
    struct dir_state *acked = &cluster.dirs[path < TOP_PATHS ? BASE : FIRST_TOP + path % DIRS].acked;
    for (unsigned user = 0; path < DEEP_PATH && user < SIM_USERS; user++)
        if (user_sees(&cluster.users[user], path) && acked->changed_ms[user] < started_ms)
            acked->changed_ms[user] = started_ms;
}

/* --- attributes --- */

static void check_attr(const struct actor *user, unsigned index, const struct kv_attr *attr)
{
    const struct sim_dir *dir = &cluster.dirs[index];
    const struct dir_state *least = &user->dirs[index].least;
    const char *wrong = NULL;
    if (attr->uid < least->uid || attr->uid > dir->writes.started ||
        (attr->uid && (attr->mode & 07777) != mode_for(attr->uid)))
        wrong = "owner or mode";
    else if (attr->mtime_ns < sim_real_ns(least->changed_ms[user->number]))
        wrong = "mtime";
    else if (attr->nlink < layout[index].nlink && !users_login_of(&user->host))
        wrong = "link count";
    if (wrong)
        cluster_violation("user %u sees a wrong %s of %s: uid %u, nlink %u, mtime %" PRId64 "; expected uid %" PRIu64
                          ", mtime %" PRId64,
                          user->number, wrong, dir->key, attr->uid, attr->nlink,
                          (attr->mtime_ns - sim_real_ns(0)) / 1000000, least->uid, least->changed_ms[user->number]);
}

/* A mount skips unresponsive shards, and then gets no lease. So its attributes must be current only with a lease. */
static void take_attr(struct actor *user, const struct kv_attr *attr, bool is_post_op)
{
    for (unsigned i = 0; i < SIM_DIRS; i++) {
        struct dir_cache *cache = &user->dirs[i];
        if (attr->id != cluster.dirs[i].id || attr->id == ROOT_ID || (!attr->leased && (user->is_mount || is_post_op)))
            continue;
        check_attr(user, i, attr);
        raise_to(&cluster.dirs[i].applied, attr->uid);
        raise_to(&cluster.dirs[i].read_uid, attr->uid);
        if (attr->leased && !cache->is_recalled)
            cache->attr = *attr;
    }
}

void dirs_begin_call(struct actor *user)
{
    for (unsigned i = 0; i < SIM_DIRS; i++) {
        user->dirs[i].least = cluster.dirs[i].acked;
        if (!user->is_mount)
            raise_to(&user->dirs[i].least.uid, cluster.dirs[i].read_uid);
        user->dirs[i].is_recalled = false;
        if (user->dirs[i].attr.leased)
            check_attr(user, i, &user->dirs[i].attr);
    }
}

void dirs_take_reply(struct actor *user, const struct kv_reply *reply)
{
    if (reply->error)
        return;
    if (reply->kind == KV_REPLY_ATTR)
        take_attr(user, &reply->attr, false);
    for (size_t i = 0; reply->kind == KV_REPLY_ENTRIES && reply->shape != KV_ENTRY_NAME && i < reply->count; i++)
        take_attr(user, &reply->entries[i].attr, false);
    for (size_t i = 0; reply->post_op_attrs && i < reply->post_op_count; i++)
        take_attr(user, &reply->post_op_attrs[i], true);
}

void dirs_invalidate(struct actor *user, uint64_t id)
{
    for (unsigned i = 0; i < SIM_DIRS; i++) {
        if (id && id != cluster.dirs[i].id)
            continue;
        user->dirs[i].attr.leased = false;
        user->dirs[i].is_recalled = true;
    }
}

/* --- calls --- */

static bool is_write(const struct call *call)
{
    return call->kind == CALL_DIR_CHMOD || call->kind == CALL_DIR_SETXATTR;
}

/* Restricted users can only traverse the directories, and cannot see the last ones. */
void dirs_choose(const struct actor *user, struct call *call)
{
    bool is_restricted = users_login_of(&user->host);
    do
        call->path = sim_below(is_restricted ? FIRST_HIDDEN : SIM_DIRS);
    while (cluster.dirs[call->path].id == ROOT_ID);
    if (cluster.contends && sim_below(4))
        call->path = BASE;
    struct sim_dir *dir = &cluster.dirs[call->path];
    if (is_restricted ||
        (is_write(call) &&
         dir->writes.started != (cluster.contends ? dir->applied : dir->writes.acked + dir->writes.rejected)))
        call->kind = CALL_DIR_STAT;
    call->number = is_write(call) ? ++dir->writes.started : 1 + sim_below(40);
}

static struct kv_ref ref_of(const struct actor *user, const struct sim_dir *dir, bool is_lookup)
{
    struct bytes name;
    if (!user->is_mount)
        return kv_ref_key(bytes_of(dir->key));
    key_parent(bytes_of(dir->key), &name);
    return is_lookup ? kv_ref_name(dir->parent_id, name) : kv_ref_id(dir->id);
}

struct kv_request dirs_request(const struct actor *user, const struct call *call)
{
    const struct sim_dir *dir = &cluster.dirs[call->path];
    struct kv_request request = {.inode = ref_of(user, dir, call->kind == CALL_DIR_STAT && sim_below(2)),
                                 .options = user->is_mount ? KV_OPT_LEASE : 0,
                                 .mode = mode_for(call->number),
                                 .uid = (uint32_t)call->number,
                                 .limit = (uint32_t)call->number,
                                 .name = bytes_of("user.x"),
                                 .value = bytes_make((const char *)&call->number, sizeof call->number)};
    if (call->kind == CALL_DIR_STAT)
        request.op = KV_OP_STAT;
    else if (call->kind == CALL_DIR_CHMOD)
        request.op = KV_OP_SETATTR, request.options |= KV_OPT_MODE | KV_OPT_UID;
    else if (call->kind == CALL_DIR_SETXATTR)
        request.op = KV_OP_SETXATTR;
    else if (call->kind == CALL_DIR_GETXATTR)
        request.op = KV_OP_GETXATTR, request.options = 0;
    else if (user->is_mount)
        request.op = KV_OP_READDIR, request.options |= KV_OPT_LIMIT;
    else
        request.op = KV_OP_LS, request.options |= KV_OPT_LIMIT | KV_OPT_LONG;
    if (call->kind == CALL_DIR_LIST && !user->is_mount && call->path == FIRST_TOP + 1 && call->cell == 0)
        request.inode = kv_ref_key(sim_key("d2/m")); /* a symlink to d1 */
    return request;
}

/* Counts the permanent names in a directory, or only those equal to `name` if that is not NULL. */
static unsigned count_permanent(const struct sim_dir *dir, const struct bytes *name)
{
    unsigned count = 0;
    struct bytes key, last;
    for (size_t i = 0; (key = i < SIM_DIRS ? bytes_of(cluster.dirs[i].key) : checks_static_key(i - SIM_DIRS)).data; i++)
        count +=
            key.len && bytes_equal(key_parent(key, &last), bytes_of(dir->key)) && (!name || bytes_equal(*name, last));
    return count;
}

/* call->result counts the permanent names so far, and call->id is the last cookie. */
bool dirs_next_page(struct actor *user, const struct kv_reply *reply, struct kv_request *ret_request)
{
    struct call *call = &user->call;
    const struct sim_dir *dir = &cluster.dirs[call->path];
    if (call->kind != CALL_DIR_LIST || reply->error || !reply->count)
        return false;
    for (size_t at = 0; at < reply->count; at++) {
        const struct kv_entry *entry = &reply->entries[at];
        if (user->is_mount ? entry->cookie <= call->id
                           : entry > reply->entries && bytes_compare(entry[-1].name, entry->name) >= 0)
            cluster_violation("the listing of %s is out of order, or has a name twice", dir->key);
        call->id = entry->cookie;
        call->result += count_permanent(dir, &entry->name);
    }
    *ret_request = dirs_request(user, call);
    ret_request->options |= user->is_mount ? 0 : KV_OPT_AFTER;
    ret_request->after = reply->entries[reply->count - 1].name;
    ret_request->cookie = call->id;
    return true;
}

/* A mount may read a copy other than the home, where concurrent writes can arrive in the wrong order. */
static void check_xattr(const struct actor *user, struct sim_dir *dir, const struct kv_reply *reply)
{
    uint64_t number = 0, least = cluster.contends && user->is_mount ? 0 : user->dirs[user->call.path].least.xattr;
    if (!reply->error && kv_reply_bytes(reply).len == sizeof number)
        memcpy(&number, kv_reply_bytes(reply).data, sizeof number);
    if (number < least || number > dir->writes.started)
        cluster_violation("user %u sees the stale xattr %" PRIu64 " of %s", user->number, number, dir->key);
    raise_to(&dir->applied, number);
}

/* A write with an uncertain outcome is never acknowledged, so the directory gets no further writes until it is read. */
void dirs_end_call(struct actor *user, const struct kv_reply *reply)
{
    const struct call *call = &user->call;
    struct sim_dir *dir = &cluster.dirs[call->path];
    cluster_trace("user %u, %" PRId64 " to %" PRId64 ": %s %s (number %" PRIu64 ") %s", user->number, call->started_ms,
                  cluster.now_ms, call_name(call->kind), dir->key, call->number, reply->error ? reply->text : "done");
    if (call->kind == CALL_DIR_GETXATTR && (!reply->error || reply->error == -ENODATA)) {
        check_xattr(user, dir, reply);
    } else if (call->kind == CALL_DIR_SETXATTR && reply->error == -ENOSPC && cluster.rejected_ms >= call->started_ms) {
        dir->writes.rejected++;
        raise_to(&dir->applied, call->number);
    } else if (reply->error) {
        if (reply->error != KV_UNCERTAIN || !errors_may_be_uncertain(call))
            cluster_violation("user %u: %s of %s fails: %s: %s", user->number, call_name(call->kind), dir->key,
                              error_name(reply->error), reply->text);
    } else if (is_write(call)) {
        dir->writes.acked++;
        raise_to(&dir->applied, call->number);
        raise_to(call->kind == CALL_DIR_CHMOD ? &dir->acked.uid : &dir->acked.xattr, call->number);
    } else if (call->kind == CALL_DIR_LIST && call->result != count_permanent(dir, NULL)) {
        cluster_violation("a listing of %s has %" PRIu64 " of its %u permanent names", dir->key, call->result,
                          count_permanent(dir, NULL));
    } else if (call->kind == CALL_DIR_STAT && reply->attr.id != dir->id) {
        cluster_violation("the id of %s has changed", dir->key);
    }
}

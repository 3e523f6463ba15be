/* Simulated users. Each makes one random call at a time, and records the call and its result for the model. Mounts also
 * cache leased `stat` results, and take locks.
 */
#include "kvcore/store/session/session_auth.h"
#include "tests/sim/cluster/cluster_internal.h"

#include <xxhash.h>

enum { LINKED_TOP = 0, LINKED_DEEP = DEEP_PATH + 1, KNOWN_IDS = 6, THINK_MS = 12, EXPIRY_SLACK_MS = 30 };
enum { STATIC_TOPS = 3 }; /* the last of sim_tops; no restricted user sees them */

const char *const sim_tops[SIM_TOPS] = {"f0", "f1", "f2", "f3", "f4", "f5", "d0", "d1",
                                        "d2", "l0", "l1", "c0", "c1", "b0", "b1", "b2"};
static const char *const paths[PATHS] = {"f0",   "f1",   "f2",   "f3",       "f4",       "f5",
                                         "d0/a", "d1/a", "d2/a", "d0/s/t/b", "d1/s/t/b", "d2/s/t/b"};
static const char *const dirs[PATHS] = {[TOP_PATHS] = "d0/e", "d1/e", "d2/e", "d0/s/t/e", "d1/s/t/e", "d2/s/t/e"};
static const char *const subtrees[PATHS] = {[DEEP_PATH] = "d0/s", "d1/s", "d2/s"};
static const char *const parents[PATHS] = {[DEEP_PATH] = "d0/s/t", "d1/s/t", "d2/s/t"};
const char *const sim_counters[COUNTERS] = {"c0", "c1", "d2/c"};

static void on_next_action(void *subject, uint64_t number, struct bytes bytes);

static uint32_t owner_of(unsigned path) { return sim_owner_of(sim_key(paths[path])); }

static uint64_t base_id(void) { return cluster.dirs[0].id; }

static const char *describe(const struct call *call)
{
    static char text[256];
    static const char *const outcomes[] = {"done", "failed", "EXDEV", "uncertain", "denied"};
    snprintf(text, sizeof text,
             "user %u, %" PRId64 " to %" PRId64 ": %s %s (%s, cell %u, number %" PRIu64 ", id %" PRIx64 ") %s: %" PRId64
             ", id %" PRIx64 " version %" PRIu64 " size %" PRIu64 " nlink %u times %04x",
             call->client, call->started_ms, call->ended_ms, call_name(call->kind), paths[call->path],
             paths[call->other], call->cell, call->number, call->id, outcomes[call->outcome], (int64_t)call->result,
             call->stat.id, call->stat.version, call->stat.size, call->stat.nlink, (uint16_t)call->stat.times);
    return text;
}

static void record_call(const struct call *call)
{
    if (cluster.traces)
        cluster_trace("%s", describe(call));
    calls_add(*call);
}

/* --- permissions --- */

/* One letter for each path: w (write), r (read) or - (hidden). */
static const char *const permissions[SIM_USERS] = {"wwwwr-w-rwwr", NULL, "r-wwww-ww-ww", "wr-rww-r-rww"};

/* Returns the bit set of the paths that have this letter. */
static unsigned paths_of(const struct actor *user, char letter)
{
    unsigned bits = 0;
    for (unsigned path = 0; cluster.table && permissions[user->number] && path < PATHS; path++)
        bits |= (unsigned)(permissions[user->number][path] == letter) << path;
    return bits;
}

bool user_sees(const struct actor *user, unsigned path) { return !(paths_of(user, '-') >> path & 1); }

static void add_permission(struct buf *text, const char *permission, const char *path)
{
    CHECK(buf_printf(text, " %s=%s", permission, sim_key(path).data) == 0);
}

static void add_permissions(struct buf *text, unsigned path, const char *permission)
{
    add_permission(text, permission, subtrees[path] ? subtrees[path] : paths[path]);
    if (path >= TOP_PATHS && path < DEEP_PATH)
        add_permission(text, permission, dirs[path]);
}

void users_restrict(struct primary *primary)
{
    static const char *const writable[] = {"c*", "d2/c", "d0/x", "d1/x"};
    struct buf text = {0};
    struct errmsg errmsg;
    for (unsigned number = 0; number < SIM_USERS; number++) {
        CHECK(buf_printf(&text, "\nuser%u $1$$0123456789012345678901", number) == 0);
        add_permission(&text, "read", "l*");
        add_permission(&text, "read", "d2/l");
        for (size_t i = 0; i < sizeof writable / sizeof *writable; i++)
            add_permission(&text, "write", writable[i]);
        for (unsigned path = 0; permissions[number] && path < PATHS; path++)
            if (permissions[number][path] != '-')
                add_permissions(&text, path, permissions[number][path] == 'w' ? "write" : "read");
    }
    CHECK(users_parse(buf_bytes(&text), &cluster.table, &errmsg) == 0);
    buf_close(&text);
    store_set_users(&primary->store, cluster.table);
}

const struct user *users_login_of(const struct host *host)
{
    for (unsigned number = 0; number < SIM_USERS; number++)
        if (host == &cluster.users[number].host && permissions[number])
            return users_at(cluster.table, number);
    return NULL;
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

static struct bytes repeated(uint64_t number, uint64_t length)
{
    static uint64_t words[1 << 14];
    for (size_t i = 0; i < length / sizeof *words; i++)
        words[i] = number;
    return bytes_make((const char *)words, length);
}

static struct kv_ref key(const char *text) { return kv_ref_key(sim_key(text)); }

/* Refers to the file by key, by parent and name as a mount does, or through a symlink if the operation follows
 * symlinks. */
static struct kv_ref ref_of(const struct actor *user, unsigned path, bool follows)
{
    if (follows && (path == LINKED_TOP || path == LINKED_DEEP) && sim_below(2))
        return key(path == LINKED_DEEP ? "l1" : sim_below(2) ? "l0" : "d2/l");
    const char *name = paths[path];
    if ((cluster.table || cluster.spreads) && user->is_mount && path >= TOP_PATHS && path < DEEP_PATH)
        return kv_ref_name(cluster.dirs[1 + path % DIRS].id, bytes_of("a"));
    return user->is_mount && !strchr(name, '/') ? kv_ref_name(base_id(), bytes_of(name)) : key(name);
}

static struct kv_ref churned_key(char text[16])
{
    size_t len = (size_t)snprintf(text, 16, "d%u/x", sim_below(DIRS));
    for (unsigned depth = sim_below(4); depth; depth--)
        len += (size_t)snprintf(text + len, 16 - len, "/%c", 'p' + sim_below(2));
    return key(text);
}

static struct kv_request churn(void)
{
    static const enum kv_op ops[] = {KV_OP_SET,    KV_OP_SET,     KV_OP_SET,      KV_OP_RENAME,    KV_OP_RENAME,
                                     KV_OP_RENAME, KV_OP_APPEND,  KV_OP_MKDIR,    KV_OP_RMDIR,     KV_OP_UNLINK,
                                     KV_OP_EXPIRE, KV_OP_PERSIST, KV_OP_SETXATTR, KV_OP_FALLOCATE, KV_OP_SYMLINK};
    static char texts[2][16];
    struct kv_request request = {.op = ops[sim_below(sizeof ops / sizeof *ops)],
                                 .inode = churned_key(texts[0]),
                                 .name = bytes_of("user.x"),
                                 .value = bytes_of("q")};
    request.target = churned_key(texts[1]);
    request.ttl_ms = 1 + sim_below(100);
    request.length = 1 + sim_below(100000);
    return request;
}

static struct kv_request multi_key_request(const struct call *call)
{
    static struct kv_ref refs[COUNTERS];
    static struct bytes values[2];
    if (call->kind == CALL_MGET) {
        for (unsigned i = 0; i < COUNTERS; i++)
            refs[i] = key(sim_counters[i]);
        return (struct kv_request){.op = KV_OP_MGET, .inodes = refs, .inode_count = COUNTERS};
    }
    refs[0] = key(paths[call->path]);
    refs[1] = key(paths[call->other]);
    values[0] = values[1] = repeated(call->number, cells[0].length);
    return (struct kv_request){
        .op = KV_OP_MSET, .options = KV_OPT_SPLIT, .inodes = refs, .values = values, .inode_count = 2};
}

static struct kv_request request_for(const struct actor *user, const struct call *call)
{
    if (call->kind >= CALL_DIR_STAT)
        return dirs_request(user, call);
    if (call->kind == CALL_MSET || call->kind == CALL_MGET)
        return multi_key_request(call);
    if (call->kind == CALL_CHURN)
        return churn();
    struct kv_request request = {.inode = ref_of(user, call->path, call->kind == CALL_SET || call->kind == CALL_READ),
                                 .target = ref_of(user, call->other, false),
                                 .offset = cells[call->cell].offset,
                                 .target_offset = cells[call->cell].offset,
                                 .length = cells[call->cell].length,
                                 .size = cells[call->cell].offset + cells[call->cell].length,
                                 .mode = (uint32_t)call->number,
                                 .name = bytes_of("user.x"),
                                 .value =
                                     repeated(call->number, call->kind == CALL_WRITE ? cells[call->cell].length : 8)};
    static const struct {
        enum kv_op op;
        enum kv_option options;
    } forms[CALL_KINDS] = {
        [CALL_SET] = {KV_OP_SET, 0},
        [CALL_WRITE] = {KV_OP_WRITE, 0},
        [CALL_READ] = {KV_OP_GETRANGE, 0},
        [CALL_TRUNCATE] = {KV_OP_SETATTR, KV_OPT_SIZE | KV_OPT_MTIME_NOW},
        [CALL_COPY] = {KV_OP_COPY, 0},
        [CALL_CHMOD] = {KV_OP_SETATTR, KV_OPT_MODE},
        [CALL_SETXATTR] = {KV_OP_SETXATTR, 0},
        [CALL_GETXATTR] = {KV_OP_GETXATTR, 0},
        [CALL_EXPIRE] = {KV_OP_EXPIRE, 0},
        [CALL_UNLINK] = {KV_OP_UNLINK, 0},
        [CALL_RENAME] = {KV_OP_RENAME, 0},
        [CALL_NOREPLACE] = {KV_OP_RENAME, KV_OPT_NOREPLACE},
        [CALL_LINK] = {KV_OP_LINK, 0},
        [CALL_PUBLISH] = {KV_OP_TMPFILE, 0},
        [CALL_EXCHANGE] = {KV_OP_RENAME, KV_OPT_EXCHANGE},
        [CALL_MOVE_DIR] = {KV_OP_RENAME, 0},
        [CALL_PRUNE] = {KV_OP_RMDIR, 0},
        [CALL_MKDIR] = {KV_OP_MKDIR, 0},
        [CALL_RMDIR] = {KV_OP_RMDIR, 0},
        [CALL_INCR] = {KV_OP_INCR, 0},
        [CALL_STAT] = {KV_OP_STAT, 0},
        [CALL_FIND] = {KV_OP_STAT, 0},
        [CALL_LIST] = {KV_OP_LS, 0},
        [CALL_LOCK] = {KV_OP_LOCK, 0},
        [CALL_UNLOCK] = {KV_OP_UNLOCK, 0},
    };
    request.op = forms[call->kind].op;
    request.options = forms[call->kind].options | (call->kind == CALL_STAT && user->is_mount ? KV_OPT_LEASE : 0);
    if (user->is_mount && (request.op == KV_OP_UNLINK || request.op == KV_OP_RENAME || request.op == KV_OP_RMDIR))
        request.options |= KV_OPT_HOLD | (cluster.spreads ? KV_OPT_LEASE : 0);
    if (call->kind == CALL_READ)
        request.last = (int64_t)request.size - 1;
    if (call->kind == CALL_EXPIRE)
        request.ttl_ms = (int64_t)call->result;
    if (call->kind == CALL_INCR)
        request.delta = 1, request.inode = key(sim_counters[call->path]);
    if (call->kind == CALL_MOVE_DIR && call->cell % 2)
        request.options |= KV_OPT_NOREPLACE;
    if (call->kind == CALL_PRUNE)
        request.inode = key(parents[call->path]);
    if (call->kind == CALL_EXCHANGE || call->kind == CALL_MOVE_DIR)
        request.inode = key(subtrees[call->path]), request.target = key(subtrees[call->other]);
    if (call->kind == CALL_MKDIR || call->kind == CALL_RMDIR)
        request.inode = key(dirs[call->path]);
    if (call->kind == CALL_PUBLISH || call->kind == CALL_LIST)
        request.inode = key("");
    if (call->kind == CALL_LIST && user->is_mount)
        request.op = KV_OP_READDIR, request.cookie = 0, request.options |= cluster.spreads ? KV_OPT_LEASE : 0;
    if (call->id)
        request.inode = kv_ref_id(call->id);
    return request;
}

static void submit(struct actor *user, const struct kv_request *request)
{
    const struct kv_reply *reply = backend_submit(client_backend(user->client), request, &user->pending);
    if (reply)
        user->pending.on_reply(&user->pending, reply);
}

/* --- replies --- */

static struct stat_result stat_result_of(const struct kv_attr *attr)
{
    const int64_t times[] = {attr->atime_ns, attr->mtime_ns, attr->ctime_ns, attr->btime_ns};
    checks_unique_id(attr);
    return (struct stat_result){
        attr->id,           attr->version, attr->size,           XXH3_64bits(times, sizeof times) | 1,
        attr->mode & 07777, attr->nlink,   attr->expires_ns != 0};
}

static uint64_t number_in(const struct kv_reply *reply, uint64_t length)
{
    struct bytes bytes = kv_reply_bytes(reply);
    uint64_t number = UINT64_MAX;
    if (bytes.len >= sizeof number)
        memcpy(&number, bytes.data, sizeof number);
    if (bytes.len && !bytes_equal(bytes, repeated(number, length)))
        cluster_violation("a value contains bytes that no client has written");
    return number;
}

/* Sets a bit in the call's result for each name, and requests the next page. */
static void handle_page(struct actor *user, const struct kv_reply *reply)
{
    struct kv_request request = request_for(user, &user->call);
    for (size_t i = 0; i < reply->count; i++) {
        unsigned top = 0;
        while (top < SIM_TOPS && !bytes_equal(reply->entries[i].name, bytes_of(sim_tops[top])))
            top++;
        if (top == SIM_TOPS || user->call.result >> top & 1)
            cluster_violation("the base's listing has a duplicate or unknown name");
        user->call.result |= 1u << top;
    }
    request.options |= request.op == KV_OP_LS ? KV_OPT_AFTER : 0;
    request.after = reply->entries[reply->count - 1].name;
    request.cookie = reply->entries[reply->count - 1].cookie;
    submit(user, &request);
}

static void record_listing(struct call call)
{
    uint64_t listed = call.result;
    unsigned shown = call.hidden ? SIM_TOPS - STATIC_TOPS : SIM_TOPS;
    if (listed >> TOP_PATHS != (1u << (shown - TOP_PATHS)) - 1)
        cluster_violation("the base's listing lacks a permanent name, or shows a hidden one");
    call.kind = CALL_EXISTS;
    for (call.path = 0; call.path < TOP_PATHS; call.path++) {
        call.outcome = listed >> call.path & 1 ? CALL_DONE : call.hidden >> call.path & 1 ? CALL_DENIED : CALL_FAILED;
        record_call(&call);
    }
}

static void record_mset(struct call call)
{
    call.kind = CALL_SET;
    record_call(&call);
    call.path = call.other;
    record_call(&call);
}

static void record_mget(struct call call, const struct kv_reply *reply)
{
    call.kind = CALL_COUNTER;
    for (call.path = 0; call.path < COUNTERS; call.path++) {
        struct bytes digits = reply->entries[call.path].name;
        call.result = reply->entries[call.path].present ? 0 : UINT64_MAX;
        for (size_t i = 0; reply->entries[call.path].present && i < digits.len; i++)
            call.result = 10 * call.result + (uint64_t)(digits.data[i] - '0');
        record_call(&call);
    }
}

/* A rename between two links of one file changes nothing. */
static void record_changed_names(const struct call *call)
{
    bool renames = call->kind == CALL_NOREPLACE ||
                   (call->kind == CALL_RENAME && call->path != call->other && !cluster.weights[CALL_LINK]);
    if (renames || call->kind == CALL_UNLINK || call->kind == CALL_PUBLISH || call->kind == CALL_MKDIR ||
        call->kind == CALL_RMDIR)
        dirs_record_change(call->path, call->started_ms);
    if (renames || call->kind == CALL_LINK)
        dirs_record_change(call->other, call->started_ms);
}

/* --- locks -------------------------------------------------------------------------------------------------------- */

/* Only a restricted user can lose a lock, when the file is renamed to a path that the user cannot access. The user
 * keeps reclaiming the lock until a check reports the loss, and must never get the lock back. */
static void supersede(struct actor *loser, const struct actor *winner)
{
    if (!users_login_of(&loser->host))
        cluster_violation("users %u and %u both hold the lock of %" PRIx64, loser->number, winner->number,
                          loser->locked);
    if (!loser->superseded_ms)
        loser->superseded_ms = cluster.now_ms;
}

static void record_lock(struct actor *user)
{
    user->locked = user->call.id;
    user->locked_ms = cluster.now_ms;
    user->superseded_ms = 0;
    user->saw_lock_loss = false;
    cluster.result.counts.locks++;
    for (struct actor *other = cluster.users; other < cluster.users + SIM_USERS; other++) {
        if (other == user || other->locked != user->locked)
            continue;
        if (other->locked_ms < user->call.started_ms || !users_login_of(&user->host))
            supersede(other, user);
        else if (!users_login_of(&other->host)) /* the replies have crossed, and the other user cannot lose its lock */
            supersede(user, other);
    }
}

static struct kv_request probe_of(uint64_t id)
{
    return (struct kv_request){.op = KV_OP_STAT, .options = KV_OPT_LOCKED, .inode = kv_ref_id(id)};
}

/* Validates the reply to a probe that was sent at `sent_ms`. */
static void check_probe(const struct actor *user, int64_t sent_ms, const struct kv_reply *reply)
{
    bool is_loss = reply->error == KV_LOCKLOST || reply->error == -EACCES;
    if (!reply->error && user->superseded_ms && user->superseded_ms < sent_ms)
        cluster_violation("user %u has regained its lost lock of %" PRIx64, user->number, user->locked);
    else if (reply->error && reply->error != -ESTALE && !(is_loss && users_login_of(&user->host)))
        cluster_violation("user %u has lost the lock of %" PRIx64 ": %s", user->number, user->locked, reply->text);
}

static void on_probe(struct kv_call *probe, const struct kv_reply *reply)
{
    struct actor *user = container_of(probe, struct actor, probe);
    if (!user->client)
        return;
    if (user->locked == user->probed && user->locked_ms <= user->probed_ms) {
        check_probe(user, user->probed_ms, reply);
        if (reply->error && !user->superseded_ms)
            user->superseded_ms = cluster.now_ms;
        user->saw_lock_loss = reply->error;
    }
    user->probed = 0;
    if (user->probes_again)
        user_check_lock(user);
    else
        client_confirm_locks(user->client);
}

void user_check_lock(struct actor *user)
{
    const struct kv_request request = probe_of(user->locked);
    user->probes_again = user->probed;
    if (user->probed)
        return;
    if (!user->locked || user->saw_lock_loss) {
        client_confirm_locks(user->client);
        return;
    }
    user->probed = user->locked;
    user->probed_ms = cluster.now_ms;
    user->probe = (struct kv_call){.on_reply = on_probe};
    CHECK(!backend_submit(client_backend(user->client), &request, &user->probe));
}

static void on_reply(struct kv_call *pending, const struct kv_reply *reply);

/* A probe precedes each unlock, and represents the holder's last write. */
static void on_last_probe(struct kv_call *pending, const struct kv_reply *reply)
{
    struct actor *user = container_of(pending, struct actor, pending);
    if (!user->client)
        return;
    check_probe(user, user->call.started_ms, reply);
    const struct kv_request unlock = request_for(user, &user->call);
    user->locked = 0;
    user->pending.on_reply = on_reply;
    submit(user, &unlock);
}

/* --- expiry and completion --- */

/* The clocks of two shards differ, so the expiry time is an interval. */
static void record_expiry(struct call call)
{
    call.kind = CALL_EXPIRED;
    call.started_ms += (int64_t)call.result - cluster.skew_ms - 1;
    call.ended_ms += (int64_t)call.result + cluster.skew_ms + EXPIRY_SLACK_MS;
    record_call(&call);
}

void users_record_eviction(const char *name, uint64_t id, bool has_contents, int64_t at_ms)
{
    static const struct {
        const char *const *names;
        enum call_kind kind;
    } forms[] = {
        {paths, CALL_EVICTED}, {dirs, CALL_RMDIR}, {parents, CALL_EVICTED_PARENT}, {subtrees, CALL_EVICTED_SUBTREE}};
    struct call call = {.client = SIM_USERS, .id = id, .started_ms = at_ms, .ended_ms = at_ms};
    for (size_t i = 0; i < sizeof forms / sizeof *forms; i++) {
        call.kind = has_contents && forms[i].kind == CALL_EVICTED_SUBTREE ? CALL_EVICTED_ENTRY : forms[i].kind;
        for (call.path = 0; call.path < PATHS; call.path++)
            if (forms[i].names[call.path] && strcmp(forms[i].names[call.path], name) == 0)
                record_call(&call);
    }
}

static void apply_reply(struct actor *user, struct call *call, const struct kv_reply *reply)
{
    record_changed_names(call);
    if (call->kind == CALL_INCR)
        cluster.increments[call->path].acked++;
    if (call->kind == CALL_SET || call->kind == CALL_INCR)
        call->result = reply->uint;
    else if (call->kind == CALL_READ || call->kind == CALL_GETXATTR)
        call->result = number_in(reply, call->kind == CALL_READ ? cells[call->cell].length : 8);
    else if (call->kind == CALL_STAT || (call->kind == CALL_FIND && reply->attr.nlink))
        call->stat = stat_result_of(&reply->attr);
    else if (call->kind == CALL_FIND || (call->kind == CALL_EXPIRE && !reply->uint))
        call->outcome = CALL_FAILED;
    else if (call->kind == CALL_EXPIRE)
        record_expiry(*call);
    else if (call->kind == CALL_LIST)
        record_listing(*call);
    else if (call->kind == CALL_MGET)
        record_mget(*call, reply);
    else if (call->kind == CALL_LOCK)
        record_lock(user);
    else if (call->kind == CALL_RENAME || call->kind == CALL_NOREPLACE)
        cluster.result.counts.renames += owner_of(call->path) != owner_of(call->other);
    else if (call->kind == CALL_MOVE_DIR)
        cluster.result.counts.dir_renames += owner_of(call->path) != owner_of(call->other);
}

static void end_call(struct actor *user)
{
    user->is_busy = false;
    cluster.result.counts.calls++;
    sim_later(1 + sim_below(THINK_MS), on_next_action, user);
}

static void on_released(struct kv_call *pending, const struct kv_reply *reply)
{
    struct actor *user = container_of(pending, struct actor, pending);
    (void)reply;
    if (user->client)
        end_call(user);
}

/* A claim may have added a hold at another shard, so a mount releases a reclaimed inode once more (fs_forget). */
static void release(struct actor *user)
{
    const struct kv_ref ids[] = {kv_ref_id(user->held), kv_ref_id(user->held)};
    size_t count = 1 + user->has_claimed;
    user->held = 0;
    user->has_claimed = false;
    user->pending.on_reply = on_released;
    submit(user, &(struct kv_request){.op = KV_OP_RELEASE, .inodes = ids, .inode_count = count});
}

static bool is_any_migration_known(void)
{
    for (unsigned number = 1; cluster.shards[number]; number++) {
        const struct primary *primary = cluster.shards[number]->primary;
        if (!primary || (primary->store.state.ownership.map && primary->store.state.ownership.map->migration_count))
            return true;
    }
    return cluster.map->migration_count;
}

static void handle_dir_reply(struct actor *user, const struct kv_reply *reply)
{
    struct kv_request request;
    if (dirs_next_page(user, reply, &request)) {
        submit(user, &request);
        return;
    }
    dirs_end_call(user, reply);
    end_call(user);
}

static void cache_stat(struct actor *user, const struct kv_reply *reply)
{
    struct cached *cached = &user->cache[user->call.path];
    if (reply->error && reply->leased)
        *cached = (struct cached){true, CALL_FAILED, {0}};
    else if (!reply->error && reply->attr.leased && !reply->attr.expires_ns)
        *cached = (struct cached){true, CALL_DONE, stat_result_of(&reply->attr)};
}

static void on_reply(struct kv_call *pending, const struct kv_reply *reply)
{
    struct actor *user = container_of(pending, struct actor, pending);
    struct call *call = &user->call;
    if (!user->client)
        return;
    dirs_take_reply(user, reply);
    if (call->kind == CALL_STAT && call->path < TOP_PATHS && user->has_lease)
        cache_stat(user, reply);
    if (call->kind >= CALL_DIR_STAT) {
        handle_dir_reply(user, reply);
        return;
    }
    if (call->kind == CALL_PUBLISH && !user->held && !reply->error) {
        user->held = call->id = reply->attr.id;
        submit(user, &(struct kv_request){
                         .op = KV_OP_LINK, .inode = kv_ref_id(user->held), .target = ref_of(user, call->path, false)});
        return;
    }
    if (call->kind == CALL_LIST && !reply->error && reply->count) {
        handle_page(user, reply);
        return;
    }
    call->ended_ms = cluster.now_ms;
    call->overlaps_migration |= cluster.migration_started_ms >= call->started_ms;
    call->outcome = !reply->error ? CALL_DONE : reply->error == -EXDEV ? CALL_EXDEV : CALL_FAILED;
    if (reply->error == -EACCES && call->kind != CALL_FIND)
        call->outcome = CALL_DENIED;
    cluster.result.counts.denied += call->outcome == CALL_DENIED;
    /* one shard may have set its key of an `mset` that another has rejected */
    if (reply->error == KV_UNCERTAIN || (reply->error == -ENOSPC && call->kind == CALL_MSET))
        call->outcome = CALL_UNCERTAIN;
    if (reply->error == KV_UNCERTAIN && call->kind == CALL_EXPIRE)
        record_expiry(*call);
    if (reply->error && !errors_is_expected(call, reply->error))
        cluster_violation("%s; %s: %s", describe(call), error_name(reply->error), reply->text);
    if (!reply->error)
        apply_reply(user, call, reply);
    if (!reply->error && user->holds)
        user->held = reply->uint;
    cluster.result.counts.pinned += reply->error == -EBUSY;
    cluster.result.counts.rejected_renames += reply->error == -ENOSPC && call->kind == CALL_RENAME;
    if (call->kind == CALL_MSET)
        record_mset(*call);
    else if (call->kind < CALL_LIST && reply->error != -EBUSY && reply->error != -ENOSPC) /* no effect */
        record_call(call);
    else if (cluster.traces)
        cluster_trace("%s", describe(call));
    if (user->held)
        release(user);
    else
        end_call(user);
}

/* --- caches ------------------------------------------------------------------------------------------------------- */

void user_invalidate(struct actor *user, const struct kv_invalidation *invalidation)
{
    dirs_invalidate(user, invalidation ? invalidation->id : 0);
    for (unsigned path = 0; path < TOP_PATHS; path++) {
        struct cached *cached = &user->cache[path];
        if (!invalidation)
            cached->is_valid = false;
        else if (invalidation->id != base_id())
            cached->is_valid &= invalidation->id != cached->stat.id;
        else if (invalidation->kind == KV_INVAL_ALL || invalidation->kind == KV_INVAL_NAMES ||
                 (kv_invalidation_has_name(invalidation) && bytes_equal(invalidation->name, bytes_of(paths[path]))))
            cached->is_valid = false;
    }
}

/* A cache may show the state before any write or eviction that is still in flight. */
static void read_cache(struct actor *user, struct call *call)
{
    const struct stat_result *stat = &user->cache[call->path].stat;
    int64_t evicted_ms = memory_evicting_since_ms(stat->id, calls_last_replaced_ms(call->path));
    int64_t renaming_ms = calls_renaming_since_ms(call->path, stat->nlink > 1);
    if (evicted_ms < call->started_ms)
        call->started_ms = evicted_ms;
    if (renaming_ms < call->started_ms)
        call->started_ms = renaming_ms;
    for (const struct actor *other = cluster.users; other < cluster.users + SIM_USERS; other++)
        if (other->is_busy && other->call.started_ms < call->started_ms)
            call->started_ms = other->call.started_ms;
    call->ended_ms = cluster.now_ms;
    call->outcome = user->cache[call->path].outcome;
    call->stat = user->cache[call->path].stat;
    record_call(call);
    cluster.result.counts.cached++;
    end_call(user);
}

/* --- choosing calls --- */

static uint64_t known_id(void) { return calls_recent_id(sim_below(KNOWN_IDS)); }

static enum call_kind any_kind(void)
{
    unsigned sum = 0, kind = 0;
    for (unsigned i = 0; i < CALL_KINDS; i++)
        sum += cluster.weights[i];
    for (unsigned left = sim_below(sum); left >= cluster.weights[kind]; kind++)
        left -= cluster.weights[kind];
    return kind;
}

static unsigned any_path(void)
{
    if (cluster.moves_locks && sim_below(4))
        return DEEP_PATH + sim_below(DIRS);
    return sim_below(sim_below(2) ? TOP_PATHS : PATHS);
}

/* Prefers a lock that is already held, to provoke conflicts. */
static uint64_t id_to_lock(void)
{
    uint64_t id = cluster.users[sim_below(SIM_USERS)].locked;
    if (!id && cluster.spreads && sim_below(4) == 0)
        return cluster.dirs[sim_below(1 + DIRS)].id;
    return id ? id : known_id();
}

static struct call choose(struct actor *user)
{
    struct call call = {.kind = any_kind(), .client = user->number, .started_ms = cluster.now_ms};
    /* few writes, so that this mount's cache lives long */
    if (user->number == 0 && sim_below(100) < cluster.stat_percent)
        call.kind = CALL_STAT;
    call.hidden = paths_of(user, '-');
    call.read_only = paths_of(user, 'r');
    call.path = any_path();
    call.other = any_path();
    call.cell = sim_below(2) ? 0 : sim_below(CELLS);
    call.number = ++cluster.last_number;
    call.overlaps_migration = is_any_migration_known();
    bool keeps_lock = user->superseded_ms && !user->saw_lock_loss; /* gives a failover time to happen first */
    if (user->locked && (!cluster.is_working || (call.kind == CALL_LOCK && !keeps_lock && sim_below(3) == 0))) {
        call.kind = CALL_UNLOCK;
        call.id = user->locked;
    } else if (call.kind == CALL_LOCK || call.kind == CALL_FIND) {
        call.kind = user->is_mount && !user->locked ? call.kind : CALL_FIND;
        call.id = call.kind == CALL_LOCK ? id_to_lock() : known_id();
        call.kind = call.id ? call.kind : CALL_STAT;
    } else if (call.kind == CALL_PUBLISH && !user->is_mount) {
        call.kind = CALL_SET;
    } else if (call.kind == CALL_EXCHANGE || call.kind == CALL_MOVE_DIR || call.kind == CALL_PRUNE) {
        call.path = DEEP_PATH + sim_below(DIRS);
        call.other = DEEP_PATH + sim_below(DIRS);
    } else if (call.kind == CALL_MKDIR || call.kind == CALL_RMDIR) {
        call.path = TOP_PATHS + sim_below(2 * DIRS);
    } else if (call.kind == CALL_INCR) {
        call.path = sim_below(COUNTERS);
        cluster.increments[call.path].started++;
    } else if (call.kind == CALL_MSET && (call.hidden | call.read_only) & (1u << call.path | 1u << call.other)) {
        call.kind = CALL_SET;
    } else if (call.kind >= CALL_DIR_STAT) {
        dirs_choose(user, &call);
    } else if (call.kind == CALL_CHMOD) {
        call.number = 0600 + sim_below(0100);
    } else if (call.kind == CALL_EXPIRE) {
        call.result = 5 + sim_below(300);
    }
    return call;
}

static void on_next_action(void *subject, uint64_t number, struct bytes bytes)
{
    struct actor *user = subject;
    (void)number, (void)bytes;
    if (!cluster.is_working && !user->locked)
        return;
    client_check_lease(user->client);
    dirs_begin_call(user);
    user->call = choose(user);
    if (user->call.kind == CALL_STAT && user->call.path < TOP_PATHS && user->cache[user->call.path].is_valid) {
        read_cache(user, &user->call);
        return;
    }
    bool unlocks = user->call.kind == CALL_UNLOCK;
    const struct kv_request request = unlocks ? probe_of(user->locked) : request_for(user, &user->call);
    if (kv_op_info(request.op)->flags & KV_OP_W) { /* a session's own writes cause no recall */
        memset(user->cache, 0, sizeof user->cache);
        for (unsigned i = 0; i < SIM_DIRS; i++)
            user->dirs[i].attr.leased = false;
    }
    user->is_busy = true;
    user->lost_sessions = 0;
    user->holds = request.options & KV_OPT_HOLD;
    user->pending = (struct kv_call){.on_reply = unlocks ? on_last_probe : on_reply};
    submit(user, &request);
}

void user_start(struct actor *user) { sim_later(1, on_next_action, user); }

bool users_are_idle(void)
{
    for (const struct actor *user = cluster.users; user < cluster.users + SIM_USERS; user++)
        if (user->is_busy || user->locked)
            return false;
    return true;
}

void users_check_calls(void)
{
    const struct call *call = calls_check();
    if (call)
        cluster_violation("no order explains %s", describe(call));
}

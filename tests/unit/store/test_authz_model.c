/* Runs random requests of a non-admin user on a few keys, with symlinks and hard links.
 *
 * Model test: the model has the user's permissions as a table of keys and resolves paths on its own. A request that the
 * model allows must have the same result as on a twin store, in a session with the server password. Any other request
 * must fail with EACCES and change nothing.
 *
 * Non-interference test: two stores get the same requests, and one also gets writes to hidden keys. Apart from ids and
 * versions, the user must observe the same replies, error messages, events and recalls on both.
 */
#include "kvcore/containers/key.h"
#include "kvcore/store/ops/execute.h"
#include "tests/support/authz_fixture.h"
#include "tests/support/deferred_next.h"
#include "tests/support/rng.h"

enum { ROUNDS = 40, STEPS = 1500, PATH_BYTES = 1024 };

#define USERS "u read=r write=r/w write=w write=p/w read=p/r write=s*"

static struct authz_env one, other;
static struct rng rng;

#define ANY(array) (array)[rng_below(&rng, sizeof(array) / sizeof *(array))]

/* --- requests --- */

static const char *const visible_keys[] = {"",    "r",     "r/a",   "r/a/a", "r/w",   "r/w/a", "w",   "w/a",
                                           "w/b", "w/a/a", "w/a/b", "w/b/a", "p",     "p/w",   "p/r", "p/w/a",
                                           "s",   "s1",    "s1/a",  "p/r/a", "w/a/h", "w/b/h"};
static const char *const hidden_keys[] = {"h", "h/a", "h/a/a", "p/h", "p/h/a", "w2", "p/s", "h/b"};
static const char *const targets[] = {"a",   "b",      "../r/a", "../w/b",    "../h", "../h/a", "..",     "../p",
                                      "w/a", "../p/w", "h/../w", "../h/../w", "/x",   "../p/h", "a/../b", "w"};

struct step {
    struct kv_request request;
    const char *keys[2];
    struct kv_ref refs[2];
    struct bytes values[2];
};

static const char *any_key(void) { return rng_below(&rng, 5) ? ANY(visible_keys) : ANY(hidden_keys); }

static void make_step(struct step *step, const char *key, const char *second)
{
    static const enum kv_op ops[] = {
        KV_OP_GET,     KV_OP_SET,      KV_OP_SET,       KV_OP_DEL,      KV_OP_EXISTS,      KV_OP_APPEND,
        KV_OP_MGET,    KV_OP_MSET,     KV_OP_LS,        KV_OP_TTL,      KV_OP_PERSIST,     KV_OP_STAT,
        KV_OP_CREATE,  KV_OP_MKDIR,    KV_OP_MKDIR,     KV_OP_SYMLINK,  KV_OP_SYMLINK,     KV_OP_READLINK,
        KV_OP_LINK,    KV_OP_UNLINK,   KV_OP_UNLINK,    KV_OP_RMDIR,    KV_OP_RENAME,      KV_OP_RENAME,
        KV_OP_READDIR, KV_OP_SETATTR,  KV_OP_READ,      KV_OP_WRITE,    KV_OP_COPY,        KV_OP_SEEK,
        KV_OP_SYNC,    KV_OP_SETXATTR, KV_OP_GETRANGE,  KV_OP_SETRANGE, KV_OP_FALLOCATE,   KV_OP_GETLOCK,
        KV_OP_MKNOD,   KV_OP_INCR,     KV_OP_LISTXATTR, KV_OP_GETXATTR, KV_OP_REMOVEXATTR, KV_OP_XATTRS};
    *step = (struct step){
        .keys = {key, second}, .refs = {key_ref(key), key_ref(second)}, .values = {bytes_of("1"), bytes_of("2")}};
    step->request = (struct kv_request){.op = ANY(ops),
                                        .inode = step->refs[0],
                                        .target = step->refs[1],
                                        .inodes = step->refs,
                                        .values = step->values,
                                        .inode_count = 2,
                                        .value = bytes_of(ANY(targets)),
                                        .name = bytes_of("user.x"),
                                        .length = 3};
    enum kv_option options = KV_OPT_FOLLOW | KV_OPT_PARENTS | KV_OPT_EXCHANGE | KV_OPT_LONG | KV_OPT_LEASE;
    step->request.options = options & kv_op_info(step->request.op)->options & rng_next(&rng);
}

/* --- the model --- */

static bool is_within(const char *key, const char *dir)
{
    return strncmp(key, dir, strlen(dir)) == 0 && (key[strlen(dir)] == '/' || key[strlen(dir)] == '\0');
}

static enum permission model_permission(const char *key)
{
    if (is_within(key, "w") || is_within(key, "r/w") || is_within(key, "p/w") || key[0] == 's')
        return PERM_WRITE;
    if (is_within(key, "r") || is_within(key, "p/r"))
        return PERM_READ;
    return !key[0] || strcmp(key, "p") == 0 ? PERM_TRAVERSE : PERM_NONE;
}

static const struct inode *inode_at(const char *key) { return tree_find(other.store.state.tree, env_id(&other, key)); }

struct resolved {
    char key[PATH_BYTES]; /* with symlinks resolved */
    const struct inode *inode;
    enum permission permission;
};

static void append(char *key, const char *name, size_t len)
{
    sprintf(key + strlen(key), "%s%.*s", key[0] ? "/" : "", (int)len, name);
}

/* Returns false if resolution fails, with the failing key in ret->key. */
static bool model_walk(const char *key, bool follow, struct resolved *ret)
{
    char path[PATH_BYTES], next[PATH_BYTES];
    unsigned links = 0;
    strcpy(path, key);
    for (char *rest = path; *rest;) {
        size_t len = strcspn(rest, "/");
        char *name = rest, *slash = strrchr(ret->key, '/');
        rest += len + (rest[len] == '/');
        if (len == 2 && name[0] == '.') {
            if (!ret->key[0])
                return false;
            *(slash ? slash : ret->key) = '\0';
            continue;
        }
        size_t dir_len = strlen(ret->key);
        append(ret->key, name, len);
        const struct inode *inode = inode_at(ret->key);
        enum permission permission = model_permission(ret->key);
        if (permission == PERM_NONE || (permission == PERM_TRAVERSE && inode && !inode_is_dir(inode)) ||
            (!inode && strstr(rest, "..")))
            return false;
        if (!inode && *rest)
            append(ret->key, rest, strlen(rest));
        if (!inode)
            return true;
        if (S_ISLNK(inode->mode) && (*rest || follow)) {
            if (++links > SYMLINK_DEPTH_MAX || inode_inline(inode)[0] == '/')
                return false;
            assert_true(snprintf(next, sizeof next, "%.*s%s%s", (int)inode_inline_len(inode), inode_inline(inode),
                                 *rest ? "/" : "", rest) < PATH_BYTES);
            rest = strcpy(path, next);
            ret->key[dir_len] = '\0';
        } else if (*rest && !inode_is_dir(inode)) {
            return false;
        }
    }
    return true;
}

static struct resolved model_resolve(const char *key, bool follow)
{
    struct resolved resolved = {.key = ""};
    bool resolves = model_permission(key) != PERM_NONE && model_walk(key, follow, &resolved);
    resolved.permission = model_permission(resolved.key);
    resolved.inode = resolves ? inode_at(resolved.key) : NULL;
    if (!resolves && resolved.permission == PERM_TRAVERSE)
        resolved.permission = PERM_NONE;
    return resolved;
}

static bool has_writable_name(const struct inode *inode)
{
    char key[KEY_BYTES_MAX + 1];
    for (const struct dentry *name = inode ? inode_first_dentry(inode) : NULL; name; name = inode_next_dentry(name)) {
        key[tree_key_of(name->dir, key)] = '\0';
        append(key, name->name, name->name_len);
        if (model_permission(key) == PERM_WRITE)
            return true;
    }
    return false;
}

static bool model_allows_key(const struct kv_request *request, const char *key, bool is_first, bool *ret_is_partial)
{
    enum kv_op op = request->op;
    const struct kv_op_info *info = kv_op_info(op);
    struct resolved at =
        model_resolve(key, info->flags & KV_OP_F || request->options & (KV_OPT_FOLLOW | KV_OPT_PARENTS));
    *ret_is_partial |= at.permission == PERM_TRAVERSE;
    if (op == KV_OP_STAT || op == KV_OP_LS || op == KV_OP_READDIR || op == KV_OP_EXISTS || op == KV_OP_SYNC ||
        op == KV_OP_LISTXATTR || op == KV_OP_GETXATTR || op == KV_OP_XATTRS)
        return at.permission >= PERM_TRAVERSE;
    if (!(info->flags & KV_OP_W) || (op == KV_OP_COPY && is_first))
        return at.permission >= PERM_READ;
    if (op == KV_OP_MKDIR && at.permission && (!at.inode || inode_is_dir(at.inode)) &&
        (at.permission == PERM_TRAVERSE || strcmp(at.key, "r") == 0))
        return true;
    bool is_about_name = op == KV_OP_DEL || op == KV_OP_UNLINK || op == KV_OP_RMDIR || op == KV_OP_RENAME;
    return at.permission == PERM_WRITE || (at.permission == PERM_READ && !is_about_name && has_writable_name(at.inode));
}

static void store_permits_exactly_what_the_model_permits(void **state)
{
    unsigned rejected = 0, changed = 0;
    (void)state;
    for (int round = 0; round < ROUNDS; round++) {
        env_open(&one);
        env_open(&other);
        env_set_users(&one, USERS);
        struct session *user = env_login(&one, "u");
        for (int i = 0; i < STEPS; i++) {
            struct step step;
            make_step(&step, any_key(), any_key());
            bool is_root = rng_below(&rng, 3) == 0, is_partial = false;
            bool has_two = strpbrk(kv_op_info(step.request.op)->args, "tNP");
            bool allows = is_root || (model_allows_key(&step.request, step.keys[0], true, &is_partial) &&
                                      (!has_two || model_allows_key(&step.request, step.keys[1], false, &is_partial)));
            uint64_t index = one.store.state.index;
            int error = env_run(&one, is_root ? one.root : user, step.request);
            int expected = allows ? env_run(&other, other.root, step.request) : -EACCES;
            if (error != expected && !(is_partial && allows && error == -ENODATA))
                fail_msg("%s '%s' '%s': %s, not %s", kv_op_info(step.request.op)->name, step.keys[0], step.keys[1],
                         error_text(error), error_text(expected));
            assert_int_equal(one.store.state.index, other.store.state.index);
            rejected += !allows;
            changed += !is_root && one.store.state.index != index;
        }
        env_close(&one);
        env_close(&other);
    }
    assert_true(rejected > ROUNDS * STEPS / 10 && changed > ROUNDS * STEPS / 50);
}

/* --- non-interference --- */

static void describe_attr(struct buf *out, const struct kv_attr *attr)
{
    buf_printf(out, "[%o %u %u %llu %lld %lld %lld %d %d]", attr->mode, attr->uid, attr->nlink,
               (unsigned long long)attr->size, (long long)attr->atime_ns, (long long)attr->mtime_ns,
               (long long)attr->ctime_ns, attr->leased, attr->no_xattrs);
}

/* Appends the contents of a reply, except ids and versions. */
static void describe(struct buf *out, enum kv_op op, const struct kv_reply *reply)
{
    buf_printf(out, "%d %s %d:", reply->error, reply->text, reply->leased);
    if (reply->error)
        return;
    if (reply->kind == KV_REPLY_ATTR)
        describe_attr(out, &reply->attr);
    if (reply->kind >= KV_REPLY_BOOL && reply->kind <= KV_REPLY_INT && op != KV_OP_SET)
        buf_printf(out, "%llu", (unsigned long long)reply->uint);
    for (size_t i = 0; i < reply->count; i++) {
        bool has_entries = reply->kind == KV_REPLY_ENTRIES || reply->kind == KV_REPLY_VALUES;
        struct bytes text = has_entries                     ? reply->entries[i].name
                            : reply->kind == KV_REPLY_BYTES ? reply->pieces[i]
                                                            : reply->fields[i].text;
        buf_printf(out, " %.*s", (int)text.len, text.len ? text.data : "");
        if (reply->kind != KV_REPLY_ENTRIES)
            continue;
        buf_printf(out, "@%llu", (unsigned long long)reply->entries[i].cookie);
        describe_attr(out, &reply->entries[i].attr);
    }
    for (size_t i = 0; reply->post_op_attrs && i < reply->post_op_count; i++)
        describe_attr(out, &reply->post_op_attrs[i]);
}

struct side {
    struct authz_env *env;
    struct session *user;
    bool watches;
    struct buf seen;
};

/* Returns the reference that a mount would use for the key. A missing inode gets an unused id. */
static struct kv_ref by_id(struct authz_env *env, const char *key, bool with_name)
{
    const struct inode *inode = env->store.state.tree->root;
    struct bytes rest = bytes_of(key), name = {0};
    while (key_next(&rest, &name) && (rest.len || !with_name))
        inode = inode && inode_is_dir(inode) ? tree_lookup(inode, name) : NULL;
    uint64_t id = inode ? inode->id : 1ull << 30;
    return with_name ? kv_ref_name(id, name) : kv_ref_id(id);
}

/* Records the recalls and watch events that the user has received, and renews the watch. */
static void collect_notifications(struct side *side)
{
    struct authz_env *env = side->env;
    struct buf messages = {0};
    coherence_send_inuse_queries(&env->coherence);
    env_deliver(env, side->user, &messages);
    buf_printf(&side->seen, "%s", messages.len ? " recalled" : "");
    buf_close(&messages);
    const struct kv_request keep = {.op = KV_OP_KEEP, .ticket = env->coherence.inuse_queries.last_sealed};
    store_execute(&env->store, side->user, &keep, &env->reply);
    store_release_unused(&env->store);
    struct deferred *deferred = deferred_queue_next(&env->store.deferred);
    if (deferred) {
        deferred_build_reply(deferred, &env->reply);
        describe(&side->seen, KV_OP_WATCH, &env->reply);
        deferred_free(deferred);
    }
    const struct kv_request watch = {.op = KV_OP_WATCH, .options = KV_OPT_SINCE, .offset = env->store.state.index};
    if (deferred || !side->watches)
        side->watches = store_execute(&env->store, side->user, &watch, &env->reply).deferred;
}

static void run_step(struct side *side, struct step *step, const unsigned forms[2])
{
    for (int i = 0; i < 2; i++)
        step->refs[i] = forms[i] < 2 ? by_id(side->env, step->keys[i], forms[i]) : key_ref(step->keys[i]);
    step->request.inode = step->refs[0];
    step->request.target = step->refs[1];
    env_run(side->env, side->user, step->request);
    describe(&side->seen, step->request.op, &side->env->reply);
}

/* Writes to hidden keys. Symlinks get a hidden target, so that following one cannot change a visible key. */
static void change_hidden(struct authz_env *env)
{
    struct step step;
    make_step(&step, ANY(hidden_keys), ANY(hidden_keys));
    if (step.request.op == KV_OP_SYMLINK)
        step.request.value = bytes_of("a");
    env_run(env, env->root, step.request);
}

static void writes_to_hidden_keys_are_unobservable(void **state)
{
    (void)state;
    for (int round = 0; round < ROUNDS; round++) {
        struct side sides[2] = {{.env = &one}, {.env = &other}};
        for (struct side *side = sides; side < sides + 2; side++) {
            env_open(side->env);
            env_set_users(side->env, USERS);
            side->user = env_mount(side->env, "u", 0);
            env_run(side->env, side->env->root, (struct kv_request){.op = KV_OP_SET, .inode = key_ref("p/r/a")});
            env_run(side->env, side->env->root, (struct kv_request){.op = KV_OP_SET, .inode = key_ref("r/a")});
            collect_notifications(side);
        }
        for (int i = 0; i < STEPS; i++) {
            const unsigned forms[2] = {(unsigned)rng_below(&rng, 5), (unsigned)rng_below(&rng, 5)};
            struct step step;
            make_step(&step, any_key(), any_key());
            change_hidden(&one);
            other.now_ms++;
            for (struct side *side = sides; side < sides + 2; side++) {
                side->seen.len = 0;
                collect_notifications(side);
                run_step(side, &step, forms);
                collect_notifications(side);
            }
            if (!bytes_equal(buf_bytes(&sides[0].seen), buf_bytes(&sides[1].seen)))
                fail_msg("%s '%s' '%s':\n%.*s\n%.*s", kv_op_info(step.request.op)->name, step.keys[0], step.keys[1],
                         (int)sides[0].seen.len, sides[0].seen.data, (int)sides[1].seen.len, sides[1].seen.data);
        }
        for (struct side *side = sides; side < sides + 2; side++) {
            env_close(side->env);
            buf_close(&side->seen);
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(store_permits_exactly_what_the_model_permits),
        cmocka_unit_test(writes_to_hidden_keys_are_unobservable),
    };
    rng = rng_start("test_authz_model");
    return cmocka_run_group_tests(tests, NULL, NULL);
}

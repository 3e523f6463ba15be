/* Tests the store's permission checks case by case. test_authz_model.c covers random requests. */
#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/role_change.h"
#include "kvcore/store/session/session_auth.h"
#include "kvcore/store/state/effective_perm.h"
#include "tests/support/authz_fixture.h"
#include "tests/support/deferred_next.h"

#include <time.h>

static struct authz_env env;
static struct session *al;

#define RUN(session, name, ...) env_run(&env, session, (struct kv_request){.op = KV_OP_##name, __VA_ARGS__})
#define EXPECT(error, ...)      assert_int_equal(RUN(__VA_ARGS__), error)
#define KEY(text)               .inode = key_ref(text)
#define TO(text)                .target = key_ref(text)
#define ID(number)              .inode = kv_ref_id(number)

static uint64_t put(const char *key)
{
    EXPECT(0, env.root, SET, KEY(key), .value = bytes_of("v"));
    return env_id(&env, key);
}

static int setup(void **state)
{
    (void)state;
    env_open(&env);
    env_set_users(&env, "al read=ro write=rw write=way/in write=s:* admin=own\nbo write=rw\nops admin=/\nnobody");
    al = env_login(&env, "al");
    put("ro/f");
    put("rw/f");
    put("hid/f");
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    env_close(&env);
    return 0;
}

/* Returns the last reply's entry names or text fields, each followed by a space. */
static const char *reply_text(void)
{
    static char text[1024];
    char *at = text;
    *at = '\0';
    for (size_t i = 0; i < env.reply.count; i++) {
        struct bytes word = env.reply.kind == KV_REPLY_ENTRIES ? env.reply.entries[i].name : env.reply.fields[i].text;
        if (word.len)
            at += sprintf(at, "%.*s ", (int)word.len, word.data);
    }
    return text;
}

static size_t bytes_for(const struct session *session)
{
    struct buf messages = {0};
    coherence_send_inuse_queries(&env.coherence);
    env_deliver(&env, session, &messages);
    size_t len = messages.len;
    buf_close(&messages);
    return len;
}

static int deferred_result(void)
{
    struct deferred *deferred = deferred_queue_next(&env.store.deferred);
    assert_non_null(deferred);
    deferred_build_reply(deferred, &env.reply);
    deferred_free(deferred);
    return env.reply.error;
}

static void dirkey_does_not_reveal_a_hidden_key(void **state)
{
    (void)state;
    put("rw/dir/f");
    uint64_t id = env_id(&env, "rw/dir");
    EXPECT(0, al, DIRKEY, ID(id));
    EXPECT(0, env.root, RENAME, KEY("rw/dir"), TO("hid/dir"));
    assert_true(RUN(al, DIRKEY, ID(id)) < 0);
    assert_null(strstr(env.reply.text, "hid"));
}

static void user_without_permissions_can_run_only_session_operations(void **state)
{
    struct session *nobody = env_login(&env, "nobody"), *ops = env_login(&env, "ops");
    const struct kv_ref ref = key_ref("hid/f");
    char allowed[1024] = "";
    (void)state;
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
        const struct kv_request request = {
            .op = op, .inode = ref, .target = ref, .inodes = &ref, .values = &ref.name, .inode_count = 1};
        if (env_run(&env, nobody, request) != -EACCES && !(kv_op_info(op)->flags & KV_OP_S))
            strcat(strcat(allowed, kv_op_info(op)->name), " ");
    }
    assert_string_equal(allowed, "hello bye whoami claim ping ready recalled cancel info mounted keep inuse release "
                                 "statfs map slots supports return ");
    EXPECT(0, nobody, INFO);
    assert_int_equal(env.reply.count, 2);
    EXPECT(-EACCES, nobody, INFO, .name = bytes_of("keyspace"));
    EXPECT(0, nobody, WHOAMI);
    assert_string_equal(reply_text(), "nobody none ");
    EXPECT(0, ops, CLIENTS);
    const struct kv_request promote = {.op = KV_OP_PROMOTE};
    assert_true(store_allows(ops, &promote) && !store_allows(al, &promote));
}

static void traverse_only_directory_is_created_and_filtered(void **state)
{
    (void)state;
    EXPECT(-ENOENT, al, STAT, KEY("way"));
    EXPECT(0, al, SET, KEY("way/in/f"));
    put("way/out");
    put("s:1");
    EXPECT(0, al, LS);
    assert_string_equal(reply_text(), "ro rw s:1 way ");
    EXPECT(0, al, LS, KEY("way"));
    assert_string_equal(reply_text(), "in ");
    EXPECT(-EACCES, al, RMDIR, KEY("way"));
    EXPECT(-EACCES, al, EXPIRE, KEY("way"), .ttl_ms = 1);
    EXPECT(0, env.root, SETXATTR, KEY("way"), .name = bytes_of("user.x"));
    EXPECT(0, al, LISTXATTR, KEY("way"));
    assert_string_equal(reply_text(), "");
    EXPECT(-ENODATA, al, GETXATTR, KEY("way"), .name = bytes_of(XATTR_VERSION));
}

static void traverse_only_directory_inherits_its_parents_attributes(void **state)
{
    (void)state;
    EXPECT(0, al, MKDIR, KEY("way"), .options = KV_OPT_MODE | KV_OPT_UID | KV_OPT_UMASK, .mode = 0700, .uid = 5,
           .umask = 077);
    assert_int_equal(env.reply.attr.mode, S_IFDIR | 0755);
    assert_int_equal(env.reply.attr.uid, 0);
}

/* The symlink grants access to its target, but is evicted with its unit to free memory for the write. */
static void name_evicted_during_a_request_grants_no_permission(void **state)
{
    (void)state;
    const struct bytes value = bytes_make((char[4096]){0}, 4096);
    EXPECT(0, env.root, MKDIR, KEY("ro/units"));
    EXPECT(0, env.root, SETXATTR, KEY("ro/units"), .name = bytes_of(XATTR_EVICT), .value = bytes_of("unit"));
    EXPECT(0, env.root, SET, KEY("ro/units/one/large"), .value = value);
    EXPECT(0, env.root, SYMLINK, KEY("ro/units/one/link"), .value = bytes_of("../../../rw/f"));
    EXPECT(0, al, SET, KEY("ro/units/one/link"));
    evict_init(&env.store.evict, EVICT_LRU);
    env.store.options.memory_bytes_max = store_used(&env.store);
    EXPECT(-EACCES, al, SET, KEY("hid/g"));
    assert_int_equal(env.store.stats.evicted, 0);
    EXPECT(-EACCES, al, SET, KEY("ro/units/one/link"), .value = bytes_make(value.data, 2000));
    assert_int_equal(env_id(&env, "ro/units/one"), 0);
}

static void setting_a_ttl_needs_permission_on_every_link(void **state)
{
    (void)state;
    EXPECT(0, env.root, LINK, KEY("rw/f"), TO("hid/same"));
    EXPECT(-EACCES, al, EXPIRE, KEY("rw/f"));
    EXPECT(-EACCES, al, SET, KEY("rw/f"), .options = KV_OPT_TTL, .ttl_ms = 5);
    EXPECT(-EACCES, al, SETXATTR, KEY("rw/f"), .name = bytes_of(XATTR_TTL), .value = bytes_of("1"));
    EXPECT(0, al, UNLINK, KEY("rw/f"));
}

static void devices_setuid_and_privileged_xattrs_need_admin(void **state)
{
    (void)state;
    EXPECT(0, al, SET, KEY("own/f"));
    for (int is_admin = 0; is_admin < 2; is_admin++) {
        const char *file = is_admin ? "own/f" : "rw/f", *device = is_admin ? "own/d" : "rw/d";
        int error = is_admin ? 0 : -EACCES;
        EXPECT(error, al, MKNOD, KEY(device), .options = KV_OPT_MODE, .mode = S_IFBLK | 0600);
        EXPECT(error, al, SETATTR, KEY(file), .options = KV_OPT_MODE, .mode = 04755);
        EXPECT(error, al, SETXATTR, KEY(file), .name = bytes_of("trusted.x"));
        EXPECT(0, env.root, SETATTR, KEY(file), .options = KV_OPT_MODE, .mode = 04755);
        EXPECT(error, al, SET, KEY(file));
        EXPECT(error, al, SETATTR, KEY(file), .options = KV_OPT_UID);
        EXPECT(0, al, WRITE, KEY(file), .options = KV_OPT_DROP_SETID, .value = bytes_of("w"));
        EXPECT(0, al, SET, KEY(file));
        EXPECT(0, env.root, SETXATTR, KEY(file), .name = bytes_of("security.capability"));
        EXPECT(error, al, SET, KEY(file));
    }
    EXPECT(0, al, SETATTR, KEY("rw"), .options = KV_OPT_MODE, .mode = 02775);
    EXPECT(0, al, MKNOD, KEY("rw/pipe"), .options = KV_OPT_MODE, .mode = S_IFIFO | 0600);
}

static void unlinked_file_is_accessible_only_to_its_holders(void **state)
{
    struct session *mount = env_mount(&env, "al", 0), *idle = env_mount(&env, "bo", 0);
    const struct kv_ref ids[] = {kv_ref_id(env_id(&env, "rw/f")), kv_ref_id(env_id(&env, "ro/f")),
                                 kv_ref_id(env_id(&env, "hid/f"))};
    (void)state;
    EXPECT(0, env.root, DEL, .inodes = (struct kv_ref[]){key_ref("rw/f"), key_ref("ro/f"), key_ref("hid/f")},
           .inode_count = 3);
    EXPECT(0, mount, WRITE, .inode = ids[0]);
    EXPECT(-ESTALE, al, READ, .inode = ids[0]);
    assert_true(bytes_for(mount));
    EXPECT(0, mount, KEEP, .ticket = 1, .inodes = ids, .inode_count = 3);
    EXPECT(0, idle, KEEP, .ticket = 1);
    store_release_unused(&env.store);
    assert_int_equal(mount->held.count, 2);
    EXPECT(0, mount, WRITE, .inode = ids[0]);
    EXPECT(0, mount, LISTXATTR, .inode = ids[1]);
    assert_string_equal(reply_text(), "");
    EXPECT(-EACCES, mount, WRITE, .inode = ids[1]);
    EXPECT(0, idle, KEEP, .ticket = 1, .inodes = ids, .inode_count = 1);
    EXPECT(-ESTALE, idle, READ, .inode = ids[0]);

    store_become_replica(&env.store, "");
    store_become_primary(&env.store);
    mount = env_mount(&env, "al", ((struct resumable_session *)mount)->key);
    idle = env_mount(&env, "bo", ((struct resumable_session *)idle)->key);
    EXPECT(0, idle, CLAIM, .inodes = ids + 1, .inode_count = 1);
    EXPECT(0, mount, CLAIM, .inodes = ids, .inode_count = 2);
    EXPECT(0, mount, CLAIM);
    assert_int_equal(idle->held.count, 0);
    EXPECT(0, mount, WRITE, .inode = ids[0]);
    EXPECT(0, mount, READ, .inode = ids[1]);
    EXPECT(-EACCES, mount, WRITE, .inode = ids[1]);
}

static void tmpfile_is_private_to_its_creator_until_linked(void **state)
{
    struct session *mount = env_mount(&env, "al", 0);
    (void)state;
    EXPECT(-EACCES, mount, TMPFILE, KEY("ro"));
    EXPECT(0, mount, TMPFILE);
    uint64_t id = env.reply.attr.id, since = env.store.state.index;
    EXPECT(0, mount, WRITE, ID(id), .value = bytes_of("w"));
    EXPECT(-ESTALE, env_mount(&env, "bo", 0), READ, ID(id));
    EXPECT(-EACCES, mount, LINK, ID(id), TO("hid/g"));
    EXPECT(0, mount, LINK, ID(id), TO("s:1"), .options = KV_OPT_LEASE);
    assert_true(env.reply.attr.no_xattrs);
    EXPECT(0, al, WATCH, .options = KV_OPT_SINCE, .offset = since);
    assert_string_equal(reply_text(), "create s:1 ");
}

static void another_users_session_is_not_resumed(void **state)
{
    struct session *mount = env_mount(&env, "al", 0);
    (void)state;
    assert_ptr_not_equal(env_mount(&env, "bo", mount->resumable->key), mount);
    env_set_users(&env, "al read=ro");
    assert_ptr_equal(env_mount(&env, "al", mount->resumable->key), mount);
}

static void mount_gets_recalls_only_for_visible_entries(void **state)
{
    struct session *mount = env_mount(&env, "al", 0);
    (void)state;
    EXPECT(0, mount, STAT, ID(ROOT_ID));
    struct kv_attr before = env.reply.attr;
    assert_true(before.leased && before.nlink == 1);
    put("other/f");
    EXPECT(0, env.root, UNLINK, KEY("hid/f"));
    EXPECT(0, env.root, EXPIRE, KEY("other"));
    assert_int_equal(bytes_for(mount), 0);
    EXPECT(0, mount, STAT, ID(ROOT_ID));
    assert_true(env.reply.attr.version == before.version && env.reply.attr.mtime_ns == before.mtime_ns);
    put("s:1");
    assert_true(env.outcome.recalls && bytes_for(mount));
    EXPECT(0, mount, STAT, ID(ROOT_ID));
    assert_true(env.reply.attr.version > before.version && env.reply.attr.mtime_ns > before.mtime_ns);
}

static void rename_to_a_hidden_key_revokes_access_immediately(void **state)
{
    struct session *mount = env_mount(&env, "al", 0);
    uint64_t deep = put("rw/d/e/f"), file = env_id(&env, "rw/f");
    (void)state;
    EXPECT(0, mount, STAT, ID(deep));
    EXPECT(0, mount, STAT, ID(file));
    EXPECT(0, env.root, LOCK, ID(deep));
    EXPECT(0, mount, LOCK, ID(deep), .options = KV_OPT_WAIT | KV_OPT_SHARED);
    EXPECT(0, mount, LOCK, ID(file));
    EXPECT(0, env.root, RENAME, KEY("rw/d"), TO("ro/d"));
    assert_int_equal(bytes_for(mount), 0);
    assert_null(deferred_queue_next(&env.store.deferred));
    EXPECT(0, env.root, RENAME, KEY("ro/d"), TO("hid/d"));
    assert_true(env.outcome.recalls && bytes_for(mount));
    assert_int_equal(deferred_result(), -EACCES);
    EXPECT(-EACCES, mount, READ, ID(deep));
    EXPECT(-ESTALE, al, READ, ID(deep));
    EXPECT(0, env.root, RENAME, KEY("rw/f"), TO("hid/g"));
    EXPECT(-EACCES, mount, READ, ID(file));
    assert_int_equal(mount->locker.count, 0);
    file = put("rw/g");
    EXPECT(0, mount, LOCK, ID(file));
    EXPECT(0, env.root, UNLINK, KEY("rw/g"));
    assert_true(bytes_for(mount));
    EXPECT(0, mount, KEEP, .ticket = 1);
    store_release_unused(&env.store);
    EXPECT(-ENOENT, mount, LOCK, ID(file), .options = KV_OPT_RECLAIM | KV_OPT_LOCKED);
    EXPECT(-ESTALE, mount, LOCK, ID(file), .options = KV_OPT_RECLAIM);
    EXPECT(-ESTALE, al, LOCK, ID(file), .options = KV_OPT_RECLAIM | KV_OPT_LOCKED);
    EXPECT(0, mount, UNLOCK, ID(file));
    assert_int_equal(mount->locker.count, 0);
}

static void reloading_users_takes_effect_immediately(void **state)
{
    struct session *mount = env_mount(&env, "al", 0), *other = env_mount(&env, "bo", 0);
    const struct kv_ref watched = key_ref("ro");
    uint64_t file = env_id(&env, "ro/f");
    (void)state;
    EXPECT(0, mount, STAT, ID(file));
    EXPECT(0, other, STAT, ID(ROOT_ID));
    EXPECT(0, mount, LOCK, KEY("rw/f"));
    EXPECT(0, mount, LOCK, KEY("rw"), .options = KV_OPT_SHARED);
    EXPECT(0, al, WATCH, .inodes = &watched, .inode_count = 1, .options = KV_OPT_SINCE,
           .offset = env.store.state.index);
    EXPECT(0, al, LOCK, KEY("rw/f"), .options = KV_OPT_WAIT);
    env_set_users(&env, "al read=rw\nbo write=rw");
    assert_false(other->lease_client.has_output);
    assert_true(bytes_for(mount));
    assert_int_equal(deferred_result(), -EACCES);
    assert_int_equal(deferred_result(), -EACCES);
    assert_int_equal(mount->locker.count, 1);
    EXPECT(-EACCES, mount, READ, ID(file));
    env_set_users(&env, "bo write=rw");
    EXPECT(-EACCES, al, GET, KEY("rw/f"));
    env_set_users(&env, "");
    EXPECT(-EACCES, other, GET, KEY("rw/f"));
}

static void watcher_sees_only_the_visible_end_of_a_rename(void **state)
{
    const struct kv_ref hidden = key_ref("hid");
    uint64_t since = env.store.state.index;
    (void)state;
    EXPECT(-EACCES, al, WATCH, .inodes = &hidden, .inode_count = 1);
    EXPECT(0, al, WATCH, .options = KV_OPT_SINCE, .offset = since);
    put("hid/g");
    EXPECT(0, env.root, RENAME, KEY("hid"), TO("hid2"));
    assert_null(deferred_queue_next(&env.store.deferred));
    EXPECT(0, env.root, RENAME, KEY("hid2/f"), TO("rw/g"));
    EXPECT(0, env.root, RENAME, KEY("rw/g"), TO("rw/h"));
    EXPECT(0, env.root, RENAME, KEY("rw/h"), TO("hid2/g"), .options = KV_OPT_EXCHANGE);
    EXPECT(0, env.root, RENAME, KEY("ro"), TO("hid3"));
    assert_int_equal(deferred_result(), 0);
    assert_string_equal(reply_text(), "create rw/g rename rw/g rw/h create rw/h remove ro ");
    uint64_t visible_dir = env_id(&env, "rw");
    EXPECT(0, al, WATCH, .options = KV_OPT_SINCE | KV_OPT_LONG | KV_OPT_LIMIT, .offset = since, .limit = 1);
    assert_true(kv_reply_number(&env.reply, "moved") && !kv_reply_field(&env.reply, "to_parent"));
    assert_int_equal(kv_reply_number(&env.reply, "parent"), visible_dir);
}

static void locks_are_listed_to_the_admin_of_their_prefix(void **state)
{
    (void)state;
    strcpy(env.root->client, "backup");
    put("own/g");
    EXPECT(0, env.root, LINK, KEY("hid/f"), TO("own/f"));
    EXPECT(0, env.root, LINK, KEY("hid/f"), TO("hid/later"));
    EXPECT(0, env.root, LOCK, KEY("own/f"));
    EXPECT(0, env.root, LOCK, KEY("rw/f"));
    EXPECT(0, al, LOCKS);
    assert_string_equal(reply_text(), "own/f held flock exclusive backup ");
    EXPECT(-EACCES, al, LOCKS, KEY("rw/f"));
    EXPECT(-EACCES, env_login(&env, "bo"), LOCKS);
    EXPECT(0, al, GETLOCK, KEY("rw/f"));
    assert_string_equal(reply_text(), "flock exclusive ");
    EXPECT(-EACCES, al, LOCK, KEY("ro/f"));
    EXPECT(0, al, LOCK, KEY("ro/f"), .options = KV_OPT_SHARED);
}

/* Covers the three strategies: lookup by name for few visible entries, a short scan for many, and a long scan in
 * between. */
static void large_filtered_directory_is_listed_completely_and_in_order(void **state)
{
    static const unsigned visible[] = {10, 1800, 6000};
    char key[32];
    unsigned made = 0;
    (void)state;
    for (unsigned i = 0; i < 20000; i++) {
        sprintf(key, "%c%u", "ht"[i % 2], i);
        put(key);
    }
    for (size_t round = 0; round < sizeof visible / sizeof *visible; round++) {
        for (; made < visible[round]; made++) {
            sprintf(key, "s:%u", made);
            put(key);
        }
        unsigned count = 0;
        for (uint64_t cookie = 0;
             RUN(al, READDIR, .cookie = cookie, .options = KV_OPT_LIMIT, .limit = 64) == 0 && env.reply.count;) {
            assert_true(env.reply.count == 64 || count + env.reply.count == made + 2);
            for (size_t i = 0; i < env.reply.count; i++, count++) {
                assert_true(env.reply.entries[i].cookie > cookie && strchr("rs", env.reply.entries[i].name.data[0]));
                cookie = env.reply.entries[i].cookie;
            }
        }
        assert_int_equal(count, made + 2);
        count = 0;
        for (struct bytes after = {0}; RUN(al, LS, .after = after, .options = KV_OPT_AFTER) == 0 && env.reply.count;) {
            count += (unsigned)env.reply.count;
            after = env.reply.entries[env.reply.count - 1].name;
        }
        assert_int_equal(count, made + 2);
    }
}

static void key_made_too_long_by_renames_keeps_its_permission(void **state)
{
    static char key[KEY_BYTES_MAX + 1];
    (void)state;
    for (size_t i = 0; i < 8001; i++)
        key[i] = i % 200 == 2 ? '/' : 'x';
    memcpy(key, "rw", 2);
    put(key);
    EXPECT(0, env.root, UNLINK, KEY(key));
    EXPECT(0, env.root, MKDIR, KEY(key));
    uint64_t dir = env.reply.attr.id;
    memcpy(key, "zz", 2);
    uint64_t file = put(key);
    EXPECT(-ESTALE, al, READ, ID(file));
    EXPECT(0, env.root, RENAME, KEY("zz"), .target = kv_ref_name(dir, bytes_of("zz")));
    EXPECT(0, al, WRITE, ID(file));
}

static void a_request_that_must_fail_evicts_nothing(void **state)
{
    struct session *nobody = env_login(&env, "nobody");
    const struct bytes value = bytes_make((char[4096]){0}, 4096);
    (void)state;
    evict_init(&env.store.evict, EVICT_LRU);
    env.store.options.memory_bytes_max = store_used(&env.store);
    EXPECT(-EINVAL, nobody, SET, KEY("no//key"), .value = value);
    EXPECT(-EINVAL, nobody, SET, .inode = kv_ref_name(ROOT_ID, bytes_of("no/name")), .value = value);
    EXPECT(-ENOTDIR, al, SET, .inode = kv_ref_name(env_id(&env, "ro/f"), bytes_of("x")), .value = value);
    assert_int_equal(env.store.stats.evicted, 0);
}

/* Returns a key of nearly maximum length under `top`, with about 500 components. */
static const char *deep_key(const char *top)
{
    static char key[KEY_BYTES_MAX + 1];
    size_t len = (size_t)sprintf(key, "%s", top);
    while (len + 16 < KEY_BYTES_MAX - 16)
        len += (size_t)sprintf(key + len, "/%015d", 0);
    return key;
}

static void long_last_key_keeps_its_permission_and_fits_the_record(void **state)
{
    struct session *mount = env_mount(&env, "al", 0);
    const char *key = deep_key("rw");
    uint64_t file = put(key);
    struct bytes kept;
    (void)state;
    EXPECT(0, mount, UNLINK, KEY(key), .options = KV_OPT_HOLD);
    EXPECT(0, mount, WRITE, ID(file));
    assert_true(xattrs_get(inode_ext(tree_find(env.store.state.tree, file))->xattrs, bytes_of(XATTR_LAST_KEY), &kept));
    assert_true(kept.len * REFS_MAX < RECORD_BYTES_MAX / 4); /* one `del` can remove REFS_MAX keys */
}

/* The large values simulate the directories and inherited ACLs that a request of a few megabytes can create. */
static void request_is_rejected_before_its_record_gets_too_long(void **state)
{
    enum { VALUE_BYTES = 1 << 20, COUNT = RECORD_BYTES_MAX / 2 / VALUE_BYTES + 2 };
    static char value[VALUE_BYTES];
    static struct kv_ref keys[COUNT];
    static struct bytes values[COUNT];
    (void)state;
    for (size_t i = 0; i < COUNT; i++) {
        keys[i] = key_ref(i + 1 < COUNT ? "rw/f" : "rw/new");
        values[i] = bytes_make(value, sizeof value);
    }
    EXPECT(-E2BIG, al, MSET, .inodes = keys, .values = values, .inode_count = COUNT);
}

static void permission_search_over_hard_links_is_bounded(void **state)
{
    uint64_t file = env_id(&env, "rw/f");
    char name[16];
    (void)state;
    EXPECT(0, al, MKDIR, KEY(deep_key("rw")), .options = KV_OPT_PARENTS);
    uint64_t dir = env.reply.attr.id;
    for (unsigned i = 0; i < 1000; i++) {
        sprintf(name, "%u", i);
        EXPECT(0, al, LINK, ID(file), .target = kv_ref_name(dir, bytes_of(name)));
        if (i == 10)
            EXPECT(0, al, EXPIRE, ID(file), .ttl_ms = 100000);
    }
    EXPECT(-EACCES, al, EXPIRE, ID(file), .ttl_ms = 100000);
    EXPECT(0, al, WRITE, ID(file));
}

/* Checking the permission for one lock on the deep file takes about a thousand steps. */
static void rename_that_revokes_nothing_checks_no_locks(void **state)
{
    uint64_t file = put(deep_key("rw"));
    (void)state;
    clock_t started = clock();
    for (uint64_t i = 0; i < 200; i++)
        EXPECT(0, al, LOCK, ID(file), .options = KV_OPT_KIND | KV_OPT_OFFSET | KV_OPT_LENGTH, .name = bytes_of("posix"),
               .offset = 2 * i, .length = 1);
    clock_t locking = clock() - started;
    EXPECT(0, al, MKDIR, KEY("rw/a"));
    started = clock();
    for (int i = 0; i < 20; i++)
        EXPECT(0, al, RENAME, KEY(i % 2 ? "rw/b" : "rw/a"), TO(i % 2 ? "rw/a" : "rw/b"));
    assert_true(clock() - started <= locking);
    assert_int_equal(al->locker.count, 200);
    EXPECT(0, env.root, RENAME, KEY("rw"), TO("ro/d"));
    assert_int_equal(al->locker.count, 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(dirkey_does_not_reveal_a_hidden_key),
        TEST(user_without_permissions_can_run_only_session_operations),
        TEST(traverse_only_directory_is_created_and_filtered),
        TEST(traverse_only_directory_inherits_its_parents_attributes),
        TEST(name_evicted_during_a_request_grants_no_permission),
        TEST(setting_a_ttl_needs_permission_on_every_link),
        TEST(devices_setuid_and_privileged_xattrs_need_admin),
        TEST(unlinked_file_is_accessible_only_to_its_holders),
        TEST(tmpfile_is_private_to_its_creator_until_linked),
        TEST(another_users_session_is_not_resumed),
        TEST(mount_gets_recalls_only_for_visible_entries),
        TEST(rename_to_a_hidden_key_revokes_access_immediately),
        TEST(reloading_users_takes_effect_immediately),
        TEST(watcher_sees_only_the_visible_end_of_a_rename),
        TEST(locks_are_listed_to_the_admin_of_their_prefix),
        TEST(large_filtered_directory_is_listed_completely_and_in_order),
        TEST(key_made_too_long_by_renames_keeps_its_permission),
        TEST(a_request_that_must_fail_evicts_nothing),
        TEST(long_last_key_keeps_its_permission_and_fits_the_record),
        TEST(request_is_rejected_before_its_record_gets_too_long),
        TEST(permission_search_over_hard_links_is_bounded),
        TEST(rename_that_revokes_nothing_checks_no_locks),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

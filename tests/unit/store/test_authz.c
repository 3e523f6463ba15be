/* Tests what users may do in a store, case by case. test_authz_model.c has random requests. */
#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/session/role.h"
#include "kvcore/store/session/session_auth.h"
#include "kvcore/store/state/effective_perm.h"
#include "tests/support/authz_fixture.h"

#include <time.h>

static struct authz_env site;
static struct session *al;

#define RUN(session, name, ...) env_run(&site, session, (struct kv_request){.op = KV_OP_##name, __VA_ARGS__})
#define EXPECT(error, ...)      assert_int_equal(RUN(__VA_ARGS__), error)
#define KEY(text)               .inode = key_ref(text)
#define TO(text)                .target = key_ref(text)
#define ID(number)              .inode = kv_ref_id(number)

static uint64_t put(const char *key)
{
    EXPECT(0, site.root, SET, KEY(key), .value = bytes_of("v"));
    return env_id(&site, key);
}

static int setup(void **state)
{
    (void)state;
    env_open(&site);
    env_set_users(&site, "al read=ro write=rw write=way/in write=s:* admin=own\nbo write=rw\nops admin=/\nnobody");
    al = env_login(&site, "al");
    put("ro/f");
    put("rw/f");
    put("hid/f");
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    env_close(&site);
    return 0;
}

/* The names of a listing, or the texts of rows, each with a blank behind it. */
static const char *told(void)
{
    static char text[1024];
    char *at = text;
    *at = '\0';
    for (size_t i = 0; i < site.reply.count; i++) {
        struct bytes word =
            site.reply.kind == KV_REPLY_ENTRIES ? site.reply.entries[i].name : site.reply.fields[i].text;
        if (word.len)
            at += sprintf(at, "%.*s ", (int)word.len, word.data);
    }
    return text;
}

static size_t bytes_for(const struct session *session)
{
    struct buf messages = {0};
    coherence_send_inuse_queries(&site.coherence);
    env_deliver(&site, session, &messages);
    size_t len = messages.len;
    buf_close(&messages);
    return len;
}

static int late_answer(void)
{
    struct deferred *deferred = deferred_queue_next(&site.store.deferred);
    assert_non_null(deferred);
    deferred_build_reply(deferred, &site.reply);
    deferred_free(deferred);
    return site.reply.error;
}

static void a_user_without_rights_may_only_what_clients_need(void **state)
{
    struct session *nobody = env_login(&site, "nobody"), *ops = env_login(&site, "ops");
    const struct kv_ref ref = key_ref("hid/f");
    char allowed[1024] = "";
    (void)state;
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
        const struct kv_request request = {
            .op = op, .inode = ref, .target = ref, .inodes = &ref, .values = &ref.name, .inode_count = 1};
        if (env_run(&site, nobody, request) != -EACCES && !(kv_op_info(op)->flags & KV_OP_S))
            strcat(strcat(allowed, kv_op_info(op)->name), " ");
    }
    assert_string_equal(allowed,
                        "hello bye whoami claim ping recalled cancel info keep inuse release statfs map slots ");
    EXPECT(0, nobody, INFO);
    assert_int_equal(site.reply.count, 2);
    EXPECT(-EACCES, nobody, INFO, .name = bytes_of("keyspace"));
    EXPECT(0, nobody, WHOAMI);
    assert_string_equal(told(), "nobody none ");
    EXPECT(0, ops, CLIENTS);
    assert_true(store_may_administer(ops) && !store_may_administer(al));
}

static void the_way_to_a_prefix_is_made_and_shows_nothing_else(void **state)
{
    (void)state;
    EXPECT(-ENOENT, al, STAT, KEY("way"));
    EXPECT(0, al, SET, KEY("way/in/f"));
    put("way/out");
    put("s:1");
    EXPECT(0, al, LS);
    assert_string_equal(told(), "ro rw s:1 way ");
    EXPECT(0, al, LS, KEY("way"));
    assert_string_equal(told(), "in ");
    EXPECT(-EACCES, al, RMDIR, KEY("way"));
    EXPECT(-EACCES, al, EXPIRE, KEY("way"), .ttl_ms = 1);
    EXPECT(0, site.root, SETXATTR, KEY("way"), .name = bytes_of("user.x"));
    EXPECT(0, al, LISTXATTR, KEY("way"));
    assert_string_equal(told(), "");
    EXPECT(-ENODATA, al, GETXATTR, KEY("way"), .name = bytes_of(XATTR_VERSION));
}

static void a_directory_on_the_way_is_made_like_its_parent(void **state)
{
    (void)state;
    EXPECT(0, al, MKDIR, KEY("way"), .options = KV_OPT_MODE | KV_OPT_UID | KV_OPT_UMASK, .mode = 0700, .uid = 5,
           .umask = 077);
    assert_int_equal(site.reply.attr.mode, S_IFDIR | 0755);
    assert_int_equal(site.reply.attr.uid, 0);
}

/* The symlink gives the right for its target, and is evicted with its unit to make room for the write. */
static void a_name_that_is_evicted_meanwhile_gives_no_right(void **state)
{
    (void)state;
    const struct bytes value = bytes_make((char[4096]){0}, 4096);
    EXPECT(0, site.root, MKDIR, KEY("ro/units"));
    EXPECT(0, site.root, SETXATTR, KEY("ro/units"), .name = bytes_of(XATTR_EVICT), .value = bytes_of("unit"));
    EXPECT(0, site.root, SET, KEY("ro/units/one/large"), .value = value);
    EXPECT(0, site.root, SYMLINK, KEY("ro/units/one/link"), .value = bytes_of("../../../rw/f"));
    EXPECT(0, al, SET, KEY("ro/units/one/link"));
    evict_init(&site.store.evict, EVICT_LRU);
    site.store.options.memory_bytes_max = store_used(&site.store);
    EXPECT(-EACCES, al, SET, KEY("hid/g"));
    assert_int_equal(site.store.evicted, 0);
    EXPECT(-EACCES, al, SET, KEY("ro/units/one/link"), .value = bytes_make(value.data, 2000));
    assert_int_equal(env_id(&site, "ro/units/one"), 0);
}

static void a_file_expires_only_if_all_its_names_may_be_removed(void **state)
{
    (void)state;
    EXPECT(0, site.root, LINK, KEY("rw/f"), TO("hid/same"));
    EXPECT(-EACCES, al, EXPIRE, KEY("rw/f"));
    EXPECT(-EACCES, al, SET, KEY("rw/f"), .options = KV_OPT_TTL, .ttl_ms = 5);
    EXPECT(-EACCES, al, SETXATTR, KEY("rw/f"), .name = bytes_of(XATTR_TTL), .value = bytes_of("1"));
    EXPECT(0, al, UNLINK, KEY("rw/f"));
}

static void power_on_hosts_needs_admin(void **state)
{
    (void)state;
    EXPECT(0, al, SET, KEY("own/f"));
    for (int is_admin = 0; is_admin < 2; is_admin++) {
        const char *file = is_admin ? "own/f" : "rw/f", *device = is_admin ? "own/d" : "rw/d";
        int error = is_admin ? 0 : -EACCES;
        EXPECT(error, al, MKNOD, KEY(device), .options = KV_OPT_MODE, .mode = S_IFBLK | 0600);
        EXPECT(error, al, SETATTR, KEY(file), .options = KV_OPT_MODE, .mode = 04755);
        EXPECT(error, al, SETXATTR, KEY(file), .name = bytes_of("trusted.x"));
        EXPECT(0, site.root, SETATTR, KEY(file), .options = KV_OPT_MODE, .mode = 04755);
        EXPECT(error, al, SET, KEY(file));
        EXPECT(error, al, SETATTR, KEY(file), .options = KV_OPT_UID);
        EXPECT(0, al, WRITE, KEY(file), .options = KV_OPT_DROP_SETID, .value = bytes_of("w"));
        EXPECT(0, al, SET, KEY(file));
        EXPECT(0, site.root, SETXATTR, KEY(file), .name = bytes_of("security.capability"));
        EXPECT(error, al, SET, KEY(file));
    }
    EXPECT(0, al, SETATTR, KEY("rw"), .options = KV_OPT_MODE, .mode = 02775);
    EXPECT(0, al, MKNOD, KEY("rw/pipe"), .options = KV_OPT_MODE, .mode = S_IFIFO | 0600);
}

static void a_file_without_a_name_is_only_for_who_has_it_open(void **state)
{
    struct session *mount = env_mount(&site, "al", 0), *idle = env_mount(&site, "bo", 0);
    const struct kv_ref ids[] = {kv_ref_id(env_id(&site, "rw/f")), kv_ref_id(env_id(&site, "ro/f")),
                                 kv_ref_id(env_id(&site, "hid/f"))};
    (void)state;
    EXPECT(0, site.root, DEL, .inodes = (struct kv_ref[]){key_ref("rw/f"), key_ref("ro/f"), key_ref("hid/f")},
           .inode_count = 3);
    EXPECT(0, mount, WRITE, .inode = ids[0]);
    EXPECT(-ESTALE, al, READ, .inode = ids[0]);
    assert_true(bytes_for(mount));
    EXPECT(0, mount, KEEP, .ticket = 1, .inodes = ids, .inode_count = 3);
    EXPECT(0, idle, KEEP, .ticket = 1);
    store_release_unused(&site.store);
    assert_int_equal(mount->held.count, 2);
    EXPECT(0, mount, WRITE, .inode = ids[0]);
    EXPECT(0, mount, LISTXATTR, .inode = ids[1]);
    assert_string_equal(told(), "");
    EXPECT(-EACCES, mount, WRITE, .inode = ids[1]);
    EXPECT(0, idle, KEEP, .ticket = 1, .inodes = ids, .inode_count = 1);
    EXPECT(-ESTALE, idle, READ, .inode = ids[0]);

    store_become_replica(&site.store, "");
    store_become_primary(&site.store);
    mount = env_mount(&site, "al", ((struct resumable_session *)mount)->key);
    idle = env_mount(&site, "bo", ((struct resumable_session *)idle)->key);
    EXPECT(0, idle, CLAIM, .inodes = ids + 1, .inode_count = 1);
    EXPECT(0, mount, CLAIM, .inodes = ids, .inode_count = 2);
    EXPECT(0, mount, CLAIM);
    assert_int_equal(idle->held.count, 0);
    EXPECT(0, mount, WRITE, .inode = ids[0]);
    EXPECT(0, mount, READ, .inode = ids[1]);
    EXPECT(-EACCES, mount, WRITE, .inode = ids[1]);
}

static void a_tmpfile_is_its_makers_until_it_has_a_name(void **state)
{
    struct session *mount = env_mount(&site, "al", 0);
    (void)state;
    EXPECT(-EACCES, mount, TMPFILE, KEY("ro"));
    EXPECT(0, mount, TMPFILE);
    uint64_t id = site.reply.attr.id, since = site.store.state.index;
    EXPECT(0, mount, WRITE, ID(id), .value = bytes_of("w"));
    EXPECT(-ESTALE, env_mount(&site, "bo", 0), READ, ID(id));
    EXPECT(-EACCES, mount, LINK, ID(id), TO("hid/g"));
    EXPECT(0, mount, LINK, ID(id), TO("s:1"), .options = KV_OPT_LEASE);
    assert_true(site.reply.attr.no_xattrs);
    EXPECT(0, al, WATCH, .options = KV_OPT_SINCE, .offset = since);
    assert_string_equal(told(), "create s:1 ");
}

static void another_users_session_is_not_resumed(void **state)
{
    struct session *mount = env_mount(&site, "al", 0);
    (void)state;
    assert_ptr_not_equal(env_mount(&site, "bo", mount->resumable->key), mount);
    env_set_users(&site, "al read=ro");
    assert_ptr_equal(env_mount(&site, "al", mount->resumable->key), mount);
}

static void a_mount_hears_of_visible_entries_only(void **state)
{
    struct session *mount = env_mount(&site, "al", 0);
    (void)state;
    EXPECT(0, mount, STAT, ID(ROOT_ID));
    struct kv_attr before = site.reply.attr;
    assert_true(before.leased && before.nlink == 1);
    put("other/f");
    EXPECT(0, site.root, UNLINK, KEY("hid/f"));
    EXPECT(0, site.root, EXPIRE, KEY("other"));
    assert_int_equal(bytes_for(mount), 0);
    EXPECT(0, mount, STAT, ID(ROOT_ID));
    assert_true(site.reply.attr.version == before.version && site.reply.attr.mtime_ns == before.mtime_ns);
    put("s:1");
    assert_true(site.outcome.recalls && bytes_for(mount));
    EXPECT(0, mount, STAT, ID(ROOT_ID));
    assert_true(site.reply.attr.version > before.version && site.reply.attr.mtime_ns > before.mtime_ns);
}

static void a_rename_out_of_reach_counts_at_once(void **state)
{
    struct session *mount = env_mount(&site, "al", 0);
    uint64_t deep = put("rw/d/e/f"), file = env_id(&site, "rw/f");
    (void)state;
    EXPECT(0, mount, STAT, ID(deep));
    EXPECT(0, mount, STAT, ID(file));
    EXPECT(0, site.root, LOCK, ID(deep));
    EXPECT(0, mount, LOCK, ID(deep), .options = KV_OPT_WAIT | KV_OPT_SHARED);
    EXPECT(0, mount, LOCK, ID(file));
    EXPECT(0, site.root, RENAME, KEY("rw/d"), TO("ro/d"));
    assert_int_equal(bytes_for(mount), 0);
    assert_null(deferred_queue_next(&site.store.deferred));
    EXPECT(0, site.root, RENAME, KEY("ro/d"), TO("hid/d"));
    assert_true(site.outcome.recalls && bytes_for(mount));
    assert_int_equal(late_answer(), -EACCES);
    EXPECT(-EACCES, mount, READ, ID(deep));
    EXPECT(-ESTALE, al, READ, ID(deep));
    EXPECT(0, site.root, RENAME, KEY("rw/f"), TO("hid/g"));
    EXPECT(-EACCES, mount, READ, ID(file));
    assert_int_equal(mount->locker.count, 0);
    file = put("rw/g");
    EXPECT(0, mount, LOCK, ID(file));
    EXPECT(0, site.root, UNLINK, KEY("rw/g"));
    assert_true(bytes_for(mount));
    EXPECT(0, mount, KEEP, .ticket = 1);
    store_release_unused(&site.store);
    EXPECT(0, mount, UNLOCK, ID(file));
    assert_int_equal(mount->locker.count, 0);
}

static void a_new_table_counts_at_once(void **state)
{
    struct session *mount = env_mount(&site, "al", 0), *other = env_mount(&site, "bo", 0);
    const struct kv_ref watched = key_ref("ro");
    uint64_t file = env_id(&site, "ro/f");
    (void)state;
    EXPECT(0, mount, STAT, ID(file));
    EXPECT(0, other, STAT, ID(ROOT_ID));
    EXPECT(0, mount, LOCK, KEY("rw/f"));
    EXPECT(0, mount, LOCK, KEY("rw"), .options = KV_OPT_SHARED);
    EXPECT(0, al, WATCH, .inodes = &watched, .inode_count = 1, .options = KV_OPT_SINCE,
           .offset = site.store.state.index);
    EXPECT(0, al, LOCK, KEY("rw/f"), .options = KV_OPT_WAIT);
    env_set_users(&site, "al read=rw\nbo write=rw");
    assert_false(other->lease_client.has_output);
    assert_true(bytes_for(mount));
    assert_int_equal(late_answer(), -EACCES);
    assert_int_equal(late_answer(), -EACCES);
    assert_int_equal(mount->locker.count, 1);
    EXPECT(-EACCES, mount, READ, ID(file));
    env_set_users(&site, "bo write=rw");
    EXPECT(-EACCES, al, GET, KEY("rw/f"));
    env_set_users(&site, "");
    EXPECT(-EACCES, other, GET, KEY("rw/f"));
}

static void a_watcher_sees_one_end_of_a_rename(void **state)
{
    const struct kv_ref hidden = key_ref("hid");
    uint64_t since = site.store.state.index;
    (void)state;
    EXPECT(-EACCES, al, WATCH, .inodes = &hidden, .inode_count = 1);
    EXPECT(0, al, WATCH, .options = KV_OPT_SINCE, .offset = since);
    put("hid/g");
    EXPECT(0, site.root, RENAME, KEY("hid"), TO("hid2"));
    assert_null(deferred_queue_next(&site.store.deferred));
    EXPECT(0, site.root, RENAME, KEY("hid2/f"), TO("rw/g"));
    EXPECT(0, site.root, RENAME, KEY("rw/g"), TO("rw/h"));
    EXPECT(0, site.root, RENAME, KEY("rw/h"), TO("hid2/g"), .options = KV_OPT_EXCHANGE);
    EXPECT(0, site.root, RENAME, KEY("ro"), TO("hid3"));
    assert_int_equal(late_answer(), 0);
    assert_string_equal(told(), "create rw/g rename rw/g rw/h create rw/h remove ro ");
}

static void locks_are_listed_to_the_admin_of_their_prefix(void **state)
{
    (void)state;
    strcpy(site.root->client, "backup");
    put("own/g");
    EXPECT(0, site.root, LINK, KEY("hid/f"), TO("own/f"));
    EXPECT(0, site.root, LINK, KEY("hid/f"), TO("hid/later"));
    EXPECT(0, site.root, LOCK, KEY("own/f"));
    EXPECT(0, site.root, LOCK, KEY("rw/f"));
    EXPECT(0, al, LOCKS);
    assert_string_equal(told(), "own/f held flock exclusive backup ");
    EXPECT(-EACCES, al, LOCKS, KEY("rw/f"));
    EXPECT(-EACCES, env_login(&site, "bo"), LOCKS);
    EXPECT(0, al, GETLOCK, KEY("rw/f"));
    assert_string_equal(told(), "flock exclusive ");
    EXPECT(-EACCES, al, LOCK, KEY("ro/f"));
    EXPECT(0, al, LOCK, KEY("ro/f"), .options = KV_OPT_SHARED);
}

/* Few visible entries are found by name, many by a short scan, and those in between by a long one. */
static void a_large_passage_is_listed_whole_and_in_order(void **state)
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
             RUN(al, READDIR, .cookie = cookie, .options = KV_OPT_LIMIT, .limit = 64) == 0 && site.reply.count;) {
            assert_true(site.reply.count == 64 || count + site.reply.count == made + 2);
            for (size_t i = 0; i < site.reply.count; i++, count++) {
                assert_true(site.reply.entries[i].cookie > cookie && strchr("rs", site.reply.entries[i].name.data[0]));
                cookie = site.reply.entries[i].cookie;
            }
        }
        assert_int_equal(count, made + 2);
        count = 0;
        for (struct bytes after = {0}; RUN(al, LS, .after = after, .options = KV_OPT_AFTER) == 0 && site.reply.count;) {
            count += (unsigned)site.reply.count;
            after = site.reply.entries[site.reply.count - 1].name;
        }
        assert_int_equal(count, made + 2);
    }
}

static void a_key_that_renames_have_made_too_long_keeps_its_right(void **state)
{
    static char key[KEY_BYTES_MAX + 1];
    (void)state;
    for (size_t i = 0; i < 8001; i++)
        key[i] = i % 200 == 2 ? '/' : 'x';
    memcpy(key, "rw", 2);
    put(key);
    EXPECT(0, site.root, UNLINK, KEY(key));
    EXPECT(0, site.root, MKDIR, KEY(key));
    uint64_t dir = site.reply.attr.id;
    memcpy(key, "zz", 2);
    uint64_t file = put(key);
    EXPECT(-ESTALE, al, READ, ID(file));
    EXPECT(0, site.root, RENAME, KEY("zz"), .target = kv_ref_name(dir, bytes_of("zz")));
    EXPECT(0, al, WRITE, ID(file));
}

static void a_request_that_must_fail_evicts_nothing(void **state)
{
    struct session *nobody = env_login(&site, "nobody");
    const struct bytes value = bytes_make((char[4096]){0}, 4096);
    (void)state;
    evict_init(&site.store.evict, EVICT_LRU);
    site.store.options.memory_bytes_max = store_used(&site.store);
    EXPECT(-EINVAL, nobody, SET, KEY("no//key"), .value = value);
    EXPECT(-EINVAL, nobody, SET, .inode = kv_ref_name(ROOT_ID, bytes_of("no/name")), .value = value);
    EXPECT(-ENOTDIR, al, SET, .inode = kv_ref_name(env_id(&site, "ro/f"), bytes_of("x")), .value = value);
    assert_int_equal(site.store.evicted, 0);
}

/* One of the longest keys below `top`, of about 500 components. */
static const char *deep_key(const char *top)
{
    static char key[KEY_BYTES_MAX + 1];
    size_t len = (size_t)sprintf(key, "%s", top);
    while (len + 16 < KEY_BYTES_MAX - 16)
        len += (size_t)sprintf(key + len, "/%015d", 0);
    return key;
}

static void a_long_last_key_keeps_its_right_and_fits_the_record(void **state)
{
    struct session *mount = env_mount(&site, "al", 0);
    const char *key = deep_key("rw");
    uint64_t file = put(key);
    struct bytes kept;
    (void)state;
    EXPECT(0, mount, UNLINK, KEY(key), .options = KV_OPT_HOLD);
    EXPECT(0, mount, WRITE, ID(file));
    assert_true(xattrs_get(inode_ext(tree_find(site.store.state.tree, file))->xattrs, bytes_of(XATTR_LAST_KEY), &kept));
    assert_true(kept.len * REFS_MAX < RECORD_BYTES_MAX / 4); /* one `del` may remove so many */
}

/* The values stand in for the directories and inherited ACLs that a request of a few megabytes can make. */
static void a_request_is_refused_before_its_record_is_too_long(void **state)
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

static void the_search_among_the_names_of_a_file_ends(void **state)
{
    uint64_t file = env_id(&site, "rw/f");
    char name[16];
    (void)state;
    EXPECT(0, al, MKDIR, KEY(deep_key("rw")), .options = KV_OPT_PARENTS);
    uint64_t dir = site.reply.attr.id;
    for (unsigned i = 0; i < 1000; i++) {
        sprintf(name, "%u", i);
        EXPECT(0, al, LINK, ID(file), .target = kv_ref_name(dir, bytes_of(name)));
        if (i == 10)
            EXPECT(0, al, EXPIRE, ID(file), .ttl_ms = 100000);
    }
    EXPECT(-EACCES, al, EXPIRE, ID(file), .ttl_ms = 100000);
    EXPECT(0, al, WRITE, ID(file));
}

/* Each lock on the deep file takes a thousand steps to judge. */
static void a_rename_that_takes_no_right_away_looks_at_no_lock(void **state)
{
    uint64_t file = put(deep_key("rw"));
    (void)state;
    clock_t begun = clock();
    for (uint64_t i = 0; i < 200; i++)
        EXPECT(0, al, LOCK, ID(file), .options = KV_OPT_KIND | KV_OPT_OFFSET | KV_OPT_LENGTH, .name = bytes_of("posix"),
               .offset = 2 * i, .length = 1);
    clock_t locking = clock() - begun;
    EXPECT(0, al, MKDIR, KEY("rw/a"));
    begun = clock();
    for (int i = 0; i < 20; i++)
        EXPECT(0, al, RENAME, KEY(i % 2 ? "rw/b" : "rw/a"), TO(i % 2 ? "rw/a" : "rw/b"));
    assert_true(clock() - begun <= locking);
    assert_int_equal(al->locker.count, 200);
    EXPECT(0, site.root, RENAME, KEY("rw"), TO("ro/d"));
    assert_int_equal(al->locker.count, 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_user_without_rights_may_only_what_clients_need),
        TEST(the_way_to_a_prefix_is_made_and_shows_nothing_else),
        TEST(a_directory_on_the_way_is_made_like_its_parent),
        TEST(a_name_that_is_evicted_meanwhile_gives_no_right),
        TEST(a_file_expires_only_if_all_its_names_may_be_removed),
        TEST(power_on_hosts_needs_admin),
        TEST(a_file_without_a_name_is_only_for_who_has_it_open),
        TEST(a_tmpfile_is_its_makers_until_it_has_a_name),
        TEST(another_users_session_is_not_resumed),
        TEST(a_mount_hears_of_visible_entries_only),
        TEST(a_rename_out_of_reach_counts_at_once),
        TEST(a_new_table_counts_at_once),
        TEST(a_watcher_sees_one_end_of_a_rename),
        TEST(locks_are_listed_to_the_admin_of_their_prefix),
        TEST(a_large_passage_is_listed_whole_and_in_order),
        TEST(a_key_that_renames_have_made_too_long_keeps_its_right),
        TEST(a_request_that_must_fail_evicts_nothing),
        TEST(a_long_last_key_keeps_its_right_and_fits_the_record),
        TEST(a_request_is_refused_before_its_record_is_too_long),
        TEST(the_search_among_the_names_of_a_file_ends),
        TEST(a_rename_that_takes_no_right_away_looks_at_no_lock),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

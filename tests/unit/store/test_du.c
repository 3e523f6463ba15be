/* Tests the operation `du`: its sums against the tree's accounting, its cursor, and what each user sees. */
#include "kvcore/tree/lrulfu.h"
#include "tests/support/authz_fixture.h"

static struct authz_env env;

#define EXPECT(error, session, name, ...)                                                                              \
    assert_int_equal(env_run(&env, session, (struct kv_request){.op = KV_OP_##name, __VA_ARGS__}), error)
#define RUN(name, key, ...) EXPECT(0, env.root, name, .inode = key_ref(key), __VA_ARGS__)

/* A walk in progress, and what it has reported so far. */
struct walk {
    struct session *session;
    const char *key;
    uint64_t depth;
    struct buf cursor, entries; /* `entries` has " KEY=KEYS" for each */
    uint64_t bytes, keys, dirs, pages;
};

static int setup(void **state)
{
    (void)state;
    env_open(&env);
    env_set_users(&env, "al read=way/in read=s:*\neye monitor");
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    env_close(&env);
    return 0;
}

static void fill(const char *format, int count)
{
    char key[64];
    for (int i = 0; i < count; i++) {
        snprintf(key, sizeof key, format, i);
        RUN(SET, key, .value = bytes_of("value"));
    }
}

/* Returns false after the last page. */
static bool next_page(struct walk *walk)
{
    EXPECT(0, walk->session ? walk->session : env.root, DU, .inode = key_ref(walk->key), .length = walk->depth,
           .options = walk->cursor.len ? KV_OPT_CURSOR : 0, .after = buf_bytes(&walk->cursor));
    const struct kv_field *row = env.reply.fields;
    for (; row->text.len; row += 4)
        buf_printf(&walk->entries, " %.*s=%d", (int)row->text.len, row->text.data, (int)row[2].number);
    walk->bytes = row[1].number;
    walk->keys = row[2].number;
    walk->dirs = row[3].number;
    walk->pages++;
    struct bytes cursor = kv_reply_text(&env.reply, "cursor");
    walk->cursor.len = 0;
    buf_append(&walk->cursor, cursor.data, cursor.len);
    return cursor.len;
}

/* Completes the walk, and compares its entries unless `entries` is NULL. */
static struct walk finish(struct walk walk, const char *entries)
{
    while (next_page(&walk))
        assert_true(walk.pages < 1000);
    buf_append(&walk.entries, "", 1);
    if (entries)
        assert_string_equal(walk.entries.data, entries);
    buf_close(&walk.entries);
    buf_close(&walk.cursor);
    return walk;
}

static uint64_t bytes_of_key(const char *key) { return finish((struct walk){.key = key}, "").bytes; }

static void expect_total_is_used_memory(void)
{
    uint64_t used = env.store.state.tree->mem.used;
    assert_in_range(bytes_of_key(""), used * 97 / 100, used * 103 / 100);
}

static void total_is_the_used_memory_for_each_kind_of_data(void **state)
{
    static char data[3 * CHUNK_BYTES];
    (void)state;
    RUN(SET, "a/large", .value = bytes_make(data, sizeof data));
    expect_total_is_used_memory();
    RUN(LINK, "a/large", .target = key_ref("link"));
    expect_total_is_used_memory();
    assert_in_range(bytes_of_key("link"), sizeof data / 2, sizeof data / 2 + 1000);
    RUN(SET, "copy", .value = bytes_of(""));
    RUN(COPY, "link", .target = key_ref("copy"), .length = sizeof data);
    expect_total_is_used_memory();
    RUN(SETRANGE, "sparse", .offset = 1ull << 40, .value = bytes_of("x"));
    assert_true(bytes_of_key("sparse") < 2 * CHUNK_BYTES);
    RUN(SETXATTR, "a", .name = bytes_of("user.x"), .value = bytes_make(data, 60000));
    expect_total_is_used_memory();
    fill("flat/%d", 5000);
    expect_total_is_used_memory();
    fill("dirs/%d/file", 3000);
    expect_total_is_used_memory();
}

static void file_with_many_chunks_takes_several_pages(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < 9000; i++)
        RUN(SETRANGE, "dir/file", .offset = i * CHUNK_BYTES, .value = bytes_of("x"));
    struct walk alone = finish((struct walk){.key = "dir/file"}, "");
    struct walk below = finish((struct walk){.key = "dir", .depth = 1}, " file=1");
    assert_true(alone.pages >= 3 && below.pages >= 3 && alone.keys == 1);
    assert_in_range(below.bytes, alone.bytes, alone.bytes + 1000);
    expect_total_is_used_memory();
}

static void stable_keys_count_once_while_others_change(void **state)
{
    struct walk walk = {.key = "top", .depth = 1};
    (void)state;
    fill("top/stable/deep/%d", 10000);
    do {
        char key[32];
        snprintf(key, sizeof key, "top/stable/deep/new%d", (int)walk.pages);
        EXPECT(0, env.root, MKDIR, .inode = key_ref(key));
    } while (next_page(&walk) && walk.pages < 2);
    assert_true(walk.cursor.len);
    walk = finish(walk, " stable/=10000");
    assert_int_equal(walk.keys, 10000);
}

static void walk_continues_after_its_directory_has_gone(void **state)
{
    struct walk walk = {.key = "top", .depth = 1};
    (void)state;
    fill("top/a/%d", 5000);
    fill("top/b/%d", 5000);
    assert_true(next_page(&walk));
    bool is_in_a = ((const char *)memrchr(walk.cursor.data, '/', walk.cursor.len))[-1] == 'a';
    uint64_t counted = walk.keys;
    RUN(RENAME, is_in_a ? "top/a" : "top/b", .target = key_ref("moved"));
    assert_int_equal(finish(walk, is_in_a ? " b/=5000" : " a/=5000").keys, counted + 5000);
}

static void user_without_monitor_counts_only_readable_keys(void **state)
{
    struct walk al = {.session = env_login(&env, "al"), .key = "", .depth = 1};
    struct walk eye = {.session = env_login(&env, "eye"), .key = "hidden"};
    (void)state;
    fill("way/in/%d", 5000);
    uint64_t bytes = finish(al, " way/=5000").bytes;
    assert_int_equal(bytes, bytes_of_key("way/in"));
    fill("way/other%d", 100);
    fill("hidden/%d", 5000);
    assert_in_range(finish(al, " way/=5000").bytes, bytes, bytes + 100);
    EXPECT(-EACCES, al.session, DU, .inode = key_ref("hidden"));
    EXPECT(-EACCES, al.session, DU, .inode = key_ref("missing"));
    assert_int_equal(finish(eye, "").keys, 5000);
    /* a cursor that points into a hidden directory */
    static const char cursor[] = "\0\0\0\0\0\0\0\0\0\0\0\0\7hidden/";
    EXPECT(0, al.session, DU, .length = 2, .options = KV_OPT_CURSOR, .after = bytes_make(cursor, sizeof cursor - 1));
    for (size_t i = 0; i < env.reply.count; i += 4)
        assert_true(env.reply.fields[i].text.len == 0 || env.reply.fields[i].text.data[0] == 'w');
}

static void damaged_cursor_is_rejected_or_harmless(void **state)
{
    struct walk walk = {.key = "", .depth = 2};
    (void)state;
    fill("a/b/%d", 4200);
    assert_true(next_page(&walk));
    struct kv_request request = {.op = KV_OP_DU, .length = 2, .options = KV_OPT_CURSOR};
    for (size_t i = 0; i < walk.cursor.len; i++) {
        request.after = bytes_make(walk.cursor.data, i);
        assert_int_equal(env_run(&env, env.root, request), -EINVAL);
        request.after = buf_bytes(&walk.cursor);
        walk.cursor.data[i] ^= (char)0x80;
        int rc = env_run(&env, env.root, request);
        assert_true(rc == 0 || rc == -EINVAL);
        walk.cursor.data[i] ^= (char)0x80;
    }
    EXPECT(-EINVAL, env.root, DU, .length = DU_DEPTH_MAX + 1);
    finish(walk, NULL);
}

static void counting_is_not_a_use(void **state)
{
    struct lrulfu *lrulfu = &env.store.evict.lrulfu;
    (void)state;
    env.store.evict.policy = EVICT_LRU;
    lrulfu_init(lrulfu, LRULFU_LRU);
    fill("dir/%d", 1);
    const struct inode *file = tree_find(env.store.state.tree, env_id(&env, "dir/0"));
    lrulfu->ticks += 10;
    unsigned idleness = lrulfu_idleness(lrulfu, file);
    bytes_of_key("dir");
    bytes_of_key("dir/0");
    assert_int_equal(lrulfu_idleness(lrulfu, file), idleness);
    EXPECT(0, env.root, GET, .inode = key_ref("dir/0"));
    assert_true(lrulfu_idleness(lrulfu, file) < idleness);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(total_is_the_used_memory_for_each_kind_of_data),
        TEST(file_with_many_chunks_takes_several_pages),
        TEST(stable_keys_count_once_while_others_change),
        TEST(walk_continues_after_its_directory_has_gone),
        TEST(user_without_monitor_counts_only_readable_keys),
        TEST(damaged_cursor_is_rejected_or_harmless),
        TEST(counting_is_not_a_use),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

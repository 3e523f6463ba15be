/* Tests the Redis commands on strings where they meet the rest of the store: the file system, the memory limit, the
 * disk and failing allocations. Their agreement with Redis is tested against redis-server, in tests/redis. */
#include "kvcore/store/exec/activity.h"
#include "tests/support/cache_fixture.h"
#include "tests/support/resp_request.h"

static struct resp_builder builder;

static const char *redis(const char *text)
{
    struct kv_request request = resp_build(&builder, text);
    cache_run(&request);
    return resp_reply_text(&builder, &cache.reply);
}

#define EXPECT(command, reply) assert_string_equal(redis(command), reply)
#define WRONGTYPE              "-WRONGTYPE Operation against a key holding the wrong kind of value"

static int setup(void **state)
{
    (void)state;
    cache_open(EVICT_NONE);
    return 0;
}

static int setup_lru(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    return 0;
}

static int teardown(void **state)
{
    resp_builder_close(&builder);
    return cache_close(state);
}

/* Returns `first`, followed by `format` for each number below `count`. */
static const char *repeated(const char *first, const char *format, unsigned count)
{
    static char text[1 << 20];
    char *at = stpcpy(text, first);
    for (unsigned i = 0; i < count; i++) {
        const char *mark = strchr(format, '?');
        at += sprintf(at, "%.*s%u%s", (int)(mark - format), format, i, mark + 1);
    }
    return text;
}

/* --- values and expiry --- */

static void a_key_is_the_file_of_its_path(void **state)
{
    (void)state;
    EXPECT("SET a/b hello", "+OK");
    DO(GET, key("a/b"));
    assert_true(bytes_equal(kv_reply_bytes(&cache.reply), bytes_of("hello")));
    DO(SET, key("n"), .value = bytes_of("5\n"));
    EXPECT("INCR n", ":6");
    DO(SET, key("n"), .value = bytes_of("5\n\n"));
    EXPECT("INCR n", "-ERR value is not an integer or out of range");
    EXPECT("SET n ", "+OK");
    EXPECT("INCR n", "-ERR value is not an integer or out of range");
}

static bool is_idle(const char *name)
{
    return lrulfu_idleness(&cache.store.evict.lrulfu, tree_lookup(cache.store.state.tree->root, bytes_of(name))) > 0;
}

static void inspecting_a_key_does_not_count_as_an_access(void **state)
{
    (void)state;
    static const char *const inspections[] = {"TYPE k",
                                              "EXISTS k",
                                              "TTL k",
                                              "PTTL k",
                                              "EXPIRETIME k",
                                              "PEXPIRETIME k",
                                              "OBJECT ENCODING k",
                                              "MEMORY USAGE k",
                                              "EXEC;GET other;TTL k"};
    static const char *const uses[] = {"GET k", "TOUCH k", "STRLEN k", "EXEC;TTL other;GET k"};
    const struct kv_ref ref = kv_ref_key(bytes_of("k"));
    fill(CAPACITY / 2);
    EXPECT("SET k v", "+OK");
    for (size_t use = 0; use < sizeof uses / sizeof *uses; use++) {
        for (uint64_t ticks = cache.store.evict.lrulfu.ticks; cache.store.evict.lrulfu.ticks == ticks;)
            fill(1);
        for (size_t i = 0; i < sizeof inspections / sizeof *inspections; i++)
            assert_int_not_equal(redis(inspections[i])[0], '-');
        DO(TTL, ref);
        DO(STAT, ref);
        assert_int_equal(RUN(LS, ref), -ENOTDIR);
        DO(EXISTS, ref, .inodes = &ref, .inode_count = 1);
        assert_true(is_idle("k"));
        redis(uses[use]);
        assert_false(is_idle("k"));
    }
}

static void a_read_writes_no_record(void **state)
{
    (void)state;
    EXPECT("SET k v", "+OK");
    uint64_t index = cache.store.state.index;
    EXPECT("EXEC;GET k;TTL k", "*2 $1 v :-1");
    EXPECT("SET k w NX", "$-1");
    EXPECT("PERSIST k", ":0");
    assert_int_equal(cache.store.state.index, index);
}

static void a_transaction_is_one_record_and_sees_its_own_writes(void **state)
{
    (void)state;
    uint64_t index = cache.store.state.index;
    EXPECT("EXEC;SET d/a 1;INCR d/a;MGET d/a d/b;SET d/b x;INCR d/b;DEL d/a d/b;MGET d/a d/b;APPEND d/b y;GET d/b",
           "*9 +OK :2 *2 $1 2 $-1 +OK -ERR value is not an integer or out of range :2 *2 $-1 $-1 :1 $1 y");
    assert_int_equal(cache.store.state.index, index + 1);
    EXPECT("EXEC", "*0");
}

/* The keys of one command are resolved together, and each of these writes moves or frees an inode. */
static void many_keys_may_repeat_and_nest(void **state)
{
    (void)state;
    EXPECT("MSET a 1 b 2 c/d 3 e 4", "+OK");
    EXPECT("MSET a #100 a #300 b/x 5 b 6 a 7 c/d 8", "+OK");
    EXPECT("EXEC;MGET a b b/x c/d;DEL c/d e;MGET a c/d e e", "*3 *4 $1 7 $1 6 $1 5 $1 8 :2 *4 $1 7 $-1 $-1 $-1");
    EXPECT(repeated("MSET", " k? v", 40), "+OK");
    EXPECT(repeated("MSET", " k? w", 38), "+OK");
    EXPECT("MGET k0 k17 k37 k38", "*4 $1 w $1 w $1 w $1 v");
}

static void a_long_value_is_sent_from_the_tree(void **state)
{
    (void)state;
    EXPECT("SETRANGE k 200000 end", ":200003");
    redis("GET k");
    assert_true(cache.reply.count > 2);
    assert_int_equal(cache.reply.bytes, strlen("$200003\r\n\r\n") + 200003);
    assert_string_equal(builder.reply.data + strlen("$200003 ") + 200000, "end");
    redis("GETDEL k");
    assert_int_equal(cache.reply.count, 1);
    assert_string_equal(builder.reply.data + strlen("$200003 ") + 200000, "end");
}

static void a_value_that_fits_no_reply_is_an_error_and_stays(void **state)
{
    (void)state;
    EXPECT("SETRANGE k 536870911 x", ":536870912"); /* a hole takes no memory */
    EXPECT("APPEND k x", "-ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    static const char *const commands[] = {"GET k", "GETDEL k", "GETSET k v", "MGET other k"};
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++)
        assert_non_null(strstr(redis(commands[i]), "-ERR a value of 536870912 bytes does not fit"));
    EXPECT("GETRANGE k -1 -1", "$1 x");
}

static void expiry_times_follow_the_clock(void **state)
{
    (void)state; /* the Unix time is 1000001000 ms */
    EXPECT("SET k v PXAT 1000003500", "+OK");
    EXPECT("EXEC;PTTL k;TTL k;PEXPIRETIME k", "*3 :2500 :3 :1000003500");
    cache.now_ms += 2499;
    EXPECT("SET k w KEEPTTL GET", "$1 v");
    cache.now_ms += 1;
    EXPECT("GET k", "$-1");
    EXPECT("SET k v KEEPTTL NX", "+OK");
    EXPECT("TTL k", ":-1");
    EXPECT("EXPIRE k 99999999999999", ":1");
    EXPECT("EXPIRETIME k", ":8835955200");
    EXPECT("SET k v EXAT 1", "+OK");
    assert_false(exists(key("k")));
}

static void directories_give_keys_their_time_to_live(void **state)
{
    (void)state;
    DO(MKDIR, key("d"));
    assert_int_equal(SETTING(key("d"), XATTR_DEFAULT_TTL, "100"), 0);
    EXPECT("EXEC;SET d/a v;INCR d/b;APPEND d/c v;SET d/d v EX 500;TTL d/a;TTL d/b;TTL d/c;TTL d/d",
           "*8 +OK :1 :1 +OK :100 :100 :100 :500");
    cache.now_ms += 10000;
    EXPECT("EXEC;SET d/a w;INCR d/b;TTL d/a;TTL d/b;PERSIST d/c;TTL d/c", "*6 +OK :2 :100 :90 :1 :-1");
    DO(EXPIRE, key("d"), .ttl_ms = 20000);
    EXPECT("EXEC;TTL d/c;PERSIST d/c;EXPIRE d/c 5 NX;TTL d/c", "*4 :20 :0 :1 :5");
}

/* --- other kinds of inodes --- */

static void only_a_regular_file_is_a_key(void **state)
{
    (void)state;
    DO(MKDIR, key("dir"));
    DO(MKNOD, key("fifo"), .options = KV_OPT_MODE, .mode = S_IFIFO | 0600);
    EXPECT("EXEC;EXISTS dir fifo;MGET dir fifo;TYPE fifo;DEL dir fifo;EXPIRE dir 1;TTL dir",
           "*6 :0 *2 $-1 $-1 +none :0 :0 :-2");
    EXPECT("SET fifo v", WRONGTYPE);
    EXPECT("MSET a 1 fifo v", WRONGTYPE);
    assert_true(exists(key("dir")) && exists(key("fifo")) && !exists(key("a")));
}

static void a_symlink_is_followed_but_removed_itself(void **state)
{
    (void)state;
    DO(SYMLINK, key("link"), .value = bytes_of("file"));
    DO(SYMLINK, key("loop"), .value = bytes_of("loop"));
    EXPECT("EXISTS link", ":0");
    EXPECT("SET link v", "+OK");
    EXPECT("MGET file link", "*2 $1 v $1 v");
    assert_memory_equal(redis("GET loop"), "-ERR ", 5);
    EXPECT("DEL loop link", ":1");
    EXPECT("MGET file link", "*2 $1 v $-1");
}

static void hard_links_share_a_value_but_are_removed_singly(void **state)
{
    (void)state;
    EXPECT("SET a 1", "+OK");
    DO(LINK, key("a"), .target = key("b"));
    DO(LINK, key("a"), .target = key("c"));
    EXPECT("EXEC;INCR b;DEL a;EXPIRE b 0;MGET a b c", "*4 :2 :1 :1 *3 $-1 $-1 $1 2");
}

static void a_configured_directory_outlives_its_keys(void **state)
{
    (void)state;
    EXPECT("MSET mode/k v owner/k v xattr/k v times/k v", "+OK");
    DO(SETATTR, key("mode"), .options = KV_OPT_MODE, .mode = 0700);
    DO(SETATTR, key("owner"), .options = KV_OPT_UID, .uid = 7);
    DO(SETXATTR, key("xattr"), .name = bytes_of("user.note"), .value = bytes_of("mine"));
    DO(SETATTR, key("times"), .options = KV_OPT_MTIME_NOW);
    EXPECT("DEL mode/k owner/k xattr/k times/k", ":4");
    assert_true(exists(key("mode")) && exists(key("owner")) && exists(key("xattr")));
    assert_false(exists(key("times")));
}

static void a_file_with_the_name_of_a_database_is_left_alone(void **state)
{
    (void)state;
    DO(SET, key("@db1"), .value = bytes_of("mine"));
    DO(SYMLINK, key("@db2"), .value = bytes_of("d"));
    EXPECT("SET d/k v", "+OK");
    EXPECT("MOVE d/k 1", WRONGTYPE);
    assert_non_null(strstr(redis("EXEC;SELECT 1;FLUSHDB"), "-ERR @db1 is not a directory"));
    assert_non_null(strstr(redis("EXEC;SELECT 2;FLUSHDB"), "-ERR @db2 is not a directory"));
    DO(GET, key("@db1"));
}

static void the_slow_commands_of_a_transaction_are_limited(void **state)
{
    (void)state;
    static const char *const commands[] = {";COPY sparse c?", ";INCRBYFLOAT huge ?", ";LCS a a LEN MINMATCHLEN ?"};
    EXPECT("EXEC;SETRANGE sparse 500000000 x;SET huge 1e4000;SET a #1000", "*3 :500000001 +OK +OK");
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        assert_null(strchr(redis(repeated("EXEC", commands[i], 2)), '-'));
        assert_non_null(strstr(redis(repeated("EXEC", commands[i], 30)), "send this command outside MULTI"));
    }
}

/* --- a full store --- */

static void fill_up(void)
{
    for (size_t len = VALUE; len; len /= 2)
        while (RUN(SET, key("fill/%u", cache.filled), .value = ZEROS(len)) == 0)
            cache.filled++;
}

static void a_full_store_does_nothing_by_halves(void **state)
{
    (void)state;
    EXPECT("SET n 1", "+OK");
    fill_up();
    uint64_t index = cache.store.state.index;
    EXPECT("SET new #5000", "ENOSPC");
    EXPECT("APPEND n #5000", "ENOSPC");
    EXPECT("SETRANGE new 5000 x", "ENOSPC");
    EXPECT("MSET n 2 new #5000", "ENOSPC");
    EXPECT("EXEC;INCR n;DEL fill/0;SET new #5000", "ENOSPC");
    assert_int_equal(cache.store.state.index, index);
    EXPECT("EXEC;GET n;EXPIRE n 100;DEL fill/0 fill/1", "*3 $1 1 :1 :2");
    EXPECT("DEL fill/2 fill/3", ":2");
    EXPECT("MSET n 2 new #5000", "+OK");
}

static void the_renames_of_a_transaction_are_admitted(void **state)
{
    (void)state;
    EXPECT("MSET a #3000 b 2 x/x/x/x/x/x/x/x/x/x/x/x/x/x/x/x/k 3", "+OK");
    fill_up();
    uint64_t index = cache.store.state.index;
    EXPECT("EXEC;RENAME b y/y/y/y/y/y/y/y/y/y/y/y/y/y/y/y/k", "ENOSPC");
    EXPECT("EXEC;MOVE x/x/x/x/x/x/x/x/x/x/x/x/x/x/x/x/k 1", "ENOSPC");
    EXPECT("EXEC;RENAME a old;SET a #3000", "ENOSPC");
    assert_int_equal(cache.store.state.index, index);
    EXPECT("EXEC;RENAME a old;RENAME b old", "*2 +OK +OK");
}

static void a_cache_evicts_for_a_whole_transaction(void **state)
{
    (void)state;
    fill(2 * CAPACITY);
    EXPECT("SET old v", "+OK");
    uint64_t hits = cache.store.stats.hits;
    const char *reply =
        redis(repeated("EXEC;GET old;APPEND a #90000;SETRANGE b 70000 #90000", ";SETEX t/? 9 #2000", 100));
    assert_memory_equal(reply, "*103 $1 v :90000 :160000 +OK", 28);
    assert_null(strchr(reply, '-'));
    assert_int_equal(cache.store.stats.hits, hits + 1);
    assert_true(store_used(&cache.store) <= LIMIT);
    EXPECT(repeated("MSET", " some/new/parents/? #2000", 100), "+OK");
    assert_true(store_used(&cache.store) <= LIMIT);
    assert_in_range(count_filled(), CAPACITY - 350, CAPACITY - 150);
    assert_null(strchr(redis(repeated("EXEC", ";SET small/? v EX 9", 2000)), '-'));
    assert_in_range(store_used(&cache.store), 0, LIMIT + 16384); /* the growth of indexes is an estimate */
    EXPECT(repeated("MSET", " huge/? #100000", 30), "ENOSPC");
    assert_false(exists(key("huge")));
}

static int admit_only_deletes(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply)
{
    (void)storage, (void)reply;
    return need->shrinks ? 0 : -EDQUOT;
}

static void a_full_disk_allows_reads_and_deletes(void **state)
{
    (void)state;
    struct store_storage disk = {.admit = admit_only_deletes};
    EXPECT("MSET a 1 b 2 c 3", "+OK");
    cache.store.storage = &disk;
    EXPECT("SET a 2", "EDQUOT");
    EXPECT("EXEC;DEL a;INCR b", "EDQUOT");
    EXPECT("RENAME a d/a", "EDQUOT");
    EXPECT("GETDEL a", "$1 1");
    EXPECT("EXEC;GET b;DEL b;EXPIRE c 5", "*3 $1 2 :1 :1");
    cache.store.storage = NULL;
}

static int admit_small_values(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply)
{
    (void)storage, (void)reply;
    return need->data_bytes < 900000 ? 0 : -EDQUOT;
}

static void a_copy_needs_disk_space_for_its_value(void **state)
{
    (void)state;
    struct store_storage disk = {.admit = admit_small_values};
    cache.store.options.allows_scripts = true;
    EXPECT("MSET large #1000000 small 1", "+OK");
    cache.store.storage = &disk;

    EXPECT("COPY small a", ":1");
    EXPECT("COPY large b", "EDQUOT");
    EXPECT("EXEC;COPY large b", "EDQUOT");
    EXPECT("EVAL return\tredis.call('copy','large','b') 0", "-ERR This Redis command is not allowed from script: copy");
    EXPECT("EXISTS b", ":0");
    cache.store.storage = NULL;
}

/* Fails each allocation of the tree in turn. A key may be left out, but is never created incompletely. */
static void a_failed_allocation_leaves_no_incomplete_key(void **state)
{
    static const struct {
        const char *command, *check, *done, *undone;
    } cases[] = {
        {"SET a/b/k v EX 5", "TTL a/b/k", ":5", ":-2"},
        {"SETRANGE a/k 70000 #70000", "EXEC;EXISTS a/k;STRLEN a/k", "*2 :1 :140000", "*2 :0 :0"},
        {"APPEND old #300", "STRLEN old", ":301", ":1"},
        {"GETSET old #300", "STRLEN old", ":300", ":1"},
        {"GETEX old EX 5", "TTL old", ":5", ":-1"},
        {"EXEC;DEL old;SETEX a/k 5 #300;GET old", "EXEC;TTL a/k;EXISTS old", "*2 :5 :0", "*2 :-2 :0"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        int64_t failing = 0;
        for (bool has_failed = true; has_failed;) {
            EXPECT("SET old 1", "+OK");
            cache.store.state.tree->mem.fail_after = ++failing;
            has_failed = strstr(redis(cases[i].command), "-OOM");
            cache.store.state.tree->mem.fail_after = 0;
            EXPECT(cases[i].check, has_failed ? cases[i].undone : cases[i].done);
            cache_close(state);
            cache_open(EVICT_NONE);
        }
        assert_true(failing > 1);
    }
}

/* --- the request itself --- */

static void malformed_requests_change_nothing(void **state)
{
    (void)state;
    const struct kv_ref by_id = kv_ref_id(ROOT_ID);
    for (int flaw = 0; flaw < 9; flaw++) {
        struct kv_request request = resp_build(&builder, flaw % 2 ? "EXEC;SET a 1;SET b 2" : "SET a 1");
        switch (flaw) {
        case 0:
            request.op = KV_OP_RESP_READ;
            break;
        case 1:
            request.value.len--;
            break;
        case 2:
        case 3:
            request.inode_count--;
            break;
        case 4:
            request.inodes = &by_id;
            break;
        case 5:
            request.resp_flags = 0;
            break;
        case 6:
            request.database = RESP_DATABASES;
            break;
        case 7:
            request.name = bytes_of("short token");
            break;
        default:
            request.value = bytes_of("*1\r\n$4\r\nPING\r\n");
        }
        assert_int_equal(cache_run(&request), -EINVAL);
        assert_int_equal(cache.store.state.index, 0);
    }
}

static void commands_count_as_the_operations_of_their_meaning(void **state)
{
    (void)state;
    const struct store_stats *stats = &cache.store.stats;
    EXPECT("SETEX k 5 v", "+OK");
    assert_string_equal(cache.store.activity.redis_label.command, "setex");
    EXPECT("MGET k missing k", "*3 $1 v $-1 $1 v");
    redis("INCR k");
    EXPECT("EXEC;GET k;DEL missing", "*2 $1 v :0");
    assert_string_equal(cache.store.activity.redis_label.command, "exec");
    assert_true(stats->op_counts[KV_OP_SET] == 1 && stats->op_counts[KV_OP_MGET] == 1);
    assert_true(stats->op_counts[KV_OP_RESP] == 1 && stats->op_counts[KV_OP_RESP_READ] == 0);
    assert_int_equal(cache.store.activity.ops.errors[KV_OP_INCR], 1);
    assert_true(stats->hits == 3 && stats->misses == 1);
}

/* --- below user.kv.set=replace --- */

static void a_failed_copy_leaves_the_old_value(void **state)
{
    (void)state;
    struct mem *mem = &cache.store.state.tree->mem;
    EXPECT("MSET source #3000 conf/web old", "+OK");
    assert_int_equal(SETTING(key("conf"), XATTR_SET, "replace"), 0);
    bool is_copied = false;
    for (int nth = 1; !is_copied && nth < 100; nth++) {
        EXPECT("GET conf/web", "$3 old");
        mem->fail_after = nth;
        is_copied = strcmp(redis("COPY source conf/web REPLACE"), ":1") == 0;
        mem->fail_after = 0;
        assert_false(exists(key("conf/@moving-0")));
    }
    EXPECT("STRLEN conf/web", ":3000");
}

static void the_xattrs_of_a_renamed_key_are_admitted(void **state)
{
    (void)state;
    EXPECT("MSET a old conf/other 1", "+OK");
    DO(SETXATTR, key("a"), .name = bytes_of("user.large"), .value = ZEROS(XATTR_VALUE_BYTES_MAX));
    assert_int_equal(SETTING(key("conf"), XATTR_SET, "replace"), 0);
    EXPECT(repeated("EXEC;RENAME a conf/b", ";SET conf/b ?", 300), "E2BIG");
    EXPECT(repeated("EXEC;RENAME a conf/b", ";COPY k? conf/b REPLACE", 100), "ENOSPC");
    EXPECT("MGET a conf/b", "*2 $3 old $-1");
    EXPECT("EXEC;RENAME a conf/b;SET conf/b new", "*2 +OK +OK");
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(inspecting_a_key_does_not_count_as_an_access, setup_lru, teardown),
        TEST(a_key_is_the_file_of_its_path),
        TEST(a_read_writes_no_record),
        TEST(a_transaction_is_one_record_and_sees_its_own_writes),
        TEST(many_keys_may_repeat_and_nest),
        TEST(a_long_value_is_sent_from_the_tree),
        TEST(a_value_that_fits_no_reply_is_an_error_and_stays),
        TEST(expiry_times_follow_the_clock),
        TEST(directories_give_keys_their_time_to_live),
        TEST(only_a_regular_file_is_a_key),
        TEST(a_symlink_is_followed_but_removed_itself),
        TEST(hard_links_share_a_value_but_are_removed_singly),
        TEST(a_configured_directory_outlives_its_keys),
        TEST(a_file_with_the_name_of_a_database_is_left_alone),
        TEST(the_slow_commands_of_a_transaction_are_limited),
        TEST(a_full_store_does_nothing_by_halves),
        TEST(the_renames_of_a_transaction_are_admitted),
        cmocka_unit_test_setup_teardown(a_cache_evicts_for_a_whole_transaction, setup_lru, teardown),
        TEST(a_full_disk_allows_reads_and_deletes),
        TEST(a_copy_needs_disk_space_for_its_value),
        TEST(a_failed_allocation_leaves_no_incomplete_key),
        TEST(malformed_requests_change_nothing),
        TEST(commands_count_as_the_operations_of_their_meaning),
        TEST(a_failed_copy_leaves_the_old_value),
        TEST(the_xattrs_of_a_renamed_key_are_admitted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

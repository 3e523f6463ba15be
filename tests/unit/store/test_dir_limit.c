/* Tests user.kv.limit on one store. */
#include "tests/support/authz_fixture.h"
#include "tests/support/limit_fixture.h"
#include "tests/support/rng.h"

static void usage_counts_names_data_and_xattrs(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    DO(SET, key("a/dir/file"), .value = ZEROS(5000));
    DO(LINK, key("a/dir/file"), .target = key("a/link"));
    assert_int_equal(SETTING(key("a/link"), "user.x", "1234"), 0);
    DO(APPEND, key("a/link"), .value = ZEROS(100));
    DO(GETXATTR, key("a"), .name = bytes_of(XATTR_USAGE));
    assert_true(bytes_equal(kv_reply_bytes(&cache.reply), bytes_of("10508"))); /* 96 + 2 * (96 + 5100 + 10) */
    DO(SETATTR, key("a/link"), .options = KV_OPT_SIZE, .size = 1 << 30);
    assert_in_range(usage("a"), 10508, 20000);
}

static void exceeded_limit_accepts_writes_that_add_nothing(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    put_files("a", 0, FITS);
    DO(MKDIR, key("out"));
    struct kv_ref old = key_ref("a/0"), new = key_ref("a/new");
    set_limit("a", "1000");
    DO(SET, old, .value = ZEROS(SIZE));
    DO(RENAME, old, .target = new);
    assert_string_equal(redis("RENAME a/new a/0"), "+OK");
    DO(FALLOCATE, old, .length = 100, .options = KV_OPT_HOLE);
    DO(SETATTR, old, .options = KV_OPT_SIZE, .size = 1);
    DO(UNLINK, old);
    DO(RENAME, key("a/1"), .target = key("out/1"));
    assert_string_equal(redis("DEL a/2"), ":1");
    DO(REMOVEXATTR, key("a"), .name = bytes_of(XATTR_LIMIT));
    DO(SET, new);
}

static void rename_gets_credit_for_the_file_that_it_replaces(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    put_files("a", 0, FITS);
    put_files("out", 0, 4);
    DO(RENAME, key("out/0"), .target = key("a/0"));
    DO(RENAME, key("a/1"), .target = key("out/1"), .options = KV_OPT_EXCHANGE);
    assert_string_equal(redis("RENAME out/2 a/2"), "+OK");
    DO(APPEND, key("out/3"), .value = ZEROS(1));
    assert_int_equal(RUN(RENAME, key("out/3"), .target = key("a/3")), -EDQUOT);
    assert_int_equal(usage("a"), MAX);
}

static void each_limit_is_logged_once_a_minute(void **state)
{
    (void)state;
    char *warning = cache.store.eviction.warnings[WARNING_LIMIT];
    open_limited(EVICT_NONE);
    set_limit("b", "1");
    const char *const steps[][2] = {{"a/x", "'a'"}, {"a/x", NULL}, {"b/x", "'b'"}, {"a/x", "'a'"}};
    for (size_t i = 0; i < 4; i++, warning[0] = '\0') {
        advance_ms(25000);
        assert_int_equal(RUN(SET, key("%s", steps[i][0]), .value = ZEROS(MAX)), -EDQUOT);
        assert_true(steps[i][1] ? strstr(warning, steps[i][1]) != NULL : !warning[0]);
    }
}

static void writes_evict_only_inside_their_limits(void **state)
{
    for (enum evict_policy policy = EVICT_LRU; policy <= EVICT_LFU; policy++, close_limited(state)) {
        open_limited(policy);
        set_limit("a/inner", "50000");
        put_files("out", 0, 100);
        put_files("a/side", 0, 100);
        DO(LINK, key("out/0"), .target = key("a/inner/link"));
        put_files("a/inner", 0, 1000);
        assert_in_range(usage("a/inner"), 48000, 50000);
        assert_int_equal(count_files("a/side", 0, 100), 100);
        assert_false(exists(key("a/inner/link")));
        put_files("a/side", 100, 2000);
        assert_in_range(usage("a"), MAX - 2 * CHARGE, MAX);
        assert_true(usage("a/inner") < 25000);
        assert_int_equal(count_files("out", 0, 100), 100);
        assert_int_equal(limit_at("a")->evicted + limit_at("a/inner")->evicted, cache.store.stats.evicted);
    }
}

static void mset_makes_room_in_many_limits(void **state)
{
    (void)state;
    struct kv_ref keys[8];
    struct bytes values[8];
    char dir[] = "a/0";
    open_limited(EVICT_LRU);
    for (dir[2] = '0'; dir[2] < '8'; dir[2]++) {
        set_limit(dir, "10000");
        put_files(dir, 0, 10);
    }
    for (unsigned i = 0; i < 8; i++) {
        keys[i] = key("a/%u/new", i);
        values[i] = ZEROS(3000);
    }
    assert_int_equal(
        cache_run(&(struct kv_request){.op = KV_OP_MSET, .inodes = keys, .values = values, .inode_count = 8}), 0);
    for (dir[2] = '0'; dir[2] < '8'; dir[2]++)
        assert_int_equal(usage(dir), 6 * CHARGE + 3096);
}

static void hit_ratio_is_close_to_exact_lru(void **state)
{
    (void)state;
    enum { KEYS = 20000, KEPT = 2000, REQUESTS = 60000 };
    static unsigned next[KEYS + 1], previous[KEYS + 1]; /* a circular list, whose head is KEYS */
    static bool is_kept[KEYS];
    struct rng rng = rng_start("dir_limit");
    unsigned hits = 0, exact_hits = 0, kept = 0;
    open_limited(EVICT_LRU);
    set_limit("a", "2000000");
    for (unsigned i = 0; i < 50000; i++)
        DO(SET, key("out/%u", i));
    next[KEYS] = previous[KEYS] = KEYS;
    for (unsigned i = 0; i < REQUESTS; i++) {
        double x = (double)rng_below(&rng, 1 << 30) / (1 << 30);
        unsigned k = (unsigned)(x * x * x * x * KEYS);
        if (RUN(GET, key("a/%u", k)) == 0)
            hits++;
        else
            put_files("a", k, k + 1);
        exact_hits += is_kept[k];
        if (is_kept[k] || kept == KEPT) {
            unsigned out = is_kept[k] ? k : previous[KEYS];
            next[previous[out]] = next[out];
            previous[next[out]] = previous[out];
            is_kept[out] = false;
        } else {
            kept++;
        }
        next[k] = next[KEYS];
        previous[k] = KEYS;
        previous[next[KEYS]] = k;
        next[KEYS] = k;
        is_kept[k] = true;
    }
    print_message("%u hits, and %u with exact LRU\n", hits, exact_hits);
    assert_true(hits + REQUESTS / 50 >= exact_hits);
    assert_int_equal(count_files("out", 0, 50000), 50000);
}

static void growing_file_displaces_less_than_half(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    put_files("a", 0, FITS);
    while (RUN(APPEND, key("a/large"), .value = ZEROS(4000)) == 0)
        continue;
    assert_int_equal(cache.reply.error, -EDQUOT);
    assert_in_range(count_files("a", 0, FITS), FITS / 2, FITS * 6 / 10);
}

static void write_that_cannot_fit_evicts_nothing(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    put_files("a/kept", 0, FITS / 2);
    assert_int_equal(SETTING(key("a/kept"), XATTR_EVICT, "never"), 0);
    put_files("a", 0, FITS / 2 - 1);
    DO(SET, key("out"), .value = ZEROS(MAX / 4));
    assert_int_equal(RUN(SET, key("a/large"), .value = ZEROS(MAX * 6 / 10)), -EDQUOT);
    assert_int_equal(RUN(RENAME, key("out"), .target = key("a/0"), .options = KV_OPT_NOREPLACE), -EEXIST);
    assert_int_equal(cache.store.stats.evicted, 0);
    uint64_t available;
    assert_ptr_equal(eviction_tightest_limit(&cache.store, inode_at("a/0"), &available), limit_at("a"));
    assert_in_range(available, MAX / 2 - CHARGE, MAX / 2);
    DO(LOCK, key("a/0"));
    DO(SET, key("a/large"), .value = ZEROS(MAX * 4 / 10));
    put_files("a", FITS, 3 * FITS);
    assert_int_equal(count_files("a/kept", 0, FITS / 2), FITS / 2);
    assert_true(exists(key("a/0")));
}

static void packages_stay_whole_beside_hot_files(void **state)
{
    for (enum evict_policy policy = EVICT_LRU; policy <= EVICT_LFU; policy++, close_limited(state)) {
        open_limited(policy);
        for (unsigned n = 0; n < 60; n++) {
            DO(MKDIR, key("a/tmp"));
            put_files("a/tmp", 0, 20);
            DO(RENAME, key("a/tmp"), .target = key("a/p%u", n));
            for (unsigned i = 0; i <= n; i++) {
                char dir[16];
                snprintf(dir, sizeof dir, "a/p%u", i);
                assert_int_equal(count_files(dir, 0, 20), exists(key("%s", dir)) ? 20 : 0);
            }
            for (unsigned i = 0; i < 100; i++) /* under LFU, unpacking a package already counts as 20 uses */
                DO(GET, key("a/p0/3"));
            DO(GET, key("a/p%u/0", n));
        }
    }
}

static void memory_of_a_limit_counts_towards_maxmemory(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    DO(MKDIR, key("b"));
    cache.store.options.memory_bytes_max = store_used(&cache.store) + sizeof(struct dir_limit) / 2;
    assert_int_equal(SETTING(key("b"), XATTR_LIMIT, "1mb"), -ENOSPC);
    assert_int_equal(SETTING(key("a"), XATTR_LIMIT, "1mb"), 0);
}

static void lfu_evicts_the_newest_files_of_a_limit_last(void **state)
{
    (void)state;
    open_limited(EVICT_LFU);
    put_files("a", 0, FITS);
    for (unsigned i = 0; i < FITS; i++)
        DO(GET, key("a/%u", i));
    put_files("a", FITS, FITS + FITS / 8);
    assert_int_equal(count_files("a", FITS, FITS + FITS / 8), FITS / 8);
}

static void symlinks_and_emptied_directories_cannot_fill_a_limit(void **state)
{
    open_limited(EVICT_LRU);
    for (unsigned i = 0; i < 5000; i++)
        DO(SYMLINK, key("a/%u", i), .value = bytes_of("target"));
    put_files("a/files", 0, 5 * FITS);
    assert_true(usage("a/files") > MAX * 6 / 10);
    close_limited(state);
    open_limited(EVICT_NONE);
    for (unsigned i = 0; i < 5000; i++, advance_ms(1))
        DO(SET, key("a/%u/session", i), .options = KV_OPT_TTL, .ttl_ms = 10);
}

static void volatile_ttl_evicts_only_expiring_files(void **state)
{
    (void)state;
    open_limited(EVICT_TTL);
    put_files("a", 0, FITS / 2);
    for (unsigned i = 0; i < 2 * FITS; i++)
        DO(SET, key("a/t%u", i), .value = ZEROS(SIZE), .options = KV_OPT_TTL, .ttl_ms = 100000);
    put_files("a", FITS / 2, FITS);
    assert_int_equal(RUN(SET, key("a/more")), -EDQUOT);
    assert_int_equal(count_files("a", 0, FITS), FITS);
}

static void lowered_limit_accepts_writes_and_shrinks_in_steps(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    set_limit("a", "10mb");
    put_files("a", 0, 5000);
    set_limit("a", "200000");
    put_files("a", 5000, 5001);
    assert_in_range(cache.store.stats.evicted, 1, 100);
    for (uint64_t before = cache.store.stats.evicted; eviction_shrink_limits(&cache.store) == -EINPROGRESS;
         before = cache.store.stats.evicted)
        assert_true(cache.store.stats.evicted - before <= 256);
    assert_int_equal(usage("a"), MAX);
}

static void large_write_yields_and_keeps_the_room_that_it_has_made(void **state)
{
    (void)state;
    struct session other;
    open_limited(EVICT_LRU);
    set_limit("a", "1mb");
    for (unsigned i = 0; i < 11000; i++)
        DO(SET, key("a/%u", i));
    store_session_begin(&cache.store, &other);
    other.may_yield = true;
    const struct kv_request large = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("a/large")), .value = ZEROS(500000)};
    unsigned yields = 0;
    while (store_execute(&cache.store, &other, &large, &cache.reply).yields) {
        assert_true(++yields < 30);
        for (unsigned i = 0; i < 600; i++)
            DO(SET, key("a/%u.%u", yields, i));
    }
    assert_int_equal(cache.reply.error, 0);
    assert_true(yields > 3 && usage("a") <= 1 << 20);
    store_session_end(&cache.store, &other);
}

static const char *run_script(const char *count)
{
    static char text[200];
    snprintf(text, sizeof text,
             "EVAL for\ti=1,%s\tdo\tredis.call('set','a/s'..redis.call('incr','n'),ARGV[1])end 0 #904", count);
    cache.store.options.allows_scripts = true;
    return redis(text);
}

static void scripts_exceed_a_limit_only_briefly(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    put_files("a", 0, FITS);
    for (unsigned i = 0; i < 50; i++) {
        assert_string_equal(run_script("10"), "$-1");
        assert_true(usage("a") <= MAX + 10 * CHARGE);
    }
    assert_non_null(strstr(run_script("100"), "OOM command not allowed"));
    assert_true(usage("a") <= MAX + MAX / 8 + 2 * CHARGE);
}

static void scripts_repay_every_limit_that_they_exceed(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    set_limit("b", "200000");
    cache.store.options.allows_scripts = true;
    for (unsigned i = 0; i < 2 * FITS; i++)
        assert_string_equal(redis("EVAL local\tn=redis.call('incr','n')redis.call('set','a/'..n,ARGV[1])"
                                  "redis.call('set','b/'..n,ARGV[1]) 0 #904"),
                            "$-1");
}

static void transaction_is_charged_only_what_grows(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    DO(SET, key("a/k"), .value = ZEROS(MAX - 1000));
    DO(SET, key("tiny"));
    assert_string_equal(redis("EXEC;SETRANGE a/k 100000 x;SET big #500000;RENAME tiny a/x"), "*3 :199000 +OK +OK");
}

static void expired_directory_has_no_limit(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    put_files("a", 0, FITS);
    set_limit("a", "3000");
    uint64_t id = inode_at("a/0")->id;
    DO(EXPIRE, key("a"), .ttl_ms = 0);
    while (eviction_shrink_limits(&cache.store) == -EINPROGRESS)
        continue;
    DO(WRITE, kv_ref_id(id), .offset = SIZE, .value = ZEROS(10));
    assert_int_equal(cache.store.stats.evicted, 0);
}

static void invalid_limits_are_rejected(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    put_files("a", 0, 1);
    assert_int_equal(SETTING(key("a"), XATTR_LIMIT, "0"), -EINVAL);
    assert_int_equal(SETTING(key("a"), XATTR_LIMIT, "much"), -EINVAL);
    assert_int_equal(SETTING(key("a/0"), XATTR_LIMIT, "1mb"), -ENOTDIR);
    assert_int_equal(SETTING(kv_ref_id(ROOT_ID), XATTR_LIMIT, "1mb"), -EINVAL);
    assert_int_equal(SETTING(key("a"), XATTR_USAGE, "1"), -EPERM);
    assert_int_equal(limit_at("a")->max_bytes, MAX);
    DO(MKDIR, key("a/unit"));
    assert_int_equal(SETTING(key("a"), XATTR_EVICT, "unit"), 0);
    assert_int_equal(SETTING(key("a/unit"), XATTR_LIMIT, "1mb"), -EINVAL);
}

static void flush_keeps_limits(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    set_limit("b/c", "1mb");
    put_files("b/c", 0, 3);
    cache.store.options.allows_flush = true;
    assert_string_equal(redis("FLUSHALL"), "+OK");
    assert_true(exists(key("b/c")) && limit_at("b/c") && usage("b/c") == 0);
}

static void only_an_administrator_changes_a_limit(void **state)
{
    (void)state;
    static struct authz_env env;
    struct kv_ref dir = key_ref("a/b/c"), above = key_ref("a/b"), other = key_ref("a/other");
    const struct kv_request requests[] = {
        {.op = KV_OP_SETXATTR, .inode = dir, .name = bytes_of(XATTR_LIMIT), .value = bytes_of("1mb")},
        {.op = KV_OP_SETXATTR, .inode = other, .name = bytes_of(XATTR_LIMIT), .value = bytes_of("1mb")},
        {.op = KV_OP_REMOVEXATTR, .inode = dir, .name = bytes_of(XATTR_LIMIT)},
        {.op = KV_OP_RMDIR, .inode = dir},
        {.op = KV_OP_RENAME, .inode = other, .target = dir},
        {.op = KV_OP_RENAME, .inode = above, .target = key_ref("a/new")},
        {.op = KV_OP_EXPIRE, .inode = above},
    };
    env_open(&env);
    env_set_users(&env, "ann write=/a");
    struct session *ann = env_login(&env, "ann");
    assert_int_equal(
        env_run(&env, ann, (struct kv_request){.op = KV_OP_MKDIR, .inode = dir, .options = KV_OPT_PARENTS}), 0);
    assert_int_equal(env_run(&env, ann, (struct kv_request){.op = KV_OP_MKDIR, .inode = other}), 0);
    assert_int_equal(env_run(&env, env.root, requests[0]), 0);
    for (size_t i = 0; i < sizeof requests / sizeof *requests; i++)
        assert_int_equal(env_run(&env, ann, requests[i]), -EACCES);
    assert_int_equal(env_run(&env, env.root, requests[2]), 0);
    assert_int_equal(env_run(&env, ann, requests[5]), 0);
    env_close(&env);
}

static void write_visits_few_of_very_many_links(void **state)
{
    (void)state;
    enum { LINKS = 500 };
    open_limited(EVICT_NONE);
    DO(SET, key("out/file"));
    for (unsigned i = 0; i < LINKS; i++)
        DO(LINK, key("out/file"), .target = key("%s/%u", i < 10 ? "a" : "out", i));
    DO(SET, key("out/file"), .value = ZEROS(SIZE - 100));
    struct inode_link *head = inode_ext(inode_at("out/file"))->links, *rest = head->next;
    head->next = NULL; /* a walk would miss the other names */
    DO(APPEND, key("out/%u", LINKS - 1), .value = ZEROS(100));
    head->next = rest;
    DO(UNLINK, key("a/0"));
    DO(RENAME, key("a/1"), .target = key("out/1"));
    assert_int_equal(dir_limit_used(cache.store.state.tree, limit_at("a")), 8 * CHARGE);
}

static void mset_over_many_limits_yields(void **state)
{
    (void)state;
    enum { DIRS = 40, FILES = 100 };
    static char names[DIRS][16];
    struct kv_ref keys[DIRS];
    struct bytes values[DIRS];
    open_limited(EVICT_LRU);
    for (unsigned i = 0; i < DIRS; i++) {
        snprintf(names[i], sizeof names[i], "b/%u", i);
        set_limit(names[i], "100000");
        put_files(names[i], 0, FILES);
        keys[i] = kv_ref_key(bytes_of(strcat(names[i], "/new")));
        values[i] = ZEROS(50000);
    }
    const struct kv_request mset = {.op = KV_OP_MSET, .inodes = keys, .values = values, .inode_count = DIRS};
    unsigned yields = 0;
    cache.session.may_yield = true;
    while (store_execute(&cache.store, &cache.session, &mset, &cache.reply).yields)
        assert_true(++yields < DIRS);
    assert_true(cache.reply.error == 0 && yields > 0);
}

/* The session cannot yield, like that of an embedded mount. */
static void small_write_does_not_wait_for_a_long_search(void **state)
{
    (void)state;
    enum { KEPT = 20000, BYTES = KEPT * 96 + MAX };
    bool has_exceeded = false;
    open_limited(EVICT_LRU);
    set_limit("a", "2120000");
    for (unsigned i = 0; i < KEPT; i++)
        DO(SET, key("a/kept/%u", i));
    assert_int_equal(SETTING(key("a/kept"), XATTR_EVICT, "never"), 0);
    for (unsigned i = 0; i < 2 * FITS; i++) {
        put_files("a", i, i + 1);
        has_exceeded |= usage("a") > BYTES;
        assert_true(usage("a") <= BYTES + BYTES / 64);
    }
    assert_true(has_exceeded);
}

static void rejected_write_does_not_walk_the_directory(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    put_files("a", 0, FITS);
    DO(SET, key("out/dir/session"), .options = KV_OPT_TTL, .ttl_ms = 10);
    advance_ms(20);
    assert_int_equal(RUN(SET, key("a/new")), -EDQUOT);
    assert_false(limit_at("a")->hand.has_passed);
}

static void lru_evicts_the_newest_files_of_a_limit_last(void **state)
{
    (void)state;
    enum { NEW = FITS / 10 };
    open_limited(EVICT_LRU);
    put_files("a/old", 0, FITS);
    for (unsigned round = 0; round < 40; round++) {
        char dir[16];
        snprintf(dir, sizeof dir, "a/%u", round);
        put_files(dir, 0, NEW);
        assert_int_equal(count_files(dir, 0, NEW), NEW);
    }
}

static void keep_limits_protects_a_limit_and_its_directory(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    DO(MKDIR, key("a/plain"));
    const struct bytes name = bytes_of(XATTR_LIMIT);
    assert_int_equal(RUN(REMOVEXATTR, key("a"), .name = name, .options = KV_OPT_KEEP_LIMITS), -EPERM);
    assert_int_equal(RUN(REMOVEXATTR, key("a/plain"), .name = name, .options = KV_OPT_KEEP_LIMITS), -ENODATA);

    assert_int_equal(RUN(RMDIR, key("a"), .options = KV_OPT_KEEP_LIMITS), -ENOTEMPTY);
    DO(RMDIR, key("a/plain"), .options = KV_OPT_KEEP_LIMITS);
    assert_int_equal(RUN(RMDIR, key("a"), .options = KV_OPT_KEEP_LIMITS), -EPERM);
}

static void expired_files_make_room_before_any_victim(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    put_files("a", 0, FITS / 4);
    DO(SET, key("a/expired"), .value = ZEROS(MAX / 2), .options = KV_OPT_TTL, .ttl_ms = 1);
    cache.now_ms += 2;
    DO(SET, key("a/new"), .value = ZEROS(MAX / 2));
    assert_int_equal(count_files("a", 0, FITS / 4), FITS / 4);
}

static int queue_set(void)
{
    const struct bytes args[] = {bytes_of("SET"), bytes_of("key"), ZEROS(5000)};
    const struct kv_command command = {.info = &resp_specs[RESP_CMD_SET], .argv = args, .argc = 3};
    struct kv_request request = resp_build(&builder, "SET key #5000");
    request.command = &command;
    return store_check_queued(&cache.store, &cache.session, &request, &cache.reply);
}

static void queued_write_is_rejected_only_if_no_memory_can_be_freed(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    DO(SET, key("expires"), .options = KV_OPT_TTL, .ttl_ms = 1);
    assert_int_equal(queue_set(), 0);
    cache.store.options.memory_bytes_max = store_used(&cache.store);
    assert_int_equal(queue_set(), -ENOSPC);

    cache.now_ms += 2;
    assert_int_equal(queue_set(), 0);

    cache.store.role.readonly_reason = "the log has failed";
    assert_int_equal(queue_set(), KV_READONLY);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        LIMIT_TEST(usage_counts_names_data_and_xattrs),
        LIMIT_TEST(exceeded_limit_accepts_writes_that_add_nothing),
        LIMIT_TEST(rename_gets_credit_for_the_file_that_it_replaces),
        LIMIT_TEST(each_limit_is_logged_once_a_minute),
        cmocka_unit_test(writes_evict_only_inside_their_limits),
        LIMIT_TEST(mset_makes_room_in_many_limits),
        LIMIT_TEST(hit_ratio_is_close_to_exact_lru),
        LIMIT_TEST(growing_file_displaces_less_than_half),
        LIMIT_TEST(write_that_cannot_fit_evicts_nothing),
        cmocka_unit_test(packages_stay_whole_beside_hot_files),
        LIMIT_TEST(memory_of_a_limit_counts_towards_maxmemory),
        LIMIT_TEST(lfu_evicts_the_newest_files_of_a_limit_last),
        LIMIT_TEST(symlinks_and_emptied_directories_cannot_fill_a_limit),
        LIMIT_TEST(volatile_ttl_evicts_only_expiring_files),
        LIMIT_TEST(lowered_limit_accepts_writes_and_shrinks_in_steps),
        LIMIT_TEST(large_write_yields_and_keeps_the_room_that_it_has_made),
        LIMIT_TEST(scripts_exceed_a_limit_only_briefly),
        LIMIT_TEST(scripts_repay_every_limit_that_they_exceed),
        LIMIT_TEST(transaction_is_charged_only_what_grows),
        LIMIT_TEST(expired_directory_has_no_limit),
        LIMIT_TEST(invalid_limits_are_rejected),
        LIMIT_TEST(write_visits_few_of_very_many_links),
        LIMIT_TEST(mset_over_many_limits_yields),
        LIMIT_TEST(small_write_does_not_wait_for_a_long_search),
        LIMIT_TEST(rejected_write_does_not_walk_the_directory),
        LIMIT_TEST(lru_evicts_the_newest_files_of_a_limit_last),
        LIMIT_TEST(flush_keeps_limits),
        cmocka_unit_test(only_an_administrator_changes_a_limit),
        LIMIT_TEST(keep_limits_protects_a_limit_and_its_directory),
        LIMIT_TEST(expired_files_make_room_before_any_victim),
        LIMIT_TEST(queued_write_is_rejected_only_if_no_memory_can_be_freed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

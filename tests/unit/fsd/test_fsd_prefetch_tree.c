/* Tests the prefetching of subtrees, and the return of their unused leases. */
#include "kvcore/base/buf_array.h"
#include "tests/unit/fsd/prefetch_fixture.h"

/* --- walks --- */

static void walk_takes_few_round_trips(void **state)
{
    (void)state;
    walk(look_up("t"), true);
    assert_int_equal(mount.files_seen, FILES);
    assert_in_range(mount.trips, 1, 30);
    assert_in_range(mount.pages, 1, DIRS + FANOUT);
    assert_in_range(mount.batch_bytes, 1, FILES * FILE_BYTES);
}

static void node_without_sizes_causes_no_walk(void **state)
{
    (void)state;
    mount.session->lease_client.supports_trees = false;
    walk(look_up("t"), true);
    assert_int_equal(mount.files_seen, FILES);
    assert_true(mount.trips > 2 * DIRS);
}

static void few_uses_fetch_nothing(void **state)
{
    (void)state;
    read_file(look_up("t/d0/f0"));
    read_file(look_up("t/d1/f0"));
    finish_prefetching();
    assert_int_equal(mount.pages + mount.batches, 0);
}

static void list_root(void)
{
    call((struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(ROOT_ID)});
    call((struct kv_request){KV_OP_READDIR, KV_OPT_LEASE | KV_OPT_LIMIT, .inode = kv_ref_id(ROOT_ID), .limit = 64});
}

static void work_under_one_top_level_name_fetches_no_other(void **state)
{
    (void)state;
    set_file("other/file", 'a');
    list_root();
    walk(look_up("t"), true);
    finish_prefetching();
    assert_false(meta_cache_has_inode(&cache, env_id(&env, "other/file")));
}

static void walk_of_the_mount_point_fetches_all_top_level_names(void **state)
{
    (void)state;
    char key[KEY_BYTES];
    for (unsigned i = 0; i < 20; i++) {
        snprintf(key, sizeof key, "top%u", i);
        make_tree(key, 0);
    }
    list_root();
    for (unsigned i = 0; i < 10; i++) {
        snprintf(key, sizeof key, "top%u", i);
        walk(look_up(key), true);
    }
    finish_prefetching();
    assert_true(meta_cache_has_inode(&cache, env_id(&env, "top19/f0")));
}

static bool has_kernel_listing(void *user, uint64_t dir)
{
    (void)user;
    return dir == env_id(&env, "few/a") || dir == env_id(&env, "few/b");
}

static void leaf_that_a_program_has_listed_is_not_fetched_again(void **state)
{
    (void)state;
    make_tree("few/a", 0);
    make_tree("few/b", 0);
    make_tree("few/c", 0);
    prefetch.has_kernel_listing = has_kernel_listing;
    walk(look_up("few/a"), false);
    walk(look_up("few/b"), false);
    finish_prefetching();
    assert_true(meta_cache_has_inode(&cache, env_id(&env, "few/c/f0")));
    assert_in_range(mount.pages, 2, 3); /* few, c, and b if the program had not finished it */
}

static uint64_t empty_dir;

static void expect_no_listing_of_empty_dir(void)
{
    for (size_t i = 0; i < mount.flight_count; i++)
        if (mount.flight[i].request.op == KV_OP_READDIR)
            assert_int_not_equal(mount.flight[i].request.inode.id, empty_dir);
}

/* Eviction would count the listing as a use of that directory. */
static void walk_lists_no_empty_directory(void **state)
{
    (void)state;
    make_tree("few/a", 0);
    make_tree("few/b", 0);
    make_tree("few/c", 0);
    const struct kv_request mkdir = {.op = KV_OP_MKDIR, .inode = key_ref("few/empty"), .mode = 0755};
    assert_int_equal(env_run(&env, env.root, mkdir), 0);
    empty_dir = env_id(&env, "few/empty");
    mount.before_replies = expect_no_listing_of_empty_dir;

    walk(look_up("few/a"), false);
    walk(look_up("few/b"), false);
    finish_prefetching();
    assert_true(meta_cache_has_inode(&cache, env_id(&env, "few/c/f0")));
    assert_true(meta_cache_has_inode(&cache, empty_dir));
}

static void program_that_only_lists_fetches_no_values(void **state)
{
    (void)state;
    walk(look_up("t"), false);
    finish_prefetching();
    assert_int_equal(mount.files_seen, FILES);
    assert_in_range(mount.trips, 1, 20);
    assert_int_equal(mount.batches, 0);
}

static void polled_file_never_pays_for_its_tree(void **state)
{
    (void)state;
    for (unsigned i = 0; i < FILES; i++) {
        char letter = (char)('a' + i % 26);
        change_file("t/d0/f0", letter);
        look_up("t/d0/f0"); /* the kernel repeats a lookup whose attributes have changed */
        assert_int_equal(read_file(look_up("t/d0/f0")), letter);
        finish_prefetching();
    }
    assert_int_equal(mount.pages + mount.batches, 0);
}

static void budget_limits_the_walk_of_a_tree_that_has_grown(void **state)
{
    (void)state;
    set_file("small/a", 'a');
    set_file("small/b", 'a');
    set_file("small/sub/c", 'a');
    uint64_t first = look_up("small/a"), second = look_up("small/b");
    make_tree("small/sub", DEPTH + 1); /* recalls nothing that the mount has */
    read_file(first);
    read_file(second);
    finish_prefetching();
    assert_in_range(mount.batch_bytes, 1, 2 * (256 << 10));
    assert_in_range(cache.inodes.count, 10, 5 * 64); /* five uses; the tree has 1,700 inodes */
}

static void prefetched_values_fit_into_the_cache(void **state)
{
    (void)state;
    cache.values.bytes_max = FILES * FILE_BYTES / 4;
    walk(look_up("t"), true);
    assert_in_range(mount.flight_bytes_max, 1, cache.values.bytes_max / 2);
    assert_int_equal(cache.values.unused, 0);
    assert_in_range(mount.trips, 1, FILES / 2);
}

static void without_a_cache_only_names_are_fetched(void **state)
{
    (void)state;
    cache.values.bytes_max = 0;
    walk(look_up("t"), true);
    assert_int_equal(mount.batches, 0);
    assert_in_range(mount.trips, FILES, FILES + 20);
}

static struct read_link read_link(void *user, uint64_t id)
{
    (void)user;
    (void)id;
    return (struct read_link){
        .trip_bytes = mount.trip_bytes, .window_bytes = mount.window_bytes, .flight_bytes_max = UINT64_MAX};
}

/* The rule for single directories has a window of its own. */
static void values_in_flight_fit_into_the_window_of_the_link(void **state)
{
    (void)state;
    mount.trip_bytes = 64 << 10;
    mount.window_bytes = 128 << 10;
    prefetch.read_link = read_link;
    walk(look_up("t"), true);
    assert_in_range(mount.flight_bytes_max, mount.window_bytes / 2, mount.window_bytes + DIR_FILES * FILE_BYTES);
    assert_in_range(mount.trips, 1, FILES / 4);
}

static void sparse_reads_fetch_no_values_on_a_narrow_link(void **state)
{
    (void)state;
    mount.trip_bytes = 4 << 10;
    mount.window_bytes = 40 << 10;
    prefetch.read_link = read_link;
    for (unsigned i = 0; i < FANOUT * FANOUT * FANOUT; i++) {
        char key[KEY_BYTES];
        snprintf(key, sizeof key, "t/d%u/d%u/d%u/f0", i / FANOUT / FANOUT, i / FANOUT % FANOUT, i % FANOUT);
        read_file(look_up(key));
    }
    finish_prefetching();
    assert_int_equal(mount.batches, 0);
}

static void repeated_listing_never_pays_for_the_tree(void **state)
{
    (void)state;
    set_file("t/spool/job", 'a');
    uint64_t spool = look_up("t/spool");
    for (unsigned i = 0; i < FILES; i++)
        walk(spool, false);
    finish_prefetching();
    assert_int_equal(mount.pages, 0);
}

static void wasted_walk_does_not_pause_read_ahead(void **state)
{
    (void)state;
    for (unsigned i = 0; i < FANOUT * FANOUT * 2; i++) {
        char key[KEY_BYTES];
        snprintf(key, sizeof key, "t/d%u/d%u/f%u", i / 2 / FANOUT, i / 2 % FANOUT, i % 2);
        read_file(look_up(key));
    }
    finish_prefetching();
    for (unsigned i = 0; i < FANOUT * FANOUT * FANOUT; i++) {
        char key[KEY_BYTES];
        snprintf(key, sizeof key, "t/d%u/d%u/d%u/f0", i / FANOUT / FANOUT, i / FANOUT % FANOUT, i % FANOUT);
        change_file(key, 'b');
    }
    assert_int_equal(cache.values.unused, FANOUT * FANOUT * FANOUT);
    assert_int_equal(prefetch.penalty, 0);
}

/* Its size counts only the files, so their lookups pay for this tree, but fill too little of the budget. */
static void start_walk_of_symlinks(void)
{
    char key[KEY_BYTES];
    for (unsigned i = 0; i < FANOUT; i++) {
        snprintf(key, sizeof key, "links/f%u", i);
        set_file(key, 'a');
    }
    for (unsigned i = 0; i < LINK_DIRS * DIR_LINKS; i++) {
        snprintf(key, sizeof key, "links/d%u", i / DIR_LINKS);
        if (i % DIR_LINKS == 0)
            assert_int_equal(env_run(&env, env.root, (struct kv_request){KV_OP_MKDIR, .inode = key_ref(key)}), 0);
        snprintf(key, sizeof key, "links/d%u/l%u", i / DIR_LINKS, i % DIR_LINKS);
        const struct kv_request symlink = {KV_OP_SYMLINK, .inode = key_ref(key), .value = bytes_of("x")};
        assert_int_equal(env_run(&env, env.root, symlink), 0);
    }
    for (unsigned i = 0; i < FANOUT; i++) {
        snprintf(key, sizeof key, "links/f%u", i);
        look_up(key);
    }
    finish_prefetching();
    assert_in_range(mount.pages, 1, LINK_DIRS / 2);
}

static void walk_without_budget_does_not_delay_another_tree(void **state)
{
    (void)state;
    start_walk_of_symlinks();
    mount.trips = mount.pages = 0;
    walk(look_up("t"), true);
    assert_in_range(mount.trips, 1, 30);
    assert_in_range(mount.pages, 1, DIRS + FANOUT);
}

static void lookup_of_a_prefetched_empty_file_is_reported_once(void **state)
{
    (void)state;
    const struct kv_request create = {.op = KV_OP_SET, .inode = key_ref("t/d3/marker"), .value = bytes_of("")};
    struct kv_request report;
    unsigned reports = 0;
    assert_int_equal(env_run(&env, env.root, create), 0);
    walk(look_up("t/d0"), false);
    finish_prefetching();
    mount.trips = 0;
    uint64_t file = look_up("t/d3/f0"), marker = look_up("t/d3/marker");
    look_up("t/d3/marker");
    assert_int_equal(mount.trips, 0);
    while (meta_cache_next_report(&cache, &report)) {
        assert_true(report.op == KV_OP_STAT && report.options == KV_OPT_PEEK && report.inode.id != file);
        reports += report.inode.id == marker;
    }
    assert_int_equal(reports, 1);
}

static void narrow_link_gets_small_batches(void **state)
{
    (void)state;
    mount.trip_bytes = 16 << 10;
    mount.window_bytes = 8 << 10;
    prefetch.read_link = read_link;
    walk(look_up("t"), true);
    assert_in_range(mount.flight_bytes_max, 16 << 10, (16 << 10) + DIR_FILES * FILE_BYTES);
}

static void walk_stops_at_half_of_the_lease_table(void **state)
{
    (void)state;
    env.coherence.leases.max = FILES / 4;
    for (unsigned i = 0; i < FANOUT * DIR_FILES; i++) {
        char key[KEY_BYTES];
        snprintf(key, sizeof key, "t/d%u/f%u", i / DIR_FILES, i % DIR_FILES);
        look_up(key);
    }
    finish_prefetching();
    assert_in_range(mount.pages, 1, DIRS / 2);
}

static char last_letter;

/* Each recall overtakes the replies that the store has already made. */
static void change_tree(void)
{
    char key[KEY_BYTES];
    last_letter = last_letter == 'x' ? 'y' : 'x';
    change_file("t/d3/d3/f0", last_letter);
    snprintf(key, sizeof key, "t/d2/d2/new%c", last_letter);
    set_file(key, 'a');
    const struct kv_request unlink = {KV_OP_UNLINK,
                                      .inode = key_ref(last_letter == 'x' ? "t/d2/d2/newy" : "t/d2/d2/newx")};
    env_run(&env, env.root, unlink);
    env_deliver(&env, NULL, NULL);
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = env_id(&env, "t/d2/d2"), .kind = KV_INVAL_DATA});
}

static void changes_during_a_walk_are_seen_and_do_not_prolong_it(void **state)
{
    (void)state;
    uint64_t dir = look_up("t/d2/d2"), file = look_up("t/d3/d3/f0");
    mount.before_replies = change_tree;
    walk(look_up("t/d0"), true);
    walk(look_up("t/d1"), true);
    finish_prefetching();
    mount.before_replies = NULL;
    assert_in_range(mount.pages, DIRS / 2, 2 * DIRS);
    assert_int_equal(read_file(file), last_letter);
    assert_false(meta_cache_is_absent(&cache, dir, bytes_of(last_letter == 'x' ? "newx" : "newy")));
    mount.files_seen = 0;
    walk(look_up("t"), true);
    assert_int_equal(mount.files_seen, FILES + 1);
}

static void lost_leases_end_a_walk(void **state)
{
    (void)state;
    walk(look_up("t/d0/d0"), true);
    send_prefetches();
    assert_true(mount.flight_count > 0);
    meta_cache_set_enabled(&cache, false);
    for (; mount.flight_count; mount.flight_count--)
        prefetch_on_reply(&prefetch, &mount.flight[mount.flight_count - 1].sent, &(struct kv_reply){.error = -EIO});
    meta_cache_set_enabled(&cache, true);
    send_prefetches();
    assert_int_equal(mount.flight_count, 0);
    mount.trips = 0;
    walk(look_up("t"), true);
    assert_in_range(mount.trips, 1, 30);
}

/* --- unused leases --- */

/* Lets the time pass in the steps of prefetcher.c. Returns the number of inodes that the mount has returned. */
static size_t return_unused_for(unsigned seconds)
{
    static struct kv_ref refs[FILES + DIRS + 2];
    size_t total = 0;
    for (; seconds; seconds--) {
        env.now_ms += 1000;
        size_t count = prefetch_tree_take_unused(&prefetch, refs, sizeof refs / sizeof *refs);
        const struct kv_request request = {.op = KV_OP_RETURN, .inodes = refs, .inode_count = count};
        assert_int_equal(count ? env_run(&env, mount.session, request) : 0, 0);
        env_deliver(&env, NULL, NULL);
        total += count;
    }
    return total;
}

static bool is_leased(const char *key) { return leases_has(&env.coherence.leases, env_id(&env, key)); }

static bool is_name_leased(const char *dir, const char *name)
{
    return leases_has_entry(&env.coherence.leases, &mount.session->lease_client.holder, env_id(&env, dir),
                            bytes_of(name));
}

/* Looks up the files in t/d0 and its subdirectories, which pays for all of t. */
static void prefetch_whole_tree(void)
{
    char key[KEY_BYTES];
    forward_recalls();
    for (unsigned i = 0; i < FANOUT * DIR_FILES; i++) {
        snprintf(key, sizeof key, "t/d0/d%u/f%u", i / DIR_FILES, i % DIR_FILES);
        look_up(key);
    }
    finish_prefetching();
    assert_true(is_leased("t/d3/d3/f0"));
}

static void unused_leases_are_returned_within_nine_seconds(void **state)
{
    (void)state;
    prefetch_whole_tree();
    assert_int_equal(return_unused_for(5), 0);

    assert_in_range(return_unused_for(4), FILES - FANOUT * DIR_FILES, FILES + DIRS);
    assert_int_equal(prefetch_tree_plan_return(&prefetch), PREFETCH_RETURN_NOTHING);
    assert_false(is_leased("t/d3/d3/f0"));
    assert_false(is_leased("t/d3"));
    assert_false(is_name_leased("t/d0/d0", "d1"));
    assert_false(meta_cache_has_inode(&cache, env_id(&env, "t/d3/d3/f0")));
}

static void return_keeps_what_programs_have_used(void **state)
{
    (void)state;
    prefetch_whole_tree();
    uint64_t dir = look_up("t/d1/d1");
    look_up("t/d1/d1/f0");
    return_unused_for(9);

    mount.trips = 0;
    look_up("t/d1/d1/f0");
    assert_int_equal(mount.trips, 0);
    assert_true(is_leased("t/d1/d1/f0"));
    assert_true(meta_cache_is_absent(&cache, dir, bytes_of("missing")));
}

static void slow_use_of_a_tree_delays_the_return(void **state)
{
    (void)state;
    char key[KEY_BYTES];
    prefetch_whole_tree();
    for (unsigned i = 0; i < FANOUT * DIR_FILES; i++) {
        assert_int_equal(return_unused_for(5), 0);
        snprintf(key, sizeof key, "t/d1/d%u/f%u", i / DIR_FILES, i % DIR_FILES);
        look_up(key);
    }
    assert_true(return_unused_for(9) > 0);
}

static void use_of_another_tree_does_not_delay_the_return(void **state)
{
    (void)state;
    char key[KEY_BYTES];
    make_tree("u", DEPTH);
    prefetch_whole_tree();
    for (unsigned i = 0; i < 9; i++) {
        snprintf(key, sizeof key, "u/d%u/f%u", i / DIR_FILES, i % DIR_FILES);
        look_up(key);
        return_unused_for(1);
    }
    assert_false(is_leased("t/d3/d3/f0"));
}

static void returned_tree_is_prefetched_again(void **state)
{
    (void)state;
    prefetch_whole_tree();
    return_unused_for(11);
    mount.trips = 0;
    walk(look_up("t"), true);
    assert_in_range(mount.trips, 1, 30);
}

static void prefetched_values_are_kept_until_a_writer_has_waited(void **state)
{
    (void)state;
    forward_recalls();
    walk(look_up("t/d0"), true);
    finish_prefetching();
    assert_int_equal(return_unused_for(60), 0);
    assert_int_equal(prefetch_tree_plan_return(&prefetch), PREFETCH_RETURN_NOTHING);

    set_file("t/d0/f0", 'b'); /* a program has used this lease */
    assert_int_equal(prefetch_tree_plan_return(&prefetch), PREFETCH_RETURN_NOTHING);
    assert_true(is_leased("t/d2/d2/f0"));

    set_file("t/d3/d3/f0", 'b');
    assert_int_equal(prefetch_tree_plan_return(&prefetch), PREFETCH_RETURN_SOON);
    return_unused_for(1);
    assert_false(is_leased("t/d2/d2/f0"));
}

static void waiting_writer_ends_the_delay_of_the_return(void **state)
{
    (void)state;
    prefetch_whole_tree();
    set_file("t/d3/d3/f0", 'b');
    return_unused_for(1);
    assert_false(is_leased("t/d2/d2/f0"));
}

/* --- recalls of directories --- */

/* Looks up each file by its directory's id, as a program does whose kernel has the listings. */
static void look_up_files(uint64_t dir, unsigned depth)
{
    char name[KEY_BYTES];
    for (unsigned i = 0; i < DIR_FILES + (depth ? FANOUT : 0); i++) {
        snprintf(name, sizeof name, i < DIR_FILES ? "f%u" : "d%u", i % DIR_FILES);
        const struct kv_reply reply = call((struct kv_request){KV_OP_STAT, .inode = kv_ref_name(dir, bytes_of(name))});
        assert_int_equal(reply.error, 0);
        if (S_ISDIR(reply.attr.mode))
            look_up_files(reply.attr.id, depth - 1);
    }
}

static void expiry_of_a_tree_drops_only_the_names_below_it(void **state)
{
    (void)state;
    make_tree("jobs/old", 2);
    forward_recalls();
    look_up_files(look_up("t"), DEPTH);
    look_up_files(look_up("jobs/old"), 2);
    uint64_t deep_dir = look_up("jobs/old/d3/d3");
    finish_prefetching();
    assert_int_equal(env_run(&env, env.root, (struct kv_request){KV_OP_EXPIRE, .inode = key_ref("jobs/old")}), 0);

    struct kv_reply reply;
    const struct kv_request lookup = {.op = KV_OP_STAT, .inode = kv_ref_name(deep_dir, bytes_of("f0"))};
    assert_false(meta_cache_serve(&cache, &lookup, THREAD, &reply));
    mount.trips = 0;
    look_up_files(look_up("t"), DEPTH);
    assert_int_equal(mount.trips, 0);
}

static void tree_is_prefetched_again_after_all_names_were_dropped(void **state)
{
    (void)state;
    look_up_files(look_up("t"), DEPTH);
    finish_prefetching();
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = UINT32_MAX, .kind = KV_INVAL_ALL});
    mount.trips = 0;
    look_up_files(look_up("t"), DEPTH);
    assert_in_range(mount.trips, 1, 30);
}

static bool has_any_listing(void *user, uint64_t dir)
{
    (void)user;
    return dir != ROOT_ID;
}

static void collect_file(void *user, uint64_t id)
{
    if (!inode_is_dir(tree_find(env.store.state.tree, id)))
        assert_int_equal(buf_append(user, &id, sizeof id), 0);
}

static void tree_is_prefetched_again_after_the_probes_of_a_full_cache(void **state)
{
    (void)state;
    struct buf ids = {0};
    forward_recalls();
    look_up_files(look_up("t"), DEPTH);
    finish_prefetching();
    prefetch.has_kernel_listing = has_any_listing;
    leases_each_inode(&env.coherence.leases, &mount.session->lease_client.holder, collect_file, &ids);
    BUF_FOREACH(const uint64_t, id, &ids)
        coherence_recall_attributes(&env.coherence, *id);
    buf_close(&ids);
    env_deliver(&env, NULL, NULL);
    env.now_ms += 11000;

    mount.trips = 0;
    look_up_files(look_up("t"), DEPTH);
    assert_in_range(mount.trips, 1, 30);
}

static void program_that_continues_after_an_early_return_prefetches_again(void **state)
{
    (void)state;
    prefetch_whole_tree();
    set_file("t/d3/d3/f0", 'b');
    assert_true(return_unused_for(1) > 0);
    mount.trips = 0;
    look_up_files(look_up("t"), DEPTH);
    assert_in_range(mount.trips, 1, 30);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(walk_takes_few_round_trips),
        TEST(node_without_sizes_causes_no_walk),
        TEST(few_uses_fetch_nothing),
        TEST(work_under_one_top_level_name_fetches_no_other),
        TEST(walk_of_the_mount_point_fetches_all_top_level_names),
        TEST(leaf_that_a_program_has_listed_is_not_fetched_again),
        TEST(walk_lists_no_empty_directory),
        TEST(program_that_only_lists_fetches_no_values),
        TEST(polled_file_never_pays_for_its_tree),
        TEST(budget_limits_the_walk_of_a_tree_that_has_grown),
        TEST(prefetched_values_fit_into_the_cache),
        TEST(without_a_cache_only_names_are_fetched),
        TEST(values_in_flight_fit_into_the_window_of_the_link),
        TEST(sparse_reads_fetch_no_values_on_a_narrow_link),
        TEST(repeated_listing_never_pays_for_the_tree),
        TEST(wasted_walk_does_not_pause_read_ahead),
        TEST(walk_without_budget_does_not_delay_another_tree),
        TEST(lookup_of_a_prefetched_empty_file_is_reported_once),
        TEST(narrow_link_gets_small_batches),
        TEST(walk_stops_at_half_of_the_lease_table),
        TEST(changes_during_a_walk_are_seen_and_do_not_prolong_it),
        TEST(lost_leases_end_a_walk),
        TEST(unused_leases_are_returned_within_nine_seconds),
        TEST(return_keeps_what_programs_have_used),
        TEST(slow_use_of_a_tree_delays_the_return),
        TEST(use_of_another_tree_does_not_delay_the_return),
        TEST(returned_tree_is_prefetched_again),
        TEST(prefetched_values_are_kept_until_a_writer_has_waited),
        TEST(waiting_writer_ends_the_delay_of_the_return),
        TEST(expiry_of_a_tree_drops_only_the_names_below_it),
        TEST(tree_is_prefetched_again_after_all_names_were_dropped),
        TEST(tree_is_prefetched_again_after_the_probes_of_a_full_cache),
        TEST(program_that_continues_after_an_early_return_prefetches_again),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

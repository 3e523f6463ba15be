/* Tests which writes wait for which mounts, using only the store and a mock clock. */
#include "kvcore/base/error.h"
#include "kvcore/server/latency.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/store_invariants.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <unistd.h>

#include <cmocka.h>

enum { LEASE_MS = 10000 };

static struct {
    struct clock clock;
    int64_t now_ms;
    struct store store;
    struct coherence coherence;
    struct session client, mount, other_mount;
    struct kv_reply reply;
    unsigned request_count;
} f;

static int64_t real_ns(struct clock *clock)
{
    (void)clock;
    return f.now_ms * 1000000;
}

static int64_t mono_ms(struct clock *clock) { return real_ns(clock) / 1000000; }

static int setup(void **state)
{
    (void)state;
    f.request_count = 0;
    f.clock = (struct clock){real_ns, mono_ms};
    f.now_ms = 1000000;
    const struct store_options options = {.memory_bytes_max = UINT64_MAX, .root_mode = 0755, .clock = &f.clock};
    assert_int_equal(store_init(&f.store, &options), 0);
    assert_int_equal(coherence_init(&f.coherence, LEASE_MS, 7, &f.clock), 0);
    f.store.coherence = &f.coherence;
    store_session_begin(&f.store, &f.client);
    store_session_begin(&f.store, &f.mount);
    store_session_begin(&f.store, &f.other_mount);
    assert_int_equal(coherence_join(&f.coherence, &f.mount.lease_client), 0);
    assert_int_equal(coherence_join(&f.coherence, &f.other_mount.lease_client), 0);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    store_session_end(&f.store, &f.client);
    store_session_end(&f.store, &f.mount);
    store_session_end(&f.store, &f.other_mount);
    assert_int_equal(f.coherence.leases.record_count, 0);
    assert_int_equal(f.coherence.leases.pending_entries, 0);
    store_close(&f.store);
    coherence_close(&f.coherence);
    return 0;
}

/* Runs a request that must succeed. Returns whether its reply waits for a recall. */
static bool waits(struct session *session, struct kv_request request)
{
    struct store_outcome outcome = store_execute(&f.store, session, &request, &f.reply);
    /* A check walks all leases, and some tests have very many. */
    if (++f.request_count < 1000 || f.request_count % 4096 == 0)
        store_check_tables(&f.store);
    assert_int_equal(f.reply.error, 0);
    return outcome.recalls;
}

static struct kv_ref key(const char *text) { return kv_ref_key(bytes_of(text)); }

static uint64_t id_of(const char *text)
{
    assert_false(waits(&f.client, (struct kv_request){.op = KV_OP_STAT, .inode = key(text)}));
    return f.reply.attr.id;
}

static struct kv_ref entry(const char *dir, const char *name) { return kv_ref_name(id_of(dir), bytes_of(name)); }

static bool set_waits(const char *text)
{
    return waits(&f.client, (struct kv_request){.op = KV_OP_SET, .inode = key(text), .value = bytes_of("v")});
}

static bool rename_waits(struct session *session, struct kv_ref from, struct kv_ref to, enum kv_option options)
{
    return waits(session, (struct kv_request){.op = KV_OP_RENAME, .options = options, .inode = from, .target = to});
}

static void create_keys(const char *first, const char *second)
{
    assert_false(set_waits(first));
    assert_false(set_waits(second));
}

/* Takes a lease on an inode, or on a directory entry whether or not the name exists. */
static void lease(struct session *mount, struct kv_ref ref)
{
    store_execute(&f.store, mount, &(struct kv_request){.op = KV_OP_STAT, .inode = ref}, &f.reply);
    assert_true(f.reply.error ? f.reply.leased : f.reply.attr.leased);
}

/* Frees the replies that no longer wait, and returns their count. */
static unsigned take_replies(void)
{
    unsigned count = 0;
    for (struct wait *wait; (wait = waits_next_ready(&f.coherence.waits)); count++)
        wait_free(wait);
    return count;
}

static void send_recalls(void)
{
    for (struct buf messages; coherence_next_output(&f.coherence, &messages);)
        buf_close(&messages);
}

/* Acknowledges all recalls of the mount. Returns the number of replies released. */
static unsigned acknowledge(struct session *mount)
{
    send_recalls();
    assert_int_equal(
        coherence_acknowledge(&f.coherence, &mount->lease_client, mount->lease_client.holder.recall_seq - 1), 0);
    return take_replies();
}

#define TEST(name) static void name(void **)

static void cache_two_files(const char *feature)
{
    create_keys("d/a", "d/b");
    assert_false(waits(&f.mount, (struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of(feature)}));
    lease(&f.mount, entry("d", "a"));
    lease(&f.mount, entry("d", "b"));
}

static unsigned take_replies_after(int64_t ms)
{
    send_recalls();
    f.now_ms += ms;
    assert_null(coherence_next_expired(&f.coherence));
    return take_replies();
}

TEST(a_recall_counts_as_acknowledged_one_cache_lease_after_the_preceding_message)
{
    cache_two_files("cache-lease=1000");
    f.now_ms += 200;
    assert_true(set_waits("d/a"));
    assert_int_equal(take_replies_after(300), 0);
    assert_true(set_waits("d/b"));
    coherence_renew(&f.coherence, &f.mount.lease_client); /* its reply precedes only the second recall */
    assert_int_equal(take_replies_after(499), 0);
    assert_int_equal(take_replies_after(1), 1);
    assert_int_equal(take_replies_after(499), 0);
    assert_int_equal(take_replies_after(1), 1);
}

TEST(a_silent_mount_delays_writes_once_and_still_gets_its_recalls)
{
    cache_two_files("cache-lease=1000");
    assert_true(set_waits("d/a"));
    assert_int_equal(take_replies_after(1000), 1);
    assert_true(set_waits("d/b"));
    send_recalls();
    assert_int_equal(take_replies(), 1);
    assert_int_equal(f.coherence.messages, 2);
    assert_int_equal(acknowledge(&f.mount), 0);
}

TEST(a_full_lease_table_is_logged_once_a_minute)
{
    struct latency latency = {0};
    char line[256];
    FILE *log = tmpfile();
    assert_non_null(log);
    int saved = dup(STDERR_FILENO);
    dup2(fileno(log), STDERR_FILENO);
    latency_log_lease_evictions(&latency, 0, 0);
    latency_log_lease_evictions(&latency, 5, 1);
    latency_log_lease_evictions(&latency, 6, 60000);
    latency_log_lease_evictions(&latency, 8, 60001);
    latency_log_lease_evictions(&latency, 8, 200000);
    dup2(saved, STDERR_FILENO);
    close(saved);
    rewind(log);
    assert_true(fgets(line, sizeof line, log) && strstr(line, "recalled 5 leases"));
    assert_true(fgets(line, sizeof line, log) && strstr(line, "recalled 3 leases"));
    assert_null(fgets(line, sizeof line, log));
    fclose(log);
}

TEST(an_invalid_cache_lease_is_ignored)
{
    static const char *const features[] = {"cache-lease=", "cache-lease=99", "cache-lease=100x",
                                           "cache-lease=4294968296"};
    for (size_t i = 0; i < sizeof features / sizeof *features; i++)
        assert_false(waits(&f.mount, (struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of(features[i])}));
    cache_two_files("cache");
    assert_true(set_waits("d/a"));
    assert_int_equal(take_replies_after(LEASE_MS - 1), 0);
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(a_write_waits_for_the_rename_that_gave_the_file_its_key)
{
    create_keys("d/file", "d/new");
    assert_false(set_waits("d/unrelated"));
    lease(&f.mount, entry("d", "file"));
    assert_true(rename_waits(&f.client, key("d/new"), key("d/file"), 0));
    assert_true(set_waits("d/file"));
    assert_false(set_waits("d/unrelated"));
    assert_int_equal(acknowledge(&f.mount), 2);
    assert_int_equal(f.coherence.leases.pending_entries, 0);
    assert_false(set_waits("d/file"));
}

TEST(a_write_waits_for_a_mount_whose_listing_lacks_the_file)
{
    assert_false(set_waits("d/old"));
    lease(&f.mount, kv_ref_id(id_of("d")));
    assert_true(set_waits("d/first"));
    assert_true(set_waits("d/second")); /* shares the first recall */
    assert_true(set_waits("d/second"));
    assert_false(set_waits("d/old"));
    assert_int_equal(acknowledge(&f.mount), 3);
}

TEST(writes_at_any_depth_wait_for_the_rename_of_an_ancestor)
{
    create_keys("new/a/b/file", "elsewhere/file");
    lease(&f.mount, entry("", "current"));
    assert_true(rename_waits(&f.client, key("new"), key("current"), 0));
    assert_true(set_waits("current/a/b/file"));
    assert_true(set_waits("current/a/b/created"));
    assert_true(waits(&f.client, (struct kv_request){.op = KV_OP_UNLINK, .inode = key("current/a/b/created")}));
    assert_false(set_waits("elsewhere/file"));
    assert_true(rename_waits(&f.client, key("elsewhere/file"), key("current/a/moved"), 0));
    assert_int_equal(acknowledge(&f.mount), 5);
}

TEST(a_write_waits_for_both_names_of_an_exchange)
{
    create_keys("a/file", "b/file");
    lease(&f.mount, entry("a", "file"));
    lease(&f.other_mount, entry("b", "file"));
    assert_true(rename_waits(&f.client, key("a/file"), key("b/file"), KV_OPT_EXCHANGE));
    assert_int_equal(acknowledge(&f.other_mount), 0);
    assert_true(set_waits("a/file"));
    assert_int_equal(acknowledge(&f.mount), 2);
}

TEST(a_write_waits_for_any_of_many_hard_links)
{
    char name[32];
    assert_false(set_waits("d/file"));
    for (int links = 0; links < 100; links++) {
        snprintf(name, sizeof name, "link%d", links);
        lease(&f.mount, entry("", name));
        assert_true(
            waits(&f.client, (struct kv_request){.op = KV_OP_LINK, .inode = key("d/file"), .target = key(name)}));
        assert_true(set_waits("d/file"));
        assert_int_equal(acknowledge(&f.mount), 2);
    }
    assert_false(set_waits("d/file"));
}

TEST(every_write_waits_for_a_changed_symlink)
{
    assert_false(set_waits("release/file"));
    lease(&f.mount, entry("", "current"));
    assert_true(waits(&f.client,
                      (struct kv_request){.op = KV_OP_SYMLINK, .inode = key("current"), .value = bytes_of("release")}));
    assert_true(set_waits("current/file"));
    assert_int_equal(acknowledge(&f.mount), 2);
    assert_false(set_waits("current/file"));
}

TEST(the_first_write_by_another_session_waits_for_the_mount_that_renamed)
{
    create_keys("new/file", "new/other");
    lease(&f.mount, entry("", "current"));
    assert_false(rename_waits(&f.mount, entry("", "new"), entry("", "current"), 0));
    assert_false(waits(&f.mount, (struct kv_request){.op = KV_OP_SET, .inode = key("current/file")}));
    assert_true(set_waits("current/file"));
    assert_true(set_waits("current/other"));
    assert_int_equal(f.mount.lease_client.change_count, 1);
    assert_int_equal(acknowledge(&f.mount), 2);
    assert_false(set_waits("current/file"));
}

TEST(a_mount_that_had_not_cached_the_new_name_is_not_waited_for)
{
    assert_false(set_waits("new/file"));
    assert_false(rename_waits(&f.mount, entry("", "new"), entry("", "current"), 0));
    assert_false(set_waits("current/file"));
}

TEST(a_write_waits_for_the_writers_own_outdated_listing)
{
    lease(&f.mount, kv_ref_id(ROOT_ID));
    assert_true(set_waits("file"));
    assert_true(waits(&f.mount, (struct kv_request){.op = KV_OP_SET, .inode = kv_ref_id(id_of("file"))}));
    assert_int_equal(acknowledge(&f.mount), 2);
}

TEST(after_a_failover_a_write_below_a_new_name_waits_for_a_mount_that_may_lack_it)
{
    struct lease_scope scope = LEASE_SCOPE_EMPTY;
    assert_false(set_waits("old/file"));
    lease_scope_add(&scope, ROOT_ID);
    coherence_leave(&f.coherence, &f.mount.lease_client);
    assert_int_equal(coherence_await_reclaim(&f.coherence, &f.mount.lease_client, &scope, LEASE_MS), 0);
    assert_true(set_waits("new/file"));
    assert_true(set_waits("new/file"));
    assert_false(set_waits("old/file"));
    coherence_leave(&f.coherence, &f.mount.lease_client);
    assert_int_equal(take_replies(), 2);
    lease_scope_close(&scope);
}

TEST(a_replayed_reply_waits_for_the_newest_recall_and_not_only_for_that_of_the_last_write)
{
    create_keys("first", "second");
    lease(&f.mount, kv_ref_id(id_of("first")));
    lease(&f.mount, kv_ref_id(id_of("second")));
    assert_true(set_waits("first"));
    send_recalls();
    assert_true(set_waits("second"));
    send_recalls();
    assert_true(set_waits("first"));
    assert_int_equal(coherence_begin(&f.coherence, NULL), 0);
    assert_non_null(coherence_end_replay(&f.coherence, &WRITE_SET_EMPTY));
    assert_int_equal(coherence_acknowledge(&f.coherence, &f.mount.lease_client, 1), 0);
    assert_int_equal(take_replies(), 2);
    assert_int_equal(acknowledge(&f.mount), 2);
}

/* Makes the mount resolve own/file as the kernel would. */
static void traverse_root(void)
{
    create_keys("own/file", "other/file");
    assert_false(waits(&f.mount,
                       (struct kv_request){.op = KV_OP_STAT, .options = KV_OPT_TRAVERSE, .inode = kv_ref_id(ROOT_ID)}));
    lease(&f.mount, entry("", "own"));
}

/* Advances the clock, asserting that no session expires. Returns the number of replies released. */
static unsigned advance_ms(int64_t ms)
{
    send_recalls();
    f.now_ms += ms;
    assert_null(coherence_next_expired(&f.coherence));
    return take_replies();
}

TEST(new_top_level_keys_wait_only_briefly_for_a_mount_that_traverses_the_root)
{
    traverse_root();
    assert_true(set_waits("first"));
    assert_true(set_waits("second"));
    assert_non_null(coherence_deferred_wait(&f.coherence));
    assert_false(set_waits("first"));
    assert_int_equal(advance_ms(ADVISORY_TIMEOUT_MS - 1), 0);
    assert_int_equal(advance_ms(1), 3);
    assert_false(set_waits("third/file"));
    assert_false(rename_waits(&f.client, key("first"), key("moved"), 0));
    assert_null(coherence_deferred_wait(&f.coherence));
}

TEST(a_mount_that_responds_again_is_waited_for_again)
{
    traverse_root();
    assert_true(set_waits("first"));
    assert_int_equal(advance_ms(ADVISORY_TIMEOUT_MS), 1);
    assert_int_equal(acknowledge(&f.mount), 0);
    traverse_root();
    assert_true(set_waits("second"));
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(a_traversal_lease_still_protects_names_and_permissions)
{
    const struct kv_request chmod = {.op = KV_OP_SETATTR, .options = KV_OPT_MODE, .inode = key(""), .mode = 0700};
    traverse_root();
    lease(&f.mount, entry("", "missing"));
    assert_true(set_waits("first"));
    assert_int_equal(advance_ms(ADVISORY_TIMEOUT_MS), 1);
    assert_true(set_waits("missing"));
    assert_true(waits(&f.client, (struct kv_request){.op = KV_OP_UNLINK, .inode = key("missing")}));
    assert_true(waits(&f.client, chmod));
    assert_non_null(coherence_deferred_wait(&f.coherence));
    assert_false(set_waits("second"));
    assert_int_equal(advance_ms(ADVISORY_TIMEOUT_MS), 0);
    assert_int_equal(acknowledge(&f.mount), 4);
}

TEST(a_listing_ends_a_traversal_lease)
{
    traverse_root();
    assert_false(waits(&f.mount, (struct kv_request){.op = KV_OP_READDIR, .inode = kv_ref_id(ROOT_ID)}));
    assert_true(set_waits("new"));
    assert_int_equal(advance_ms(ADVISORY_TIMEOUT_MS), 0);
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(a_traversal_lease_is_not_renewed_by_an_ordinary_stat)
{
    traverse_root();
    assert_true(set_waits("first"));
    assert_int_equal(acknowledge(&f.mount), 1);
    lease(&f.mount, kv_ref_id(ROOT_ID));
    assert_true(set_waits("second"));
    assert_int_equal(advance_ms(ADVISORY_TIMEOUT_MS), 0);
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(a_name_whose_lease_was_recalled_with_the_whole_directory_is_waited_for)
{
    traverse_root();
    lease(&f.mount, entry("", "missing"));
    coherence_recall_root(&f.coherence, NULL);
    assert_true(set_waits("missing"));
    assert_int_equal(advance_ms(ADVISORY_TIMEOUT_MS), 0);
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(an_acknowledgement_of_an_unsent_recall_releases_no_reply)
{
    lease(&f.mount, entry("", "file"));
    assert_true(set_waits("file"));
    struct lease_client *client = &f.mount.lease_client;
    assert_int_equal(coherence_acknowledge(&f.coherence, client, client->holder.recall_seq), -EINVAL);
    assert_int_equal(take_replies(), 0);
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(a_recall_that_does_not_fit_the_message_needs_its_own_acknowledgement)
{
    char name[32];
    for (unsigned i = 0; i <= RECALL_ITEMS_MAX; i++) {
        snprintf(name, sizeof name, "%u", i);
        lease(&f.mount, entry("", name));
        assert_true(set_waits(name));
    }
    send_recalls();
    assert_int_equal(coherence_acknowledge(&f.coherence, &f.mount.lease_client, 1), 0);
    assert_int_equal(take_replies(), RECALL_ITEMS_MAX);
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(a_mount_that_renews_but_does_not_acknowledge_expires)
{
    lease(&f.mount, entry("", "file"));
    assert_true(set_waits("file"));
    assert_int_equal(advance_ms(LEASE_MS - 1), 0);
    coherence_renew(&f.coherence, &f.mount.lease_client);
    coherence_renew(&f.coherence, &f.other_mount.lease_client);
    f.now_ms++;
    assert_ptr_equal(coherence_next_expired(&f.coherence), &f.mount.lease_client);
}

/* This test and the next set the flag that a failed allocation sets. */
TEST(a_mount_whose_recall_was_lost_expires)
{
    f.other_mount.lease_client.must_close = true;
    assert_ptr_equal(coherence_next_expired(&f.coherence), &f.other_mount.lease_client);
}

TEST(an_untracked_reply_waits_for_a_whole_lease)
{
    lease(&f.mount, entry("", "file"));
    f.coherence.waits.next->is_untracked = true;
    assert_true(set_waits("file"));
    assert_int_equal(acknowledge(&f.mount), 0);
    assert_int_equal(advance_ms(LEASE_MS - 1), 0);
    waits_tick(&f.coherence.waits, f.now_ms + 1, LEASE_MS);
    assert_int_equal(take_replies(), 1);
}

TEST(a_delayed_reply_leases_no_descendant_and_no_post_op_attributes)
{
    struct kv_entry descendant = {.attr.leased = true};
    struct kv_attr post_op = {.leased = true};
    struct kv_reply reply = {.kind = KV_REPLY_ATTR,
                             .attr.leased = true,
                             .entries = &descendant,
                             .descendant_count = 1,
                             .has_post_op = true,
                             .post_op_attrs = &post_op,
                             .post_op_count = 1};
    coherence_hide_leases(&reply);
    assert_false(reply.attr.leased || descendant.attr.leased || post_op.leased);
}

TEST(both_names_of_a_delayed_exchange_are_recalled)
{
    const struct kv_request exchange = {
        .op = KV_OP_RENAME, .options = KV_OPT_EXCHANGE, .inode = entry("", "a"), .target = entry("", "b")};
    coherence_recall_renamed(&f.coherence, &f.mount.lease_client, &exchange);
    assert_int_equal(f.mount.lease_client.change_count, 2);
}

static bool expire_waits(const char *text)
{
    return waits(&f.client, (struct kv_request){.op = KV_OP_EXPIRE, .inode = key(text)});
}

TEST(the_expiry_of_a_tree_recalls_only_the_mounts_with_leases_below_it)
{
    create_keys("old/a/b/c/file", "old/z/file");
    create_keys("other/a", "other/b");
    lease(&f.mount, entry("old/a/b/c", "file"));
    lease(&f.mount, entry("old/z", "missing"));
    lease(&f.other_mount, entry("other", "a"));

    assert_true(expire_waits("old"));
    assert_int_equal(f.mount.lease_client.change_count, 2);
    assert_int_equal(f.other_mount.lease_client.change_count, 0);
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(the_expiry_of_a_very_large_tree_recalls_every_mount)
{
    char text[32];
    for (unsigned i = 0; i < 140000; i++) {
        snprintf(text, sizeof text, "old/%u", i);
        assert_false(set_waits(text));
    }
    create_keys("other/a", "other/b");
    lease(&f.mount, entry("other", "a"));

    assert_true(expire_waits("old"));
    assert_int_equal(acknowledge(&f.mount), 1);
}

static void return_leases(struct session *mount, const char *text)
{
    const struct kv_ref refs[] = {kv_ref_id(id_of(text)), kv_ref_id(UINT32_MAX)};
    assert_false(waits(mount, (struct kv_request){.op = KV_OP_RETURN, .inodes = refs, .inode_count = 2}));
}

TEST(no_write_waits_for_a_returned_lease_once_its_recall_is_acknowledged)
{
    create_keys("d/a", "d/b");
    lease(&f.mount, entry("d", "a"));
    lease(&f.mount, entry("d", "b"));
    lease(&f.other_mount, entry("d", "b"));
    return_leases(&f.mount, "d/a");
    return_leases(&f.mount, "d/b");
    assert_int_equal(acknowledge(&f.mount), 0);

    assert_false(set_waits("d/a"));
    assert_true(set_waits("d/b"));
    assert_int_equal(acknowledge(&f.other_mount), 1);
    assert_int_equal(f.mount.lease_client.holder.count, 0);
}

TEST(a_removal_waits_for_the_recall_of_a_returned_name_under_a_permission_lease)
{
    create_keys("d/a", "d/b");
    waits(&f.mount, (struct kv_request){KV_OP_STAT, KV_OPT_SHORT, .inode = kv_ref_id(id_of("d"))});
    lease(&f.mount, entry("d", "a"));
    const struct kv_invalidation name = {.id = id_of("d"), .kind = KV_INVAL_PERMS, .name = bytes_of("a")};
    leases_return(&f.coherence.leases, &f.mount.lease_client.holder,
                  &(struct kv_invalidation){.id = id_of("d/a"), .kind = KV_INVAL_ATTR});
    acknowledge(&f.mount);
    leases_return(&f.coherence.leases, &f.mount.lease_client.holder, &name);

    assert_true(waits(&f.client, (struct kv_request){.op = KV_OP_UNLINK, .inode = key("d/a")}));
    assert_int_equal(acknowledge(&f.mount), 1);
}

TEST(a_return_needs_leases_and_ids)
{
    const struct kv_ref id = kv_ref_id(ROOT_ID), name = key("a");
    store_execute(&f.store, &f.client, &(struct kv_request){KV_OP_RETURN, .inodes = &id, .inode_count = 1}, &f.reply);
    assert_int_equal(f.reply.error, -EINVAL);
    store_execute(&f.store, &f.mount, &(struct kv_request){KV_OP_RETURN, .inodes = &name, .inode_count = 1}, &f.reply);
    assert_int_equal(f.reply.error, -EINVAL);
}

#define CASE(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(a_recall_counts_as_acknowledged_one_cache_lease_after_the_preceding_message),
        CASE(a_silent_mount_delays_writes_once_and_still_gets_its_recalls),
        CASE(a_full_lease_table_is_logged_once_a_minute),
        CASE(an_invalid_cache_lease_is_ignored),
        CASE(a_write_waits_for_the_rename_that_gave_the_file_its_key),
        CASE(a_write_waits_for_a_mount_whose_listing_lacks_the_file),
        CASE(writes_at_any_depth_wait_for_the_rename_of_an_ancestor),
        CASE(a_write_waits_for_both_names_of_an_exchange),
        CASE(a_write_waits_for_any_of_many_hard_links),
        CASE(every_write_waits_for_a_changed_symlink),
        CASE(the_first_write_by_another_session_waits_for_the_mount_that_renamed),
        CASE(a_mount_that_had_not_cached_the_new_name_is_not_waited_for),
        CASE(a_write_waits_for_the_writers_own_outdated_listing),
        CASE(after_a_failover_a_write_below_a_new_name_waits_for_a_mount_that_may_lack_it),
        CASE(a_replayed_reply_waits_for_the_newest_recall_and_not_only_for_that_of_the_last_write),
        CASE(new_top_level_keys_wait_only_briefly_for_a_mount_that_traverses_the_root),
        CASE(a_mount_that_responds_again_is_waited_for_again),
        CASE(a_traversal_lease_still_protects_names_and_permissions),
        CASE(a_listing_ends_a_traversal_lease),
        CASE(a_traversal_lease_is_not_renewed_by_an_ordinary_stat),
        CASE(a_name_whose_lease_was_recalled_with_the_whole_directory_is_waited_for),
        CASE(an_acknowledgement_of_an_unsent_recall_releases_no_reply),
        CASE(a_recall_that_does_not_fit_the_message_needs_its_own_acknowledgement),
        CASE(a_mount_that_renews_but_does_not_acknowledge_expires),
        CASE(a_mount_whose_recall_was_lost_expires),
        CASE(an_untracked_reply_waits_for_a_whole_lease),
        CASE(a_delayed_reply_leases_no_descendant_and_no_post_op_attributes),
        CASE(both_names_of_a_delayed_exchange_are_recalled),
        CASE(the_expiry_of_a_tree_recalls_only_the_mounts_with_leases_below_it),
        CASE(the_expiry_of_a_very_large_tree_recalls_every_mount),
        CASE(no_write_waits_for_a_returned_lease_once_its_recall_is_acknowledged),
        CASE(a_removal_waits_for_the_recall_of_a_returned_name_under_a_permission_lease),
        CASE(a_return_needs_leases_and_ids),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

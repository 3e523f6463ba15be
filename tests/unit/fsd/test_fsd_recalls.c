/* Tests that a recall invalidates the kernel's caches, and is acknowledged only when no program can see stale data. */
#include "kvcore/client/client_internal.h" /* before the global `conn` of the fixture */

#include "tests/support/fsd_fixture.h"

#include "fsd/host/proc.h"
#include "fsd/leases/recalls.h"
#include "tests/support/loop_until.h"

#include <sys/prctl.h>
#include <sys/wait.h>

static struct recalls recalls;
static struct notifier notifier;
static uint64_t acknowledged;
static uv_sem_t permits; /* each post lets one notification complete */

static int on_notification(struct kernel_conn *sender, const struct iovec *iov, int count)
{
    (void)sender;
    if (((const struct fuse_out_header *)iov[0].iov_base)->error == FUSE_NOTIFY_INC_EPOCH)
        return fs.conn->send(fs.conn, iov, count);
    uv_sem_wait(&permits);
    return 0;
}

static void acknowledge(void *user, uint64_t recall_seq)
{
    (void)user;
    acknowledged = recall_seq;
}

static bool has_inode(void *user, uint64_t id)
{
    (void)user;
    return fs_kernel_has_inode(&fs, id);
}

static void on_drained(void *user)
{
    (void)user;
    recalls_on_notified(&recalls);
}

static void on_stopped(void *user) { (void)user; }

static int setup_recalls(void **state)
{
    static struct kernel_conn notified = {.send = on_notification};
    int rc = begin(state);
    assert_int_equal(uv_sem_init(&permits, 0), 0);
    acknowledged = 0;
    store.backend.shared = true;
    fs.notifier = &notifier;
    recalls_init(&recalls, &loop, &fs, &notifier, acknowledge, NULL);
    assert_int_equal(notifier_start(&notifier, &loop, &notified, has_inode, on_drained, NULL), 0);
    recalls_start(&recalls, true);
    recalls_set_leased(&recalls, true);
    fs.lease.session_end_ms = INT64_MAX;
    cache_lease_renew(&fs.lease, INT64_MAX / 2, false);
    return rc;
}

static int teardown_recalls(void **state)
{
    for (int i = 0; i < 8; i++)
        uv_sem_post(&permits);
    recalls_close(&recalls);
    assert_true(notifier_stop(&notifier, on_stopped));
    uv_run(&loop, UV_RUN_DEFAULT);
    uv_sem_destroy(&permits);
    return end(state);
}

static void recall(uint64_t recall_seq, enum kv_invalidation_kind kind, uint64_t id, const char *name)
{
    struct kv_invalidation invalidation = {.kind = kind, .id = id, .name = bytes_of(name)};
    recalls_on_recall(&recalls, &(struct kv_recall){.ticket = recall_seq, .invalidations = &invalidation, .count = 1});
}

static void recall_of_an_uncached_inode_needs_no_notification(void **state)
{
    (void)state;
    recall(5, KV_INVAL_DATA, 77, "");
    assert_int_equal(acknowledged, 5);
}

static void recall_is_acknowledged_after_the_kernel_is_notified(void **state)
{
    (void)state;
    send_lookup(7, "file");
    recall(5, KV_INVAL_DATA, 7, "");
    assert_int_equal(acknowledged, 0);
    uv_timer_stop(&recalls.timer); /* keeps the notification from counting as stuck */
    uv_sem_post(&permits);
    loop_until(&loop, acknowledged);
    assert_int_equal(acknowledged, 5);
}

/* The kernel blocks a notification while a program modifies the directory, and that program may in turn be waiting for
 * this acknowledgement. */
static void stuck_notification_is_acknowledged_after_lock_free_invalidation(void **state)
{
    (void)state;
    epoch_count = 0;
    send_lookup(7, "file");
    recall(5, KV_INVAL_DATA, 7, "");
    kernel_reply_count = 0;
    loop_until(&loop, acknowledged);
    assert_int_equal(acknowledged, 5);
    assert_int_equal(epoch_count, 0);
    assert_int_equal(kernel_reply_count, 1);
    const struct fuse_notify_inval_inode_out *notification = reply_body();
    assert_int_equal(id_of_ino(notification->ino), 7);
    assert_true(notification->off < 0); /* attributes only; invalidating pages could block */
}

static void stuck_name_blocks_its_directory_only_after_a_wait(void **state)
{
    (void)state;
    epoch_count = 0;
    send_lookup(7, "file");
    recall(5, KV_INVAL_DATA, 7, "");
    recall(6, KV_INVAL_ENTRY, 1, "other");
    loop_until(&loop, acknowledged);
    assert_int_equal(acknowledged, 5);
    assert_false(contended_dirs_is_blocked(&fs, 1));
    loop_until(&loop, acknowledged == 6);
    assert_true(contended_dirs_is_blocked(&fs, 1));
    assert_int_equal(epoch_count, 0);
}

static void stuck_names_in_many_directories_cause_no_epoch(void **state)
{
    (void)state;
    enum { FIRST = 2, LAST = CONTENDED_DIRS_MAX + 10 };
    epoch_count = 0;
    for (uint64_t id = FIRST; id <= LAST; id++) {
        assert_int_equal(lookup_counts_add(&fs.inodes, id), 0);
        recall(id, KV_INVAL_ENTRY, id, "name");
    }
    loop_until(&loop, acknowledged == LAST);
    size_t usable = 0;
    for (uint64_t id = FIRST; id <= LAST; id++)
        usable += !contended_dirs_is_blocked(&fs, id) && !unleased_names_has(&fs, id);
    for (int i = 0; i < 2 * LAST; i++)
        uv_sem_post(&permits);
    assert_int_equal(usable, 0);
    assert_int_equal(epoch_count, 0);
}

static void stuck_name_does_not_wait_for_a_change_of_names(void **state)
{
    (void)state;
    epoch_count = 0;
    store.defer_replies = true;
    send_message(FUSE_UNLINK, 1, NULL, 0, "file");
    recall(5, KV_INVAL_ENTRY, 1, "other");
    loop_until(&loop, acknowledged || recalls.waits);
    assert_int_equal(acknowledged, 5);
    assert_int_equal(epoch_count, 0);
    deliver(&(struct kv_reply){.error = -ENOENT});
    assert_int_equal(fs.meta_cache.locking_writes, 0);
}

static void stuck_pages_after_an_invalidated_name_cause_no_epoch(void **state)
{
    (void)state;
    epoch_count = 0;
    recall(5, KV_INVAL_ENTRY, 1, "file");
    recall(6, KV_INVAL_DATA, 1, "");
    uv_sem_post(&permits);
    while (notifier.unsent_entries)
        sched_yield();
    loop_until(&loop, acknowledged == 6);
    assert_int_equal(epoch_count, 0);
}

static void rename_blocks_its_directory_only_if_it_moves_a_recalled_name(void **state)
{
    (void)state;
    const struct fs_dentry recalled = {.dir = 1, .name_len = 1, .name = "a"};
    const struct fs_dentry other = {.dir = 1, .name_len = 1, .name = "b"};
    struct kv_attr moved = {.id = recalled.id};
    const struct kv_reply reply = {.has_post_op = true, .post_op_attrs = &moved, .post_op_count = 1};
    epoch_count = 0;
    dentries_set(&fs.dentries, 1, bytes_of("a"), 0);
    recall(5, KV_INVAL_ENTRY, 1, "a");
    recalls_on_rename(&recalls, &(struct fs_call){.dentry = other, .target = recalled}, &reply);
    assert_false(contended_dirs_is_blocked(&fs, 1));
    recalls_on_rename(&recalls, &(struct fs_call){.dentry = other, .target = recalled, .flags = RENAME_EXCHANGE},
                      &reply);
    assert_true(contended_dirs_is_blocked(&fs, 1));
    recalls_on_rename(&recalls, &(struct fs_call){.dentry = recalled, .target = {.dir = 7, .name_len = 1}}, &reply);
    assert_true(contended_dirs_is_blocked(&fs, 7));
    assert_int_equal(epoch_count, 0);
    moved.id++;
    recalls_on_rename(&recalls, &(struct fs_call){.dentry = recalled, .target = other}, &reply);
    assert_int_equal(epoch_count, 1);
}

/* A chmod holds the directory's lock while a name is recalled. Then a path walk starts. */
static void start_blocked_walk(void)
{
    epoch_count = 0;
    store.defer_replies = fs.barrier->doubts_thread_ids = true;
    send_message(FUSE_SETATTR, 1, &(struct fuse_setattr_in){.valid = FATTR_MODE}, sizeof(struct fuse_setattr_in), NULL);
    recall(5, KV_INVAL_ENTRY, 1, "file");
    loop_until(&loop, acknowledged || recalls.waits);
    assert_int_equal(acknowledged, 5);
    deliver(&(struct kv_reply){.error = -ENOENT});
    store.defer_replies = false;
    store.replies[1] = attr_of(1, S_IFDIR | 0755);
    kernel_reply_count = 0;
    send_message(FUSE_GETATTR, 1, &(struct fuse_getattr_in){0}, sizeof(struct fuse_getattr_in), NULL);
    assert_int_equal(kernel_reply_count, 0);
}

static void path_walk_waits_for_a_stuck_name(void **state)
{
    (void)state;
    start_blocked_walk();
    uv_sem_post(&permits);
    while (notifier.unsent_entries)
        sched_yield();
    loop_until(&loop, kernel_reply_count);
    assert_int_equal(epoch_count, 0);
}

static void path_walk_that_waits_too_long_causes_an_epoch(void **state)
{
    (void)state;
    start_blocked_walk();
    loop_until(&loop, kernel_reply_count);
    assert_int_equal(epoch_count, 1);
}

/* The program would read the file with the stale attributes from its reply, possibly after the write has completed. */
static void acknowledgement_waits_for_an_inode_being_created(void **state)
{
    (void)state;
    send_lookup(7, "file");
    unknown_inodes = 2;
    recall(5, KV_INVAL_DATA, 7, "");
    loop_until(&loop, acknowledged);
    assert_int_equal(unknown_inodes, 0);
    assert_int_equal(recalls.stuck, 1);
}

static void permission_recall_keeps_cached_names(void **state)
{
    (void)state;
    struct kv_reply dir = attr_of(7, S_IFDIR | 0755);
    fs.lease.session_end_ms = INT64_MAX;
    cache_lease_renew(&fs.lease, INT64_MAX / 2, false);
    dir.attr.leased = dir.has_post_op = true;
    dir.post_op_attrs = &dir.attr;
    store.replies[0] = dir;
    send_message(FUSE_MKDIR, 1, &(struct fuse_mkdir_in){.mode = 0755}, sizeof(struct fuse_mkdir_in), "dir");
    recall(5, KV_INVAL_PERMS, 7, "file");
    send_message(FUSE_LOOKUP, 7, NULL, 0, "none");
    assert_int_equal(reply_error(), ENOENT);
    assert_int_equal(store.count, 1);
}

static void submounts_disable_dentry_caching_and_epochs(void **state)
{
    (void)state;
    epoch_count = 0;
    fs.submounts = true;
    recalls_start(&recalls, true);
    assert_false(fs.caches_entries);
    assert_true(notifier.no_epochs);
    recall(5, KV_INVAL_ALL, 1, "");
    assert_int_equal(epoch_count, 0);
}

static void recall_of_a_whole_directory_is_acknowledged_immediately(void **state)
{
    (void)state;
    recall(5, KV_INVAL_ALL, 1, "");
    assert_int_equal(acknowledged, 5);
    assert_int_equal(notifier.epochs, 1);
}

static void recall_of_all_names_expires_each_without_an_epoch(void **state)
{
    (void)state;
    fs.recalls = &recalls;
    send_lookup(7, "a");
    send_lookup(8, "b");
    recall(5, KV_INVAL_NAMES, 1, "");
    assert_int_equal(notifier.queued_entries, 2);
    loop_until(&loop, acknowledged);
    assert_true(contended_dirs_is_blocked(&fs, 1));
    assert_int_equal(notifier.epochs, 0);
}

static void recall_of_all_names_needs_an_epoch_only_while_one_is_unrecorded(void **state)
{
    (void)state;
    dentries_set(&fs.dentries, 1, bytes_of("absent"), 0);
    dentries_set_timeout(&fs.dentries, 1, bytes_of("absent"), clock_now_ms() + 3600000);
    recall(5, KV_INVAL_NAMES, 1, "");
    assert_int_equal(notifier.epochs, 0);
    for (uint64_t i = 0; i < DENTRIES_NEGATIVE_MAX; i++)
        dentries_set(&fs.dentries, 2 + i, bytes_of("absent"), 0);
    recall(6, KV_INVAL_NAMES, 1, "");
    assert_int_equal(notifier.epochs, 1);
}

/* An older server sends this when its lease table is full. */
static void recall_of_a_whole_file_causes_no_epoch(void **state)
{
    (void)state;
    send_lookup(7, "file");
    recall(5, KV_INVAL_ALL, 7, "");
    loop_until(&loop, acknowledged);
    assert_int_equal(notifier.epochs, 0);
}

static void contended_directory_is_blocked_only_for_a_valid_dentry(void **state)
{
    (void)state;
    fs.recalls = &recalls;
    fs.barrier->doubts_thread_ids = true;
    send_lookup(7, "early");
    store.replies[store.count] = (struct kv_reply){.error = -ENOENT};
    send_message(FUSE_UNLINK, 1, NULL, 0, "file");
    recall(5, KV_INVAL_ENTRY, 1, "other");
    assert_true(contended_dirs_has(&fs, 1));
    send_lookup(8, "late");
    recall(6, KV_INVAL_ENTRY, 1, "late");
    assert_int_equal(acknowledged, 6);
    assert_false(contended_dirs_is_blocked(&fs, 1));
    recall(7, KV_INVAL_ENTRY, 1, "early");
    loop_until(&loop, acknowledged == 7);
    assert_true(contended_dirs_is_blocked(&fs, 1));
}

static void list_root(uint64_t offset, const struct kv_entry *entry)
{
    const struct fuse_read_in in = {.offset = offset, .size = 4096};
    store.count = 0;
    store.replies[0] = (struct kv_reply){.kind = KV_REPLY_ENTRIES, .entries = entry, .count = entry != NULL};
    store.replies[1] = (struct kv_reply){.kind = KV_REPLY_ENTRIES};
    send_message(FUSE_READDIRPLUS, 1, &in, sizeof in, NULL);
    assert_int_equal(reply_error(), 0);
}

static void contended_directory_is_listed_with_attributes_only_after_a_miss(void **state)
{
    (void)state;
    const struct kv_entry entry = {.name = bytes_of("listed"), .cookie = 9, .attr = {.id = 7, .mode = S_IFREG}};
    fs.recalls = &recalls;
    assert_true(contended_dirs_block(&fs, 1, 1));
    list_root(0, &entry);
    assert_false(fs_kernel_has_inode(&fs, 7));
    send_lookup(8, "other");
    list_root(0, &entry);
    assert_true(fs_kernel_has_inode(&fs, 7));
}

static void end_of_a_contended_listing_is_fetched_with_its_first_page(void **state)
{
    (void)state;
    const struct kv_entry entry = {.name = bytes_of("listed"), .cookie = 9, .attr = {.id = 7, .mode = S_IFREG}};
    assert_true(contended_dirs_block(&fs, 1, 1));
    list_root(9, NULL);
    list_root(0, &entry);
    assert_int_equal(store.count, 2);
    assert_false(contended_dirs_is_end(&fs, 1, 8));
    list_root(9, NULL);
    assert_int_equal(store.count, 0);
    store.replies[0] = (struct kv_reply){.kind = KV_REPLY_ENTRIES, .entries = &entry, .count = 1};
    contended_dirs_prefetch_end(&fs, 1, 1000);
    assert_false(contended_dirs_is_end(&fs, 1, 9));
}

static void reply_is_not_cached_after_a_recall_or_without_leases(void **state)
{
    (void)state;
    struct fs_call call = {.fs = &fs, .recall_count = fs.recall_count};
    assert_true(fs_may_cache(&call, 0, true));
    assert_false(fs_may_cache(&call, 0, false));
    recall(5, KV_INVAL_ATTR, 77, "");
    assert_false(fs_may_cache(&call, 0, true));
    send_lookup(7, "file");
    kernel_reply_count = 0;
    recalls_set_leased(&recalls, false);
    assert_int_equal(kernel_reply_count, 2); /* the root and the file */
    call.recall_count = fs.recall_count;
    assert_false(fs_may_cache(&call, 0, true));
}

/* Returns the number of notifications that precede the reply. */
static size_t unlink_as(const char *name, uint64_t removed_id)
{
    store.replies[store.count] = (struct kv_reply){.uint = removed_id};
    kernel_reply_count = 0;
    send_message(FUSE_UNLINK, 1, NULL, 0, name);
    return kernel_reply_count - 1;
}

static void unlink_of_a_replaced_name_invalidates_the_removed_inode(void **state)
{
    (void)state;
    fs.recalls = &recalls;
    send_lookup(7, "a");
    send_lookup(8, "b");
    send_lookup(9, "c");
    assert_int_equal(unlink_as("a", 7), 0);
    assert_int_equal(unlink_as("b", 9), 1);
}

/* The thread may stall after the reply, and the kernel then keeps using the old dentry. */
static void remove_name_and_lose_the_leases(uint32_t thread)
{
    fs.recalls = &recalls;
    send_lookup(7, "a");
    caller_pid = thread;
    assert_int_equal(unlink_as("a", 7), 0);
    caller_pid = 0;
    unleased_names_mark_all(&fs);
}

static void name_check_waits_for_a_change_from_before_the_loss_of_the_leases(void **state)
{
    (void)state;
    remove_name_and_lose_the_leases((uint32_t)getpid());
    size_t requests = store.count;
    assert_int_equal(name_checks_poll(&fs, 1, clock_now_ms()), NAME_CHECK_UNDECIDED);
    assert_int_equal(store.count, requests);
}

static void name_check_compares_a_name_that_a_hidden_thread_has_removed(void **state)
{
    (void)state;
    remove_name_and_lose_the_leases(0);
    store.replies[store.count] = attr_of(8, S_IFREG | 0644); /* another host has created the name again */
    assert_int_equal(name_checks_poll(&fs, 1, clock_now_ms()), NAME_CHECK_STALE);
}

static void removed_name_outlasts_the_misses_that_follow(void **state)
{
    (void)state;
    remove_name_and_lose_the_leases(0);
    for (uint64_t i = 0; i <= DENTRIES_NEGATIVE_MAX; i++)
        dentries_set(&fs.dentries, 2 + i, bytes_of("absent"), 0);
    store.replies[store.count] = attr_of(8, S_IFREG | 0644);
    assert_int_equal(name_checks_poll(&fs, 1, clock_now_ms()), NAME_CHECK_STALE);
    unleased_names_expire(&fs, 1);
    assert_int_equal(notifier.queued_entries, 1);
}

/* Returns a process that stays in open(2), which the kernel would repeat after ESTALE. */
static pid_t start_blocked_open(const char *fifo)
{
    assert_int_equal(mkfifo(fifo, 0600), 0);
    pid_t child = fork();
    if (child == 0)
        _exit(prctl(PR_SET_PDEATHSIG, SIGKILL) < 0 || open(fifo, O_RDONLY) < 0);
    return child;
}

/* Returns the reply to a getattr whose caller may hold the lock that the expiry of a changed name needs. An
 * earlier create of that caller has got ESTALE. */
static int getattr_in_deadlock(bool has_opened_since)
{
    static struct client client;
    char dir[] = "/tmp/kvfs-fifo-XXXXXX", fifo[sizeof dir + 2];
    assert_non_null(mkdtemp(dir));
    snprintf(fifo, sizeof fifo, "%s/f", dir);
    pid_t child = start_blocked_open(fifo);
    enum proc_syscall_kind call;
    while ((call = proc_syscall_classify(child)) != PROC_SYSCALL_NAME_CHANGE && call != PROC_SYSCALL_UNKNOWN)
        sched_yield();
    fs.recalls = &recalls;
    send_lookup(7, "a");
    fs.client = &client;
    caller_pid = (uint32_t)child;
    store.replies[store.count] = failure(-EEXIST);
    send_message(FUSE_CREATE, 1, &(struct fuse_create_in){.mode = 0644}, sizeof(struct fuse_create_in), "b");
    assert_int_equal(reply_error(), ESTALE);
    if (has_opened_since)
        send_message(FUSE_OPEN, 7, &(struct fuse_open_in){0}, sizeof(struct fuse_open_in), NULL);
    lookup_counts_set_flag(&fs.inodes, 1, LOOKUP_LONG_NAMES);
    unleased_names_mark_all(&fs);
    for (size_t i = store.count; i < REQUESTS_MAX; i++)
        store.replies[i] = attr_of(1, S_IFDIR | 0755); /* for the root, and as another inode for the name */
    send_message(FUSE_GETATTR, 1, &(struct fuse_getattr_in){0}, sizeof(struct fuse_getattr_in), NULL);
    loop_until(&loop, LIST_EMPTY(&conn.pending));
    fs.client = NULL;
    caller_pid = 0;
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
    assert_true(unlink(fifo) == 0 && rmdir(dir) == 0);
    if (call == PROC_SYSCALL_UNKNOWN)
        skip();
    return reply_error();
}

static void call_is_not_restarted_after_another_estale(void **state)
{
    (void)state;
    assert_int_equal(getattr_in_deadlock(false), 0);
    assert_int_equal(notifier.epochs, 1);
}

static void call_is_restarted_after_the_estale_of_an_earlier_call(void **state)
{
    (void)state;
    assert_int_equal(getattr_in_deadlock(true), ESTALE);
    assert_int_equal(notifier.epochs, 0);
}

static void repeated_expiry_requests_are_coalesced(void **state)
{
    (void)state;
    kernel_reply_count = 0;
    for (int i = 0; i < 100; i++)
        recalls_expire_soon(&recalls);
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(kernel_reply_count, 1); /* the root */
}

#define TEST_RECALL(name) cmocka_unit_test_setup_teardown(name, setup_recalls, teardown_recalls)

/* The second lookup is a revalidation, by a thread that the mount cannot observe. */
static void revalidate_name(void)
{
    fs.recalls = &recalls;
    fs.barrier->doubts_thread_ids = true;
    send_lookup(7, "a");
    store.replies[store.count] = attr_of(7, S_IFREG | 0644);
    store.replies[store.count].attr.leased = true;
    send_message(FUSE_LOOKUP, 1, NULL, 0, "a");
}

static void contended_directory_does_not_rely_on_the_expiry_of_a_revalidated_name(void **state)
{
    (void)state;
    revalidate_name();
    send_lookup(8, "b");
    assert_true(contended_dirs_block(&fs, 1, 1));
    assert_int_equal(contended_dirs_expiry_seq(&fs, 1, bytes_of("a")), UINT64_MAX);
    assert_in_range(contended_dirs_expiry_seq(&fs, 1, bytes_of("b")), 1, 2);
}

static void recall_revalidated_name(void)
{
    revalidate_name();
    recall(5, KV_INVAL_NAMES, 1, "");
    assert_true(unleased_names_has(&fs, 1));
}

static void verify_name(uint64_t id, bool leased)
{
    store.replies[store.count] = (struct kv_reply){.attr = {.id = id, .leased = leased}};
    revalidations_verify(&fs, 1, INT64_MAX);
}

static void unchanged_revalidated_name_is_verified_until_it_has_a_lease(void **state)
{
    (void)state;
    int64_t earlier_ms = clock_now_ms() - 1;
    recall_revalidated_name();
    int64_t later_ms = clock_now_ms();
    assert_false(revalidations_has_unverified(&fs, 1, earlier_ms));
    assert_true(revalidations_has_unverified(&fs, 1, later_ms));
    while (clock_now_ms() == later_ms)
        continue;
    verify_name(7, false);
    assert_false(revalidations_has_unverified(&fs, 1, later_ms));
    assert_true(unleased_names_has(&fs, 1));
    verify_name(7, true);
    assert_false(unleased_names_has(&fs, 1));
    assert_int_equal(notifier.queued_entries, 1);
}

static void changed_revalidated_name_blocks_until_it_is_unhashed(void **state)
{
    (void)state;
    recall_revalidated_name();
    verify_name(8, true);
    assert_int_equal(notifier.queued_entries, 2);
    assert_true(unleased_names_has(&fs, 1));
    for (int i = 0; i < 4; i++)
        uv_sem_post(&permits);
    loop_until(&loop, !unleased_names_has(&fs, 1));
    assert_int_equal(notifier.epochs, 0);
}

static bool hidden_lookup_keeps_timeout(uint64_t id, uint32_t mode, uint32_t links)
{
    struct kernel_request req = {0};
    const struct fs_call call = {.fs = &fs, .req = &req, .dentry = {.dir = 1, .name = "a", .name_len = 1}};
    return revalidations_on_lookup(&call, &(struct kv_attr){.id = id, .mode = mode, .nlink = links}, 60) >= 60;
}

static void hidden_revalidations_are_limited_until_an_inode_is_forgotten(void **state)
{
    (void)state;
    revalidate_name();
    for (uint64_t i = 1; i < REVALIDATIONS_HIDDEN_MAX; i++)
        assert_true(hidden_lookup_keeps_timeout(100 + i, S_IFREG, 1));
    assert_false(hidden_lookup_keeps_timeout(8, S_IFREG, 1));
    assert_true(hidden_lookup_keeps_timeout(7, S_IFREG, 1));
    fs_forget(&fs, 101, 1);
    assert_true(hidden_lookup_keeps_timeout(8, S_IFREG, 1));
    assert_true(hidden_lookup_keeps_timeout(9, S_IFDIR, 1));
}

/* The mount could not tell under which of its names the thread has found the file. */
static void hidden_revalidation_of_a_hard_link_gets_no_timeout(void **state)
{
    (void)state;
    revalidate_name();
    assert_false(hidden_lookup_keeps_timeout(8, S_IFREG, 2));
    assert_true(hidden_lookup_keeps_timeout(8, S_IFREG, 1));
    assert_true(hidden_lookup_keeps_timeout(9, S_IFDIR, 2));
}

static void running_thread_gains_cpu_time(void **state)
{
    (void)state;
    uint64_t first, ticks;
    assert_int_equal(proc_stat_read(0, &first), 0);
    assert_int_equal(proc_stat_read(getpid(), &first), 'R');
    do
        assert_int_equal(proc_stat_read(getpid(), &ticks), 'R');
    while (ticks == first);
    assert_true(ticks > first);
}

/* The root stands for a directory whose names were cached before it was spread. */
static void top_directory_with_long_names_stays_unleased_until_they_are_expired(void **state)
{
    (void)state;
    fs.lease = (struct cache_lease){0};
    unleased_names_mark_all(&fs);
    assert_false(unleased_names_has(&fs, 1));
    lookup_counts_set_flag(&fs.inodes, 1, LOOKUP_LONG_NAMES);
    unleased_names_mark_all(&fs);
    assert_true(unleased_names_has(&fs, 1));
    unleased_names_expire(&fs, 1);
    assert_false(unleased_names_has(&fs, 1));
}

static unsigned missing_attempts;

/* The kernel creates inode 7 only after two attempts to invalidate it. */
static int send_to_slow_kernel(struct kernel_conn *sender, const struct iovec *iov, int count)
{
    (void)sender, (void)count;
    bool is_inode = ((const struct fuse_out_header *)iov[0].iov_base)->error == FUSE_NOTIFY_INVAL_INODE;
    return is_inode && *(const uint64_t *)iov[1].iov_base == ino_of_id(7) && ++missing_attempts < 3 ? -ENOENT : 0;
}

static void inode_that_appears_after_a_disconnect_expires_without_the_notifier(void **state)
{
    (void)state;
    send_lookup(7, "file");
    fs.conn->send = send_to_slow_kernel;
    recalls_set_leased(&recalls, false);
    loop_until(&loop, missing_attempts == 3);
    assert_int_equal(recalls.unexpired.len, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST_RECALL(recall_of_an_uncached_inode_needs_no_notification),
        TEST_RECALL(recall_is_acknowledged_after_the_kernel_is_notified),
        TEST_RECALL(stuck_notification_is_acknowledged_after_lock_free_invalidation),
        TEST_RECALL(stuck_name_blocks_its_directory_only_after_a_wait),
        TEST_RECALL(stuck_names_in_many_directories_cause_no_epoch),
        TEST_RECALL(stuck_name_does_not_wait_for_a_change_of_names),
        TEST_RECALL(stuck_pages_after_an_invalidated_name_cause_no_epoch),
        TEST_RECALL(rename_blocks_its_directory_only_if_it_moves_a_recalled_name),
        TEST_RECALL(path_walk_waits_for_a_stuck_name),
        TEST_RECALL(path_walk_that_waits_too_long_causes_an_epoch),
        TEST_RECALL(acknowledgement_waits_for_an_inode_being_created),
        TEST_RECALL(permission_recall_keeps_cached_names),
        TEST_RECALL(recall_of_a_whole_directory_is_acknowledged_immediately),
        TEST_RECALL(recall_of_all_names_expires_each_without_an_epoch),
        TEST_RECALL(recall_of_all_names_needs_an_epoch_only_while_one_is_unrecorded),
        TEST_RECALL(recall_of_a_whole_file_causes_no_epoch),
        TEST_RECALL(contended_directory_is_blocked_only_for_a_valid_dentry),
        TEST_RECALL(contended_directory_does_not_rely_on_the_expiry_of_a_revalidated_name),
        TEST_RECALL(contended_directory_is_listed_with_attributes_only_after_a_miss),
        TEST_RECALL(end_of_a_contended_listing_is_fetched_with_its_first_page),
        TEST_RECALL(submounts_disable_dentry_caching_and_epochs),
        TEST_RECALL(unlink_of_a_replaced_name_invalidates_the_removed_inode),
        TEST_RECALL(name_check_waits_for_a_change_from_before_the_loss_of_the_leases),
        TEST_RECALL(name_check_compares_a_name_that_a_hidden_thread_has_removed),
        TEST_RECALL(removed_name_outlasts_the_misses_that_follow),
        TEST_RECALL(call_is_not_restarted_after_another_estale),
        TEST_RECALL(call_is_restarted_after_the_estale_of_an_earlier_call),
        TEST_RECALL(repeated_expiry_requests_are_coalesced),
        TEST_RECALL(reply_is_not_cached_after_a_recall_or_without_leases),
        TEST_RECALL(top_directory_with_long_names_stays_unleased_until_they_are_expired),
        TEST_RECALL(unchanged_revalidated_name_is_verified_until_it_has_a_lease),
        TEST_RECALL(changed_revalidated_name_blocks_until_it_is_unhashed),
        TEST_RECALL(hidden_revalidation_of_a_hard_link_gets_no_timeout),
        TEST_RECALL(hidden_revalidations_are_limited_until_an_inode_is_forgotten),
        TEST_RECALL(running_thread_gains_cpu_time),
        TEST_RECALL(inode_that_appears_after_a_disconnect_expires_without_the_notifier),
    };
    return cmocka_run_group_tests_name("fsd_recalls", tests, NULL, NULL);
}

/* Tests the file with a client's learned addresses. test_link_machine.c tests how a client uses them. */
#include "kvcore/client/address_cache.h"

#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <linux/openat2.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

#define STORE "kvs://a,b,c"
#define NODES "d:7400 [::1]:7401"

enum { ATTEMPTS_MAX = 20 };

static char top[256], dir[300], file[400];
static struct address_cache cache;
static bool stalls_workers;

static const char *load_with(const char *store, const char *system_dir)
{
    static struct address address;
    struct errmsg errmsg;
    int attempts = 0;
    assert_int_equal(address_parse(store, &address, &errmsg), 0);
    do { /* a busy machine may pause the worker beyond its timeout */
        assert_true(attempts++ < ATTEMPTS_MAX);
        address_cache_init(&cache, false);
        cache.system_dir = system_dir;
        address_cache_load(&cache, &address);
    } while (cache.worker.pid && !stalls_workers);
    return cache.store.nodes;
}

static const char *load(const char *store) { return load_with(store, NULL); }

static void update(uint64_t cluster, const char *nodes)
{
    struct cached_store store = {.cluster = cluster};
    snprintf(store.nodes, sizeof store.nodes, "%s", nodes);
    address_cache_update(&cache, &store);
    cache.worker.deadline_ms += 60000; /* fsync may be slow */
    address_cache_flush(&cache);
}

static int setup(void **state)
{
    (void)state;
    snprintf(top, sizeof top, "%s/addresses.XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    assert_non_null(mkdtemp(top));
    snprintf(dir, sizeof dir, "%s/cache/kvfs", top);
    setenv("KV_ADDRESS_CACHE", dir, true);
    load(STORE);
    update(7, NODES);
    snprintf(file, sizeof file, "%s/%016" PRIx64, dir, cache.key);
    return 0;
}

static int remove_entry(const char *path, const struct stat *status, int kind, struct FTW *walk)
{
    (void)status, (void)kind, (void)walk;
    return remove(path);
}

static int teardown(void **state)
{
    (void)state;
    return nftw(top, remove_entry, 4, FTW_DEPTH | FTW_PHYS);
}

static void write_file(const char *data, size_t len)
{
    int fd = open(file, O_WRONLY | O_TRUNC);
    assert_int_equal(write(fd, data, len), len);
    close(fd);
}

static void only_the_same_scheme_and_hosts_share_a_file(void **state)
{
    (void)state;
    assert_string_equal(load("kvs://ann:secret@C,a:7400,b/jobs"), NODES);
    assert_int_equal(cache.store.cluster, 7);
    assert_string_equal(load("kv://a,b,c"), "");
    assert_string_equal(load("kvs://a,b"), "");
    assert_string_equal(load("kvs://a,b,c:7401"), "");
    assert_string_equal(load("kvs+hash://a,b,c"), "");
    assert_string_equal(load("kvs+sentinel://a:7400,b:7400,c:7400/main"), "");
}

static void the_file_is_written_only_for_a_change(void **state)
{
    (void)state;
    assert_int_equal(unlink(file), 0);
    update(7, "[::1]:7401 d:7400");
    load(STORE);
    update(7, "");
    assert_int_equal(access(file, F_OK), -1);
    update(7, NODES);
    update(8, NODES);
    load(STORE);
    assert_int_equal(cache.store.cluster, 8);
    update(9, "");
    assert_string_equal(load(STORE), "");
}

static void a_truncated_or_changed_file_is_ignored_and_replaced(void **state)
{
    char line[256];
    (void)state;
    int fd = open(file, O_RDONLY);
    ssize_t len = read(fd, line, sizeof line);
    close(fd);
    assert_true(len > 0);
    for (ssize_t i = 0; i < len; i++) {
        write_file(line, (size_t)i);
        assert_string_equal(load(STORE), "");
        line[i] ^= 1;
        write_file(line, (size_t)len);
        assert_string_equal(load(STORE), "");
        line[i] ^= 1;
    }
    assert_int_equal(truncate(file, 1 << 20), 0);
    assert_string_equal(load(STORE), "");
    update(7, NODES);
    assert_string_equal(load(STORE), NODES);
}

static void a_file_that_others_can_replace_is_ignored(void **state)
{
    (void)state;
    assert_int_equal(chmod(file, 0664), 0);
    assert_string_equal(load(STORE), "");
    assert_int_equal(chmod(file, 0644) | chmod(dir, 01777), 0);
    assert_string_equal(load(STORE), "");
    assert_int_equal(chmod(dir, 0755), 0);
    assert_string_equal(load(STORE), NODES);
}

static void a_file_or_directory_of_another_user_is_ignored(void **state)
{
    (void)state;
    if (geteuid() != 0 || chown(file, 1234, 0) < 0) {
        puts("skipped: needs root to change an owner");
        skip();
    }
    assert_string_equal(load(STORE), "");
    assert_int_equal(chown(file, 0, 0) | chown(dir, 1234, 0), 0);
    assert_string_equal(load(STORE), "");
}

static void a_symlink_or_a_fifo_is_ignored(void **state)
{
    char moved[sizeof file + 8];
    (void)state;
    snprintf(moved, sizeof moved, "%s.moved", file);
    assert_int_equal(rename(file, moved), 0);
    assert_int_equal(symlink(moved, file), 0);
    assert_string_equal(load(STORE), "");
    assert_int_equal(unlink(file), 0);
    assert_int_equal(mkfifo(file, 0600), 0);
    assert_string_equal(load(STORE), "");
}

static void a_failed_write_is_repeated_after_a_backoff(void **state)
{
    (void)state;
    assert_int_equal(unlink(file), 0);
    assert_int_equal(mkdir(file, 0755), 0);
    update(7, "e:7400");
    assert_true(cache.save_error < 0);
    int64_t first_ms = cache.backoff_ms;
    cache.retry_ms = 0;
    update(7, "e:7400");
    assert_true(cache.backoff_ms > first_ms);
    assert_int_equal(rmdir(file), 0);
    cache.retry_ms += 3600000;
    update(7, "e:7400");
    assert_int_equal(access(file, F_OK), -1);
    cache.retry_ms = 0;
    update(7, "e:7400");
    assert_string_equal(load(STORE), "e:7400");
}

static void the_newer_of_a_users_file_and_roots_is_used(void **state)
{
    (void)state;
    setenv("KV_ADDRESS_CACHE", top, true);
    assert_string_equal(load_with(STORE, dir), NODES);
    update(7, "e:7400");
    assert_int_equal(utimensat(AT_FDCWD, file, (struct timespec[]){{1, 0}, {1, 0}}, 0), 0);
    assert_string_equal(load_with(STORE, dir), "e:7400");
    assert_int_equal(utimensat(AT_FDCWD, file, (struct timespec[]){{1, 0}, {INT32_MAX, 0}}, 0), 0);
    assert_string_equal(load_with(STORE, dir), NODES);
}

static void an_empty_variable_disables_the_cache(void **state)
{
    (void)state;
    setenv("KV_ADDRESS_CACHE", "", true);
    address_cache_init(&cache, false);
    assert_string_equal(cache.dir, "");
    assert_null(cache.system_dir);
}

static void a_shard_that_joins_or_leaves_a_cluster_is_the_same_store(void **state)
{
    (void)state;
    assert_true(address_cache_is_other_store(&cache, &(struct cached_store){.cluster = 8}));
    cache.store.shard = 3;
    assert_false(address_cache_is_other_store(&cache, &(struct cached_store){.shard = 3}));
    cache.store.cluster = 0;
    assert_false(address_cache_is_other_store(&cache, &(struct cached_store){.cluster = 8, .shard = 3}));
    assert_true(address_cache_is_other_store(&cache, &(struct cached_store){.shard = 4}));
}

static bool is_always_in_mount(struct address_cache *self, const char *path)
{
    (void)self, (void)path;
    return true;
}

static void a_directory_that_has_moved_into_the_mount_is_not_written(void **state)
{
    (void)state;
    cache.is_in_mount = is_always_in_mount;
    update(7, "e:7400");
    assert_true(cache.save_error < 0);
    assert_string_equal(load(STORE), NODES);
}

static bool terminate_worker(struct address_cache *self, const char *path)
{
    (void)self, (void)path;
    return raise(SIGTERM) != 0;
}

static void a_save_that_a_signal_ends_is_repeated_at_once(void **state)
{
    (void)state;
    cache.is_in_mount = terminate_worker;
    address_cache_update(&cache, &(struct cached_store){.cluster = 7, .nodes = "e:7400"});
    cache.is_in_mount = NULL;
    assert_int_equal(waitid(P_PID, (id_t)cache.worker.pid, &(siginfo_t){0}, WEXITED | WNOWAIT), 0);
    update(7, "e:7400");
    assert_int_equal(cache.save_error, 0);
    assert_string_equal(load(STORE), "e:7400");
}

static void stall_worker(void)
{
    if (stalls_workers)
        _exit((int)sleep(30));
}

static void assert_worker_killed(void)
{
    int status;
    stalls_workers = false;
    assert_int_equal(waitpid(cache.worker.pid, &status, 0), cache.worker.pid);
    close(cache.worker.fd);
    assert_true(WIFSIGNALED(status));
}

static void a_worker_that_times_out_is_killed(void **state)
{
    (void)state;
    assert_int_equal(pthread_atfork(NULL, NULL, stall_worker), 0);
    stalls_workers = true;
    address_cache_update(&cache, &(struct cached_store){.cluster = 7, .nodes = "e:7400"});
    cache.worker.deadline_ms = 0;
    address_cache_flush(&cache);
    assert_true(cache.save_error < 0);
    assert_worker_killed();
    char through_proc[sizeof dir + 16];
    snprintf(through_proc, sizeof through_proc, "/proc/self/root%s", dir); /* leaves the root file system */
    setenv("KV_ADDRESS_CACHE", through_proc, true);
    stalls_workers = true;
    assert_string_equal(load(STORE), "");
    assert_worker_killed();
    cache.worker.pid = 0;
    update(7, "e:7400"); /* a command must not wait for the directory a second time */
    assert_string_equal(load(STORE), NODES);
}

static unsigned fork_count;

static void count_fork(void) { fork_count++; }

static void a_load_from_the_root_file_system_needs_no_worker(void **state)
{
    const struct open_how how = {.flags = O_PATH, .resolve = RESOLVE_NO_XDEV | 0x20 /* RESOLVE_CACHED */};
    (void)state;
    int fd = (int)syscall(SYS_openat2, AT_FDCWD, file, &how, sizeof how);
    if (fd < 0) {
        puts("skipped: needs Linux 5.12, and $TMPDIR on the root file system");
        skip();
    }
    assert_int_equal(pthread_atfork(count_fork, NULL, NULL), 0);
    int attempts = 0;
    do { /* RESOLVE_CACHED fails if any process mounts or unmounts during the walk */
        assert_true(attempts++ < ATTEMPTS_MAX);
        fork_count = 0;
        assert_string_equal(load(STORE), NODES); /* `fd` keeps the path in the dentry cache */
    } while (fork_count);
    close(fd);
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(only_the_same_scheme_and_hosts_share_a_file),
        TEST(the_file_is_written_only_for_a_change),
        TEST(a_truncated_or_changed_file_is_ignored_and_replaced),
        TEST(a_file_that_others_can_replace_is_ignored),
        TEST(a_file_or_directory_of_another_user_is_ignored),
        TEST(a_symlink_or_a_fifo_is_ignored),
        TEST(a_failed_write_is_repeated_after_a_backoff),
        TEST(the_newer_of_a_users_file_and_roots_is_used),
        TEST(an_empty_variable_disables_the_cache),
        TEST(a_shard_that_joins_or_leaves_a_cluster_is_the_same_store),
        TEST(a_directory_that_has_moved_into_the_mount_is_not_written),
        TEST(a_save_that_a_signal_ends_is_repeated_at_once),
        TEST(a_worker_that_times_out_is_killed),
        TEST(a_load_from_the_root_file_system_needs_no_worker),
    };
    return cmocka_run_group_tests_name("address_cache", tests, NULL, NULL);
}

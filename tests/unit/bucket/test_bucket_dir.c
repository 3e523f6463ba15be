/* Tests the bucket in a directory, its jobs, and the threads that run them. */
#include "kvcore/base/error.h"
#include "kvcore/bucket/bucket_threads.h"

#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum { STORE_ID = 0xabc, ID = 0x401 };

#define STORE_DIR "bucket/kvfs-0000000000000abc"
#define OBJECT    STORE_DIR "/01/0000000000000401"

static char top[64];
static struct bucket *bucket;
static unsigned series; /* of the last bucket that was created */

static int setup(void **state)
{
    (void)state;
    strcpy(top, "/tmp/kvfs-test-bucket-XXXXXX");
    umask(0);
    if (!mkdtemp(top) || chdir(top) < 0)
        return -1;
    bucket = bucket_dir_new("bucket", STORE_ID, ".");
    uint64_t hash;
    return bucket->ops->create(bucket, &hash);
}

static int remove_entry(const char *path, const struct stat *status, int type, struct FTW *walk)
{
    (void)status, (void)type, (void)walk;
    return remove(path);
}

static int teardown(void **state)
{
    (void)state;
    if (bucket)
        bucket->ops->free(bucket);
    return chdir("/") < 0 ? -1 : nftw(top, remove_entry, 4, FTW_DEPTH | FTW_PHYS);
}

static const char *name_of(uint64_t id)
{
    static char name[BUCKET_NAME_BYTES];
    bucket_format_name(id, name);
    return name;
}

static int put(uint64_t id, const char *text) { return bucket->ops->put(bucket, name_of(id), bytes_of(text), 0, NULL); }

static int get(uint64_t id, size_t length)
{
    char data[16];
    return bucket->ops->get(bucket, name_of(id), data, length, NULL);
}

static int remove_object(uint64_t id) { return bucket->ops->remove(bucket, name_of(id), NULL); }

/* Returns the number of objects in the partition, or an error. */
static int count(unsigned partition)
{
    struct buf ids = {0};
    int rc = bucket->ops->list(bucket, partition, &ids, NULL), found = (int)(ids.len / sizeof(uint64_t));
    buf_close(&ids);
    return rc < 0 ? rc : found;
}

static mode_t mode_of(const char *path)
{
    struct stat status;
    assert_int_equal(lstat(path, &status), 0);
    return status.st_mode;
}

/* --- syncs --- */

enum { SYNCS_MAX = 8 };

/* Only put_and_record_syncs records, so the tests that have threads never write to this. */
static struct sync_log {
    bool is_recording;
    unsigned count;
    unsigned failing;             /* the number of the sync that fails, from 1 on; or 0 */
    struct stat files[SYNCS_MAX]; /* at the time of each sync */
} syncs;

int __real_fsync(int fd), __real_fdatasync(int fd);
int __wrap_fsync(int fd), __wrap_fdatasync(int fd);

static int record_sync(int fd)
{
    assert_true(syncs.count < SYNCS_MAX);
    assert_int_equal(fstat(fd, &syncs.files[syncs.count]), 0);
    if (++syncs.count != syncs.failing)
        return 0;
    errno = EIO;
    return -1;
}

int __wrap_fsync(int fd) { return syncs.is_recording ? record_sync(fd) : __real_fsync(fd); }
int __wrap_fdatasync(int fd) { return syncs.is_recording ? record_sync(fd) : __real_fdatasync(fd); }

static int put_and_record_syncs(const char *name, const char *text, unsigned failing)
{
    syncs = (struct sync_log){.is_recording = true, .failing = failing};
    int rc = bucket->ops->put(bucket, name, bytes_of(text), 0, nullptr);
    syncs.is_recording = false;
    return rc;
}

/* Returns whether the file or directory was synced when it had its present size. */
static bool was_synced(const char *path)
{
    struct stat status;
    assert_int_equal(stat(path, &status), 0);
    for (unsigned i = 0; i < syncs.count; i++)
        if (syncs.files[i].st_ino == status.st_ino && syncs.files[i].st_size == status.st_size)
            return true;
    return false;
}

/* After an upload, the node frees the bytes in memory, and its next snapshot has only the object's id. */
static void an_upload_syncs_the_object_and_each_new_name(void **)
{
    assert_int_equal(put_and_record_syncs(name_of(ID), "hello", 0), 0);
    assert_true(was_synced(OBJECT));
    assert_true(was_synced(STORE_DIR "/01"));
    assert_true(was_synced(STORE_DIR));
}

static void a_new_or_rewritten_owner_is_synced(void **)
{
    assert_int_equal(put_and_record_syncs("owner", "the first", 0), 0);
    assert_true(was_synced(STORE_DIR "/owner"));
    assert_true(was_synced(STORE_DIR));

    assert_int_equal(put_and_record_syncs("owner", "second", 0), 0);
    assert_true(was_synced(STORE_DIR "/owner"));
}

static void an_upload_fails_if_any_of_its_syncs_fails(void **)
{
    assert_int_equal(put_and_record_syncs(name_of(ID), "hello", 0), 0);
    unsigned sync_count = syncs.count;
    assert_true(sync_count > 0);

    /* Each upload goes to a new partition, like the first. */
    for (unsigned failing = 1; failing <= sync_count; failing++)
        assert_int_equal(put_and_record_syncs(name_of(ID + failing * BUCKET_RUN_IDS), "hello", failing), -EIO);
}

/* --- the directory --- */

static void an_object_is_a_private_file_that_is_never_replaced(void **state)
{
    (void)state;
    char data[5];
    assert_int_equal(put(ID, "hello"), 0);
    assert_int_equal(mode_of("bucket"), S_IFDIR | 0700);
    assert_int_equal(mode_of(STORE_DIR), S_IFDIR | 0700);
    assert_int_equal(mode_of(STORE_DIR "/01"), S_IFDIR | 0700);
    assert_int_equal(mode_of(OBJECT), S_IFREG | 0600);

    assert_int_equal(put(ID, "other"), -EEXIST);
    assert_int_equal(bucket->ops->get(bucket, name_of(ID), data, sizeof data, NULL), 0);
    assert_memory_equal(data, "hello", sizeof data);
    assert_true(count(0) == 0 && count(1) == 1);

    assert_int_equal(remove_object(ID), 0);
    assert_int_equal(remove_object(ID), 0);
    assert_int_equal(count(1), 0);
}

static void a_wrong_length_is_damage(void **state)
{
    (void)state;
    assert_int_equal(put(ID, "hello"), 0);
    assert_int_equal(get(ID, 4), -EBADMSG);
    assert_int_equal(get(ID, 6), -EBADMSG);
    assert_int_equal(truncate(OBJECT, 0), 0);
    assert_int_equal(get(ID, 5), -EBADMSG);
}

static void a_missing_store_directory_is_not_a_missing_object(void **state)
{
    (void)state;
    assert_int_equal(put(ID, "hello"), 0);
    assert_int_equal(get(ID + 1, 5), -ENOENT);
    assert_int_equal(get(ID + BUCKET_RUN_IDS, 5), -ENOENT);

    /* An unmounted disk leaves an empty directory. */
    assert_true(rename("bucket", "disk") == 0 && mkdir("bucket", 0700) == 0);
    assert_int_equal(get(ID, 5), -ENODEV);
    assert_int_equal(put(ID + 1, "x"), -ENODEV);
    assert_int_equal(count(1), -ENODEV);
    assert_int_equal(remove_object(ID), -ENODEV);

    assert_int_equal(rename("disk", "bucket"), 0);
    assert_int_equal(get(ID, 5), 0);
}

/* The tier deletes only what it has uploaded or listed. */
static void foreign_files_are_not_listed(void **state)
{
    (void)state;
    static const char *const names[] = {
        "notes",           "401", "0000000000000402.bak", "00000000000000403", "000000000000040A",
        "0000000000000001" /* of another partition */};
    assert_int_equal(put(ID, "hello"), 0);
    assert_int_equal(chdir(STORE_DIR "/01"), 0);
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        assert_int_equal(close(creat(names[i], 0600)), 0);
    assert_int_equal(chdir(top), 0);
    assert_int_equal(count(1), 1);
}

static void an_upload_leaves_space_for_a_log_on_the_same_disk(void **state)
{
    (void)state;
    assert_int_equal(bucket->ops->put(bucket, name_of(ID), bytes_of("x"), UINT64_MAX / 2, NULL), -ENOSPC);
    bucket->ops->free(bucket);
    bucket = bucket_dir_new("bucket", STORE_ID, "/proc");
    assert_int_equal(bucket->ops->put(bucket, name_of(ID), bytes_of("x"), UINT64_MAX / 2, NULL), 0);
}

/* --- jobs --- */

static struct bucket_job *new_put(uint64_t id)
{
    struct bucket_job *job = bucket_job_new(BUCKET_PUT, id, 5);
    job->series = series;
    memcpy(job->data.data, "hello", 5);
    return job;
}

/* Runs a job without data, and returns its result. */
static int run(struct bucket_job job)
{
    job.series = series;
    bucket_job_run(&job, bucket);
    if (job.has_owner && job.may_create)
        series = job.series;
    return job.rc;
}

static int check(struct bucket_owner self, enum bucket_claim claim)
{
    return run((struct bucket_job){.verb = BUCKET_CHECK, .self = self, .claim = claim});
}

static int create(struct bucket_owner self)
{
    return run((struct bucket_job){.verb = BUCKET_CHECK, .self = self, .may_create = true});
}

static int delete_as(struct bucket_owner self, uint64_t id)
{
    return run((struct bucket_job){.verb = BUCKET_DELETE, .self = self, .data = {.data = (char *)&id, .len = 8}});
}

static const struct bucket_owner single = {.node = 1}, copy = {.node = 2};

static void a_check_creates_the_bucket_only_if_it_may_and_leaves_no_probe(void **state)
{
    (void)state;
    assert_int_equal(check(single, BUCKET_CLAIM_OWN), -ENODEV);
    assert_int_equal(rmdir(STORE_DIR), 0);
    assert_int_equal(check(single, BUCKET_CLAIM_FORCE), -ENODEV);
    assert_int_equal(create(single), 0);
    assert_int_equal(mode_of(STORE_DIR "/owner"), S_IFREG | 0600);
    assert_true(unlink(STORE_DIR "/owner") == 0 && rmdir(STORE_DIR) == 0);
}

static void the_hash_changes_only_with_the_directory(void **state)
{
    (void)state;
    uint64_t first, again, other;
    assert_true(bucket->ops->create(bucket, &first) == 0 && create(single) == 0);
    assert_int_equal(bucket->ops->create(bucket, &again), 0);
    assert_int_equal(again, first);

    assert_int_equal(rename(STORE_DIR, STORE_DIR ".moved"), 0);
    assert_int_equal(bucket->ops->create(bucket, &other), 0);
    assert_int_not_equal(other, first);
}

static void a_failed_write_leaves_no_empty_owner(void **state)
{
    (void)state;
    struct rlimit old;
    assert_true(signal(SIGXFSZ, SIG_IGN) != SIG_ERR && getrlimit(RLIMIT_FSIZE, &old) == 0);
    assert_int_equal(setrlimit(RLIMIT_FSIZE, &(struct rlimit){0, old.rlim_max}), 0);
    int rc = create(single);
    assert_int_equal(setrlimit(RLIMIT_FSIZE, &old), 0);

    assert_int_equal(rc, -EFBIG);
    assert_int_equal(check(single, BUCKET_CLAIM_OWN), -ENODEV);
}

static void exit_at_once(int signal_number) { _exit(signal_number); }

static void a_crash_leaves_no_empty_owner(void **state)
{
    (void)state;
    pid_t child = fork();
    if (child == 0) {
        signal(SIGXFSZ, exit_at_once);
        _exit(setrlimit(RLIMIT_FSIZE, &(struct rlimit){}) < 0 || create(single) < 0);
    }
    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(WEXITSTATUS(status), SIGXFSZ);

    assert_int_equal(check(single, BUCKET_CLAIM_OWN), -ENODEV);
    assert_int_equal(create(single), 0);
}

static void an_upload_fails_below_an_owner_of_another_series(void **state)
{
    (void)state;
    assert_int_equal(create(single), 0);
    assert_int_equal(run((struct bucket_job){.verb = BUCKET_PUT, .id = ID}), 0);
    series ^= 1;
    assert_int_equal(run((struct bucket_job){.verb = BUCKET_PUT, .id = ID + 1}), -ENODEV);
    assert_int_equal(get(ID + 1, 0), -ENOENT);
}

static void a_copy_deletes_nothing_until_it_is_given_the_bucket(void **state)
{
    (void)state;
    assert_true(create(single) == 0 && put(ID, "hello") == 0);
    assert_int_equal(create(copy), -EBUSY);
    assert_int_equal(delete_as(copy, ID), -EBUSY);
    assert_int_equal(get(ID, 5), 0);

    assert_int_equal(check(copy, BUCKET_CLAIM_FORCE), 0);
    assert_int_equal(delete_as(single, ID), -EBUSY);
    assert_int_equal(truncate(STORE_DIR "/owner", 0), 0);
    assert_int_equal(check(single, BUCKET_CLAIM_OWN), 0);
    assert_true(delete_as(single, ID) == 0 && get(ID, 5) == -ENOENT);
}

static void the_bucket_passes_to_each_later_primary_of_the_shard(void **state)
{
    (void)state;
    const struct bucket_owner first = {1, 7, 1}, second = {2, 7, 2}, other_shard = {3, 8, 9};
    assert_true(create(single) == 0 && check(first, BUCKET_CLAIM_OWN) == 0);
    assert_int_equal(check((struct bucket_owner){2, 7, 1}, BUCKET_CLAIM_NONE), 0);
    assert_int_equal(check((struct bucket_owner){3, 7, 2}, BUCKET_CLAIM_NONE), -ESTALE);
    assert_int_equal(check(other_shard, BUCKET_CLAIM_OWN), -EBUSY);
    assert_int_equal(check(copy, BUCKET_CLAIM_OWN), -EBUSY); /* a replica that has left the shard */

    assert_int_equal(check(second, BUCKET_CLAIM_OWN), 0);
    assert_int_equal(check(first, BUCKET_CLAIM_OWN), -EBUSY);
    assert_int_equal(delete_as(first, ID), -EBUSY);
    assert_int_equal(check(copy, BUCKET_CLAIM_OWN), 0); /* the primary has left it */
}

static void an_object_is_lost_only_in_a_bucket_with_an_owner(void **state)
{
    (void)state;
    assert_int_equal(run((struct bucket_job){.verb = BUCKET_GET, .id = ID}), -ENODEV);
    assert_int_equal(create(single), 0);
    assert_int_equal(run((struct bucket_job){.verb = BUCKET_GET, .id = ID}), -ENOENT);
}

/* A web server at a wrong endpoint may send the same page for every name. */
static void an_object_is_damaged_only_in_a_bucket_with_a_valid_owner(void **state)
{
    (void)state;
    assert_int_equal(put(ID, "<html>"), 0);
    assert_int_equal(run((struct bucket_job){.verb = BUCKET_GET, .id = ID}), -ENODEV);
    assert_int_equal(link(OBJECT, STORE_DIR "/owner"), 0);
    assert_int_equal(run((struct bucket_job){.verb = BUCKET_GET, .id = ID}), -ENODEV);

    assert_true(unlink(STORE_DIR "/owner") == 0 && create(single) == 0);
    assert_int_equal(run((struct bucket_job){.verb = BUCKET_GET, .id = ID}), -EBADMSG);
}

static void a_job_verifies_checksums(void **state)
{
    (void)state;
    assert_int_equal(create(single), 0);
    struct bucket_job *job = new_put(ID);
    bucket_job_run(job, bucket);
    assert_int_equal(job->rc, 0);

    job->verb = BUCKET_GET;
    bucket_job_run(job, bucket);
    assert_int_equal(job->rc, 0);
    job->checksum ^= 1;
    bucket_job_run(job, bucket);
    assert_int_equal(job->rc, -EBADMSG);
    bucket_job_free(job);
}

static const struct bucket_ops *dir_ops;

/* The disk is mounted just before `owner` is read. */
static int get_after_mount(struct bucket *self, const char *name, char *ret_data, size_t length, struct errmsg *errmsg)
{
    if (strcmp(name, OWNER_NAME) == 0 && access("disk", F_OK) == 0)
        assert_int_equal(rename("disk", STORE_DIR), 0);
    return dir_ops->get(self, name, ret_data, length, errmsg);
}

static void run_during_mount(struct bucket_job *job)
{
    struct bucket_ops ops = *(dir_ops = bucket->ops);
    ops.get = get_after_mount;
    assert_true(rename(STORE_DIR, "disk") == 0 && mkdir(STORE_DIR, 0700) == 0);

    bucket->ops = &ops;
    bucket_job_run(job, bucket);
    bucket->ops = dir_ops;
}

static void a_mount_during_a_job_loses_no_object(void **state)
{
    (void)state;
    assert_int_equal(create(single), 0);
    struct bucket_job *job = new_put(ID);
    bucket_job_run(job, bucket);

    job->verb = BUCKET_GET;
    run_during_mount(job);
    assert_int_equal(job->rc, 0);
    bucket_job_free(job);

    job = bucket_job_new(BUCKET_LIST, bucket_partition_of(ID), 0);
    job->series = series;
    run_during_mount(job);
    assert_true(job->rc == 0 && bucket_job_lists(job, ID));
    bucket_job_free(job);
}

static void a_failed_deletion_does_not_keep_the_other_objects(void **state)
{
    (void)state;
    const uint64_t ids[] = {ID, ID + 1};
    assert_true(put(ID + 1, "hello") == 0 && mkdir(OBJECT, 0700) == 0);
    struct bucket_job *job = bucket_job_new(BUCKET_DELETE, 0, sizeof ids);
    memcpy(job->data.data, ids, sizeof ids);
    job->self = single;
    assert_int_equal(create(single), 0);
    job->series = series;
    bucket_job_run(job, bucket);
    assert_int_equal(job->rc, -EISDIR);
    assert_int_equal(get(ID + 1, 5), -ENOENT);
    bucket_job_free(job);
}

/* --- threads --- */

static void on_done(uv_async_t *async) { (void)async; }

static nlink_t thread_count(void)
{
    struct stat tasks;
    assert_int_equal(stat("/proc/self/task", &tasks), 0);
    return tasks.st_nlink - 2;
}

/* Opening a FIFO blocks until it has a writer. */
static void fetches_that_hang_stop_neither_uploads_nor_the_shutdown(void **state)
{
    (void)state;
    enum { FETCHES = 40, UPLOADS = 4 };
    nlink_t threads_before = thread_count();
    uv_loop_t loop;
    uv_async_t async;
    struct bucket_threads *threads;
    assert_int_equal(create(single), 0);
    assert_true(mkdir(STORE_DIR "/01", 0700) == 0 && mkfifo(OBJECT, 0600) == 0);
    assert_true(uv_loop_init(&loop) == 0 && uv_async_init(&loop, &async, on_done) == 0);
    assert_int_equal(bucket_threads_new(bucket, &async, &threads), 0);
    bucket = NULL;

    for (unsigned i = 0; i < FETCHES; i++)
        bucket_threads_submit(threads, bucket_job_new(BUCKET_GET, ID, 5));
    for (unsigned i = 1; i <= UPLOADS; i++)
        bucket_threads_submit(threads, new_put(ID + i));
    for (unsigned done = 0; done < UPLOADS;) {
        uv_run(&loop, UV_RUN_ONCE);
        for (struct bucket_job *job; (job = bucket_threads_take(threads)); done++) {
            assert_true(job->verb == BUCKET_PUT && job->rc == 0);
            bucket_job_free(job);
        }
    }

    bucket_threads_free(threads);
    uv_close((uv_handle_t *)&async, NULL);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);

    /* This ends the fetches. The last thread frees the bucket. */
    while (thread_count() > threads_before) {
        close(open(OBJECT, O_RDWR));
        usleep(1000);
    }
}

#define DIR_TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        DIR_TEST(an_upload_syncs_the_object_and_each_new_name),
        DIR_TEST(a_new_or_rewritten_owner_is_synced),
        DIR_TEST(an_upload_fails_if_any_of_its_syncs_fails),
        DIR_TEST(an_object_is_a_private_file_that_is_never_replaced),
        DIR_TEST(a_wrong_length_is_damage),
        DIR_TEST(a_missing_store_directory_is_not_a_missing_object),
        DIR_TEST(foreign_files_are_not_listed),
        DIR_TEST(an_upload_leaves_space_for_a_log_on_the_same_disk),
        DIR_TEST(a_check_creates_the_bucket_only_if_it_may_and_leaves_no_probe),
        DIR_TEST(the_hash_changes_only_with_the_directory),
        DIR_TEST(a_failed_write_leaves_no_empty_owner),
        DIR_TEST(a_crash_leaves_no_empty_owner),
        DIR_TEST(an_upload_fails_below_an_owner_of_another_series),
        DIR_TEST(a_copy_deletes_nothing_until_it_is_given_the_bucket),
        DIR_TEST(the_bucket_passes_to_each_later_primary_of_the_shard),
        DIR_TEST(an_object_is_lost_only_in_a_bucket_with_an_owner),
        DIR_TEST(an_object_is_damaged_only_in_a_bucket_with_a_valid_owner),
        DIR_TEST(a_job_verifies_checksums),
        DIR_TEST(a_mount_during_a_job_loses_no_object),
        DIR_TEST(a_failed_deletion_does_not_keep_the_other_objects),
        DIR_TEST(fetches_that_hang_stop_neither_uploads_nor_the_shutdown),
    };
    return cmocka_run_group_tests_name("bucket_dir", tests, NULL, NULL);
}

/* Tests the release of inodes that the kernel has forgotten, when the store fails or replies late. */
#include "fsd/cache/lookup_counts.h"
#include "fsd/cache/releases.h"
#include "kvcore/base/error.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

/* A store that records requests, and replies when the test calls send_reply. */
struct fake_store {
    struct backend backend; /* must be first */
    struct kv_call *waiting;
    int submit_error; /* the error that submit returns synchronously; 0 defers the reply */
    struct kv_reply reply;
    uint64_t last;
    size_t count; /* the number of inodes in the last request */
    unsigned requests;
};

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct fake_store *store = (struct fake_store *)backend;
    assert_int_equal(request->op, KV_OP_RELEASE);
    store->waiting = call;
    store->count = request->inode_count;
    store->last = request->inodes[request->inode_count - 1].id;
    store->requests++;
    store->reply.error = store->submit_error;
    return store->submit_error ? &store->reply : NULL;
}

static bool connected(struct backend *backend)
{
    (void)backend;
    return true;
}

static void send_reply(struct fake_store *store, int error)
{
    store->waiting->on_reply(store->waiting, &(struct kv_reply){.error = error});
}

static const struct backend_ops ops = {.submit = submit, .connected = connected};
static struct fake_store store;
static struct releases releases;
static struct lookup_counts inodes;
static uv_loop_t loop;

static int setup(void **state)
{
    (void)state;
    store = (struct fake_store){.backend.ops = &ops};
    int rc = uv_loop_init(&loop) || releases_init(&releases, &loop, &store.backend);
    releases.inodes = &inodes;
    return rc;
}

static int teardown(void **state)
{
    (void)state;
    releases_close(&releases);
    lookup_counts_close(&inodes);
    uv_run(&loop, UV_RUN_DEFAULT);
    return uv_loop_close(&loop);
}

static void failed_release_is_retried_together_with_newer_releases(void **state)
{
    static const int errors[] = {-ETIMEDOUT, KV_BUSY};
    (void)state;
    for (unsigned i = 0; i < 2; i++) {
        store.requests = 0;
        releases_add(&releases, 40);
        releases_send(&releases);
        releases_add(&releases, 41);
        assert_int_equal(store.requests, 1);
        send_reply(&store, errors[i]);
        releases_send(&releases);
        assert_int_equal(store.requests, 1); /* the retry is delayed */
        uv_run(&loop, UV_RUN_DEFAULT);
        assert_int_equal(store.requests, 2);
        assert_int_equal(store.count, 2);
        assert_int_equal(store.last, 40);
        send_reply(&store, KV_UNCERTAIN); /* the session has ended */
        uv_run(&loop, UV_RUN_DEFAULT);
        assert_int_equal(store.requests, 2);
    }
}

static void synchronously_rejected_release_is_retried(void **state)
{
    (void)state;
    store.submit_error = KV_BUSY;
    releases_add(&releases, 40);
    releases_send(&releases);
    assert_int_equal(store.requests, 1);
    store.submit_error = 0;
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(store.requests, 2);
    assert_int_equal(store.last, 40);
    send_reply(&store, 0);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(store.requests, 2);
}

static void queued_releases_wait_for_the_next_forget_of_a_reopened_file(void **state)
{
    (void)state;
    releases_add(&releases, 40);
    releases_add(&releases, 41);
    releases_add(&releases, 41);
    assert_int_equal(lookup_counts_add(&inodes, 41), 0);
    releases_send(&releases);
    assert_int_equal(store.count, 1);
    assert_int_equal(store.last, 40);
    send_reply(&store, 0);
    assert_false(lookup_counts_is_unlinked(&inodes, 41));
    assert_int_equal(lookup_counts_forget(&inodes, 41, 1), 2);
}

static void failed_release_is_not_retried_for_a_reopened_file(void **state)
{
    (void)state;
    releases_add(&releases, 40);
    releases_send(&releases);
    assert_int_equal(lookup_counts_add(&inodes, 40), 0);
    send_reply(&store, -ETIMEDOUT);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(store.requests, 1);
    assert_int_equal(lookup_counts_forget(&inodes, 40, 1), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(failed_release_is_retried_together_with_newer_releases, setup, teardown),
        cmocka_unit_test_setup_teardown(synchronously_rejected_release_is_retried, setup, teardown),
        cmocka_unit_test_setup_teardown(queued_releases_wait_for_the_next_forget_of_a_reopened_file, setup, teardown),
        cmocka_unit_test_setup_teardown(failed_release_is_not_retried_for_a_reopened_file, setup, teardown),
    };
    return cmocka_run_group_tests_name("fsd_releases", tests, NULL, NULL);
}

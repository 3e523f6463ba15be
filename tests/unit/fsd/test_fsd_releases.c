/* Tests how nodes that the kernel has forgotten are released while the store fails or answers late. */
#include "fsd/cache/releases.h"
#include "kvcore/base/error.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

/* A store that notes what it is asked, and answers when the test says so. */
struct stand_in {
    struct backend backend; /* first */
    struct kv_call *waiting;
    int refusal; /* what it answers at once; 0: nothing, the answer comes later */
    struct kv_reply reply;
    uint64_t last;
    size_t count; /* of the last request */
    unsigned requests;
};

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct stand_in *store = (struct stand_in *)backend;
    assert_int_equal(request->op, KV_OP_RELEASE);
    store->waiting = call;
    store->count = request->inode_count;
    store->last = request->inodes[request->inode_count - 1].id;
    store->requests++;
    store->reply.error = store->refusal;
    return store->refusal ? &store->reply : NULL;
}

static bool connected(struct backend *backend)
{
    (void)backend;
    return true;
}

static void answer(struct stand_in *store, int error)
{
    store->waiting->on_reply(store->waiting, &(struct kv_reply){.error = error});
}

static const struct backend_ops ops = {.submit = submit, .connected = connected};
static struct stand_in store;
static struct releases releases;
static uv_loop_t loop;

static int setup(void **state)
{
    (void)state;
    store = (struct stand_in){.backend.ops = &ops};
    return uv_loop_init(&loop) || releases_init(&releases, &loop, &store.backend);
}

static int teardown(void **state)
{
    (void)state;
    releases_close(&releases);
    uv_run(&loop, UV_RUN_DEFAULT);
    return uv_loop_close(&loop);
}

static void what_was_not_carried_out_is_told_again_with_what_came_since(void **state)
{
    static const int errors[] = {-ETIMEDOUT, KV_BUSY};
    (void)state;
    for (unsigned i = 0; i < 2; i++) {
        store.requests = 0;
        releases_add(&releases, 40);
        releases_send(&releases);
        releases_add(&releases, 41);
        assert_int_equal(store.requests, 1);
        answer(&store, errors[i]);
        releases_send(&releases);
        assert_int_equal(store.requests, 1); /* not at once */
        uv_run(&loop, UV_RUN_DEFAULT);
        assert_int_equal(store.requests, 2);
        assert_int_equal(store.count, 2);
        assert_int_equal(store.last, 40);
        answer(&store, KV_UNCERTAIN); /* the session has ended */
        uv_run(&loop, UV_RUN_DEFAULT);
        assert_int_equal(store.requests, 2);
    }
}

static void what_is_refused_at_once_is_told_again_too(void **state)
{
    (void)state;
    store.refusal = KV_BUSY;
    releases_add(&releases, 40);
    releases_send(&releases);
    assert_int_equal(store.requests, 1);
    store.refusal = 0;
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(store.requests, 2);
    assert_int_equal(store.last, 40);
    answer(&store, 0);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(store.requests, 2);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(what_was_not_carried_out_is_told_again_with_what_came_since, setup, teardown),
        cmocka_unit_test_setup_teardown(what_is_refused_at_once_is_told_again_too, setup, teardown),
    };
    return cmocka_run_group_tests_name("fsd release", tests, NULL, NULL);
}

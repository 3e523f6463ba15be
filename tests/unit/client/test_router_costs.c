/* Counts the requests that the router sends to many shards. */
#define FAKE_SHARDS 100
#include "tests/support/rng.h"
#include "tests/unit/client/fake_shards.h"

enum { NAMES_MAX = 3000, FIRST_COOKIE = 3, SHARD_PAGE_MIN = 64 };

/* Name i has the cookie FIRST_COOKIE + i. */
static struct {
    unsigned count;
    int shards[NAMES_MAX];
    char names[NAMES_MAX][NAME_BYTES];
} root;

static void fill_root(unsigned count, struct rng *rng)
{
    root.count = count;
    for (unsigned i = 0; i < count; i++) {
        root.shards[i] = 1 + (int)rng_below(rng, SHARDS);
        snprintf(root.names[i], NAME_BYTES, "n%u", i);
    }
}

static void reply_with_page(int shard)
{
    static struct kv_entry entries[NAMES_MAX];
    const struct kv_request *request = &next_at(shard, KV_OP_READDIR)->request;
    size_t count = 0, limit = request->limit > SHARD_PAGE_MIN ? request->limit : SHARD_PAGE_MIN;
    for (unsigned i = 0; i < root.count && count < limit; i++)
        if (root.shards[i] == shard && FIRST_COOKIE + i > request->cookie)
            entries[count++] = (struct kv_entry){.name = bytes_of(root.names[i]), .cookie = FIRST_COOKIE + i};
    send_reply(shard, KV_OP_READDIR, (struct kv_reply){.entries = entries, .count = count});
}

/* Lists the root as a mount does, until a page is empty. Returns the number of requests that the shards received. */
static unsigned list_root(uint32_t limit)
{
    struct kv_request request = {.op = KV_OP_READDIR, .options = KV_OPT_LIMIT, .limit = limit};
    unsigned requests = 0, listed = 0;
    for (;;) {
        const struct result *page = submit(request);
        for (int shard = 1; !page->done; shard = shard % SHARDS + 1)
            for (; sim.fakes[shard].count; requests++)
                reply_with_page(shard);
        const struct kv_reply *reply = expect_result(page, 0);
        if (!reply->count)
            break;
        for (size_t i = 0; i < reply->count; i++)
            assert_int_equal(reply->entries[i].cookie, FIRST_COOKIE + listed++);
        request.cookie = reply->entries[reply->count - 1].cookie;
    }
    assert_int_equal(listed, root.count);
    return requests;
}

/* The second request confirms that a shard has no more names. The final empty page costs one request. */
static void listing_the_root_costs_each_shard_at_most_two_requests_for_each_page(void **state)
{
    static const struct {
        unsigned names, limit;
    } cases[] = {{10, 200}, {100, 200}, {1000, 200}, {1000, 1000}, {NAMES_MAX, 1000}};
    struct rng rng = rng_start("root");
    (void)state;
    start_router(7, true);
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        unsigned pages = (cases[i].names + cases[i].limit - 1) / cases[i].limit;
        fill_root(cases[i].names, &rng);
        assert_in_range(list_root(cases[i].limit), SHARDS, SHARDS * (2 * pages + 1));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(listing_the_root_costs_each_shard_at_most_two_requests_for_each_page, teardown),
    };
    return cmocka_run_group_tests_name("router costs", tests, NULL, NULL);
}

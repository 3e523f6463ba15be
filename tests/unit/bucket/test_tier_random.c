/* Runs random requests of several clients against a naive model, while the bucket's jobs finish late and in any order.
 * Each seed allows some of these faults: errors, hangs, lost or damaged objects, restarts of the tier, a new max-size.
 *
 * No reply may have wrong bytes, each request must end, and each write must leave the store within its bounds. At the
 * end, the bucket must have exactly the objects in use, and none after the files have been removed.
 */
#include "tests/support/tier_fixture.h"

#include <sys/param.h>

enum { FILES = 48, FILE_BYTES_MAX = 3 * MIB / 2, STEPS = 4000, SEEDS = 48 };
enum fault { FAULT_ERRORS = 1, FAULT_HANGS = 2, FAULT_LOSSES = 4, FAULT_RESTARTS = 8, FAULT_RESIZES = 16 };

struct model_file {
    bool exists;
    size_t length;
    char *bytes; /* FILE_BYTES_MAX of them */
};

static struct {
    struct rng rng;
    unsigned faults;
    struct model_file files[FILES];
    struct kv_ref mget_keys[CLIENTS][2];
    struct store_sink sink;
    uint64_t cold_reads, writes, failed_writes;
} run;

static uint64_t below(uint64_t limit) { return rng_below(&run.rng, limit); }
static struct model_file *file_of(struct bytes name) { return &run.files[name.data[0] - '0']; }

static struct kv_ref key_of(uint64_t number)
{
    static char names[FILES];
    names[number] = (char)('0' + number);
    return kv_ref_key(bytes_make(&names[number], 1));
}

/* The model cannot predict an eviction. */
static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    (void)sink, (void)from;
    if (effect->kind == EFFECT_UNLINK)
        file_of(effect->name)->exists = false;
}

/* --- the model --- */

static void resize(struct model_file *file, size_t length)
{
    if (!file->exists)
        file->length = 0;
    if (length > file->length)
        memset(file->bytes + file->length, 0, length - file->length);
    file->length = length;
    file->exists = true;
}

static void write_at(struct model_file *file, size_t offset, struct bytes value)
{
    resize(file, MAX(file->exists ? file->length : 0, offset + value.len));
    memmove(file->bytes + offset, value.data, value.len);
}

static struct bytes range_of(const struct model_file *file, size_t offset, size_t length)
{
    offset = MIN(offset, file->length);
    return bytes_make(file->bytes + offset, MIN(length, file->length - offset));
}

static void check_mget(const struct client *client)
{
    for (size_t i = 0; i < client->request.inode_count; i++) {
        const struct model_file *file = file_of(client->request.inodes[i].name);
        const struct kv_entry *entry = &client->reply.entries[i];
        assert_int_equal(entry->present, file->exists);
        assert_true(!file->exists || bytes_equal(entry->name, range_of(file, 0, SIZE_MAX)));
    }
}

static void apply_write(const struct kv_request *request, const struct kv_reply *reply)
{
    struct model_file *file = file_of(request->inode.name);
    struct model_file *target = request->target.name.len ? file_of(request->target.name) : NULL, old = *file;
    struct bytes range = range_of(file, request->offset, request->length);
    if (request->op == KV_OP_SET) {
        resize(file, 0);
        write_at(file, 0, request->value);
    } else if (request->op == KV_OP_SETRANGE) {
        write_at(file, request->offset, request->value);
    } else if (request->op == KV_OP_SETATTR) {
        resize(file, request->size);
    } else if (request->op == KV_OP_FALLOCATE) {
        memset(file->bytes + (range.data - file->bytes), 0, range.len);
    } else if (request->op == KV_OP_COPY) {
        assert_true(reply->uint <= range.len);
        if (reply->uint)
            write_at(target, request->target_offset, bytes_make(range.data, reply->uint));
    } else if (request->op == KV_OP_RENAME) {
        *file = *target;
        file->exists = false;
        *target = old;
    }
}

static void check_error(const struct client *client)
{
    const struct kv_request *request = &client->request;
    int error = client->reply.error;
    bool is_write = kv_op_info(request->op)->flags & KV_OP_W;
    run.failed_writes += error == -ENOSPC;

    if (error == -ENOENT)
        assert_true(!file_of(request->inode.name)->exists ||
                    (request->op == KV_OP_COPY && !file_of(request->target.name)->exists));
    else if (is_write ? error != -ENOSPC : error != -EIO || !(run.faults & (FAULT_ERRORS | FAULT_HANGS | FAULT_LOSSES)))
        fail_msg("%s", client->reply.text);
}

static void check_reply(const struct client *client)
{
    const struct kv_request *request = &client->request;
    if (client->reply.error) {
        check_error(client);
    } else if (request->op == KV_OP_MGET) {
        check_mget(client);
    } else if (request->op == KV_OP_GET || request->op == KV_OP_READ) {
        const struct model_file *file = file_of(request->inode.name);
        assert_true(file->exists);
        expect_bytes(&client->reply,
                     range_of(file, request->offset, request->op == KV_OP_GET ? SIZE_MAX : request->length));
    } else {
        apply_write(request, &client->reply);
        run.writes++;
    }

    /* A write that needs less than it frees is admitted even if the store is above its bounds. */
    if (!client->reply.error && request->op == KV_OP_SET && !(run.faults & FAULT_RESIZES)) {
        assert_true(store_memory_used(&cache.store) <= LIMIT);
        assert_true(store_size(&cache.store) <= cache.store.tier->max_bytes + LIMIT / 8);
    }
}

/* --- random events --- */

static uint64_t random_length(uint64_t max)
{
    static const uint64_t scales[] = {100, 8 * KIB, CHUNK_BYTES, 4 * CHUNK_BYTES, 4 * CHUNK_BYTES, 10 * CHUNK_BYTES};
    uint64_t length = 1 + below(scales[below(sizeof scales / sizeof *scales)]);
    length = below(4) ? length : roundup(length, CHUNK_BYTES);
    return MIN(length, max);
}

static struct kv_request random_request(struct client *client)
{
    static const enum kv_op ops[] = {KV_OP_SET,     KV_OP_SET,       KV_OP_SET,  KV_OP_SETRANGE, KV_OP_SETRANGE,
                                     KV_OP_SETATTR, KV_OP_FALLOCATE, KV_OP_COPY, KV_OP_RENAME,   KV_OP_UNLINK,
                                     KV_OP_GET,     KV_OP_GET,       KV_OP_READ, KV_OP_READ,     KV_OP_MGET};
    uint64_t number = below(FILES), other = (number + 1 + below(FILES - 1)) % FILES;
    uint64_t offset = below(3) ? random_length(MIB) - 1 : run.files[number].length % FILE_BYTES_MAX;
    uint64_t length = random_length(FILE_BYTES_MAX - offset);
    struct kv_request request = {.op = ops[below(sizeof ops / sizeof *ops)], .inode = key_of(number)};

    if (request.op == KV_OP_SET || request.op == KV_OP_SETRANGE)
        request.value = bytes_make(noise + below(4 * MIB), length);
    if (request.op == KV_OP_COPY || request.op == KV_OP_RENAME)
        request.target = key_of(other);
    if (request.op != KV_OP_SET && request.op != KV_OP_GET && request.op != KV_OP_MGET) {
        request.offset = request.op == KV_OP_COPY && below(2) ? 0 : offset;
        request.length = length;
        request.target_offset = below(2) ? request.offset : below(offset + 1);
        request.size = offset;
    }

    if (request.op == KV_OP_SETATTR)
        request.options = KV_OPT_SIZE;
    if (request.op == KV_OP_FALLOCATE)
        request.options = KV_OPT_HOLE | KV_OPT_KEEP_SIZE;
    if (request.op == KV_OP_MGET) {
        struct kv_ref *keys = run.mget_keys[client - clients];
        keys[0] = key_of(number);
        keys[1] = key_of(other);
        request.inodes = keys;
        request.inode_count = 2;
    }
    return request;
}

static void step_client(struct client *client)
{
    bool was_fetching = client->is_waiting && client->outcome.awaited_object;
    struct kv_request request = random_request(client);
    if (!(client->is_waiting ? client_poll(client) : client_start(client, &request)))
        return;
    check_reply(client);
    run.cold_reads += was_fetching && !client->reply.error;
}

static void damage_object(void)
{
    struct sim_object *object = (struct sim_object *)(void *)sim.objects.data + below(bucket_sim_count(&sim));
    if (below(2) && object->length)
        object->data[below(object->length)] ^= 1;
    else
        bucket_sim_lose(&sim, object->id);
}

static void inject_fault(void)
{
    static const int errors[] = {-EIO, -ENODEV, -ENOSPC, 0, 0, 0};
    enum fault fault = (enum fault)(run.faults & 1u << below(5));
    if (fault == FAULT_ERRORS)
        sim.errors[below(BUCKET_VERBS)] = errors[below(sizeof errors / sizeof *errors)];
    if (fault == FAULT_HANGS)
        sim.hangs[below(BUCKET_VERBS)] = below(3) == 0;
    if (fault == FAULT_LOSSES && bucket_sim_count(&sim))
        damage_object();
    if (fault == FAULT_RESTARTS)
        restart_tier();
    if (fault == FAULT_RESIZES)
        tier_set_max_size(sim.tier, LIMIT + below(4) * MIB);
}

static void step_jobs(void)
{
    for (size_t left = sim.job_count; left && sim.job_count; left--) {
        size_t index = below(sim.job_count);
        if (!sim.hangs[sim.jobs[index].job->verb] && below(3) == 0)
            bucket_sim_step(&sim, index);
    }
}

static void step(void)
{
    step_client(&clients[below(CLIENTS)]);
    step_jobs();
    if (below(40) == 0)
        inject_fault();
    if (below(30) == 0)
        sync_limit = cache.store.state.index;
    if (run.faults & FAULT_RESIZES && below(10) == 0)
        eviction_shrink(&cache.store);

    bool is_tick = below(4) == 0;
    if (is_tick)
        advance_ms(TIER_TICK_MS);
    if (is_tick || (sim.is_scheduled && below(2)))
        bucket_sim_run_tier(&sim);
    if (!(run.faults & FAULT_LOSSES) && below(20) == 0)
        bucket_sim_expect_complete(&sim);
}

/* --- a run --- */

static void check_end(void)
{
    bucket_sim_fail(&sim, 0);
    memset(sim.hangs, 0, sizeof sim.hangs);
    sync_limit = UINT64_MAX;
    for (struct client *client = clients; client < clients + CLIENTS; client++) {
        if (client->is_waiting) {
            client_finish(client);
            check_reply(client);
        }
    }

    pass_ms(10 * TIER_RETRY_MS);
    tree_verify(tree());
    if (!(run.faults & FAULT_LOSSES))
        bucket_sim_expect_exact(&sim);
    run.faults &= FAULT_LOSSES | FAULT_RESIZES;
    for (unsigned i = 0; i < FILES; i++) {
        CALL(GET, key_of(i));
        check_reply(&clients[0]);
        CALL(UNLINK, key_of(i));
    }

    pass_ms(10 * TIER_RETRY_MS);
    assert_true(tier_is_empty(sim.tier));
    assert_int_equal(bucket_sim_count(&sim), 0);
    assert_int_equal(cache.store.tier->backlog_bytes, 0);
    assert_int_equal(cache.store.tier->buffer_bytes, 0);
}

static void run_seed(uint64_t seed)
{
    static char bytes[FILES][FILE_BYTES_MAX];
    run.rng = (struct rng){seed * 0x9e3779b97f4a7c15ull | 1};
    run.faults = seed % 4 ? (unsigned)below(32) : 0;
    for (unsigned i = 0; i < FILES; i++)
        run.files[i] = (struct model_file){.bytes = bytes[i]};

    tier_open(NULL);
    run.sink = (struct store_sink){.on_effect = on_effect};
    store_add_sink(&cache.store, &run.sink);
    tier_set_max_size(sim.tier, below(2) ? 4 * MIB : 64 * MIB);
    for (unsigned i = 0; i < STEPS; i++)
        step();

    check_end();
    store_remove_sink(&cache.store, &run.sink);
    tier_close(NULL);
}

static void random_requests_and_faults_match_the_model(void **state)
{
    (void)state;
    for (uint64_t seed = rng_seed(), end = seed + rng_seed_count(SEEDS); seed < end; seed++) {
        fprintf(stderr, "# KV_TEST_SEED=%llu KV_TEST_SEEDS=1\n", (unsigned long long)seed);
        run_seed(seed);
    }
    assert_true(run.cold_reads > 0 && run.failed_writes < run.writes / 10);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(random_requests_and_faults_match_the_model)};
    return cmocka_run_group_tests_name("tier_random", tests, NULL, NULL);
}

#include "tests/support/sample_log.h"

#include "kvcore/persist/aof/record.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/support/tree_model.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>

#include <cmocka.h>

enum { HASH_SEED = 99, ROOT_TIME = 1000 };

static struct tree *fresh_tree(void)
{
    struct tree *tree = tree_new(HASH_SEED, 10, 20, 0755, ROOT_TIME);
    assert_non_null(tree);
    return tree;
}

static struct bytes records[SAMPLE_LOG_RECORDS + 1]; /* indexed by log index */

static void make_records(void)
{
    struct rng fixed = {1}, seeded = rng_start(__func__);
    const struct model_params params = {.names_max = 60, .long_value_period = 400};
    static struct model model;
    struct tree *tree = fresh_tree();
    model_init(&model, tree);
    for (uint64_t index = 1; index <= SAMPLE_LOG_RECORDS; index++) {
        struct rng *rng = index <= SAMPLE_LOG_FIXED_RECORDS ? &fixed : &seeded;
        struct record_header head = {.epoch = 1, .index = index, .time_ns = (int64_t)(2000 + index)};
        struct buf out = {0};
        size_t start;
        assert_int_equal(record_begin(&out, &head, &start), 0);
        for (uint64_t left = 1 + rng_below(rng, 3); left;) {
            struct effect effect;
            model_random_effect(&model, tree, rng, &params, &effect);
            int rc = tree_apply(tree, &effect);
            model_check_effect(&model, tree, &effect, rc);
            if (rc < 0)
                continue;
            assert_int_equal(record_add(&out, start, &effect), 0);
            left--;
        }
        assert_int_equal(record_end(&out, start, (struct bytes){0}), 0);
        records[index] = buf_bytes(&out); /* takes ownership of the buffer */
    }
    model_close(&model);
    tree_free(tree);
}

int sample_log_teardown(void **state)
{
    (void)state;
    for (uint64_t index = 1; index <= SAMPLE_LOG_RECORDS; index++)
        free((void *)records[index].data);
    return 0;
}

/* FNV-1a step. */
static uint64_t mix(uint64_t sum, const void *bytes, size_t len)
{
    const unsigned char *at = bytes;
    for (size_t i = 0; i < len; i++)
        sum = (sum ^ at[i]) * 1099511628211ull;
    return sum;
}

static uint64_t mix_number(uint64_t sum, uint64_t number) { return mix(sum, &number, sizeof number); }

static uint64_t digest_inode(uint64_t sum, const struct inode *inode)
{
    char key[KEY_BYTES_MAX];
    int key_len = tree_key_of(inode, key);
    sum = mix_number(sum, inode->id);
    sum = mix_number(sum, inode->version);
    sum = mix_number(sum, (uint64_t)inode->mtime_ns);
    sum = mix_number(sum, (uint64_t)inode_btime_ns(inode));
    sum = mix_number(sum, (uint64_t)inode_ctime_ns(inode));
    sum = mix_number(sum, (uint64_t)inode_atime_ns(inode));
    sum = mix_number(sum, (uint64_t)inode_expires_ns(inode));
    sum = mix_number(sum, inode_owner(inode).uid);
    sum = mix_number(sum, inode_owner(inode).gid);
    sum = mix_number(sum, inode->mode);
    sum = mix_number(sum, inode_nlink(inode));
    sum = mix_number(sum, inode_is_dir(inode) ? 0 : inode_size(inode));
    if (key_len > 0)
        sum = mix(sum, key, (size_t)key_len);
    struct bytes pieces[8];
    uint64_t got, offset = 0;
    for (size_t count; !inode_is_dir(inode) && (count = tree_value(inode, offset, UINT32_MAX, pieces, 8, &got));) {
        for (size_t i = 0; i < count; i++)
            sum = mix(sum, pieces[i].data, pieces[i].len);
        offset += got;
    }
    return sum;
}

uint64_t sample_log_digest(const struct tree *tree)
{
    uint64_t sum = tree->inode_count, sequence;
    struct inode *inode;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        for (uint64_t from = 0; (inode = tree_next(tree, slot, from, &sequence)); from = sequence + 1)
            sum = digest_inode(sum, inode);
    return sum;
}

struct bytes sample_log_record(uint64_t index)
{
    assert_true(index > 0 && index <= SAMPLE_LOG_RECORDS);
    return records[index];
}

static uint64_t digests[SAMPLE_LOG_RECORDS + 1]; /* digest of the tree after each record */

static void apply_record(struct tree *tree, uint64_t index)
{
    struct record record;
    struct effect effect;
    assert_int_equal(record_read(records[index], &record), 0);
    for (size_t at = 0; record_next(&record, &at, &effect) > 0;)
        assert_int_equal(tree_apply(tree, &effect), 0);
}

int sample_log_setup(void **state)
{
    (void)state;
    make_records();
    struct tree *tree = fresh_tree();
    digests[0] = sample_log_digest(tree);
    for (uint64_t index = 1; index <= SAMPLE_LOG_RECORDS; index++) {
        apply_record(tree, index);
        digests[index] = sample_log_digest(tree);
    }
    tree_free(tree);
    return 0;
}

static const struct recovery_options options = {
    .initial = {.hash_seed = HASH_SEED, .uid = 10, .gid = 20, .mode = 0755, .time_ns = ROOT_TIME},
};

struct errmsg sample_log_errmsg;

int sample_log_recover(struct disk *disk, struct recovery *recovery)
{
    return recovery_run(disk, &options, NULL, NULL, recovery, &sample_log_errmsg);
}

void sample_log_expect_recovered(struct disk *disk, uint64_t at_least, uint64_t at_most, struct recovery *ret)
{
    int rc = sample_log_recover(disk, ret);
    if (rc < 0)
        fail_msg("recovery: %s", sample_log_errmsg.text);
    if (ret->index < at_least || ret->index > at_most)
        fail_msg("recovered up to %llu, not %llu to %llu", (unsigned long long)ret->index, (unsigned long long)at_least,
                 (unsigned long long)at_most);
    tree_verify(ret->tree);
    assert_true(sample_log_digest(ret->tree) == digests[ret->index]);
    tree_free(ret->tree);
}

int sample_log_snapshot(struct disk *disk, uint64_t index)
{
    struct tree *tree = fresh_tree();
    struct snapshot *snapshot;
    const struct snapshot_info info = {.epoch = 1, .index = index, .time_ns = (int64_t)index};
    for (uint64_t i = 1; i <= index; i++)
        apply_record(tree, i);
    int rc = snapshot_start(tree, disk, &info, &snapshot);
    assert_int_equal(rc, 0);
    do {
        assert_true(snapshot_slice(snapshot, 1 << 20) >= 0);
        rc = snapshot_write(snapshot);
    } while (rc == 0);
    snapshot_end(snapshot);
    tree_free(tree);
    return rc;
}

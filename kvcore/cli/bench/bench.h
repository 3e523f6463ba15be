/* kv bench: a load generator with the options and the behaviour of redis-benchmark.
 *
 * C connections in one loop; each sends P requests at once, waits until all P are answered, and sends the next P. So at
 * most C x P requests are in flight. A latency is the time from sending a batch to an answer. With -P above 1 it
 * includes waiting for the earlier requests of the batch, as in redis-benchmark.
 *
 * The generator shares the machine with the server, so it must cost little. The P requests of a batch are encoded once
 * for a whole test, with message ids 0 to P-1, so ids in flight on a connection are unique. Sending a batch means
 * copying these bytes. With -r the 12 digits of each key are then overwritten in the copy. The digits' offsets are
 * found by encoding the batch twice, with different digits, and comparing.
 *
 * With several shards each of the C is a client of the library instead, with a connection to each shard. That costs the
 * generator more, but each key goes where it belongs, also while slots move.
 */
#ifndef KV_CLI_BENCH_BENCH_H
#define KV_CLI_BENCH_BENCH_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/cli/bench/histogram.h"
#include "kvcore/net/conn.h"
#include "kvcore/topology/address.h"

enum {
    BENCH_CLIENTS_MAX = 60000,
    BENCH_PIPELINE_MAX = 10000,
    BENCH_BATCH_BYTES_MAX = 256 << 20,
    BENCH_KEY_DIGITS = 12,
};

struct bench_options {
    struct address address; /* of one node, which may be part of a cluster; or kv+hash:// */
    bool replica;           /* which may be a replica */
    uint32_t timeout_ms;    /* give up after so long without any answer; 0: never */
    unsigned clients;
    unsigned pipeline;
    size_t value_bytes;
    uint64_t requests;
    uint64_t keyspace; /* 0: one key */
    const char *prefix;
    uint64_t seed;
    bool progress; /* show progress on stderr */
};

/* --- batches (bench_batch.c) --- */

/* A row of the table of tests. */
struct bench_test {
    const char *name;
    enum kv_op op;
    const char *key; /* the text between the prefix and the digits; NULL: no key */
    unsigned keys;   /* keys of each request */
    bool value;
    bool listing; /* needs a directory of BENCH_LISTING entries first */
};

/* NULL: there is no test of this name. */
const struct bench_test *bench_test_find(const char *name, size_t len);

/* P encoded requests. */
struct bench_batch {
    enum kv_op op;
    struct buf bytes;
    unsigned count;
    unsigned keys;  /* keys of each request */
    size_t *ends;   /* offset behind each request */
    size_t *digits; /* offset of each key's digits: keys of the first request, keys of the second, ... */
};

/* -E2BIG past BENCH_BATCH_BYTES_MAX, -ENOMEM. */
int bench_batch_build(const struct bench_test *test, const struct bench_options *options,
                      struct bench_batch *ret_batch);

/* Builds the request that makes the directory for a test with `listing`. */
int bench_batch_build_listing(const struct bench_options *options, struct bench_batch *ret_batch);

/* Appends the first `count` requests. Unless `keyspace` is 0, their keys are chosen at random below it. */
int bench_batch_append(const struct bench_batch *batch, unsigned count, uint64_t keyspace, uint64_t *chance,
                       struct buf *out);

void bench_batch_close(struct bench_batch *batch);

/* --- running (bench_run.c) --- */

struct bench_result {
    struct histogram latency_ns;
    uint64_t elapsed_ns;
    uint64_t answered;
    uint64_t errors; /* requests that the server refused */
    uint64_t misses; /* reads of keys that were never written, which is not an error */
    int first_error;
    char first_text[ERROR_TEXT_BYTES];
};

struct bench;

/* Connects all clients. 0, or a negative error with a sentence in `errmsg` that begins with the address. */
int bench_open(const struct bench_options *options, struct bench **ret_bench, struct errmsg *errmsg);

/* Sends `requests` requests. Returns errors of a connection as above, never those of a single request. */
int bench_run(struct bench *bench, const char *name, const struct bench_batch *batch, uint64_t requests,
              struct bench_result *ret_result, struct errmsg *errmsg);

void bench_close(struct bench *bench);

#endif

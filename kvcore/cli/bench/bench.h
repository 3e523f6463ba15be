/* kv bench: a load generator with the options and behaviour of redis-benchmark.
 *
 * C connections run in one event loop. Each sends a batch of P requests, waits for all P replies, and sends the next
 * batch, so at most C x P requests are in flight. Latency is the time from sending a batch to each reply. With -P above
 * 1 it includes waiting for the earlier requests of the batch, as in redis-benchmark.
 *
 * The generator shares the machine with the server, so it must use little CPU. A batch is encoded once per test, with
 * message ids 0 to P-1, which are unique among a connection's requests in flight. Sending a batch only copies these
 * bytes. With -r, the 12 digits of each key are then overwritten in the copy. Their offsets are found by encoding the
 * batch twice with different digits and comparing the results.
 *
 * If the store has several shards, each of the C connections is replaced by a full client with a connection to every
 * shard. That costs more CPU, but routes each key correctly, even during a slot migration.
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
    struct address address; /* a node, which may belong to a cluster, or kv+hash:// */
    bool replica;           /* the node may be a replica */
    uint32_t timeout_ms;    /* abort after this long without any reply; 0 means never */
    unsigned clients;
    unsigned pipeline;
    size_t value_bytes;
    uint64_t requests;
    uint64_t keyspace; /* number of distinct keys; 0 means a single key */
    const char *prefix;
    uint64_t seed;
    bool progress; /* show progress on stderr */
};

/* --- batches (bench_batch.c) --- */

/* An entry of the table of tests. */
struct bench_test {
    const char *name;
    enum kv_op op;
    const char *key; /* text between the prefix and the digits; NULL if the test has no key */
    unsigned keys;   /* keys per request */
    bool value;
    bool listing; /* first needs a directory with LISTING_ENTRIES entries */
};

/* Returns NULL if there is no test with this name. */
const struct bench_test *bench_test_find(const char *name, size_t len);

/* A batch of P encoded requests. */
struct bench_batch {
    enum kv_op op;
    struct buf bytes;
    unsigned count;
    unsigned keys;  /* keys per request */
    size_t *ends;   /* end offset of each request */
    size_t *digits; /* offset of each key's digits, in request order */
};

/* Encodes the batch for a test. Returns -E2BIG if it exceeds BENCH_BATCH_BYTES_MAX, or -ENOMEM. */
int bench_batch_build(const struct bench_test *test, const struct bench_options *options,
                      struct bench_batch *ret_batch);

/* Builds the request that creates the directory for a test with `listing`. */
int bench_batch_build_listing(const struct bench_options *options, struct bench_batch *ret_batch);

/* Appends the first `count` requests to `out`. Unless `keyspace` is 0, each key gets a random number below
 * `keyspace`. */
int bench_batch_append(const struct bench_batch *batch, unsigned count, uint64_t keyspace, uint64_t *random_state,
                       struct buf *out);

void bench_batch_close(struct bench_batch *batch);

/* --- running (bench_run.c) --- */

struct bench_result {
    struct histogram latency_ns;
    uint64_t elapsed_ns;
    uint64_t replied;
    uint64_t errors; /* requests that failed */
    uint64_t misses; /* reads of missing keys, which do not count as errors */
    int first_error;
    char first_text[ERROR_TEXT_BYTES];
};

struct bench;

/* Connects all clients. Returns 0, or a negative error with a message that starts with the address. */
int bench_open(const struct bench_options *options, struct bench **ret_bench, struct errmsg *errmsg);

/* Sends `requests` requests and waits for the replies. Returns connection errors like bench_open. Failed requests are
 * only counted in *ret_result. */
int bench_run(struct bench *bench, const char *name, const struct bench_batch *batch, uint64_t requests,
              struct bench_result *ret_result, struct errmsg *errmsg);

void bench_close(struct bench *bench);

#endif

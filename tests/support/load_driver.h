/* A store under a virtual clock, with a replica and the cache of one mount, for the generated loads of cache_load.h
 * and mixed_load.h. There is one at a time. A failed write aborts. */
#ifndef KV_TESTS_SUPPORT_LOAD_DRIVER_H
#define KV_TESTS_SUPPORT_LOAD_DRIVER_H

#include "kvcore/store/exec/store.h"
#include "tests/support/rng.h"

enum { LOAD_VALUE_BYTES = 4000, LOAD_PATH_BYTES = 160 };

static const uint64_t LOAD_ROOMY_BYTES = 1ull << 40;

struct load_options {
    enum evict_policy policy;
    uint64_t memory_bytes;
    uint64_t limit_bytes; /* of the directory "ci", or 0 */
    uint64_t hash_seed;
    bool is_cached; /* the store sees a file's next read only after a probe, as with a mount */
    bool has_replica;
};

/* Starts a store that has the directory "ci". */
void load_begin(const struct load_options *options);
void load_end(void);
struct store *load_store(void);
void load_advance_ns(int64_t ns);
/* Continues on the replica, which has seen no read. */
void load_fail_over(void);

int load_execute(const char *path, struct kv_request request);
#define LOAD_EXECUTE(path, ...) load_execute(path, (struct kv_request){.op = __VA_ARGS__})

/* Does not count as an access. */
struct inode *load_find(const char *path);
void load_create_parents(const char *path);
void load_write(const char *path);
/* Returns whether the file exists. */
bool load_read(const char *path);
/* Returns the number of files that were written since load_begin. */
unsigned load_written_files(void);
/* Makes the mount cache the attributes of everything below "ci", as du(1) does. */
void load_inspect_all(void);

/* Returns a rank below `count`, with a continuous approximation of Zipf's distribution (exponent 0.8). */
unsigned load_random_rank(struct rng *rng, unsigned count);

#endif

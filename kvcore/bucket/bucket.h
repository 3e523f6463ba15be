/* The bucket interface: the objects of one store, in a directory or in S3. Names are relative to the store's part of
 * the bucket, which is kvfs-STORE:
 *
 *     PARTITION/ID    a range of a file; immutable
 *     owner           which copy of the store may write and delete here (owner.h)
 *     probe-NODE      exists only during a check
 *
 * All calls block, and any number of threads may make them at once. Each returns 0 or a negative errno. Only -ENOENT
 * and -EBADMSG say something about an object. Any other error may be temporary, so the caller must keep its references.
 * -ENODEV means that the bucket is missing as a whole, as on an unmounted disk. -ETIMEDOUT and -ECOMM mean that its
 * server is unavailable, so the next call would take as long to fail.
 *
 * If the errno does not tell an operator enough, the call also puts the cause and what to do into `errmsg`.
 */
#ifndef KV_BUCKET_BUCKET_H
#define KV_BUCKET_BUCKET_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"

/* A listing returns one partition. Runs of consecutive ids share it, so that files written together are stored
 * together. */
enum { BUCKET_PARTITIONS = 256, BUCKET_RUN_IDS = 1024, BUCKET_NAME_BYTES = 32 };

static inline unsigned bucket_partition_of(uint64_t id) { return (unsigned)(id / BUCKET_RUN_IDS % BUCKET_PARTITIONS); }

/* The highest bits of an id are its series, which all objects of a store have in common (owner.h). */
enum { BUCKET_SERIES_SHIFT = 52, BUCKET_SERIES_COUNT = 1 << (64 - BUCKET_SERIES_SHIFT) };

static inline unsigned bucket_series_of(uint64_t id) { return (unsigned)(id >> BUCKET_SERIES_SHIFT); }

/* Writes PARTITION/ID, with 2 and 16 hexadecimal digits. */
void bucket_format_name(uint64_t id, char ret_name[BUCKET_NAME_BYTES]);
/* Appends the id to a listing if `name` is the ID of an object of this partition. Ignores any other name, so that the
 * store deletes nothing that it has not created. Returns -ENOMEM on failure. */
int bucket_add_listed(struct buf *ids, unsigned partition, struct bytes name);

struct bucket;

struct bucket_ops {
    /* Prepares the store's part of the bucket for its first object, unless that has been done. Returns a hash that
     * differs between locations, and is equal for all nodes that use one location. May be NULL. */
    int (*create)(struct bucket *bucket, uint64_t *ret_hash);
    /* Stores an object durably. Returns -ENOSPC if that would leave less than `log_bytes` for the node's log. */
    int (*put)(struct bucket *bucket, const char *name, struct bytes data, uint64_t log_bytes, struct errmsg *errmsg);
    /* Reads a whole object. Returns -ENOENT if it is missing, and -EBADMSG if it does not have this length. */
    int (*get)(struct bucket *bucket, const char *name, char *ret_data, size_t length, struct errmsg *errmsg);
    /* Deletes an object. A missing one is no error. */
    int (*remove)(struct bucket *bucket, const char *name, struct errmsg *errmsg);
    /* Calls bucket_add_listed for each object of a partition, in any order. */
    int (*list)(struct bucket *bucket, unsigned partition, struct buf *ids, struct errmsg *errmsg);
    void (*free)(struct bucket *bucket);
};

/* How to use a kind of bucket efficiently. */
struct bucket_limits {
    uint64_t file_bytes_min;   /* a file of up to this size stays in memory */
    uint64_t upload_bytes_max; /* in flight */
    uint64_t connection_bytes; /* the memory of all connections and their threads, when they are in use */
    unsigned deletions_max;    /* jobs in flight */
    unsigned read_ahead_max;   /* objects of one file, or as many bytes of the next files */
};

struct bucket {
    const struct bucket_ops *ops;
    const char *location; /* of the store's objects, for messages */
    struct bucket_limits limits;
    bool can_be_unmounted; /* `location` may lead to other contents at any time */
};

/* Returns a bucket in the directory `path`, or NULL if out of memory. Does no I/O. `data_dir` has the node's log. */
struct bucket *bucket_dir_new(const char *path, uint64_t store_id, const char *data_dir);

#endif

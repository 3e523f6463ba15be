/* The state that the parts of the tier share (tier.h). */
#ifndef KV_BUCKET_TIER_INTERNAL_H
#define KV_BUCKET_TIER_INTERNAL_H

#include "kvcore/base/histogram.h"
#include "kvcore/bucket/health.h"
#include "kvcore/bucket/tier.h"
#include "kvcore/store/exec/store_tier.h"

enum { OBJECT_BYTES = 1 << 20 }; /* the usual size of an object of a large file */
enum { UPLOADS_MAX = 32, DOWNLOADS_MAX = 16 };
enum { WAKE_PERIOD_MS = 250 }; /* all waiting requests run again this often, to renew their pins and to time out */

TAILQ_HEAD(cached_objects, cached_object);

struct object_cache {
    struct cold_source source;
    struct radix by_id;
    struct cached_objects pinned;   /* being fetched, or waiting for the request that needs them */
    struct cached_objects unpinned; /* least recently used first */
    uint64_t bytes, pinned_bytes;
    bool has_waiters;       /* a request waits for room, or for the bucket */
    uint64_t overdue_bytes; /* of the fetches that have exceeded TIER_FETCH_TIMEOUT_MS */
    uint64_t reserved_for;  /* the session whose request is the next to get room */
    int64_t reserved_until_ms;

    /* What the current request, or else the last one, has read. */
    struct cold_read {
        uint64_t number;
        struct buf objects;    /* pointers to struct cached_object, each once; empty between requests */
        uint64_t bytes;        /* of those objects */
        uint64_t file_id, end; /* of the last extent */
        bool starts_file;      /* it has read only that file, from its first extent on */
        int error;             /* why an object has failed, or 0 */
        uint64_t lost_file_id; /* a file with a lost object, or 0 */
    } read;
};

enum { FILE_STREAMS = 8, STREAM_FILES_MAX = 32, RECENT_FILES = 4 };

/* How a program orders the entries of a directory. */
enum walk_order {
    WALK_BY_COOKIE, /* as listed: tar(1) and find(1) */
    WALK_BY_NAME,   /* a shell's patterns, rsync(1) and git(1) */
    WALK_BY_ID,     /* cp(1); usually the order of their creation */
    WALK_ORDERS,
};

struct prefetcher {
    struct file_stream {
        enum walk_order order;
        size_t window;        /* how many files it may be ahead */
        uint64_t read_number; /* of the last request that has advanced it */
        struct stream_file {
            uint64_t id, bytes;
        } files[STREAM_FILES_MAX]; /* fetched, and not yet read */
        size_t count;
    } streams[FILE_STREAMS];
    uint64_t recent_ids[RECENT_FILES]; /* of the files that were read last, newest first */
};

struct uploader {
    struct radix by_id;               /* the backlog: id of a file -> struct backlog_file */
    TAILQ_HEAD(, backlog_file) files; /* least recently written first */
    struct upload {
        uint64_t object_id, file_id, offset, length;
    } uploads[UPLOADS_MAX]; /* in flight */
    size_t upload_count;
    uint64_t upload_bytes;
    uint64_t next_id;
    struct bucket_error error; /* of the last upload */
    int64_t retry_ms;          /* no upload starts before this time */
    int64_t progress_ms;       /* when the last upload succeeded, or none was needed */
};

struct collector {
    struct buf unsynced; /* ids of objects that may be deleted once the log is synced up to unsynced_index */
    uint64_t unsynced_index;
    struct buf deletable;
    unsigned deletions; /* jobs in flight */
    bool is_listing, has_listed;
    bool has_failure; /* a request has failed since the last listing was planned */
    unsigned next_partition;
    int64_t listing_due_ms, listing_started_ms;
    int64_t second_listing_ms;  /* on a shard's primary, one listing must start at this time or later */
    uint64_t first_unlisted_id; /* an object with this or a later id of this process may be newer than the listing */
};

struct scanner {
    struct tree_cursor cursor;
    bool is_scanning;
    bool was_emptying; /* store_tier_is_emptying, at the last run */
    bool is_needed;    /* another pass must start */
    int64_t next_pass_ms, next_slice_ms;
    uint64_t downloads[DOWNLOADS_MAX]; /* ids of the files that are returning to memory */
    size_t download_count;
    uint64_t stranded_bytes, last_stranded_bytes; /* cold bytes below `never`, in this pass and in the last one */
};

struct tier_stats {
    uint64_t requests[BUCKET_VERBS], errors, put_bytes, get_bytes, deleted_objects, wasted_uploads;
    struct histogram put_times, get_times;
    uint64_t lost, recently_lost;
    int64_t lost_ms, logged_loss_ms;
    struct bucket_error error; /* of the last fetch, listing or deletion */
    int64_t error_until_ms;    /* the bucket counts as failing until then */
    struct health_log health_log;
};

struct tier {
    struct store_tier base; /* must be first */
    struct store *store;
    struct tier_host *host;
    char *location;
    struct bucket_limits limits;
    struct checker checker;
    struct mem mem;
    struct object_cache cache;
    struct prefetcher prefetcher;
    struct uploader uploader;
    struct collector collector;
    struct scanner scanner;
    struct radix lost;     /* ids of the lost objects that extents still refer to */
    struct buf lost_files; /* ids of the files to evict in the next run, because a read has failed */
    bool must_wake;        /* a waiting request may be able to continue */
    int64_t woken_ms;      /* when all waiting requests last ran again */
    bool is_waking_all;
    struct tier_stats stats;
    struct store_sink sink;
    struct store_info_source info;
};

static inline struct tree *tier_tree(const struct tier *tier) { return tier->store->state.tree; }
static inline int64_t tier_now_ms(const struct tier *tier) { return clock_mono_ms(tier->store->options.clock); }
static inline bool tier_may_log(const struct tier *tier)
{
    return store_may_log(tier->store) && !tier->store->role.readonly_reason;
}
static inline void tier_schedule(struct tier *tier) { tier->host->schedule(tier->host); }

/* --- tier_actions.c --- */

void tier_submit(struct tier *tier, struct bucket_job *job);
/* Logs an effect in a record of its own. Returns -ENOSPC if the log has no room. */
int tier_log_effect(struct tier *tier, enum effect_kind kind, uint64_t file_id, uint64_t offset, struct bytes value);
/* Records that the bucket has lost an object. `error` is -ENOENT or -EBADMSG. */
void tier_add_lost(struct tier *tier, uint64_t object_id, int error);

/* --- object_cache.c --- */

void object_cache_init(struct object_cache *cache);
void object_cache_close(struct tier *tier);

/* How a request has ended. */
struct read_end {
    uint64_t session;
    bool runs_again;    /* it keeps the objects that it has read */
    bool has_failed;    /* it has no use for the missing ones */
    bool is_sequential; /* it reads a range, so the next one may follow */
};

/* Call this after each request that has read an extent. Fetches all its missing objects, or none. Returns 0, -EFBIG if
 * they can never fit in memory together, or -ETIMEDOUT. Sets *ret_awaited_id to the last one in flight, or 0. */
int object_cache_end_read(struct tier *tier, const struct read_end *end, uint64_t *ret_awaited_id);
/* Fetches an object that no request needs yet, unless it is cached or lost. Returns false if there is no room. */
bool object_cache_prefetch(struct tier *tier, const struct cold_object *object);
bool object_cache_has(const struct object_cache *cache, uint64_t id);
bool object_cache_is_fetching(const struct object_cache *cache, uint64_t id);
void object_cache_complete(struct tier *tier, struct bucket_job *job);
/* Drops an object that no extent refers to. */
void object_cache_forget(struct tier *tier, uint64_t id);
/* Ends the pins that have timed out, and drops what no longer fits. */
void object_cache_run(struct tier *tier);

/* --- prefetcher.c --- */

/* Call this after a request that has read the start of one cold file. `is_miss` means that it waits for a fetch. */
void prefetcher_on_read(struct tier *tier, uint64_t file_id, bool is_miss);

/* --- uploader.c --- */

void uploader_init(struct uploader *uploader, uint64_t first_id, int64_t now_ms);
void uploader_close(struct tier *tier);
/* Gives the next uploads ids of this series. */
void uploader_set_series(struct uploader *uploader, unsigned series);
/* Updates the backlog after the file has changed from `offset` on, or was freed. */
void uploader_record_write(struct tier *tier, uint64_t file_id, uint64_t offset);
/* Adds the file to the backlog if it is missing there. */
void uploader_visit(struct tier *tier, const struct inode *file);
bool uploader_is_uploading(const struct uploader *uploader, uint64_t object_id);
/* Returns the id of the oldest object that is in flight, or else of the next one. */
uint64_t uploader_first_unfinished_id(const struct uploader *uploader);
void uploader_complete(struct tier *tier, const struct bucket_job *job);
void uploader_run(struct tier *tier);

/* --- collector.c --- */

void collector_close(struct collector *collector);
/* Deletes an object that no extent refers to, in due course. */
void collector_add(struct tier *tier, uint64_t object_id);
bool collector_is_idle(const struct tier *tier);
void collector_complete(struct tier *tier, const struct bucket_job *job);
void collector_run(struct tier *tier);

/* --- scanner.c --- */

/* Starts a first pass again if the tier has started or stopped emptying the bucket. */
void scanner_check_mode(struct tier *tier);
void scanner_run(struct tier *tier);

/* --- tier_info.c --- */

void tier_log_loss(struct tier *tier, uint64_t object_id, int error);
void tier_add_info(const struct tier *tier, struct kv_fields *fields);

#endif

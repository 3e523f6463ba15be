/* Copies a file tree between a store, a local directory and an archive.
 *
 *   kv import    directory -> store         kv export   store -> directory
 *   kv dump      store -> archive           kv load     archive -> store
 *
 * A source yields items one by one, each directory before its contents, and a sink consumes them. copy_run connects the
 * two. It notifies the sink when a directory is complete, because only then can the directory's times be set. A failed
 * item is reported and counted, and the copy continues; only a failure of the whole source or sink ends it early.
 *
 * Resuming: a file's mtime is set last, and a large file has a temporary name until it is complete. An existing item
 * with the same type, size and mtime is therefore complete, and is skipped if the sink implements `has`.
 */
#ifndef KV_CLI_COPY_COPY_H
#define KV_CLI_COPY_COPY_H

#include "kvcore/base/error.h"
#include "kvcore/cli/common/cli.h"
#include "kvcore/cli/copy/evictions.h"
#include "kvcore/cli/copy/text_format.h"
#include "kvcore/text/progress.h"

/* The error of an item that changed while it was being read. -ESTALE means that the item was removed. */
enum { COPY_CHANGED = KV_VERSION };

enum { COPY_EXTENTS_MAX = 65536 }; /* a source reads holes beyond this many extents as zeros */

/* The longest path of an item. Renaming a directory can make the paths below it longer than a key. With a second path
 * and the xattrs, a pax header stays below the 1 MiB that libarchive reads. */
enum { COPY_PATH_BYTES_MAX = 128 << 10 };

struct item_xattr {
    struct bytes name, value;
};

/* A range of a file that holds data. The gaps between extents are holes. */
struct item_extent {
    uint64_t offset, length;
};

struct copy_item {
    const char *path; /* relative to the top of the copy, such as "a/b"; "" is the top itself */
    uint32_t mode;    /* type and permissions, as st_mode */
    uint32_t uid, gid;
    uint64_t size;
    uint64_t rdev;
    int64_t atime_ns, mtime_ns;
    int64_t expires_ns;    /* since the Unix epoch; 0 means never */
    const char *target;    /* target of a symlink */
    const char *hard_link; /* path of an earlier item to which this is a hard link, or NULL */
    /* The fields below are valid after source->open. */
    const struct item_xattr *xattrs;
    size_t xattr_count;
    const struct item_extent *extents; /* data ranges of a file, in order */
    size_t extent_count;
    bool is_entry;     /* a directory that the store evicts whole */
    bool is_transient; /* a directory that the store removes when it is empty */
};

struct copy;
struct download;
struct layout;

/* The interface of a source. Unless noted otherwise, its functions return 0 on success. If the whole source has failed,
 * they print a message and return a negative error. */
struct item_source {
    /* Returns 1 and the next item, which is valid until the next call, or 0 at the end. */
    int (*next)(struct item_source *source, struct copy *copy, struct copy_item *ret_item);
    /* Loads the item's xattrs and extents, and updates a replaced item. A negative error affects only this item.
     * May be NULL. */
    int (*open)(struct item_source *source, struct copy_item *item);
    /* Reads a file's data in order, skipping holes. Returns 1 and a chunk, which is valid until the next call, or 0 at
     * the end. A negative error affects only this item. */
    int (*read)(struct item_source *source, const struct copy_item *item, uint64_t *ret_offset,
                struct bytes *ret_chunk);
    void (*close)(struct item_source *source);
    /* Returns the bytes read so far, for a progress bar. May be NULL. */
    uint64_t (*position)(struct item_source *source, uint64_t *ret_total);
    char error_text[ERROR_TEXT_BYTES]; /* `open` and `read` may describe their error here; the caller clears it */
};

struct item_sink {
    /* Returns whether the sink already has an identical item. May be NULL. */
    bool (*has)(struct item_sink *sink, const struct copy_item *item);
    /* Creates the item. A regular file then needs `write` and `end`. A negative error affects only this item, except
     * that -EEXIST or -ENOTDIR for a directory (it or an ancestor exists as another type) also skips its contents. */
    int (*make)(struct item_sink *sink, const struct copy_item *item);
    int (*write)(struct item_sink *sink, const struct copy_item *item, uint64_t offset, struct bytes chunk);
    /* Finishes a file. A negative `rc` means that the file is incomplete and must not become visible. */
    int (*end)(struct item_sink *sink, const struct copy_item *item, int rc);
    /* Finishes a directory after all its contents have been copied. May be NULL. */
    int (*leave)(struct item_sink *sink, const struct copy_item *item);
    /* Waits for all requests in flight, after the last item. May be NULL. */
    int (*finish)(struct item_sink *sink);
    void (*close)(struct item_sink *sink);
};

struct copy {
    struct cli *cli;
    struct progress progress;
    struct evictions evictions;
    uint64_t items, unchanged, failed; /* numbers of items copied, skipped as identical, and failed */
    uint64_t bytes;                    /* bytes copied, excluding holes */
    int fatal_error;                   /* error that ends the copy, such as an unreachable store; otherwise 0 */
};

/* Copies all items. Returns 0, or the negative error that ended the copy. Does not close the source or the sink. */
int copy_run(struct copy *copy, struct item_source *source, struct item_sink *sink);

/* Copies one item that the source has returned, without counting it. A negative error affects only this item. */
int copy_one(struct copy *copy, struct item_source *source, struct item_sink *sink, struct copy_item *item);

/* Reports and counts a failed item. */
void copy_report_error(struct copy *copy, const char *path, int rc, const char *text);

/* Counts a failed item without reporting it. */
void copy_count_error(struct copy *copy, int rc);

/* Appends `name` to the directory in the first `dir_len` bytes of `path`. Returns false after reporting an error if
 * renames have made the result too long. */
bool copy_set_path(struct copy *copy, char path[COPY_PATH_BYTES_MAX + 1], size_t dir_len, struct bytes name);

/* The constructors below return NULL if out of memory. Those for archives also return NULL after reporting an error. */

/* Creates a source for the tree below `key` in the store; "" is the root. `destination` is the local directory that
 * receives the copy, or NULL. It is skipped if it is on a mount of the same store. */
struct item_source *source_store_new(struct cli *cli, const char *key, const char *destination);
/* Reads a whole cache without changing its order of eviction. Counts a failure for an entry that is evicted while it is
 * being read. */
struct item_source *source_cache_new(struct cli *cli);
/* Returns the key of a new store source, which must not be a directory, as a single item. Use this instead of
 * `next`. */
int source_store_single(struct item_source *source, struct copy_item *ret_item);
/* Creates a source for the snapshots in `download`, which it borrows. Also returns NULL after reporting an error. */
struct item_source *source_download_new(struct cli *cli, const struct download *download);
/* Creates a sink that writes below `key` in the store. `empty` promises that only spread directories exist, which saves
 * lookups. `sorted` promises that items arrive in name order, each directory directly followed by all its contents.
 * Borrows `map`, which is NULL if the store is a single node or shard. */
struct item_sink *sink_store_new(struct copy *copy, const struct slot_map *map, const char *key, bool empty,
                                 bool sorted);

/* Creates a source for a local directory. `destination` is the key that receives the copy. It is skipped if the
 * directory is on a mount of the same store. */
struct item_source *source_disk_new(struct cli *cli, const char *path, const char *destination);
struct item_sink *sink_disk_new(const char *path);

/* Import and export of keys and values as text (text_format.h). Keys are relative to `directory`; "" is the root. */

/* Sets all keys listed in `file`; "-" is standard input. If a line is invalid, reports it and changes nothing. Counts
 * the keys in `copy` and returns an exit code. */
int text_format_import(struct copy *copy, enum text_format format, const char *file, const char *directory);
/* Creates a sink that writes a table to standard output. */
struct item_sink *sink_text_new(struct copy *copy, enum text_format format, const char *directory);

/* Create a source or a sink for a dump, whose format archive.c describes. A source's `path` of "-" is standard
 * input. The sink takes `fd`, and uses `path` only in messages. */
struct item_source *source_archive_new(struct cli *cli, const char *path);
struct item_sink *sink_archive_new(struct cli *cli, const char *path, int fd);
/* Writes the first entry, with the text of a layout (layout.h). Returns a negative error after printing a message. */
int sink_archive_begin(struct item_sink *sink, const char *layout);
/* The result is valid until the source is closed. */
const struct layout *source_archive_layout(const struct item_source *source);
/* Reads a whole dump and verifies its checksums and entry count. Returns 0, or a negative error after printing a
 * message. */
int archive_verify(struct copy *copy, const char *path);

#endif

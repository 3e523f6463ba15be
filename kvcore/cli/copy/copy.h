/* Copying a tree of files from one place to another: a store, a directory of the machine, or an archive.
 *
 *   kv import    directory -> store         kv export   store -> directory
 *   kv dump      store -> archive           kv load     archive -> store
 *
 * A source returns items one after the other, each directory before its contents, and a sink takes them. copy_run
 * connects the two. It tells the sink when a directory is complete, since only then can the directory's times be set.
 * If an item fails, that is reported and counted, and the copy continues. The copy ends early only if the source or the
 * sink fails as a whole.
 *
 * AGAIN AFTER AN INTERRUPTION. A file's mtime is set last, and a long file has a temporary name until it is complete.
 * So an existing item with the same type, size and mtime need not be copied again. Sinks that can look for existing
 * items are asked first.
 */
#ifndef KV_CLI_COPY_COPY_H
#define KV_CLI_COPY_COPY_H

#include "kvcore/cli/common/tool.h"
#include "kvcore/cli/copy/text_format.h"
#include "kvcore/text/progress.h"

struct item_xattr {
    struct bytes name, value;
};

/* A range of a file with data. Between extents are holes. */
struct item_extent {
    uint64_t offset, length;
};

struct item {
    const char *path; /* path below the top of the copy: "a/b"; "" is the top itself */
    uint32_t mode;    /* type and permissions, as st_mode */
    uint32_t uid, gid;
    uint64_t size;
    uint64_t rdev;
    int64_t atime_ns, mtime_ns;
    int64_t expires_ns; /* since 1970; 0: never */
    const char *target; /* of a symlink */
    const char *link;   /* the path of an earlier item, of which this is another name; NULL: none */
    /* The fields below are valid after source->open. */
    const struct item_xattr *xattrs;
    size_t xattr_count;
    const struct item_extent *extents; /* of a file, in order */
    size_t extent_count;
};

struct copy;

/* The functions return 0. After printing a message they return a negative error if the source has failed as a whole. */
struct source {
    /* 1 and the next item, which is valid until the next call; 0: the end. */
    int (*next)(struct source *source, struct copy *copy, struct item *ret_item);
    /* Prepares an item to be copied: finds its xattrs and extents. A negative error concerns only this item. */
    int (*open)(struct source *source, struct copy *copy, struct item *item);
    /* Reads a file's data in order, without holes. 1 and a piece, which is valid until the next call; 0: the end. A
     * negative error concerns only this item. */
    int (*read)(struct source *source, const struct item *item, uint64_t *ret_offset, struct bytes *ret_piece);
    void (*close)(struct source *source);
    /* Bytes read so far, for a progress bar; NULL: unknown. */
    uint64_t (*position)(struct source *source, uint64_t *ret_total);
};

struct sink {
    /* Does the sink have the same item already? May be NULL. */
    bool (*has)(struct sink *sink, struct copy *copy, const struct item *item);
    /* Makes the item, which is then complete unless it is a file. A negative error concerns only this item. But -EEXIST
     * and -ENOTDIR for a directory (something else is in its place, or above it) also concern everything in it. */
    int (*make)(struct sink *sink, struct copy *copy, const struct item *item);
    int (*write)(struct sink *sink, struct copy *copy, const struct item *item, uint64_t offset, struct bytes piece);
    /* Ends a file, which is now complete. `rc` negative: it could not be copied completely, and must not become
     * visible. */
    int (*end)(struct sink *sink, struct copy *copy, const struct item *item, int rc);
    /* Ends a directory: all its contents have been copied. */
    int (*leave)(struct sink *sink, struct copy *copy, const struct item *item);
    /* Called after the last item: waits for everything that is in flight. */
    int (*finish)(struct sink *sink, struct copy *copy);
    void (*close)(struct sink *sink);
};

struct copy {
    struct tool *tool;
    struct progress progress;
    uint64_t items, same, failed; /* counters: copied; already there; failed */
    uint64_t bytes;               /* size of the copied files, without holes */
    int unreachable; /* the error with which the store stopped answering, which ends the copy; 0: it answers */
};

/* 0, or the negative error that ended the copy. Does not close source and sink. */
int copy_run(struct copy *copy, struct source *source, struct sink *sink);

/* Copies one item that the source has returned, and does not count it. A negative error concerns only this item. */
int copy_item(struct copy *copy, struct source *source, struct sink *sink, struct item *item);

/* Reports and counts an item that has failed. */
void copy_complain(struct copy *copy, const char *path, int rc, const char *text);

/* Sources and sinks. NULL: no memory, or for archives an error that was reported. */

/* Reads from a store, everything below the key ("": the root). `into`: the machine's directory that receives the copy,
 * which is skipped if it lies on a mount of this store; NULL: the copy goes elsewhere. */
struct source *source_store_new(struct tool *tool, const char *key, const char *into);
/* Makes the key of a new source_store, which is no directory, its one item, in place of `next`. */
int source_store_single(struct source *source, struct item *ret_item);
/* Writes to a store, below the key. `empty`: nothing is there yet, so existing items need not be looked for. `sorted`:
 * items come in the order of their names, and a directory's whole contents directly after it. */
struct sink *sink_store_new(struct tool *tool, const char *key, bool empty, bool sorted);

/* Reads a directory of the machine. `into`: the key that receives the copy, which is skipped if the directory is on a
 * mount of the store. */
struct source *source_disk_new(struct tool *tool, const char *path, const char *into);
struct sink *sink_disk_new(const char *path);

/* Tables of keys and values as text (text_format.h), below a directory's key; "" is the root. */

/* Sets all keys in `file` ("-": standard input). If a line is wrong, names it and changes nothing. Returns an exit
 * code; copy counts the keys. */
int table_import(struct copy *copy, enum table_format format, const char *file, const char *directory);
/* Writes a table to standard output. */
struct sink *sink_table_new(enum table_format format, const char *directory);

/* Archives; archive.c describes their format. `path` "-": a standard stream. */
struct source *source_archive_new(struct tool *tool, const char *path);
struct sink *sink_archive_new(struct tool *tool, const char *path);
/* Reads an archive to its end and checks everything that can be checked. 0, or negative after a message. */
int archive_verify(struct copy *copy, const char *path);

#endif

/* The disk seam: a directory and its files. The log, the snapshots and recovery use the disk only through this
 * interface, so that a test can make every call fail in turn, lose what was not synced, and tear an unfinished write.
 *
 * A power loss cannot take a file's bytes after disk_sync, nor its name (created, renamed, removed) after
 * disk_sync_names. Before that the disk may keep any part of a change, in any order; the simulated disk does so.
 *
 * Names are plain: no '/', no subdirectories. Calls block. Two threads may use one file at once, but not while one of
 * them closes it. Every function returns 0 or a negative errno unless its comment says otherwise; out-parameters are
 * untouched on failure. Sources: open(2), pread(2), pwrite(2), fallocate(2), fdatasync(2), rename(2).
 */
#ifndef KV_OS_DISK_H
#define KV_OS_DISK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct disk;

struct disk_file {
    struct disk *disk;
};

enum disk_open_flag {
    DISK_WRITE = 1,     /* open for reading and writing; without it only for reading */
    DISK_CREATE = 2,    /* create the file if it is missing */
    DISK_EXCLUSIVE = 4, /* with DISK_CREATE: -EEXIST if the file exists */
    DISK_TRUNCATE = 8,  /* empty the file */
    /* A long file that is read or written once, front to back, and must not slow others down. Writes bypass the page
     * cache if the file system allows that. Memory, offset and length of each write must be multiples of
     * DISK_STREAM_BYTES. */
    DISK_STREAM = 16,
};

enum { DISK_STREAM_BYTES = 4096 };

typedef void disk_on_name(const char *name, void *user);

struct disk_ops {
    int (*open)(struct disk *disk, const char *name, unsigned flags, struct disk_file **ret_file);
    void (*close)(struct disk_file *file);
    int64_t (*read)(struct disk_file *file, uint64_t offset, void *bytes, size_t length);
    int (*write)(struct disk_file *file, uint64_t offset, const void *bytes, size_t length);
    int (*allocate)(struct disk_file *file, uint64_t offset, uint64_t length);
    int (*truncate)(struct disk_file *file, uint64_t size);
    int (*size)(struct disk_file *file, uint64_t *ret_size);
    int (*born)(struct disk_file *file, int64_t *ret_time_ns);
    int (*sync)(struct disk_file *file);
    int (*rename)(struct disk *disk, const char *from, const char *to);
    int (*remove)(struct disk *disk, const char *name);
    int (*list)(struct disk *disk, disk_on_name *on_name, void *user);
    int (*sync_names)(struct disk *disk);
    uint64_t (*room)(struct disk *disk);
    uint64_t (*run)(struct disk *disk);
    void (*free)(struct disk *disk);
};

struct disk {
    const struct disk_ops *ops;
};

/* Opens an existing directory of the machine. */
int disk_system(const char *path, struct disk **ret_disk);
/* Accepts NULL. The disk's files must be closed. */
void disk_free(struct disk *disk);

int disk_open(struct disk *disk, const char *name, unsigned flags, struct disk_file **ret_file);
/* Accepts NULL. Reports no error: a caller that needs certainty calls disk_sync first. */
void disk_close(struct disk_file *file);

/* The number of bytes read, which is less than `length` only at the end of the file; or a negative error. */
int64_t disk_read(struct disk_file *file, uint64_t offset, void *bytes, size_t length);
/* Writes all bytes. After an error any part of them may be written. */
int disk_write(struct disk_file *file, uint64_t offset, const void *bytes, size_t length);
/* Reserves space on the disk, also behind the end of the file, without changing the file's size. Later writes to that
 * range do not fail with -ENOSPC. On a file system that cannot reserve space this does nothing and returns 0. */
int disk_allocate(struct disk_file *file, uint64_t offset, uint64_t length);
int disk_truncate(struct disk_file *file, uint64_t size);
int disk_size(struct disk_file *file, uint64_t *ret_size);
/* When the file was made: it stays when the file is renamed, and a copy has another. 0 where the file system does not
 * know. */
int disk_born(struct disk_file *file, int64_t *ret_time_ns);
int disk_sync(struct disk_file *file);

/* Renames `from`, replacing an existing `to`. */
int disk_rename(struct disk *disk, const char *from, const char *to);
int disk_remove(struct disk *disk, const char *name);
/* Calls on_name for each file, in no particular order; the name is borrowed for the call. The directory must not change
 * meanwhile. */
int disk_list(struct disk *disk, disk_on_name *on_name, void *user);
int disk_sync_names(struct disk *disk);
/* Bytes of free space on the disk; UINT64_MAX: unknown. */
uint64_t disk_room(struct disk *disk);
/* The number of the machine's run: as long as it stays the same, nothing that was written is gone, synced or not. 0:
 * unknown. */
uint64_t disk_run(struct disk *disk);

#endif

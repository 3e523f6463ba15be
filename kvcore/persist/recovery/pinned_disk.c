#include "kvcore/persist/recovery/pinned_disk.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <stdio.h>
#include <stdlib.h>

struct pinned_file {
    struct disk_file file; /* must be first */
    struct disk_file *source;
    uint64_t size;
    char name[LOG_NAME_BYTES];
    struct pinned_file *next;
};

struct pinned_disk {
    struct disk disk; /* must be first */
    struct pinned_file *files;
    bool has_new_names;
    int rc;
};

static struct pinned_file *find_file(const struct disk *disk, const char *name)
{
    struct pinned_file *file = ((const struct pinned_disk *)disk)->files;
    while (file && strcmp(file->name, name) != 0)
        file = file->next;
    return file;
}

static int pinned_open(struct disk *disk, const char *name, unsigned flags, struct disk_file **ret_file)
{
    struct pinned_file *file = find_file(disk, name);
    if (flags & DISK_WRITE)
        return -EROFS;
    if (!file)
        return -ENOENT;
    *ret_file = &file->file;
    return 0;
}

static void pinned_close(struct disk_file *file) { (void)file; }

static int64_t pinned_read(struct disk_file *file, uint64_t offset, void *bytes, size_t length)
{
    return disk_read(((struct pinned_file *)file)->source, offset, bytes, length);
}

static int pinned_size(struct disk_file *file, uint64_t *ret_size)
{
    *ret_size = ((struct pinned_file *)file)->size;
    return 0;
}

static int pinned_list(struct disk *disk, disk_on_name *on_name, void *user)
{
    for (const struct pinned_file *file = ((struct pinned_disk *)disk)->files; file; file = file->next)
        on_name(file->name, user);
    return 0;
}

static void pinned_free(struct disk *disk)
{
    for (struct pinned_file *file = ((struct pinned_disk *)disk)->files, *next; file; file = next) {
        next = file->next;
        disk_close(file->source);
        free(file);
    }
    free(disk);
}

static void on_source_name(const char *name, void *user)
{
    struct pinned_disk *pinned = user;
    uint64_t index;
    if (!(segment_index_of(name, &index) || snapshot_index_of(name, &index)) || find_file(&pinned->disk, name))
        return;
    struct pinned_file *file = malloc(sizeof *file);
    if (!file) {
        pinned->rc = -ENOMEM;
        return;
    }
    *file = (struct pinned_file){.file = {&pinned->disk}, .next = pinned->files};
    snprintf(file->name, sizeof file->name, "%s", name);
    pinned->files = file;
    pinned->has_new_names = true;
}

/* A listing is not atomic, so a second one verifies that the first has missed no file. */
static int pin_files(struct pinned_disk *pinned, struct disk *source)
{
    int rc = disk_list(source, on_source_name, pinned);
    for (struct pinned_file *file = pinned->files; rc == 0 && file; file = file->next) {
        rc = disk_open(source, file->name, DISK_STREAM, &file->source);
        if (rc == 0)
            rc = disk_size(file->source, &file->size);
    }
    pinned->has_new_names = false;
    if (rc == 0)
        rc = disk_list(source, on_source_name, pinned);
    if (rc == -ENOENT || pinned->has_new_names)
        return -EAGAIN;
    return rc < 0 ? rc : pinned->rc;
}

int pinned_disk_new(struct disk *source, struct disk **ret_disk)
{
    static const struct disk_ops ops = {.open = pinned_open,
                                        .close = pinned_close,
                                        .read = pinned_read,
                                        .size = pinned_size,
                                        .list = pinned_list,
                                        .free = pinned_free};
    int rc = -EAGAIN;
    for (int attempt = 0; rc == -EAGAIN && attempt < PIN_ATTEMPTS_MAX; attempt++) {
        struct pinned_disk *pinned = calloc(1, sizeof *pinned);
        if (!pinned)
            return -ENOMEM;
        pinned->disk.ops = &ops;
        rc = pin_files(pinned, source);
        if (rc < 0)
            pinned_free(&pinned->disk);
        else
            *ret_disk = &pinned->disk;
    }
    return rc;
}

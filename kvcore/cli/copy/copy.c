#include "kvcore/cli/copy/copy.h"

#include "kvcore/base/error.h"
#include "kvcore/cli/common/output.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

/* A directory whose contents are being copied. */
struct open_dir {
    struct open_dir *parent;
    bool is_blocked; /* a non-directory is in the way, so the contents are skipped */
    struct copy_item item;
    struct item_xattr *xattrs;
    char text[]; /* storage for the strings of `item` and `xattrs` */
};

void copy_report_error(struct copy *copy, const char *path, int rc, const char *text)
{
    progress_clear(&copy->progress);
    fprintf(stderr, "kv: %s ", copy->cli->command->name);
    output_name(stderr, bytes_of(*path ? path : "."), true);
    fprintf(stderr, ": %s (%s)\n", text && *text ? text : error_text(rc), error_name(rc));
    copy_count_error(copy, rc);
}

void copy_count_error(struct copy *copy, int rc)
{
    copy->failed++;
    if (cli_is_unreachable(rc))
        copy->fatal_error = rc;
}

bool copy_set_path(struct copy *copy, char path[COPY_PATH_BYTES_MAX + 1], size_t dir_len, struct bytes name)
{
    size_t slash = dir_len > 0;
    if (dir_len + slash + name.len > COPY_PATH_BYTES_MAX) {
        path[dir_len] = '\0';
        copy_report_error(copy, path, -ENAMETOOLONG,
                          "the path of an entry is too long; move this directory nearer to the root");
        return false;
    }
    if (slash)
        path[dir_len] = '/';
    memcpy(path + dir_len + slash, name.data, name.len);
    path[dir_len + slash + name.len] = '\0';
    return true;
}

static bool is_below(const char *path, const char *dir)
{
    size_t len = strlen(dir);
    return len == 0 || (strncmp(path, dir, len) == 0 && path[len] == '/');
}

static char *store_bytes(char **at, const void *data, size_t len)
{
    char *kept = *at;
    if (len)
        memcpy(kept, data, len);
    *at += len;
    return kept;
}

/* Saves a directory with its attributes, which are applied when it is complete. Returns NULL if out of memory. */
static struct open_dir *dir_enter(struct open_dir *parent, const struct copy_item *item)
{
    size_t bytes = strlen(item->path) + 1;
    for (size_t i = 0; i < item->xattr_count; i++)
        bytes += item->xattrs[i].name.len + item->xattrs[i].value.len;
    struct open_dir *dir = calloc(1, sizeof *dir + bytes);
    struct item_xattr *xattrs = calloc(item->xattr_count + 1, sizeof *xattrs);
    if (!dir || !xattrs) {
        free(dir);
        free(xattrs);
        return NULL;
    }
    char *at = dir->text;
    dir->parent = parent;
    dir->item = *item;
    dir->item.path = store_bytes(&at, item->path, strlen(item->path) + 1);
    for (size_t i = 0; i < item->xattr_count; i++) {
        const struct item_xattr *xattr = &item->xattrs[i];
        xattrs[i].name = bytes_make(store_bytes(&at, xattr->name.data, xattr->name.len), xattr->name.len);
        xattrs[i].value = bytes_make(store_bytes(&at, xattr->value.data, xattr->value.len), xattr->value.len);
    }
    dir->item.xattrs = dir->xattrs = xattrs;
    return dir;
}

static void dir_free(struct open_dir *dir)
{
    free(dir->xattrs);
    free(dir);
}

/* Finishes the open directories that do not contain `path`, or all of them if `path` is NULL. */
static void leave_dirs(struct copy *copy, struct item_sink *sink, struct open_dir **dirs, const char *path)
{
    while (*dirs && (!path || !is_below(path, (*dirs)->item.path))) {
        struct open_dir *dir = *dirs;
        *dirs = dir->parent;
        int rc = dir->is_blocked || !sink->leave ? 0 : sink->leave(sink, &dir->item);
        if (rc < 0)
            copy_report_error(copy, dir->item.path, rc, NULL);
        dir_free(dir);
    }
}

static int copy_data(struct copy *copy, struct item_source *source, struct item_sink *sink,
                     const struct copy_item *item)
{
    uint64_t offset;
    struct bytes chunk;
    int rc;
    while ((rc = source->read(source, item, &offset, &chunk)) > 0) {
        rc = sink->write(sink, item, offset, chunk);
        if (rc < 0)
            break;
        copy->bytes += chunk.len;
    }
    return sink->end(sink, item, rc);
}

int copy_one(struct copy *copy, struct item_source *source, struct item_sink *sink, struct copy_item *item)
{
    int rc = item->hard_link || !source->open ? 0 : source->open(source, item);
    if (rc == 0)
        rc = sink->make(sink, item);
    if (rc == 0 && S_ISREG(item->mode) && !item->hard_link)
        rc = copy_data(copy, source, sink, item);
    return rc;
}

/* Copies one item. An existing directory is still entered, because some of its contents may be missing. */
static int process_item(struct copy *copy, struct item_source *source, struct item_sink *sink, struct copy_item *item,
                        struct open_dir **dirs)
{
    bool is_dir = S_ISDIR(item->mode);
    if (!is_dir && sink->has && sink->has(sink, item)) {
        copy->unchanged++;
        return 0;
    }

    source->error_text[0] = '\0';
    int rc = copy_one(copy, source, sink, item);
    if (rc == -ESTALE) /* removed concurrently: skip it silently */
        return 0;

    bool blocked = is_dir && (rc == -EEXIST || rc == -ENOTDIR);
    if (rc == COPY_CHANGED)
        copy_report_error(copy, item->path, rc, "changed while it was being read; run the command again");
    else if (rc < 0)
        copy_report_error(copy, item->path, rc,
                          blocked ? "the target exists and is not a directory" : source->error_text);
    else
        copy->items++;

    if (is_dir && (rc == 0 || blocked)) {
        struct open_dir *dir = dir_enter(*dirs, item);
        if (!dir)
            return -ENOMEM;
        dir->is_blocked = blocked;
        *dirs = dir;
    }
    return 0;
}

int copy_run(struct copy *copy, struct item_source *source, struct item_sink *sink)
{
    struct open_dir *dirs = NULL;
    struct copy_item item;
    int rc;
    while ((rc = source->next(source, copy, &item)) > 0) {
        leave_dirs(copy, sink, &dirs, item.path);
        if (dirs && dirs->is_blocked)
            continue;
        rc = copy->fatal_error ? copy->fatal_error : process_item(copy, source, sink, &item, &dirs);
        if (rc < 0)
            break;
        uint64_t total = 0, done = source->position ? source->position(source, &total) : copy->bytes;
        progress_show(&copy->progress, copy->items + copy->unchanged, done, total);
    }
    leave_dirs(copy, sink, &dirs, NULL);
    int finished = sink->finish ? sink->finish(sink) : 0;
    progress_clear(&copy->progress);
    return rc < 0 ? rc : finished;
}

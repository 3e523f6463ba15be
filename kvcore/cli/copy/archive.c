/* The dump format, which `kv dump` writes and `kv load` reads: a whole store in one file. See "Dump" in
 * docs/dev/formats.md.
 *
 * A dump is a tar archive in pax format (POSIX.1-2001), compressed with lz4, with a checksum for each block and for the
 * stream. libarchive reads and writes it, so tar and bsdtar can list, unpack and create dumps. Data that tar cannot
 * represent is stored in xattrs (`user.kv.expires`) and in two entries whose names no key can have:
 *
 *  .kvfs/dump   first entry: "kvfs dump 1", the format version, and then a cluster's layout (layout.h)
 *  .kvfs/end    last entry: the numbers of entries and bytes, so that a truncated dump is detected
 *
 * Only one chunk is in memory at a time, and the file need not be seekable. The checksums detect corruption, which is
 * reported with the offset up to which the file is valid.
 */
#include "kvcore/cli/copy/copy.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/attr_text.h"
#include "kvcore/cli/copy/archive_xattrs.h"
#include "kvcore/cli/copy/layout.h"

#include <archive.h>
#include <archive_entry.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#define ENTRY_FIRST    CONTROL_DIR_NAME "/dump"
#define ENTRY_LAST     CONTROL_DIR_NAME "/end"
#define FLAG_TRANSIENT "transient" /* a file flag, because an older `kv load` would try to set an xattr, and fail */
#define FLAG_ENTRY     "entry"
#define FLAG_SOCKET    "socket" /* on a FIFO, because tar has no type for a socket */
#define XATTR_EXPIRES  "user.kv.expires"
#define XATTR_PACKED   "user.kv.packed"

enum { FORMAT_VERSION = 1, BLOCK_BYTES = 65536, META_TEXT_BYTES = 128 };

/* --- writing --- */

struct sink_archive {
    struct item_sink sink; /* must be first */
    struct cli *cli;
    const char *path;
    int fd;
    struct archive *archive;
    uint64_t items, bytes;
    uint64_t offset; /* offset in the current file */
};

/* Reports a write error and returns -EIO. Prints the errno if there is one, because libarchive's own text ("Write
 * error") omits the cause. */
static int write_failed(struct sink_archive *sink)
{
    int code = archive_errno(sink->archive);
    cli_error(sink->cli, "%s: %s", sink->path, code > 0 ? strerror(code) : archive_error_string(sink->archive));
    return -EIO;
}

/* A warning is not an error: libarchive warns about a name that is not valid in the current locale, but preserves its
 * bytes. */
static bool is_error(la_ssize_t rc) { return rc < ARCHIVE_WARN; }

static int write_meta_entry(struct sink_archive *sink, const char *name, const char *text)
{
    struct archive_entry *entry = archive_entry_new();
    if (!entry)
        return -ENOMEM;
    archive_entry_set_pathname(entry, name);
    archive_entry_set_filetype(entry, AE_IFREG);
    archive_entry_set_perm(entry, 0400);
    archive_entry_set_size(entry, (la_int64_t)strlen(text));
    bool bad = is_error(archive_write_header(sink->archive, entry)) ||
               is_error(archive_write_data(sink->archive, text, strlen(text)));
    archive_entry_free(entry);
    return bad ? write_failed(sink) : 0;
}

static void set_times(struct archive_entry *entry, const struct copy_item *item)
{
    struct timespec mtime = attr_timespec(item->mtime_ns), atime = attr_timespec(item->atime_ns);
    archive_entry_set_mtime(entry, mtime.tv_sec, mtime.tv_nsec);
    archive_entry_set_atime(entry, atime.tv_sec, atime.tv_nsec);
}

static void set_packed_xattrs(struct archive_entry *entry, const struct copy_item *item)
{
    struct buf packed = {0};
    CHECK(archive_xattrs_pack(item, &packed) == 0);
    archive_entry_xattr_add_entry(entry, XATTR_PACKED, packed.data, packed.len);
    buf_close(&packed);
}

static void set_xattrs(struct archive_entry *entry, const struct copy_item *item)
{
    char text[XATTR_NAME_BYTES_MAX + 1];
    bool is_packed = archive_xattrs_need_packing(item);
    if (is_packed)
        set_packed_xattrs(entry, item);
    for (size_t i = 0; !is_packed && i < item->xattr_count; i++) {
        const struct item_xattr *xattr = &item->xattrs[i];
        snprintf(text, sizeof text, "%.*s", (int)xattr->name.len, xattr->name.data);
        archive_entry_xattr_add_entry(entry, text, xattr->value.data, xattr->value.len);
    }
    if (item->expires_ns) {
        snprintf(text, sizeof text, "%" PRId64, item->expires_ns);
        archive_entry_xattr_add_entry(entry, XATTR_EXPIRES, text, strlen(text));
    }
}

static void set_holes(struct archive_entry *entry, const struct copy_item *item)
{
    bool whole = item->extent_count == 1 && item->extents[0].length == item->size;
    for (size_t i = 0; !whole && i < item->extent_count; i++)
        archive_entry_sparse_add_entry(entry, (la_int64_t)item->extents[i].offset, (la_int64_t)item->extents[i].length);
    if (item->size && item->extent_count == 0)
        archive_entry_sparse_add_entry(entry, 0, 0);
}

static int archive_make(struct item_sink *sink, const struct copy_item *item)
{
    struct sink_archive *to = (struct sink_archive *)sink;
    struct archive_entry *entry = archive_entry_new();
    if (!entry)
        return -ENOMEM;
    archive_entry_set_pathname(entry, *item->path ? item->path : ".");
    archive_entry_set_mode(entry, (__LA_MODE_T)item->mode);
    archive_entry_set_uid(entry, item->uid);
    archive_entry_set_gid(entry, item->gid);
    archive_entry_set_size(entry, item->hard_link ? 0 : (la_int64_t)item->size);
    archive_entry_set_rdev(entry, item->rdev);
    set_times(entry, item);
    if (item->hard_link)
        archive_entry_set_hardlink(entry, item->hard_link);
    else if (item->target)
        archive_entry_set_symlink(entry, item->target);
    if (item->is_transient)
        archive_entry_copy_fflags_text(entry, FLAG_TRANSIENT);
    else if (item->is_entry)
        archive_entry_copy_fflags_text(entry, FLAG_ENTRY);
    if (S_ISSOCK(item->mode)) {
        archive_entry_set_filetype(entry, AE_IFIFO);
        archive_entry_copy_fflags_text(entry, FLAG_SOCKET);
    }
    set_xattrs(entry, item);
    set_holes(entry, item);
    int rc = is_error(archive_write_header(to->archive, entry)) ? write_failed(to) : 0;
    archive_entry_free(entry);
    to->offset = 0;
    to->items += rc == 0;
    return rc;
}

/* Writes zeros for a hole. libarchive expects the bytes of holes but omits them from the archive. */
static int write_zeros(struct sink_archive *sink, uint64_t until)
{
    static const char zeros[1 << 20];
    while (sink->offset < until) {
        uint64_t left = until - sink->offset;
        size_t length = left < sizeof zeros ? (size_t)left : sizeof zeros;
        if (is_error(archive_write_data(sink->archive, zeros, length)))
            return write_failed(sink);
        sink->offset += length;
    }
    return 0;
}

static int archive_write_chunk(struct item_sink *sink, const struct copy_item *item, uint64_t offset,
                               struct bytes chunk)
{
    struct sink_archive *to = (struct sink_archive *)sink;
    (void)item;
    int rc = write_zeros(to, offset);
    if (rc < 0)
        return rc;
    if (is_error(archive_write_data(to->archive, chunk.data, chunk.len)))
        return write_failed(to);
    to->offset += chunk.len;
    to->bytes += chunk.len;
    return 0;
}

/* Ends a file. A file that could not be read completely is padded with zeros, because its length is already in the
 * archive. The error is still counted, so the dump is reported as incomplete. */
static int archive_end(struct item_sink *sink, const struct copy_item *item, int rc)
{
    int filled = write_zeros((struct sink_archive *)sink, item->size);
    if (rc == -ESTALE) /* it is too late to skip a removed file */
        return COPY_CHANGED;
    return rc < 0 ? rc : filled;
}

static int archive_finish(struct item_sink *sink)
{
    struct sink_archive *to = (struct sink_archive *)sink;
    char text[META_TEXT_BYTES];
    snprintf(text, sizeof text, "entries %" PRIu64 "\nbytes %" PRIu64 "\n", to->items, to->bytes);
    int rc = write_meta_entry(to, ENTRY_LAST, text);
    return rc == 0 && is_error(archive_write_close(to->archive)) ? write_failed(to) : rc;
}

static void archive_sink_close(struct item_sink *sink)
{
    struct sink_archive *to = (struct sink_archive *)sink;
    if (to->archive)
        archive_write_free(to->archive);
    close(to->fd);
    free(to);
}

static int begin_writing(struct sink_archive *sink)
{
    struct archive *archive = sink->archive = archive_write_new();
    if (!archive)
        return -ENOMEM;
    archive_write_set_bytes_in_last_block(archive, 1);
    if (is_error(archive_write_set_format_pax(archive)) || is_error(archive_write_add_filter_lz4(archive)) ||
        is_error(archive_write_set_options(archive, "lz4:stream-checksum=1,lz4:block-checksum=1")) ||
        is_error(archive_write_open_fd(archive, sink->fd)))
        return write_failed(sink);
    return 0;
}

int sink_archive_begin(struct item_sink *sink, const char *layout)
{
    char *text;
    CHECK(asprintf(&text, "kvfs dump %d\n%s", FORMAT_VERSION, layout) >= 0);
    int rc = write_meta_entry((struct sink_archive *)sink, ENTRY_FIRST, text);
    free(text);
    return rc;
}

struct item_sink *sink_archive_new(struct cli *cli, const char *path, int fd)
{
    struct sink_archive *sink = calloc(1, sizeof *sink);
    CHECK(sink);
    sink->sink = (struct item_sink){.make = archive_make,
                                    .write = archive_write_chunk,
                                    .end = archive_end,
                                    .finish = archive_finish,
                                    .close = archive_sink_close};
    sink->cli = cli;
    sink->path = path;
    sink->fd = fd;
    if (begin_writing(sink) < 0) {
        archive_sink_close(&sink->sink);
        return NULL;
    }
    return &sink->sink;
}

/* --- reading --- */

struct source_archive {
    struct item_source source; /* must be first */
    struct cli *cli;
    const char *path;
    struct archive *archive;
    struct archive_entry *entry; /* the current item's entry; owned by libarchive */
    struct buf xattrs;           /* array of struct item_xattr, for the current item */
    char name[COPY_PATH_BYTES_MAX + 2];
    char link[COPY_PATH_BYTES_MAX + 2];
    uint64_t items, bytes;
    uint64_t length; /* size of the archive file, or 0 if unknown */
    bool ended;      /* ENTRY_LAST was seen */
    struct layout layout;
    char first_text[META_TEXT_BYTES + LAYOUT_TEXT_BYTES_MAX];
};

static int read_failed(struct source_archive *from, const char *reason)
{
    cli_error(from->cli, "%s: damaged after byte %lld: %s; the rest of the file cannot be trusted", from->path,
              (long long)archive_filter_bytes(from->archive, -1), reason);
    return -EBADMSG;
}

static int read_meta_entry(struct source_archive *from, char *text, size_t size)
{
    la_ssize_t len = archive_read_data(from->archive, text, size - 1);
    if (len < 0)
        return read_failed(from, archive_error_string(from->archive));
    text[len] = '\0';
    return 0;
}

static int report_not_a_dump(struct source_archive *from)
{
    const char *reason = archive_error_string(from->archive);
    cli_error(from->cli,
              "%s: not a kvfs dump, or damaged at its start%s%s; unpack a plain tar archive with tar(1), into a "
              "mount or into a directory for `kv import`",
              from->path, reason ? ": " : "", reason ? reason : "");
    return -EINVAL;
}

static int check_first(struct source_archive *from)
{
    char *text = from->first_text;
    unsigned version;
    int rc = archive_read_next_header(from->archive, &from->entry);
    if (rc == ARCHIVE_EOF || is_error(rc) || strcmp(archive_entry_pathname(from->entry), ENTRY_FIRST) != 0)
        return report_not_a_dump(from);
    rc = read_meta_entry(from, text, sizeof from->first_text);
    if (rc == 0 && (sscanf(text, "kvfs dump %u", &version) != 1 || version > FORMAT_VERSION)) {
        cli_error(from->cli, "%s: the dump format '%.*s' is newer than this program supports (%d): use a newer kv",
                  from->path, (int)strcspn(text, "\n"), text, FORMAT_VERSION);
        return KV_VERSION;
    }
    char *newline = strchr(text, '\n');
    if (rc == 0 && newline && !layout_parse(&from->layout, newline + 1))
        return read_failed(from, "the layout of the cluster is invalid");
    return rc;
}

static int check_last(struct source_archive *from)
{
    char text[META_TEXT_BYTES];
    uint64_t items, bytes;
    int rc = read_meta_entry(from, text, sizeof text);
    if (rc < 0)
        return rc;
    if (sscanf(text, "entries %" SCNu64 "\nbytes %" SCNu64, &items, &bytes) != 2 || items != from->items)
        return read_failed(from, "entries are missing");
    from->ended = true;
    return 0;
}

/* Normalizes a path: "./a/b/" becomes "a/b", and "." becomes "". Returns NULL if the path is too long. */
static const char *normalize_path(char *out, const char *path)
{
    while (path[0] == '.' && path[1] == '/')
        path += 2;
    size_t len = strlen(path);
    while (len && path[len - 1] == '/')
        len--;
    if (len == 1 && path[0] == '.')
        len = 0;
    if (len > COPY_PATH_BYTES_MAX)
        return NULL;
    memcpy(out, path, len);
    out[len] = '\0';
    return out;
}

static int parse_xattrs(struct source_archive *from, struct copy_item *item)
{
    const char *name;
    const void *value;
    size_t size;
    struct bytes packed = {0};
    int rc = 0;
    from->xattrs.len = 0;
    archive_entry_xattr_reset(from->entry);
    while (rc == 0 && archive_entry_xattr_next(from->entry, &name, &value, &size) == ARCHIVE_OK) {
        char text[32];
        struct item_xattr xattr = {bytes_of(name), bytes_make(value, size)};
        if (strcmp(name, XATTR_EXPIRES) == 0) {
            snprintf(text, sizeof text, "%.*s", (int)size, (const char *)value);
            item->expires_ns = strtoll(text, NULL, 10);
        } else if (strcmp(name, XATTR_PACKED) == 0) {
            packed = xattr.value;
        } else {
            rc = buf_append(&from->xattrs, &xattr, sizeof xattr);
        }
    }

    const size_t size_of_one = sizeof(struct item_xattr);
    if (from->xattrs.len)
        from->xattrs.len =
            size_of_one * archive_xattrs_dedup((void *)from->xattrs.data, from->xattrs.len / size_of_one);
    if (rc == 0 && packed.len)
        rc = archive_xattrs_unpack(packed, &from->xattrs);

    item->xattrs = (const void *)from->xattrs.data;
    item->xattr_count = from->xattrs.len / size_of_one;
    return rc == -EBADMSG ? read_failed(from, "the extended attributes of a file are invalid") : rc;
}

static int parse_entry(struct source_archive *from, struct copy_item *item)
{
    struct archive_entry *entry = from->entry;
    const char *link = archive_entry_hardlink(entry), *flags = archive_entry_fflags_text(entry);
    *item = (struct copy_item){
        .path = normalize_path(from->name, archive_entry_pathname(entry)),
        .mode = archive_entry_mode(entry),
        .uid = (uint32_t)archive_entry_uid(entry),
        .gid = (uint32_t)archive_entry_gid(entry),
        .size = (uint64_t)archive_entry_size(entry),
        .rdev = archive_entry_rdev(entry),
        .atime_ns = archive_entry_atime(entry) * 1000000000 + archive_entry_atime_nsec(entry),
        .mtime_ns = archive_entry_mtime(entry) * 1000000000 + archive_entry_mtime_nsec(entry),
        .target = archive_entry_symlink(entry),
        .hard_link = link ? normalize_path(from->link, link) : NULL,
        .is_transient = flags && strcmp(flags, FLAG_TRANSIENT) == 0,
        .is_entry = flags && strcmp(flags, FLAG_ENTRY) == 0,
    };
    if (S_ISFIFO(item->mode) && flags && strcmp(flags, FLAG_SOCKET) == 0)
        item->mode = S_IFSOCK | (item->mode & 07777);

    if (!item->path || (link && !item->hard_link))
        return read_failed(from, "a path is too long");
    if (S_ISLNK(item->mode) && !item->target && !link)
        return read_failed(from, "a symbolic link has no target");
    return parse_xattrs(from, item);
}

static int archive_next(struct item_source *source, struct copy *copy, struct copy_item *ret_item)
{
    struct source_archive *from = (struct source_archive *)source;
    int rc = archive_read_next_header(from->archive, &from->entry);
    if (is_error(rc))
        progress_clear(&copy->progress);
    if (rc == ARCHIVE_EOF)
        return from->ended ? 0 : read_failed(from, "unexpected end of file");
    if (is_error(rc))
        return read_failed(from, archive_error_string(from->archive));
    if (strcmp(archive_entry_pathname(from->entry), ENTRY_LAST) == 0) {
        rc = check_last(from);
        return rc < 0 ? rc : archive_next(source, copy, ret_item);
    }
    if (from->ended)
        return read_failed(from, "there are entries after the end marker");
    from->items++;
    rc = parse_entry(from, ret_item);
    return rc < 0 ? rc : 1;
}

static int archive_read_chunk(struct item_source *source, const struct copy_item *item, uint64_t *ret_offset,
                              struct bytes *ret_chunk)
{
    struct source_archive *from = (struct source_archive *)source;
    const void *data;
    size_t len;
    la_int64_t offset;
    (void)item;
    do {
        int rc = archive_read_data_block(from->archive, &data, &len, &offset);
        if (rc == ARCHIVE_EOF)
            return 0;
        if (is_error(rc))
            return -EBADMSG; /* archive_next gets the same error and reports it */
    } while (len == 0);
    from->bytes += len;
    *ret_offset = (uint64_t)offset;
    *ret_chunk = bytes_make(data, len);
    return 1;
}

static uint64_t archive_position_of(struct item_source *source, uint64_t *ret_total)
{
    struct source_archive *from = (struct source_archive *)source;
    *ret_total = from->length;
    return from->length ? (uint64_t)archive_filter_bytes(from->archive, -1) : from->bytes;
}

static void archive_source_close(struct item_source *source)
{
    struct source_archive *from = (struct source_archive *)source;
    if (from->archive)
        archive_read_free(from->archive);
    buf_close(&from->xattrs);
    free(from);
}

static int begin_reading(struct source_archive *from)
{
    struct archive *archive = from->archive = archive_read_new();
    struct stat stat_file = {0};
    if (!archive)
        return -ENOMEM;
    bool is_stdin = strcmp(from->path, "-") == 0;
    if (!is_stdin && stat(from->path, &stat_file) < 0) {
        int rc = -errno;
        cli_error(from->cli, "%s: %s (%s)", from->path, error_text(rc), error_name(rc));
        return rc;
    }
    from->length = S_ISREG(stat_file.st_mode) ? (uint64_t)stat_file.st_size : 0;
    archive_read_support_format_tar(archive);
    archive_read_support_filter_all(archive);
    int rc = is_stdin ? archive_read_open_fd(archive, STDIN_FILENO, BLOCK_BYTES)
                      : archive_read_open_filename(archive, from->path, BLOCK_BYTES);
    if (is_error(rc))
        return report_not_a_dump(from);
    return check_first(from);
}

struct item_source *source_archive_new(struct cli *cli, const char *path)
{
    struct source_archive *from = calloc(1, sizeof *from);
    if (!from)
        return NULL;
    from->source = (struct item_source){.next = archive_next,
                                        .read = archive_read_chunk,
                                        .close = archive_source_close,
                                        .position = archive_position_of};
    from->cli = cli;
    from->path = path;
    if (begin_reading(from) < 0) {
        archive_source_close(&from->source);
        return NULL;
    }
    return &from->source;
}

const struct layout *source_archive_layout(const struct item_source *source)
{
    return &((const struct source_archive *)source)->layout;
}

int archive_verify(struct copy *copy, const char *path)
{
    struct item_source *source = source_archive_new(copy->cli, path);
    struct copy_item item;
    uint64_t offset, total;
    struct bytes chunk;
    int rc = source ? 1 : -EIO;
    while (rc > 0 && (rc = source->next(source, copy, &item)) > 0) {
        while ((rc = source->read(source, &item, &offset, &chunk)) > 0)
            copy->bytes += chunk.len;
        copy->items++;
        uint64_t done = source->position(source, &total);
        progress_show(&copy->progress, copy->items, done, total);
        rc = rc == 0 || rc == -EBADMSG ? 1 : rc;
    }
    progress_clear(&copy->progress);
    if (source)
        source->close(source);
    return rc;
}

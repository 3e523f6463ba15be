/* Listing a directory. The open directory collects its entries page by page as the kernel asks for them, and an offset
 * is a position in that buffer. Local inodes come first, then the pages of the index or of HSCAN. A name that exists
 * for the whole listing appears exactly once, whatever else changes.
 */
#include "fsd/redis/ops.h"

#include "kvcore/base/hash_set.h"

#include <inttypes.h>
#include <stdio.h>
#include <unistd.h>

#define HSCAN_COUNT "256" /* small, because each field comes with its value */

void redis_op_opendir(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *info)
{
    struct mount_call *call = mount_call_begin(req, ino, R_OK);
    if (!call)
        return;
    struct redis_file *dir = redis_file_new(call->fs, call->inode);
    if (!dir) {
        mount_call_reply(call, -ENOMEM);
        return;
    }
    info->fh = (uintptr_t)dir;
    if (fuse_reply_open(req, info) != 0)
        redis_file_free(call->fs, dir);
    mount_call_end(call);
}

/* `type` is the S_IFMT part of a mode, or 0 if it is unknown. */
static int append_entry(struct mount_call *call, struct bytes name, uint64_t number, mode_t type)
{
    char text[NAME_BYTES_MAX + 1];
    uint64_t entry[(NAME_BYTES_MAX + 64) / sizeof(uint64_t)];
    snprintf(text, sizeof text, "%.*s", (int)name.len, name.data);
    size_t len = fuse_add_direntry(call->req, NULL, 0, text, NULL, 0);
    fuse_add_direntry(call->req, (char *)entry, sizeof entry, text, &(struct stat){.st_ino = number, .st_mode = type},
                      (off_t)(call->file->value->buf.len + len));
    return contents_append(&call->file->value, bytes_make(entry, len));
}

/* Adds a name unless it is among those that were added with `may_recur`. call->number is the directory's st_ino. */
static int add_entry(struct mount_call *call, struct bytes name, mode_t type, bool may_recur)
{
    struct hash_set **names = &call->file->listing.names;
    uint64_t number = redis_digest(call->number, name);
    if (hash_set_has(*names, number))
        return 0;
    return may_recur && !hash_set_add(names, number) ? -ENOMEM : append_entry(call, name, number, type);
}

static int start_listing(struct mount_call *call)
{
    struct redis_file *dir = call->file;
    const struct redis_inode *parent = call->inode->parent ? call->inode->parent : call->inode;
    contents_unref(dir->value);
    hash_set_free(&dir->listing.names);
    dir->listing.cursor = 0;
    dir->listing.is_started = dir->listing.is_complete = false;
    if (!(dir->value = contents_new(&call->fs->budget)))
        return -ENOMEM;
    int rc = append_entry(call, bytes_of("."), call->number, S_IFDIR);
    if (rc == 0)
        rc = append_entry(call, bytes_of(".."), redis_inode_number(parent, bytes_of("")), S_IFDIR);
    if (!call->inode->local_count)
        return rc;
    for (const struct redis_inode *child = call->inode->children; child && rc == 0; child = child->next)
        if (child->local_count)
            rc = add_entry(call, child->name, redis_kind_is_file(child->attr.kind) ? S_IFREG : S_IFDIR, true);
    return rc;
}

static void continue_listing(struct mount_call *call, int rc);

static mode_t type_of(enum key_type type, bool has_children)
{
    return has_children || type == KEY_TYPE_HASH ? S_IFDIR : type == KEY_TYPE_UNKNOWN ? 0 : S_IFREG;
}

static void on_names(struct mount_call *call, const struct redis_index_result *result)
{
    struct redis_file *dir = call->file;
    int rc = 0;
    if (!dir->listing.is_started && result->info.type != KEY_TYPE_NONE)
        rc = add_entry(call, bytes_of(RESP_VALUE_NAME), type_of(result->info.type, false), false);
    for (size_t i = 0; i < result->count && rc == 0; i++) {
        const struct name_entry *entry = &result->entries[i];
        rc = add_entry(call, entry->name, type_of(entry->info.type, entry->info.has_children), false);
        dir->listing.cursor = entry->cookie;
    }
    dir->listing.is_started = true;
    dir->listing.is_complete = result->count == 0;
    continue_listing(call, rc);
}

/* Adds the name that a field has in this directory, if any. call->to.path is the directory's path within the hash. */
static int add_field(struct mount_call *call, struct bytes field)
{
    char space[KEY_BYTES_MAX];
    struct bytes path, dir = buf_bytes(&call->to.path);
    if (resp_key_to_path_split(field, bytes_of(""), space, &path) < 0)
        return 0; /* too long for any path */
    if (dir.len) {
        if (path.len <= dir.len || memcmp(path.data, dir.data, dir.len) != 0)
            return 0;
        path = bytes_make(path.data + dir.len + 1, path.len - dir.len - 1);
    }
    const char *slash = memchr(path.data, '/', path.len);
    if (slash)
        path.len = (size_t)(slash - path.data);
    return add_entry(call, path, slash ? S_IFDIR : S_IFREG, true);
}

static void on_fields(struct mount_call *call, const struct redis_reply *reply)
{
    struct redis_file *dir = call->file;
    struct bytes input;
    struct resp_item field, value;
    if (!mount_call_expect(call, reply, RESP_TYPE_ARRAY))
        return;
    int rc = redis_inode_path(redis_inode_hash(call->inode), call->inode, bytes_of(""), &call->to.path);
    if (rc == 0 && !redis_scan_parse(reply, &dir->listing.cursor, &input))
        rc = -EPROTO;
    while (rc == 0 && input.len) {
        bool is_valid = resp_reply_next(&input, &field) && field.type == RESP_TYPE_BULK &&
                        resp_reply_next(&input, &value) && value.type == RESP_TYPE_BULK;
        rc = is_valid ? add_field(call, field.text) : -EPROTO;
    }
    dir->listing.is_started = true;
    dir->listing.is_complete = dir->listing.cursor == 0;
    continue_listing(call, rc);
}

/* The kernel ignores an incomplete entry at the end of a reply. */
static void continue_listing(struct mount_call *call, int rc)
{
    struct redis_file *dir = call->file;
    if (rc < 0) {
        dir->error = rc; /* a part of a page is missing */
        mount_call_reply(call, rc);
        return;
    }
    size_t rest = call->offset < dir->value->buf.len ? dir->value->buf.len - call->offset : 0;
    if (dir->listing.is_complete || (rest && dir->listing.is_started)) {
        fuse_reply_buf(call->req, rest ? dir->value->buf.data + call->offset : NULL,
                       rest < call->size ? rest : call->size);
        mount_call_end(call);
    } else if (call->inode->attr.kind == REDIS_KIND_DIR) {
        mount_call_list(call, dir->listing.cursor, on_names);
    } else {
        char cursor[24];
        snprintf(cursor, sizeof cursor, "%" PRIu64, dir->listing.cursor);
        mount_call_send(
            call, COMMAND("HSCAN", mount_call_key(call), bytes_of(cursor), bytes_of("COUNT"), bytes_of(HSCAN_COUNT)), 0,
            on_fields);
    }
}

void redis_op_readdir(fuse_req_t req, fuse_ino_t ino, size_t size, off_t offset, struct fuse_file_info *info)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call)
        return;
    struct redis_file *dir = call->file = redis_file_of(info);
    call->size = size;
    call->offset = (uint64_t)offset;
    call->number = redis_inode_number(call->inode, bytes_of(""));
    if (offset == 0 || !dir->value)
        dir->error = start_listing(call);
    continue_listing(call, dir->error ? dir->error : redis_fs_locate(call->fs, call->inode, "", &call->at));
}

/* Listing a directory. A name that exists for the whole listing appears exactly once, whatever else changes.
 *
 * The open directory buffers the entries that have no stable position: ".", "..", local inodes, "@value", and the pages
 * of HSCAN. Their offset is a position in that buffer. The entries of the index follow, and are not kept, because their
 * offset is their cookie.
 */
#include "fsd/redis/ops.h"

#include "kvcore/base/hash_set.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { ENTRY_BYTES_MIN = 32 };
static_assert((uint64_t)REDIS_ARGUMENT_BYTES_MAX < NAME_COOKIE_FIRST, "a position in the buffer is no cookie");

void redis_op_opendir(struct kernel_request *req, uint64_t ino, struct kernel_file *info)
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
    if (kernel_reply_open(req, info) != 0)
        redis_file_free(call->fs, dir);
    mount_call_end(call);
}

/* Returns the size of the entry, and writes it only if it fits. `type` is the S_IFMT bits, or 0 if unknown. */
static size_t format_entry(char *out, size_t room, struct bytes name, uint64_t number, mode_t type,
                           uint64_t next_offset)
{
    struct kernel_entry entry = {.attr = {.st_ino = number, .st_mode = type}};
    name.len = name.len < NAME_BYTES_MAX ? name.len : NAME_BYTES_MAX;
    return kernel_reply_encode_dirent(out, room, name, &entry, next_offset, false);
}

static int append_entry(struct mount_call *call, struct bytes name, uint64_t number, mode_t type)
{
    uint64_t entry[(NAME_BYTES_MAX + 64) / sizeof(uint64_t)];
    size_t len = format_entry(NULL, 0, name, number, type, 0);
    format_entry((char *)entry, sizeof entry, name, number, type, call->file->value->buf.len + len);
    return contents_append(&call->file->value, bytes_make(entry, len));
}

/* Buffers a name unless it has been buffered before. call->number is the directory's st_ino. */
static int add_entry(struct mount_call *call, struct bytes name, mode_t type)
{
    struct hash_set **names = &call->file->listing.names;
    uint64_t number = redis_digest(call->number, name);
    if (hash_set_has(*names, number))
        return 0;
    return hash_set_add(names, number) ? append_entry(call, name, number, type) : -ENOMEM;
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
            rc = add_entry(call, child->name, redis_kind_is_file(child->attr.kind) ? S_IFREG : S_IFDIR);
    return rc;
}

static void continue_listing(struct mount_call *call, int rc);

static mode_t type_of(enum key_type type, bool has_children)
{
    return has_children || type == KEY_TYPE_HASH ? S_IFDIR : type == KEY_TYPE_UNKNOWN ? 0 : S_IFREG;
}

/* Returns the buffered entries from call->offset on. The kernel ignores an incomplete entry at the end of a reply. */
static struct bytes buffered_entries(const struct mount_call *call)
{
    const struct buf *buf = &call->file->value->buf;
    size_t rest = call->offset < buf->len ? buf->len - call->offset : 0;
    return rest ? bytes_make(buf->data + call->offset, rest < call->size ? rest : call->size) : bytes_of("");
}

/* Replies with the rest of the buffer, and with as much of the page as fits. */
static void on_names(struct mount_call *call, const struct redis_index_result *result)
{
    struct redis_file *dir = call->file;
    int rc = 0;
    if (!dir->listing.is_started && call->offset < NAME_COOKIE_FIRST && result->info.type != KEY_TYPE_NONE)
        rc = add_entry(call, bytes_of(RESP_VALUE_NAME), type_of(result->info.type, false));
    dir->listing.is_started = true;
    char *reply = rc < 0 ? NULL : malloc(call->size);
    if (!reply) {
        continue_listing(call, -ENOMEM);
        return;
    }
    struct bytes buffered = buffered_entries(call);
    size_t len = buffered.len;
    memcpy(reply, buffered.data, len);
    for (const struct name_entry *entry = result->entries; entry && entry < result->entries + result->count; entry++) {
        uint64_t number = redis_digest(call->number, entry->name);
        call->offset = entry->cookie;
        if (hash_set_has(dir->listing.names, number))
            continue;
        size_t entry_len = format_entry(reply + len, call->size - len, entry->name, number,
                                        type_of(entry->info.type, entry->info.has_children), entry->cookie);
        if (entry_len > call->size - len)
            break;
        len += entry_len;
    }
    if (len || !result->count) {
        kernel_reply_data(call->req, reply, len);
        mount_call_end(call);
    } else {
        continue_listing(call, 0);
    }
    free(reply);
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
    return add_entry(call, path, slash ? S_IFDIR : S_IFREG);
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
    dir->listing.bytes += reply->elements.len;
    for (; rc == 0 && input.len; dir->listing.fields++) {
        bool is_valid = resp_reply_next(&input, &field) && field.type == RESP_TYPE_BULK &&
                        resp_reply_next(&input, &value) && value.type == RESP_TYPE_BULK;
        rc = is_valid ? add_field(call, field.text) : -EPROTO;
    }
    dir->listing.is_started = true;
    dir->listing.is_complete = dir->listing.cursor == 0;
    continue_listing(call, rc);
}

static void continue_listing(struct mount_call *call, int rc)
{
    struct redis_file *dir = call->file;
    if (rc < 0) {
        dir->error = rc; /* a part of a page is missing */
        mount_call_reply(call, rc);
        return;
    }
    struct bytes buffered = buffered_entries(call);
    if (dir->listing.is_complete || (buffered.len && dir->listing.is_started)) {
        kernel_reply_data(call->req, buffered.data, buffered.len);
        mount_call_end(call);
    } else if (call->inode->attr.kind == REDIS_KIND_DIR) {
        size_t max = NAME_PAGE_MIN + call->size / ENTRY_BYTES_MIN / 2; /* about what fits */
        mount_call_list(call, call->offset < NAME_COOKIE_FIRST ? 0 : call->offset,
                        max < NAME_PAGE_MAX ? max : NAME_PAGE_MAX, on_names);
    } else {
        char cursor[24];
        snprintf(cursor, sizeof cursor, "%" PRIu64, dir->listing.cursor);
        struct redis_number count = redis_number((int64_t)redis_page_elements(dir->listing.fields, dir->listing.bytes));
        mount_call_send(
            call, COMMAND("HSCAN", mount_call_key(call), bytes_of(cursor), bytes_of("COUNT"), bytes_of(count.text)), 0,
            on_fields);
    }
}

void redis_op_readdir(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *info)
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

/* Open files, and storing their contents.
 *
 * Each descriptor has its own value, so two writers cannot mix their data: the last to store wins. A value that has yet
 * to be stored is the file's *draft*. It makes the inode local, so that stat and ls on this mount show it.
 */
#include "fsd/redis/ops.h"

#include "fsd/writeback/recovery_file.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"

#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

enum { DIGEST_BYTES_MAX = 1 << 20 };

/* A save tries SET NX at most this many times, and then uses SET KEEPTTL. Behind a proxy that reads from a lagging
 * replica, TYPE can keep missing a key that SET NX finds. */
enum { CREATIONS_MAX = 3 };

struct redis_file *redis_file_new(struct redis_fs *fs, struct redis_inode *inode)
{
    struct redis_file *file = malloc(sizeof *file);
    if (!file)
        return NULL;
    *file = (struct redis_file){.inode = redis_inode_ref(inode),
                                .next = inode->files,
                                .next_open = fs->files,
                                .open_link = &fs->files,
                                .changed_ns = inode->attr.changed_ns};
    if (fs->files)
        fs->files->open_link = &file->next_open;
    inode->files = fs->files = file;
    return file;
}

static void remove_from_inode(struct redis_file *file)
{
    struct redis_file **link = &file->inode->files;
    while (*link != file)
        link = &(*link)->next;
    *link = file->next;
}

void redis_file_free(struct redis_fs *fs, struct redis_file *file)
{
    redis_file_set_dirty(fs, file, false);
    remove_from_inode(file);
    *file->open_link = file->next_open;
    if (file->next_open)
        file->next_open->open_link = file->open_link;
    redis_inodes_unref(&fs->inodes, file->inode, 1);
    contents_unref(file->value);
    hash_set_free(&file->listing.names);
    buf_close(&file->lock_owners);
    free(file);
}

struct redis_file *redis_inode_draft(const struct redis_inode *inode)
{
    struct redis_file *file = inode->files;
    while (file && !file->is_dirty)
        file = file->next;
    return file;
}

void redis_file_set_dirty(struct redis_fs *fs, struct redis_file *file, bool is_dirty)
{
    struct redis_inode *inode = file->inode;
    if (!is_dirty && !file->is_dirty)
        return;
    file->is_dirty = is_dirty;
    file->is_new = false;
    if (is_dirty) {
        file->edits++;
        file->is_flushed = false;
        file->changed_ns = clock_real_ns(clock_system());
        remove_from_inode(file);
        file->next = inode->files;
        inode->files = file;
    } else {
        file->is_written = false;
    }
    redis_inodes_set_local(&fs->inodes, inode, redis_inode_draft(inode) != NULL);
}

/* In `prog -o /dev/stdout > f` the shell's descriptor has only truncated the file, and is closed last. Its empty value
 * must not replace what was written after the truncation. */
void redis_file_note_write(struct redis_fs *fs, struct redis_file *file)
{
    redis_file_set_dirty(fs, file, true);
    file->is_written = true;
    for (struct redis_file *other = file->next; other; other = other->next)
        if (!other->is_written)
            redis_file_set_dirty(fs, other, false);
}

/* Redis reports changes of a hash, not of a field, and without tracking it reports none. Such a file counts as changed,
 * so that no backup skips it. But editors warn if the mtime of their file changes, so a file that was opened keeps its
 * mtime while its value stays the same. */
uint64_t mount_call_digest(const struct mount_call *call, struct bytes value)
{
    bool is_reported = !call->at.is_field && redis_index_is_tracking(call->fs->index);
    return !is_reported && value.len <= DIGEST_BYTES_MAX ? redis_digest(0, value) : 0;
}

/* --- storing --- */

static struct redis_description describe(struct redis_fs *fs, struct redis_inode *inode)
{
    struct redis_description result = {"a file whose path is not a key"};
    struct redis_location at = {0};
    if (redis_fs_locate(fs, inode, "", &at) == 0)
        result = redis_location_describe(&at);
    redis_location_close(&at);
    return result;
}

/* Returns -errno on failure. */
static int save(uv_loop_t *loop, struct bytes data, char path[PATH_MAX])
{
    int fd = recovery_file_create(path);
    if (fd < 0)
        return fd;
    FILE *out = fdopen(fd, "w");
    int rc = out && (!data.len || fwrite(data.data, data.len, 1, out) == 1) && fflush(out) == 0 ? 0 : -errno;
    if (out)
        fclose(out);
    else
        close(fd);
    if (rc == 0)
        recovery_file_sync(loop, path);
    return rc;
}

/* Saves a value that will never be stored, and logs why. */
static void save_and_log(struct redis_fs *fs, const char *key, struct bytes value, const char *reason)
{
    char path[PATH_MAX];
    size_t len = value.len;
    int rc = save(fs->loop, value, path);
    if (rc < 0)
        log_error("cannot store %s (%zu bytes): %s; cannot save the value in %s either: %s", key, len, reason, path,
                  error_text(rc));
    else
        log_error("cannot store %s (%zu bytes): %s; the value is in %s", key, len, reason, path);
    fs->saved_files++;
    fs->saved_bytes += len;
}

static void log_discarded(const char *key, size_t len, const char *reason, const char *cause)
{
    log_error("cannot store %s (%zu bytes): %s; the value is discarded, because %s", key, len, reason, cause);
}

void redis_fs_save_value(struct redis_fs *fs, const char *key, struct bytes value, const char *reason)
{
    if (fs->saved_files < REDIS_FS_SAVED_FILES_MAX && fs->saved_bytes + value.len <= REDIS_FS_SAVED_BYTES_MAX)
        save_and_log(fs, key, value, reason);
    else
        log_discarded(key, value.len, reason, "this mount has saved too many");
}

/* A program that was told of a failure does not expect the value to be stored later, so the draft is dropped. It is
 * saved first, because a shell ignores the error. After a signal, an unsent draft is stored at the last close. */
static void on_store_failure(struct mount_call *call, int error, const char *message)
{
    struct redis_fs *fs = call->fs;
    struct redis_file *file = call->store.file;
    if (error != -EINTR && error != -ECANCELED && file->is_dirty) {
        struct redis_description key = describe(fs, file->inode);
        if (file->write_error)
            log_discarded(key.text, file->value->buf.len, message, "it is incomplete");
        else
            redis_fs_save_value(fs, key.text, buf_bytes(&file->value->buf), message);
        file->error = error;
        redis_file_set_dirty(fs, file, false);
    }
    if (!call->req)
        redis_file_free(call->fs, file);
    mount_call_reply(call, error);
}

static void finish_store(struct mount_call *call)
{
    call->on_failure = NULL;
    call->store.file = NULL;
    call->store.then(call);
}

void mount_call_note_store(struct mount_call *call)
{
    redis_index_note_write(call->fs->index, mount_call_key(call));
    call->inode->is_missing = false;
    for (struct redis_inode *inode = call->inode; inode->parent; inode = inode->parent)
        if (!bytes_equal(inode->name, bytes_of(RESP_VALUE_NAME))) /* by itself, that key would be a file */
            redis_inodes_set_local(&call->fs->inodes, inode->parent, false);
}

static void on_stored(struct mount_call *call)
{
    struct redis_file *file = call->store.file;
    mount_call_note_store(call);
    if (file->edits == call->store.edits) {
        struct redis_attr *attr = &call->inode->attr;
        attr->size = file->value->buf.len;
        attr->changed_ns = file->changed_ns;
        attr->digest = mount_call_digest(call, buf_bytes(&file->value->buf));
        file->error = 0;
        redis_file_set_dirty(call->fs, file, false);
    }
    finish_store(call);
}

static void send_value(struct mount_call *call)
{
    const struct redis_file *file = call->store.file;
    struct bytes key = mount_call_key(call), value = buf_bytes(&file->value->buf);
    call->store.edits = file->edits;
    if (file->is_new)
        mount_call_create(call, value, on_stored);
    else if (call->at.is_field)
        mount_call_write(call, COMMAND("HSET", key, mount_call_field(call), value), on_stored);
    else
        mount_call_write(call, COMMAND("SET", key, value, bytes_of("KEEPTTL")), on_stored);
}

static void on_store_locked(struct mount_call *call);

static void on_recreated(struct mount_call *call)
{
    if (call->result)
        on_stored(call);
    else /* another client has just created the key, perhaps with another type */
        on_store_locked(call);
}

/* Stores a string whose key has expired or was removed, together with its time to live. */
static void recreate_key(struct mount_call *call)
{
    call->store.edits = call->store.file->edits;
    call->store.creations++;
    mount_call_create(call, buf_bytes(&call->store.file->value->buf), on_recreated);
}

static void on_type(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_SIMPLE))
        return;
    enum key_type type = key_type_parse(reply->item.text);
    if (type == KEY_TYPE_NONE && !call->at.is_field && call->inode->expiry.ttl_ms &&
        call->store.creations < CREATIONS_MAX)
        recreate_key(call);
    else if (type == (call->at.is_field ? KEY_TYPE_HASH : KEY_TYPE_STRING) || type == KEY_TYPE_NONE)
        send_value(call);
    else
        mount_call_fail(call, -ESTALE, "the key has changed its type since the file was opened");
}

static void on_store_locked(struct mount_call *call)
{
    const struct redis_file *file = call->store.file;
    if (!file->is_dirty || call->inode->is_unlinked)
        finish_store(call);
    else if (file->write_error)
        mount_call_fail(call, file->write_error, NULL);
    else if (file->is_new)
        send_value(call);
    else /* SET would replace a hash or a list without an error */
        mount_call_send_with_ttl(call, &COMMAND("TYPE", mount_call_key(call)), 1, on_type);
}

/* `file` stays valid, because freeing a file that was ever modified takes the inode's lock. */
void mount_call_store(struct mount_call *call, struct redis_file *file, redis_step *then)
{
    if (!file) {
        then(call);
        return;
    }
    call->store.file = file;
    call->store.then = then;
    call->store.creations = 0;
    call->on_failure = on_store_failure;
    mount_call_lock(call, call->inode, on_store_locked);
}

/* --- the last close --- */

static void finish_release(struct mount_call *call)
{
    redis_file_free(call->fs, call->file);
    mount_call_end(call);
}

void redis_file_release(struct redis_fs *fs, struct redis_file *file)
{
    file->is_released = true;
    file->ino = 0;
    if (!file->edits) {
        redis_file_free(fs, file);
        return;
    }
    struct mount_call *call = mount_call_new(fs, file->inode);
    if (!call) {
        log_error("cannot store %s: out of memory", describe(fs, file->inode).text);
        return; /* redis_fs_save_unstored will find it */
    }
    call->file = file;
    mount_call_store(call, file, finish_release);
}

void redis_fs_release_closed(struct redis_fs *fs)
{
    for (struct redis_file *file = fs->files, *next; file; file = next) {
        next = file->next_open;
        if (file->is_dirty && file->is_flushed && file->is_closed_by_opener && !file->is_released)
            redis_file_release(fs, file);
    }
}

size_t redis_fs_save_unstored(struct redis_fs *fs)
{
    size_t count = 0;
    for (struct redis_file *file = fs->files; file; file = file->next_open) {
        if (!file->is_dirty || file->inode->is_unlinked)
            continue;
        save_and_log(fs, describe(fs, file->inode).text, buf_bytes(&file->value->buf), "the file system was unmounted");
        count++;
    }
    return count;
}

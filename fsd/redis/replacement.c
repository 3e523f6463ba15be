/* Protects a key from programs that save a file in several steps: they remove its name or rename it to a backup, and
 * then create it again.
 *
 *   the removal    is rejected if the program (program.h) is going to create a file that would be rejected
 *   the new file   gets the expiry of the old one (history.h), and is rejected if that was not a string
 *
 * Rejected: keeping a removed key under another name for some seconds, so that the removal can be undone. rm(1) would
 * then free no memory, and applications would see these keys. RESTORE cannot undo it, because a full server rejects it.
 */
#include "fsd/redis/ops.h"

#include "kvcore/base/log.h"

#include <ctype.h>
#include <stdio.h>

static uint64_t digest_of(const struct redis_location *at)
{
    uint64_t digest = redis_digest(0, buf_bytes(&at->key));
    return at->is_field ? redis_digest(digest, buf_bytes(&at->field)) : digest;
}

static struct redis_event event_of(struct mount_call *call)
{
    return (struct redis_event){.digest = digest_of(&call->at),
                                .time_ms = uv_now(call->fs->loop),
                                .process = mount_call_program(call).process,
                                .type = call->at.is_field ? KEY_TYPE_STRING : call->inode->attr.type,
                                .expiry = call->inode->expiry};
}

bool mount_call_is_backup(const struct mount_call *call)
{
    struct bytes old = call->inode->name;
    return call->target_parent == call->parent && strlen(call->name) > old.len &&
           memcmp(call->name, old.data, old.len) == 0 && ispunct((unsigned char)call->name[old.len]);
}

static bool is_own_file(struct mount_call *call)
{
    return call->inode->creator && call->inode->creator == mount_call_program(call).process;
}

/* --- recording --- */

void mount_call_note_persist(struct mount_call *call)
{
    redis_history_forget_reads(&call->fs->history, digest_of(&call->at));
}

void mount_call_note_open(struct mount_call *call)
{
    redis_fs_retain(call->fs, call->inode);
    call->inode->last_opener = call->thread;
    if (call->parent) {
        call->inode->creator = mount_call_program(call).process;
        redis_history_forget_backups(&call->fs->history, digest_of(&call->at));
    }
    if (!call->inode->expiry.ttl_ms || !redis_attr_is_string(&call->inode->attr)) {
        mount_call_note_persist(call);
        return;
    }
    struct redis_event event = event_of(call);
    redis_history_add(&call->fs->history, REDIS_EVENT_READ, &event);
}

static void note_rejection(struct mount_call *call, int error)
{
    const struct redis_event event = {.digest = digest_of(&call->at),
                                      .time_ms = uv_now(call->fs->loop),
                                      .process = mount_call_program(call).process,
                                      .error = error};
    redis_history_add(&call->fs->history, REDIS_EVENT_REJECTED, &event);
}

/* A process that renames its own temporary file replaces nothing when it creates the next. The expiry of one would
 * otherwise pass to the next, and from there to an unrelated key. */
void mount_call_note_removal(struct mount_call *call)
{
    struct redis_event event = event_of(call);
    bool is_rename = call->target_parent != NULL;
    redis_history_forget_backups(&call->fs->history, event.digest);
    if (is_rename) {
        event.backup_digest = digest_of(&call->to);
        redis_history_forget_backups(&call->fs->history, event.backup_digest);
    }
    event.is_backup = is_rename && mount_call_is_backup(call);
    if (is_rename && !event.is_backup && (!event.process || is_own_file(call)))
        event = (struct redis_event){.digest = event.digest, .time_ms = event.time_ms};
    if (is_rename && !call->at.is_field && (event.is_backup || event.type > KEY_TYPE_STRING))
        (void)buf_append(&event.backup_key, call->to.key.data, call->to.key.len); /* without it there is no undo */
    redis_history_add(&call->fs->history, REDIS_EVENT_REMOVAL, &event);
}

/* --- a failed replacement --- */

static void on_backup_restored(struct mount_call *call)
{
    redis_index_note_write(call->fs->index, mount_call_key(call));
    redis_index_note_write(call->fs->index, buf_bytes(&call->to.key));
    redis_history_forget_backups(&call->fs->history, digest_of(&call->to));
    note_rejection(call, 0);
    mount_call_reply(call, (int)call->result);
}

/* A key of another type has been created by another client. */
static void on_backup_type(struct mount_call *call, const struct redis_reply *reply)
{
    if (reply->error || key_type_parse(reply->item.text) != call->attr.type) {
        mount_call_reply(call, (int)call->result);
        return;
    }
    log_warning("renaming %s back to %s, which cannot be replaced: %s", redis_location_describe(&call->at).text,
                redis_location_describe(&call->to).text, error_text((int)call->result));
    mount_call_rename_key(call, on_backup_restored);
}

/* Undoes the process's rename of the old file, and ends the call with the error. sed -i.bak would leave the key under
 * its backup name, and Python's fileinput would delete it. Returns false if there is no such rename. */
static bool restore_backup(struct mount_call *call, const struct redis_event *old, int error)
{
    if (!old || !old->backup_key.len || old->process != mount_call_program(call).process)
        return false;
    if (!call->target_parent) {
        call->to.key = call->at.key;
        call->at.key = (struct buf){0};
    }
    call->on_failure = NULL;
    call->at.key.len = 0;
    call->flags = RENAME_NOREPLACE;
    call->inherited = (struct redis_expiry){0};
    call->result = error;
    call->attr.type = old->type;
    if (buf_append(&call->at.key, old->backup_key.data, old->backup_key.len) < 0) {
        mount_call_reply(call, error);
        return true;
    }
    note_rejection(call, error); /* if the undo fails, the backup is the only copy */
    mount_call_send(call, COMMAND("TYPE", mount_call_key(call)), 0, on_backup_type);
    return true;
}

static const struct redis_event *find_replaced(struct mount_call *call, const struct redis_location *at)
{
    pid_t process = mount_call_program(call).process;
    return redis_history_find_replaced(&call->fs->history, digest_of(at), process, uv_now(call->fs->loop));
}

void mount_call_fail_write(struct mount_call *call, int error, const char *message)
{
    bool is_rejected = error == -ENOSPC || error == -EACCES || error == -EPERM || error == -EOPNOTSUPP;
    bool is_create = call->parent && !call->target_parent;
    call->on_failure = NULL;
    if (is_rejected &&
        (!call->target_parent || mount_call_is_backup(call))) /* a temporary file must remain removable */
        note_rejection(call, error);
    if (!is_rejected || !is_create || !restore_backup(call, find_replaced(call, &call->at), error))
        mount_call_fail(call, error, message);
}

/* --- the probe --- */

static void on_probe(struct mount_call *call, const struct redis_reply *reply)
{
    if (reply->error && !redis_reply_is_error(reply, "ERR wrong number of arguments"))
        mount_call_fail(call, reply->error, reply->message);
    else
        call->then(call);
}

/* For a hash, the command is HSET with a field but no value. */
void mount_call_probe(struct mount_call *call, redis_step *then)
{
    struct bytes key = mount_call_key(call), field = mount_call_field(call), empty = bytes_of("");
    call->then = then;
    if (call->at.is_field)
        mount_call_send(call, COMMAND("HSET", key, field, empty, field), 0, on_probe);
    else
        mount_call_send(call, COMMAND("SETRANGE", key, bytes_of("0"), empty), 0, on_probe);
}

/* --- removing a name --- */

static void reject_removal(struct mount_call *call, int error, const char *reason)
{
    const char *advice = mount_call_program(call).kind == REDIS_PROGRAM_HIDDEN
                             ? "kvfs cannot identify programs in other containers; to delete it, set user.kv.ttl to 0"
                             : "to delete it, use rm";
    log_warning("cannot remove %s: the program may be replacing it, and %s; %s",
                redis_location_describe(&call->at).text, reason, advice);
    mount_call_reply(call, error);
}

/* An ACL may allow deletes without writes, so only a full server stops a program that may be rm(1). */
static void on_removal_probe_failure(struct mount_call *call, int error, const char *message)
{
    call->on_failure = NULL;
    if (error == -ENOSPC)
        reject_removal(call, error, "the server is full");
    else if (error == -EACCES && mount_call_program(call).kind == REDIS_PROGRAM_HIDDEN)
        call->then(call);
    else
        mount_call_fail(call, error, message);
}

void mount_call_check_removal(struct mount_call *call, redis_step *then)
{
    struct redis_program program = mount_call_program(call);
    bool is_string = redis_attr_is_string(&call->inode->attr);
    bool is_moved = program.kind == REDIS_PROGRAM_MV && call->inode->last_opener == call->thread;
    int error =
        redis_history_find_rejection(&call->fs->history, digest_of(&call->at), program.process, uv_now(call->fs->loop));
    if (error) { /* cp -f, and :w! in vim */
        reject_removal(call, error, "has just failed to open or rename it");
    } else if (program.kind == REDIS_PROGRAM_OTHER || is_moved || (is_string && is_own_file(call))) {
        then(call);
    } else if (program.kind == REDIS_PROGRAM_LN) {
        reject_removal(call, -EPERM, "Redis has no links");
    } else if (!is_string) {
        reject_removal(call, -EPERM, "the key is not a string");
    } else {
        call->on_failure = on_removal_probe_failure;
        mount_call_probe(call, then);
    }
}

/* --- creating a name --- */

static const struct redis_location *new_location(const struct mount_call *call)
{
    return call->target_parent ? &call->to : &call->at;
}

static void reject_creation(struct mount_call *call) { mount_call_fail(call, -EPERM, NULL); }

static void on_directory_key(struct mount_call *call, const struct redis_index_result *result)
{
    if (result->info.type != KEY_TYPE_HASH) {
        call->then(call);
        return;
    }
    log_warning("cannot create %s: its directory is also a hash, so the path could mean a field; to write the field, "
                "use " RESP_VALUE_NAME "/%s in that directory",
                redis_location_describe(new_location(call)).text, call->name);
    reject_creation(call);
}

/* The fields of the hash user:1 move from user/1 to user/1/@value while a key user:1:lock exists. A write to
 * user/1/name would then create a string that the application never reads. */
static void check_directory(struct mount_call *call)
{
    struct redis_location dir = {0};
    int rc = redis_fs_locate(call->fs, call->target_parent ? call->target_parent : call->parent, "", &dir);
    enum key_type type =
        rc == 0 && dir.has_key ? redis_index_peek(call->fs->index, buf_bytes(&dir.path)).type : KEY_TYPE_NONE;
    if (rc < 0)
        mount_call_fail(call, rc, NULL);
    else if (type == KEY_TYPE_HASH || type == KEY_TYPE_UNKNOWN)
        mount_call_lookup(call, &dir, on_directory_key);
    else
        call->then(call);
    redis_location_close(&dir);
}

/* Backups, swap files and the files of mkstemp(3) are needed to save the strings that the directory already has. */
static bool is_auxiliary(const struct mount_call *call)
{
    if (call->target_parent)
        return mount_call_is_backup(call);
    return (call->info.flags & (O_ACCMODE | O_EXCL)) == (O_RDWR | O_EXCL);
}

void mount_call_check_creation(struct mount_call *call, redis_step *then)
{
    const struct redis_location *at = new_location(call);
    const struct redis_event *old = find_replaced(call, at);
    call->then = then;
    if (old && old->type > KEY_TYPE_STRING) {
        log_warning(
            "cannot create %s as a string: it had another type until it was just %s; to change the type, wait %d "
            "seconds",
            redis_location_describe(at).text, old->backup_key.len ? "renamed" : "deleted",
            REDIS_HISTORY_REPLACE_MS / 1000);
        if (!call->target_parent || !restore_backup(call, old, -EPERM))
            reject_creation(call);
        return;
    }
    if (old) {
        call->inherited = old->expiry;
        call->inherited.is_missing = true;
    }
    bool was_string = old && old->type == KEY_TYPE_STRING;
    if (was_string || at->is_field || is_auxiliary(call) || strcmp(call->name, RESP_VALUE_NAME) == 0)
        then(call);
    else
        check_directory(call);
}

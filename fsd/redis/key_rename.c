/* Renames one key, or one field within its hash, without losing the writes of other clients.
 *
 *   a key                 RENAME
 *   between hash slots    RENAMENX to a temporary key in the same slot, DUMP, RESTORE, UNLINK of the temporary key
 *   a field               HGET, HSET, then HGET and HDEL together, and HSET again if the value has changed
 *
 * Between slots, a write that follows the RENAMENX creates the source again, as it does after a RENAME. If the copy
 * fails, the temporary key gets its old name back. Rejected: WATCH, which never succeeds beside a busy producer, and
 * fails only after the target has been replaced.
 *
 * The target is always replaced atomically. A key without an expiry inherits that of the target, or `sed -i` and rsync
 * would make a cache entry permanent.
 */
#include "fsd/redis/ops.h"

#include "kvcore/base/log.h"
#include "kvcore/base/slot.h"
#include "kvcore/os/random.h"

#include <stdio.h>

#define TEMPORARY_INFIX ".kvfs-"
enum { TEMPORARY_LETTERS = 8 };

static struct bytes target_key(const struct mount_call *call) { return buf_bytes(&call->to.key); }
static struct bytes temporary_key(const struct mount_call *call) { return buf_bytes(&call->rename.temporary.key); }
static bool may_replace(const struct mount_call *call) { return !(call->flags & RENAME_NOREPLACE); }

static void finish(struct mount_call *call)
{
    call->must_finish = false;
    call->rename.then(call);
}

/* Returns whether the reply has the source's value. Otherwise fails the call. */
static bool expect_source(struct mount_call *call, const struct redis_reply *reply)
{
    if (reply->error || reply->item.type != RESP_TYPE_NULL)
        return mount_call_expect(call, reply, RESP_TYPE_BULK);
    mount_call_fail(call, -ENOENT, NULL);
    return false;
}

/* Converts the reply to PTTL. Returns 0 if the key has no expiry. */
static int64_t ttl_of(const struct redis_reply *reply)
{
    return reply->item.integer < 0 ? 0 : reply->item.integer > 0 ? reply->item.integer : 1;
}

/* --- a field --- */

static void on_newer_stored(struct mount_call *call)
{
    call->on_failure = call->rename.on_failure;
    finish(call);
}

static void on_newer_failure(struct mount_call *call, int error, const char *message)
{
    redis_fs_save_value(call->fs, redis_location_describe(&call->to).text, buf_bytes(&call->rename.newer), message);
    call->on_failure = call->rename.on_failure;
    mount_call_fail(call, error, NULL);
}

/* After HDEL only the mount has the value, so it keeps a copy to save. Without memory for that, it still sends HSET. */
static void store_newer(struct mount_call *call, struct bytes value)
{
    call->rename.on_failure = call->on_failure;
    if (buf_append(&call->rename.newer, value.data, value.len) == 0)
        call->on_failure = on_newer_failure;
    mount_call_write(call, COMMAND("HSET", target_key(call), buf_bytes(&call->to.field), value), on_newer_stored);
}

static void on_field_removed(struct mount_call *call, const struct redis_reply *replies)
{
    struct bytes value = replies[0].item.text;
    if (!mount_call_expect(call, &replies[1], RESP_TYPE_INT))
        return;
    if (replies[0].item.type != RESP_TYPE_BULK || bytes_equal(value, buf_bytes(&call->value->buf)))
        finish(call);
    else
        store_newer(call, value);
}

static void remove_field(struct mount_call *call)
{
    struct bytes key = mount_call_key(call), field = mount_call_field(call);
    const struct redis_args commands[] = {COMMAND("HGET", key, field), COMMAND("HDEL", key, field)};
    if (!may_replace(call) && call->result == 0) {
        mount_call_reply(call, -EEXIST);
        return;
    }
    call->must_finish = true;
    mount_call_send_all(call, commands, 2, REDIS_SEND_ONCE | REDIS_SEND_ATOMIC, on_field_removed);
}

static void on_field_read(struct mount_call *call, const struct redis_reply *reply)
{
    if (!expect_source(call, reply) || !mount_call_set_value(call, reply->item.text))
        return;
    if (!call->inode->expiry.ttl_ms)
        call->inode->expiry = call->inherited;
    mount_call_write(
        call,
        COMMAND(may_replace(call) ? "HSET" : "HSETNX", target_key(call), buf_bytes(&call->to.field), reply->item.text),
        remove_field);
}

/* --- between hash slots --- */

/* Ends the part during which the value has the temporary name. */
static void leave_temporary(struct mount_call *call)
{
    redis_index_note_write(call->fs->index, temporary_key(call));
    redis_index_note_write(call->fs->index, mount_call_key(call));
    call->on_failure = call->rename.on_failure;
    call->must_finish = false;
}

static void on_rollback_failure(struct mount_call *call, int error, const char *message)
{
    if (error != -ENOENT)
        log_error("cannot undo the failed rename of %s: %s; the value may be in %s",
                  redis_location_describe(&call->at).text, message,
                  redis_location_describe(&call->rename.temporary).text);
    leave_temporary(call);
    mount_call_fail(call, call->rename.error, NULL);
}

static void on_rolled_back(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    if (reply->item.integer == 0) {
        on_rollback_failure(call, -EEXIST, "another client has created the key again");
        return;
    }
    leave_temporary(call);
    mount_call_fail(call, call->rename.error, NULL);
}

static void roll_back(struct mount_call *call, int error, const char *message)
{
    call->rename.error = error;
    call->on_failure = on_rollback_failure;
    if (error == -ENOENT || error == -ECANCELED) {
        on_rollback_failure(call, error, message);
        return;
    }
    log_warning("cannot rename %s: %s", redis_location_describe(&call->at).text, message);
    mount_call_send(call, COMMAND("RENAMENX", temporary_key(call), mount_call_key(call)), 0, on_rolled_back);
}

static void on_temporary_removed(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    leave_temporary(call);
    finish(call);
}

static void on_restored(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_SIMPLE))
        return;
    redis_index_note_write(call->fs->index, target_key(call));
    mount_call_send(call, COMMAND("UNLINK", temporary_key(call)), 0, on_temporary_removed);
}

static void on_dumped(struct mount_call *call, const struct redis_reply *replies)
{
    if (!mount_call_expect(call, &replies[0], RESP_TYPE_INT) || !expect_source(call, &replies[1]))
        return;
    struct redis_number ttl = redis_number(ttl_of(replies) ? ttl_of(replies) : call->ttl_ms);
    struct redis_args restore =
        COMMAND("RESTORE", target_key(call), bytes_of(ttl.text), replies[1].item.text, bytes_of("REPLACE"));
    restore.count -= !may_replace(call);
    mount_call_send(call, restore, REDIS_SEND_ONCE, on_restored);
}

static void on_set_aside(struct mount_call *call, const struct redis_reply *reply)
{
    const struct redis_args commands[] = {COMMAND("PTTL", temporary_key(call)), COMMAND("DUMP", temporary_key(call))};
    bool is_rejected = reply->item.type == RESP_TYPE_ERROR, is_taken = !reply->error && reply->item.integer == 0;
    if (is_rejected || is_taken)
        leave_temporary(call);
    if (is_taken)
        mount_call_fail(call, -EBUSY, NULL);
    else if (mount_call_expect(call, reply, RESP_TYPE_INT))
        mount_call_send_all(call, commands, 2, 0, on_dumped);
}

/* Appends a suffix that keeps the key in its slot, which takes about SLOTS attempts. A hash tag around the key would
 * take none, but the result would not match the mount's prefix or the user's ACL. The slot is a CRC and thus linear, so
 * each attempt hashes only the letters. */
static int choose_temporary_key(struct bytes key, struct buf *temporary)
{
    static const char suffix[sizeof TEMPORARY_INFIX - 1 + TEMPORARY_LETTERS] = TEMPORARY_INFIX;
    temporary->len = 0;
    if (buf_append(temporary, key.data, key.len) < 0 || buf_append(temporary, suffix, sizeof suffix) < 0)
        return -ENOMEM;
    char *letters = temporary->data + temporary->len - TEMPORARY_LETTERS;
    unsigned wanted = redis_key_slot(key) ^ redis_key_slot(buf_bytes(temporary)); /* 0 if the key has a hash tag */
    uint64_t number = random_nonzero();
    do {
        number++;
        for (size_t i = 0; i < TEMPORARY_LETTERS; i++)
            letters[i] = "0123456789abcdefghijklmnopqrstuv"[number >> 5 * i & 31];
    } while (redis_key_slot(bytes_make(letters, TEMPORARY_LETTERS)) != wanted);
    return 0;
}

/* A RESTORE without a payload changes nothing, but is rejected like any other if the server is full. */
static void probe(struct mount_call *call, struct bytes key, redis_reply_step *next)
{
    mount_call_send(call, COMMAND("RESTORE", key, bytes_of("0"), bytes_of(""), bytes_of("REPLACE")), 0, next);
}

static bool expect_probe(struct mount_call *call, const struct redis_reply *reply)
{
    bool is_accepted = !reply->error || redis_reply_is_error(reply, "ERR DUMP payload");
    if (!is_accepted)
        mount_call_fail(call, reply->error, reply->message);
    return is_accepted;
}

static void on_target_probed(struct mount_call *call, const struct redis_reply *reply)
{
    if (!expect_probe(call, reply))
        return;
    if (choose_temporary_key(mount_call_key(call), &call->rename.temporary.key) < 0) {
        mount_call_fail(call, -ENOMEM, NULL);
        return;
    }
    call->rename.on_failure = call->on_failure;
    call->on_failure = roll_back;
    call->must_finish = true;
    mount_call_send(call, COMMAND("RENAMENX", mount_call_key(call), temporary_key(call)), REDIS_SEND_ONCE,
                    on_set_aside);
}

static void on_source_probed(struct mount_call *call, const struct redis_reply *reply)
{
    if (expect_probe(call, reply))
        probe(call, target_key(call), on_target_probed);
}

/* The target is probed first, because a rollback fails if another client has created the source again. */
static void rename_between_slots(struct mount_call *call)
{
    if (call->rename.may_be_undone)
        probe(call, mount_call_key(call), on_source_probed);
    else
        probe(call, target_key(call), on_target_probed);
}

/* --- within a server or slot --- */

static void on_renamed(struct mount_call *call, const struct redis_reply *reply)
{
    if (reply->error == KV_CROSSSLOT) { /* a proxy hides the cluster */
        rename_between_slots(call);
        return;
    }
    if (!mount_call_expect(call, reply, may_replace(call) ? RESP_TYPE_SIMPLE : RESP_TYPE_INT))
        return;
    if (!may_replace(call) && reply->item.integer == 0)
        mount_call_reply(call, -EEXIST);
    else if (!may_replace(call) && call->ttl_ms)
        mount_call_restore_expiry(call, &call->to, call->ttl_ms, finish);
    else
        finish(call);
}

/* If RENAME fails, PEXPIRE only sets the expiry that the target already has. If RENAMENX fails, the target is another
 * client's new key, so PEXPIRE has to wait for the reply. */
static void send_rename(struct mount_call *call)
{
    struct redis_number ttl = redis_number(call->ttl_ms);
    const struct redis_args commands[] = {
        COMMAND(may_replace(call) ? "RENAME" : "RENAMENX", mount_call_key(call), target_key(call)),
        COMMAND("PEXPIRE", target_key(call), bytes_of(ttl.text))};
    bool expires = call->ttl_ms && may_replace(call);
    mount_call_send_all(call, commands, 1 + expires, REDIS_SEND_ONCE | (expires ? REDIS_SEND_ATOMIC : 0), on_renamed);
}

static void on_source_ttl(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    if (ttl_of(reply))
        call->ttl_ms = 0;
    send_rename(call);
}

/* call->ttl_ms is the time to live of the key that is replaced, or 0. */
static void move_key(struct mount_call *call)
{
    struct bytes key = mount_call_key(call);
    if (redis_client_is_cluster(call->fs->client) && redis_key_slot(key) != redis_key_slot(target_key(call)))
        rename_between_slots(call);
    else if (call->ttl_ms)
        mount_call_send(call, COMMAND("PTTL", key), 0, on_source_ttl);
    else
        send_rename(call);
}

static void on_target_ttl(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    if (reply->item.integer != REDIS_TTL_MISSING)
        call->ttl_ms = ttl_of(reply);
    move_key(call);
}

void mount_call_rename_key(struct mount_call *call, redis_step *then)
{
    call->rename.then = then;
    call->ttl_ms = redis_expiry_ttl_ms(call->inherited, uv_now(call->fs->loop));
    if (call->at.is_field)
        mount_call_send(call, COMMAND("HGET", mount_call_key(call), mount_call_field(call)), 0, on_field_read);
    else if (may_replace(call))
        mount_call_send(call, COMMAND("PTTL", target_key(call)), 0, on_target_ttl);
    else
        move_key(call);
}

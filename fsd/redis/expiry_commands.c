/* Reads expiries along with other commands, and keeps them across writes.
 *
 * SET KEEPTTL, APPEND and HSET create a missing key without an expiry, and HSET also removes the expiry of its field.
 * So if the inode has an expiry, a write is:
 *
 *   MULTI, PTTL, the command, [HPEXPIRE,] EXEC
 *   PEXPIRE, if PTTL has found no key
 *
 * The key is permanent until that PEXPIRE, and stays so if the first reply is lost. So a save or an exclusive open
 * creates a missing string with SET NX PX instead. Other writes still need PEXPIRE. Saving a string needs it only if
 * the key vanishes after TYPE has found it, or is missing after SET NX has failed CREATIONS_MAX times.
 *
 * Rejected: an unconditional PEXPIRE in the transaction, which would undo another client's EXPIRE or PERSIST. Its
 * option NX needs Redis 7.0, and would still undo PERSIST. It is also unsafe for a key that was just seen missing: to
 * repair the expiry of another client's new key would take a further command, which has the same races.
 */
#include "fsd/redis/ops.h"

#include "kvcore/base/check.h"
#include "kvcore/base/log.h"

enum { COMMANDS_MAX = 4, HPTTL_RETRY_MS = 60000 };

/* Returns the inode that has the expiry of the key at call->at, or NULL if there is none yet. */
static struct redis_inode *key_inode(const struct mount_call *call)
{
    return call->at.is_field ? redis_inode_hash(call->inode ? call->inode : call->parent) : call->inode;
}

/* --- reading --- */

/* An error, as from an ACL that forbids the command, counts as a missing key and thus changes no known expiry. */
static int64_t ttl_of(const struct redis_reply *reply)
{
    struct bytes elements = reply->elements;
    struct resp_item item = reply->item;
    if (reply->error || (item.type == RESP_TYPE_ARRAY && !resp_reply_next(&elements, &item)))
        return REDIS_TTL_MISSING;
    return item.type == RESP_TYPE_INT ? item.integer : REDIS_TTL_MISSING;
}

static void on_expiries(struct mount_call *call, const struct redis_reply *replies)
{
    const struct redis_reply *key = &replies[call->expiry.index], *field = call->expiry.has_hpttl ? key + 1 : NULL;
    uint64_t now_ms = uv_now(call->fs->loop);
    if (field && field->error == -EOPNOTSUPP) /* before Redis 7.4 and Valkey 9.0 */
        call->fs->hpttl_retry_ms = now_ms + HPTTL_RETRY_MS;
    if (call->at.is_field)
        redis_expiry_update(&key_inode(call)->expiry, ttl_of(key), now_ms);
    call->expiry.ttl_ms = !call->at.is_field ? ttl_of(key) : field ? ttl_of(field) : REDIS_TTL_MISSING;
    if (call->inode)
        redis_expiry_update(&call->inode->expiry, call->expiry.ttl_ms, now_ms);
    call->expiry.on_reply(call, replies);
}

bool mount_call_send_with_ttl(struct mount_call *call, const struct redis_args *commands, size_t count,
                              redis_reply_step *next)
{
    CHECK(count + 2 <= COMMANDS_MAX);
    struct redis_args all[COMMANDS_MAX];
    for (size_t i = 0; i < count; i++)
        all[i] = commands[i];
    all[count] = COMMAND("PTTL", mount_call_key(call));
    all[count + 1] = COMMAND("HPTTL", mount_call_key(call), bytes_of("FIELDS"), bytes_of("1"), mount_call_field(call));
    call->expiry.index = count;
    call->expiry.has_hpttl = call->at.is_field && uv_now(call->fs->loop) >= call->fs->hpttl_retry_ms;
    call->expiry.on_reply = next;
    return mount_call_send_all(call, all, count + 1 + call->expiry.has_hpttl, 0, on_expiries);
}

/* --- writing --- */

static void send_expiry(struct mount_call *call);

static void finish_restore(struct mount_call *call)
{
    call->on_failure = call->expiry.on_failure;
    call->expiry.then(call);
}

/* The write has succeeded. If a signal or timeout failed the call, the program could repeat the write. */
static void on_restore_failure(struct mount_call *call, int error, const char *message)
{
    log_warning("%s is stored, but may have no time to live: %s", redis_location_describe(call->expiry.at).text,
                message);
    call->on_failure = call->expiry.on_failure;
    if (error == -EINTR || error == -ETIMEDOUT || error == KV_UNCERTAIN)
        call->expiry.then(call);
    else
        mount_call_fail(call, error, message);
}

static void on_expiry_checked(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    if (reply->item.integer < 0 && reply->item.integer != REDIS_TTL_MISSING)
        send_expiry(call);
    else
        finish_restore(call);
}

/* A lost PEXPIRE is repeated only if the key is permanent, so that another client's later expiry stays. */
static void on_expiry_set(struct mount_call *call, const struct redis_reply *reply)
{
    if (reply->error == KV_UNCERTAIN)
        mount_call_send(call, COMMAND("PTTL", buf_bytes(&call->expiry.at->key)), 0, on_expiry_checked);
    else if (mount_call_expect(call, reply, RESP_TYPE_INT))
        finish_restore(call);
}

static void send_expiry(struct mount_call *call)
{
    struct redis_number ttl = redis_number(call->expiry.restored_ms);
    mount_call_send(call, COMMAND("PEXPIRE", buf_bytes(&call->expiry.at->key), bytes_of(ttl.text)), REDIS_SEND_ONCE,
                    on_expiry_set);
}

void mount_call_restore_expiry(struct mount_call *call, const struct redis_location *at, int64_t ttl_ms,
                               redis_step *then)
{
    call->expiry.at = at;
    call->expiry.restored_ms = ttl_ms;
    call->expiry.then = then;
    call->expiry.on_failure = call->on_failure;
    call->on_failure = on_restore_failure;
    send_expiry(call);
}

static void on_written(struct mount_call *call, const struct redis_reply *replies)
{
    for (size_t i = 0; i < call->expiry.count; i++) {
        if (replies[i].error) {
            mount_call_fail(call, replies[i].error, replies[i].message);
            return;
        }
    }
    const struct resp_item *item = &replies[call->expiry.index].item;
    call->result = item->type == RESP_TYPE_INT ? item->integer : item->type != RESP_TYPE_NULL;
    struct redis_expiry *expiry = &key_inode(call)->expiry;
    uint64_t now_ms = uv_now(call->fs->loop);
    bool has_pttl = call->expiry.index > 0, is_created = has_pttl && ttl_of(replies) == REDIS_TTL_MISSING;
    int64_t ttl_ms = is_created ? redis_expiry_ttl_ms(*expiry, now_ms) : 0;
    if (has_pttl)
        redis_expiry_update(expiry, ttl_ms ? ttl_ms : ttl_of(replies), now_ms);
    if (ttl_ms && !call->expiry.has_px)
        mount_call_restore_expiry(call, &call->at, ttl_ms, call->expiry.then);
    else
        call->expiry.then(call);
}

static void send_write(struct mount_call *call, struct redis_args command, bool has_px, redis_step *then)
{
    const struct redis_expiry *expiry = &key_inode(call)->expiry;
    int64_t field_ttl_ms = call->at.is_field ? redis_expiry_ttl_ms(call->inode->expiry, uv_now(call->fs->loop)) : 0;
    struct redis_number ttl = redis_number(field_ttl_ms);
    struct bytes key = mount_call_key(call);
    const struct redis_args commands[] = {
        COMMAND("PTTL", key), command,
        COMMAND("HPEXPIRE", key, bytes_of(ttl.text), bytes_of("FIELDS"), bytes_of("1"), command.args[2])};
    call->expiry.index = expiry->ttl_ms > 0;
    call->expiry.count = call->expiry.index + 1 + (field_ttl_ms > 0);
    call->expiry.has_px = has_px;
    call->expiry.then = then;
    unsigned flags = REDIS_SEND_ONCE | (call->expiry.count > 1 ? REDIS_SEND_ATOMIC : 0);
    mount_call_send_all(call, commands + 1 - call->expiry.index, call->expiry.count, flags, on_written);
}

void mount_call_write(struct mount_call *call, struct redis_args command, redis_step *then)
{
    send_write(call, command, false, then);
}

void mount_call_create(struct mount_call *call, struct bytes value, redis_step *then)
{
    int64_t ttl_ms = redis_expiry_ttl_ms(call->inode->expiry, uv_now(call->fs->loop));
    struct redis_number ttl = redis_number(ttl_ms);
    struct bytes key = mount_call_key(call);
    if (call->at.is_field)
        mount_call_write(call, COMMAND("HSETNX", key, mount_call_field(call), value), then);
    else if (ttl_ms)
        send_write(call, COMMAND("SET", key, value, bytes_of("NX"), bytes_of("PX"), bytes_of(ttl.text)), true, then);
    else
        mount_call_write(call, COMMAND("SET", key, value, bytes_of("NX")), then);
}

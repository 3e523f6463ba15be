#include "kvcore/kvcored/removal_io.h"

#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"
#include "kvcore/topology/store_register.h"

#include <stdio.h>

enum { TICK_MS = 200, READ_MS = 1000, FORGET_TIMEOUT_MS = 5000 };

static void send_result(struct conn *conn, uint32_t id, int error, const char *prefix, const char *text)
{
    struct bytes piece = bytes_of(text);
    struct kv_reply reply = {0};
    if (error)
        kv_reply_fail(&reply, error, "%s%s", prefix, text);
    else
        reply = (struct kv_reply){.kind = KV_REPLY_TEXT, .pieces = &piece, .count = 1, .bytes = piece.len};
    service_reply(conn, id, &reply);
}

static void finish_forget(struct removal_io *io, int error, const char *text)
{
    struct conn *conn = io->forget.conn;
    io->forget.conn = NULL;
    send_result(conn, io->forget.id, error, "forget: ", text);
}

/* --- the register --- */

static peers_on_reply on_value;

static uint64_t primary_epoch(const struct member *member)
{
    return member_is_primary(member) ? member->shard.epoch : 0;
}

/* Reads the register, or replaces the version before `next` if that is not NULL. The next tick repeats a failed
 * call. */
static void call_register(struct removal_io *io, const struct register_value *next)
{
    const struct member *member = &io->replication->member;
    const struct sentinel_group *group = &member->file.membership.group;
    struct register_request request = {.registers_id = group->registers_id, .name = STORE_REGISTER};
    struct buf bytes = {0};
    if (io->is_calling || !member_is_monitored(member))
        return;
    if (next) {
        request.expected = next->version - 1;
        request.value = *next;
    }
    io->call_epoch = primary_epoch(member);
    io->call_version = member->file.membership.config.version;
    io->call_ms = clock_now_ms();
    io->is_calling =
        register_request_encode(&bytes, &request) == 0 &&
        peers_call(&io->replication->peers, group->sentinels.addresses[io->failed_calls % group->sentinels.count],
                   &(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)}, REGISTER_TIMEOUT_MS,
                   on_value, io) == 0;
    buf_close(&bytes);
}

static void record_forgotten(struct removal_io *io, const struct register_value *stored)
{
    struct buf next = {0};
    int rc = store_register_add_removed(stored->bytes, io->forget.node, io->forget.address, &next);
    if (rc < 0)
        finish_forget(io, rc, store_register_error_text(rc));
    else
        call_register(io, &(struct register_value){stored->version + 1, random_nonzero(), buf_bytes(&next)});
    buf_close(&next);
}

static void exclude_members(struct removal_io *io)
{
    struct replication *replication = io->replication;
    for (struct replica_link *link = replication->senders.first, *next; link; link = next) {
        next = link->next;
        if (link->conn && removal_excludes(&replication->member, &io->removals, link->replica.node))
            conn_close(link->conn, 0);
    }
    removal_forget_members(&replication->member, &io->removals);
}

static void on_value(void *user, const struct kv_reply *reply)
{
    struct removal_io *io = user;
    struct register_value stored;
    struct buf copy = {0};
    io->is_calling = false;
    if (uv_is_closing((uv_handle_t *)&io->timer))
        return;
    if (reply->error || register_value_decode(kv_reply_bytes(reply), &stored) < 0 ||
        (stored.bytes.len && buf_append(&copy, stored.bytes.data, stored.bytes.len) < 0)) {
        io->failed_calls++;
        return;
    }
    buf_close(&io->value);
    io->value = copy;
    io->removals = (struct removals){buf_bytes(&io->value), io->call_epoch, io->call_version};
    exclude_members(io);
    if (io->forget.conn && store_register_is_removed(stored.bytes, io->forget.node))
        finish_forget(io, 0, "forgotten");
    else if (io->forget.conn)
        record_forgotten(io, &stored);
}

static void on_tick(uv_timer_t *timer)
{
    struct removal_io *io = timer->data;
    const struct member *member = &io->replication->member;
    int64_t now_ms = clock_now_ms();
    if (io->forget.conn && now_ms >= io->forget.deadline_ms)
        finish_forget(io, KV_UNCERTAIN,
                      "the sentinels have not recorded the removal; see `kv sentinel check`, and try again");
    bool needs_list = member_is_primary(member) || !member_has_primary(member, now_ms);
    bool has_changed =
        io->call_epoch != primary_epoch(member) || io->call_version != member->file.membership.config.version;
    if (io->forget.conn || (needs_list && (now_ms - io->call_ms >= READ_MS || has_changed)))
        call_register(io, NULL);
    exclude_members(io);
}

/* --- requests --- */

static void start_forget(void *user, struct conn *conn, uint32_t id, uint64_t node)
{
    struct removal_io *io = user;
    if (io->forget.conn) {
        send_result(conn, id, KV_BUSY, "forget: ", "another admin command is in progress; try again");
        return;
    }
    io->forget = (struct pending_forget){conn, id, node, .deadline_ms = clock_now_ms() + FORGET_TIMEOUT_MS};
    snprintf(io->forget.address, sizeof io->forget.address, "%s",
             membership_address(&io->replication->member.file.membership, node));
    call_register(io, NULL);
}

bool removal_io_reject_replica(struct removal_io *io, struct conn *conn, const struct message *message)
{
    struct sync_request replica;
    if (message->request.op != KV_OP_FOLLOW || message->type != MESSAGE_REQUEST ||
        sync_request_decode(message->request.value, &replica) < 0)
        return false;
    const char *reason = removal_check_replica(&io->replication->member, &io->removals, &replica);
    if (!reason)
        return false;
    send_result(conn, message->id, -EEXIST, "", reason);
    /* A new primary would wait replica-timeout for an in-sync member, and the sentinels would replace it meanwhile. */
    if (removal_excludes(&io->replication->member, &io->removals, replica.node))
        shard_handle_disconnect(&io->replication->member.shard, replica.node, clock_now_ms());
    return true;
}

void removal_io_drop_conn(struct removal_io *io, const struct conn *conn)
{
    if (io->forget.conn == conn)
        io->forget.conn = NULL;
}

bool removal_io_is_removed(const struct removal_io *io)
{
    return store_register_is_removed(io->removals.value, io->replication->member.file.node);
}

void removal_io_open(struct removal_io *io, struct replication *replication)
{
    *io = (struct removal_io){.replication = replication};
    replication->remove_member = start_forget;
    replication->remove_user = io;
    uv_timer_init(replication->loop, &io->timer);
    io->timer.data = io;
    uv_timer_start(&io->timer, on_tick, TICK_MS, TICK_MS);
}

void removal_io_close(struct removal_io *io)
{
    uv_close((uv_handle_t *)&io->timer, NULL);
    buf_close(&io->value);
    io->removals = (struct removals){0};
}

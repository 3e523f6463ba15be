#include "fsd/locks/lock_check.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

static void on_reply(struct kv_call *call, const struct kv_reply *reply);
static void on_timer(uv_timer_t *timer);

void lock_check_init(struct lock_check *check, uv_loop_t *loop, const struct lock_mount *mount, struct held_locks *held)
{
    *check = (struct lock_check){.mount = mount, .held = held};
    CHECK(uv_timer_init(loop, &check->timer) == 0);
    check->timer.data = check;
}

void lock_check_close(struct lock_check *check)
{
    check->is_running = false;
    buf_close(&check->ids);
    uv_close((uv_handle_t *)&check->timer, NULL);
}

/* The round starts from the loop, since the caller is inside a callback of the client. */
void lock_check_start(struct lock_check *check, void (*on_checked)(void *user, uint64_t id), void *user)
{
    if (uv_is_closing((uv_handle_t *)&check->timer))
        return;
    check->on_checked = on_checked;
    check->user = user;
    check->is_running = true;
    uv_timer_start(&check->timer, on_timer, 0, 0);
}

/* ESTALE means that the file was deleted, or is hidden from the mount's user. */
bool lock_check_is_rejection(int error) { return error == KV_LOCKLOST || error == -ESTALE; }

void lock_check_count_rejection(struct lock_check *check, uint64_t id, unsigned *rejections)
{
    if (++*rejections < 2 || !locks_has(&check->held->locks, id))
        return;
    held_locks_record_loss(check->held, id);
    check->mount->on_loss(check->mount->user, id);
}

static void send_probe(struct lock_probe *probe)
{
    struct lock_check *check = probe->check;
    const struct kv_request request = {.op = KV_OP_STAT, .options = KV_OPT_LOCKED, .inode = kv_ref_id(probe->id)};
    probe->call = (struct kv_call){.on_reply = on_reply, .no_deadline = true};
    if (!locks_has(&check->held->locks, probe->id)) {
        probe->id = 0;
    } else if (backend_submit(check->mount->backend, &request, &probe->call)) {
        probe->id = 0;
        check->has_failed = true;
    }
}

/* Assigns files to the free probes, and ends the round when no file is left. */
static void advance(struct lock_check *check)
{
    bool is_waiting = false;
    if (uv_is_active((uv_handle_t *)&check->timer))
        return;
    for (struct lock_probe *probe = check->probes; probe < check->probes + LOCK_CHECK_PROBES; probe++) {
        while (!probe->id && check->ids.len) {
            *probe = (struct lock_probe){.check = check, .round = check->round};
            check->ids.len -= sizeof probe->id;
            memcpy(&probe->id, check->ids.data + check->ids.len, sizeof probe->id);
            send_probe(probe);
        }
        is_waiting |= probe->id && probe->round == check->round;
    }
    if (is_waiting || check->ids.len)
        return;
    if (check->has_failed) {
        uv_timer_start(&check->timer, on_timer, LOCK_CHECK_RETRY_MS, 0);
        return;
    }
    check->is_running = false;
    buf_close(&check->ids);
    check->on_checked(check->user, 0);
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct lock_probe *probe = (struct lock_probe *)call;
    struct lock_check *check = probe->check;
    bool counts = check->is_running && probe->round == check->round;
    if (counts && !reply->error && !uv_is_active((uv_handle_t *)&check->timer))
        check->on_checked(check->user, probe->id);
    /* EACCES comes from a router that searches the shards for the file. A user without any permission holds no lock. */
    if (counts && (lock_check_is_rejection(reply->error) || reply->error == -EACCES)) {
        lock_check_count_rejection(check, probe->id, &probe->rejections);
        send_probe(probe);
    } else {
        check->has_failed |= counts && reply->error;
        probe->id = 0;
    }
    if (check->is_running)
        advance(check);
}

static void add_file(void *user, uint64_t id)
{
    struct lock_check *check = user;
    check->has_failed |= buf_append(&check->ids, &id, sizeof id) < 0;
}

static void on_timer(uv_timer_t *timer)
{
    struct lock_check *check = timer->data;
    check->round++;
    check->ids.len = 0;
    check->has_failed = false;
    locker_each_inode(&check->held->locker, add_file, check);
    advance(check);
}

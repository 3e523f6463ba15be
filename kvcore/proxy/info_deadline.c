#include "kvcore/proxy/info_deadline.h"

#include "kvcore/base/container_of.h"

#include <errno.h>

static void send_probe(struct info_deadline *deadline);

static void on_probe_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct info_deadline *deadline = container_of(call, struct info_deadline, probe);
    deadline->is_stalled = false;
    if (reply->error == -ETIMEDOUT && !uv_is_closing((uv_handle_t *)&deadline->timer))
        send_probe(deadline);
}

static void send_probe(struct info_deadline *deadline)
{
    const struct kv_request request = {.op = KV_OP_INFO, .name = bytes_of("server")};
    deadline->probe = (struct kv_call){.on_reply = on_probe_reply};
    deadline->is_stalled = !backend_submit(client_backend(deadline->client), &request, &deadline->probe);
}

static void on_timer(uv_timer_t *timer)
{
    struct info_deadline *deadline = timer->data;
    struct info_wait *wait = TAILQ_FIRST(&deadline->waits);
    uint64_t now_ms = uv_now(timer->loop);
    if (wait && wait->deadline_ms > now_ms) {
        uv_timer_start(timer, on_timer, wait->deadline_ms - now_ms, 0);
        return;
    }
    if (wait && !deadline->is_stalled)
        send_probe(deadline);
    while ((wait = TAILQ_FIRST(&deadline->waits))) { /* the later requests need the same shard */
        backend_cancel(wait->backend, wait->call, -ETIMEDOUT);
        info_deadline_end(deadline, wait);
    }
}

void info_deadline_init(struct info_deadline *deadline, uv_loop_t *loop, struct client *client)
{
    *deadline = (struct info_deadline){.client = client};
    TAILQ_INIT(&deadline->waits);
    uv_timer_init(loop, &deadline->timer);
    deadline->timer.data = deadline;
}

void info_deadline_close(struct info_deadline *deadline) { uv_close((uv_handle_t *)&deadline->timer, NULL); }

void info_deadline_begin(struct info_deadline *deadline, struct info_wait *wait, struct backend *backend,
                         struct kv_call *call)
{
    *wait = (struct info_wait){
        .backend = backend, .call = call, .deadline_ms = uv_now(deadline->timer.loop) + INFO_DEADLINE_MS};
    if (TAILQ_EMPTY(&deadline->waits))
        uv_timer_start(&deadline->timer, on_timer, INFO_DEADLINE_MS, 0);
    TAILQ_INSERT_TAIL(&deadline->waits, wait, list);
}

void info_deadline_end(struct info_deadline *deadline, struct info_wait *wait)
{
    TAILQ_REMOVE(&deadline->waits, wait, list);
    wait->call = NULL;
}

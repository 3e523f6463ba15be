/* Pauses the input of a Redis connection, and closes the connection after its last reply. */
#include "kvcore/redis/redis_internal.h"

void redis_update_pause(struct redis_conn *redis)
{
    const struct redis_state *state = redis->state;
    bool paused = state->is_blocked || state->waits_for_replies || state->login.is_pending || redis->is_awaiting;
    if (paused != redis->conn->paused_by_reader)
        conn_pause_reader(redis->conn, paused);
}

void redis_conn_block(struct redis_conn *redis, bool is_blocked)
{
    if (!redis->state)
        return;
    redis->state->is_blocked = is_blocked;
    redis_update_pause(redis);
}

void redis_conn_close_after_input(struct redis_conn *redis)
{
    if (redis->state)
        redis->state->closes_after_input = true;
}

void redis_on_idle(struct redis_conn *redis)
{
    redis->state->waits_for_replies = false;
    redis_update_pause(redis);
    if (redis->state->is_finishing)
        conn_close_when_sent(redis->conn, redis->state->close_error);
}

void redis_finish(struct redis_conn *redis, int error)
{
    redis->state->is_finishing = true;
    redis->state->close_error = error;
    if (redis->sent_id == redis->last_id)
        redis_on_idle(redis);
}

/* What the parts of a sentinel share: its event log, the lookups of monitors and peers, and the call `opinion`. */
#include "kvcore/base/error.h"
#include "sentinel/sentinel_internal.h"

#include <stdlib.h>

static bool is_warning(const char *event)
{
    static const char *const bad[] = {"down",        "quorum", "failover", "loss",
                                      "out-of-sync", "waits",  "silent",   "trouble"};
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++)
        if (strcmp(event, bad[i]) == 0)
            return true;
    return false;
}

void sentinel_log_event(struct sentinel *sentinel, const char *name, const char *event, const char *text)
{
    event_log_add(&sentinel->events, clock_real_ns(clock_system()), name, event, text);
    log_line(is_warning(event) ? LOG_LEVEL_WARNING : LOG_LEVEL_INFO, "%s: %s: %s", name[0] ? name : "sentinels", event,
             text);
}

struct monitor_io *sentinel_find(struct sentinel *sentinel, struct bytes name)
{
    for (uint32_t i = 0; i < sentinel->monitor_count; i++)
        if (!sentinel->monitors[i]->is_retired && bytes_equal(name, bytes_of(sentinel->monitors[i]->settings.name)))
            return sentinel->monitors[i];
    return NULL;
}

struct sentinel_peer *sentinel_find_peer(struct sentinel_peers *all, const char *address)
{
    for (uint32_t i = 0; i < all->count; i++)
        if (strcmp(all->entries[i].address, address) == 0)
            return &all->entries[i];
    return NULL;
}

/* A copy of etcd's data has no identity that could give it away. But it lists the original's sentinels, which include
 * neither this one nor any in its settings. If none of them replies, the group has moved instead. */
static bool has_foreign_list(struct sentinel *sentinel, bool counts_unpinged)
{
    const struct sentinel_list *stored = &sentinel->registers->sentinels, *configured = &sentinel->settings->sentinels;
    bool is_running = false;
    for (uint32_t i = 0; !sentinel->registers->ops->serve && configured->count && i < stored->count; i++) {
        const struct sentinel_peer *peer = sentinel_find_peer(&sentinel->peer_table, stored->addresses[i]);
        if (peer && peer->is_self)
            return false;
        for (uint32_t j = 0; j < configured->count; j++)
            if (member_address_equal(stored->addresses[i], configured->addresses[j]))
                return false;
        is_running |= peer && peer->was_pinged ? peer->reply.registers_id == sentinel->registers->id : counts_unpinged;
    }
    return is_running;
}

const char *sentinel_clone_error(struct sentinel *sentinel)
{
    if (sentinel->registers->clone_of[0])
        return sentinel->registers->last_error;
    return has_foreign_list(sentinel, false)
               ? "etcd lists another group of sentinels, so this one is a clone: give it its own etcd-prefix, or name "
                 "a member of that group in `sentinels`"
               : NULL;
}

const char *sentinel_redirect_error(struct sentinel *sentinel)
{
    const char *error = sentinel_clone_error(sentinel);
    return !error && (sentinel->registers->is_unverified || has_foreign_list(sentinel, true))
               ? "this sentinel is still verifying its identity"
               : error;
}

void sentinel_send_vote_request(struct sentinel *sentinel, const char *address, const struct vote_request *query,
                                peers_on_reply *on_reply, void *user)
{
    struct buf bytes = {0};
    int rc = vote_request_encode(&bytes, query);
    const struct kv_request request = {.op = KV_OP_OPINION, .value = buf_bytes(&bytes)};
    if (rc < 0 || peers_call(&sentinel->peers, address, &request, MONITOR_TIMEOUT_MS, on_reply, user) < 0)
        free(user);
    buf_close(&bytes);
}

const char *sentinel_decode_vote(const struct sentinel *sentinel, const struct kv_reply *reply,
                                 struct vote_reply *ret_vote)
{
    if (reply->error)
        return reply->text[0] ? reply->text : error_text(reply->error);
    if (vote_reply_decode(kv_reply_bytes(reply), ret_vote) < 0)
        return "its reply is from another version of kvfs";
    uint64_t ours = sentinel->registers->id, theirs = ret_vote->registers_id;
    return ours && theirs && ours != theirs ? "it belongs to another group of sentinels" : NULL;
}

#include "fsd/store_events.h"

#include "fsd/device.h"
#include "fsd/locks/lock_release.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

#include <stdlib.h>

/* --- an embedded store ------------------------------------------------------------------------------------------ */

void feed_from_local(struct feed *feed, struct fs *fs, void (*hold_answers)(void *user, bool held), void *user)
{
    *feed = (struct feed){.fs = fs, .hold_answers = hold_answers, .user = user};
}

static void hold_answers(struct feed *feed, bool held)
{
    if (feed->answers_held != held)
        feed->hold_answers(feed->user, held);
    feed->answers_held = held;
}

void feed_changed(struct feed *feed, const struct kv_change *change)
{
    if (change->kind == KV_CHANGE_RIGHTS && !feed->fs->kernel.expires_names)
        return; /* the attributes have a notice of their own, and the store checks the owner, too */
    if (fs_kernel_knows(feed->fs, change->id) && notifier_change(&feed->notifier, change))
        hold_answers(feed, true);
}

void feed_late(struct feed *feed, enum kv_op op, const struct kv_reply *reply)
{
    if (reply->error)
        return;
    bool removes = op == KV_OP_UNLINK || op == KV_OP_RMDIR || op == KV_OP_RENAME;
    uint64_t held = op == KV_OP_TMPFILE ? reply->attr.id : removes ? reply->uint : 0;
    if (held)
        fs_hold(feed->fs, held);
    if (feed->client)
        recalls_expire_soon(&feed->recalls);
}

/* --- a server --------------------------------------------------------------------------------------------------- */

static void acknowledge(void *user, uint64_t ticket) { client_recalled(((struct feed *)user)->client, ticket); }

static void tell(void *user, const struct kv_request *request) { client_tell(((struct feed *)user)->client, request); }

static void claim_nodes(struct feed *feed, struct buf *nodes)
{
    const struct kv_request claim = {.op = KV_OP_CLAIM,
                                     .nodes = (const struct kv_ref *)(const void *)nodes->data,
                                     .node_count = nodes->len / sizeof(struct kv_ref)};
    if (claim.node_count)
        client_tell(feed->client, &claim);
    nodes->len = 0;
}

/* The server was started anew: claims the nodes that it held for us, and the locks that it had given us. */
static void on_restart(void *user)
{
    struct feed *feed = user;
    const struct inodes *inodes = &feed->fs->inodes;
    struct buf nodes = {0};
    if (feed->fs->closes)
        granted_tell(&feed->fs->closes->granted, tell, feed);
    for (size_t i = 0; i < inodes->capacity; i++) {
        struct kv_ref ref = kv_ref_id(inodes->slots[i].id);
        if (!ref.id || !inodes->slots[i].held)
            continue;
        if (nodes.len == REFS_MAX * sizeof ref)
            claim_nodes(feed, &nodes);
        (void)buf_append(&nodes, &ref, sizeof ref); /* without memory the server lets go of this node */
    }
    claim_nodes(feed, &nodes);
    buf_close(&nodes);
}

static void on_locks_checked(void *user) { client_confirm_locks(((struct feed *)user)->client); }

/* Also after a slot migration: a lock that was lost at the source is missing at the target. */
static void check_locks(void *user)
{
    struct feed *feed = user;
    if (feed->fs->closes)
        lock_check_start(&feed->fs->closes->check, on_locks_checked, feed);
    else if (feed->client)
        on_locks_checked(feed);
}

static void on_lease(void *user, bool held)
{
    struct feed *feed = user;
    recalls_held(&feed->recalls, held);
    if (held)
        releases_send(&feed->fs->releases);   /* nodes that the kernel has forgotten while the server was away */
    else if (!client_is_routed(feed->client)) /* the other shards' questions still need an answer */
        gone_forget(&feed->fs->gone);
}

static void on_trust(void *user, int64_t until_ms)
{
    struct feed *feed = user;
    feed->trusted_until_ms = feed->fs->trusted_until_ms = until_ms;
    guard_trust(&feed->guard, until_ms);
}

static void on_recall(void *user, const struct kv_recall *recall)
{
    struct feed *feed = user;
    if (feed->fs->backend)
        recalls_take(&feed->recalls, recall);
    else
        acknowledge(feed, recall->ticket); /* the mount is not up yet, so nothing is cached */
}

/* Requests that wait for one shard must not keep the questions of the others without an answer. */
static void on_gone_overdue(uv_timer_t *timer)
{
    struct feed *feed = timer->data;
    if (!feed->fs->backend || !gone_hurry(&feed->fs->gone))
        uv_timer_stop(timer);
}

static void on_gone(void *user, const struct kv_gone *gone)
{
    struct feed *feed = user;
    if (client_is_routed(feed->client) && !uv_is_active((uv_handle_t *)&feed->gone_timer) &&
        !uv_is_closing((uv_handle_t *)&feed->gone_timer))
        uv_timer_start(&feed->gone_timer, on_gone_overdue, GONE_PATIENCE_MS, GONE_PATIENCE_MS);
    if (feed->fs->backend)
        gone_take(&feed->fs->gone, gone);
    else
        feed->gone_before = gone->number; /* the mount is not up yet, so no file is open here */
}

static void on_unpinned(uv_timer_t *timer) { gone_unpinned(&((struct feed *)timer->data)->fs->gone); }

static bool unpin(void *user, uint64_t id)
{
    struct feed *feed = user;
    if (uv_is_closing((uv_handle_t *)&feed->unpin_timer) || !fs_unpin(feed->fs, id))
        return false;
    uv_timer_start(&feed->unpin_timer, on_unpinned, GONE_UNPIN_MS, 0);
    return true;
}

static void on_kept(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    free(call);
}

/* Sent as a request, not as a notification, so that it arrives even if the connection breaks: files that are open here
 * must stay. */
static void keep(void *user, uint64_t number, const struct kv_ref *nodes, size_t count)
{
    struct feed *feed = user;
    struct kv_request request = {.op = KV_OP_KEEP, .ticket = number, .nodes = nodes, .node_count = count};
    struct kv_call *call = calloc(1, sizeof *call);
    if (!call)
        return; /* the server waits for the answer, but not for ever */
    call->on_reply = on_kept;
    if (backend_submit(client_backend(feed->client), &request, call))
        free(call);
}

static void on_inuse_query(void *user) { open_reporter_query(&((struct feed *)user)->reporter); }

static void on_late(void *user, enum kv_op op, const struct kv_reply *reply) { feed_late(user, op, reply); }

static void on_state(void *user, bool connected, const char *why)
{
    const struct feed *feed = user;
    if (!feed->fs->backend)
        return; /* the caller that connects waits for the first attempt, and reports how it went */
    if (connected)
        log_info("%s", why);
    else if (strncmp(why, CLIENT_SHUT_OUT_TEXT, strlen(CLIENT_SHUT_OUT_TEXT)) == 0)
        log_error("%s; requests fail until it is let in again; a new password takes a new mount", why);
    else
        log_warning("%s; requests %s", why, feed->soft ? "fail until it is back" : "wait for it");
}

void feed_from_server(struct feed *feed, struct fs *fs, uv_loop_t *loop, struct client_options *options)
{
    *feed = (struct feed){.fs = fs, .soft = options->timeout_ms};
    recalls_init(&feed->recalls, loop, fs, &feed->notifier, acknowledge, feed);
    feed->recalls.guard = &feed->guard;
    uv_timer_init(loop, &feed->gone_timer);
    uv_timer_init(loop, &feed->unpin_timer);
    feed->gone_timer.data = feed->unpin_timer.data = feed;
    options->on_state = on_state;
    options->on_lease = on_lease;
    options->on_trust = on_trust;
    options->on_recall = on_recall;
    options->on_restart = on_restart;
    options->on_connect = options->on_map = check_locks;
    options->on_gone = on_gone;
    options->on_inuse_query = on_inuse_query;
    options->on_late = on_late;
    options->user = feed;
}

void feed_set_client(struct feed *feed, struct client *client) { feed->client = client; }

/* --- life ------------------------------------------------------------------------------------------------------- */

void feed_attach(struct feed *feed)
{
    struct fs *fs = feed->fs;
    fs->trusted_until_ms = feed->trusted_until_ms;
    fs->recalls = feed->client ? &feed->recalls : NULL;
    fs->notifier = &feed->notifier;
    fs->gone.keep = keep;
    fs->gone.unpin = unpin;
    fs->gone.user = feed;
    if (feed->gone_before)
        keep(feed, feed->gone_before, NULL, 0);
}

static void on_told(void *user)
{
    struct feed *feed = user;
    fs_told(feed->fs);
    if (feed->client) {
        recalls_told(&feed->recalls);
        if (uv_timer_get_due_in(&feed->unpin_timer) > GONE_FORGET_MS && uv_is_active((uv_handle_t *)&feed->unpin_timer))
            uv_timer_start(&feed->unpin_timer, on_unpinned, GONE_FORGET_MS, 0);
        return;
    }
    own_watch_told(feed->fs);
    hold_answers(feed, false);
}

static bool is_known(void *user, uint64_t id) { return fs_kernel_knows(((struct feed *)user)->fs, id); }

static void send_inuse(void *user, const struct kv_request *report)
{
    struct feed *feed = user;
    if (feed->client) {
        (void)client_report_inuse(feed->client, report); /* the store keeps the previous report, and queries again */
        return;
    }
    struct kv_call *call = calloc(1, sizeof *call);
    if (!call)
        return;
    call->on_reply = on_kept;
    if (backend_submit(feed->fs->backend, report, call))
        free(call);
}

void feed_begin(struct feed *feed, uv_loop_t *loop)
{
    struct fs *fs = feed->fs;
    open_reporter_start(&feed->reporter, loop, fs->device_number, fs->part, send_inuse, feed);
    bool notifies = notifier_start(&feed->notifier, loop, fs->session, is_known, on_told, feed) == 0;
    if (!notifies)
        fs->backend->shared = true; /* without the notifier's thread the kernel has to ask again each time */
    if (feed->client)
        recalls_start(&feed->recalls, notifies);
    if (!notifies)
        return;
    int rc = guard_start(&feed->guard, fuse_session_fd(fs->session), fs->mountpoint, &fs->inodes, !fs->submounts);
    if (rc < 0)
        log_warning("no guard: %s; should kvfs be stopped or killed, the mount may show what is out of date",
                    error_text(rc));
    guard_trust(&feed->guard, feed->trusted_until_ms);
}

static void on_notifier_stopped(void *user)
{
    struct feed *feed = user;
    guard_stop(&feed->guard); /* the device is closed only when no process has it open */
    feed->on_stopped(feed->stopped_user);
}

/* A notice may wait in the kernel for an answer of ours, and that answer for a server that is away. So the client gives
 * up first. */
void feed_stop(struct feed *feed, void (*on_stopped)(void *user), void *user)
{
    feed->on_stopped = on_stopped;
    feed->stopped_user = user;
    if (feed->client)
        client_give_up(feed->client);
    if (!notifier_stop(&feed->notifier, on_notifier_stopped))
        on_notifier_stopped(feed);
}

void feed_end(struct feed *feed)
{
    open_reporter_stop(&feed->reporter);
    fs_told(feed->fs);
    refresh_end(&feed->fs->refresh);
    if (feed->hold_answers) {
        hold_answers(feed, false); /* no kernel is left that could show old data */
        return;
    }
    recalls_close(&feed->recalls);
    uv_close((uv_handle_t *)&feed->gone_timer, NULL);
    uv_close((uv_handle_t *)&feed->unpin_timer, NULL);
}

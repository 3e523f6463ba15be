#include "fsd/notify/change_feed.h"

#include "fsd/cache/own_writes.h"
#include "fsd/state/subdir.h"
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

/* A mounted subdirectory may have been renamed, so its key is requested first. */
static void reset_position(struct change_feed *feed)
{
    feed->request = (struct kv_request){.op = KV_OP_DIRKEY, .inode = kv_ref_id(ROOT_ID)};
}

static int set_key(struct change_feed *feed, struct bytes subdir)
{
    feed->key.len = 0;
    int rc = buf_printf(&feed->key, "%.*s%s%.*s", (int)subdir.len, subdir.len ? subdir.data : "",
                        subdir.len && feed->prefix.len ? "/" : "", (int)feed->prefix.len, feed->prefix.data);
    if (rc < 0)
        return rc;
    feed->subdir_len = subdir.len;
    feed->ref = kv_ref_key(buf_bytes(&feed->key));
    feed->request = (struct kv_request){.op = KV_OP_WATCH, .inodes = &feed->ref, .inode_count = 1};
    return 0;
}

static bool moves_subdir(struct bytes subdir, const struct event *event)
{
    struct bytes below_key = subdir, below_to = subdir;
    return subdir.len && event->to.len && (subdir_strip(event->key, &below_key) || subdir_strip(event->to, &below_to));
}

static void read_events(struct change_feed *feed, const struct kv_reply *reply)
{
    const struct bytes subdir = bytes_make(feed->key.data, feed->subdir_len);
    bool is_first = !feed->request.options;
    struct event event;
    for (size_t at = 0; events_next(reply, &at, &event);) {
        bool is_own = event.kind.data && own_writes_has(feed->fs->own_writes, &event);
        if (!event.kind.data) {
            event_continue(&feed->request, &event, &feed->cursor);
        } else if (moves_subdir(subdir, &event)) {
            reset_position(feed);
            return;
        } else if (subdir_translate_event(subdir, &event)) {
            feed->on_event(feed, &event, is_own);
        }
    }
    if (is_first)
        feed->on_start(feed);
}

static void on_retry(uv_timer_t *timer);

/* Returns whether the next request may be sent at once. */
static bool handle_reply(struct change_feed *feed, const struct kv_reply *reply)
{
    int error = reply->error;
    if (error == -ECANCELED || uv_is_closing((uv_handle_t *)&feed->timer))
        return false;
    if (feed->request.op == KV_OP_DIRKEY) /* an older server lacks that operation */
        error = set_key(feed, error ? feed->fs->subdir : kv_reply_bytes(reply));
    else if (!error)
        read_events(feed, reply);
    if (error == -ERANGE && feed->request.options) {
        log_warning("notify: the store no longer has the changes that this mount has missed, so watchers get only "
                    "IN_ATTRIB for them; a larger watch-history keeps more");
        reset_position(feed);
        error = 0;
    }
    if (error && error != feed->error)
        log_error("notify: cannot watch the store: %s; watchers get no events until a retry succeeds",
                  reply->text[0] ? reply->text : error_text(error));
    if (error)
        uv_timer_start(&feed->timer, on_retry, CHANGE_FEED_RETRY_MS, 0);
    feed->error = error;
    return !error;
}

static void send_requests(struct change_feed *feed)
{
    static const struct kv_reply no_subdir = {.error = -ENOTSUP};
    const struct kv_reply *reply;
    do
        reply = feed->request.op == KV_OP_DIRKEY && !feed->fs->subdir.len
                    ? &no_subdir
                    : backend_submit(feed->fs->backend, &feed->request, &feed->call);
    while (reply && handle_reply(feed, reply));
}

static void on_retry(uv_timer_t *timer) { send_requests(container_of(timer, struct change_feed, timer)); }

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct change_feed *feed = container_of(call, struct change_feed, call);
    if (handle_reply(feed, reply))
        send_requests(feed);
}

void change_feed_start(struct change_feed *feed, uv_loop_t *loop)
{
    feed->call = (struct kv_call){.on_reply = on_reply, .no_deadline = true};
    CHECK(uv_timer_init(loop, &feed->timer) == 0);
    reset_position(feed);
    send_requests(feed);
}

void change_feed_stop(struct change_feed *feed) { uv_close((uv_handle_t *)&feed->timer, NULL); }

void change_feed_close(struct change_feed *feed)
{
    buf_close(&feed->key);
    buf_close(&feed->cursor);
}

#include "fsd/state/subdir.h"

#include "kvcore/base/error.h"

#include <sys/stat.h>

enum { RESOLVE_TIMEOUT_MS = 5000 };

struct subdir_lookup {
    struct kv_call call; /* must be first */
    struct client *client;
    uv_timer_t timer;
    struct kv_reply reply; /* only the error, the text and the attributes are valid */
    bool is_done;
};

static void on_timer_closed(uv_handle_t *timer) { ((struct subdir_lookup *)timer->data)->is_done = true; }

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct subdir_lookup *lookup = (struct subdir_lookup *)call;
    lookup->reply = *reply;
    uv_close((uv_handle_t *)&lookup->timer, on_timer_closed);
}

static void on_timeout(uv_timer_t *timer)
{
    struct subdir_lookup *lookup = timer->data;
    backend_cancel(client_backend(lookup->client), &lookup->call, -ETIMEDOUT);
}

static void run_lookup(struct subdir_lookup *lookup, uv_loop_t *loop, const char *key)
{
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of(key))};
    uv_timer_init(loop, &lookup->timer);
    lookup->timer.data = lookup;
    uv_timer_start(&lookup->timer, on_timeout, RESOLVE_TIMEOUT_MS, 0);
    const struct kv_reply *reply = backend_submit(client_backend(lookup->client), &stat, &lookup->call);
    if (reply)
        on_reply(&lookup->call, reply);
    while (!lookup->is_done)
        uv_run(loop, UV_RUN_ONCE);
}

int subdir_resolve(uv_loop_t *loop, struct client *client, const struct address *store, struct errmsg *errmsg)
{
    struct subdir_lookup lookup = {.call = {.on_reply = on_reply, .no_deadline = true}, .client = client};
    const struct kv_reply *reply = &lookup.reply;
    run_lookup(&lookup, loop, store->path);
    int server_len = (int)address_store_len(store);
    if (reply->error == -ENOENT)
        errmsg_set(errmsg, -ENOENT, "%s: the store has no directory '%s'; to create it, run: kv -s %.*s mkdir -p '%s'",
                   store->text, store->path, server_len, store->text, store->path);
    else if (reply->error)
        errmsg_set(errmsg, reply->error, "%s: %s", store->text,
                   reply->text[0] ? reply->text : error_text(reply->error));
    else if (!S_ISDIR(reply->attr.mode))
        errmsg_set(errmsg, -ENOTDIR, "%s: '%s' is not a directory", store->text, store->path);
    else
        client_set_root(client, reply->attr.id);
    return reply->error ? reply->error : S_ISDIR(reply->attr.mode) ? 0 : -ENOTDIR;
}

bool subdir_strip(struct bytes subdir, struct bytes *key)
{
    if (!key->data || !subdir.len) /* subdir.data is NULL for a mount of the whole store */
        return key->data;
    if (key->len < subdir.len || memcmp(key->data, subdir.data, subdir.len) != 0 ||
        (key->len > subdir.len && key->data[subdir.len] != '/'))
        return false;
    size_t len = key->len > subdir.len ? subdir.len + 1 : subdir.len;
    *key = bytes_make(key->data + len, key->len - len);
    return true;
}

bool subdir_translate_event(struct bytes subdir, struct event *event)
{
    bool has_key = subdir_strip(subdir, &event->key), has_to = subdir_strip(subdir, &event->to);
    if (!event->to.data || (has_key && has_to))
        return has_key;
    bool exchanged = bytes_equal(event->kind, bytes_of("exchange"));
    if (has_to)
        event->key = event->to;
    if (has_key || has_to)
        event->kind = bytes_of(has_to || exchanged ? "create" : "remove");
    event->to = (struct bytes){0};
    return has_key || has_to;
}

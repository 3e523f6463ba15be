#include "fsd/state/subdir.h"

#include "kvcore/base/error.h"

#include <sys/stat.h>

int subdir_resolve(struct client *client, const struct address *store, struct errmsg *errmsg)
{
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of(store->path))};
    const struct kv_reply *reply = client_call(client, &stat);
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

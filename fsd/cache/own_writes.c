#include "fsd/cache/own_writes.h"

#include <sys/param.h>
#include <xxhash.h>

static uint64_t hash_write(uint64_t time_or_index, struct bytes name)
{
    return XXH3_64bits_withSeed(name.data, name.len, time_or_index) | 1;
}

static void add(struct own_writes *writes, uint64_t hash)
{
    uint64_t *oldest = &writes->hashes[writes->next++ % OWN_WRITES_MAX];
    if (*oldest)
        hash_set_remove(&writes->set, *oldest);
    *oldest = hash_set_add(&writes->set, hash) ? hash : 0;
}

void own_writes_close(struct own_writes *writes) { hash_set_free(&writes->set); }

static void add_name(struct own_writes *writes, struct bytes name, uint64_t change)
{
    uint64_t hash = XXH3_64bits(name.data, name.len);
    struct own_name *entry = &writes->names[hash % OWN_WRITES_NAMES];
    if (entry->hash != hash)
        *entry = (struct own_name){hash, entry->others, MAX(entry->others, entry->change)};
    entry->change = MAX(entry->change, change);
}

bool own_writes_may_follow(const struct own_writes *writes, struct bytes name, uint64_t index, int64_t time_ns)
{
    uint64_t hash = XXH3_64bits(name.data, name.len);
    const struct own_name *entry = &writes->names[hash % OWN_WRITES_NAMES];
    return (entry->hash == hash ? entry->change : entry->others) > (writes->store_index ? index : (uint64_t)time_ns);
}

void own_writes_add_index(struct own_writes *writes, const struct kv_request *request)
{
    add(writes, hash_write(*writes->store_index, bytes_of("")));
    if (request->inode.kind == KV_REF_NAME)
        add_name(writes, request->inode.name, *writes->store_index);
    if (request->target.kind == KV_REF_NAME)
        add_name(writes, request->target.name, *writes->store_index);
}

void own_writes_add_reply(struct own_writes *writes, struct bytes name, const struct kv_reply *reply)
{
    if (reply->error)
        return;
    int64_t time_ns = reply->kind == KV_REPLY_ATTR ? reply->attr.ctime_ns : 0;
    for (size_t i = 0; reply->has_post_op && reply->post_op_attrs && i < reply->post_op_count; i++)
        time_ns = MAX(time_ns, reply->post_op_attrs[i].ctime_ns);
    add(writes, hash_write((uint64_t)time_ns, name));
    if (name.len)
        add_name(writes, name, (uint64_t)time_ns);
}

void own_writes_add_time(struct own_writes *writes, int64_t time_ns)
{
    add(writes, hash_write((uint64_t)time_ns, bytes_of("")));
}

static bool is_kind(const struct event *event, const char *kind) { return bytes_equal(event->kind, bytes_of(kind)); }

bool own_writes_has(const struct own_writes *writes, const struct event *event)
{
    if (is_kind(event, "expire") || is_kind(event, "evict")) /* a write can cause these, but the kernel sees neither */
        return false;
    const char *slash = memrchr(event->key.data, '/', event->key.len), *name = slash ? slash + 1 : event->key.data;
    bool has_name =
        !writes->store_index && !is_kind(event, "change") && !is_kind(event, "attr") && !is_kind(event, "close");
    size_t len = has_name ? (size_t)(event->key.data + event->key.len - name) : 0;
    return hash_set_has(writes->set,
                        hash_write(writes->store_index ? event->index : event->time_ns, bytes_make(name, len)));
}

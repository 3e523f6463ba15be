/* The root is on every shard, and has to look the same on all: the attributes of the owner of slot 0 count. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"

/* Names and values of xattrs are kept as JSON strings of any bytes, which are never printed. */
static int read_xattrs(struct cluster *cluster, const char *address, json_t *xattrs)
{
    const struct kv_reply *reply =
        cluster_call(cluster, address, &(struct kv_request){.op = KV_OP_LISTXATTR}, CLUSTER_ASK_MS);
    const char *name;
    json_t *value;
    for (size_t i = 0; !reply->error && i < reply->count; i++)
        json_object_setn_new_nocheck(xattrs, reply->entries[i].name.data, reply->entries[i].name.len, json_null());
    int rc = reply->error;
    json_object_foreach(xattrs, name, value)
    {
        const struct kv_request request = {.op = KV_OP_GETXATTR, .name = bytes_of(name)};
        if ((rc = (reply = cluster_call(cluster, address, &request, CLUSTER_ASK_MS))->error) < 0)
            break;
        struct bytes bytes = kv_reply_bytes(reply);
        json_object_set_new_nocheck(xattrs, name, json_stringn_nocheck(bytes.len ? bytes.data : "", bytes.len));
    }
    return rc;
}

int cluster_read_root(struct cluster *cluster, const char *address, json_t **ret_root)
{
    const struct kv_reply *reply =
        cluster_call(cluster, address, &(struct kv_request){.op = KV_OP_STAT}, CLUSTER_ASK_MS);
    if (reply->error)
        return reply->error;
    json_t *root = json_pack("{sIsIsIs{}}", "mode", (json_int_t)(reply->attr.mode & ALLPERMS), "uid",
                             (json_int_t)reply->attr.uid, "gid", (json_int_t)reply->attr.gid, "xattrs");
    int rc = read_xattrs(cluster, address, json_object_get(root, "xattrs"));
    if (rc < 0)
        json_decref(root);
    else
        *ret_root = root;
    return rc;
}

static uint32_t number_of(const json_t *root, const char *name)
{
    return (uint32_t)json_integer_value(json_object_get(root, name));
}

static int write_root(struct cluster *cluster, const char *address, json_t *wanted, json_t *present)
{
    const struct kv_request setattr = {.op = KV_OP_SETATTR,
                                       .options = KV_OWNER_OPTIONS,
                                       .mode = number_of(wanted, "mode"),
                                       .uid = number_of(wanted, "uid"),
                                       .gid = number_of(wanted, "gid")};
    json_t *xattrs = json_object_get(wanted, "xattrs"), *value;
    const char *name;
    int rc = 0;
    json_object_foreach(json_object_get(present, "xattrs"), name, value)
    {
        const struct kv_request request = {.op = KV_OP_REMOVEXATTR, .name = bytes_of(name)};
        if (rc == 0 && !json_object_get(xattrs, name))
            rc = cluster_call(cluster, address, &request, DEFAULT_TIMEOUT_MS)->error;
    }
    json_object_foreach(xattrs, name, value)
    {
        const struct kv_request request = {.op = KV_OP_SETXATTR,
                                           .name = bytes_of(name),
                                           .value = bytes_make(json_string_value(value), json_string_length(value))};
        if (rc == 0)
            rc = cluster_call(cluster, address, &request, DEFAULT_TIMEOUT_MS)->error;
    }
    return rc < 0 ? rc : cluster_call(cluster, address, &setattr, DEFAULT_TIMEOUT_MS)->error;
}

static int read_root_of(struct cluster *cluster, uint32_t shard, struct node_view *ret_view, json_t **ret_root)
{
    int64_t deadline_ms = cluster_deadline(cluster);
    int rc;
    while ((rc = cluster_primary(cluster, shard, deadline_ms, ret_view)) == 0 &&
           (rc = cluster_read_root(cluster, ret_view->address, ret_root)) < 0 &&
           cluster_pause(cluster, CLUSTER_PAUSE_MS, deadline_ms))
        continue;
    return rc;
}

int cluster_copy_root(struct cluster *cluster, uint32_t only)
{
    const struct slot_map *map = cluster->map;
    struct node_view view;
    json_t *wanted = NULL;
    int rc = read_root_of(cluster, map->owners[0], &view, &wanted);
    for (uint32_t i = 0; rc == 0 && i < map->shard_count; i++) {
        uint32_t shard = map->shards[i].number;
        json_t *present = NULL;
        if (shard == map->owners[0] || (only && shard != only))
            continue;
        rc = read_root_of(cluster, shard, &view, &present);
        if (rc == 0 && !json_equal(wanted, present) && (rc = write_root(cluster, view.address, wanted, present)) == 0)
            cluster_say(cluster, "the root of shard %u has got the attributes of shard %u", shard, map->owners[0]);
        json_decref(present);
    }
    json_decref(wanted);
    return rc;
}

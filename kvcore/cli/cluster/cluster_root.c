/* Keeps the attributes of the root directory consistent. Every shard has its own root inode; the copy on the owner of
 * slot 0 is authoritative.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"

/* Stores xattr names and values as unchecked JSON strings, which may hold any bytes and are never printed. */
static int read_xattrs(struct cluster_admin *admin, const char *address, json_t *xattrs)
{
    const struct kv_reply *reply =
        cluster_call(admin, address, &(struct kv_request){.op = KV_OP_LISTXATTR}, CLUSTER_QUERY_MS);
    const char *name;
    json_t *value;
    for (size_t i = 0; !reply->error && i < reply->count; i++)
        json_object_setn_new_nocheck(xattrs, reply->entries[i].name.data, reply->entries[i].name.len, json_null());
    int rc = reply->error;
    json_object_foreach(xattrs, name, value)
    {
        const struct kv_request request = {.op = KV_OP_GETXATTR, .name = bytes_of(name)};
        if ((rc = (reply = cluster_call(admin, address, &request, CLUSTER_QUERY_MS))->error) < 0)
            break;
        struct bytes bytes = kv_reply_bytes(reply);
        json_object_set_new_nocheck(xattrs, name, json_stringn_nocheck(bytes.len ? bytes.data : "", bytes.len));
    }
    return rc;
}

int cluster_read_root(struct cluster_admin *admin, const char *address, json_t **ret_root)
{
    const struct kv_reply *reply =
        cluster_call(admin, address, &(struct kv_request){.op = KV_OP_STAT}, CLUSTER_QUERY_MS);
    if (reply->error)
        return reply->error;
    json_t *root = json_pack("{sIsIsIs{}}", "mode", (json_int_t)(reply->attr.mode & ALLPERMS), "uid",
                             (json_int_t)reply->attr.uid, "gid", (json_int_t)reply->attr.gid, "xattrs");
    int rc = read_xattrs(admin, address, json_object_get(root, "xattrs"));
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

static int write_root(struct cluster_admin *admin, const char *address, json_t *wanted, json_t *present)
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
            rc = cluster_call(admin, address, &request, DEFAULT_TIMEOUT_MS)->error;
    }
    json_object_foreach(xattrs, name, value)
    {
        const struct kv_request request = {.op = KV_OP_SETXATTR,
                                           .name = bytes_of(name),
                                           .value = bytes_make(json_string_value(value), json_string_length(value))};
        if (rc == 0)
            rc = cluster_call(admin, address, &request, DEFAULT_TIMEOUT_MS)->error;
    }
    return rc < 0 ? rc : cluster_call(admin, address, &setattr, DEFAULT_TIMEOUT_MS)->error;
}

static int read_root_of(struct cluster_admin *admin, uint32_t shard, struct node_view *ret_view, json_t **ret_root)
{
    int64_t deadline_ms = cluster_deadline(admin);
    int rc;
    while ((rc = cluster_primary(admin, shard, deadline_ms, ret_view)) == 0 &&
           (rc = cluster_read_root(admin, ret_view->address, ret_root)) < 0 &&
           cluster_pause(admin, CLUSTER_POLL_MS, deadline_ms))
        continue;
    return rc;
}

int cluster_copy_root(struct cluster_admin *admin, uint32_t only)
{
    const struct slot_map *map = admin->map;
    struct node_view view;
    json_t *wanted = NULL;
    int rc = read_root_of(admin, map->owners[0], &view, &wanted);
    for (uint32_t i = 0; rc == 0 && i < map->shard_count; i++) {
        uint32_t shard = map->shards[i].number;
        json_t *present = NULL;
        if (shard == map->owners[0] || (only && shard != only))
            continue;
        rc = read_root_of(admin, shard, &view, &present);
        if (rc == 0 && !json_equal(wanted, present) && (rc = write_root(admin, view.address, wanted, present)) == 0)
            cluster_report(admin, "the root of shard %u now has the attributes of shard %u", shard, map->owners[0]);
        json_decref(present);
    }
    json_decref(wanted);
    return rc;
}

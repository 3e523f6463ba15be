#include "kvcore/rpc/notifications.h"

#include "kvcore/rpc/message.h"
#include "kvcore/rpc/writer.h"

int recall_add(struct buf *invalidations, const struct kv_invalidation *invalidation)
{
    struct writer writer;
    int rc = writer_begin(&writer, invalidations, 4 * WRITER_HEADER_BYTES + invalidation->name.len);
    if (rc < 0)
        return rc;
    bool has_flag = invalidation->kind == KV_INVAL_PERMS || invalidation->kind == KV_INVAL_NAMES;
    writer_array(&writer, invalidation->kind == KV_INVAL_ATTR ? 1 : has_flag ? 3 : 2);
    writer_uint64(&writer, invalidation->id);
    if (invalidation->kind == KV_INVAL_DATA)
        writer_true(&writer);
    else if (kv_invalidation_has_name(invalidation))
        writer_name(&writer, invalidation->name);
    else if (kv_invalidation_is_for_pages(invalidation))
        writer_uint32(&writer, invalidation->kind - KV_INVAL_PAGES_WANTED);
    else if (invalidation->kind != KV_INVAL_ATTR)
        writer_nil(&writer);
    if (has_flag)
        writer_true(&writer);
    writer_end(&writer, invalidations);
    return 0;
}

int recall_encode(struct buf *out, uint64_t ticket, const struct buf *invalidations, size_t count)
{
    struct writer writer;
    int rc = writer_begin(&writer, out, 6 * WRITER_HEADER_BYTES + invalidations->len);
    if (rc < 0)
        return rc;
    writer_array(&writer, 3);
    writer_uint32(&writer, MESSAGE_NOTIFICATION);
    writer_text(&writer, bytes_of("recall"));
    writer_array(&writer, count + 1);
    writer_uint64(&writer, ticket);
    writer_bytes(&writer, buf_bytes(invalidations));
    writer_end(&writer, out);
    return 0;
}

int inuse_query_encode(struct buf *out, uint64_t number, const struct buf *ids)
{
    struct writer writer;
    size_t count = ids->len / sizeof(uint64_t);
    int rc = writer_begin(&writer, out, (6 + count) * WRITER_HEADER_BYTES);
    if (rc < 0)
        return rc;
    writer_array(&writer, 3);
    writer_uint32(&writer, MESSAGE_NOTIFICATION);
    writer_text(&writer, bytes_of("gone"));
    writer_array(&writer, count + 1);
    writer_uint64(&writer, number);
    for (size_t i = 0; i < count; i++) {
        uint64_t id;
        memcpy(&id, ids->data + i * sizeof id, sizeof id);
        writer_uint64(&writer, id);
    }
    writer_end(&writer, out);
    return 0;
}

int open_inodes_query_encode(struct buf *out)
{
    struct writer writer;
    int rc = writer_begin(&writer, out, 6 * WRITER_HEADER_BYTES);
    if (rc < 0)
        return rc;
    writer_array(&writer, 3);
    writer_uint32(&writer, MESSAGE_NOTIFICATION);
    writer_text(&writer, bytes_of("inuse?"));
    writer_array(&writer, 0);
    writer_end(&writer, out);
    return 0;
}

int logged_index_encode(struct buf *out, uint64_t index)
{
    struct writer writer;
    int rc = writer_begin(&writer, out, 6 * WRITER_HEADER_BYTES);
    if (rc < 0)
        return rc;
    writer_array(&writer, 3);
    writer_uint32(&writer, MESSAGE_NOTIFICATION);
    writer_text(&writer, bytes_of("logged"));
    writer_array(&writer, 1);
    writer_uint64(&writer, index);
    writer_end(&writer, out);
    return 0;
}

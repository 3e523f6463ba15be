#include "fsd/cache/kept_reads.h"

static void drop(struct kept_read *read)
{
    buf_close(&read->data);
    *read = (struct kept_read){0};
}

static bool is_whole_value(const struct kept_read *read, uint64_t id)
{
    return read->id == id && !read->offset && read->data.len < read->size;
}

static const struct kept_read *entry_by_age(const struct kept_reads *kept, size_t age)
{
    return &kept->entries[(kept->added - 1 - age) % KEPT_READS_MAX];
}

void kept_reads_close(struct kept_reads *kept)
{
    for (size_t i = 0; i < KEPT_READS_MAX; i++)
        drop(&kept->entries[i]);
}

int kept_reads_gather(struct buf *all, const struct kv_reply *reply)
{
    int rc = 0;
    all->len = 0;
    for (size_t i = 0; i < reply->count && rc == 0; i++)
        rc = buf_append(all, reply->pieces[i].data, reply->pieces[i].len);
    return rc;
}

void kept_reads_add(struct kept_reads *kept, struct kept_read read, const struct kv_reply *reply)
{
    struct kept_read *entry = &kept->entries[kept->added++ % KEPT_READS_MAX];
    drop(entry);
    struct kept_read *older = &kept->entries[(kept->added - 1 - KEPT_LARGE_READS) % KEPT_READS_MAX];
    if (older->data.len > KEPT_LARGE_BYTES)
        drop(older);
    read.data = (struct buf){0};
    int rc = kept_reads_gather(&read.data, reply);
    *entry = read;
    if (rc < 0)
        kept_reads_drop(kept, read.id);
}

void kept_reads_drop(struct kept_reads *kept, uint64_t id)
{
    for (size_t i = 0; kept->added && i < KEPT_READS_MAX; i++)
        if (kept->entries[i].id == id)
            drop(&kept->entries[i]);
}

void kept_reads_expire(struct kept_reads *kept)
{
    for (size_t i = 0; kept->added && i < KEPT_READS_MAX; i++)
        kept->entries[i].until_ms = 0;
}

void kept_reads_on_attr(struct kept_reads *kept, const struct kv_attr *attr)
{
    for (struct kept_read *read = kept->entries; kept->added && read < kept->entries + KEPT_READS_MAX; read++)
        if (is_whole_value(read, attr->id) && read->data.len == attr->size && read->version != attr->version)
            drop(read);
}

const struct kept_read *kept_reads_find(const struct kept_reads *kept, uint64_t id, uint64_t offset)
{
    for (size_t age = 0; age < KEPT_READS_MAX; age++) {
        const struct kept_read *read = entry_by_age(kept, age);
        if (read->id == id && read->offset == offset && read->until_ms)
            return read;
    }
    return NULL;
}

const struct buf *kept_reads_find_value(const struct kept_reads *kept, uint64_t id, uint64_t bytes)
{
    const struct buf *found = NULL;
    for (size_t age = 0; age < KEPT_READS_MAX; age++) {
        const struct kept_read *read = entry_by_age(kept, age);
        if (is_whole_value(read, id) && read->data.len <= bytes && read->data.len > (found ? found->len : 0))
            found = &read->data;
    }
    return found;
}

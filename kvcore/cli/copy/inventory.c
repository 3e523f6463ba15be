#include "kvcore/cli/copy/inventory.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/listing.h"

#include <sys/param.h>
#include <sys/stat.h>

enum { BATCH_INODES = 128, PASSES_MAX = 4 };

struct listed_dir {
    uint64_t id;
    int64_t ctime_ns; /* from before its latest listing */
    bool needs_listing;
};

static size_t count_dirs(const struct inventory *inventory) { return inventory->dirs.len / sizeof(struct listed_dir); }

static struct listed_dir *get_dir(const struct inventory *inventory, size_t index)
{
    return (struct listed_dir *)(void *)inventory->dirs.data + index;
}

/* Reports and returns the reply's error, unless the inode was removed or is hidden from this user. */
static int check_reply(const struct inventory *inventory, const struct kv_reply *reply)
{
    int rc = reply->error;
    if (rc == 0 || rc == -ENOENT || rc == -ESTALE || rc == -EACCES)
        return 0;
    cli_check(inventory->cli, NULL, reply);
    return rc;
}

static void submit_stat(struct inventory *inventory, size_t index, uint64_t id)
{
    batch_submit(&inventory->batch, index, &(struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id)});
}

/* --- before the copy --- */

static void add_inode(struct inventory *inventory, const struct kv_attr *attr)
{
    const struct listed_dir dir = {attr->id, attr->ctime_ns, true};
    if (id_set_has(&inventory->listed, attr->id))
        return;
    CHECK(id_set_add(&inventory->listed, &inventory->mem, attr->id) == 0);
    CHECK(buf_append(&inventory->ids, &attr->id, sizeof attr->id) == 0);
    if (S_ISDIR(attr->mode))
        CHECK(buf_append(&inventory->dirs, &dir, sizeof dir) == 0);
}

/* Lists the directories that need it, including those that this pass discovers. */
static int list_dirs(struct inventory *inventory)
{
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < count_dirs(inventory); i++) {
        if (!get_dir(inventory, i)->needs_listing)
            continue;
        struct listing listing;
        const struct kv_entry *entry;
        listing_begin(&listing, inventory->cli, kv_ref_id(get_dir(inventory, i)->id), true);
        while (listing_next(&listing, &entry) > 0)
            add_inode(inventory, &entry->attr);
        rc = check_reply(inventory, &listing.page.reply);
        listing_end(&listing);
    }
    return rc;
}

/* Returns 1 if a directory has changed since its listing, 0 if none has, or a negative error. */
static int mark_changed_dirs(struct inventory *inventory)
{
    bool has_changed = false;
    for (size_t first = 0; first < count_dirs(inventory); first += BATCH_INODES) {
        struct listed_dir *dirs = get_dir(inventory, first);
        size_t count = MIN(count_dirs(inventory) - first, BATCH_INODES);
        for (size_t i = 0; i < count; i++)
            submit_stat(inventory, i, dirs[i].id);
        batch_wait(&inventory->batch);
        for (size_t i = 0; i < count; i++) {
            const struct kv_reply *reply = batch_reply(&inventory->batch, i);
            if (check_reply(inventory, reply) < 0)
                return reply->error;
            dirs[i].needs_listing = !reply->error && reply->attr.ctime_ns != dirs[i].ctime_ns;
            if (dirs[i].needs_listing)
                dirs[i].ctime_ns = reply->attr.ctime_ns;
            has_changed |= dirs[i].needs_listing;
        }
    }
    return has_changed;
}

int inventory_init(struct inventory *inventory, struct cli *cli, const struct kv_attr *top)
{
    *inventory = (struct inventory){.cli = cli};
    CHECK(batch_init(&inventory->batch, cli, BATCH_INODES) == 0);
    add_inode(inventory, top);
    int rc = list_dirs(inventory);
    for (int pass = 1; rc == 0 && pass < PASSES_MAX && (rc = mark_changed_dirs(inventory)) > 0; pass++)
        rc = list_dirs(inventory);
    return rc;
}

void inventory_close(struct inventory *inventory)
{
    batch_close(&inventory->batch);
    buf_close(&inventory->ids);
    buf_close(&inventory->dirs);
    id_set_close(&inventory->listed, &inventory->mem);
    id_set_close(&inventory->copied, &inventory->mem);
    id_set_close(&inventory->copied_single, &inventory->mem);
}

/* --- during and after the copy --- */

void inventory_mark_copied(struct inventory *inventory, const struct kv_attr *attr)
{
    CHECK(id_set_add(&inventory->copied, &inventory->mem, attr->id) == 0);
    if (!S_ISDIR(attr->mode) && attr->nlink > 1)
        return;
    inventory->repeated += id_set_has(&inventory->copied_single, attr->id);
    CHECK(id_set_add(&inventory->copied_single, &inventory->mem, attr->id) == 0);
}

int64_t inventory_check(struct inventory *inventory)
{
    const uint64_t *ids = (const void *)inventory->ids.data;
    size_t total = inventory->ids.len / sizeof *ids;
    uint64_t missed = 0;
    for (size_t at = 0; at < total;) {
        size_t count = 0;
        for (; at < total && count < BATCH_INODES; at++)
            if (!id_set_has(&inventory->copied, ids[at]))
                submit_stat(inventory, count++, ids[at]);
        batch_wait(&inventory->batch);
        for (size_t i = 0; i < count; i++) {
            const struct kv_reply *reply = batch_reply(&inventory->batch, i);
            if (check_reply(inventory, reply) < 0)
                return reply->error;
            missed += !reply->error && reply->attr.nlink > 0;
        }
    }
    return (int64_t)(missed + inventory->repeated);
}

/* Each simulated file has its visible contents, its durable contents, and a list of changes since the last sync. A sync
 * applies all changes to the durable contents; a power loss applies a random subset. The directory works the same way.
 */
#include "tests/support/disk_sim.h"

#include "kvcore/base/check.h"

#include <errno.h>
#include <string.h>

enum { SECTOR = 512, NAME_MAX_BYTES = 64, NAMES_MAX = 256 };

struct content {
    char *bytes;
    size_t len, capacity;
};

/* A write or, if is_size is set, a resize to `offset`. */
struct change {
    struct change *next;
    uint64_t offset;
    size_t len;
    uint64_t size_after;
    bool is_size;
    char bytes[];
};

struct sim_inode {
    struct sim_inode *next;
    struct content visible, durable;
    struct change *changes, **last;
    uint64_t allocated;
    int64_t birth_time;
    unsigned handles;
};

struct name {
    char text[NAME_MAX_BYTES];
    struct sim_inode *inode;
};

struct names {
    struct name list[NAMES_MAX];
    size_t count;
};

/* A directory change: removes `from` and links `to` to the inode. Either name may be empty. */
struct rename {
    char from[NAME_MAX_BYTES], to[NAME_MAX_BYTES];
    struct sim_inode *inode;
};

struct sim_disk {
    struct disk disk; /* must be first */
    struct rng rng;
    struct sim_inode *inodes;
    struct names visible, durable;
    struct rename *renames;
    size_t rename_count;
    uint64_t counts[16];
    unsigned fail_calls;
    uint64_t fail_in, off_in, budget;
    int fail_code;
    bool fail_forever, off;
    uint64_t boot_id;
};

struct sim_file {
    struct disk_file file; /* must be first */
    struct sim_inode *inode;
};

static void *check_alloc(void *block)
{
    CHECK(block);
    return block;
}

/* Contents */

static void content_resize(struct content *content, size_t len)
{
    if (len > content->capacity) {
        content->capacity = len + len / 2;
        content->bytes = check_alloc(realloc(content->bytes, content->capacity));
    }
    if (len > content->len)
        memset(content->bytes + content->len, 0, len - content->len);
    content->len = len;
}

static void content_put(struct content *content, uint64_t offset, const char *bytes, size_t len)
{
    if (len == 0)
        return;
    if (offset + len > content->len)
        content_resize(content, offset + len);
    memcpy(content->bytes + offset, bytes, len);
}

static void content_copy(struct content *to, const struct content *from)
{
    content_resize(to, 0);
    content_put(to, 0, from->bytes, from->len);
}

/* Inodes */

static struct sim_inode *inode_new(struct sim_disk *disk)
{
    static int64_t inodes;
    struct sim_inode *inode = check_alloc(calloc(1, sizeof *inode));
    inode->birth_time = ++inodes;
    inode->last = &inode->changes;
    inode->next = disk->inodes;
    disk->inodes = inode;
    return inode;
}

static void discard_changes(struct sim_inode *inode)
{
    while (inode->changes) {
        struct change *next = inode->changes->next;
        free(inode->changes);
        inode->changes = next;
    }
    inode->last = &inode->changes;
}

static void record_change(struct sim_inode *inode, uint64_t offset, const void *bytes, size_t len)
{
    struct change *change = check_alloc(malloc(sizeof *change + len));
    *change = (struct change){.offset = offset, .len = len, .size_after = inode->visible.len, .is_size = !bytes};
    if (len)
        memcpy(change->bytes, bytes, len);
    *inode->last = change;
    inode->last = &change->next;
}

static void apply_change(struct content *durable, const struct change *change)
{
    if (change->is_size)
        content_resize(durable, change->offset);
    else
        content_put(durable, change->offset, change->bytes, change->len);
}

/* Applies only the pending changes, so data dropped by a failed sync stays lost. */
static void persist_all(struct sim_inode *inode)
{
    for (const struct change *change = inode->changes; change; change = change->next)
        apply_change(&inode->durable, change);
    discard_changes(inode);
}

/* Applies a write sector by sector. Each sector survives with probability keep/8, and 1 in 16 is torn. */
static void apply_torn_write(struct sim_disk *disk, struct content *durable, const struct change *change, uint64_t keep)
{
    for (size_t at = 0; at < change->len;) {
        uint64_t offset = change->offset + at;
        size_t len = SECTOR - offset % SECTOR;
        if (len > change->len - at)
            len = change->len - at;
        size_t kept = rng_below(&disk->rng, 8) < keep ? len : 0;
        if (rng_below(&disk->rng, 16) == 0)
            kept = rng_below(&disk->rng, len + 1);
        content_put(durable, offset, change->bytes + at, kept);
        at += len;
    }
}

/* Persists either a prefix of the pending changes or an arbitrary subset. */
static void persist_random_subset(struct sim_disk *disk, struct sim_inode *inode)
{
    size_t count = 0, i = 0;
    for (const struct change *change = inode->changes; change; change = change->next)
        count++;
    if (count == 0)
        return;
    bool prefix = rng_below(&disk->rng, 2);
    size_t kept = rng_below(&disk->rng, count + 1), sized = prefix ? kept : rng_below(&disk->rng, count + 1);
    uint64_t size = inode->durable.len, keep = rng_below(&disk->rng, 9);
    for (const struct change *change = inode->changes; change; change = change->next, i++) {
        if (i < sized)
            size = change->size_after;
        if (prefix && i > kept)
            continue;
        if (prefix && i < kept)
            apply_change(&inode->durable, change);
        else if (!change->is_size)
            apply_torn_write(disk, &inode->durable, change, keep);
        else if (rng_below(&disk->rng, 2))
            content_resize(&inode->durable, change->offset);
    }
    if (!prefix || rng_below(&disk->rng, 2)) /* otherwise the file ends with the last surviving bytes */
        content_resize(&inode->durable, size);
    discard_changes(inode);
}

/* Names */

static struct name *names_find(struct names *names, const char *text)
{
    for (size_t i = 0; i < names->count; i++)
        if (strcmp(names->list[i].text, text) == 0)
            return &names->list[i];
    return NULL;
}

static void names_apply(struct names *names, const struct rename *rename)
{
    struct name *from = rename->from[0] ? names_find(names, rename->from) : NULL;
    if (from)
        *from = names->list[--names->count];
    if (!rename->to[0])
        return;
    struct name *to = names_find(names, rename->to);
    if (!to) {
        CHECK(names->count < NAMES_MAX);
        to = &names->list[names->count++];
        strcpy(to->text, rename->to);
    }
    to->inode = rename->inode;
}

static void change_name(struct sim_disk *disk, const char *from, const char *to, struct sim_inode *inode)
{
    struct rename rename = {.inode = inode};
    CHECK(strlen(from) < NAME_MAX_BYTES && strlen(to) < NAME_MAX_BYTES);
    strcpy(rename.from, from);
    strcpy(rename.to, to);
    names_apply(&disk->visible, &rename);
    disk->renames = check_alloc(realloc(disk->renames, (disk->rename_count + 1) * sizeof rename));
    disk->renames[disk->rename_count++] = rename;
}

static bool is_visible(const struct sim_disk *disk, const struct sim_inode *inode)
{
    bool visible = inode->handles > 0;
    for (size_t i = 0; !visible && i < disk->visible.count; i++)
        visible = disk->visible.list[i].inode == inode;
    return visible;
}

/* Frees the inodes that no name or handle references. */
static void free_unreferenced(struct sim_disk *disk)
{
    for (struct sim_inode **at = &disk->inodes; *at;) {
        struct sim_inode *inode = *at;
        bool used = is_visible(disk, inode);
        for (size_t i = 0; i < disk->durable.count; i++)
            used = used || disk->durable.list[i].inode == inode;
        for (size_t i = 0; i < disk->rename_count; i++)
            used = used || disk->renames[i].inode == inode;
        if (used) {
            at = &inode->next;
            continue;
        }
        *at = inode->next;
        discard_changes(inode);
        free(inode->visible.bytes);
        free(inode->durable.bytes);
        free(inode);
    }
}

/* Counts a call and injects any scheduled fault. Returns 0 or the call's error. Sets *ret_interrupted if the power
 * fails during this call, which may then take partial effect. */
static int begin_call(struct disk *base, enum disk_sim_call call, bool *ret_interrupted)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    *ret_interrupted = false;
    disk->counts[__builtin_ctz(call)]++;
    if (disk->off)
        return -EIO;
    if (disk->off_in && --disk->off_in == 0) {
        disk->off = true;
        *ret_interrupted = true;
        return -EIO;
    }
    if (!(disk->fail_calls & call) || disk->fail_in == 0)
        return 0;
    if (disk->fail_in > 1) {
        disk->fail_in--;
        return 0;
    }
    disk->fail_in = disk->fail_forever ? 1 : 0;
    return disk->fail_code;
}

static struct sim_inode *inode_of(struct disk_file *file) { return ((struct sim_file *)file)->inode; }
static struct sim_disk *disk_of(struct disk_file *file) { return (struct sim_disk *)file->disk; }

static int sim_open(struct disk *base, const char *name, unsigned flags, struct disk_file **ret_file)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    bool interrupted;
    int rc = begin_call(base, DISK_SIM_OPEN, &interrupted);
    if (rc < 0 && !interrupted)
        return rc;
    struct name *found = names_find(&disk->visible, name);
    if (found && flags & DISK_EXCLUSIVE)
        return -EEXIST;
    if (!found && !(flags & DISK_CREATE))
        return -ENOENT;
    struct sim_inode *inode = found ? found->inode : inode_new(disk);
    if (!found)
        change_name(disk, "", name, inode);
    if (flags & DISK_TRUNCATE && inode->visible.len) {
        content_resize(&inode->visible, 0);
        record_change(inode, 0, NULL, 0);
    }
    if (rc < 0)
        return rc;
    struct sim_file *file = check_alloc(malloc(sizeof *file));
    *file = (struct sim_file){{base}, inode};
    inode->handles++;
    *ret_file = &file->file;
    return 0;
}

static int sim_birth_time(struct disk_file *file, int64_t *ret_time_ns)
{
    *ret_time_ns = inode_of(file)->birth_time;
    return 0;
}

static void sim_close(struct disk_file *file)
{
    inode_of(file)->handles--;
    free_unreferenced(disk_of(file));
    free(file);
}

static int64_t sim_read(struct disk_file *file, uint64_t offset, void *bytes, size_t length)
{
    bool interrupted;
    int rc = begin_call(file->disk, DISK_SIM_READ, &interrupted);
    const struct content *visible = &inode_of(file)->visible;
    if (rc < 0)
        return rc;
    if (offset >= visible->len)
        return 0;
    if (length > visible->len - offset)
        length = visible->len - offset;
    memcpy(bytes, visible->bytes + offset, length);
    return (int64_t)length;
}

static uint64_t sim_free_bytes(struct disk *base)
{
    const struct sim_disk *disk = (struct sim_disk *)base;
    uint64_t used = 0;
    if (disk->budget == 0)
        return UINT64_MAX;
    for (const struct sim_inode *at = disk->inodes; at; at = at->next)
        if (is_visible(disk, at)) /* the space of a removed file is freed immediately */
            used += at->visible.len > at->allocated ? at->visible.len : at->allocated;
    return disk->budget > used ? disk->budget - used : 0;
}

/* Returns how many of `length` bytes fit at `offset` before the disk is full. */
static size_t writable_bytes(struct sim_disk *disk, const struct sim_inode *inode, uint64_t offset, size_t length)
{
    if (disk->budget == 0)
        return length;
    uint64_t own = inode->visible.len > inode->allocated ? inode->visible.len : inode->allocated;
    uint64_t end = own + sim_free_bytes(&disk->disk);
    if (offset >= end)
        return 0;
    return length < end - offset ? length : end - offset;
}

static void write_part(struct sim_inode *inode, uint64_t offset, const void *bytes, size_t length)
{
    if (length == 0)
        return;
    content_put(&inode->visible, offset, bytes, length);
    record_change(inode, offset, bytes, length);
}

static int sim_write(struct disk_file *file, uint64_t offset, const void *bytes, size_t length)
{
    struct sim_disk *disk = disk_of(file);
    bool interrupted, was_off = disk->off;
    int rc = begin_call(file->disk, DISK_SIM_WRITE, &interrupted);
    if (was_off)
        return rc;
    if (rc < 0) {
        write_part(inode_of(file), offset, bytes, rng_below(&disk->rng, length + 1));
        return rc;
    }
    size_t writable = writable_bytes(disk, inode_of(file), offset, length);
    write_part(inode_of(file), offset, bytes, writable);
    return writable < length ? -ENOSPC : 0;
}

static int sim_allocate(struct disk_file *file, uint64_t offset, uint64_t length)
{
    bool interrupted;
    int rc = begin_call(file->disk, DISK_SIM_ALLOCATE, &interrupted);
    if (rc < 0)
        return rc;
    struct sim_inode *inode = inode_of(file);
    if (writable_bytes(disk_of(file), inode, offset, length) < length)
        return -ENOSPC;
    if (inode->allocated < offset + length)
        inode->allocated = offset + length;
    return 0;
}

static int sim_truncate(struct disk_file *file, uint64_t size)
{
    bool interrupted;
    int rc = begin_call(file->disk, DISK_SIM_TRUNCATE, &interrupted);
    if (rc < 0 && !interrupted)
        return rc;
    struct sim_inode *inode = inode_of(file);
    content_resize(&inode->visible, size);
    inode->allocated = size;
    record_change(inode, size, NULL, 0);
    return rc;
}

static int sim_size(struct disk_file *file, uint64_t *ret_size)
{
    bool interrupted;
    int rc = begin_call(file->disk, DISK_SIM_SIZE, &interrupted);
    if (rc == 0)
        *ret_size = inode_of(file)->visible.len;
    return rc;
}

static int sim_sync(struct disk_file *file)
{
    bool interrupted;
    int rc = begin_call(file->disk, DISK_SIM_SYNC, &interrupted);
    if (rc == 0)
        persist_all(inode_of(file));
    else if (!interrupted && !disk_of(file)->off)
        persist_random_subset(disk_of(file), inode_of(file));
    return rc;
}

static int sim_rename(struct disk *base, const char *from, const char *to)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    bool interrupted;
    int rc = begin_call(base, DISK_SIM_RENAME, &interrupted);
    if (rc < 0 && !interrupted)
        return rc;
    struct name *found = names_find(&disk->visible, from);
    if (!found)
        return -ENOENT;
    change_name(disk, from, to, found->inode);
    free_unreferenced(disk);
    return rc;
}

static int sim_remove(struct disk *base, const char *name)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    bool interrupted;
    int rc = begin_call(base, DISK_SIM_REMOVE, &interrupted);
    if (rc < 0 && !interrupted)
        return rc;
    if (!names_find(&disk->visible, name))
        return -ENOENT;
    change_name(disk, name, "", NULL);
    free_unreferenced(disk);
    return rc;
}

static int sim_list(struct disk *base, disk_on_name *on_name, void *user)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    bool interrupted;
    int rc = begin_call(base, DISK_SIM_LIST, &interrupted);
    for (size_t i = 0; rc == 0 && i < disk->visible.count; i++)
        on_name(disk->visible.list[i].text, user);
    return rc;
}

static int sim_sync_names(struct disk *base)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    bool interrupted;
    int rc = begin_call(base, DISK_SIM_SYNC_NAMES, &interrupted);
    if (rc < 0)
        return rc;
    disk->durable = disk->visible;
    disk->rename_count = 0;
    free_unreferenced(disk);
    return 0;
}

static uint64_t sim_boot_id(struct disk *base) { return ((struct sim_disk *)base)->boot_id; }

static void sim_free(struct disk *base)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    for (const struct sim_inode *inode = disk->inodes; inode; inode = inode->next)
        CHECK(inode->handles == 0);
    disk->visible.count = disk->durable.count = disk->rename_count = 0;
    free_unreferenced(disk);
    free(disk->renames);
    free(disk);
}

static const struct disk_ops sim_ops = {
    .open = sim_open,
    .close = sim_close,
    .read = sim_read,
    .write = sim_write,
    .allocate = sim_allocate,
    .truncate = sim_truncate,
    .size = sim_size,
    .birth_time = sim_birth_time,
    .sync = sim_sync,
    .rename = sim_rename,
    .remove = sim_remove,
    .list = sim_list,
    .sync_names = sim_sync_names,
    .free_bytes = sim_free_bytes,
    .boot_id = sim_boot_id,
    .free = sim_free,
};

struct disk *disk_sim_new(uint64_t seed)
{
    struct sim_disk *disk = check_alloc(calloc(1, sizeof *disk));
    disk->disk.ops = &sim_ops;
    disk->boot_id = 1;
    disk->rng.state = seed * 2685821657736338717ull | 1; /* decorrelates consecutive seeds */
    for (int i = 0; i < 8; i++)
        rng_next(&disk->rng);
    return &disk->disk;
}

struct disk *disk_sim_clone(const struct disk *base)
{
    const struct sim_disk *from = (const struct sim_disk *)base;
    struct sim_disk *disk = (struct sim_disk *)disk_sim_new(1);
    disk->rng = from->rng;
    for (size_t i = 0; i < from->visible.count; i++) {
        struct sim_inode *inode = inode_new(disk);
        content_copy(&inode->visible, &from->visible.list[i].inode->visible);
        content_copy(&inode->durable, &inode->visible);
        change_name(disk, "", from->visible.list[i].text, inode);
    }
    disk->durable = disk->visible;
    disk->rename_count = 0;
    return &disk->disk;
}

uint64_t disk_sim_calls(const struct disk *disk, unsigned calls)
{
    uint64_t sum = 0;
    for (unsigned i = 0; i < 16; i++)
        if (calls & 1u << i)
            sum += ((const struct sim_disk *)disk)->counts[i];
    return sum;
}

void disk_sim_fail(struct disk *base, unsigned calls, uint64_t nth, int code, bool forever)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    disk->fail_calls = calls;
    disk->fail_in = nth;
    disk->fail_code = code;
    disk->fail_forever = forever;
}

void disk_sim_set_budget(struct disk *base, uint64_t bytes) { ((struct sim_disk *)base)->budget = bytes; }

void disk_sim_power_off(struct disk *base, uint64_t nth)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    disk->off = disk->off || nth == 0;
    disk->off_in = nth;
}

bool disk_sim_is_off(const struct disk *base) { return ((const struct sim_disk *)base)->off; }

/* Turns the disk on and cancels all scheduled faults. */
static void clear_faults(struct sim_disk *disk)
{
    for (const struct sim_inode *inode = disk->inodes; inode; inode = inode->next)
        CHECK(inode->handles == 0);
    disk->off = false;
    disk->off_in = disk->fail_in = 0;
    free_unreferenced(disk);
}

void disk_sim_power_on(struct disk *base)
{
    struct sim_disk *disk = (struct sim_disk *)base;
    for (struct sim_inode *inode = disk->inodes; inode; inode = inode->next) {
        persist_random_subset(disk, inode);
        content_copy(&inode->visible, &inode->durable);
        inode->allocated = 0;
    }
    bool prefix = rng_below(&disk->rng, 2);
    size_t kept = rng_below(&disk->rng, disk->rename_count + 1);
    for (size_t i = 0; i < disk->rename_count; i++)
        if (prefix ? i < kept : rng_below(&disk->rng, 2))
            names_apply(&disk->durable, &disk->renames[i]);
    disk->visible = disk->durable;
    disk->rename_count = 0;
    disk->boot_id++;
    clear_faults(disk);
}

void disk_sim_restart(struct disk *base) { clear_faults((struct sim_disk *)base); }

char *disk_sim_bytes(struct disk *base, const char *name, size_t *ret_len)
{
    struct name *found = names_find(&((struct sim_disk *)base)->visible, name);
    if (!found)
        return NULL;
    *ret_len = found->inode->visible.len;
    return found->inode->visible.bytes;
}

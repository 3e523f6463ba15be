#include "kvcore/cli/cmd/cut_report.h"

#include "kvcore/base/error.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/id.h"
#include "kvcore/base/limits.h"
#include "kvcore/persist/aof/segment_reader.h"

#include <xxhash.h>

enum { DEPTH_MAX = 256 }; /* corrupt records may form a directory cycle */

/* The latest name that the file gives an inode. */
struct cut_dentry {
    uint64_t dir;
    size_t len;
    char name[];
};

struct cut_report {
    const struct tree *tree;
    struct mem mem;
    struct radix dentries; /* struct cut_dentry by inode id */
    struct radix ids;      /* inode id by hash_name */
    struct hash_set *reported;
    uint64_t temporary_id; /* the inode that has a temporary name, or 0 */
    void (*on_change)(void *user, const struct cut_change *change);
    void *user;
};

/* --- keys --- */

static int append_name(const struct cut_report *report, struct buf *key, uint64_t dir, struct bytes name,
                       unsigned depth);

/* Appends the key of an inode. */
static int append_inode_key(const struct cut_report *report, struct buf *key, uint64_t id, unsigned depth)
{
    const struct cut_dentry *dentry = radix_find(&report->dentries, id);
    const struct inode *inode = report->tree ? tree_find(report->tree, id) : NULL;
    char found[KEY_BYTES_MAX];
    if (id == ROOT_ID)
        return 0;
    if (dentry && depth < DEPTH_MAX)
        return append_name(report, key, dentry->dir, bytes_make(dentry->name, dentry->len), depth + 1);
    int len = inode ? tree_key_of(inode, found) : -ENOENT;
    return len < 0 ? buf_append(key, "?", 1) : buf_append(key, found, (size_t)len);
}

static int append_name(const struct cut_report *report, struct buf *key, uint64_t dir, struct bytes name,
                       unsigned depth)
{
    size_t start = key->len;
    int rc = append_inode_key(report, key, dir, depth);
    if (rc == 0 && key->len > start)
        rc = buf_append(key, "/", 1);
    return rc < 0 ? rc : buf_append(key, name.data, name.len);
}

static uint64_t hash_name(uint64_t dir, struct bytes name) { return XXH3_64bits_withSeed(name.data, name.len, dir); }

/* Returns the id of the inode with this name, or 0 if it is unknown. */
static uint64_t find_id(const struct cut_report *report, uint64_t dir, struct bytes name)
{
    uint64_t id = (uintptr_t)radix_find(&report->ids, hash_name(dir, name));
    const struct inode *inode = id || !report->tree ? NULL : tree_find(report->tree, dir);
    inode = inode && inode_is_dir(inode) ? tree_lookup(inode, name) : NULL;
    return inode ? inode->id : id;
}

static int remember_name(struct cut_report *report, uint64_t id, uint64_t dir, struct bytes name)
{
    struct cut_dentry *old = radix_find(&report->dentries, id),
                      *dentry = mem_alloc(&report->mem, sizeof *dentry + name.len);
    if (!dentry)
        return -ENOMEM;
    *dentry = (struct cut_dentry){.dir = dir, .len = name.len};
    memcpy(dentry->name, name.data, name.len);
    int rc = radix_set(&report->dentries, &report->mem, id, dentry);
    mem_free(&report->mem, rc < 0 ? dentry : old);
    return rc < 0 ? rc : radix_set(&report->ids, &report->mem, hash_name(dir, name), (void *)(uintptr_t)id);
}

/* --- changes --- */

static int report_once(struct cut_report *report, const char *action, const struct buf *key, const struct buf *to)
{
    const struct cut_change change = {action, buf_bytes(key), buf_bytes(to)};
    uint64_t hash = XXH3_64bits_withSeed(key->data, key->len, XXH3_64bits(action, strlen(action)));
    hash = to->len ? XXH3_64bits_withSeed(to->data, to->len, hash) : hash;
    hash = hash ? hash : 1;
    if (hash_set_has(report->reported, hash))
        return 0;
    if (!hash_set_add(&report->reported, hash))
        return -ENOMEM;
    report->on_change(report->user, &change);
    return 0;
}

static const char *action_of(const struct effect *effect)
{
    switch (effect->kind) {
    case EFFECT_CREATE:
    case EFFECT_LINK:
        return effect->name.len ? "made" : NULL;
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        return "removed";
    case EFFECT_RENAME:
        return "renamed";
    case EFFECT_SET:
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
    case EFFECT_PUNCH:
    case EFFECT_COPY:
        return "written";
    case EFFECT_ATTR:
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
    case EFFECT_EXPIRE:
        return effect->flags & EFFECT_CLOSED ? NULL : "attributes";
    case EFFECT_RELEASE:
    case EFFECT_RESTORE_TIMES:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
    case EFFECT_UPLOADED:
    case EFFECT_DOWNLOADED:
        break;
    }
    return NULL;
}

/* Builds the keys as they were before the effect. For a newly created name, builds that name's key. */
static int find_keys(const struct cut_report *report, const struct effect *effect, struct buf *key, struct buf *to)
{
    int rc = effect->name.len && effect->kind != EFFECT_SET_XATTR && effect->kind != EFFECT_REMOVE_XATTR
                 ? append_name(report, key, effect->dir, effect->name, 0)
                 : append_inode_key(report, key, effect->id, 0);
    return rc == 0 && effect->kind == EFFECT_RENAME ? append_name(report, to, effect->to_dir, effect->to_name, 0) : rc;
}

/* Records the inode's new name. A rename effect has no inode id, so the id is looked up by the old name. */
static int track_rename(struct cut_report *report, const struct effect *effect)
{
    uint64_t id = find_id(report, effect->dir, effect->name);
    uint64_t other = effect->flags & EFFECT_EXCHANGE ? find_id(report, effect->to_dir, effect->to_name) : 0;
    int rc = id ? remember_name(report, id, effect->to_dir, effect->to_name) : 0;
    return rc == 0 && other ? remember_name(report, other, effect->dir, effect->name) : rc;
}

/* Reports the effects of a replacing set (kvcore/store/ops/overwrite.h) as one write to the key. */
static int process_replacement(struct cut_report *report, const struct effect *effect)
{
    uint64_t id = report->temporary_id;
    if (effect->kind == EFFECT_CREATE)
        report->temporary_id = effect->id;
    else if (effect->kind == EFFECT_RENAME || effect->kind == EFFECT_UNLINK)
        report->temporary_id = 0;
    if (effect->kind != EFFECT_RENAME)
        return 0;
    struct buf key = {0};
    int rc = append_name(report, &key, effect->to_dir, effect->to_name, 0);
    if (rc == 0)
        rc = report_once(report, "written", &key, &(struct buf){0});
    buf_close(&key);
    return rc == 0 && id ? remember_name(report, id, effect->to_dir, effect->to_name) : rc;
}

static int process_effect(struct cut_report *report, const struct effect *effect)
{
    if (effect->flags & EFFECT_TEMPORARY || (report->temporary_id && effect->id == report->temporary_id))
        return process_replacement(report, effect);
    const char *action = action_of(effect);
    struct buf key = {0}, to = {0};
    bool names = (effect->kind == EFFECT_CREATE || effect->kind == EFFECT_LINK) && effect->name.len;
    int rc = names ? remember_name(report, effect->id, effect->dir, effect->name) : 0;
    if (rc == 0 && action)
        rc = find_keys(report, effect, &key, &to);
    if (rc == 0 && action)
        rc = report_once(report, action, &key, &to);
    if (rc == 0 && effect->kind == EFFECT_RENAME)
        rc = track_rename(report, effect);
    buf_close(&key);
    buf_close(&to);
    return rc;
}

static int process_record(struct cut_report *report, const struct record *record)
{
    struct effect effect;
    size_t at = 0;
    int rc;
    while ((rc = record_next(record, &at, &effect)) > 0)
        if ((rc = process_effect(report, &effect)) < 0)
            return rc;
    return rc;
}

static void close_report(struct cut_report *report)
{
    void *dentry;
    uint64_t id;
    for (uint64_t from = 0; (dentry = radix_next(&report->dentries, from, &id)); from = id + 1)
        mem_free(&report->mem, dentry);
    radix_close(&report->dentries, &report->mem);
    radix_close(&report->ids, &report->mem);
    hash_set_free(&report->reported);
}

int cut_report_read(struct disk *disk, const char *name, const struct tree *tree,
                    void (*on_change)(void *user, const struct cut_change *change), void *user)
{
    struct cut_report report = {.tree = tree, .on_change = on_change, .user = user};
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    int rc = segment_reader_open(&reader, disk, name);
    if (rc < 0)
        return rc;
    rc = segment_reader_header(&reader, &header);
    while (rc >= 0 && (rc = segment_reader_next(&reader, &frame)) > 0)
        rc = frame.kind == FRAME_RECORD ? process_record(&report, &frame.record) : 0;
    close_report(&report);
    segment_reader_close(&reader);
    return rc == -ENODATA || rc == -EBADMSG ? 0 : rc;
}

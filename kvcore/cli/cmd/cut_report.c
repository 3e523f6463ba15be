#include "kvcore/cli/cmd/cut_report.h"

#include "kvcore/base/error.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/id.h"
#include "kvcore/base/limits.h"
#include "kvcore/persist/aof/segment_read.h"

#include <xxhash.h>

enum { DEPTH_MAX = 256 }; /* damaged records may name directories that lie in each other */

/* The last name that the file gives a node. */
struct place {
    uint64_t dir;
    size_t len;
    char name[];
};

struct changes {
    const struct tree *tree;
    struct mem mem;
    struct radix places; /* by the node's id */
    struct radix ids;    /* of those nodes, by hash_name */
    struct hash_set *told;
    void (*on_change)(void *user, const struct cut_change *change);
    void *user;
};

/* --- keys --------------------------------------------------------------------------------------------------------- */

static int put_name(const struct changes *changes, struct buf *key, uint64_t dir, struct bytes name, unsigned depth);

/* Appends the key of a node. */
static int put_node(const struct changes *changes, struct buf *key, uint64_t id, unsigned depth)
{
    const struct place *place = radix_find(&changes->places, id);
    const struct node *node = changes->tree ? tree_find(changes->tree, id) : NULL;
    char found[KEY_BYTES_MAX];
    if (id == ROOT_ID)
        return 0;
    if (place && depth < DEPTH_MAX)
        return put_name(changes, key, place->dir, bytes_make(place->name, place->len), depth + 1);
    int len = node ? tree_key_of(node, found) : -ENOENT;
    return len < 0 ? buf_append(key, "?", 1) : buf_append(key, found, (size_t)len);
}

static int put_name(const struct changes *changes, struct buf *key, uint64_t dir, struct bytes name, unsigned depth)
{
    size_t start = key->len;
    int rc = put_node(changes, key, dir, depth);
    if (rc == 0 && key->len > start)
        rc = buf_append(key, "/", 1);
    return rc < 0 ? rc : buf_append(key, name.data, name.len);
}

static uint64_t hash_name(uint64_t dir, struct bytes name) { return XXH3_64bits_withSeed(name.data, name.len, dir); }

/* Which node has this name? 0: unknown. */
static uint64_t find_id(const struct changes *changes, uint64_t dir, struct bytes name)
{
    uint64_t id = (uintptr_t)radix_find(&changes->ids, hash_name(dir, name));
    const struct node *node = id || !changes->tree ? NULL : tree_find(changes->tree, dir);
    node = node && node_is_dir(node) ? tree_lookup(node, name) : NULL;
    return node ? node->id : id;
}

static int learn(struct changes *changes, uint64_t id, uint64_t dir, struct bytes name)
{
    struct place *old = radix_find(&changes->places, id), *place = mem_alloc(&changes->mem, sizeof *place + name.len);
    if (!place)
        return -ENOMEM;
    *place = (struct place){.dir = dir, .len = name.len};
    memcpy(place->name, name.data, name.len);
    int rc = radix_set(&changes->places, &changes->mem, id, place);
    mem_free(&changes->mem, rc < 0 ? place : old);
    return rc < 0 ? rc : radix_set(&changes->ids, &changes->mem, hash_name(dir, name), (void *)(uintptr_t)id);
}

/* --- changes ------------------------------------------------------------------------------------------------------ */

static int tell(struct changes *changes, const char *what, const struct buf *key, const struct buf *to)
{
    const struct cut_change change = {what, buf_bytes(key), buf_bytes(to)};
    uint64_t hash = XXH3_64bits_withSeed(key->data, key->len, XXH3_64bits(what, strlen(what)));
    hash = to->len ? XXH3_64bits_withSeed(to->data, to->len, hash) : hash;
    hash = hash ? hash : 1;
    if (hash_set_has(changes->told, hash))
        return 0;
    if (!hash_set_add(&changes->told, hash))
        return -ENOMEM;
    changes->on_change(changes->user, &change);
    return 0;
}

static const char *what_happens(const struct effect *effect)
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
        return "attributes";
    case EFFECT_RELEASE:
    case EFFECT_RESTORE_TIMES:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
        break;
    }
    return NULL;
}

/* Finds the keys as they were before the effect; of a new name, that name. */
static int find_keys(const struct changes *changes, const struct effect *effect, struct buf *key, struct buf *to)
{
    int rc = effect->name.len && effect->kind != EFFECT_SET_XATTR && effect->kind != EFFECT_REMOVE_XATTR
                 ? put_name(changes, key, effect->dir, effect->name, 0)
                 : put_node(changes, key, effect->id, 0);
    return rc == 0 && effect->kind == EFFECT_RENAME ? put_name(changes, to, effect->to_dir, effect->to_name, 0) : rc;
}

/* From here on the node has another name. A rename does not tell which node that is. */
static int follow_rename(struct changes *changes, const struct effect *effect)
{
    uint64_t id = find_id(changes, effect->dir, effect->name);
    uint64_t other = effect->flags & EFFECT_EXCHANGE ? find_id(changes, effect->to_dir, effect->to_name) : 0;
    int rc = id ? learn(changes, id, effect->to_dir, effect->to_name) : 0;
    return rc == 0 && other ? learn(changes, other, effect->dir, effect->name) : rc;
}

static int take_effect(struct changes *changes, const struct effect *effect)
{
    const char *what = what_happens(effect);
    struct buf key = {0}, to = {0};
    bool names = (effect->kind == EFFECT_CREATE || effect->kind == EFFECT_LINK) && effect->name.len;
    int rc = names ? learn(changes, effect->id, effect->dir, effect->name) : 0;
    if (rc == 0 && what)
        rc = find_keys(changes, effect, &key, &to);
    if (rc == 0 && what)
        rc = tell(changes, what, &key, &to);
    if (rc == 0 && effect->kind == EFFECT_RENAME)
        rc = follow_rename(changes, effect);
    buf_close(&key);
    buf_close(&to);
    return rc;
}

static int take_record(struct changes *changes, const struct record *record)
{
    struct effect effect;
    size_t at = 0;
    int rc;
    while ((rc = record_next(record, &at, &effect)) > 0)
        if ((rc = take_effect(changes, &effect)) < 0)
            return rc;
    return rc;
}

static void close_changes(struct changes *changes)
{
    void *place;
    uint64_t id;
    for (uint64_t from = 0; (place = radix_next(&changes->places, from, &id)); from = id + 1)
        mem_free(&changes->mem, place);
    radix_close(&changes->places, &changes->mem);
    radix_close(&changes->ids, &changes->mem);
    hash_set_free(&changes->told);
}

int cut_changes_read(struct disk *disk, const char *name, const struct tree *tree,
                     void (*on_change)(void *user, const struct cut_change *change), void *user)
{
    struct changes changes = {.tree = tree, .on_change = on_change, .user = user};
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    int rc = segment_reader_open(&reader, disk, name);
    if (rc < 0)
        return rc;
    rc = segment_reader_header(&reader, &header);
    while (rc >= 0 && (rc = segment_reader_next(&reader, &frame)) > 0)
        rc = frame.kind == FRAME_RECORD ? take_record(&changes, &frame.record) : 0;
    close_changes(&changes);
    segment_reader_close(&reader);
    return rc == -ENODATA || rc == -EBADMSG ? 0 : rc;
}

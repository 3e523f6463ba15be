#include "kvcore/store/export.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/store/parcel.h"
#include "kvcore/tree/dir.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    PAGE = 64,
    WALK_PAGES = 32,             /* of a root with few names in the slots, at a time */
    FORWARD_BYTES_MAX = 1 << 20, /* a longer value is sent by the walk */
};

/* The entries of a directory behind a cookie, or a range of a file's bytes. */
struct work {
    uint64_t id, at, end;
};

struct export
{
    const struct store_state *state;
    struct slot_set slots;
    struct mem mem;
    struct radix sent; /* ids */
    struct buf work;   /* a stack of struct work */
    struct buf stream; /* from the position `acknowledged` on */
    uint64_t acknowledged, nodes;
    bool from_inside, to_inside, replaces; /* of the running effect's names */
    char failure[ERROR_TEXT_BYTES];
};

static struct node *find(const struct export *export, uint64_t id) { return tree_find(export->state->tree, id); }

static bool has_slot(const struct export *export, int slot)
{
    return slot >= 0 && slot_set_has(&export->slots, (unsigned)slot);
}

static bool is_sent(const struct export *export, uint64_t id) { return id == ROOT_ID || radix_find(&export->sent, id); }

static void check(struct export *export, int rc)
{
    if (export->failure[0])
        return;
    if (rc < 0)
        snprintf(export->failure, sizeof export->failure, "the source cannot copy the slots: %s", error_text(rc));
    else if (export->stream.len > MOVE_BACKLOG_BYTES_MAX)
        snprintf(export->failure, sizeof export->failure, "the slots change faster than the target takes them");
}

static void put(struct export *export, const struct effect *effect)
{
    check(export, parcel_put(&export->stream, effect));
}

static void mark(struct export *export, uint64_t id)
{
    check(export, radix_set(&export->sent, &export->mem, id, export));
    export->nodes++;
}

static void add_work(struct export *export, uint64_t id, uint64_t at, uint64_t end)
{
    check(export, buf_append(&export->work, &(struct work){id, at, end}, sizeof(struct work)));
}

/* --- sending nodes --- */

static void fail_tied(struct export *export, const struct node *node, int other)
{
    char key[KEY_BYTES_MAX];
    int len = tree_key_of(node, key);
    snprintf(export->failure, sizeof export->failure,
             "'%.*s' has a name in these slots and one in slot %d; slots that hard links join can only move together",
             len < 0     ? 0
             : len < 160 ? len
                         : 160,
             key, other);
}

/* Its directories have been sent. */
static void send_node(struct export *export, const struct node *node)
{
    bool is_made = false;
    for (const struct dentry *name = node_first_dentry(node); name; name = node_next_dentry(name)) {
        if (node->flags & NODE_LINKED && tree_home_at(name->dir, dentry_name(name)) < 0)
            continue; /* in an expired directory */
        int rc = is_made ? parcel_put_name(&export->stream, node, name) : parcel_put_node(&export->stream, node, name);
        check(export, rc);
        if (rc > 0)
            add_work(export, node->id, 0, node_size(node));
        is_made = true;
    }
    mark(export, node->id);
    if (node_is_dir(node))
        add_work(export, node->id, 0, 0);
}

static void ensure_dir(struct export *export, const struct node *dir)
{
    while (!export->failure[0] && !is_sent(export, dir->id)) {
        const struct node *top = dir;
        while (!is_sent(export, node_dir_dentry(top)->dir->id))
            top = node_dir_dentry(top)->dir;
        send_node(export, top);
    }
}

/* Sends a node that has a name in the slots, unless that has been done. Accepts NULL. */
static void ensure(struct export *export, const struct node *node)
{
    if (!node || is_sent(export, node->id) || placement_intent_for(&export->state->placement, node->id))
        return;
    for (const struct dentry *name = node_first_dentry(node); name; name = node_next_dentry(name)) {
        int slot = tree_home_at(name->dir, dentry_name(name));
        if (has_slot(export, slot))
            ensure_dir(export, name->dir);
        else if (slot >= 0)
            fail_tied(export, node, slot);
    }
    if (!export->failure[0])
        send_node(export, node);
}

/* --- following changes --- */

/* Is the name in the slots? Then its directory has been sent, and the node that has it. */
static bool prepare_name(struct export *export, uint64_t dir_id, struct bytes name, bool *ret_is_there)
{
    const struct node *dir = find(export, dir_id);
    if (!dir || !node_is_dir(dir) || !has_slot(export, tree_home_at(dir, name)))
        return false;
    const struct node *node = tree_lookup(dir, name);
    ensure_dir(export, dir);
    ensure(export, node);
    *ret_is_there = node && is_sent(export, node->id);
    return true;
}

void export_before(struct export *export, const struct effect *effect)
{
    bool is_there = false, has_name = effect->kind == EFFECT_UNLINK || effect->kind == EFFECT_RMDIR ||
                                      effect->kind == EFFECT_DETACH || effect->kind == EFFECT_RENAME ||
                                      effect->kind == EFFECT_LINK ||
                                      (effect->kind == EFFECT_CREATE && !(effect->flags & EFFECT_HOLD));
    export->from_inside = export->to_inside = export->replaces = false;
    if (export->failure[0] || !has_name)
        return;
    export->from_inside = prepare_name(export, effect->dir, effect->name, &is_there);
    if (effect->kind == EFFECT_RENAME)
        export->to_inside = prepare_name(export, effect->to_dir, effect->to_name, &export->replaces);
    else
        export->replaces = is_there;
    const struct node *linked = effect->kind == EFFECT_LINK ? find(export, effect->id) : NULL;
    if (linked && has_slot(export, tree_home(linked)))
        ensure(export, linked);
}

static void forward(struct export *export, const struct effect *effect)
{
    struct effect copy = *effect;
    copy.flags &= ~(uint32_t)EFFECT_HOLD; /* a node without a name stays here */
    put(export, &copy);
}

static void stamp(struct export *export, uint64_t id)
{
    if (id != ROOT_ID)
        check(export, parcel_put_stamp(&export->stream, find(export, id)));
}

static void unmark_if_gone(struct export *export, uint64_t id)
{
    const struct node *node = find(export, id);
    if (id && !(node && has_slot(export, tree_home(node))))
        radix_remove(&export->sent, &export->mem, id);
}

/* Removes a name at the target, as the effect has done here in another way. */
static void put_unlink(struct export *export, const struct effect *effect, uint64_t dir, struct bytes name)
{
    put(export,
        &(struct effect){
            .kind = EFFECT_UNLINK, .version = effect->version, .time_ns = effect->time_ns, .dir = dir, .name = name});
}

static void follow_rename(struct export *export, const struct effect *effect)
{
    if (export->from_inside && export->to_inside) {
        forward(export, effect);
    } else if (export->from_inside) {
        put_unlink(export, effect, effect->dir, effect->name);
        unmark_if_gone(export, effect->ret_node->id);
    } else if (export->to_inside) {
        if (export->replaces)
            put_unlink(export, effect, effect->to_dir, effect->to_name);
        ensure(export, effect->ret_node);
        stamp(export, effect->to_dir);
    }
    unmark_if_gone(export, effect->ret_other);
}

/* Lets the walk send a range of a file that the effect has written. */
static void follow_range(struct export *export, const struct effect *effect, uint64_t offset, uint64_t length)
{
    put(export, &(struct effect){.kind = EFFECT_PUNCH,
                                 .flags = EFFECT_EXTEND | effect->flags,
                                 .version = effect->version,
                                 .time_ns = effect->time_ns,
                                 .id = effect->id,
                                 .offset = offset,
                                 .length = length});
    add_work(export, effect->id, offset, offset + length);
}

static void follow_node(struct export *export, const struct effect *effect)
{
    struct effect empty = *effect;
    if (effect->kind == EFFECT_COPY && effect->length) { /* its source may not be there */
        follow_range(export, effect, effect->offset, effect->length);
    } else if (effect->kind == EFFECT_COPY) {
        stamp(export, effect->id);
    } else if (effect->value.len > FORWARD_BYTES_MAX) {
        empty.value.len = 0;
        if (effect->kind != EFFECT_WRITE)
            forward(export, &empty);
        follow_range(export, effect, effect->kind == EFFECT_WRITE ? effect->offset : 0, effect->value.len);
    } else {
        forward(export, effect);
    }
}

static void follow_name(struct export *export, const struct effect *effect)
{
    if (effect->kind == EFFECT_CREATE) {
        follow_node(export, effect);
        mark(export, effect->id);
    } else if (effect->kind == EFFECT_LINK && is_sent(export, effect->id) && node_nlink(effect->ret_node) > 1) {
        forward(export, effect);
    } else if (effect->kind == EFFECT_LINK) {
        radix_remove(&export->sent, &export->mem, effect->id);
        ensure(export, effect->ret_node);
        stamp(export, effect->dir);
    } else {
        if (export->replaces)
            forward(export, effect);
        if (!export->replaces || effect->kind == EFFECT_DETACH)
            stamp(export, effect->dir);
        unmark_if_gone(export, effect->ret_other);
    }
}

void export_after(struct export *export, const struct effect *effect)
{
    if (export->failure[0])
        return;
    switch (effect->kind) {
    case EFFECT_RENAME:
        follow_rename(export, effect);
        return;
    case EFFECT_CREATE:
    case EFFECT_LINK:
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        if (export->from_inside)
            follow_name(export, effect);
        else if (effect->ret_node && effect->ret_other && is_sent(export, effect->ret_other) &&
                 has_slot(export, tree_home(effect->ret_node)))
            stamp(export, effect->ret_other); /* it has lost a name in an expired directory */
        return;
    case EFFECT_RELEASE:
    case EFFECT_ALIGN:
    case EFFECT_PLACE:
        return;
    default:
        if (radix_find(&export->sent, effect->id) && has_slot(export, tree_home(effect->ret_node)))
            follow_node(export, effect);
    }
}

void export_withdraw(struct export *export, uint64_t id)
{
    const struct node *node = radix_remove(&export->sent, &export->mem, id) ? find(export, id) : NULL;
    const struct dentry *name = node && tree_home(node) >= 0 ? node_first_dentry(node) : NULL;
    if (name)
        put(export, &(struct effect){
                        .kind = EFFECT_UNLINK, .flags = EFFECT_QUIET, .dir = name->dir->id, .name = dentry_name(name)});
}

void export_restore(struct export *export, uint64_t id)
{
    const struct node *node = find(export, id);
    if (node && has_slot(export, tree_home(node)))
        ensure(export, node);
}

/* --- the walk --- */

static void walk_page(struct export *export, const struct node *dir, struct work work)
{
    struct dir_found found[PAGE];
    size_t count = dir_scan(node_dir(dir), work.at, found, PAGE);
    if (count)
        add_work(export, work.id, found[count - 1].cookie, 0);
    for (size_t i = 0; i < count; i++)
        if (dir->id != ROOT_ID || slot_set_has(&export->slots, key_slot(dentry_name(found[i].dentry))))
            ensure(export, dentry_node(found[i].dentry));
}

static void walk_step(struct export *export)
{
    struct work work;
    export->work.len -= sizeof work;
    memcpy(&work, export->work.data + export->work.len, sizeof work);
    const struct node *node = is_sent(export, work.id) ? find(export, work.id) : NULL;
    if (!node || (work.id != ROOT_ID && !has_slot(export, tree_home(node))))
        return;
    if (node_is_dir(node)) {
        walk_page(export, node, work);
        return;
    }
    int rc = parcel_put_bytes(&export->stream, node, &work.at, work.end);
    check(export, rc);
    if (rc == 0)
        add_work(export, work.id, work.at, work.end);
}

bool export_walk(struct export *export, size_t bytes)
{
    for (int left = WALK_PAGES; left && export->work.len && export->stream.len < bytes && !export->failure[0]; left--)
        walk_step(export);
    return export->work.len == 0;
}

/* --- the stream --- */

static void put_alignment(struct export *export)
{
    const struct tree *tree = export->state->tree;
    put(export, &(struct effect){.kind = EFFECT_ALIGN,
                                 .offset = tree->hash_seed,
                                 .length = tree->origin,
                                 .source_offset = tree_next_sequence(tree)});
}

struct export *export_new(const struct store_state *state, const struct slot_set *slots)
{
    const struct node *root = state->tree->root;
    struct export *export = calloc(1, sizeof *export);
    if (!export)
        return NULL;
    export->state = state;
    export->slots = *slots;
    put_alignment(export);
    /* A target without slots takes the root's attributes, which new nodes inherit from. */
    put(export, &(struct effect){.kind = EFFECT_ATTR,
                                 .id = ROOT_ID,
                                 .mask = EFFECT_MODE | EFFECT_UID | EFFECT_GID,
                                 .mode = root->mode,
                                 .uid = root->uid,
                                 .gid = root->gid});
    check(export, parcel_put_xattrs(&export->stream, root));
    add_work(export, ROOT_ID, 0, 0);
    return export;
}

void export_free(struct export *export)
{
    if (!export)
        return;
    radix_close(&export->sent, &export->mem);
    buf_close(&export->work);
    buf_close(&export->stream);
    free(export);
}

void export_finish(struct export *export) { put_alignment(export); }

struct bytes export_batch(const struct export *export, size_t bytes)
{
    struct bytes all = buf_bytes(&export->stream);
    struct effect effect;
    size_t at = all.len <= bytes ? all.len : 0;
    while (at < all.len && at < bytes)
        CHECK(parcel_next(all, &at, &effect) == 0);
    return bytes_make(all.data, at);
}

bool export_acknowledge(struct export *export, uint64_t position)
{
    if (position < export->acknowledged || position - export->acknowledged > export->stream.len)
        return false;
    if (position > export->acknowledged)
        buf_consume(&export->stream, (size_t)(position - export->acknowledged));
    export->acknowledged = position;
    return true;
}

struct export_progress export_progress(const struct export *export)
{
    return (struct export_progress){export->acknowledged, export->acknowledged + export->stream.len, export->nodes,
                                    export->failure[0] ? export->failure : NULL};
}

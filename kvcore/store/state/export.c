#include "kvcore/store/state/export.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/state/inode_stream.h"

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

struct exporter {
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

static struct node *find(const struct exporter *exporter, uint64_t id) { return tree_find(exporter->state->tree, id); }

static bool has_slot(const struct exporter *exporter, int slot)
{
    return slot >= 0 && slot_set_has(&exporter->slots, (unsigned)slot);
}

static bool is_sent(const struct exporter *exporter, uint64_t id)
{
    return id == ROOT_ID || radix_find(&exporter->sent, id);
}

static void check(struct exporter *exporter, int rc)
{
    if (exporter->failure[0])
        return;
    if (rc < 0)
        snprintf(exporter->failure, sizeof exporter->failure, "the source cannot copy the slots: %s", error_text(rc));
    else if (exporter->stream.len > MOVE_BACKLOG_BYTES_MAX)
        snprintf(exporter->failure, sizeof exporter->failure, "the slots change faster than the target takes them");
}

static void put(struct exporter *exporter, const struct effect *effect)
{
    check(exporter, parcel_put(&exporter->stream, effect));
}

static void mark(struct exporter *exporter, uint64_t id)
{
    check(exporter, radix_set(&exporter->sent, &exporter->mem, id, exporter));
    exporter->nodes++;
}

static void add_work(struct exporter *exporter, uint64_t id, uint64_t at, uint64_t end)
{
    check(exporter, buf_append(&exporter->work, &(struct work){id, at, end}, sizeof(struct work)));
}

/* --- sending nodes --- */

static void fail_tied(struct exporter *exporter, const struct node *node, int other)
{
    char key[KEY_BYTES_MAX];
    int len = tree_key_of(node, key);
    snprintf(exporter->failure, sizeof exporter->failure,
             "'%.*s' has a name in these slots and one in slot %d; slots that hard links join can only move together",
             len < 0     ? 0
             : len < 160 ? len
                         : 160,
             key, other);
}

/* Its directories have been sent. */
static void send_node(struct exporter *exporter, const struct node *node)
{
    bool is_made = false;
    for (const struct dentry *name = node_first_dentry(node); name; name = node_next_dentry(name)) {
        if (node->flags & NODE_LINKED && tree_entry_slot(exporter->state->tree, name->dir, dentry_name(name)) < 0)
            continue; /* in an expired directory */
        int rc =
            is_made ? parcel_put_name(&exporter->stream, node, name) : parcel_put_node(&exporter->stream, node, name);
        check(exporter, rc);
        if (rc > 0)
            add_work(exporter, node->id, 0, node_size(node));
        is_made = true;
    }
    mark(exporter, node->id);
    if (node_is_dir(node))
        add_work(exporter, node->id, 0, 0);
}

static void ensure_dir(struct exporter *exporter, const struct node *dir)
{
    while (!exporter->failure[0] && !is_sent(exporter, dir->id)) {
        const struct node *top = dir;
        while (!is_sent(exporter, node_dir_dentry(top)->dir->id))
            top = node_dir_dentry(top)->dir;
        send_node(exporter, top);
    }
}

/* Sends a node that has a name in the slots, unless that has been done. Accepts NULL. */
static void ensure(struct exporter *exporter, const struct node *node)
{
    if (!node || is_sent(exporter, node->id) || placement_intent_for(&exporter->state->placement, node->id))
        return;
    for (const struct dentry *name = node_first_dentry(node); name; name = node_next_dentry(name)) {
        int slot = tree_entry_slot(exporter->state->tree, name->dir, dentry_name(name));
        if (has_slot(exporter, slot))
            ensure_dir(exporter, name->dir);
        else if (slot >= 0)
            fail_tied(exporter, node, slot);
    }
    if (!exporter->failure[0])
        send_node(exporter, node);
}

/* --- following changes --- */

/* Is the name in the slots? Then its directory has been sent, and the node that has it. */
static bool prepare_name(struct exporter *exporter, uint64_t dir_id, struct bytes name, bool *ret_is_there)
{
    const struct node *dir = find(exporter, dir_id);
    if (!dir || !node_is_dir(dir) || !has_slot(exporter, tree_entry_slot(exporter->state->tree, dir, name)))
        return false;
    const struct node *node = tree_lookup(dir, name);
    ensure_dir(exporter, dir);
    ensure(exporter, node);
    *ret_is_there = node && is_sent(exporter, node->id);
    return true;
}

void export_before(struct exporter *exporter, const struct effect *effect)
{
    bool is_there = false, has_name = effect->kind == EFFECT_UNLINK || effect->kind == EFFECT_RMDIR ||
                                      effect->kind == EFFECT_DETACH || effect->kind == EFFECT_RENAME ||
                                      effect->kind == EFFECT_LINK ||
                                      (effect->kind == EFFECT_CREATE && !(effect->flags & EFFECT_HOLD));
    exporter->from_inside = exporter->to_inside = exporter->replaces = false;
    if (exporter->failure[0] || !has_name)
        return;
    exporter->from_inside = prepare_name(exporter, effect->dir, effect->name, &is_there);
    if (effect->kind == EFFECT_RENAME)
        exporter->to_inside = prepare_name(exporter, effect->to_dir, effect->to_name, &exporter->replaces);
    else
        exporter->replaces = is_there;
    const struct node *linked = effect->kind == EFFECT_LINK ? find(exporter, effect->id) : NULL;
    if (linked && has_slot(exporter, tree_inode_slot(exporter->state->tree, linked)))
        ensure(exporter, linked);
}

static void forward(struct exporter *exporter, const struct effect *effect)
{
    struct effect copy = *effect;
    copy.flags &= ~(uint32_t)EFFECT_HOLD; /* a node without a name stays here */
    put(exporter, &copy);
}

static void stamp(struct exporter *exporter, uint64_t id)
{
    if (id != ROOT_ID)
        check(exporter, parcel_put_stamp(&exporter->stream, find(exporter, id)));
}

static void unmark_if_gone(struct exporter *exporter, uint64_t id)
{
    const struct node *node = find(exporter, id);
    if (id && !(node && has_slot(exporter, tree_inode_slot(exporter->state->tree, node))))
        radix_remove(&exporter->sent, &exporter->mem, id);
}

/* Removes a name at the target, as the effect has done here in another way. */
static void put_unlink(struct exporter *exporter, const struct effect *effect, uint64_t dir, struct bytes name)
{
    put(exporter,
        &(struct effect){
            .kind = EFFECT_UNLINK, .version = effect->version, .time_ns = effect->time_ns, .dir = dir, .name = name});
}

static void follow_rename(struct exporter *exporter, const struct effect *effect)
{
    if (exporter->from_inside && exporter->to_inside) {
        forward(exporter, effect);
    } else if (exporter->from_inside) {
        put_unlink(exporter, effect, effect->dir, effect->name);
        unmark_if_gone(exporter, effect->ret_inode->id);
    } else if (exporter->to_inside) {
        if (exporter->replaces)
            put_unlink(exporter, effect, effect->to_dir, effect->to_name);
        ensure(exporter, effect->ret_inode);
        stamp(exporter, effect->to_dir);
    }
    unmark_if_gone(exporter, effect->ret_other);
}

/* Lets the walk send a range of a file that the effect has written. */
static void follow_range(struct exporter *exporter, const struct effect *effect, uint64_t offset, uint64_t length)
{
    put(exporter, &(struct effect){.kind = EFFECT_PUNCH,
                                   .flags = EFFECT_EXTEND | effect->flags,
                                   .version = effect->version,
                                   .time_ns = effect->time_ns,
                                   .id = effect->id,
                                   .offset = offset,
                                   .length = length});
    add_work(exporter, effect->id, offset, offset + length);
}

static void follow_node(struct exporter *exporter, const struct effect *effect)
{
    struct effect empty = *effect;
    if (effect->kind == EFFECT_COPY && effect->length) { /* its source may not be there */
        follow_range(exporter, effect, effect->offset, effect->length);
    } else if (effect->kind == EFFECT_COPY) {
        stamp(exporter, effect->id);
    } else if (effect->value.len > FORWARD_BYTES_MAX) {
        empty.value.len = 0;
        if (effect->kind != EFFECT_WRITE)
            forward(exporter, &empty);
        follow_range(exporter, effect, effect->kind == EFFECT_WRITE ? effect->offset : 0, effect->value.len);
    } else {
        forward(exporter, effect);
    }
}

static void follow_name(struct exporter *exporter, const struct effect *effect)
{
    if (effect->kind == EFFECT_CREATE) {
        follow_node(exporter, effect);
        mark(exporter, effect->id);
    } else if (effect->kind == EFFECT_LINK && is_sent(exporter, effect->id) && node_nlink(effect->ret_inode) > 1) {
        forward(exporter, effect);
    } else if (effect->kind == EFFECT_LINK) {
        radix_remove(&exporter->sent, &exporter->mem, effect->id);
        ensure(exporter, effect->ret_inode);
        stamp(exporter, effect->dir);
    } else {
        if (exporter->replaces)
            forward(exporter, effect);
        if (!exporter->replaces || effect->kind == EFFECT_DETACH)
            stamp(exporter, effect->dir);
        unmark_if_gone(exporter, effect->ret_other);
    }
}

void export_after(struct exporter *exporter, const struct effect *effect)
{
    if (exporter->failure[0])
        return;
    switch (effect->kind) {
    case EFFECT_RENAME:
        follow_rename(exporter, effect);
        return;
    case EFFECT_CREATE:
    case EFFECT_LINK:
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        if (exporter->from_inside)
            follow_name(exporter, effect);
        else if (effect->ret_inode && effect->ret_other && is_sent(exporter, effect->ret_other) &&
                 has_slot(exporter, tree_inode_slot(exporter->state->tree, effect->ret_inode)))
            stamp(exporter, effect->ret_other); /* it has lost a name in an expired directory */
        return;
    case EFFECT_RELEASE:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
        return;
    default:
        if (radix_find(&exporter->sent, effect->id) &&
            has_slot(exporter, tree_inode_slot(exporter->state->tree, effect->ret_inode)))
            follow_node(exporter, effect);
    }
}

void export_withdraw(struct exporter *exporter, uint64_t id)
{
    const struct node *node = radix_remove(&exporter->sent, &exporter->mem, id) ? find(exporter, id) : NULL;
    const struct dentry *name =
        node && tree_inode_slot(exporter->state->tree, node) >= 0 ? node_first_dentry(node) : NULL;
    if (name)
        put(exporter,
            &(struct effect){
                .kind = EFFECT_UNLINK, .flags = EFFECT_QUIET, .dir = name->dir->id, .name = dentry_name(name)});
}

void export_restore(struct exporter *exporter, uint64_t id)
{
    const struct node *node = find(exporter, id);
    if (node && has_slot(exporter, tree_inode_slot(exporter->state->tree, node)))
        ensure(exporter, node);
}

/* --- the walk --- */

static void walk_page(struct exporter *exporter, const struct node *dir, struct work work)
{
    struct dir_scan_entry found[PAGE];
    size_t count = dir_scan(node_dir(dir), work.at, found, PAGE);
    if (count)
        add_work(exporter, work.id, found[count - 1].cookie, 0);
    for (size_t i = 0; i < count; i++)
        if (dir->id != ROOT_ID || slot_set_has(&exporter->slots, key_slot(dentry_name(found[i].dentry))))
            ensure(exporter, dentry_node(found[i].dentry));
}

static void walk_step(struct exporter *exporter)
{
    struct work work;
    exporter->work.len -= sizeof work;
    memcpy(&work, exporter->work.data + exporter->work.len, sizeof work);
    const struct node *node = is_sent(exporter, work.id) ? find(exporter, work.id) : NULL;
    if (!node || (work.id != ROOT_ID && !has_slot(exporter, tree_inode_slot(exporter->state->tree, node))))
        return;
    if (node_is_dir(node)) {
        walk_page(exporter, node, work);
        return;
    }
    int rc = parcel_put_bytes(&exporter->stream, node, &work.at, work.end);
    check(exporter, rc);
    if (rc == 0)
        add_work(exporter, work.id, work.at, work.end);
}

bool export_walk(struct exporter *exporter, size_t bytes)
{
    for (int left = WALK_PAGES; left && exporter->work.len && exporter->stream.len < bytes && !exporter->failure[0];
         left--)
        walk_step(exporter);
    return exporter->work.len == 0;
}

/* --- the stream --- */

/* A lost shard's heir is aligned by the loan of one slot, and then gets slots without a move. The lost shard may have
 * gone on from the same sequence as the lender, and files that it made may live on other shards. The gap differs
 * from move to move, since the lost shard may itself have begun with one slot. */
static uint64_t id_gap(const struct placement *placement)
{
    struct slot_set owned;
    if (!placement->move || slot_set_count(&placement->move->slots) != 1)
        return 0;
    slot_map_slots_of(placement->map, placement->move->to, &owned);
    uint64_t scattered = (placement->map->cluster + placement->move->number) * 0x9e3779b97f4a7c15ull;
    return slot_set_count(&owned) ? 0 : (1ull << 26) + (scattered >> 33); /* 2^30 on average */
}

static void put_alignment(struct exporter *exporter)
{
    const struct tree *tree = exporter->state->tree;
    put(exporter, &(struct effect){.kind = EFFECT_ALIGN,
                                   .offset = tree->hash_seed,
                                   .length = tree->base_sequence,
                                   .source_offset = tree_next_sequence(tree) + id_gap(&exporter->state->placement)});
}

struct exporter *export_new(const struct store_state *state, const struct slot_set *slots)
{
    const struct node *root = state->tree->root;
    struct exporter *exporter = calloc(1, sizeof *exporter);
    if (!exporter)
        return NULL;
    exporter->state = state;
    exporter->slots = *slots;
    put_alignment(exporter);
    /* A target without slots takes the root's attributes, which new nodes inherit from. */
    put(exporter, &(struct effect){.kind = EFFECT_ATTR,
                                   .id = ROOT_ID,
                                   .mask = EFFECT_MODE | EFFECT_UID | EFFECT_GID,
                                   .mode = root->mode,
                                   .uid = root->uid,
                                   .gid = root->gid});
    check(exporter, parcel_put_xattrs(&exporter->stream, root));
    add_work(exporter, ROOT_ID, 0, 0);
    return exporter;
}

void export_free(struct exporter *exporter)
{
    if (!exporter)
        return;
    radix_close(&exporter->sent, &exporter->mem);
    buf_close(&exporter->work);
    buf_close(&exporter->stream);
    free(exporter);
}

void export_finish(struct exporter *exporter) { put_alignment(exporter); }

struct bytes export_batch(const struct exporter *exporter, size_t bytes)
{
    struct bytes all = buf_bytes(&exporter->stream);
    struct effect effect;
    size_t at = all.len <= bytes ? all.len : 0;
    while (at < all.len && at < bytes)
        CHECK(parcel_next(all, &at, &effect) == 0);
    return bytes_make(all.data, at);
}

bool export_acknowledge(struct exporter *exporter, uint64_t position)
{
    if (position < exporter->acknowledged || position - exporter->acknowledged > exporter->stream.len)
        return false;
    if (position > exporter->acknowledged)
        buf_consume(&exporter->stream, (size_t)(position - exporter->acknowledged));
    exporter->acknowledged = position;
    return true;
}

struct export_progress export_progress(const struct exporter *exporter)
{
    return (struct export_progress){exporter->acknowledged, exporter->acknowledged + exporter->stream.len,
                                    exporter->nodes, exporter->failure[0] ? exporter->failure : NULL};
}

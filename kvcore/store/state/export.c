#include "kvcore/store/state/export.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/state/inode_stream.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    PAGE = 64,
    WALK_PAGES = 32,             /* limits one export_walk, because the root may have few names in the slots */
    FORWARD_BYTES_MAX = 1 << 20, /* a larger value is left to the walk */
};

/* Still to be sent: a directory's entries after the cookie `at`, or a byte range of a file. */
struct export_work {
    uint64_t id, at, end;
};

struct exporter {
    const struct store_state *state;
    struct slot_set slots;
    struct mem mem;
    struct radix sent; /* ids of the sent inodes */
    struct buf work;   /* stack of struct export_work */
    struct buf stream; /* starts at the position `acknowledged` */
    uint64_t acknowledged, inodes;
    /* whether the current effect's names are in the slots, and replace a sent inode */
    bool from_inside, to_inside, replaces;
    char failure[ERROR_TEXT_BYTES];
};

static struct inode *find_inode(const struct exporter *exporter, uint64_t id)
{
    return tree_find(exporter->state->tree, id);
}

static bool has_slot(const struct exporter *exporter, int slot)
{
    return slot >= 0 && slot_set_has(&exporter->slots, (unsigned)slot);
}

static const struct spread_dir *spread_of(const struct exporter *exporter, const struct inode *inode)
{
    return tree_spread_of(exporter->state->tree, inode);
}

/* Returns whether the inode's name is in the slots, or the inode is a spread directory that may have such names. */
static bool is_inside(const struct exporter *exporter, const struct inode *inode)
{
    return spread_of(exporter, inode) || has_slot(exporter, tree_inode_slot(exporter->state->tree, inode));
}

static bool is_sent(const struct exporter *exporter, uint64_t id)
{
    return id == ROOT_ID || radix_find(&exporter->sent, id);
}

static void check_result(struct exporter *exporter, int rc)
{
    if (exporter->failure[0])
        return;
    if (rc < 0)
        snprintf(exporter->failure, sizeof exporter->failure, "the source cannot copy the slots: %s", error_text(rc));
    else if (exporter->stream.len > MIGRATION_BACKLOG_BYTES_MAX)
        snprintf(exporter->failure, sizeof exporter->failure,
                 "the slots are written faster than the target can import them");
}

static void put(struct exporter *exporter, const struct effect *effect)
{
    check_result(exporter, inode_stream_put(&exporter->stream, effect));
}

static void mark_sent(struct exporter *exporter, uint64_t id)
{
    check_result(exporter, radix_set(&exporter->sent, &exporter->mem, id, exporter));
    exporter->inodes++;
}

static void add_work(struct exporter *exporter, uint64_t id, uint64_t at, uint64_t end)
{
    check_result(exporter, buf_append(&exporter->work, &(struct export_work){id, at, end}, sizeof(struct export_work)));
}

/* --- sending inodes --- */

static void fail_cross_slot_link(struct exporter *exporter, const struct inode *inode, int other)
{
    char key[KEY_BYTES_MAX];
    int len = tree_key_of(inode, key);
    snprintf(exporter->failure, sizeof exporter->failure,
             "'%.*s' has a name in these slots and one in slot %d; slots joined by hard links must migrate together",
             len < 0     ? 0
             : len < 160 ? len
                         : 160,
             key, other);
}

/* The inode's parent directories must have been sent. */
static void send_inode(struct exporter *exporter, const struct inode *inode)
{
    bool is_created = false;
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name)) {
        if (!inode_embeds_name(inode) && tree_entry_slot(exporter->state->tree, name->dir, dentry_name(name)) < 0)
            continue; /* the name is in an expired directory */
        int rc = is_created ? inode_stream_put_name(&exporter->stream, inode, name)
                            : inode_stream_put_inode(&exporter->stream, inode, name);
        check_result(exporter, rc);
        if (rc > 0)
            add_work(exporter, inode->id, 0, inode_size(inode));
        is_created = true;
    }
    mark_sent(exporter, inode->id);
    if (inode_is_dir(inode))
        add_work(exporter, inode->id, 0, 0);
}

static void ensure_dir_sent(struct exporter *exporter, const struct inode *dir)
{
    while (!exporter->failure[0] && !is_sent(exporter, dir->id)) {
        const struct inode *top = dir;
        while (!is_sent(exporter, inode_dir_dentry(top)->dir->id))
            top = inode_dir_dentry(top)->dir;
        send_inode(exporter, top);
    }
}

/* Sends an inode that has a name in the slots, unless it was already sent. Accepts NULL. */
static void ensure_sent(struct exporter *exporter, const struct inode *inode)
{
    if (!inode || is_sent(exporter, inode->id) || slot_ownership_intent_for(&exporter->state->ownership, inode->id))
        return;
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name)) {
        int slot = tree_entry_slot(exporter->state->tree, name->dir, dentry_name(name));
        if (has_slot(exporter, slot))
            ensure_dir_sent(exporter, name->dir);
        else if (slot >= 0)
            fail_cross_slot_link(exporter, inode, slot);
    }
    if (!exporter->failure[0])
        send_inode(exporter, inode);
}

/* --- forwarding writes --- */

/* Returns whether the name is in the slots. If so, first sends its directory and the inode that it refers to. */
static bool prepare_name(struct exporter *exporter, uint64_t dir_id, struct bytes name, bool *ret_is_at_target)
{
    const struct inode *dir = find_inode(exporter, dir_id);
    if (!dir || !inode_is_dir(dir) || !has_slot(exporter, tree_entry_slot(exporter->state->tree, dir, name)))
        return false;
    const struct inode *inode = tree_lookup(dir, name);
    ensure_dir_sent(exporter, dir);
    ensure_sent(exporter, inode);
    *ret_is_at_target = inode && is_sent(exporter, inode->id);
    return true;
}

void export_before(struct exporter *exporter, const struct effect *effect)
{
    bool has_name = effect->kind == EFFECT_UNLINK || effect->kind == EFFECT_RMDIR || effect->kind == EFFECT_DETACH ||
                    effect->kind == EFFECT_RENAME || effect->kind == EFFECT_LINK ||
                    (effect->kind == EFFECT_CREATE && !(effect->flags & EFFECT_HOLD));
    exporter->from_inside = exporter->to_inside = exporter->replaces = false;

    /* With EFFECT_MIGRATING, the inode is part of a cross-shard rename and is not in the stream. */
    if (exporter->failure[0] || !has_name || effect->flags & EFFECT_MIGRATING)
        return;

    /* The effect applies at the target only if the inodes behind its names are there in their present state. So send
     * them now, and record for export_after what the names referred to. */
    bool is_at_target = false;
    exporter->from_inside = prepare_name(exporter, effect->dir, effect->name, &is_at_target);
    if (effect->kind == EFFECT_RENAME)
        exporter->to_inside = prepare_name(exporter, effect->to_dir, effect->to_name, &exporter->replaces);
    else
        exporter->replaces = is_at_target;

    /* A link also involves an inode that it names only by id. */
    const struct inode *linked = effect->kind == EFFECT_LINK ? find_inode(exporter, effect->id) : NULL;
    if (linked && has_slot(exporter, tree_inode_slot(exporter->state->tree, linked)))
        ensure_sent(exporter, linked);
}

static void forward(struct exporter *exporter, const struct effect *effect)
{
    struct effect copy = *effect;
    copy.flags &= ~(uint32_t)EFFECT_HOLD; /* an unlinked inode stays at the source */
    put(exporter, &copy);
}

static void put_stamp(struct exporter *exporter, uint64_t id)
{
    const struct inode *inode = find_inode(exporter, id);
    if (!spread_of(exporter, inode)) /* export_finish sends the times of spread directories */
        check_result(exporter, inode_stream_put_stamp(&exporter->stream, inode));
}

static void unmark_if_outside(struct exporter *exporter, uint64_t id)
{
    const struct inode *inode = find_inode(exporter, id);
    if (id && !(inode && has_slot(exporter, tree_inode_slot(exporter->state->tree, inode))))
        radix_remove(&exporter->sent, &exporter->mem, id);
}

/* Removes a name at the target, where the effect itself cannot be applied. */
static void put_unlink(struct exporter *exporter, const struct effect *effect, uint64_t dir, struct bytes name)
{
    put(exporter, &(struct effect){.kind = inode_is_dir(effect->ret_inode) ? EFFECT_RMDIR : EFFECT_UNLINK,
                                   .version = effect->version,
                                   .time_ns = effect->time_ns,
                                   .dir = dir,
                                   .name = name});
}

static void withdraw_name(struct exporter *exporter, const struct dentry *name)
{
    const struct inode *inode = dentry_inode(name);
    if (is_sent(exporter, inode->id))
        put(exporter, &(struct effect){.kind = inode_is_dir(inode) ? EFFECT_RMDIR : EFFECT_UNLINK,
                                       .flags = EFFECT_QUIET,
                                       .dir = name->dir->id,
                                       .name = dentry_name(name)});
}

/* Removes everything below an inode at the target, each directory after its entries. No hard link leads outside. */
static void withdraw_contents(struct exporter *exporter, const struct inode *top)
{
    const struct dentry *first = inode_is_dir(top) ? dir_next(inode_dir(top), NULL) : NULL;
    for (const struct dentry *name = first, *next; name; name = next) {
        next = tree_next_in_subtree(top, name);
        for (; dentry_inode(name) != (next ? next->dir : top); name = inode_dir_dentry(name->dir))
            withdraw_name(exporter, name);
    }
    for (const struct dentry *name = first; name; name = tree_next_in_subtree(top, name))
        radix_remove(&exporter->sent, &exporter->mem, dentry_inode(name)->id);
}

static void forward_rename(struct exporter *exporter, const struct effect *effect)
{
    if (exporter->from_inside && exporter->to_inside) {
        forward(exporter, effect);
    } else if (exporter->from_inside) {
        withdraw_contents(exporter, effect->ret_inode);
        put_unlink(exporter, effect, effect->dir, effect->name);
        unmark_if_outside(exporter, effect->ret_inode->id);
    } else if (exporter->to_inside) {
        if (exporter->replaces)
            put_unlink(exporter, effect, effect->to_dir, effect->to_name);
        ensure_sent(exporter, effect->ret_inode);
        put_stamp(exporter, effect->to_dir);
    }
    unmark_if_outside(exporter, effect->ret_other);
}

/* Queues a written byte range for the walk. */
static void forward_range(struct exporter *exporter, const struct effect *effect, uint64_t offset, uint64_t length)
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

static void forward_inode_write(struct exporter *exporter, const struct effect *effect)
{
    struct effect empty = *effect;
    if (effect->kind == EFFECT_COPY && effect->length) { /* the target may not have the source file */
        forward_range(exporter, effect, effect->offset, effect->length);
    } else if (effect->kind == EFFECT_COPY) {
        put_stamp(exporter, effect->id);
    } else if (effect->value.len > FORWARD_BYTES_MAX) {
        empty.value.len = 0;
        if (effect->kind != EFFECT_WRITE)
            forward(exporter, &empty);
        forward_range(exporter, effect, effect->kind == EFFECT_WRITE ? effect->offset : 0, effect->value.len);
    } else {
        forward(exporter, effect);
    }
}

static void forward_name_write(struct exporter *exporter, const struct effect *effect)
{
    if (effect->kind == EFFECT_CREATE) {
        forward_inode_write(exporter, effect);
        mark_sent(exporter, effect->id);
    } else if (effect->kind == EFFECT_LINK && is_sent(exporter, effect->id) && inode_nlink(effect->ret_inode) > 1) {
        forward(exporter, effect);
    } else if (effect->kind == EFFECT_LINK) {
        radix_remove(&exporter->sent, &exporter->mem, effect->id);
        ensure_sent(exporter, effect->ret_inode);
        put_stamp(exporter, effect->dir);
    } else {
        if (exporter->replaces)
            forward(exporter, effect);
        if (!exporter->replaces || effect->kind == EFFECT_DETACH)
            put_stamp(exporter, effect->dir);
        unmark_if_outside(exporter, effect->ret_other);
    }
}

void export_after(struct exporter *exporter, const struct effect *effect)
{
    if (exporter->failure[0] || effect->flags & EFFECT_MIGRATING)
        return;

    switch (effect->kind) {
    case EFFECT_RENAME:
        forward_rename(exporter, effect);
        return;

    case EFFECT_CREATE:
    case EFFECT_LINK:
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        if (exporter->from_inside)
            forward_name_write(exporter, effect);
        else if (effect->ret_inode && effect->ret_other && is_sent(exporter, effect->ret_other) &&
                 has_slot(exporter, tree_inode_slot(exporter->state->tree, effect->ret_inode)))
            put_stamp(exporter, effect->ret_other); /* the inode has lost a name in an expired directory */
        return;

    /* Unlinked inodes stay at the source, and the other effects concern only this shard. */
    case EFFECT_RELEASE:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
    case EFFECT_UPLOADED:
    case EFFECT_DOWNLOADED:
        return;

    /* The other effects modify one inode. If it has not been sent yet, the walk will send its new state. */
    default:
        if (radix_find(&exporter->sent, effect->id) && is_inside(exporter, effect->ret_inode))
            forward_inode_write(exporter, effect);
    }
}

void export_withdraw(struct exporter *exporter, uint64_t id)
{
    const struct inode *inode = is_sent(exporter, id) ? find_inode(exporter, id) : NULL;
    if (inode && tree_inode_slot(exporter->state->tree, inode) >= 0) {
        withdraw_contents(exporter, inode);
        withdraw_name(exporter, inode_first_dentry(inode));
    }
    radix_remove(&exporter->sent, &exporter->mem, id);
}

void export_restore(struct exporter *exporter, uint64_t id)
{
    const struct inode *inode = find_inode(exporter, id);
    if (inode && has_slot(exporter, tree_inode_slot(exporter->state->tree, inode)))
        ensure_sent(exporter, inode);
}

/* --- the walk --- */

static void walk_page(struct exporter *exporter, const struct inode *dir, struct export_work work)
{
    struct dir_scan_entry found[PAGE];
    size_t count = dir_scan(inode_dir(dir), work.at, found, PAGE);
    if (count)
        add_work(exporter, work.id, found[count - 1].cookie, 0);
    for (size_t i = 0; i < count; i++)
        if (!tree_is_outside(exporter->state->tree, &exporter->slots, dir, dentry_name(found[i].dentry)))
            ensure_sent(exporter, dentry_inode(found[i].dentry));
}

static void walk_step(struct exporter *exporter)
{
    struct export_work work;
    exporter->work.len -= sizeof work;
    memcpy(&work, exporter->work.data + exporter->work.len, sizeof work);
    const struct inode *inode = is_sent(exporter, work.id) ? find_inode(exporter, work.id) : NULL;
    if (!inode || !is_inside(exporter, inode))
        return;
    if (inode_is_dir(inode)) {
        walk_page(exporter, inode, work);
        return;
    }
    int rc = inode_stream_put_bytes(&exporter->stream, inode, &work.at, work.end);
    check_result(exporter, rc);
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

/* Returns the number of ids that the target must skip. The replacement for a lost shard aligns its id sequence by
 * temporarily importing one slot, and then receives the lost slots without a migration. The lost shard may have
 * continued from the same sequence as this one, and files that it created may still exist on other shards. The gap
 * differs between migrations, because the lost shard may itself have started with one slot. */
static uint64_t id_gap(const struct slot_ownership *ownership)
{
    struct slot_set owned;
    if (!ownership->migration || slot_set_count(&ownership->migration->slots) != 1)
        return 0;
    slot_map_slots_of(ownership->map, ownership->migration->to, &owned);
    uint64_t scattered = (ownership->map->cluster + ownership->migration->number) * 0x9e3779b97f4a7c15ull;
    return slot_set_count(&owned) ? 0 : (1ull << 26) + (scattered >> 33); /* 2^30 on average */
}

static void put_alignment(struct exporter *exporter)
{
    const struct tree *tree = exporter->state->tree;
    put(exporter, &(struct effect){.kind = EFFECT_ALIGN,
                                   .offset = tree->hash_seed,
                                   .length = tree->base_sequence,
                                   .source_offset = tree_next_sequence(tree) + id_gap(&exporter->state->ownership)});
}

/* Sends the spread directories that the slots concern, ancestors first, or only their times. */
static void send_spread_dirs(struct exporter *exporter, bool only_times)
{
    const struct spread_table *table = exporter->state->tree->spreads;
    for (uint32_t i = 0; table && i < table->count && !exporter->failure[0]; i++) {
        if (!exporter->state->ownership.parts[i].is_migrating)
            continue;
        const struct inode *copy = find_inode(exporter, table->dirs[i].id);
        if (!copy || !spread_of(exporter, copy)) /* possible if a failover with data loss has lost the pin */
            snprintf(exporter->failure, sizeof exporter->failure,
                     "'%.160s' is not the directory that was spread; run `kv cluster spread --undo` for it",
                     table->dirs[i].key.data);
        else if (only_times)
            check_result(exporter, inode_stream_put_stamp(&exporter->stream, copy));
        else
            send_inode(exporter, copy);
    }
}

struct exporter *export_new(const struct store_state *state, const struct slot_set *slots)
{
    struct exporter *exporter = calloc(1, sizeof *exporter);
    if (!exporter)
        return NULL;
    exporter->state = state;
    exporter->slots = *slots;
    put_alignment(exporter);
    /* A target without slots adopts the root's attributes, because new inodes inherit from them. */
    check_result(exporter, inode_stream_put_attrs(&exporter->stream, state->tree->root));
    add_work(exporter, ROOT_ID, 0, 0);
    send_spread_dirs(exporter, false);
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

void export_finish(struct exporter *exporter)
{
    send_spread_dirs(exporter, true);
    put_alignment(exporter);
}

struct bytes export_batch(const struct exporter *exporter, size_t bytes)
{
    struct bytes all = buf_bytes(&exporter->stream);
    struct effect effect;
    size_t at = all.len <= bytes ? all.len : 0;
    while (at < all.len && at < bytes)
        CHECK(inode_stream_next(all, &at, &effect) == 0);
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
                                    exporter->inodes, exporter->failure[0] ? exporter->failure : NULL};
}

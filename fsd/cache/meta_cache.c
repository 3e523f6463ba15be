#include "fsd/cache/meta_cache.h"

#include "kvcore/base/error.h"
#include "kvcore/base/id.h"

#include <assert.h>
#include <stdlib.h>
#include <xxhash.h>

enum { COOKIE_FIRST = 3 }; /* the least that an entry has; below it a listing begins anew (ops_dir.c) */

static_assert((KNOWN_ATTRS & (KNOWN_ATTRS - 1)) == 0 && (KNOWN_DENIED & (KNOWN_DENIED - 1)) == 0, "masks");

static uint64_t mix(uint64_t id)
{
    id = (id ^ id >> 32) * 0x9e3779b97f4a7c15ull;
    return id ^ id >> 32;
}

static uint64_t hash_of(const struct known *known, struct bytes name)
{
    uint64_t hash = XXH3_64bits_withSeed(name.data, name.len, known->seed);
    return hash ? hash : 1;
}

static uint64_t *denied_at(struct known *known, uint64_t dir, uint64_t hash)
{
    return &known->denied[mix(dir + hash) & (KNOWN_DENIED - 1)];
}

/* --- directories --- */

static struct known_dir *dir_find(struct known *known, uint64_t id)
{
    for (size_t i = 0; i < KNOWN_DIRS; i++)
        if (known->dir_ids[i] == id) {
            known->dirs[i].used = ++known->clock;
            return &known->dirs[i];
        }
    return NULL;
}

static void dir_drop(struct known *known, struct known_dir *dir)
{
    if (!dir)
        return;
    known->name_count -= dir->names ? dir->names->count : 0;
    hash_set_free(&dir->names);
    *dir = (struct known_dir){0};
    known->dir_ids[dir - known->dirs] = 0;
}

static struct known_dir *dir_unused_longest(struct known *known)
{
    struct known_dir *dir = known->dirs;
    for (size_t i = 1; i < KNOWN_DIRS; i++)
        if (known->dirs[i].used < dir->used)
            dir = &known->dirs[i];
    return dir;
}

static struct known_dir *dir_begin(struct known *known, uint64_t id, bool whole)
{
    dir_drop(known, dir_find(known, id));
    struct known_dir *dir = dir_unused_longest(known);
    dir_drop(known, dir);
    known->dir_ids[dir - known->dirs] = id;
    *dir = (struct known_dir){.used = ++known->clock, .whole = whole};
    return dir;
}

static void drop_dirs(struct known *known)
{
    for (size_t i = 0; i < KNOWN_DIRS; i++)
        dir_drop(known, &known->dirs[i]);
}

/* Notes a name of the directory. False: there was no room, so all directories were dropped, which is simple and
 * seldom. */
static bool dir_add(struct known *known, struct known_dir *dir, uint64_t hash)
{
    size_t count = dir->names ? dir->names->count : 0;
    if (known->name_count >= KNOWN_NAMES_MAX || !hash_set_add(&dir->names, hash)) {
        drop_dirs(known);
        return false;
    }
    known->name_count += dir->names->count - count;
    return true;
}

static void name_made(struct known *known, uint64_t id, uint64_t hash)
{
    uint64_t *denied = denied_at(known, id, hash);
    struct known_dir *dir = dir_find(known, id);
    if (*denied == hash)
        *denied = 0;
    if (dir)
        dir_add(known, dir, hash);
}

static void name_gone(struct known *known, uint64_t id, uint64_t hash)
{
    struct known_dir *dir = dir_find(known, id);
    size_t count = dir && dir->names ? dir->names->count : 0;
    if (!count)
        return;
    hash_set_remove(&dir->names, hash);
    known->name_count -= count - (dir->names ? dir->names->count : 0);
}

/* --- attributes --- */

static struct kv_attr *attr_at(struct known *known, uint64_t id) { return &known->attrs[mix(id) & (KNOWN_ATTRS - 1)]; }

/* An answer has told a node's attributes, or that the node is gone (mode 0). `now`: nothing newer was told. A node with
 * an expiry is not kept: nobody changes it when it expires, and the server recalls it only when it comes upon it. An
 * answer that is not leased does not end an earlier lease. */
static void learn(struct known *known, const struct kv_attr *attr, bool now)
{
    struct kv_attr *at = attr_at(known, attr->id);
    if (now && attr->leased && !attr->expires_ns)
        *at = *attr;
    else if (at->id == attr->id && (at->version < attr->version || attr->expires_ns || !attr->mode))
        at->id = 0;
}

/* --- life --- */

void known_init(struct known *known, uint64_t seed) { *known = (struct known){.seed = seed}; }

void known_close(struct known *known)
{
    known_trust(known, false);
    free(known->attrs);
    known->attrs = NULL;
}

static void forget_all(struct known *known)
{
    known->breaks++;
    drop_dirs(known);
    for (size_t i = 0; known->attrs && i < KNOWN_ATTRS; i++)
        known->attrs[i].id = 0;
}

void known_trust(struct known *known, bool trusted)
{
    forget_all(known);
    if (trusted && !known->attrs)
        known->attrs = calloc(KNOWN_ATTRS, sizeof *known->attrs);
    known->trusted = trusted && known->attrs;
}

void known_recall(struct known *known, uint64_t id)
{
    known->breaks++;
    if (!known->trusted)
        return;
    if (attr_at(known, id)->id == id)
        attr_at(known, id)->id = 0;
    dir_drop(known, dir_find(known, id));
}

void known_recall_listing(struct known *known, uint64_t id)
{
    struct known_missed *missed = &known->missed[mix(id) & (KNOWN_MISSED - 1)];
    if (id != ROOT_ID)
        return;
    known->is_root_listed = known->root_readdirs > 0;
    if (missed->dir == id)
        missed->count = 0;
}

/* --- requests and answers --- */

static bool lists_root(const struct known_ask *ask) { return ask->op == KV_OP_READDIR && ask->dir == ROOT_ID; }

struct known_ask known_ask(struct known *known, const struct kv_request *request)
{
    const struct kv_op_info *info = kv_op_info(request->op);
    struct known_ask ask = {
        .op = request->op,
        .changes = info->flags & KV_OP_W && info->options & KV_OPT_LEASE,
        .number = ++known->asked,
        .breaks = known->breaks,
    };
    if (request->op == KV_OP_READDIR) {
        ask.dir = request->node.id;
        ask.cookie = request->cookie;
    }
    if (lists_root(&ask)) {
        known->is_root_listed = true;
        known->root_readdirs++;
    }
    if (request->op == KV_OP_STAT && request->node.kind == KV_REF_NAME)
        ask.dir = request->node.id;
    if (!ask.changes || !known->trusted)
        return ask;
    bool goes = request->op == KV_OP_UNLINK || request->op == KV_OP_RMDIR || request->op == KV_OP_RENAME;
    const struct kv_ref *made = goes || request->op == KV_OP_LINK ? &request->target : &request->node;
    if (goes && request->node.kind == KV_REF_NAME && !(request->options & KV_OPT_EXCHANGE)) {
        ask.dir = request->node.id;
        ask.gone = hash_of(known, request->node.name);
    }
    if (made->kind == KV_REF_NAME) {
        ask.to_dir = made->id;
        ask.made = hash_of(known, made->name);
    }
    return ask;
}

/* Does this error say for certain that the server has refused the change, and so changed nothing? */
static bool is_refusal(int error)
{
    return error == -ENOENT || error == -EEXIST || error == -ENOTEMPTY || error == -ENOTDIR || error == -EISDIR ||
           error == -ENODATA || error == -EINVAL || error == -ESTALE || error == -EACCES;
}

/* Is the directory leased, and does its listing show all names? Of one with a link count of 1 the user sees a part, and
 * the other names are EACCES (docs/operating/users.md). */
static bool is_listable(struct known *known, uint64_t dir)
{
    return attr_at(known, dir)->id == dir && attr_at(known, dir)->nlink != 1;
}

/* Have names that do not exist been asked for repeatedly in this directory? The mount point takes more misses, because
 * its listing makes every new top-level key depend on this mount. */
static bool is_missed(struct known *known, uint64_t dir)
{
    const struct known_missed *missed = &known->missed[mix(dir) & (KNOWN_MISSED - 1)];
    return missed->dir == dir && missed->count >= (dir == ROOT_ID ? KNOWN_ROOT_MISSES : 2);
}

static void name_missed(struct known *known, uint64_t dir)
{
    struct known_missed *missed = &known->missed[mix(dir) & (KNOWN_MISSED - 1)];
    if (missed->dir != dir)
        *missed = (struct known_missed){.dir = dir};
    missed->count++;
    if (is_missed(known, dir))
        known->wanted = dir;
}

/* Learns from one page of a listing. The names are kept only while the directory itself is leased. A page may begin
 * before the end of the last one, if the kernel had no room for all of that. */
static void learn_names(struct known *known, const struct known_ask *ask, const struct kv_reply *reply)
{
    struct known_dir *dir = dir_find(known, ask->dir);
    if (!dir && ask->cookie < COOKIE_FIRST && is_listable(known, ask->dir))
        dir = dir_begin(known, ask->dir, false);
    if (!dir || dir->whole || (ask->cookie >= COOKIE_FIRST && ask->cookie > dir->listed))
        return;
    for (size_t i = 0; i < reply->count; i++)
        if (!dir_add(known, dir, hash_of(known, reply->entries[i].name)))
            return;
    if (reply->count)
        dir->listed = reply->entries[reply->count - 1].cookie;
    dir->whole = !reply->count;
    if (reply->count && reply->count < KNOWN_PAGE && is_missed(known, ask->dir))
        known->wanted = ask->dir; /* only an empty page says that the listing has ended */
}

static void learn_changes(struct known *known, const struct known_ask *ask, const struct kv_reply *reply, bool now)
{
    if (!reply->tells_touched || !reply->touched) {
        forget_all(known);
        return;
    }
    for (size_t i = 0; i < reply->touched_count; i++)
        learn(known, &reply->touched[i], now);
    if (ask->gone && now && reply->touched_count) /* rename(2) between two names of one node does nothing */
        name_gone(known, ask->dir, ask->gone);
    if (ask->made)
        name_made(known, ask->to_dir, ask->made);
    if (ask->op == KV_OP_MKDIR && now && reply->attr.leased && reply->attr.nlink != 1)
        dir_begin(known, reply->attr.id, true);
}

void known_answer(struct known *known, const struct known_ask *ask, const struct kv_reply *reply)
{
    bool now = ask->breaks == known->breaks && ask->number > known->latest;
    known->latest = ask->number > known->latest ? ask->number : known->latest;
    if (lists_root(ask))
        known->root_readdirs--;
    if (!known->trusted)
        return;
    if (reply->error) {
        if (ask->op == KV_OP_STAT && ask->dir && reply->error == -ENOENT)
            name_missed(known, ask->dir);
        if (ask->changes && !is_refusal(reply->error))
            forget_all(known); /* the change may have happened, or may happen yet */
        return;
    }
    if (ask->op == KV_OP_READDIR && now)
        learn_names(known, ask, reply);
    if (reply->kind == KV_REPLY_ATTR)
        learn(known, &reply->attr, now);
    for (size_t i = 0; reply->kind == KV_REPLY_ENTRIES && reply->shape == KV_ENTRY_COOKIE_ATTR && i < reply->count; i++)
        learn(known, &reply->entries[i].attr, now);
    if (ask->changes)
        learn_changes(known, ask, reply, now);
}

bool known_wants_page(struct known *known, struct kv_request *ret_request)
{
    uint64_t id = known->wanted;
    known->wanted = 0;
    if (!known->trusted || !id || !is_listable(known, id))
        return false;
    const struct known_dir *dir = dir_find(known, id);
    if (dir && (dir->whole || (dir->names && dir->names->count >= KNOWN_LISTED_MAX)))
        return false;
    *ret_request = (struct kv_request){.op = KV_OP_READDIR,
                                       .options = KV_OPT_LIMIT,
                                       .node = kv_ref_id(id),
                                       .cookie = dir ? dir->listed : 0,
                                       .limit = KNOWN_PAGE};
    return true;
}

/* --- what is known --- */

const struct kv_attr *known_attr(struct known *known, uint64_t id)
{
    if (!known->trusted || attr_at(known, id)->id != id)
        return NULL;
    known->answered++;
    return attr_at(known, id);
}

bool known_plain(struct known *known, uint64_t id)
{
    if (!known->trusted || attr_at(known, id)->id != id || !attr_at(known, id)->plain)
        return false;
    known->answered++;
    return true;
}

bool known_absent(struct known *known, uint64_t id, struct bytes name)
{
    const struct known_dir *dir = known->trusted ? dir_find(known, id) : NULL;
    if (!dir || !dir->whole)
        return false;
    uint64_t hash = hash_of(known, name), *denied = denied_at(known, id, hash);
    if (hash_set_has(dir->names, hash) || *denied == hash)
        return false;
    *denied = hash;
    known->answered++;
    return true;
}

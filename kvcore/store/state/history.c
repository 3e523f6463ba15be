/* A block holds events one after the other, each aligned to 8 bytes:
 *
 *   struct head | key | to | padding
 */
#include "kvcore/store/state/history.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

enum { HISTORY_BLOCK_BYTES = 1 << 16, HISTORY_BLOCKS_MIN = 2, QUIET_PART = 8 };

struct history_block {
    uint64_t last_index;
    size_t len;
    char bytes[HISTORY_BLOCK_BYTES - 16];
};

struct head {
    uint64_t index;
    int64_t time_ns;
    uint16_t key_len, to_len;
    uint8_t kind, dir;
};

static_assert(sizeof(struct history_block) == HISTORY_BLOCK_BYTES, "a block is a power of two");
static_assert(sizeof(struct head) + 2 * (KEY_BYTES_MAX + 1) < HISTORY_BLOCK_BYTES / 3, "every event fits a block");

static struct history_block *block_of(const struct history *history, uint64_t number)
{
    return history->blocks[number % history->max];
}

int history_init(struct history *history, uint64_t bytes_max)
{
    *history = (struct history){0};
    if (bytes_max == 0)
        return 0;
    history->max = bytes_max / HISTORY_BLOCK_BYTES;
    history->max = history->max < HISTORY_BLOCKS_MIN ? HISTORY_BLOCKS_MIN : history->max;
    history->blocks = calloc(history->max, sizeof *history->blocks);
    return history->blocks ? 0 : -ENOMEM;
}

void history_begin(struct history *history, uint64_t index)
{
    CHECK(history->events == 0);
    history->floor = history->index = index;
}

void history_close(struct history *history)
{
    for (; history->first < history->end; history->first++)
        free(block_of(history, history->first));
    free(history->blocks);
    *history = (struct history){0};
}

/* --- writing --- */

static size_t event_bytes(size_t key_len, size_t to_len)
{
    return (sizeof(struct head) + key_len + to_len + 7) & ~(size_t)7;
}

static uint64_t blocks_to_keep(const struct history *history)
{
    uint64_t quiet = history->max / QUIET_PART;
    if (history->end < history->wanted)
        return history->max;
    return quiet < HISTORY_BLOCKS_MIN ? HISTORY_BLOCKS_MIN : quiet;
}

/* Adds a block: a new one, or the oldest once the bound is reached. */
static struct history_block *add_block(struct history *history)
{
    struct history_block *block = NULL;
    for (uint64_t keep = blocks_to_keep(history); history->end - history->first >= keep; history->first++) {
        free(block);
        block = block_of(history, history->first);
        history->floor = block->last_index;
    }
    if (!block)
        block = malloc(sizeof *block);
    history->last = NULL;
    if (!block)
        return NULL;
    history->blocks[history->end++ % history->max] = block;
    history->last = block;
    block->len = 0;
    return block;
}

/* A key in two parts: the directory's key with a '/' behind it (empty in the root), and the name in that directory. */
struct key {
    struct bytes dir, name;
};

static void note(struct history *history, const struct effect *effect, enum history_kind kind, bool dir,
                 const struct key *key, struct bytes to)
{
    size_t key_len = key->dir.len + key->name.len, bytes = event_bytes(key_len, to.len);
    struct history_block *block = history->last;
    if (!block || block->len + bytes > sizeof block->bytes)
        block = add_block(history);
    if (!block) {
        history->floor = effect->version;
        return;
    }
    char *at = block->bytes + block->len;
    /* Written in place. A copy made first would be read back at once, which would wait for all earlier stores. */
    *(struct head *)(void *)at =
        (struct head){effect->version, effect->time_ns, (uint16_t)key_len, (uint16_t)to.len, (uint8_t)kind, dir};
    at += sizeof(struct head);
    if (key->dir.len)
        memcpy(at, key->dir.data, key->dir.len);
    if (key->name.len)
        memcpy(at + key->dir.len, key->name.data, key->name.len);
    if (to.len)
        memcpy(at + key_len, to.data, to.len);
    block->len += bytes;
    __builtin_prefetch(at + 2 * bytes, 1); /* the event after the next goes here, into memory that is in no cache */
    block->last_index = effect->version;
    history->events++;
    history->events_of_index++;
    history->bytes_of_index += bytes;
}

/* Finds the key of a name in a directory, borrowed until the next call. False: the name has no key, or one that is too
 * long. */
static bool find_key(const struct tree *tree, const struct node *dir, struct bytes name, struct key *ret_key)
{
    if (!dir)
        return false;
    const struct dir_path *path = dir_path_of(tree, dir);
    *ret_key = (struct key){{path->key, path->len}, name};
    return path->top == tree->root && path->len + name.len <= KEY_BYTES_MAX;
}

static void note_name(struct history *history, const struct tree *tree, const struct effect *effect,
                      enum history_kind kind, bool dir)
{
    struct key key;
    if (find_key(tree, tree_find(tree, effect->dir), effect->name, &key))
        note(history, effect, kind, dir, &key, (struct bytes){0});
}

/* Has this request already reported a change of the node that covers this one? A created node is not reported as
 * changed too, and a changed value implies changed times. */
static bool is_told(const struct history *history, const struct node *node, enum history_kind kind)
{
    return history->events_of_index && history->last_id == node->id && history->last_kind <= kind;
}

static void note_node(struct history *history, const struct tree *tree, const struct effect *effect,
                      enum history_kind kind)
{
    const struct node *node = effect->ret_inode;
    struct key key = {0};
    if (!node || is_told(history, node, kind))
        return;
    history->last_id = node->id;
    history->last_kind = kind;
    if (node->id == ROOT_ID) {
        note(history, effect, kind, true, &key, (struct bytes){0});
    } else if (!(node->flags & NODE_LINKED)) {
        if (find_key(tree, node->dentry.dir, dentry_name(&node->dentry), &key))
            note(history, effect, kind, false, &key, (struct bytes){0});
    } else {
        const struct link *link = node_ext(node)->links;
        for (int left = HISTORY_NAMES_MAX; link && left > 0; left--, link = link->next)
            if (find_key(tree, link->dentry.dir, dentry_name(&link->dentry), &key))
                note(history, effect, kind, node_is_dir(node), &key, (struct bytes){0});
    }
}

static void note_rename(struct history *history, const struct tree *tree, const struct effect *effect)
{
    bool both = effect->flags & EFFECT_EXCHANGE, dir = node_is_dir(effect->ret_inode);
    const struct node *to_dir = tree_find(tree, effect->to_dir);
    const struct node *other = both ? tree_find(tree, effect->ret_other) : NULL;
    struct key key;
    if (effect->ret_inode->version != effect->version)
        return; /* both names belong to one file: rename(2) does nothing */
    dir = dir || (other && node_is_dir(other));
    if (!find_key(tree, to_dir, effect->to_name, &key))
        return;
    memcpy(mempcpy(history->to, key.dir.data, key.dir.len), key.name.data, key.name.len);
    struct bytes to = {history->to, key.dir.len + key.name.len};
    if (find_key(tree, tree_find(tree, effect->dir), effect->name, &key))
        note(history, effect, both ? HISTORY_EXCHANGE : HISTORY_RENAME, dir, &key, to);
}

static enum history_kind removal(const struct effect *effect)
{
    if (effect->flags & EFFECT_EXPIRED)
        return HISTORY_EXPIRE;
    return effect->flags & EFFECT_EVICTED ? HISTORY_EVICT : HISTORY_REMOVE;
}

void history_note(struct history *history, const struct tree *tree, const struct effect *effect)
{
    if (effect->flags & EFFECT_MIGRATING)
        history->last_id = 0; /* a directory may come back with another key */
    if (!history->max || effect->flags & EFFECT_MIGRATING)
        return;
    switch (effect->kind) {
    case EFFECT_CREATE:
        if (effect->flags & EFFECT_HOLD)
            return;
        /* fall through */
    case EFFECT_LINK:
        note_name(history, tree, effect, HISTORY_CREATE, effect->kind == EFFECT_CREATE && S_ISDIR(effect->mode));
        history->last_id = effect->id;
        history->last_kind = HISTORY_CREATE;
        return;
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        note_name(history, tree, effect, removal(effect), effect->kind != EFFECT_UNLINK);
        history->last_id = 0;
        return;
    case EFFECT_RENAME:
        note_rename(history, tree, effect);
        history->last_id = 0;
        return;
    case EFFECT_SET:
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
    case EFFECT_PUNCH:
    case EFFECT_COPY:
        note_node(history, tree, effect, HISTORY_CHANGE);
        return;
    case EFFECT_ATTR:
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
    case EFFECT_EXPIRE:
        if (!(effect->flags & EFFECT_QUIET))
            note_node(history, tree, effect, HISTORY_ATTR);
        return;
    case EFFECT_RELEASE:
    case EFFECT_RESTORE_TIMES:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
        return;
    }
}

/* If a request has more events than fit an answer, none of them is reported. */
void history_note_mark(struct history *history, const struct effect *effect, const struct history_mark *mark)
{
    const struct key key = {.name = bytes_make((const char *)mark, sizeof *mark)};
    if (history->max)
        note(history, effect, HISTORY_MARK, false, &key, (struct bytes){0});
}

void history_end(struct history *history, uint64_t index)
{
    history->index = index;
    if (!history->max || history->events_of_index > HISTORY_EVENTS_OF_INDEX_MAX ||
        history->bytes_of_index > HISTORY_BYTES_OF_INDEX_MAX)
        history->floor = index;
    history->events_of_index = history->bytes_of_index = 0;
}

void history_skip(struct history *history, uint64_t after, uint64_t index)
{
    struct history_gap *gaps = history->gaps;
    if (gaps[HISTORY_GAPS_MAX - 1].index > history->floor)
        history->floor = gaps[HISTORY_GAPS_MAX - 1].index;
    memmove(&gaps[1], &gaps[0], (HISTORY_GAPS_MAX - 1) * sizeof gaps[0]);
    gaps[0] = (struct history_gap){after, index};
}

/* --- reading --- */

bool history_lost(const struct history *history, uint64_t since)
{
    for (int i = 0; i < HISTORY_GAPS_MAX; i++)
        if (since > history->gaps[i].after && since < history->gaps[i].index)
            return true;
    return false;
}

static size_t read_head(const struct history_block *block, size_t at, struct head *ret_head)
{
    memcpy(ret_head, block->bytes + at, sizeof *ret_head);
    return event_bytes(ret_head->key_len, ret_head->to_len);
}

void history_want(struct history *history) { history->wanted = history->end + history->max; }

int history_find(struct history *history, uint64_t since, struct history_place *ret_place)
{
    history_want(history);
    if (since < history->floor || since > history->index || history_lost(history, since))
        return -ERANGE;
    uint64_t from = history->first, end = history->end;
    while (from < end) { /* find the first block that ends after `since` */
        uint64_t middle = from + (end - from) / 2;
        if (block_of(history, middle)->last_index <= since)
            from = middle + 1;
        else
            end = middle;
    }
    struct history_place place = {from, 0};
    struct head head;
    if (from < history->end)
        for (size_t bytes; (bytes = read_head(block_of(history, from), place.at, &head)), head.index <= since;)
            place.at += bytes;
    *ret_place = place;
    return 0;
}

int history_next(const struct history *history, struct history_place *place, struct history_event *ret_event)
{
    if (place->block < history->first)
        return -ERANGE;
    if (place->block < history->end && place->at == block_of(history, place->block)->len &&
        place->block + 1 < history->end) {
        place->block++;
        place->at = 0;
    }
    if (place->block == history->end || place->at == block_of(history, place->block)->len)
        return 0;
    const struct history_block *block = block_of(history, place->block);
    const char *key = block->bytes + place->at + sizeof(struct head);
    struct head head;
    place->at += read_head(block, place->at, &head);
    *ret_event = (struct history_event){head.index, head.time_ns,        head.kind,
                                        head.dir,   {key, head.key_len}, {key + head.key_len, head.to_len}};
    return 1;
}

struct history_mark history_mark_of(const struct history_event *event)
{
    struct history_mark mark;
    CHECK(event->kind == HISTORY_MARK && event->key.len == sizeof mark);
    memcpy(&mark, event->key.data, sizeof mark);
    return mark;
}

struct history_place history_here(const struct history *history)
{
    if (!history->last)
        return (struct history_place){history->end, 0};
    return (struct history_place){history->end - 1, history->last->len};
}

/* Is `key` the key `of`, or below it? */
static bool is_below(struct bytes key, struct bytes of)
{
    return of.len == 0 || (key.len >= of.len && memcmp(key.data, of.data, of.len) == 0 &&
                           (key.len == of.len || key.data[of.len] == '/'));
}

bool history_concerns(const struct history_event *event, struct bytes prefix)
{
    if (is_below(event->key, prefix))
        return true;
    if (event->kind == HISTORY_EXPIRE) /* an expired directory takes everything below it along */
        return event->dir && is_below(prefix, event->key);
    if (event->kind != HISTORY_RENAME && event->kind != HISTORY_EXCHANGE)
        return false;
    return is_below(event->to, prefix) || (event->dir && (is_below(prefix, event->key) || is_below(prefix, event->to)));
}

const char *history_kind_name(enum history_kind kind)
{
    static const char *const names[] = {
#define X(symbol, name) [HISTORY_##symbol] = name,
        HISTORY_KIND_LIST(X)
#undef X
    };
    return names[kind];
}

uint64_t history_memory_bytes(const struct history *history)
{
    return history->max * sizeof *history->blocks + (history->end - history->first) * HISTORY_BLOCK_BYTES;
}

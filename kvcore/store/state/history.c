/* A block holds consecutive events, each aligned to 8 bytes:
 *
 *   struct event_header | key | to | id of the directory of `to`, if there is a `to` | padding
 */
#include "kvcore/store/state/history.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

enum { HISTORY_BLOCK_BYTES = 1 << 16, HISTORY_BLOCKS_MIN = 2, IDLE_DIVISOR = 8 };

struct history_block {
    uint64_t last_index;
    size_t len;
    char bytes[HISTORY_BLOCK_BYTES - 16];
};

struct event_header {
    uint64_t index;
    int64_t time_ns;
    uint64_t id, parent;
    uint16_t key_len, to_len, mode;
    uint8_t kind, flags;
};

/* The flags of a header. The bits from SIDE_SHIFT up are an enum history_side. */
enum { IS_DIR = 1, IS_CLOSED = 2, IS_MOVED = 4, SIDE_SHIFT = 3 };

static_assert(sizeof(struct history_block) == HISTORY_BLOCK_BYTES, "a block is a power of two");
static_assert(sizeof(struct event_header) + 2 * (KEY_BYTES_MAX + 1) < HISTORY_BLOCK_BYTES / 3,
              "every event fits a block");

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
    return (sizeof(struct event_header) + key_len + (to_len ? to_len + sizeof(uint64_t) : 0) + 7) & ~(size_t)7;
}

static uint64_t blocks_to_keep(const struct history *history)
{
    uint64_t idle = history->max / IDLE_DIVISOR;
    if (history->end < history->full_size_until)
        return history->max;
    return idle < HISTORY_BLOCKS_MIN ? HISTORY_BLOCKS_MIN : idle;
}

/* Appends a block, reusing the oldest one at the size limit. */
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

/* A key in two parts: the directory's key with a trailing '/' (empty for the root), and the name in that directory. */
struct split_key {
    struct bytes dir, name;
    uint64_t dir_id; /* 0 if unknown */
};

/* Returns the flags of a file's event. IS_CLOSED tells a watcher that the file is complete, and that no `close`
 * follows. */
static unsigned file_flags(const struct effect *effect)
{
    switch (effect->kind) {
    case EFFECT_SET:
        return effect->flags & EFFECT_OPEN ? 0 : IS_CLOSED;
    case EFFECT_CREATE: /* a mount creates only empty files */
        return S_ISREG(effect->mode) && (effect->value.len || effect->flags & EFFECT_CLOSED) ? IS_CLOSED : 0;
    case EFFECT_WRITE:
        return effect->flags & EFFECT_CLOSED ? IS_CLOSED : 0;

    /* A file that was written under a temporary name in this record replaces its target whole. */
    case EFFECT_RENAME:
        return effect->flags & EFFECT_TEMPORARY ? IS_CLOSED : 0;

    default:
        /* A file that is renamed from another shard arrives as a link, without an event for its old name here. */
        return effect->flags & EFFECT_MOVED ? IS_MOVED : 0;
    }
}

/* Appends one event with the index and time of the effect. `to` is the new key of a rename or exchange, and otherwise
 * empty. At the size limit, this discards the oldest block. */
static void append_event(struct history *history, const struct effect *effect, enum history_kind kind, bool dir,
                         const struct split_key *key, struct bytes to)
{
    const struct inode *inode = effect->ret_inode;
    size_t key_len = key->dir.len + key->name.len, bytes = event_bytes(key_len, to.len);

    struct history_block *block = history->last;
    if (!block || block->len + bytes > sizeof block->bytes)
        block = add_block(history);
    if (!block) {
        /* Without memory the event is lost. Raising the floor gives its watchers -ERANGE instead of a silent gap. */
        history->floor = effect->version;
        return;
    }

    /* A directory's cross-shard rename is a removal at the source, and a rename from a temporary name at the target. */
    enum history_side side = HISTORY_LOCAL;
    if (history->other_key_len && kind == HISTORY_RENAME)
        side = effect->kind == EFFECT_RMDIR ? HISTORY_SOURCE : HISTORY_TARGET;

    /* Write the header in place. A temporary would be read back immediately, which stalls on all earlier stores. */
    char *at = block->bytes + block->len;
    *(struct event_header *)(void *)at = (struct event_header){
        .index = effect->version,
        .time_ns = effect->time_ns,
        .id = inode ? inode->id : effect->ret_other,
        .parent = key->dir_id,
        .key_len = (uint16_t)key_len,
        .to_len = (uint16_t)to.len,
        .mode = inode ? inode->mode : 0,
        .kind = (uint8_t)kind,
        .flags = (uint8_t)((dir ? IS_DIR : file_flags(effect)) | side << SIDE_SHIFT),
    };

    at += sizeof(struct event_header);
    if (key->dir.len)
        memcpy(at, key->dir.data, key->dir.len);
    if (key->name.len)
        memcpy(at + key->dir.len, key->name.data, key->name.len);
    if (to.len)
        memcpy(mempcpy(at + key_len, to.data, to.len), &effect->to_dir, sizeof effect->to_dir);
    block->len += bytes;

    /* the event after the next is written here, and this memory is not cached */
    __builtin_prefetch(at + 2 * bytes, 1);

    block->last_index = effect->version;
    history->events++;
    history->events_of_index++;
    history->bytes_of_index += bytes;
}

/* Finds the key of a name in a directory; the result is valid until the next call. Returns false if the name has no key
 * or the key is too long. */
static bool find_key(const struct tree *tree, const struct inode *dir, struct bytes name, struct split_key *ret_key)
{
    if (!dir)
        return false;
    const struct dir_path *path = dir_path_of(tree, dir);
    *ret_key = (struct split_key){{path->key, path->len}, name, dir->id};
    return path->top == tree->root && path->len + name.len <= KEY_BYTES_MAX;
}

static void record_name(struct history *history, const struct tree *tree, const struct effect *effect,
                        enum history_kind kind, bool dir)
{
    struct split_key key;
    struct bytes to = {history->other_key, effect->kind == EFFECT_RMDIR ? history->other_key_len : 0};
    if (find_key(tree, effect->ret_dir, effect->name, &key))
        append_event(history, effect, to.len ? HISTORY_RENAME : kind, dir, &key, to);
}

/* Returns whether this request already has an event for the inode that implies this one: CREATE implies CHANGE, and
 * CHANGE implies ATTR. */
static bool is_already_recorded(const struct history *history, const struct inode *inode, enum history_kind kind)
{
    return history->events_of_index && history->last_id == inode->id && history->last_kind <= kind;
}

static void record_inode(struct history *history, const struct tree *tree, const struct effect *effect,
                         enum history_kind kind)
{
    const struct inode *inode = effect->ret_inode;
    struct split_key key = {0};
    if (!inode || is_already_recorded(history, inode, kind))
        return;
    history->last_id = inode->id;
    history->last_kind = kind;
    if (inode->id == ROOT_ID) {
        append_event(history, effect, kind, true, &key, (struct bytes){0});
    } else {
        const struct dentry *name = inode_first_dentry(inode);
        for (int left = HISTORY_NAMES_MAX; name && left > 0; left--, name = inode_next_dentry(name))
            if (find_key(tree, name->dir, dentry_name(name), &key))
                append_event(history, effect, kind, inode_is_dir(inode), &key, (struct bytes){0});
    }
}

static void record_rename(struct history *history, const struct tree *tree, const struct effect *effect)
{
    bool both = effect->flags & EFFECT_EXCHANGE, dir = inode_is_dir(effect->ret_inode);
    const struct inode *to_dir = tree_find(tree, effect->to_dir);
    const struct inode *other = both ? tree_find(tree, effect->ret_other) : NULL;
    struct split_key key;
    if (effect->ret_inode->version != effect->version)
        return; /* both names refer to the same file, so rename(2) does nothing */
    dir = dir || (other && inode_is_dir(other));
    if (!find_key(tree, to_dir, effect->to_name, &key))
        return;
    memcpy(mempcpy(history->to, key.dir.data, key.dir.len), key.name.data, key.name.len);
    struct bytes to = {history->to, key.dir.len + key.name.len};
    key = (struct split_key){.name = {history->other_key, history->other_key_len}};
    if (key.name.len || find_key(tree, tree_find(tree, effect->dir), effect->name, &key))
        append_event(history, effect, both ? HISTORY_EXCHANGE : HISTORY_RENAME, dir, &key, to);
}

static enum history_kind removal_kind(const struct effect *effect)
{
    if (effect->flags & EFFECT_EXPIRED)
        return HISTORY_EXPIRE;
    return effect->flags & EFFECT_EVICTED ? HISTORY_EVICT : HISTORY_REMOVE;
}

void history_record(struct history *history, const struct tree *tree, const struct effect *effect)
{
    if (effect->flags & EFFECT_MIGRATING)
        history->last_id = 0; /* a directory may migrate back under another key */
    if (!history->max || effect->flags & EFFECT_MIGRATING)
        return;

    /* Watchers never see a temporary name. To them, its rename is a change of the target. */
    if (effect->flags & EFFECT_TEMPORARY) {
        if (effect->kind == EFFECT_RENAME)
            record_inode(history, tree, effect, HISTORY_CHANGE);
        return;
    }

    /* `last_id` suppresses further events of one inode (is_already_recorded). A removal or rename resets it, because
     * a later write must be reported under the names that the inode has then. */
    switch (effect->kind) {
    case EFFECT_CREATE:
        if (effect->flags & EFFECT_HOLD)
            return; /* an unlinked file has no key */
        [[fallthrough]];
    case EFFECT_LINK:
        record_name(history, tree, effect, HISTORY_CREATE, effect->kind == EFFECT_CREATE && S_ISDIR(effect->mode));
        history->last_id = effect->id;
        history->last_kind = HISTORY_CREATE;
        return;

    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        record_name(history, tree, effect, removal_kind(effect), effect->kind != EFFECT_UNLINK);
        history->last_id = 0;
        return;

    case EFFECT_RENAME:
        record_rename(history, tree, effect);
        history->last_id = 0;
        return;

    case EFFECT_SET:
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
    case EFFECT_PUNCH:
    case EFFECT_COPY:
        record_inode(history, tree, effect, HISTORY_CHANGE);
        return;

    case EFFECT_ATTR:
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
    case EFFECT_EXPIRE:
        /* A quiet effect is no change that a watcher could see, but it may carry a mount's `close`. */
        if (!(effect->flags & EFFECT_QUIET))
            record_inode(history, tree, effect, HISTORY_ATTR);
        else if (effect->flags & EFFECT_CLOSED)
            record_inode(history, tree, effect, HISTORY_CLOSE);
        return;

    case EFFECT_RELEASE:
    case EFFECT_RESTORE_TIMES:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
    case EFFECT_UPLOADED:
    case EFFECT_DOWNLOADED:
        return;
    }
}

void history_set_other_key(struct history *history, struct bytes key)
{
    history->other_key_len = key.len;
    if (key.len)
        memcpy(history->other_key, key.data, key.len);
}

void history_record_marker(struct history *history, const struct effect *effect, const struct history_marker *marker)
{
    const struct split_key key = {.name = bytes_make((const char *)marker, sizeof *marker)};
    if (history->max)
        append_event(history, effect, HISTORY_MARKER, false, &key, (struct bytes){0});
}

void history_end(struct history *history, uint64_t index)
{
    history->index = index;
    if (!history->max || history->events_of_index > HISTORY_EVENTS_OF_INDEX_MAX ||
        history->bytes_of_index > HISTORY_BYTES_OF_INDEX_MAX)
        history->floor = index;
    history->events_of_index = history->bytes_of_index = history->other_key_len = 0;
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

bool history_is_in_gap(const struct history *history, uint64_t since)
{
    for (int i = 0; i < HISTORY_GAPS_MAX; i++)
        if (since > history->gaps[i].after && since < history->gaps[i].index)
            return true;
    return false;
}

static size_t read_header(const struct history_block *block, size_t at, struct event_header *ret_header)
{
    memcpy(ret_header, block->bytes + at, sizeof *ret_header);
    return event_bytes(ret_header->key_len, ret_header->to_len);
}

void history_expect_reader(struct history *history) { history->full_size_until = history->end + history->max; }

int history_find(struct history *history, uint64_t since, struct history_cursor *ret_cursor)
{
    history_expect_reader(history);
    if (since < history->floor || since > history->index || history_is_in_gap(history, since))
        return -ERANGE;
    uint64_t from = history->first, end = history->end;
    while (from < end) { /* find the first block that ends after `since` */
        uint64_t middle = from + (end - from) / 2;
        if (block_of(history, middle)->last_index <= since)
            from = middle + 1;
        else
            end = middle;
    }
    struct history_cursor cursor = {from, 0};
    struct event_header header;
    if (from < history->end)
        for (size_t bytes; (bytes = read_header(block_of(history, from), cursor.at, &header)), header.index <= since;)
            cursor.at += bytes;
    *ret_cursor = cursor;
    return 0;
}

int history_next(const struct history *history, struct history_cursor *cursor, struct history_event *ret_event)
{
    if (cursor->block < history->first)
        return -ERANGE;
    if (cursor->block < history->end && cursor->at == block_of(history, cursor->block)->len &&
        cursor->block + 1 < history->end) {
        cursor->block++;
        cursor->at = 0;
    }
    if (cursor->block == history->end || cursor->at == block_of(history, cursor->block)->len)
        return 0;
    const struct history_block *block = block_of(history, cursor->block);
    const char *key = block->bytes + cursor->at + sizeof(struct event_header);
    struct event_header header;
    cursor->at += read_header(block, cursor->at, &header);
    *ret_event = (struct history_event){
        .index = header.index,
        .time_ns = header.time_ns,
        .kind = header.kind,
        .dir = header.flags & IS_DIR,
        .key = {key, header.key_len},
        .to = {key + header.key_len, header.to_len},
        .side = header.flags >> SIDE_SHIFT,
        .id = header.id,
        .parent = header.parent,
        .mode = header.mode,
        .closed = header.flags & IS_CLOSED,
        .moved = header.flags & IS_MOVED,
    };
    if (header.to_len)
        memcpy(&ret_event->to_parent, key + header.key_len + header.to_len, sizeof ret_event->to_parent);
    return 1;
}

struct history_marker history_marker_of(const struct history_event *event)
{
    struct history_marker marker;
    CHECK(event->kind == HISTORY_MARKER && event->key.len == sizeof marker);
    memcpy(&marker, event->key.data, sizeof marker);
    return marker;
}

struct history_cursor history_tail(const struct history *history)
{
    if (!history->last)
        return (struct history_cursor){history->end, 0};
    return (struct history_cursor){history->end - 1, history->last->len};
}

/* Returns whether `key` equals `of` or is below it. */
static bool is_below(struct bytes key, struct bytes of)
{
    return of.len == 0 || (key.len >= of.len && memcmp(key.data, of.data, of.len) == 0 &&
                           (key.len == of.len || key.data[of.len] == '/'));
}

bool history_event_matches(const struct history_event *event, struct bytes prefix)
{
    if (is_below(event->key, prefix))
        return true;
    if (event->kind == HISTORY_EXPIRE) /* the expiry of a directory removes everything below it */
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

/* The handler of `du`, which adds up the memory below a key.
 *
 * One request walks a bounded part of the subtree, depth first and in hash order, and returns a cursor. The cursor has
 * the position and the sums so far, so the node keeps no state, and a walk continues after a failover or a slot
 * migration. An entry that exists throughout the walk, under one name, is counted exactly once.
 *
 *   varints   the file in progress: id, next chunk, bytes so far (all 0 if there is none)
 *             bytes, keys and dirs for each level from 0 to `depth`; those below the position are 0
 *   string    the position: each open directory's name and a '/', then the last name that was counted in the deepest
 *
 * An entry is reported when it is complete. A request reports only its `limit` largest entries, among which are those
 * of the `limit` largest of the whole walk. It also reports every spread directory, whose parts the client adds up.
 */
#include "kvcore/auth/observation.h"
#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/dir_filter.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/state/effective_perm.h"
#include "kvcore/tree/footprint.h"

#include <stdlib.h>

enum {
    SCAN_ENTRIES = 64, /* the least that dir_scan accepts; what follows a subdirectory is scanned again */
    /* A unit of work is about one directory entry or one chunk. */
    PAGE_WORK = 2048,
    FILTER_WORK = 512,
    KEY_BYTES_PER_WORK = 64,
    /* Only renames can make a key longer than KEY_BYTES_MAX. The walk does not descend beyond this length. */
    POSITION_BYTES_MAX = 4 * KEY_BYTES_MAX,
};

struct usage {
    uint64_t bytes, keys, dirs;
};

struct du_entry {
    struct usage usage;
    size_t key_at, key_len; /* in walk->keys */
    bool is_part;           /* this shard's part of a spread directory */
};

struct walk {
    struct exec *exec;
    const struct user *user; /* NULL if the whole tree is visible */
    size_t depth;            /* the deepest level that is reported */
    const struct inode *dir; /* the deepest open directory */
    size_t level;            /* of `dir`; the request's key is at level 0 */
    size_t readable_level;   /* the user may read everything from this level on; SIZE_MAX if `dir` is traverse-only */
    size_t dir_len, len;     /* length of the open directories in `position`, and of all of it */
    char position[POSITION_BYTES_MAX + NAME_BYTES_MAX + 1];
    struct usage sums[DU_DEPTH_MAX + 1]; /* for each open directory, including those that are open below it */
    struct {
        uint64_t id, next_chunk, bytes;
    } file;
    size_t work;
    struct buf entries, keys;
    int error;
};

/* --- counting --- */

static void add_usage(struct walk *walk, struct usage usage)
{
    for (size_t level = 0; level <= walk->level && level <= walk->depth; level++) {
        walk->sums[level].bytes += usage.bytes;
        walk->sums[level].keys += usage.keys;
        walk->sums[level].dirs += usage.dirs;
    }
}

/* Reports the entry at the position. */
static void report(struct walk *walk, struct usage usage, bool is_part)
{
    const struct du_entry entry = {usage, walk->keys.len, walk->len, is_part};
    if (buf_append(&walk->keys, walk->position, walk->len) < 0 || buf_append(&walk->entries, &entry, sizeof entry) < 0)
        walk->error = -ENOMEM;
    walk->work += walk->len / KEY_BYTES_PER_WORK;
}

static void set_last_name(struct walk *walk, struct bytes name)
{
    memcpy(walk->position + walk->dir_len, name.data, name.len);
    walk->len = walk->dir_len + name.len;
}

/* Measures a file, or as many of its chunks as the page allows. Returns false if the next page must continue. Each
 * name of a file gets an equal share, so the file counts once without a table of the files that were seen. */
static bool measure_file(struct walk *walk, const struct inode *file, const struct dentry *name,
                         struct usage *ret_usage)
{
    if (walk->file.id != file->id) {
        walk->file.id = file->id;
        walk->file.next_chunk = 0;
        walk->file.bytes = footprint_of_inode(walk->exec->tree, file) + inode_cold_bytes(file);
    }
    if (file->flags & INODE_ROPE) {
        size_t chunks = rope_add_memory(&inode_ext(file)->rope, PAGE_WORK, &walk->file.next_chunk, &walk->file.bytes);
        walk->work += chunks;
        if (chunks == PAGE_WORK)
            return false;
    }
    uint64_t names = inode_nlink(file) ? inode_nlink(file) : 1;
    *ret_usage = (struct usage){.bytes = (walk->file.bytes + names / 2) / names + footprint_of_name(name), .keys = 1};
    walk->file.id = 0;
    return true;
}

/* The size of a traverse-only directory would reveal how many hidden entries it has. */
static void count_open_dir(struct walk *walk)
{
    const struct inode *dir = walk->dir;
    uint64_t bytes = footprint_of_inode(walk->exec->tree, dir) + footprint_of_name(inode_dir_dentry(dir));
    const struct spread_dir *spread = tree_spread_of(walk->exec->tree, dir);
    /* Of the copies of a spread directory, only one counts as a directory. */
    bool counts =
        !spread || (dir->id != ROOT_ID && slot_ownership_has_name(&walk->exec->store->state.ownership, spread));
    add_usage(walk, (struct usage){.bytes = walk->readable_level <= walk->level ? bytes : 0, .dirs = counts});
}

/* --- walking --- */

static void set_dir(struct walk *walk, const struct inode *dir)
{
    walk->dir = dir;
    if (walk->readable_level == SIZE_MAX &&
        (!walk->user || effective_perm_of_inode(walk->user, dir, PERM_READ) >= PERM_READ))
        walk->readable_level = walk->level;
}

/* Enters the subdirectory whose name ends the position. */
static void descend(struct walk *walk, const struct inode *dir)
{
    walk->position[walk->len++] = '/';
    walk->dir_len = walk->len;
    walk->level++;
    set_dir(walk, dir);
}

static void ascend(struct walk *walk)
{
    const struct dentry *name = inode_dir_dentry(walk->dir);
    walk->len = walk->dir_len;
    if (walk->level <= walk->depth) {
        report(walk, walk->sums[walk->level], tree_spread_of(walk->exec->tree, walk->dir));
        walk->sums[walk->level] = (struct usage){0};
    }
    if (walk->readable_level == walk->level)
        walk->readable_level = SIZE_MAX;
    walk->len--;
    walk->dir_len = walk->len - name->name_len;
    walk->level--;
    walk->dir = name->dir;
}

/* Returns false for an entry that has expired, or that is a copy of another shard's slot. */
static bool is_live(struct walk *walk, const struct dentry *name)
{
    const struct slot_ownership *ownership = &walk->exec->store->state.ownership;
    const struct inode *inode = dentry_inode(name);
    exec_record_read(walk->exec, inode->version);
    if (ownership->map && tree_is_outside(walk->exec->tree, &ownership->owned, walk->dir, dentry_name(name))) {
        const struct spread_dir *spread = tree_spread_of(walk->exec->tree, inode);
        return spread && slot_ownership_part(ownership, spread).is_held;
    }
    return !inode_has_expired(inode, walk->exec->expiry_now_ns);
}

static bool has_space(const struct walk *walk, struct bytes name)
{
    return walk->dir_len + name.len < POSITION_BYTES_MAX;
}

/* Counts one entry. Returns false if the following entries of its directory must wait. */
static bool visit(struct walk *walk, const struct dentry *name)
{
    const struct inode *inode = dentry_inode(name);
    bool counts = is_live(walk, name) && has_space(walk, dentry_name(name));
    struct usage usage = {0};
    if (counts && !inode_is_dir(inode) && !measure_file(walk, inode, name, &usage))
        return false;
    set_last_name(walk, dentry_name(name));
    if (counts && inode_is_dir(inode)) {
        descend(walk, inode);
        count_open_dir(walk);
        return false;
    }
    add_usage(walk, usage);
    if (counts && walk->level < walk->depth)
        report(walk, usage, false);
    return walk->work < PAGE_WORK;
}

/* Returns the number of visible entries that follow the position. */
static size_t scan(struct walk *walk, struct dir_scan_entry found[SCAN_ENTRIES])
{
    const struct dir *index = inode_dir(walk->dir);
    struct bytes last = bytes_make(walk->position + walk->dir_len, walk->len - walk->dir_len);
    uint64_t after = last.len ? dir_cookie(index, last) : 0;
    size_t count = 0;
    if (walk->readable_level <= walk->level)
        return dir_scan(index, after, found, SCAN_ENTRIES);
    walk->work += FILTER_WORK;
    if (dir_filter_scan(walk->exec, walk->dir, after, found, SCAN_ENTRIES, &count) < 0)
        walk->error = -ENOMEM;
    return count;
}

/* Returns true if the walk is complete. */
static bool walk_page(struct walk *walk)
{
    struct dir_scan_entry found[SCAN_ENTRIES];
    while (walk->work < PAGE_WORK && !walk->error) {
        size_t count = scan(walk, found), at = 0;
        while (at < count && visit(walk, found[at].dentry))
            at++;
        walk->work += count + 1;
        if (count == 0 && walk->level == 0)
            return true;
        if (count == 0)
            ascend(walk);
    }
    return false;
}

/* --- the cursor --- */

/* Returns the subdirectory if the walk may enter it, and otherwise NULL. */
static const struct inode *find_subdir(struct walk *walk, struct bytes name)
{
    const struct dentry *dentry = dir_find(inode_dir(walk->dir), name);
    if (!dentry || !inode_is_dir(dentry_inode(dentry)) || !is_live(walk, dentry) || !has_space(walk, name))
        return NULL;
    bool is_visible =
        walk->readable_level <= walk->level || effective_perm_of_name(walk->user, walk->dir, name) != PERM_NONE;
    return is_visible ? dentry_inode(dentry) : NULL;
}

/* Reopens the directories of a position. If one is gone, the walk continues after its name, and what was counted in it
 * stays in the sums of its ancestors. */
static int resume_at(struct walk *walk, struct bytes position)
{
    for (;;) {
        const char *slash = position.len ? memchr(position.data, '/', position.len) : NULL;
        struct bytes name = bytes_make(position.data, slash ? (size_t)(slash - position.data) : position.len);
        if (name.len > NAME_BYTES_MAX)
            return -EINVAL;
        set_last_name(walk, name);
        const struct inode *dir = slash ? find_subdir(walk, name) : NULL;
        if (!dir)
            break;
        descend(walk, dir);
        position = bytes_make(slash + 1, position.len - name.len - 1);
    }
    for (size_t level = walk->level + 1; level <= walk->depth; level++)
        walk->sums[level] = (struct usage){0};
    return 0;
}

static int decode_cursor(struct walk *walk, struct bytes cursor)
{
    struct decode decode = {.at = cursor.data, .end = cursor.data + cursor.len};
    walk->file.id = decode_varint(&decode);
    walk->file.next_chunk = decode_varint_to(&decode, VALUE_BYTES_MAX / CHUNK_BYTES);
    walk->file.bytes = decode_varint(&decode);
    for (size_t level = 0; level <= walk->depth; level++) {
        walk->sums[level].bytes = decode_varint(&decode);
        walk->sums[level].keys = decode_varint(&decode);
        walk->sums[level].dirs = decode_varint(&decode);
    }
    struct bytes position = decode_bytes(&decode);
    if (decode.bad || decode.at != decode.end)
        return -EINVAL;
    return walk->dir ? resume_at(walk, position) : 0;
}

static void add_cursor(const struct walk *walk, struct kv_fields *fields)
{
    char cursor[(3 + 3 * (DU_DEPTH_MAX + 1) + 1) * VARINT_BYTES_MAX + sizeof walk->position];
    char *at = put_varint(put_varint(put_varint(cursor, walk->file.id), walk->file.next_chunk), walk->file.bytes);
    for (const struct usage *sum = walk->sums; sum <= walk->sums + walk->depth; sum++)
        at = put_varint(put_varint(put_varint(at, sum->bytes), sum->keys), sum->dirs);
    at = mempcpy(put_varint(at, walk->len), walk->position, walk->len);
    fields_bytes(fields, "cursor", bytes_make(cursor, (size_t)(at - cursor)));
}

/* --- the reply --- */

static struct bytes key_of(const struct du_entry *entry, const struct buf *keys)
{
    return bytes_make(keys->data + entry->key_at, entry->key_len);
}

static int compare_entries(const void *a, const void *b, void *keys)
{
    const struct du_entry *one = a, *other = b;
    if (one->usage.bytes != other->usage.bytes)
        return one->usage.bytes > other->usage.bytes ? -1 : 1;
    return bytes_compare(key_of(one, keys), key_of(other, keys));
}

static void add_row(struct kv_fields *fields, struct bytes key, const struct usage *usage)
{
    fields_row(fields);
    fields_bytes(fields, "key", key);
    fields_number(fields, "bytes", usage->bytes);
    fields_number(fields, "keys", usage->keys);
    fields_number(fields, "dirs", usage->dirs);
}

static int reply_with_page(struct walk *walk, bool is_complete)
{
    const struct kv_request *request = walk->exec->request;
    struct kv_fields fields = exec_fields(walk->exec, (struct bytes){0});
    struct du_entry *entries = (struct du_entry *)(void *)walk->entries.data;
    size_t count = walk->entries.len / sizeof *entries;
    if (count)
        qsort_r(entries, count, sizeof *entries, compare_entries, &walk->keys);
    size_t left = request->options & KV_OPT_LIMIT ? request->limit : count;
    for (size_t i = 0; i < count; i++) {
        if (!entries[i].is_part && !left)
            continue;
        left -= !entries[i].is_part;
        add_row(&fields, key_of(&entries[i], &walk->keys), &entries[i].usage);
    }
    add_row(&fields, bytes_of(""), &walk->sums[0]);
    if (!is_complete)
        add_cursor(walk, &fields);
    return fields_finish_rows(&fields, walk->exec->reply);
}

/* Walks one page of the subtree, and replies with the entries that it has completed and the sums so far. */
int exec_DU(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *top;
    if (request->length > DU_DEPTH_MAX)
        return kv_reply_fail(exec->reply, -EINVAL, "du: the depth is at most %d", DU_DEPTH_MAX);
    int rc = exec_find_inode(exec, &request->inode, &top);
    if (rc < 0)
        return rc;

    /* A user with `monitor` may see the sizes of all keys. For other users, only readable keys count. */
    struct walk walk = {.exec = exec,
                        .user = observation_is_allowed(exec->user) ? NULL : exec->user,
                        .depth = request->length,
                        .readable_level = SIZE_MAX};
    if (inode_is_dir(top))
        set_dir(&walk, top);

    /* Only the first page counts the top directory, because a cursor's sums already include it. */
    if (request->options & KV_OPT_CURSOR && decode_cursor(&walk, request->after) < 0)
        return kv_reply_fail(exec->reply, -EINVAL, "du: the cursor does not come from a du with this depth");
    if (walk.dir && !(request->options & KV_OPT_CURSOR))
        count_open_dir(&walk);

    bool is_complete = walk.dir ? walk_page(&walk) : measure_file(&walk, top, inode_first_dentry(top), &walk.sums[0]);
    rc = walk.error ? walk.error : reply_with_page(&walk, is_complete);
    buf_close(&walk.entries);
    buf_close(&walk.keys);
    return rc;
}

/* The Redis commands on a whole database: KEYS, SCAN, DBSIZE, RANDOMKEY, FLUSHDB and FLUSHALL.
 *
 * Paging: with the option `cursor`, KEYS, DBSIZE and the flushes do one page of their work, and reply with an array of
 * the next cursor, which is empty at the end, and the page's result. The sender repeats the request and joins the
 * results, so other requests run between the pages. Without the option, as in a transaction, a command that exceeds
 * REDIS_WORK_MAX fails. In a script, the script's time limit applies instead.
 *
 * SCAN's cursor must be a number, so it cannot be a path. It is the next inode id to examine. Ids are the same on all
 * members and survive a slot migration, and a file keeps its id when it moves to "@value".
 */
#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/resp/glob.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/resp/writer.h"
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/key_walk.h"
#include "kvcore/store/redis/sandbox.h"
#include "kvcore/store/redis/script.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

#include <ctype.h>
#include <endian.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    /* A unit of work is about one name, which takes up to a microsecond in a large store. */
    PAGE_WORK = 2048,
    REMOVAL_WORK = 4,
    SLOTS_PER_WORK = 16,
    KEY_BYTES_PER_WORK = 16,
    SCAN_COUNT_DEFAULT = 10,
    SCAN_WORK_MAX = 2 * PAGE_WORK,
    SCAN_EXTRA_WORK_MAX = 1 << 18, /* see scan_pace.h */
    SCAN_AT_ONCE_MAX = 1024,       /* a directory with up to this many keys is returned by the first call */
};

/* --- paging --- */

static bool is_paged(const struct redis_call *call)
{
    return call->exec->request->options & KV_OPT_CURSOR && !call->script;
}

static int64_t work_left(const struct redis_call *call)
{
    return REDIS_WORK_MAX - (call->script ? 0 : call->exec->redis_work);
}

static int fail_unpaged(struct redis_call *call)
{
    return redis_fail(call, "ERR too many keys to examine inside a transaction; send this command outside MULTI");
}

/* Walks with a budget of at most `work`, and charges the request for it. Returns like key_walk_run. */
static int run_walk(struct redis_call *call, struct key_walk *walk, struct bytes top, struct bytes from, int64_t work)
{
    int64_t left = work_left(call);
    if (left <= 0)
        return fail_unpaged(call);
    walk->exec = call->exec;
    walk->work = work = work < left ? work : left;
    int rc = key_walk_run(walk, top, from);
    call->exec->redis_work += work - walk->work;
    return rc == -EINVAL ? redis_fail(call, "ERR invalid cursor") : rc;
}

/* Appends what precedes the result of a page. */
static void begin_page(struct redis_call *call, struct bytes cursor)
{
    if (!is_paged(call))
        return;
    resp_write_array(&call->out, 2);
    resp_write_bulk(&call->out, cursor);
}

/* Walks everything, and checks the script's limits between the pages. A listing collects its keys in scratch[0]. */
static int walk_in_script(struct redis_call *call, struct key_walk *walk, struct bytes top)
{
    char space[sizeof walk->path];
    struct bytes position = {0};
    int rc;
    while ((rc = run_walk(call, walk, top, position, PAGE_WORK)) == 0) {
        if (sandbox_has_timed_out())
            return redis_fail(call, "ERR the script has run for too long");
        if (call->spec->id == RESP_CMD_KEYS && call->exec->store->scratch[0].len > SCRIPT_REPLY_BYTES_MAX)
            return redis_fail(call, "ERR the matching keys exceed %d MiB; use SCAN", SCRIPT_REPLY_BYTES_MAX >> 20);
        position = bytes_make(memcpy(space, walk->path, walk->len), walk->len);
        liveness_report(LIVENESS_STEP_BYTES);
    }
    return rc < 0 ? rc : 0;
}

/* Walks one page, or everything if the request is not paged, and calls begin_page. */
static int walk_page(struct redis_call *call, struct key_walk *walk, struct bytes top)
{
    if (call->script)
        return walk_in_script(call, walk, top);
    int rc = is_paged(call) ? run_walk(call, walk, top, call->exec->request->after, PAGE_WORK)
                            : run_walk(call, walk, top, (struct bytes){0}, REDIS_WORK_MAX);
    if (rc == 0 && !is_paged(call))
        return fail_unpaged(call);
    if (rc >= 0)
        begin_page(call, rc ? bytes_of("") : key_walk_path(walk));
    return rc < 0 ? rc : 0;
}

/* --- KEYS, SCAN and RANDOMKEY --- */

struct listing {
    struct key_walk walk; /* must be first */
    unsigned database;
    struct resp_glob glob;
    struct resp_writer keys; /* bulk strings */
    struct buf *ids;         /* the little-endian inode id of each key */
    size_t count, count_max;
    struct bytes top; /* the deepest directory that contains all matching keys */
    char top_space[KEY_BYTES_MAX];
};

/* Adds the file's key if the path is one of the database and matches. */
static void add_if_matching(struct listing *listing, struct bytes path, const struct inode *file)
{
    char space[KEY_BYTES_MAX];
    struct bytes key;
    unsigned database;
    uint64_t id = htole64(file->id);
    if (!resp_path_to_key(path, space, &database, &key) || database != listing->database)
        return;
    listing->walk.work -=
        (int64_t)(listing->glob.is_prefix_only ? 0 : key.len * listing->glob.words / KEY_BYTES_PER_WORK);
    if (!resp_glob_match(&listing->glob, key))
        return;
    resp_write_bulk(&listing->keys, key);
    listing->keys.failed |= buf_append(listing->ids, &id, sizeof id) < 0;
    listing->count++;
}

static int visit_listed(struct key_walk *walk, const struct dentry *name, bool is_readable)
{
    (void)is_readable;
    struct listing *listing = (struct listing *)walk;
    const struct inode *inode = dentry_inode(name);
    if (inode_is_dir(inode))
        return file_counts_of(inode).files ? KEY_WALK_ENTER : KEY_WALK_NEXT;
    if (inode_is_file(inode))
        add_if_matching(listing, key_walk_path(walk), inode);
    return listing->count < listing->count_max ? KEY_WALK_NEXT : KEY_WALK_STOP;
}

static void clear_listing(struct listing *listing) { listing->count = listing->keys.out->len = listing->ids->len = 0; }

/* Does not zero the struct, most of which is never touched. */
static int init_listing(struct redis_call *call, struct listing *listing, struct bytes pattern)
{
    listing->walk.visit = visit_listed;
    listing->walk.enters_databases = false;
    listing->walk.random = 0;
    listing->database = (unsigned)call->database;
    listing->keys = (struct resp_writer){.out = &call->exec->store->scratch[0]};
    listing->ids = &call->exec->store->scratch[1];
    listing->count_max = SIZE_MAX;
    clear_listing(listing);
    if (resp_glob_compile(&listing->glob, pattern) < 0)
        return redis_fail(call, "ERR pattern too long: at most %u bytes may follow its first wildcard",
                          RESP_PATTERN_BYTES_MAX);
    struct bytes prefix = listing->glob.prefix;
    const char *slash = prefix.len ? memrchr(prefix.data, '/', prefix.len) : NULL;
    if (!slash || resp_key_to_path(bytes_make(prefix.data, (size_t)(slash - prefix.data)), listing->database,
                                   listing->top_space, &listing->top) < 0)
        listing->top = resp_db_name(listing->database);
    return 0;
}

static int append_keys(struct redis_call *call, const struct listing *listing)
{
    resp_write_raw(&call->out, buf_bytes(listing->keys.out));
    return listing->keys.failed ? -ENOMEM : 0;
}

int redis_KEYS(struct redis_call *call)
{
    struct listing listing;
    int rc = init_listing(call, &listing, call->argv[1]);
    if (rc == 0)
        rc = walk_page(call, &listing.walk, listing.top);
    if (rc < 0)
        return rc;
    resp_write_array(&call->out, listing.count);
    return append_keys(call, &listing);
}

/* The walk enters only directories that have files, so it fails to find a key only among very many expired ones. */
int redis_RANDOMKEY(struct redis_call *call)
{
    struct listing listing;
    const struct exec *exec = call->exec;
    int rc = init_listing(call, &listing, bytes_of("*"));
    listing.count_max = 1;
    listing.walk.random = exec->store->stats.requests * REDIS_WORK_MAX + (uint64_t)exec->redis_work + 1;
    if (rc == 0)
        rc = run_walk(call, &listing.walk, listing.top, (struct bytes){0}, SCAN_WORK_MAX);
    if (rc < 0)
        return rc;
    if (!listing.count)
        resp_write_null(&call->out);
    return append_keys(call, &listing);
}

/* Returns the inode with the lowest id that is at least *id, and sets *id to its id. Returns NULL with *id set to the
 * next slot's first id if this slot has none, and with *id set to 0 after the last slot. */
static const struct inode *next_inode(const struct tree *tree, uint64_t *id)
{
    uint64_t sequence, slot_end = (*id | ID_LOW_MASK) + 1;
    const struct inode *inode = tree_next(tree, id_slot(*id), id_sequence(*id), &sequence);
    if (inode && inode->id < slot_end) {
        *id = inode->id;
        return inode;
    }
    /* Ids sort by the high bits of the sequence number first, so the slots may need another round. */
    *id = id_slot(slot_end) || id_sequence(slot_end) < tree_next_sequence(tree) ? slot_end : 0;
    return NULL;
}

/* Adds each name of the file that a walk would visit. */
static void add_names(struct exec *exec, struct listing *listing, const struct inode *file)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct key_walk *walk = &listing->walk;
    for (const struct dentry *name = inode_first_dentry(file); name; name = inode_next_dentry(name)) {
        const struct dir_path *dir = dir_path_of(exec->tree, name->dir);
        walk->len = dir->len + name->name_len;
        walk->work -= (int64_t)walk->len / KEY_BYTES_PER_WORK;
        if (dir->top != exec->tree->root || walk->len > KEY_BYTES_MAX)
            continue;
        memcpy(mempcpy(walk->path, dir->key, dir->len), name->name, name->name_len);
        struct bytes path = key_walk_path(walk);
        if ((!ownership->map || slot_set_has(&ownership->owned, spread_key_slot(&ownership->map->spreads, path))) &&
            key_walk_permission(exec, path) >= PERM_READ && !exec_is_dir_removed(exec, name->dir))
            add_if_matching(listing, path, file);
    }
}

static void examine(struct exec *exec, struct listing *listing, const struct inode *inode)
{
    listing->walk.work--;
    if (inode_is_file(inode) && !inode_has_expired(inode, exec->expiry_now_ns))
        add_names(exec, listing, inode);
}

static uint64_t next_sequence_at(const struct tree *tree, uint64_t id)
{
    return tree->slots[id_slot(id)].next_sequence;
}

/* Examines as many inodes of the cursor's slot as the slot has gained since the previous call. Returns the next id. */
static uint64_t scan_extra(struct exec *exec, struct listing *listing, uint64_t id)
{
    uint64_t left = scan_pace_extra(&exec->store->scan_pace, id, next_sequence_at(exec->tree, id));
    listing->walk.work = SCAN_EXTRA_WORK_MAX;
    for (uint64_t at = id; left && listing->walk.work > 0; left--, id = ++at) {
        const struct inode *inode = next_inode(exec->tree, &at);
        if (!inode)
            break;
        examine(exec, listing, inode);
        liveness_report(LIVENESS_COMPONENT_BYTES);
    }
    return id;
}

/* Examines inodes from `id` on, until it has `count` keys or has used its budget. Returns the next cursor. */
static uint64_t scan_ids(struct exec *exec, struct listing *listing, uint64_t id, size_t count)
{
    uint64_t first = id_make(0, exec->tree->base_sequence & ~ID_LOW_MASK);
    int64_t work = count < SCAN_WORK_MAX - PAGE_WORK ? PAGE_WORK + (int64_t)count : SCAN_WORK_MAX;
    exec_record_read_all(exec);
    id = id > first ? id : first;
    if (id != first && !exec->redis_work) /* limits a transaction to one large page */
        id = scan_extra(exec, listing, id);
    count += listing->count;
    listing->walk.work = work;
    do {
        const struct inode *inode = next_inode(exec->tree, &id);
        if (!inode) {
            listing->walk.work -= id_slot(id) % SLOTS_PER_WORK == 0;
            continue;
        }
        examine(exec, listing, inode);
        id++;
    } while (id && listing->count < count && listing->walk.work > 0);
    exec->redis_work += work - listing->walk.work;
    scan_pace_record(&exec->store->scan_pace, id, next_sequence_at(exec->tree, id));
    return id;
}

/* Returns whether a walk has found all keys, which spares a small database or prefix the pass over all inodes. */
static bool scan_at_once(struct redis_call *call, struct listing *listing, size_t count)
{
    struct lookup_result top;
    size_t max = listing->top.len && count < SCAN_AT_ONCE_MAX ? SCAN_AT_ONCE_MAX : count;
    if (tree_walk(call->exec->tree, listing->top, false, call->exec->expiry_now_ns, &top) == 0 && top.inode &&
        (listing->top.len ? file_counts_of(top.inode) : file_counts_of_database(call->exec->tree, 0)).files > max)
        return false;
    if (run_walk(call, &listing->walk, listing->top, (struct bytes){0}, SCAN_WORK_MAX) == 1)
        return true;
    clear_listing(listing);
    return false;
}

static bool parse_cursor(struct bytes text, uint64_t *ret_cursor)
{
    char copy[32], *end;
    if (text.len >= sizeof copy || (text.len && isspace((unsigned char)text.data[0])))
        return false;
    memcpy(copy, text.data, text.len);
    copy[text.len] = '\0';
    errno = 0;
    *ret_cursor = strtoull(copy, &end, 10);
    return !errno && !*end;
}

struct scan_options {
    struct bytes pattern;
    int64_t count;
    bool wants_strings;
};

static int parse_scan_options(struct redis_call *call, struct scan_options *ret_options)
{
    *ret_options = (struct scan_options){bytes_of("*"), SCAN_COUNT_DEFAULT, true};
    for (size_t i = 2; i < call->argc; i += 2) {
        struct bytes option = call->argv[i];
        int rc = 0;
        if (i + 1 == call->argc)
            return redis_fail_syntax(call);
        if (resp_arg_is(option, "match"))
            ret_options->pattern = call->argv[i + 1];
        else if (resp_arg_is(option, "type"))
            ret_options->wants_strings = resp_arg_is(call->argv[i + 1], "string");
        else if (resp_arg_is(option, "count"))
            rc = redis_parse_integer(call, call->argv[i + 1], &ret_options->count);
        else
            return redis_fail_syntax(call);
        if (rc < 0 || ret_options->count < 1)
            return rc < 0 ? rc : redis_fail_syntax(call);
    }
    return 0;
}

/* Replies with the next cursor, which is 0 at the end, and one page of matching keys. With the option `cursor`, the
 * reply has the keys' ids as a third element. kvproxy sends one cursor to all shards, and needs the ids to cut the
 * replies at the lowest next cursor. */
int redis_SCAN(struct redis_call *call)
{
    struct listing listing;
    struct scan_options options;
    uint64_t cursor;
    char text[24];

    if (!parse_cursor(call->argv[1], &cursor))
        return redis_fail(call, "ERR invalid cursor");
    int rc = parse_scan_options(call, &options);
    if (rc == 0)
        rc = init_listing(call, &listing, options.pattern);
    if (rc < 0 || work_left(call) <= 0)
        return rc < 0 ? rc : fail_unpaged(call);

    /* Every key is a string, so a scan for another type is complete at once. */
    if (!options.wants_strings || (cursor == 0 && scan_at_once(call, &listing, (size_t)options.count)))
        cursor = 0;
    else
        cursor = scan_ids(call->exec, &listing, cursor, (size_t)options.count);

    resp_write_array(&call->out, is_paged(call) ? 3 : 2);
    snprintf(text, sizeof text, "%llu", (unsigned long long)cursor);
    resp_write_bulk(&call->out, bytes_of(text));
    resp_write_array(&call->out, listing.count);
    rc = append_keys(call, &listing);
    if (is_paged(call))
        resp_write_bulk(&call->out, buf_bytes(listing.ids));
    return rc;
}

/* --- DBSIZE --- */

struct counting {
    struct key_walk walk; /* must be first */
    uint64_t files;
};

static int visit_counted(struct key_walk *walk, const struct dentry *name, bool is_readable)
{
    const struct inode *inode = dentry_inode(name);
    if (!is_readable || tree_spread_of(walk->exec->tree, inode))
        return KEY_WALK_ENTER;
    ((struct counting *)walk)->files += file_counts_of(inode).files;
    return KEY_WALK_NEXT;
}

/* Walks only if the user may not read the whole database, or the tree may contain other shards' slots. */
int redis_DBSIZE(struct redis_call *call)
{
    struct exec *exec = call->exec;
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct counting counting = {.walk.visit = visit_counted};
    struct bytes top = resp_db_name((unsigned)call->database);
    bool is_continued = is_paged(call) && exec->request->after.len;
    if (is_continued || key_walk_permission(exec, top) < PERM_READ ||
        (ownership->map && (ownership->migration || !exec->store->runtime.is_purged))) {
        int rc = walk_page(call, &counting.walk, top);
        if (rc < 0)
            return rc;
    } else {
        exec_record_read_all(exec);
        counting.files = file_counts_of_database(exec->tree, (unsigned)call->database).files;
        begin_page(call, bytes_of(""));
    }
    resp_write_int(&call->out, (int64_t)counting.files);
    return 0;
}

/* --- FLUSHDB and FLUSHALL --- */

/* Returns whether a flush must empty the directory instead of removing it. The directory of a database stays if an
 * operator has created or configured it. A flush also keeps every limit. */
static bool is_kept(const struct exec *exec, const struct dentry *name)
{
    const struct inode *dir = dentry_inode(name);
    return inode_is_dir(dir) && (store_is_pinned(exec->store, dir) || dir_limit_is_in_subtree(dir) ||
                                 (name->dir->id == ROOT_ID && resp_db_of_name(dentry_name(name)) &&
                                  !(dir_policy_flags(dir) & DIR_TRANSIENT)));
}

/* A directory is detached with one effect, and freed in the background. */
static int flush_name(struct exec *exec, const struct dentry *name)
{
    struct inode *inode = dentry_inode(name);
    if (!store_may_remove(exec->store, inode))
        return kv_reply_fail(exec->reply, REDIS_ERROR, "TRYAGAIN some keys are migrating to another shard");
    if (!store_has_log_space(exec->store, exec->effect_bytes + 2 * RECORD_NAME_BYTES))
        return kv_reply_fail(exec->reply, REDIS_ERROR,
                             "ERR the disk has no space to log the flush; free some and try again");
    exec_forget_lookups(exec);
    if (inode_is_dir(inode) && dir_count(inode_dir(inode)))
        return exec_detach(exec, inode, 0);
    return exec_remove_name(exec, name, inode_is_dir(inode) ? EFFECT_RMDIR : EFFECT_UNLINK, 0);
}

static int visit_flushed(struct key_walk *walk, const struct dentry *name, bool is_readable)
{
    (void)is_readable;
    walk->work -= REMOVAL_WORK;
    return is_kept(walk->exec, name) ? KEY_WALK_ENTER : flush_name(walk->exec, name);
}

/* Does the work of visit_flushed without removing anything. */
static int visit_trial(struct key_walk *walk, const struct dentry *name, bool is_readable)
{
    (void)is_readable;
    walk->work -= REMOVAL_WORK;
    return is_kept(walk->exec, name) ? KEY_WALK_ENTER : KEY_WALK_NEXT;
}

static int check_flush(struct redis_call *call, const char *command, struct bytes top)
{
    const struct exec *exec = call->exec;
    if (call->argc > 2 ||
        (call->argc == 2 && !resp_arg_is(call->argv[1], "async") && !resp_arg_is(call->argv[1], "sync")))
        return redis_fail_syntax(call);
    if (key_walk_permission(exec, top) < PERM_WRITE)
        return redis_fail(call, "NOPERM %s needs the permission write=/%.*s, which user %s lacks", command,
                          (int)top.len, top.data, exec->user->name);
    if (!top.len && !exec->store->options.allows_flush)
        return redis_fail(call,
                          "ERR %s would remove every file in the store; select a database from 1 to %d and use "
                          "FLUSHDB, or set redis-allow-flush to yes",
                          command, RESP_DATABASES - 1);
    return 0;
}

/* Removes everything in the directory `top`. A flush that is too large for a transaction fails before its first
 * removal. */
static int flush_entries(struct redis_call *call, struct bytes top, bool is_all)
{
    struct key_walk walk = {.visit = visit_trial, .enters_databases = is_all};
    int64_t spent = call->exec->redis_work;
    int rc = is_paged(call) ? 0 : walk_page(call, &walk, top);
    if (rc < 0)
        return rc;
    call->exec->redis_work = spent;
    walk.visit = visit_flushed;
    return walk_page(call, &walk, top);
}

static int flush(struct redis_call *call, const char *command, struct bytes top, bool is_all)
{
    int rc = check_flush(call, command, top);
    if (rc < 0)
        return rc;
    const struct dentry *name = top.len ? dir_find(inode_dir(call->exec->tree->root), top) : NULL;
    const struct slot_ownership *ownership = &call->exec->store->state.ownership;
    if (name && !inode_is_dir(dentry_inode(name)))
        return redis_fail(call, "ERR %.*s is not a directory; rename it to use this database", (int)top.len, top.data);
    if (name && !is_kept(call->exec, name) &&
        !(ownership->map && tree_is_outside(call->exec->tree, &ownership->owned, name->dir, top))) {
        rc = flush_name(call->exec, name);
        begin_page(call, bytes_of(""));
    } else {
        rc = flush_entries(call, top, is_all);
    }
    resp_write_ok(&call->out);
    return rc;
}

int redis_FLUSHDB(struct redis_call *call)
{
    return flush(call, "FLUSHDB", resp_db_name((unsigned)call->database), false);
}

int redis_FLUSHALL(struct redis_call *call) { return flush(call, "FLUSHALL", bytes_of(""), true); }

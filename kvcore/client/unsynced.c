#include "kvcore/client/unsynced.h"

#include "kvcore/base/hash_table.h"

#include <stdlib.h>
#include <sys/param.h>

enum {
    CAPACITY_FIRST = 64,
    WRITE_IDS = 3,                 /* the inodes that one write can modify */
    SKIPPED_INDEXES_MIN = 1 << 26, /* an epoch that follows a loss skips at least twice as many (epoch.h) */
};

static struct hash_table hash_of(const struct unsynced_table *table)
{
    return HASH_TABLE(table->entries, table->capacity);
}

void unsynced_close(struct unsynced *unsynced)
{
    free(unsynced->newer.entries);
    free(unsynced->older.entries);
    unsynced->newer = unsynced->older = (struct unsynced_table){0};
}

/* --- recording --- */

static bool is_unsynced(const struct unsynced *unsynced, const struct unsynced_write *write)
{
    return write->number > unsynced->synced_number;
}

/* A write with a higher number has a higher version, except for a pipelined or replayed one, so both are maxima. The
 * unknown version of a synced write must not make an unsynced write look lost. */
static void merge(const struct unsynced *unsynced, struct unsynced_write *into, const struct unsynced_write *write)
{
    into->index = MAX(into->index, write->index);
    if (!write->version ||
        (write->version == UINT64_MAX && !is_unsynced(unsynced, write) && is_unsynced(unsynced, into)))
        return;
    bool replaces = into->version == UINT64_MAX && !is_unsynced(unsynced, into);
    into->version = replaces ? write->version : MAX(into->version, write->version);
    into->number = MAX(into->number, write->number);
}

static void clear_write(struct unsynced_write *write)
{
    if (write)
        write->number = write->version = write->index = 0;
}

bool unsynced_needs_sync(const struct unsynced *unsynced)
{
    const struct write_verifier *verifier = &unsynced->node.verifier;
    return unsynced->older_number > unsynced->synced_number && verifier->value && !verifier->has_no_log;
}

static void drop_older(struct unsynced *unsynced)
{
    for (size_t i = 0; i < unsynced->older.capacity; i++)
        merge(unsynced, &unsynced->untracked, &unsynced->older.entries[i]);
    free(unsynced->older.entries);
    unsynced->older = unsynced->newer;
    unsynced->older_number = unsynced->last_number;
    unsynced->newer = (struct unsynced_table){0};
}

static bool grow(struct unsynced_table *table)
{
    struct unsynced_table grown = {.count = table->count, .capacity = MAX(2 * table->capacity, CAPACITY_FIRST)};
    if (!(grown.entries = calloc(grown.capacity, sizeof *grown.entries)))
        return false;
    hash_table_rehash(hash_of(&grown), hash_of(table));
    free(table->entries);
    *table = grown;
    return true;
}

static struct unsynced_write *get_entry(struct unsynced *unsynced, uint64_t id)
{
    struct unsynced_table *table = &unsynced->newer;
    struct unsynced_write *entry = hash_table_find(hash_of(table), id);
    if (entry)
        return entry;
    if (table->count >= (unsynced_needs_sync(unsynced) ? UNSYNCED_BACKLOG_MAX : UNSYNCED_INODES_MAX))
        drop_older(unsynced);
    if (2 * table->count >= table->capacity && !grow(table))
        return &unsynced->untracked;
    struct unsynced_write *earlier = hash_table_find(hash_of(&unsynced->older), id);
    entry = hash_table_probe(hash_of(table), id);
    *entry = earlier ? *earlier : (struct unsynced_write){.id = id};
    table->count++;
    clear_write(earlier);
    return entry;
}

/* The result of a rename or link may come from another shard, whose versions are unrelated. */
static uint64_t version_of(enum kv_op op, const struct kv_reply *reply)
{
    bool has_attr = reply->kind == KV_REPLY_ATTR && op != KV_OP_RENAME && op != KV_OP_LINK;
    uint64_t version = has_attr ? reply->attr.version : op == KV_OP_SET ? reply->uint : 0;
    for (size_t i = 0; reply->has_post_op && reply->post_op_attrs && i < reply->post_op_count; i++)
        version = MAX(version, reply->post_op_attrs[i].version);
    return version ? version : UINT64_MAX;
}

/* The source of a link or copy keeps its contents, whatever happens to the request. */
struct unsynced_request unsynced_describe(const struct unsynced *unsynced, const struct kv_request *request)
{
    bool has_source = request->op == KV_OP_LINK || request->op == KV_OP_COPY;
    return (struct unsynced_request){
        .ids = {has_source ? 0 : request->inode.id, request->target.id},
        .last_number = unsynced->last_number,
        .op = request->op,
        .is_synced = request->options & KV_OPT_DURABILITY && bytes_equal(request->durability, bytes_of("synced")),
    };
}

static void add_write(struct unsynced *unsynced, bool is_synced, uint64_t version, uint64_t index,
                      const uint64_t ids[WRITE_IDS])
{
    RESUME_LOG_PUT(unsynced->log, RESUME_WRITE, unsynced->serial, is_synced, version, index, ids[0], ids[1], ids[2]);
    unsynced->last_number++;
    unsynced->write_epoch = unsynced->node.epoch;
    const struct unsynced_write write = {
        .number = is_synced ? 0 : unsynced->last_number, .version = version, .index = index};
    /* A write's version is at least its log index. */
    unsynced->max_version = MAX(unsynced->max_version, version == UINT64_MAX ? index : version);
    if (!unsynced->tracks_inodes) {
        merge(unsynced, &unsynced->untracked, &write);
        return;
    }
    for (size_t i = 0; i < WRITE_IDS; i++)
        if (ids[i])
            merge(unsynced, get_entry(unsynced, ids[i]), &write);
}

void unsynced_on_reply(struct unsynced *unsynced, const struct unsynced_request *request, const struct kv_reply *reply)
{
    const struct write_verifier *verifier = &unsynced->node.verifier;
    enum kv_op op = request->op;
    uint64_t index = unsynced->reply_index;
    unsynced->reply_index = 0;
    if (reply->error)
        return;

    /* A `sync` covers only the writes that were acknowledged before it was sent. A node without a log syncs nothing. */
    if (op == KV_OP_SYNC && !verifier->has_no_log && request->last_number > unsynced->synced_number) {
        unsynced->synced_number = request->last_number;
        RESUME_LOG_PUT(unsynced->log, RESUME_SYNC, unsynced->serial, unsynced->synced_number);
    }

    bool is_synced = !verifier->has_no_log && (request->is_synced || verifier->syncs_writes);
    if (!(kv_op_info(op)->flags & KV_OP_W) || op == KV_OP_RELEASE || op == KV_OP_CLOSE)
        return;
    const uint64_t ids[WRITE_IDS] = {request->ids[0], request->ids[1],
                                     reply->kind == KV_REPLY_ATTR && op != KV_OP_LINK ? reply->attr.id : 0};
    add_write(unsynced, is_synced, version_of(op, reply), index, ids);
}

void unsynced_on_logged(struct unsynced *unsynced, uint64_t index)
{
    unsynced->reply_index = index;
    unsynced->logged_index = MAX(unsynced->logged_index, index);
}

bool unsynced_has_inode(const struct unsynced *unsynced, uint64_t id)
{
    const struct unsynced_write *write = hash_table_find(hash_of(&unsynced->newer), id);
    write = write ? write : hash_table_find(hash_of(&unsynced->older), id);
    return write && is_unsynced(unsynced, write);
}

void unsynced_forget_inode(struct unsynced *unsynced, uint64_t id)
{
    struct unsynced_write *newer = hash_table_find(hash_of(&unsynced->newer), id);
    struct unsynced_write *older = hash_table_find(hash_of(&unsynced->older), id);
    if (id && (newer || older))
        RESUME_LOG_PUT(unsynced->log, RESUME_FORGET, unsynced->serial, id);
    clear_write(newer);
    clear_write(older);
}

/* --- resuming in another process --- */

/* The numbers of RESUME_UNSYNCED_STATE, in order. */
// clang-format off
#define STATE_FIELDS(X) \
    X(last_number) X(synced_number) X(older_number) X(max_version) X(write_epoch) X(logged_index) X(start_index) \
    X(node.in_shard) X(node.is_replica) X(node.shard) X(node.node) X(node.epoch) X(node.cluster) \
    X(node.verifier.value) X(node.verifier.index) X(node.verifier.run_id) X(node.verifier.has_no_log)
// clang-format on
#define SAVE_FIELD(name)    , unsynced->name
#define RESTORE_FIELD(name) unsynced->name = *numbers++;

enum { TABLE_NEWER, TABLE_OLDER, TABLE_UNTRACKED };

static void save_state(const struct unsynced *unsynced)
{
    RESUME_LOG_PUT(unsynced->log, RESUME_UNSYNCED_STATE, unsynced->serial STATE_FIELDS(SAVE_FIELD));
}

static void save_entries(const struct unsynced *unsynced, unsigned table, const struct unsynced_write *entries,
                         size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (entries[i].id || entries[i].version)
            RESUME_LOG_PUT(unsynced->log, RESUME_UNSYNCED_ENTRY, unsynced->serial, table, entries[i].id,
                           entries[i].number, entries[i].version, entries[i].index);
}

void unsynced_save(const struct unsynced *unsynced)
{
    save_state(unsynced);
    save_entries(unsynced, TABLE_UNTRACKED, &unsynced->untracked, 1);
    save_entries(unsynced, TABLE_NEWER, unsynced->newer.entries, unsynced->newer.capacity);
    save_entries(unsynced, TABLE_OLDER, unsynced->older.entries, unsynced->older.capacity);
}

static void restore_entry(struct unsynced *unsynced, struct unsynced_table *table, const struct unsynced_write *write)
{
    if (!write->id || (2 * table->count >= table->capacity && !grow(table))) {
        merge(unsynced, &unsynced->untracked, write);
        return;
    }
    struct unsynced_write *entry = hash_table_probe(hash_of(table), write->id);
    table->count += !entry->id;
    *entry = *write;
}

void unsynced_replay(struct unsynced *unsynced, const struct resume_record *record)
{
    const uint64_t *numbers = record->numbers + 1;
    if (record->type == RESUME_UNSYNCED_STATE) {
        STATE_FIELDS(RESTORE_FIELD)
    } else if (record->type == RESUME_UNSYNCED_ENTRY) {
        restore_entry(unsynced, numbers[0] == TABLE_OLDER ? &unsynced->older : &unsynced->newer,
                      &(struct unsynced_write){numbers[1], numbers[2], numbers[3], numbers[4]});
    } else if (record->type == RESUME_WRITE) {
        unsynced->logged_index = MAX(unsynced->logged_index, numbers[2]);
        add_write(unsynced, numbers[0], numbers[1], numbers[2], numbers + 3);
    } else if (record->type == RESUME_SYNC) {
        unsynced->synced_number = numbers[0];
    } else if (record->type == RESUME_FORGET && numbers[0]) {
        unsynced_forget_inode(unsynced, numbers[0]);
    } else if (record->type == RESUME_FORGET) {
        clear_write(&unsynced->untracked);
    }
}

/* --- detecting a loss --- */

/* A slot migration also changes the target's verifier, but skips no indexes. */
static bool may_have_lost(const struct identity *before, const struct identity *now, bool is_new)
{
    const struct write_verifier *a = &before->verifier, *b = &now->verifier;
    if (!a->value || !b->value || a->value == b->value || (!is_new && before->epoch == now->epoch))
        return false;
    bool is_same_store = (now->node && now->node == before->node) || (now->shard && now->shard == before->shard);
    return !is_same_store || MAX(a->index, b->index) - MIN(a->index, b->index) >= SKIPPED_INDEXES_MIN;
}

/* A log that ends in an older epoch may have other records at the same indexes. */
static uint64_t kept_version(const struct unsynced *unsynced, const struct write_verifier *now)
{
    bool is_same_log = now->kept_verifier == unsynced->node.verifier.value && now->kept_epoch >= unsynced->write_epoch;
    return is_same_log ? now->kept_version : 0;
}

static bool is_lost(const struct unsynced *unsynced, const struct unsynced_write *write, const struct identity *node)
{
    const struct write_verifier *now = &node->verifier;
    if (is_unsynced(unsynced, write))
        return write->version > kept_version(unsynced, now);
    return now->kept_version && write->version != UINT64_MAX && write->version > now->kept_version;
}

/* A node keeps what it has synced itself. A restored copy or a promoted replica has another node id. */
static bool is_unverified(const struct unsynced *unsynced, const struct unsynced_write *write,
                          const struct identity *node)
{
    return node->node != unsynced->node.node && write->version > kept_version(unsynced, &node->verifier);
}

/* Returns whether the node may have lost writes. A node that was restored from a disk image is unaware of its loss, so
 * this function sets the `kept` fields for it. */
static bool detect_loss(const struct unsynced *unsynced, struct identity *node, bool is_new)
{
    const struct write_verifier *before = &unsynced->node.verifier;
    struct write_verifier *now = &node->verifier;
    if (may_have_lost(&unsynced->node, node, is_new))
        return true;
    bool has_restarted =
        node->node == unsynced->node.node && before->run_id && now->run_id && before->run_id != now->run_id;
    if (!has_restarted || now->start_version >= unsynced->max_version)
        return false;
    now->kept_verifier = before->value;
    now->kept_epoch = unsynced->write_epoch;
    now->kept_version = now->start_version;
    return true;
}

bool unsynced_is_lost_at(const struct unsynced *unsynced, const struct identity *node)
{
    struct identity now = *node;
    return detect_loss(unsynced, &now, true) && is_lost(unsynced, &unsynced->untracked, &now);
}

/* A process that has discarded the session still has its writes. Another process may never have had the session. */
void unsynced_on_session(struct unsynced *unsynced, const struct identity *node, bool is_resumed, uint64_t logged_index)
{
    bool is_same_run = node->verifier.run_id == unsynced->node.verifier.run_id;
    if (!is_resumed)
        unsynced->start_index = is_same_run || logged_index == UINT64_MAX ? unsynced->logged_index : 0;
    uint64_t kept_index = MAX(unsynced->start_index, is_resumed ? logged_index : 0);
    unsynced->reply_index = 0;
    unsynced->lost_index = kept_index < unsynced->logged_index ? kept_index + 1 : 0;
    unsynced->is_resumed = is_resumed;
}

/* Returns the first index at which the session's writes are missing, once, or 0. */
static uint64_t take_lost_index(struct unsynced *unsynced, const struct identity *node)
{
    uint64_t index = unsynced->lost_index;
    if (!index || !node->verifier.value || (node->lacks_lease && node->epoch < unsynced->write_epoch))
        return 0;
    unsynced->logged_index = index - 1;
    unsynced->lost_index = 0;
    return index;
}

enum write_outcome { WRITE_INTACT, WRITE_UNVERIFIED, WRITE_LOST };

/* There are two kinds of evidence: `has_loss` comes from the node's verifier, and `lost_index` from the session. */
static enum write_outcome classify_write(const struct unsynced *unsynced, const struct unsynced_write *write,
                                         const struct identity *node, bool has_loss, uint64_t lost_index)
{
    if (has_loss && is_lost(unsynced, write, node))
        return WRITE_LOST;

    /* A node that has resumed the session shows exactly what it lacks. Any other may only have discarded the session,
     * and would then still have the synced writes. */
    if (lost_index && write->index >= lost_index)
        return unsynced->is_resumed || is_unsynced(unsynced, write) ? WRITE_LOST : WRITE_UNVERIFIED;

    return has_loss && is_unverified(unsynced, write, node) ? WRITE_UNVERIFIED : WRITE_INTACT;
}

bool unsynced_on_hello(struct unsynced *unsynced, const struct identity *node, bool is_new,
                       void (*on_loss)(void *user, uint64_t id, bool is_unverified), void *user)
{
    /* A node that was restored from a disk image keeps its verifier, so the session is checked too. */
    struct identity now = *node;
    bool has_loss = detect_loss(unsynced, &now, is_new);
    uint64_t lost_index = take_lost_index(unsynced, node);
    bool may_lack_writes = has_loss || lost_index;

    if (may_lack_writes || !unsynced->node.verifier.value) /* the versions may start again at a lower number */
        unsynced->max_version = 0;

    /* Each write is reported once, and then forgotten. */
    const struct unsynced_table tables[] = {unsynced->newer, unsynced->older, {&unsynced->untracked, .capacity = 1}};
    size_t table_count = may_lack_writes ? sizeof tables / sizeof *tables : 0;
    for (const struct unsynced_table *table = tables; table < tables + table_count; table++)
        for (size_t i = 0; i < table->capacity; i++) {
            struct unsynced_write *write = &table->entries[i];
            enum write_outcome outcome = classify_write(unsynced, write, &now, has_loss, lost_index);
            if (outcome == WRITE_INTACT)
                continue;

            /* The report precedes the log record, so that a crash repeats the report rather than losing it. */
            clear_write(write);
            on_loss(user, write->id, outcome == WRITE_UNVERIFIED);
            RESUME_LOG_PUT(unsynced->log, RESUME_FORGET, unsynced->serial, write->id);
        }

    /* This comes last, because the checks above compare the node with the previous one. */
    unsynced->node = *node;
    save_state(unsynced);
    return may_lack_writes;
}

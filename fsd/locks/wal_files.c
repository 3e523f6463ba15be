#include "fsd/locks/wal_files.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/keeper/records.h"
#include "kvcore/base/limits.h"

#include <stdio.h>

/* --- locks --- */

static uint64_t last_of(const struct kv_request *request)
{
    return request->length ? request->offset + request->length - 1 : UINT64_MAX;
}

unsigned wal_files_locks_of(const struct kv_request *request)
{
    bool is_record = request->options & KV_OPT_OFFSET;
    if (!is_record || !wal_index_is_lock_range(request->offset, last_of(request)))
        return 0;
    return wal_index_locks_in(request->offset, last_of(request));
}

unsigned wal_files_overlap(const struct open_inode *index, const struct kv_request *request)
{
    if (!(request->options & KV_OPT_OFFSET))
        return 0;
    if (request->inode.id == index->id)
        return wal_index_locks_in(request->offset, last_of(request));
    bool is_database = request->inode.id == index->wal.database_id;
    return is_database ? wal_index_database_locks_in(request->offset, last_of(request)) : 0;
}

bool wal_files_is_on_database(const struct kv_request *request)
{
    return wal_index_is_within_database_bytes(request->offset, last_of(request));
}

bool wal_files_is_exclusive_on_database(const struct kv_request *request)
{
    bool is_exclusive = request->op == KV_OP_LOCK && !(request->options & KV_OPT_SHARED);
    return is_exclusive && wal_index_is_database_range(request->offset, last_of(request));
}

struct lock_search {
    enum { ANY_OWNER, ONLY_OWNER, OTHER_OWNERS } owners;
    uint64_t owner;
    bool only_exclusive;
    wal_files_is_caller *is_caller; /* if set, only the locks of the caller's process count */
    void *caller;
    uint64_t database_id;
    unsigned found;
};

static bool note_lock(void *user, uint64_t id, const struct lock_spec *lock, bool waits)
{
    struct lock_search *search = user;
    (void)waits;
    if (lock->kind == LOCK_FLOCK || (lock->shared && search->only_exclusive))
        return true;
    if (search->owners == (lock->owner == search->owner ? OTHER_OWNERS : ONLY_OWNER))
        return true;
    if (search->is_caller && !search->is_caller(search->caller, lock->pid))
        return true;
    search->found |= id == search->database_id ? wal_index_database_locks_in(lock->start, lock->last)
                                               : wal_index_locks_in(lock->start, lock->last);
    return true;
}

/* Either id may be 0. */
static unsigned find_locks(const struct locks *table, uint64_t index_id, uint64_t database_id,
                           struct lock_search search)
{
    search.database_id = database_id;
    if (index_id)
        locks_each(table, index_id, note_lock, &search);
    if (database_id)
        locks_each(table, database_id, note_lock, &search);
    return search.found;
}

static unsigned find_held_or_lost(const struct lock_release *release, uint64_t id, struct lock_search search)
{
    return find_locks(&release->held.locks, id, 0, search) | find_locks(&release->held.lost, id, 0, search);
}

struct range_search {
    bool (*matches)(uint64_t start, uint64_t last);
    bool is_found;
};

static bool note_range(void *user, uint64_t id, const struct lock_spec *lock, bool waits)
{
    struct range_search *search = user;
    (void)id;
    (void)waits;
    search->is_found |= search->matches(lock->start, lock->last);
    return true;
}

static bool has_range(const struct locks *table, uint64_t id, bool (*matches)(uint64_t start, uint64_t last))
{
    struct range_search search = {.matches = matches};
    if (id)
        locks_each(table, id, note_range, &search);
    return search.is_found;
}

static bool has_database_lock(const struct locks *table, uint64_t id)
{
    return has_range(table, id, wal_index_is_database_range);
}

static bool is_database(const struct lock_release *release, uint64_t id)
{
    return has_database_lock(&release->held.locks, id) || has_database_lock(&release->held.lost, id);
}

unsigned wal_files_held(const struct lock_release *release, const struct open_inode *index)
{
    return find_locks(&release->held.locks, index->id, index->wal.database_id,
                      (struct lock_search){.only_exclusive = true});
}

unsigned wal_files_ended(const struct lock_release *release, const struct open_inode *index,
                         const struct kv_request *request)
{
    const struct lock_search search = {ONLY_OWNER, request->owner, .only_exclusive = true};
    if (request->op != KV_OP_UNLOCK && !(request->options & KV_OPT_SHARED))
        return 0;
    return wal_files_overlap(index, request) &
           find_locks(&release->held.locks, index->id, index->wal.database_id, search);
}

/* Returns the shared index that the file was last paired with as its database or its WAL, or NULL. Unlike
 * wal_files_find_index_of, it also finds one whose users have lost all their locks, and whose name is unknown. */
static const struct open_inode *find_last_index(const struct lock_release *release, uint64_t id)
{
    const struct open_inode *member = release ? open_files_find_inode(release->mount.files, id) : nullptr;
    if (!member || !member->wal.index_id)
        return nullptr;

    const struct open_inode *index = wal_files_find_shared(release, member->wal.index_id);
    return index && (index->wal.database_id == id || index->wal.log_id == id) ? index : nullptr;
}

/* A process that copies its own files goes on changing the index, during a transaction or with locking_mode=exclusive.
 * On a local disk, that is harmless without another writer. Here, rule 10 would fail its commit. So its locks last
 * until it unlocks them, or closes the descriptor that SQLite uses. They cannot last for the child of a fork too,
 * because most children never use the connection, and would block all writers. */
bool wal_files_keeps_locks(const struct lock_release *release, const struct kv_request *unlock, uint64_t fh)
{
    const struct open_inode *index = wal_files_find_shared(release, unlock->inode.id);
    if (!index)
        index = find_last_index(release, unlock->inode.id);
    if (!index || !wal_files_ended(release, index, unlock))
        return false;

    const struct lock_owner *owner = open_files_first_owner(release->mount.files, unlock->inode.id);
    for (; owner; owner = LIST_NEXT(owner, link))
        if (owner->is_record && owner->number == unlock->owner && owner->fh == fh)
            return false;
    return true;
}

bool wal_files_allows_write(const struct lock_release *release, uint64_t id, wal_files_is_caller *is_caller,
                            void *caller)
{
    const struct open_inode *index = find_last_index(release, id);
    if (!index)
        return true;

    /* The database outlasts its index, which an idle child of a fork may keep open long after the last close. */
    bool is_log = id == index->wal.log_id;
    if (!is_log && !wal_files_find_index_of(release, id))
        return true;

    const struct lock_search search = {.only_exclusive = true, .is_caller = is_caller, .caller = caller};
    unsigned held = find_locks(&release->held.locks, index->id, index->wal.database_id, search);
    return held & (is_log ? WAL_WRITERS : WAL_CHECKPOINTERS);
}

/* The table of lost locks shows no modes here. But only a read-only connection ever shares the write lock. */
bool wal_files_has_lost_writer(const struct lock_release *release, const struct open_inode *index,
                               const struct kv_request *request)
{
    const struct lock_search search = {ONLY_OWNER, .owner = request->owner};
    return wal_files_overlap(index, request) & find_locks(&release->held.lost, index->id, 0, search) & WAL_WRITE;
}

bool wal_files_has_user(const struct lock_release *release, uint64_t id)
{
    return find_held_or_lost(release, id, (struct lock_search){0}) & WAL_IN_USE;
}

unsigned wal_files_held_by_others(const struct lock_release *release, const struct kv_request *request)
{
    const struct lock_search search = {OTHER_OWNERS, .owner = request->owner};
    return find_locks(&release->held.locks, request->inode.id, 0, search);
}

bool wal_files_has_lost_transaction(const struct lock_release *release, uint64_t id)
{
    const struct open_inode *index = open_files_find_inode(release->mount.files, id);
    if (index && has_range(&release->held.lost, index->wal.database_id, wal_index_shows_exclusive_mode))
        return true;
    return find_locks(&release->held.lost, id, 0, (struct lock_search){0}) & ~(unsigned)WAL_IN_USE;
}

bool wal_files_allows_write_back(const struct lock_release *release, uint64_t id)
{
    const struct open_inode *index = open_files_find_inode(release->mount.files, id);
    if (!index || !index->wal.database_id || held_locks_has_stale_mapping(&release->held, id))
        return false;
    return wal_files_held(release, index) && !wal_files_has_lost_transaction(release, id);
}

bool wal_files_has_lost_reader(const struct lock_release *release, uint64_t id)
{
    if (!release || !release->held.lost.held)
        return false;
    const struct open_inode *index = wal_files_find_index_of(release, id);
    if (index && find_locks(&release->held.lost, index->id, 0, (struct lock_search){0}) & WAL_READERS)
        return true;

    /* With locking_mode=exclusive, a connection reads under its lock on the database alone. */
    uint64_t database_id = index ? index->wal.database_id : wal_files_find_database_of(release, id);
    return has_range(&release->held.lost, database_id, wal_index_shows_exclusive_mode);
}

/* --- files --- */

/* The members point to their index. That pointer counts only while the index points back. */
static void link_members(struct open_files *files, const struct open_inode *index)
{
    const uint64_t ids[] = {index->wal.database_id, index->wal.log_id};
    for (size_t i = 0; i < 2; i++) {
        struct open_inode *member = open_files_find_inode(files, ids[i]);
        if (member)
            member->wal.index_id = index->id;
    }
}

struct sibling_search {
    const struct dentries *dentries;
    const char *old_suffix, *new_suffix;
    uint64_t dir, id; /* the results; `id` is 0 if the kernel has not looked the name up */
    char name[NAME_BYTES_MAX + 1];
};

static void try_name(void *user, uint64_t dir, struct bytes name)
{
    struct sibling_search *search = user;
    struct bytes stem = wal_index_database_name(name, search->old_suffix);
    if (search->id || !stem.len || stem.len + strlen(search->new_suffix) > NAME_BYTES_MAX)
        return;
    snprintf(search->name, sizeof search->name, "%.*s%s", (int)stem.len, stem.data, search->new_suffix);
    search->dir = dir;
    search->id = dentries_find(search->dentries, dir, bytes_of(search->name));
}

/* Finds the name beside the file that differs only in its suffix. */
static struct sibling_search find_sibling(const struct lock_release *release, uint64_t id, const char *old_suffix,
                                          const char *new_suffix)
{
    struct sibling_search search = {release->mount.dentries, old_suffix, .new_suffix = new_suffix};
    dentries_visit_aliases(search.dentries, id, try_name, &search);
    return search;
}

bool wal_files_has_index_name(const struct lock_release *release, uint64_t id)
{
    return find_sibling(release, id, WAL_INDEX_SUFFIX, "").dir;
}

bool wal_files_pair(struct lock_release *release, struct open_inode *index)
{
    if (!index->wal.database_id) {
        uint64_t database_id = find_sibling(release, index->id, WAL_INDEX_SUFFIX, "").id;
        uint64_t log_id = find_sibling(release, index->id, WAL_INDEX_SUFFIX, WAL_LOG_SUFFIX).id;
        if (!has_database_lock(&release->held.locks, database_id) ||
            !open_files_find_inode(release->mount.files, log_id))
            return false;
        index->wal.database_id = database_id;
        index->wal.log_id = log_id;
    }
    link_members(release->mount.files, index);
    return true;
}

struct nameless_search {
    const struct dentries *dentries;
    uint64_t owner;
    bool is_found;
};

static bool note_nameless_database(void *user, uint64_t id, const struct lock_spec *lock, bool waits)
{
    struct nameless_search *search = user;
    (void)waits;
    search->is_found = lock->owner == search->owner && wal_index_is_database_range(lock->start, lock->last) &&
                       !dentries_visit_aliases(search->dentries, id, NULL, NULL);
    return !search->is_found;
}

bool wal_files_has_replaced_database(const struct lock_release *release, const struct kv_request *request)
{
    const struct sibling_search database = find_sibling(release, request->inode.id, WAL_INDEX_SUFFIX, "");
    const struct lock_search own = {ONLY_OWNER, .owner = request->owner};
    if (!database.dir || find_locks(&release->held.locks, 0, database.id, own) || release->mount.dentries->incomplete)
        return false;

    struct nameless_search search = {release->mount.dentries, .owner = request->owner};
    locks_each(&release->held.locks, 0, note_nameless_database, &search);
    return search.is_found;
}

uint64_t wal_files_find_database_of(const struct lock_release *release, uint64_t log_id)
{
    uint64_t id = find_sibling(release, log_id, WAL_LOG_SUFFIX, "").id;
    return is_database(release, id) ? id : 0;
}

bool wal_files_has_log(const struct lock_release *release, uint64_t database_id)
{
    return is_database(release, database_id) &&
           open_files_find_inode(release->mount.files, find_sibling(release, database_id, "", WAL_LOG_SUFFIX).id);
}

bool wal_files_is_data(const struct lock_release *release, uint64_t id)
{
    return release && (wal_files_find_index_of(release, id) || wal_files_has_log(release, id) ||
                       wal_files_find_database_of(release, id));
}

bool wal_files_is_used_by_sqlite(const struct lock_release *release, uint64_t id)
{
    const struct open_inode *inode = open_files_find_inode(release->mount.files, id);
    return (inode && inode->wal.database_id) || is_database(release, id);
}

uint64_t wal_files_name_index(const struct lock_release *release, uint64_t database_id, struct buf *name)
{
    const struct sibling_search search = find_sibling(release, database_id, "", WAL_INDEX_SUFFIX);
    name->len = 0;
    return buf_append(name, search.name, strlen(search.name)) == 0 ? search.dir : 0;
}

struct open_inode *wal_files_find_shared(const struct lock_release *release, uint64_t id)
{
    struct open_inode *index = release ? open_files_find_inode(release->mount.files, id) : NULL;
    return index && index->wal.is_shared ? index : NULL;
}

static bool is_pair_in_use(const struct lock_release *release, const struct open_inode *index)
{
    if (find_held_or_lost(release, index->id, (struct lock_search){0}) & (WAL_IN_USE | WAL_READERS))
        return true;

    /* A connection without its in-use lock has no lock between transactions, but its close may still be the last one,
     * and need rule 4. It has the WAL open. A deleted index may merely be waiting for its RELEASE. */
    return index->wal.is_shared && open_files_find_inode(release->mount.files, index->wal.log_id) &&
           wal_files_has_index_name(release, index->id);
}

struct open_inode *wal_files_find_index_of(const struct lock_release *release, uint64_t id)
{
    const struct open_inode *member = release ? open_files_find_inode(release->mount.files, id) : NULL;
    if (!member || !member->wal.index_id)
        return NULL;
    struct open_inode *index = open_files_find_inode(release->mount.files, member->wal.index_id);
    if (!index || (index->wal.database_id != id && index->wal.log_id != id))
        return NULL;
    return is_pair_in_use(release, index) ? index : NULL;
}

/* --- the journal --- */

void wal_files_record(const struct open_files *files, const struct open_inode *index)
{
    const struct wal_index *state = &index->wal.state;
    struct record_wal_index payload = {index->wal.database_id, index->wal.log_id, state->captured,
                                       .stale = state->stale};
    memcpy(payload.head, state->head, sizeof payload.head);
    uint32_t flags = (index->wal.is_shared ? RECORD_IS_SHARED_INDEX : 0) |
                     (state->has_new_header ? RECORD_HAS_NEW_HEADER : 0) | (state->is_damaged ? RECORD_IS_DAMAGED : 0) |
                     (state->is_checkpoint_unsafe ? RECORD_IS_CHECKPOINT_UNSAFE : 0);
    journal_append(files->journal,
                   (struct journal_record){RECORD_WAL_INDEX, .flags = flags, .ino = ino_of_id(index->id)},
                   bytes_make(&payload, sizeof payload));
}

void wal_files_save(const struct open_files *files)
{
    const struct open_file *file;
    LIST_FOREACH(file, &files->all, link)
        if (file->inode->wal.database_id)
            wal_files_record(files, file->inode);
}

/* has_wrong_page needs no record, because a successor drops all pages at the next grant. */
void wal_files_restore(struct open_files *files, const struct journal_record *record)
{
    struct open_inode *index = open_files_find_inode(files, id_of_ino(record->ino));
    struct record_wal_index payload;
    if (!index)
        return;
    records_copy_payload(record, &payload, sizeof payload);

    index->wal = (struct open_wal){.database_id = payload.database_id,
                                   .log_id = payload.log_id,
                                   .is_shared = record->flags & RECORD_IS_SHARED_INDEX,
                                   .state = {.captured = payload.captured,
                                             .stale = payload.stale,
                                             .has_new_header = record->flags & RECORD_HAS_NEW_HEADER,
                                             .is_damaged = record->flags & RECORD_IS_DAMAGED,
                                             .is_checkpoint_unsafe = record->flags & RECORD_IS_CHECKPOINT_UNSAFE}};
    static_assert(sizeof payload.head == sizeof index->wal.state.head, "the size is part of the format");
    memcpy(index->wal.state.head, payload.head, sizeof payload.head);
    link_members(files, index);
}

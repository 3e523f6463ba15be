#include "fsd/request/holder_table.h"

#include "fsd/cache/write_buffer.h"
#include "fsd/locks/mapped_mark.h"
#include "kvcore/base/log.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

struct holder {
    uint64_t id, owner; /* the locked file, and the lock's owner */
    uint64_t dir;       /* of that file, which the next host may delete; 0 if unknown */
    uint32_t process;   /* 0 if it is in another PID namespace */
    enum holder_state state;
};

static size_t count_holders(const struct holder_table *table) { return table->holders->len / sizeof(struct holder); }

static struct holder *holder_at(const struct holder_table *table, size_t index)
{
    return (struct holder *)(void *)table->holders->data + index;
}

static void remove_holder(const struct holder_table *table, size_t index)
{
    *holder_at(table, index) = *holder_at(table, count_holders(table) - 1);
    table->holders->len -= sizeof(struct holder);
}

static const struct holder *find_unchecked(const struct holder_table *table, uint64_t id)
{
    for (size_t i = 0; i < count_holders(table); i++)
        if (holder_at(table, i)->id == id && holder_at(table, i)->state == HOLDER_UNCHECKED)
            return holder_at(table, i);
    return NULL;
}

bool holder_table_is_unchecked(const struct holder_table *table, uint64_t id) { return find_unchecked(table, id); }

bool holder_table_has_unchecked(const struct holder_table *table)
{
    for (size_t i = 0; i < count_holders(table); i++)
        if (holder_at(table, i)->state == HOLDER_UNCHECKED)
            return true;
    return false;
}

/* --- the states of a holder --- */

struct holder_search {
    const struct holder_table *table;
    enum holder_state state;
};

static void record_dir(void *user, uint64_t dir, struct bytes name)
{
    (void)name;
    *(uint64_t *)user = dir;
}

static bool add_holder(void *user, uint64_t id, const struct lock_spec *lock, bool waits)
{
    const struct holder_search *search = user;
    const struct holder_table *table = search->table;
    struct holder holder = {.id = id, .owner = lock->owner, .process = lock->pid, .state = search->state};
    (void)waits;
    if (lock->start == 0 && lock->last == UINT64_MAX)
        return true; /* a lock on the whole file does not make it shared memory */

    /* If the next host has deleted the file meanwhile, only the record from the start of the outage has a directory. */
    bool has_name = dentries_visit_aliases(table->dentries, id, record_dir, &holder.dir) > 0;
    const struct holder *earlier = has_name ? NULL : find_unchecked(table, id);
    if (earlier)
        holder.dir = earlier->dir;

    if (buf_append(table->holders, &holder, sizeof holder) < 0)
        log_error("cannot track a lock on inode %" PRIu64 ": out of memory; restart process %" PRIu32, id, lock->pid);
    return true;
}

static int compare_holders(const void *one, const void *other) { return memcmp(one, other, sizeof(struct holder)); }

bool holder_table_add(const struct holder_table *table, const struct locks *locks, uint64_t id, enum holder_state state)
{
    size_t old_count = count_holders(table);
    locks_each(locks, id, add_holder, &(struct holder_search){table, state});
    size_t count = count_holders(table);
    if (count == old_count)
        return false;

    /* An owner may have many locks on a file, and each outage adds it again. */
    qsort(holder_at(table, 0), count, sizeof(struct holder), compare_holders);
    for (size_t i = count - 1; i > 0; i--)
        if (compare_holders(holder_at(table, i), holder_at(table, i - 1)) == 0)
            remove_holder(table, i);
    return true;
}

void holder_table_remove(const struct holder_table *table, uint64_t id, enum holder_state state)
{
    for (size_t i = count_holders(table); i-- > 0;)
        if (holder_at(table, i)->state == state && (!id || holder_at(table, i)->id == id))
            remove_holder(table, i);
}

bool holder_table_fence(const struct holder_table *table, uint64_t id)
{
    bool has_holder = false;
    for (size_t i = 0; i < count_holders(table); i++) {
        struct holder *holder = holder_at(table, i);
        if (holder->id != id || holder->state != HOLDER_QUERYING)
            continue;
        holder->state = HOLDER_FENCED;
        has_holder = true;
    }
    return has_holder;
}

void holder_table_remove_unlocked_fenced(const struct holder_table *table)
{
    for (size_t i = count_holders(table); i-- > 0;) {
        const struct holder *holder = holder_at(table, i);
        if (holder->state == HOLDER_FENCED && !held_locks_has_lost(table->held, holder->id, holder->owner))
            remove_holder(table, i);
    }
}

bool holder_table_remove_unlocked(const struct holder_table *table)
{
    holder_table_remove_unlocked_fenced(table);

    size_t old_count = count_holders(table);
    for (size_t i = old_count; i-- > 0;) {
        const struct holder *holder = holder_at(table, i);
        if (holder->state != HOLDER_UNCHECKED)
            continue;
        if (!locks_has(&table->held->locks, holder->id) && !locks_has(&table->held->lost, holder->id))
            remove_holder(table, i);
    }
    return count_holders(table) < old_count;
}

bool holder_table_is_shared_memory(const struct holder_table *table, uint64_t id, const struct kv_reply *reply)
{
    if (!reply->error)
        return mapped_mark_is_set(reply);
    if (reply->error == -ENODATA)
        return false;

    /* If the store cannot tell, the file counts as shared memory. */
    bool is_deleted = reply->error == -ESTALE || reply->error == -ENOENT;
    if (!is_deleted)
        return true;

    /* The exception is a deleted file, such as a pid file, which this mount has never tried to mark. An earlier
     * daemon's attempts are unknown. */
    const struct open_inode *inode = open_files_find_inode(table->files, id);
    return inode && (inode->mark != MARK_UNTRIED || inode->has_inherited_writer);
}

/* --- whose write it is --- */

uint64_t holder_table_changed_id(const struct kv_request *request)
{
    if (request->op == KV_OP_COPY)
        return request->target.id;
    if (request->op == KV_OP_SETATTR)
        return request->options & KV_OPT_SIZE ? request->inode.id : 0;
    bool writes = request->op == KV_OP_WRITE || request->op == KV_OP_APPEND || request->op == KV_OP_FALLOCATE;
    return writes ? request->inode.id : 0;
}

struct dir_search {
    uint64_t dir;
    bool is_found;
};

static void compare_dir(void *user, uint64_t dir, struct bytes name)
{
    struct dir_search *search = user;
    (void)name;
    search->is_found |= dir == search->dir;
}

/* A file whose name is unknown may be in any directory. */
static bool may_be_in_dir(const struct dentries *dentries, uint64_t id, uint64_t dir)
{
    struct dir_search search = {.dir = dir};
    return !dir || !dentries_visit_aliases(dentries, id, compare_dir, &search) || search.is_found;
}

bool holder_table_may_be_writer(const struct holder_table *table, unsigned states, uint32_t thread, uint64_t id)
{
    struct proc_status status = {0};
    bool has_status = false;
    for (size_t i = 0; i < count_holders(table); i++) {
        const struct holder *holder = holder_at(table, i);
        if (!(holder->state & states) || holder->id == id) /* fence.h covers the locked file */
            continue;
        if (thread && thread == holder->process)
            return true;

        /* Reading /proc is slow, so it happens only if a holder needs it, and then once. */
        if (!has_status)
            (void)table->read_status((pid_t)thread, &status, NULL);
        has_status = true;

        /* A hidden thread may belong to any process. SQLite and LMDB keep their data beside the locked file, so only
         * the files in that directory count as the holder's. */
        bool is_hidden = !status.process;
        if (is_hidden && may_be_in_dir(table->dentries, id, holder->dir))
            return true;
        if (!is_hidden && (uint32_t)status.process == holder->process)
            return true;
    }
    return false;
}

bool holder_table_may_be_opener(const struct holder_table *table, unsigned states, uint64_t id)
{
    const struct open_file *file;
    bool has_writer = false;
    LIST_FOREACH(file, &table->files->writers, writer_link) {
        if (file->inode->id != id)
            continue;
        const struct write_buffer_handle *handle = (const void *)(uintptr_t)file->writeback;
        if (holder_table_may_be_writer(table, states, handle ? handle->opener : 0, id))
            return true;
        has_writer = true;
    }

    /* The opener of a file that is closed already is unknown. */
    return !has_writer && holder_table_may_be_writer(table, states, 0, id);
}

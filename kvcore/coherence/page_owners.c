#include "kvcore/coherence/page_owners.h"

#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"

#include <errno.h>
#include <search.h>
#include <stdlib.h>

struct owned_file {
    uint64_t id;              /* must be first */
    uint64_t owner;           /* 0 if the file is free or shared */
    struct buf waiters;       /* sessions, in order of arrival */
    int64_t progress_ms;      /* with waiters: when the first came, or the owner last changed or wrote back */
    int64_t claimed_ms;       /* the last claim */
    unsigned clean_handovers; /* since the last write-back */
    bool is_written;          /* by any session, since the owner has got the file */
    TAILQ_ENTRY(owned_file) link;
};

/* --- the table --- */

static int compare_ids(const void *one, const void *other)
{
    uint64_t first = *(const uint64_t *)one, second = *(const uint64_t *)other;
    return (first > second) - (first < second);
}

static void remove_file(struct page_owners *owners, struct owned_file *file)
{
    tdelete(file, &owners->tree, compare_ids);
    TAILQ_REMOVE(&owners->by_use, file, link);
    owners->count--;
    buf_close(&file->waiters);
    free(file);
}

/* Returns the entry as the most recently used one, or NULL if memory runs out. */
static struct owned_file *find_or_add(struct page_owners *owners, uint64_t id)
{
    struct owned_file **node = tfind(&id, &owners->tree, compare_ids);
    if (node) {
        TAILQ_REMOVE(&owners->by_use, *node, link);
        TAILQ_INSERT_TAIL(&owners->by_use, *node, link);
        return *node;
    }

    if (owners->count == PAGE_OWNERS_FILES_MAX)
        remove_file(owners, TAILQ_FIRST(&owners->by_use));
    struct owned_file *file = calloc(1, sizeof *file);
    if (!file)
        return nullptr;

    file->id = id;
    if (!tsearch(file, &owners->tree, compare_ids)) {
        free(file);
        return nullptr;
    }
    TAILQ_INSERT_TAIL(&owners->by_use, file, link);
    owners->count++;
    return file;
}

void page_owners_init(struct page_owners *owners)
{
    *owners = (struct page_owners){0};
    TAILQ_INIT(&owners->by_use);
}

void page_owners_close(struct page_owners *owners)
{
    while (owners->count)
        remove_file(owners, TAILQ_FIRST(&owners->by_use));
}

/* --- transitions --- */

static bool is_shared(const struct owned_file *file) { return file->clean_handovers >= PAGE_OWNERS_CLEAN_HANDOVERS; }

static void notify(struct page_owners *owners, const struct owned_file *file, uint64_t session,
                   enum kv_invalidation_kind kind)
{
    owners->notify(owners, session, &(struct kv_invalidation){.id = file->id, .kind = kind});
}

static void set_owner(struct owned_file *file, uint64_t session, int64_t now_ms)
{
    file->owner = session;
    file->is_written = false;
    file->progress_ms = now_ms;
    BUF_FILTER(uint64_t, waiter, &file->waiters, *waiter != session);
}

/* Gives the file to the first waiter, or to all if it is shared. */
static void pass_on(struct page_owners *owners, struct owned_file *file, int64_t now_ms)
{
    file->owner = 0;
    while (file->waiters.len && !file->owner) {
        uint64_t next = *(const uint64_t *)(const void *)file->waiters.data;
        set_owner(file, next, now_ms);
        notify(owners, file, next, KV_INVAL_PAGES_GRANTED);
        if (is_shared(file))
            file->owner = 0;
    }
}

static void add_waiter(struct owned_file *file, uint64_t session, int64_t now_ms)
{
    if (!file->waiters.len)
        file->progress_ms = now_ms;
    BUF_FOREACH(const uint64_t, waiter, &file->waiters)
        if (*waiter == session)
            return;
    if (file->waiters.len / sizeof session < PAGE_OWNERS_WAITERS_MAX)
        (void)buf_append(&file->waiters, &session, sizeof session); /* otherwise it claims again */
}

static bool has_failed_owner(struct page_owners *owners, const struct owned_file *file, int64_t now_ms)
{
    bool is_overdue = file->waiters.len && now_ms - file->progress_ms >= PAGE_OWNERS_HANDOVER_MS;
    return is_overdue || !owners->is_responsive(owners, file->owner);
}

static int claim(struct page_owners *owners, struct owned_file *file, uint64_t session, int64_t now_ms)
{
    /* Programs that start later may well be writers. */
    if (now_ms - file->claimed_ms >= PAGES_MEMORY_MS)
        file->clean_handovers = 0;
    file->claimed_ms = now_ms;
    if (is_shared(file)) {
        notify(owners, file, session, KV_INVAL_PAGES_SHARED);
        return 0;
    }

    /* If a failed owner comes back, it must write its pages back before its programs modify more of them. */
    while (file->owner && file->owner != session && has_failed_owner(owners, file, now_ms)) {
        notify(owners, file, file->owner, KV_INVAL_PAGES_WANTED);
        pass_on(owners, file, now_ms);
    }

    if (!file->owner)
        set_owner(file, session, now_ms);
    if (file->owner != session)
        add_waiter(file, session, now_ms);
    if (file->waiters.len)
        notify(owners, file, file->owner, KV_INVAL_PAGES_WANTED);
    return file->owner == session ? 0 : -EBUSY;
}

static void record_write(struct owned_file *file, uint64_t session, int64_t now_ms)
{
    /* The writer of a shared file keeps its pages, whereas the others lose theirs with their leases. */
    file->clean_handovers = 0;
    if (!file->owner)
        set_owner(file, session, now_ms);

    file->is_written = true;
    if (file->owner == session)
        file->progress_ms = now_ms;
}

static int handle_action(struct page_owners *owners, struct owned_file *file, uint64_t session,
                         enum pages_action action, int64_t now_ms)
{
    bool is_owner = file->owner == session;
    switch (action) {
    case PAGES_CLAIM:
        return claim(owners, file, session, now_ms);

    case PAGES_RECLAIM:
        file->clean_handovers = 0;
        set_owner(file, session, now_ms);
        return 0;

    case PAGES_WRITE:
        record_write(file, session, now_ms);
        return 0;

    case PAGES_SHARE:
        /* After a write-back the owner is no reader, and must hand over. */
        if (!is_owner || file->is_written)
            return is_shared(file) ? 0 : -EBUSY;
        file->clean_handovers = PAGE_OWNERS_CLEAN_HANDOVERS;
        break;

    case PAGES_HAND_OVER:
        /* Unlike a release, this shows that the owner still had the file mapped. */
        file->clean_handovers += is_owner && !file->is_written;
        break;

    case PAGES_RELEASE:
        break;
    }

    if (is_owner)
        pass_on(owners, file, now_ms);
    return 0;
}

/* A waiter without an owner would wait for a handover that no session has been asked for. */
static void check_invariants(const struct owned_file *file)
{
    CHECK(file->owner || !file->waiters.len);
    CHECK(!file->owner || !is_shared(file));
}

int page_owners_step(struct page_owners *owners, uint64_t id, uint64_t session, enum pages_action action,
                     int64_t now_ms)
{
    struct owned_file *file = find_or_add(owners, id);
    if (!file)
        return 0;

    int rc = handle_action(owners, file, session, action, now_ms);
    check_invariants(file);
    if (!file->owner && !file->clean_handovers)
        remove_file(owners, file);
    return rc;
}

#include "fsd/locks/held_locks.h"

#include "fsd/cache/lookup_counts.h"
#include "kvcore/base/log.h"

#include <inttypes.h>

enum { LOGGED_PATH_BYTES = 400 };

void granted_init(struct granted *granted, const struct dentries *dentries)
{
    granted->dentries = dentries;
    locks_init(&granted->locks);
    locks_init(&granted->lost);
}

void granted_close(struct granted *granted)
{
    locks_drop_all(&granted->locks, &granted->locker);
    locks_drop_all(&granted->lost, &granted->lost_locker);
}

/* The claim has no locker. */
static struct lock_spec range_of(const struct kv_request *request)
{
    bool record = bytes_equal(request->name, bytes_of("posix"));
    struct lock_spec claim = {
        .owner = request->owner,
        .start = record && request->options & KV_OPT_OFFSET ? request->offset : 0,
        .last = UINT64_MAX,
        .kind = record ? LOCK_POSIX : LOCK_FLOCK,
        .shared = request->options & KV_OPT_SHARED,
        .pid = request->pid,
    };
    if (record && request->options & KV_OPT_LENGTH && request->length)
        claim.last = claim.start + request->length - 1;
    return claim;
}

static struct lock_spec claim_of(struct granted *granted, const struct kv_request *request)
{
    struct lock_spec claim = range_of(request);
    claim.locker = &granted->locker;
    return claim;
}

/* --- ranges --- */

static bool claims_overlap(const struct lock_spec *one, const struct lock_spec *other)
{
    return one->owner == other->owner && one->kind == other->kind && one->start <= other->last &&
           other->start <= one->last;
}

bool granted_conflicts(struct granted *granted, const struct kv_request *lock)
{
    struct lock_spec claim = claim_of(granted, lock);
    return locks_test(&granted->locks, lock->node.id, &claim);
}

bool granted_overlap(const struct kv_request *one, const struct kv_request *other)
{
    if (one->node.id != other->node.id || one->owner != other->owner)
        return false;
    struct lock_spec first = range_of(one), second = range_of(other);
    return claims_overlap(&first, &second);
}

struct first_part {
    struct lock_spec range;
    bool is_held;
};

/* Shortens the range until the owner holds all of it or none of it. */
static bool trim_part(void *user, uint64_t id, const struct lock_spec *claim, bool waits)
{
    struct first_part *part = user;
    (void)id;
    (void)waits;
    if (!claims_overlap(claim, &part->range))
        return true;
    part->is_held = claim->start <= part->range.start;
    uint64_t last = part->is_held ? claim->last : claim->start - 1;
    if (last < part->range.last)
        part->range.last = last;
    return !part->is_held;
}

void granted_split(struct granted *granted, const struct kv_request *lock,
                   void (*visit)(void *user, const struct kv_request *part, bool is_held), void *user)
{
    struct lock_spec rest = range_of(lock);
    struct kv_request request = *lock;
    struct first_part part;
    do {
        part = (struct first_part){.range = rest};
        locks_each(&granted->locks, lock->node.id, trim_part, &part);
        request.offset = rest.start;
        request.length = part.range.last == UINT64_MAX ? 0 : part.range.last - rest.start + 1;
        visit(user, &request, part.is_held);
        rest.start = part.range.last + 1;
    } while (part.range.last != rest.last);
}

/* --- lost locks --- */

/* A path that is built from its end. */
struct logged_path {
    char text[LOGGED_PATH_BYTES];
    size_t start;
    uint64_t dir; /* the directory of the first name; 0: no name was added in this step */
};

/* Uses only the first of an inode's names that fits. Other hosts choose names, so control characters are replaced. */
static void prepend_name(void *user, uint64_t dir, struct bytes name)
{
    struct logged_path *path = user;
    if (path->dir || name.len + strlen(".../") > path->start)
        return;
    for (size_t i = name.len; i-- > 0;) {
        unsigned char byte = (unsigned char)name.data[i];
        path->text[--path->start] = (char)(byte < ' ' || byte == 0x7f ? '?' : byte);
    }
    path->text[--path->start] = '/';
    path->dir = dir;
}

/* The last known path below the mount point. It starts with "..." if a name is unknown or does not fit. */
static const char *find_path(const struct dentries *dentries, uint64_t id, struct logged_path *path)
{
    *path = (struct logged_path){.start = sizeof path->text - 1};
    for (; id && id != ROOT_ID; id = path->dir) {
        path->dir = 0;
        dentries_visit_aliases(dentries, id, prepend_name, path);
    }
    if (id)
        return path->text + path->start + (path->text[path->start] == '/');
    if (!path->text[path->start])
        return "path unknown";
    return memcpy(path->text + path->start - strlen("..."), "...", strlen("..."));
}

static void log_loss(const struct granted *granted, uint64_t id, const struct lock_spec *claim)
{
    struct logged_path path;
    log_error("the %s lock of process %" PRIu32 " on inode %" PRIu64 " (%s) is lost; its holder's reads and writes of "
              "the file fail with EIO until it unlocks or closes the file (see kvfs(8), LOCKS)",
              claim->kind == LOCK_FLOCK ? "flock" : "fcntl", claim->pid, id, find_path(granted->dentries, id, &path));
}

static void add_lost(struct granted *granted, uint64_t id, const struct lock_spec *claim)
{
    struct lock_spec lost = *claim;
    lost.locker = &granted->lost_locker;
    lost.shared = true;
    if (!granted_has_lost(granted, id, claim->owner))
        log_loss(granted, id, claim);
    if (locks_acquire(&granted->lost, id, &lost, NULL) < 0)
        log_error("no memory to record a lost lock on inode %" PRIu64 ": its holder can still write", id);
}

static bool on_lost(void *user, uint64_t id, const struct lock_spec *claim, bool waits)
{
    (void)waits;
    add_lost(user, id, claim);
    return true;
}

void granted_note_loss(struct granted *granted, uint64_t id)
{
    locks_each(&granted->locks, id, on_lost, granted);
    locks_clear_inode(&granted->locks, id);
}

bool granted_has_lost(struct granted *granted, uint64_t id, uint64_t owner)
{
    struct lock_spec claim = {.locker = &granted->lost_locker, .owner = owner, .last = UINT64_MAX, .kind = LOCK_FLOCK};
    if (locks_has_own(&granted->lost, id, &claim))
        return true;
    claim.kind = LOCK_POSIX;
    return locks_has_own(&granted->lost, id, &claim);
}

/* --- grants, conversions and unlocks --- */

/* The store is always right: a lock that conflicts with one that it has given is gone. If there is no memory to note a
 * lock, that lock cannot be claimed, should it ever be needed. */
void granted_note(struct granted *granted, const struct kv_request *request)
{
    struct lock_spec claim = claim_of(granted, request);
    const struct lock_spec *stale;
    if (request->op != KV_OP_LOCK) {
        (void)locks_release(&granted->locks, request->node.id, &claim);
        claim.locker = &granted->lost_locker;
        (void)locks_release(&granted->lost, request->node.id, &claim);
        return;
    }
    while ((stale = locks_test(&granted->locks, request->node.id, &claim))) {
        struct lock_spec gone = *stale;
        add_lost(granted, request->node.id, &gone);
        if (locks_release(&granted->locks, request->node.id, &gone) < 0)
            return;
    }
    (void)locks_acquire(&granted->locks, request->node.id, &claim, NULL);
}

/* Of record locks only a downgrade within one lock is certain to succeed. */
void granted_note_conversion(struct granted *granted, const struct kv_request *lock)
{
    uint64_t id = lock->node.id;
    struct lock_spec claim = claim_of(granted, lock), reader = claim;
    if (!locks_has_own(&granted->locks, id, &claim))
        return;
    reader.locker = NULL;
    reader.shared = true;
    const struct lock_spec *exclusive = locks_test(&granted->locks, id, &reader);
    if (claim.kind == LOCK_FLOCK && claim.shared == (exclusive != NULL))
        (void)locks_release(&granted->locks, id, &claim);
    else if (claim.shared && exclusive && exclusive->owner == claim.owner && exclusive->start <= claim.start &&
             exclusive->last >= claim.last)
        (void)locks_acquire(&granted->locks, id, &claim, NULL);
}

/* --- reclaims --- */

struct claiming {
    void (*tell)(void *user, const struct kv_request *lock);
    void *user;
};

static bool on_lock(void *user, uint64_t id, const struct lock_spec *claim, bool waits)
{
    const struct claiming *claiming = user;
    bool record = claim->kind != LOCK_FLOCK;
    struct kv_request lock = {
        .op = KV_OP_LOCK,
        .options = KV_OPT_RECLAIM | KV_OPT_KIND | KV_OPT_OWNER | KV_OPT_PID |
                   (record ? KV_OPT_OFFSET | KV_OPT_LENGTH : 0) | (claim->shared ? KV_OPT_SHARED : 0),
        .node = kv_ref_id(id),
        .name = bytes_of(record ? "posix" : "flock"),
        .owner = claim->owner,
        .pid = claim->pid,
    };
    (void)waits;
    if (record) {
        lock.offset = claim->start;
        lock.length = claim->last == UINT64_MAX ? 0 : claim->last - claim->start + 1;
    }
    claiming->tell(claiming->user, &lock);
    return true;
}

void granted_tell(const struct granted *granted, void (*tell)(void *user, const struct kv_request *lock), void *user)
{
    struct claiming claiming = {tell, user};
    locks_each(&granted->locks, 0, on_lock, &claiming);
}

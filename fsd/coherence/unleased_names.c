#include "fsd/coherence/unleased_names.h"

#include "fsd/coherence/contended_dirs.h"
#include "fsd/state/fs.h"
#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"
#include "kvcore/client/client.h"

#include <sys/param.h>

struct expiring_dir {
    uint64_t id;
    uint64_t seq; /* notifier.queued_entries after its last name */
    bool has_all_names;
};

void unleased_names_close(struct fs *fs)
{
    buf_close(&fs->unleased_names->expiring);
    name_checks_close(fs);
    revalidations_clear(fs);
}

bool unleased_names_is_top_dir(const struct fs *fs, uint64_t id)
{
    const struct slot_map *map = fs->client ? client_map(fs->client) : NULL;
    return id == ROOT_ID || (map && spread_by_id(&map->spreads, id));
}

static bool has_only_short_names(const struct fs *fs, uint64_t id)
{
    return unleased_names_is_top_dir(fs, id) && !lookup_counts_has_flag(&fs->inodes, id, LOOKUP_LONG_NAMES);
}

static bool is_sent(const struct fs *fs, uint64_t seq) { return !seq || notifier_sent_seq(fs->notifier) >= seq; }

static void set_all(struct fs *fs, bool is_unleased)
{
    void (*set)(struct lookup_counts *, uint64_t, enum lookup_flag) =
        is_unleased ? lookup_counts_set_flag : lookup_counts_clear_flag;
    fs->unleased_names->expiring.len = 0;
    fs->unleased_names->has_new_marks = is_unleased;
    name_checks_cancel_all(fs);
    set(&fs->inodes, ROOT_ID, LOOKUP_UNLEASED_NAMES);
    for (size_t i = 0; i < fs->inodes.capacity; i++)
        if (fs->inodes.entries[i].id && fs->inodes.entries[i].flags & LOOKUP_DIRECTORY)
            set(&fs->inodes, fs->inodes.entries[i].id, LOOKUP_UNLEASED_NAMES);
}

void unleased_names_abort(struct fs *fs, const char *reason)
{
    contended_dirs_begin_epoch(fs, reason);
    fs->unleased_names->moved_seq = 0;
    set_all(fs, false);
    revalidations_clear(fs);
}

bool unleased_names_postpones_epoch(const struct fs *fs, int64_t since_ms)
{
    return fs->uses_epochs && !fs->caches_entries && clock_now_ms() - since_ms < UNLEASED_NAMES_NESTED_WAIT_MS;
}

static void update_ends(struct fs *fs)
{
    int64_t late_end_ms = late_timeouts_on_leases_ended(fs);
    fs->unleased_names->top_end_ms = MAX(late_end_ms, cache_lease_timeouts_end_ms(&fs->lease));
    fs->unleased_names->negatives_end_ms = fs->dentries.negatives_expire_ms;
}

void unleased_names_mark_all(struct fs *fs)
{
    update_ends(fs);
    if (!fs->dentries.incomplete && revalidations_on_leases_ended(fs, REVALIDATIONS_ALL_DIRS))
        set_all(fs, true);
    else
        unleased_names_abort(fs, "the leases have ended, and not all cached names are recorded");
}

static const struct expiring_dir *find_expiring(const struct fs *fs, uint64_t id)
{
    BUF_FOREACH(const struct expiring_dir, dir, &fs->unleased_names->expiring)
        if (dir->id == id)
            return dir;
    return NULL;
}

static void set_mark(struct fs *fs, uint64_t id)
{
    /* An expiry in progress misses the newer names. */
    BUF_FILTER(struct expiring_dir, dir, &fs->unleased_names->expiring, dir->id != id);
    name_checks_cancel(fs, id);
    lookup_counts_set_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
}

static void clear_mark(struct fs *fs, uint64_t id)
{
    name_checks_cancel(fs, id);
    lookup_counts_clear_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
}

void unleased_names_mark(struct fs *fs, uint64_t id)
{
    update_ends(fs);
    set_mark(fs, id);
    fs->unleased_names->has_new_marks = true;
    if (!revalidations_on_leases_ended(fs, id))
        unleased_names_abort(fs, "memory has run out");
    kernel_notify_attrs(fs->conn, ino_of_id(id));
}

bool unleased_names_can_verify(const struct fs *fs)
{
    return fs->client && client_has_all_leases(fs->client) && fs_has_leases(fs);
}

/* The reply may have undone an expiry. Without an outage, the name is verified instead (revalidations.h). */
void unleased_names_on_late_timeout(struct fs *fs, uint64_t id, int64_t end_ms)
{
    fs->unleased_names->top_end_ms = MAX(fs->unleased_names->top_end_ms, end_ms);
    if (!unleased_names_can_verify(fs) && revalidations_has_unverified(fs, id, INT64_MAX)) {
        set_mark(fs, id);
        fs->unleased_names->has_new_marks = true;
    }
}

void unleased_names_on_map(struct fs *fs)
{
    const struct slot_map *map = fs->client ? client_map(fs->client) : NULL;
    for (size_t i = 0; map && fs->uses_epochs && i < map->spreads.count; i++)
        if (!has_only_short_names(fs, map->spreads.dirs[i].id))
            unleased_names_mark(fs, map->spreads.dirs[i].id);
}

void unleased_names_on_rename(struct fs *fs, uint64_t from_dir, const struct fs_dentry *to)
{
    struct unleased_names *names = fs->unleased_names;
    if (!unleased_names_is_top_dir(fs, to->dir)) {
        lookup_counts_set_flag(&fs->inodes, to->dir, LOOKUP_LONG_NAMES);
        return;
    }
    if (has_only_short_names(fs, from_dir) && is_sent(fs, names->moved_seq))
        return;
    if (notifier_expire_entry(fs->notifier, to->dir, fs_dentry_name(to)))
        names->moved_seq = fs->notifier->queued_entries;
    else
        unleased_names_abort(fs, "too many notifications are pending");
}

bool unleased_names_delays_outage(struct fs *fs, int64_t since_ms)
{
    return !fs_has_leases(fs) && !is_sent(fs, fs->unleased_names->moved_seq) &&
           unleased_names_postpones_epoch(fs, since_ms);
}

void unleased_names_on_outage(struct fs *fs)
{
    if (!is_sent(fs, fs->unleased_names->moved_seq))
        unleased_names_abort(fs, "the server is unreachable, and a renamed name cannot be expired");
}

static void finish_expired(struct fs *fs)
{
    struct buf *expiring = &fs->unleased_names->expiring;
    const struct expiring_dir *dirs = (const void *)expiring->data;
    size_t done = 0;
    for (; done < expiring->len / sizeof *dirs && is_sent(fs, dirs[done].seq); done++) {
        CHECK(!done || dirs[done - 1].seq <= dirs[done].seq); /* the notifier sends in order */
        clear_mark(fs, dirs[done].id);
        if (dirs[done].has_all_names && unleased_names_is_top_dir(fs, dirs[done].id))
            lookup_counts_clear_flag(&fs->inodes, dirs[done].id, LOOKUP_LONG_NAMES);
    }
    if (done)
        buf_consume(expiring, done * sizeof *dirs);
}

static bool is_marked(struct fs *fs, uint64_t id)
{
    const struct unleased_names *names = fs->unleased_names;
    if (!lookup_counts_has_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES))
        return false;
    if (clock_now_ms() >= names->negatives_end_ms)
        finish_expired(fs);
    if (clock_now_ms() >= names->top_end_ms && has_only_short_names(fs, id) && is_sent(fs, names->moved_seq) &&
        !late_timeouts_has_stalled(fs, id))
        clear_mark(fs, id);
    return lookup_counts_has_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
}

void unleased_names_mark_moved(struct fs *fs, const struct fs_dentry *to)
{
    bool was_marked = is_marked(fs, to->dir);
    const struct expiring_dir *old = find_expiring(fs, to->dir);
    if (was_marked && !old)
        return; /* the directory's expiry will include the new name */
    const struct expiring_dir dir = {to->dir, fs->notifier->queued_entries + 1, old && old->has_all_names};
    set_mark(fs, to->dir);
    if (unleased_names_is_top_dir(fs, to->dir))
        fs->unleased_names->moved_seq = dir.seq;
    if (!notifier_expire_entry(fs->notifier, to->dir, fs_dentry_name(to)) ||
        buf_append(&fs->unleased_names->expiring, &dir, sizeof dir) < 0)
        unleased_names_abort(fs, "too many notifications are pending");
    kernel_notify_attrs(fs->conn, ino_of_id(to->dir));
}

enum name_check_result unleased_names_check(struct fs *fs, uint64_t id, int64_t since_ms)
{
    if (!is_marked(fs, id))
        return NAME_CHECK_STALE; /* the wait is for the removal of an unverified name */
    if (clock_now_ms() < fs->unleased_names->negatives_end_ms ||
        (unleased_names_is_top_dir(fs, id) && !unleased_names_can_verify(fs)))
        return NAME_CHECK_UNDECIDED;
    enum name_check_result result = name_checks_poll(fs, id, since_ms);
    if (result == NAME_CHECK_LEASED)
        clear_mark(fs, id);
    return result;
}

bool unleased_names_has(struct fs *fs, uint64_t id)
{
    return is_marked(fs, id) || revalidations_has_unverified(fs, id, INT64_MAX);
}

/* A top directory stays usable during an outage, when its names cannot be verified. */
bool unleased_names_must_wait(struct fs *fs, uint64_t id, int64_t since_ms)
{
    return is_marked(fs, id) || (revalidations_has_unverified(fs, id, since_ms) &&
                                 (!unleased_names_is_top_dir(fs, id) || unleased_names_can_verify(fs)));
}

static void expire_name(void *user, uint64_t dir, struct bytes name) { contended_dirs_expire_name(user, dir, name); }

static void queue_names(struct fs *fs, uint64_t id)
{
    struct expiring_dir dir = {id, fs->notifier->queued_entries, .has_all_names = true};
    dir.seq += dentries_visit_children(&fs->dentries, id, expire_name, fs);
    if (fs->notifier->queued_entries != dir.seq || buf_append(&fs->unleased_names->expiring, &dir, sizeof dir) < 0)
        unleased_names_abort(fs, "too many notifications are pending");
}

void unleased_names_expire(struct fs *fs, uint64_t id)
{
    if (!find_expiring(fs, id) && is_marked(fs, id))
        queue_names(fs, id);
}

void unleased_names_on_renewal(struct fs *fs)
{
    const struct client *client = fs->client;
    sent_replies_poll_recent(&fs->sent_replies);
    if (!fs->unleased_names->has_new_marks || !client || !client_has_all_leases(client) ||
        fs->meta_cache.locking_writes || fs->dentries.count > UNLEASED_NAMES_EAGER_MAX)
        return;
    fs->unleased_names->has_new_marks = false;
    if (is_marked(fs, ROOT_ID))
        queue_names(fs, ROOT_ID);
    for (size_t i = 0; i < fs->inodes.capacity; i++)
        if (fs->inodes.entries[i].id && is_marked(fs, fs->inodes.entries[i].id))
            queue_names(fs, fs->inodes.entries[i].id);
}

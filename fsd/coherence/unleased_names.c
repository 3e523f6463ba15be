#include "fsd/coherence/unleased_names.h"

#include "fsd/coherence/contended_dirs.h"
#include "fsd/state/fs.h"
#include "kvcore/client/client.h"

#include <sys/param.h>

struct expiring_dir {
    uint64_t id;
    uint64_t seq; /* notifier.queued_entries after its last name */
};

void unleased_names_close(struct fs *fs)
{
    buf_close(&fs->unleased_names->expiring);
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

static void update_top_end(struct fs *fs)
{
    int64_t late_end_ms = late_timeouts_on_leases_ended(fs);
    fs->unleased_names->top_end_ms = MAX(late_end_ms, cache_lease_timeouts_end_ms(&fs->lease));
}

void unleased_names_mark_all(struct fs *fs)
{
    struct unleased_names *names = fs->unleased_names;
    update_top_end(fs);
    names->negatives_end_ms = fs->dentries.negatives_expire_ms;
    if (!fs->dentries.incomplete && revalidations_on_leases_ended(fs, REVALIDATIONS_ALL_DIRS))
        set_all(fs, true);
    else
        unleased_names_abort(fs, "the leases have ended, and not all cached names are recorded");
}

static void set_mark(struct fs *fs, uint64_t id)
{
    struct unleased_names *names = fs->unleased_names;
    struct expiring_dir *dirs = (void *)names->expiring.data;
    size_t kept = 0;
    for (size_t i = 0; i < names->expiring.len / sizeof *dirs; i++)
        if (dirs[i].id != id) /* an expiry in progress misses the newer names */
            dirs[kept++] = dirs[i];
    names->expiring.len = kept * sizeof *dirs;
    names->has_new_marks = true;
    lookup_counts_set_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
}

void unleased_names_mark(struct fs *fs, uint64_t id)
{
    update_top_end(fs);
    set_mark(fs, id);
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
    if (!unleased_names_can_verify(fs) && revalidations_has_unverified(fs, id, INT64_MAX))
        set_mark(fs, id);
}

void unleased_names_on_map(struct fs *fs)
{
    const struct slot_map *map = fs->client ? client_map(fs->client) : NULL;
    for (size_t i = 0; map && fs->caches_entries && i < map->spreads.count; i++)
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
    if (notifier_expire_entry(fs->notifier, to->dir, bytes_make(to->name, to->name_len)))
        names->moved_seq = fs->notifier->queued_entries;
    else
        unleased_names_abort(fs, "too many notifications are pending");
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
        lookup_counts_clear_flag(&fs->inodes, dirs[done].id, LOOKUP_UNLEASED_NAMES);
        if (unleased_names_is_top_dir(fs, dirs[done].id))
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
        lookup_counts_clear_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
    return lookup_counts_has_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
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

static void expire_name(void *user, uint64_t dir, struct bytes name) { notifier_expire_entry(user, dir, name); }

static void queue_names(struct fs *fs, uint64_t id)
{
    struct expiring_dir dir = {id, fs->notifier->queued_entries};
    dir.seq += dentries_visit_children(&fs->dentries, id, expire_name, fs->notifier);
    if (fs->notifier->queued_entries != dir.seq || buf_append(&fs->unleased_names->expiring, &dir, sizeof dir) < 0)
        unleased_names_abort(fs, "too many notifications are pending");
}

void unleased_names_expire(struct fs *fs, uint64_t id)
{
    const struct buf *expiring = &fs->unleased_names->expiring;
    const struct expiring_dir *dirs = (const void *)expiring->data;
    for (size_t i = 0; i < expiring->len / sizeof *dirs; i++)
        if (dirs[i].id == id)
            return;
    if (is_marked(fs, id))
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

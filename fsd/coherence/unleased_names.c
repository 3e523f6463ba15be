#include "fsd/coherence/unleased_names.h"

#include "fsd/state/fs.h"
#include "kvcore/client/client.h"

struct expiring_dir {
    uint64_t id;
    uint64_t seq; /* notifier.queued_entries after its last name */
};

void unleased_names_init(struct fs *fs, uv_loop_t *loop)
{
    uv_timer_init(loop, &fs->unleased_names->timer);
    fs->unleased_names->timer.data = fs;
}

void unleased_names_close(struct fs *fs)
{
    buf_close(&fs->unleased_names->expiring);
    buf_close(&fs->unleased_names->repeated);
    uv_close((uv_handle_t *)&fs->unleased_names->timer, NULL);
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
    notifier_begin_epoch(fs->notifier, reason);
    fs->unleased_names->moved_seq = 0;
    set_all(fs, false);
}

static void on_repeat(uv_timer_t *timer)
{
    struct fs *fs = timer->data;
    struct unleased_names *names = fs->unleased_names;
    const uint64_t *dirs = (const void *)names->repeated.data;
    names->expiring.len = 0;
    for (size_t i = 0; i < names->repeated.len / sizeof *dirs && fs->conn->state == KERNEL_CONN_READY; i++) {
        lookup_counts_set_flag(&fs->inodes, dirs[i], LOOKUP_UNLEASED_NAMES);
        kernel_notify_attrs(fs->conn, ino_of_id(dirs[i]));
    }
    names->repeated.len = 0;
    names->has_new_marks = true;
    unleased_names_on_renewal(fs);
}

void unleased_names_mark_all(struct fs *fs)
{
    struct unleased_names *names = fs->unleased_names;
    bool is_complete = !fs->dentries.incomplete;
    names->top_end_ms = cache_lease_timeouts_end_ms(&fs->lease);
    names->negatives_end_ms = fs->dentries.negatives_expire_ms;
    names->repeated.len = 0;
    for (const struct revalidation *recent = names->recent; recent < names->recent + UNLEASED_NAMES_RECENT; recent++)
        if (recent->dir && clock_now_ms() - recent->at_ms < UNLEASED_NAMES_REPEAT_MS)
            is_complete &= buf_append(&names->repeated, &recent->dir, sizeof recent->dir) == 0;
    if (names->repeated.len)
        uv_timer_start(&names->timer, on_repeat, UNLEASED_NAMES_REPEAT_MS, 0);
    if (is_complete)
        set_all(fs, true);
    else
        unleased_names_abort(fs, "the leases have ended, and not all cached names are recorded");
}

void unleased_names_mark(struct fs *fs, uint64_t id)
{
    struct unleased_names *names = fs->unleased_names;
    struct expiring_dir *dirs = (void *)names->expiring.data;
    size_t kept = 0;
    for (size_t i = 0; i < names->expiring.len / sizeof *dirs; i++)
        if (dirs[i].id != id) /* an expiry in progress misses the newer names */
            dirs[kept++] = dirs[i];
    names->expiring.len = kept * sizeof *dirs;
    names->top_end_ms = cache_lease_timeouts_end_ms(&fs->lease);
    names->has_new_marks = true;
    lookup_counts_set_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
    kernel_notify_attrs(fs->conn, ino_of_id(id));
}

void unleased_names_on_map(struct fs *fs)
{
    const struct slot_map *map = fs->client ? client_map(fs->client) : NULL;
    for (size_t i = 0; map && fs->caches_entries && i < map->spreads.count; i++)
        if (!has_only_short_names(fs, map->spreads.dirs[i].id))
            unleased_names_mark(fs, map->spreads.dirs[i].id);
}

bool unleased_names_on_lookup(struct fs *fs, const struct fs_dentry *dentry)
{
    struct unleased_names *names = fs->unleased_names;
    if (!dentry->dir || !dentries_find(&fs->dentries, dentry->dir, bytes_make(dentry->name, dentry->name_len)))
        return false;
    if (names->recent[names->last_recent].dir != dentry->dir)
        names->last_recent = (names->last_recent + 1) % UNLEASED_NAMES_RECENT;
    names->recent[names->last_recent] = (struct revalidation){dentry->dir, clock_now_ms()};
    return true;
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

bool unleased_names_has(struct fs *fs, uint64_t id)
{
    const struct unleased_names *names = fs->unleased_names;
    if (!lookup_counts_has_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES))
        return false;
    if (clock_now_ms() >= names->negatives_end_ms)
        finish_expired(fs);
    if (clock_now_ms() >= names->top_end_ms && has_only_short_names(fs, id) && is_sent(fs, names->moved_seq))
        lookup_counts_clear_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
    return lookup_counts_has_flag(&fs->inodes, id, LOOKUP_UNLEASED_NAMES);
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
    queue_names(fs, id);
}

void unleased_names_on_renewal(struct fs *fs)
{
    const struct client *client = fs->client;
    if (!fs->unleased_names->has_new_marks || !client || !client_has_all_leases(client) ||
        fs->meta_cache.locking_writes || fs->dentries.count > UNLEASED_NAMES_EAGER_MAX)
        return;
    fs->unleased_names->has_new_marks = false;
    if (unleased_names_has(fs, ROOT_ID))
        queue_names(fs, ROOT_ID);
    for (size_t i = 0; i < fs->inodes.capacity; i++)
        if (fs->inodes.entries[i].id && unleased_names_has(fs, fs->inodes.entries[i].id))
            queue_names(fs, fs->inodes.entries[i].id);
}

#include "kvcore/store/state/traverse_dirs.h"

#include "kvcore/store/state/effective_perm.h"

struct traverse_dir {
    struct traverse_dir *next; /* next entry for the same directory */
    const struct user *user;
    struct traverse_stamp stamp;
    size_t key_len;
    char key[];
};

static struct bytes key_of(const struct traverse_dir *entry) { return bytes_make(entry->key, entry->key_len); }

static void drop_dir(struct traverse_dirs *table, uint64_t dir)
{
    for (struct traverse_dir *entry = radix_remove(&table->by_dir, &table->mem, dir), *next; entry; entry = next) {
        next = entry->next;
        mem_free(&table->mem, entry);
    }
}

void traverse_dirs_close(struct traverse_dirs *table)
{
    uint64_t dir;
    while (radix_next(&table->by_dir, 0, &dir))
        drop_dir(table, dir);
    radix_close(&table->by_dir, &table->mem);
}

static void advance_stamp(struct traverse_stamp *stamp, struct traverse_stamp now)
{
    stamp->time_ns = now.time_ns > stamp->time_ns ? now.time_ns : stamp->time_ns + 1;
    stamp->version = now.version;
}

struct traverse_stamp traverse_dirs_get_stamp(struct traverse_dirs *table, const struct user *user, uint64_t dir,
                                              struct bytes key, struct traverse_stamp now)
{
    struct traverse_dir *first = radix_find(&table->by_dir, dir), **link = &first;
    while (*link && (*link)->user != user)
        link = &(*link)->next;
    struct traverse_dir *old = *link;
    if (old && bytes_equal(key_of(old), key))
        return old->stamp;
    struct traverse_dir *entry = mem_alloc(&table->mem, sizeof *entry + key.len);
    if (!entry)
        return now;
    *entry = (struct traverse_dir){.next = old ? old->next : NULL, .user = user, .key_len = key.len};
    entry->stamp = old ? old->stamp : entry->stamp;
    advance_stamp(&entry->stamp, now);
    memcpy(entry->key, key.data, key.len);
    *link = entry;
    if (radix_set(&table->by_dir, &table->mem, dir, first) < 0) { /* can fail only for a directory's first entry */
        mem_free(&table->mem, entry);
        return now;
    }
    mem_free(&table->mem, old);
    return entry->stamp;
}

static bool is_visible(const struct traverse_dir *entry, struct bytes name)
{
    struct key_builder path;
    key_builder_init(&path);
    path.len = entry->key_len;
    memcpy(path.key, entry->key, path.len);
    key_builder_push(&path, name);
    return permissions_for_key(&entry->user->permissions, key_builder_key(&path)) != PERM_NONE;
}

/* An empty name means that the directory itself has changed. */
static void touch(struct traverse_dirs *table, uint64_t dir, struct bytes name, const struct effect *effect)
{
    for (struct traverse_dir *entry = radix_find(&table->by_dir, dir); entry; entry = entry->next)
        if (name.len == 0 || is_visible(entry, name))
            advance_stamp(&entry->stamp, (struct traverse_stamp){effect->time_ns, effect->version});
}

void traverse_dirs_apply(struct traverse_dirs *table, const struct effect *effect)
{
    /* The stamps of a removed or replaced directory go with it. After an exchange, `ret_other` still exists. */
    bool removes = effect->kind == EFFECT_RMDIR || effect->kind == EFFECT_DETACH ||
                   (effect->kind == EFFECT_RENAME && !(effect->flags & EFFECT_EXCHANGE));
    if (removes && effect->ret_other)
        drop_dir(table, effect->ret_other);

    /* A spread directory is gaining names whose changes another shard has recorded. With its old stamp, a kernel could
     * keep a listing from before those changes. */
    if (effect->kind == EFFECT_RESTORE_TIMES && effect->flags & EFFECT_MIGRATING)
        drop_dir(table, effect->id);

    /* A migrating inode is not visible here, and a quiet effect keeps the times and versions that a stamp replaces. */
    if (effect->flags & (EFFECT_MIGRATING | EFFECT_QUIET))
        return;

    switch (effect->kind) {
    case EFFECT_RENAME:
        touch(table, effect->to_dir, effect->to_name, effect);
        [[fallthrough]];
    case EFFECT_CREATE:
    case EFFECT_LINK:
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        if (effect->name.len) /* the name is empty for `tmpfile` */
            touch(table, effect->dir, effect->name, effect);
        break;
    case EFFECT_ATTR:
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
    case EFFECT_EXPIRE:
        touch(table, effect->id, (struct bytes){0}, effect);
        break;
    default:
        break;
    }
}

void traverse_dirs_set_users(struct traverse_dirs *table, const struct users *users)
{
    struct traverse_dir *first;
    for (uint64_t dir = 0; (first = radix_next(&table->by_dir, dir, &dir)); dir++) {
        for (struct traverse_dir **link = &first, *entry; (entry = *link);) {
            const struct user *user = users_find(users, bytes_of(entry->user->name));
            if (user && permissions_equal(&user->permissions, &entry->user->permissions)) {
                entry->user = user;
                link = &entry->next;
            } else {
                *link = entry->next;
                mem_free(&table->mem, entry);
            }
        }
        if (first)
            (void)radix_set(&table->by_dir, &table->mem, dir, first); /* cannot fail for an existing key */
        else
            radix_remove(&table->by_dir, &table->mem, dir);
    }
}

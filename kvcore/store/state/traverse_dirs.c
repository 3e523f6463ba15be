#include "kvcore/store/state/traverse_dirs.h"

#include "kvcore/store/state/effective_perm.h"

struct passage {
    struct passage *next; /* of the same directory */
    const struct user *user;
    struct passage_stamp stamp;
    size_t key_len;
    char key[];
};

static struct bytes key_of(const struct passage *passage) { return bytes_make(passage->key, passage->key_len); }

static void drop_dir(struct passages *passages, uint64_t dir)
{
    for (struct passage *passage = radix_remove(&passages->by_dir, &passages->mem, dir), *next; passage;
         passage = next) {
        next = passage->next;
        mem_free(&passages->mem, passage);
    }
}

void passages_close(struct passages *passages)
{
    uint64_t dir;
    while (radix_next(&passages->by_dir, 0, &dir))
        drop_dir(passages, dir);
    radix_close(&passages->by_dir, &passages->mem);
}

static void move_on(struct passage_stamp *stamp, struct passage_stamp now)
{
    stamp->time_ns = now.time_ns > stamp->time_ns ? now.time_ns : stamp->time_ns + 1;
    stamp->version = now.version;
}

struct passage_stamp passages_look(struct passages *passages, const struct user *user, uint64_t dir, struct bytes key,
                                   struct passage_stamp now)
{
    struct passage *first = radix_find(&passages->by_dir, dir), **link = &first;
    while (*link && (*link)->user != user)
        link = &(*link)->next;
    struct passage *old = *link;
    if (old && bytes_equal(key_of(old), key))
        return old->stamp;
    struct passage *passage = mem_alloc(&passages->mem, sizeof *passage + key.len);
    if (!passage)
        return now;
    *passage = (struct passage){.next = old ? old->next : NULL, .user = user, .key_len = key.len};
    passage->stamp = old ? old->stamp : passage->stamp;
    move_on(&passage->stamp, now);
    memcpy(passage->key, key.data, key.len);
    *link = passage;
    if (radix_set(&passages->by_dir, &passages->mem, dir, first) < 0) { /* only for a directory's first passage */
        mem_free(&passages->mem, passage);
        return now;
    }
    mem_free(&passages->mem, old);
    return passage->stamp;
}

static bool shows(const struct passage *passage, struct bytes name)
{
    struct way way;
    way_begin(&way);
    way.len = passage->key_len;
    memcpy(way.key, passage->key, way.len);
    way_down(&way, name);
    return rights_at(&passage->user->rights, way_key(&way)) != RIGHT_NONE;
}

/* An empty name: the directory itself has changed. */
static void touch(struct passages *passages, uint64_t dir, struct bytes name, const struct effect *effect)
{
    for (struct passage *passage = radix_find(&passages->by_dir, dir); passage; passage = passage->next)
        if (name.len == 0 || shows(passage, name))
            move_on(&passage->stamp, (struct passage_stamp){effect->time_ns, effect->version});
}

void passages_note(struct passages *passages, const struct effect *effect)
{
    bool removes = effect->kind == EFFECT_RMDIR || effect->kind == EFFECT_DETACH ||
                   (effect->kind == EFFECT_RENAME && !(effect->flags & EFFECT_EXCHANGE));
    if (removes && effect->ret_other)
        drop_dir(passages, effect->ret_other);
    if (effect->flags & (EFFECT_MIGRATING | EFFECT_QUIET))
        return;
    switch (effect->kind) {
    case EFFECT_RENAME:
        touch(passages, effect->to_dir, effect->to_name, effect);
        /* fall through */
    case EFFECT_CREATE:
    case EFFECT_LINK:
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        if (effect->name.len) /* else it is a file without a name */
            touch(passages, effect->dir, effect->name, effect);
        break;
    case EFFECT_ATTR:
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
    case EFFECT_EXPIRE:
        touch(passages, effect->id, (struct bytes){0}, effect);
        break;
    default:
        break;
    }
}

void passages_use_users(struct passages *passages, const struct users *users)
{
    struct passage *first;
    for (uint64_t dir = 0; (first = radix_next(&passages->by_dir, dir, &dir)); dir++) {
        for (struct passage **link = &first, *passage; (passage = *link);) {
            const struct user *user = users_find(users, bytes_of(passage->user->name));
            if (user && rights_equal(&user->rights, &passage->user->rights)) {
                passage->user = user;
                link = &passage->next;
            } else {
                *link = passage->next;
                mem_free(&passages->mem, passage);
            }
        }
        if (first)
            (void)radix_set(&passages->by_dir, &passages->mem, dir, first); /* an existing key never fails */
        else
            radix_remove(&passages->by_dir, &passages->mem, dir);
    }
}

/* Fetches the targets of symlinks that listings have shown, as in the trees of pnpm, Nix and Bazel.
 *
 * A listing does not say whether a program will read its symlinks: tar(1) and `ls -l` do, but du(1) does not. So the
 * mount only remembers them. Whenever a program has to wait for one target, the mount also fetches those of the
 * symlinks that were listed last.
 *
 * A symlink that no listing has shown gets its target with its lookup, like the value of a small file (prefetch_dir.c).
 */
#include "fsd/cache/prefetch_internal.h"

enum {
    LISTED_LINKS_MAX = META_CACHE_INODES / 2,
    LINKS_IN_FLIGHT_MAX = 256, /* about 40 KiB of replies */
};

static void push_link(struct prefetch_links *links, uint64_t id)
{
    if (links->listed.len == LISTED_LINKS_MAX * sizeof id)
        buf_consume(&links->listed, links->listed.len / 2);
    (void)buf_append(&links->listed, &id, sizeof id); /* otherwise the program's readlink fetches the target */
}

static uint64_t pop_link(struct prefetch_links *links)
{
    uint64_t id;
    links->listed.len -= sizeof id;
    memcpy(&id, links->listed.data + links->listed.len, sizeof id);
    return id;
}

void prefetch_links_on_event(struct prefetch *prefetch, const struct meta_cache_event *event)
{
    struct prefetch_links *links = &prefetch->links;
    switch (event->kind) {
    case META_CACHE_EMPTIED:
        buf_close(&links->listed);
        break;
    case META_CACHE_INODE_ADDED:
        if (S_ISLNK(event->inode->attr.mode) && prefetch_is_small(prefetch, event->inode))
            push_link(links, event->inode->attr.id);
        break;
    case META_CACHE_TARGET_MISSED:
        event->inode->was_requested = true;
        links->due_count = LINKS_IN_FLIGHT_MAX - links->flight_count;
        break;
    default:
        break;
    }
}

bool prefetch_links_next(struct prefetch *prefetch, struct kv_request *ret_request, struct prefetch_sent *ret_sent)
{
    struct prefetch_links *links = &prefetch->links;
    while (links->due_count && links->listed.len) {
        struct cached_inode *inode = meta_cache_find_inode(prefetch->cache, pop_link(links));
        if (!inode || inode->was_requested || !LIST_EMPTY(&inode->blocks))
            continue;

        inode->was_requested = true;
        links->due_count--;
        links->flight_count++;
        *ret_request = (struct kv_request){.op = KV_OP_READLINK, .inode = kv_ref_id(inode->attr.id)};
        *ret_sent = (struct prefetch_sent){.link = inode->attr.id};
        return true;
    }
    links->due_count = 0;
    return false;
}

/* A symlink's target never changes, so no recall can make the reply outdated. */
void prefetch_links_on_reply(struct prefetch *prefetch, const struct prefetch_sent *sent, const struct kv_reply *reply)
{
    prefetch->links.flight_count--;
    if (!reply->error)
        meta_cache_fill_value(prefetch->cache, meta_cache_find_inode(prefetch->cache, sent->link), &sent->request,
                              kv_reply_bytes(reply));
}

/* The kernel model's directory listings. Several threads may add to one cached listing, each at its current end. */
#include "tests/sim/mount/vfs_internal.h"

/* One pass through a directory. */
struct dir_stream {
    struct vfs_listing *listing;
    bool has_read_cache;
    uint64_t generation; /* of the cache that was read */
};

static uint64_t end_of(const struct vfs_listing *listing)
{
    return listing->count ? listing->entries[listing->count - 1].cookie : 0;
}

static void add_entry(struct vfs_listing *listing, const struct vfs_dirent *entry)
{
    CHECK(listing->count < LISTING_ENTRIES);
    listing->entries[listing->count++] = *entry;
}

static bool is_cache_current(const struct vfs_inode *dir)
{
    return dir->cache.mtime_ns == vfs_mtime_ns(&dir->attr) && dir->cache.dir_version == dir->dir_version;
}

const struct vfs_listing *vfs_peek_listing(const struct vfs_inode *dir)
{
    bool needs_mtime = dir->vfs->flags & FUSE_AUTO_INVAL_DATA && !(vfs_peek_attrs(dir) & STATX_MTIME);
    bool is_locked = dir->lock.has_writer || dir->lock.waiting_writers;
    bool is_usable = dir->cache.is_complete && dir->cache.has_page && is_cache_current(dir);
    return is_usable && !needs_mtime && !is_locked ? &dir->cache.listing : NULL;
}

/* fuse_readdir_cached. Returns false if a request is needed. Each reader that finds the cache empty sets its mtime. */
static bool read_cache(struct vfs_inode *dir, struct dir_stream *stream)
{
    struct vfs_dir_cache *cache = &dir->cache;
    unsigned count = stream->listing->count;
    if (stream->has_read_cache && stream->generation == cache->generation)
        return true;
    if (cache->is_complete && (!cache->has_page || (!count && !is_cache_current(dir)))) {
        cache->is_complete = false;
        cache->listing.count = 0;
        cache->generation++;
    }
    if (!count && !cache->listing.count) {
        TRACE("  starts a listing under %s", text_of_attr(&dir->attr));
        cache->mtime_ns = vfs_mtime_ns(&dir->attr);
        cache->dir_version = dir->dir_version;
    }
    for (unsigned i = 0; cache->is_complete && i < cache->listing.count; i++)
        if (end_of(stream->listing) == (i ? cache->listing.entries[i - 1].cookie : 0))
            add_entry(stream->listing, &cache->listing.entries[i]);
    stream->has_read_cache = stream->listing->count > count;
    stream->generation = cache->generation;
    return stream->has_read_cache;
}

/* fuse_add_dirent_to_cache. Only the first entry creates the page. */
static void cache_entry(struct vfs_dir_cache *cache, uint64_t position, const struct vfs_dirent *entry)
{
    if (cache->is_complete || position != end_of(&cache->listing) || (position && !cache->has_page))
        return;
    if (entry->name[0] != '.')
        TRACE("  caches the entry %s", entry->name);
    cache->has_page = true;
    add_entry(&cache->listing, entry);
}

/* fuse_readdir_uncached */
static int read_daemon(struct vfs_file *file, struct vfs_listing *listing)
{
    struct vfs_inode *dir = file->inode;
    struct vfs *vfs = dir->vfs;
    alignas(uint64_t) char page[VFS_PAGE_BYTES];
    struct fuse_read_in in = {file->opened.fh, end_of(listing),
                              .size = vfs->has_short_readdirs ? SHORT_READDIR_BYTES : sizeof page};
    struct vfs_versions sent = vfs_versions(vfs);
    bool is_plus = vfs->flags & FUSE_DO_READDIRPLUS &&
                   (!(vfs->flags & FUSE_READDIRPLUS_AUTO) || dir->wants_readdirplus || !in.offset);
    uint32_t opcode = is_plus ? FUSE_READDIRPLUS : FUSE_READDIR;
    dir->wants_readdirplus = false;
    fiber_self()->is_listing = true;
    vfs_lock_dirop(dir);
    int len = vfs_call(vfs, &(struct vfs_args){opcode, dir->nodeid, {BYTES_OF(in)}, page, .out_bytes = sizeof page});
    vfs_unlock_dirop(dir);
    fiber_yield("parse a listing");
    if (fiber_self()->on_readdir_reply)
        fiber_self()->on_readdir_reply(in.offset);
    if (len == 0 && end_of(&dir->cache.listing) == in.offset) {
        TRACE("  completes the cached listing");
        dir->cache.is_complete = vfs->has_changed = true;
    }
    int header_bytes = is_plus ? FUSE_NAME_OFFSET_DIRENTPLUS : FUSE_NAME_OFFSET;
    for (const char *at = page; at - page + header_bytes <= len;) {
        const struct fuse_entry_out *found = (const void *)at;
        const struct fuse_dirent *dirent = (const void *)(is_plus ? at + sizeof *found : at);
        struct vfs_dirent entry = {.id = dirent->ino, .cookie = dirent->off};
        snprintf(entry.name, sizeof entry.name, "%.*s", (int)dirent->namelen, dirent->name);
        fiber_yield("cache an entry");
        cache_entry(&dir->cache, end_of(listing), &entry);
        add_entry(listing, &entry);
        if (is_plus && found->nodeid)
            vfs_add_listed_name(dir, entry.name, found, sent);
        at = (const char *)dirent + FUSE_DIRENT_SIZE(dirent);
    }
    fiber_self()->is_listing = false;
    dir->invalid |= STATX_ATIME;
    return len < 0 ? len : 0;
}

static int read_entries(struct vfs_file *file, struct dir_stream *stream)
{
    struct vfs_inode *dir = file->inode;
    fiber_yield("getdents");
    fiber_lock_shared(&dir->lock, "the directory's lock");
    bool needs_mtime = !stream->listing->count && dir->vfs->flags & FUSE_AUTO_INVAL_DATA;
    int rc = needs_mtime ? vfs_refresh_attrs(file, STATX_MTIME) : 0;
    if (rc == 0 && !read_cache(dir, stream))
        rc = read_daemon(file, stream->listing);
    fiber_unlock(&dir->lock);
    return rc;
}

int vfs_list(struct vfs_file *file, unsigned calls_max, struct vfs_listing *ret_listing)
{
    ret_listing->count = 0;
    return vfs_continue_listing(file, calls_max, ret_listing);
}

int vfs_continue_listing(struct vfs_file *file, unsigned calls_max, struct vfs_listing *listing)
{
    struct dir_stream stream = {.listing = listing};
    unsigned count;
    int rc;
    CHECK(file->opened.open_flags & FOPEN_CACHE_DIR); /* nothing else is modelled */
    do {
        count = listing->count;
        rc = read_entries(file, &stream);
    } while (rc == 0 && listing->count > count && --calls_max);
    return rc;
}

/* Each inode is allocated in its final form: a small file takes one allocation and one entry in the id map. Only the
 * insertion of its name is deferred. Inserting into a large directory takes three cache misses, so the dentry waits in
 * a queue of TREE_LOADER_QUEUE_MAX names, whose misses then overlap (dir_find_many).
 *
 * Directories are also recorded in a list for the final checks. Their LRU/LFU counter is unused during the load, so it
 * stores the state of these checks.
 */
#include "kvcore/tree/mutate/tree_loader.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/tree/dir_limit.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"
#include "kvcore/tree/id_map.h"

enum { DIR_LOADED, DIR_PLACEHOLDER, DIR_CONNECTED };

static int fail_corrupt(struct tree_loader *loader, const char *reason)
{
    loader->error = reason;
    return -EBADMSG;
}

static struct mem *mem_of(const struct tree_loader *loader) { return &loader->tree->mem; }

static bool is_allocated_id(const struct tree *tree, uint64_t id)
{
    uint64_t sequence = id_sequence(id);
    if (id != ROOT_ID && sequence < tree->base_sequence)
        return false;
    return sequence > 0 && sequence < tree->slots[id_slot(id)].next_sequence;
}

/* Allocates an inode and adds it to the id map, which then owns it. */
static int make_inode(struct tree_loader *loader, const struct inode_spec *spec, struct inode **ret_inode)
{
    struct inode *inode = inode_new(mem_of(loader), spec);
    if (!inode)
        return -ENOMEM;
    int rc = id_map_set(loader->tree, inode);
    if (rc < 0) {
        inode_free(inode, mem_of(loader));
        return rc;
    }
    loader->tree->inode_count++;
    *ret_inode = inode;
    return 0;
}

/* --- the queue of names to insert --- */

static int insert_dentry(struct tree_loader *loader, struct dentry *dentry)
{
    struct dir *dir = inode_dir(dentry->dir);
    if (dir_find(dir, dentry_name(dentry)))
        return fail_corrupt(loader, "duplicate name in a directory");
    inode_dir_part(dentry->dir)->nlink += inode_is_dir(dentry_inode(dentry));
    if (inode_is_file(dentry_inode(dentry))) { /* the ancestors may not be loaded yet: see sum_file_counts */
        struct file_counts *below = &inode_dir_part(dentry->dir)->below;
        below->files++;
        below->expiring += file_counts_of(dentry_inode(dentry)).expiring;
    }
    return dir_insert(dir, mem_of(loader), dentry);
}

static int insert_queued(struct tree_loader *loader)
{
    struct dir_lookup lookups[TREE_LOADER_QUEUE_MAX];
    size_t count = loader->queued;
    for (size_t i = 0; i < count; i++)
        lookups[i] =
            (struct dir_lookup){.dir = inode_dir(loader->queue[i]->dir), .name = dentry_name(loader->queue[i])};
    dir_find_many(lookups, count); /* only a prefetch: the queue itself may contain a name twice */
    loader->queued = 0;
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < count; i++)
        rc = insert_dentry(loader, loader->queue[i]);
    return rc;
}

/* Charges the inode's names for xattrs or chunks that arrive after them. A directory is charged in sum_file_counts. */
static void charge_names(const struct inode *inode, uint64_t bytes)
{
    for (const struct dentry *name = inode_first_dentry(inode); name && !inode_is_dir(inode);
         name = inode_next_dentry(name))
        inode_dir_part(name->dir)->below.bytes += bytes;
}

static int enqueue_dentry(struct tree_loader *loader, struct dentry *dentry)
{
    if (!inode_is_dir(dentry_inode(dentry)))
        inode_dir_part(dentry->dir)->below.bytes += file_counts_charge(dentry_inode(dentry));
    int rc = loader->queued == TREE_LOADER_QUEUE_MAX ? insert_queued(loader) : 0;
    if (rc == 0)
        loader->queue[loader->queued++] = dentry;
    return rc;
}

/* --- directories --- */

static int track_dir(struct tree_loader *loader, struct inode *dir, bool is_placeholder)
{
    if (loader->dir_count == loader->dir_capacity) {
        size_t capacity = loader->dir_capacity ? 2 * loader->dir_capacity : 64;
        struct inode **dirs = mem_realloc(mem_of(loader), loader->dirs, capacity * sizeof *dirs);
        if (!dirs)
            return -ENOMEM;
        loader->dirs = dirs;
        loader->dir_capacity = capacity;
    }
    loader->dirs[loader->dir_count++] = dir;
    dir->dentry.lrulfu = is_placeholder ? DIR_PLACEHOLDER : DIR_LOADED;
    loader->placeholder_count += is_placeholder;
    return 0;
}

/* Creates an empty placeholder for a directory of which only the id is known. */
static int make_placeholder_dir(struct tree_loader *loader, uint64_t id, struct inode **ret_dir)
{
    if (!is_allocated_id(loader->tree, id))
        return fail_corrupt(loader, "a directory has an id that was never allocated");
    const struct inode_spec spec = {.id = id,
                                    .mode = S_IFDIR,
                                    .attrs = inode_initial_attrs(0, loader->owner.uid, loader->owner.gid),
                                    .hash_seed = loader->tree->hash_seed};
    int rc = make_inode(loader, &spec, ret_dir);
    return rc < 0 ? rc : track_dir(loader, *ret_dir, true);
}

/* Finds or creates the parent directory of a name. It is usually the same as for the previous name. */
static int find_dir(struct tree_loader *loader, uint64_t id, struct inode **ret_dir)
{
    if (!loader->dir || loader->dir->id != id) {
        struct inode *dir = tree_find(loader->tree, id);
        if (dir && !inode_is_dir(dir))
            return fail_corrupt(loader, "an entry's parent is not a directory");
        int rc = dir ? 0 : make_placeholder_dir(loader, id, &dir);
        if (rc < 0)
            return rc;
        loader->dir = dir;
    }
    *ret_dir = loader->dir;
    return 0;
}

/* --- inodes --- */

/* Rejects a record that would violate the tree's invariants (tree.h) or limits, as far as it shows that by itself. */
static int check_record(struct tree_loader *loader, const struct inode_record *record)
{
    bool is_dir = S_ISDIR(record->mode), is_root = record->id == ROOT_ID;
    bool expires = record->expires_ns != INT64_MAX;

    /* This record ends the previous inode, whose names must be complete. */
    if (loader->names_left)
        return fail_corrupt(loader, "an inode has fewer names than declared");

    /* The tree could give such an id to a new inode. */
    if (!is_allocated_id(loader->tree, record->id))
        return fail_corrupt(loader, "an inode has an id that was never allocated");

    bool is_special =
        S_ISCHR(record->mode) || S_ISBLK(record->mode) || S_ISFIFO(record->mode) || S_ISSOCK(record->mode);
    if (record->mode >> 16 || !(is_dir || is_special || inode_mode_has_value(record->mode)))
        return fail_corrupt(loader, "an inode has an invalid file type");
    if (record->name_count > (is_dir ? 1 : LINKS_MAX) || (is_root && (record->name_count || !is_dir)))
        return fail_corrupt(loader, "an inode has too many names");

    /* Nothing would free an unlinked inode without a hold. Only an inode with a name can expire. */
    if (record->name_count == 0 && !is_root && (record->holds == 0 || expires))
        return fail_corrupt(loader, "an unlinked inode has no hold, or has a TTL");
    if (record->holds > INODE_HOLDS_MAX)
        return fail_corrupt(loader, "an inode has too many holds");
    if (record->is_tmpfile && (record->name_count || is_dir))
        return fail_corrupt(loader, "an O_TMPFILE inode has a name or is a directory");
    if (expires && is_root)
        return fail_corrupt(loader, "the root has a TTL");

    uint64_t size = record->is_rope ? record->size : record->value.len;
    if (S_ISLNK(record->mode) ? size == 0 || size > SYMLINK_BYTES_MAX : size > VALUE_BYTES_MAX)
        return fail_corrupt(loader, "a value has an invalid length");
    if (!record->is_rope && size > INLINE_BYTES_MAX)
        return fail_corrupt(loader, "an inline value is too long");
    return 0;
}

static struct inode_attrs attrs_of(const struct inode_record *record)
{
    return (struct inode_attrs){
        record->expires_ns, record->btime_ns, record->ctime_ns, record->atime_ns, {record->uid, record->gid}};
}

static int add_new(struct tree_loader *loader, const struct inode_record *record, struct inode *dir)
{
    const struct inode_spec spec = {
        .id = record->id,
        .version = record->version,
        .mtime_ns = record->mtime_ns,
        .mode = record->mode,
        .needs_ext = record->is_rope || record->holds || (record->has_xattrs && !S_ISDIR(record->mode)),
        .attrs = attrs_of(record),
        .dir = dir,
        .name = dir ? record->name : (struct bytes){0},
        .value = record->value,
        .hash_seed = loader->tree->hash_seed,
    };
    int rc = make_inode(loader, &spec, &loader->inode);
    if (rc == 0 && S_ISDIR(record->mode))
        rc = track_dir(loader, loader->inode, false);
    return rc == 0 && dir ? enqueue_dentry(loader, &loader->inode->dentry) : rc;
}

static int fill_placeholder(struct tree_loader *loader, const struct inode_record *record, struct inode *dir)
{
    if (!S_ISDIR(record->mode) || !inode_is_dir(dir) || dir->dentry.lrulfu != DIR_PLACEHOLDER)
        return fail_corrupt(loader, "duplicate inode id");
    const struct inode_attrs attrs = attrs_of(record);
    dir->mode = (uint16_t)record->mode;
    dir->version = record->version;
    dir->mtime_ns = record->mtime_ns;
    inode_set_attrs(dir, &attrs);
    inode_set_expires(dir, attrs.expires_ns);
    dir->dentry.lrulfu = DIR_LOADED;
    loader->placeholder_count--;
    loader->inode = dir;
    return 0;
}

/* Initializes the remaining members of the last inode's extension. */
static int fill_ext(struct tree_loader *loader, const struct inode_record *record)
{
    struct inode *inode = loader->inode;
    struct inode_ext *ext = inode_ext(inode);
    ext->holds = record->holds;
    ext->is_tmpfile = record->is_tmpfile;
    loader->names_left = inode_embeds_name(inode) ? 0 : record->name_count;
    loader->tail = &ext->links;
    if (inode_mode_has_rdev(record->mode))
        ext->rdev = record->rdev;
    if (!record->is_rope)
        return 0;
    inode->flags |= INODE_ROPE;
    return rope_truncate(&ext->rope, mem_of(loader), record->size);
}

int tree_loader_begin(struct tree_loader *loader, struct tree *tree)
{
    *loader = (struct tree_loader){.tree = tree};
    CHECK(tree->inode_count == 1 && dir_count(inode_dir(tree->root)) == 0);
    return track_dir(loader, tree->root, true);
}

int tree_loader_add_inode(struct tree_loader *loader, const struct inode_record *record)
{
    int rc = check_record(loader, record);
    if (rc == 0 && record->name_count == 1)
        rc = name_check(record->name, NULL) < 0 ? fail_corrupt(loader, "invalid file name") : 0;
    if (rc < 0)
        return rc;

    struct tree *tree = loader->tree;
    struct inode *dir = NULL;

    /* An inode with its directory's default owner needs no field for it. The directory's own record may come later. A
     * placeholder therefore takes its default from this record, and the root takes it from the first record. */
    loader->owner = attrs_of(record).owner;
    if (!loader->inode)
        inode_dir_part(tree->root)->owner = loader->owner;

    if (record->name_count == 1 && (rc = find_dir(loader, record->dir, &dir)) < 0)
        return rc;
    struct inode *existing = tree_find(tree, record->id); /* find_dir may have created a placeholder with this id */
    rc = existing ? fill_placeholder(loader, record, existing) : add_new(loader, record, dir);
    if (rc == 0 && inode_ext(loader->inode))
        rc = fill_ext(loader, record);
    if (rc == 0 && record->expires_ns != INT64_MAX)
        rc = expiry_index_insert(expiry_index_for(&tree->expiry, loader->inode), &tree->mem, loader->inode);

    /* A placeholder was allocated without a name, so it gets its name as a link. */
    return rc == 0 && existing && dir ? tree_loader_add_name(loader, record->dir, record->name) : rc;
}

int tree_loader_add_name(struct tree_loader *loader, uint64_t dir_id, struct bytes name)
{
    struct inode *dir, *inode = loader->inode;
    if (loader->names_left == 0)
        return fail_corrupt(loader, "an inode has more names than declared");
    if (name_check(name, NULL) < 0)
        return fail_corrupt(loader, "invalid file name");
    int rc = find_dir(loader, dir_id, &dir);
    if (rc < 0)
        return rc;
    struct inode_link *link = inode_link_new(mem_of(loader), inode, dir, name);
    if (!link)
        return -ENOMEM;
    inode_link_insert(loader->tail, link);
    loader->tail = &link->next;
    loader->names_left--;
    inode_ext(inode)->nlink++;
    return enqueue_dentry(loader, &link->dentry);
}

int tree_loader_add_xattr(struct tree_loader *loader, struct bytes name, struct bytes value)
{
    struct inode *inode = loader->inode;
    struct bytes existing;

    /* The inode must not be reallocated. Only a directory can get an extension in place; any other inode has one if its
     * record has announced xattrs. */
    bool has_space = inode && (inode_ext(inode) || inode_is_dir(inode));
    bool is_valid = name.len > 0 && name.len <= XATTR_NAME_BYTES_MAX && value.len <= XATTR_VALUE_BYTES_MAX;
    if (!has_space || !is_valid || inode_get_xattr(inode, name, &existing))
        return fail_corrupt(loader, "invalid or duplicate xattr");

    if (inode_xattr_needs_ext(inode->mode, name, value) && !inode_add_fields(inode, mem_of(loader), INODE_EXT))
        return -ENOMEM;
    int rc = inode_set_xattr(inode, mem_of(loader), name, value);
    if (rc == 0)
        charge_names(inode, name.len + value.len);

    /* A limit is counted in its ancestors, which may not be loaded yet. sum_file_counts therefore completes it. */
    if (rc == 0 && inode_is_dir(inode) && bytes_equal(name, bytes_of(XATTR_LIMIT)))
        rc = dir_limit_reserve(loader->tree, inode);
    dir_policy_index(loader->tree, loader->inode);
    return rc == -ENOSPC ? fail_corrupt(loader, "an inode's xattrs exceed the size limit") : rc;
}

int tree_loader_add_chunk(struct tree_loader *loader, uint64_t id, uint64_t number, struct bytes data)
{
    struct inode *inode = loader->inode && loader->inode->id == id ? loader->inode : tree_find(loader->tree, id);
    if (!inode || !(inode->flags & INODE_ROPE))
        return fail_corrupt(loader, "a chunk belongs to no inode with a chunked value");
    uint64_t before = file_counts_value_bytes(inode);
    int rc = rope_restore(&inode_ext(inode)->rope, mem_of(loader), number, data);
    charge_names(inode, file_counts_value_bytes(inode) - before);
    return rc == -EINVAL ? fail_corrupt(loader, "a chunk has an invalid position or length") : rc;
}

int tree_loader_add_extent(struct tree_loader *loader, uint64_t id, struct bytes encoded)
{
    struct inode *inode = loader->inode && loader->inode->id == id ? loader->inode : tree_find(loader->tree, id);
    if (!inode || !inode_is_file(inode))
        return fail_corrupt(loader, "an extent belongs to no file");
    uint64_t before = file_counts_value_bytes(inode);
    int rc = cold_add(&loader->tree->cold, inode, encoded);
    charge_names(inode, file_counts_value_bytes(inode) - before);
    return rc == -EINVAL ? fail_corrupt(loader, "an extent is invalid") : rc;
}

/* Checks that there are no cycles: every directory must lead up to the root or to an unlinked directory. */
static int check_connected(struct tree_loader *loader)
{
    for (size_t i = 0; i < loader->dir_count; i++) {
        const struct dentry *up;
        size_t steps = 0;
        struct inode *top = loader->dirs[i];
        for (; top->dentry.lrulfu != DIR_CONNECTED && (up = inode_dir_dentry(top)); top = up->dir)
            if (steps++ > loader->dir_count)
                return fail_corrupt(loader, "a directory is its own ancestor");
        for (top = loader->dirs[i]; top->dentry.lrulfu != DIR_CONNECTED && (up = inode_dir_dentry(top)); top = up->dir)
            top->dentry.lrulfu = DIR_CONNECTED;
    }
    return 0;
}

/* Adds each directory, and the files directly in it, to the counts of its ancestors. */
static int sum_file_counts(struct tree_loader *loader)
{
    struct file_counts *direct = mem_alloc(mem_of(loader), loader->dir_count * sizeof *direct);
    if (!direct)
        return -ENOMEM;
    for (size_t i = 0; i < loader->dir_count; i++)
        direct[i] = file_counts_of(loader->dirs[i]);
    for (size_t i = 0; i < loader->dir_count; i++) {
        const struct dentry *name = inode_dir_dentry(loader->dirs[i]);
        if (name && direct[i].files)
            file_counts_add(name->dir, direct[i], 1);
        else if (name)
            file_counts_add_bytes(loader->tree, name->dir, direct[i].bytes);
        dir_limit_update(loader->tree, loader->dirs[i]);
    }
    mem_free(mem_of(loader), direct);
    return 0;
}

/* Resets the borrowed LRU/LFU counters. An unlinked directory may have entries (EFFECT_DETACH), but its nlink is 0. */
static void finalize_dirs(struct tree_loader *loader)
{
    for (size_t i = 0; i < loader->dir_count; i++) {
        struct inode *dir = loader->dirs[i];
        dir->dentry.lrulfu = 0;
        if (!inode_dir_dentry(dir) && dir->id != ROOT_ID)
            inode_dir_part(dir)->nlink = 0;
        if (dir_count(inode_dir(dir))) { /* its flags may have been loaded before its entries */
            dir_policy_index_entry(loader->tree, dir);
            dir_policy_unindex_transient(loader->tree, dir);
            dir_policy_index_transient(loader->tree, dir);
        }
    }
}

int tree_loader_end(struct tree_loader *loader)
{
    int rc = insert_queued(loader);
    if (rc == 0 && loader->names_left)
        rc = fail_corrupt(loader, "an inode has fewer names than declared");
    if (rc == 0 && loader->placeholder_count)
        rc = fail_corrupt(loader, "a directory that has entries is missing");
    if (rc == 0)
        rc = check_connected(loader);
    if (rc == 0)
        rc = sum_file_counts(loader);
    if (rc < 0)
        return rc;
    finalize_dirs(loader);
    return 0;
}

void tree_loader_close(struct tree_loader *loader)
{
    if (loader->tree)
        mem_free(mem_of(loader), loader->dirs);
    *loader = (struct tree_loader){0};
}

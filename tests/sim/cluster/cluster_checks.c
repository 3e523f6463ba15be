/* Checks that inspect the stores directly. The static files are files of every kind that no client modifies. They make
 * a migration take several batches, and must arrive unchanged.
 */
#include "kvcore/base/crc32c.h"
#include "kvcore/containers/chunk.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/store/lifecycle.h"
#include "tests/sim/cluster/cluster_internal.h"
#include "tests/support/tree_dump.h"
#include "tests/support/tree_verify.h"

struct static_file {
    char key[SIM_KEY_BYTES];
    uint32_t digest;
    uint32_t shard; /* the last shard on which it was checked */
};

struct seen_id {
    uint64_t id;
    int64_t btime_ns;
};

static struct kv_ref key(const char *text) { return kv_ref_key(sim_key(text)); }

/* --- static files --- */

/* Trailing zeros are ignored, like a hole. */
static uint32_t digest_chunk(uint32_t digest, uint64_t number, const char *bytes, size_t length)
{
    while (length && !bytes[length - 1])
        length--;
    return length ? crc32c(crc32c(digest, &number, sizeof number), bytes, length) : digest;
}

static uint32_t digest_value(uint32_t digest, const struct inode *inode)
{
    const struct chunk *chunk;
    if (!(inode->flags & INODE_ROPE))
        return digest_chunk(digest, 0, inode_inline(inode), inode_inline_len(inode));
    for (uint64_t number = 0; (chunk = rope_next_chunk(&inode_ext(inode)->rope, number, &number)); number++)
        digest = digest_chunk(digest, number, chunk->bytes, chunk->length);
    return digest;
}

static uint32_t digest_inode(const struct inode *inode)
{
    struct bytes xattr, value;
    const uint64_t attrs[] = {inode->id,
                              inode->version,
                              inode->mode,
                              inode_owner(inode).uid,
                              inode_owner(inode).gid,
                              inode_nlink(inode),
                              inode_size(inode),
                              inode->mtime_ns,
                              inode_btime_ns(inode),
                              inode_ctime_ns(inode),
                              inode_atime_ns(inode),
                              inode->flags & INODE_EXPIRES};
    uint32_t digest = crc32c(0, attrs, sizeof attrs);
    for (size_t at = 0; inode_next_xattr(inode, &at, &xattr, &value);)
        digest = crc32c(crc32c(digest, xattr.data, xattr.len), value.data, value.len);
    return (S_ISREG(inode->mode) || S_ISLNK(inode->mode) ? digest_value(digest, inode) : digest) | 1;
}

/* Returns 0 if the file does not exist. */
static uint32_t digest_of(const struct tree *tree, const char *name)
{
    static struct lookup_result lookup;
    return tree_walk(tree, bytes_of(name), false, 0, &lookup) == 0 && lookup.inode ? digest_inode(lookup.inode) : 0;
}

static void load(struct primary *primary, struct kv_request request)
{
    struct kv_reply reply;
    primary_execute(primary, &request, &reply);
    if (reply.error)
        cluster_violation("cannot load the static files: %s", reply.text);
}

static void track_file(const char *name)
{
    struct static_file file = {0};
    snprintf(file.key, sizeof file.key, "%s", sim_key(name).data);
    CHECK(buf_append(&cluster.static_files, &file, sizeof file) == 0);
}

static void load_file(struct primary *primary, const char *name)
{
    static char noise[200000];
    char other[SIM_KEY_BYTES];
    unsigned kind = sim_below(12), length = sim_below(kind ? 300 : sizeof noise - 100);
    for (size_t i = noise[1] ? sizeof noise : 0; i < sizeof noise; i++)
        noise[i] = (char)(i * i % 251);
    struct kv_request request = {
        .op = KV_OP_SET, .inode = key(name), .value = bytes_make(noise + sim_below(100), length)};
    load(primary, request);
    track_file(name);
    snprintf(other, sizeof other, "%s'", name);
    static const enum kv_op ops[] = {KV_OP_WRITE, KV_OP_WRITE, KV_OP_SETXATTR, KV_OP_EXPIRE, KV_OP_SETATTR, KV_OP_LINK};
    if (kind >= sizeof ops / sizeof *ops || (ops[kind] == KV_OP_LINK && !strchr(name, '/')))
        return;
    request.op = ops[kind];
    request.options = request.op == KV_OP_SETATTR ? KV_OWNER_OPTIONS | KV_OPT_ATIME : 0;
    request.offset = 1000000 + ((uint64_t)sim_below(1000) << 26);
    request.name = bytes_of("user.ballast");
    request.target = key(other);
    request.mode = 04711, request.uid = 5, request.gid = 6, request.atime_ns = 7;
    load(primary, request);
}

/* The settings must migrate with their directories, or the static files are evicted. */
static void load_eviction_settings(struct primary *primary)
{
    static const char *const settings[][2] = {
        {"d0/z", "never"}, {"d1/z", "never"}, {"d2/z", "never"}, {"d0/s", "unit"}, {"d0/x", "unit"}};
    for (size_t i = 0; i < sizeof settings / sizeof *settings; i++)
        load(primary, (struct kv_request){.op = KV_OP_SETXATTR,
                                          .inode = key(settings[i][0]),
                                          .name = bytes_of(XATTR_EVICT),
                                          .value = bytes_of(settings[i][1])});
}

void checks_load_static_files(struct primary *primary)
{
    static const char *const dirs[] = {"d0/s/t", "d1/s/t", "d2/s/t", "d0/z/y", "d1/z/y", "d2/z/y", "d0/x/p", "d1/x"};
    char name[32];
    for (size_t i = 0; i < sizeof dirs / sizeof *dirs; i++)
        load(primary, (struct kv_request){.op = KV_OP_MKDIR, .options = KV_OPT_PARENTS, .inode = key(dirs[i])});
    if (cluster.has_limits)
        load_eviction_settings(primary);
    load(primary, (struct kv_request){.op = KV_OP_SYMLINK, .inode = key("l0"), .value = bytes_of("f0")});
    load(primary, (struct kv_request){.op = KV_OP_SYMLINK, .inode = key("l1"), .value = bytes_of("d1/s/t/b")});
    load(primary, (struct kv_request){.op = KV_OP_SYMLINK, .inode = key("d2/l"), .value = bytes_of("../f0")});
    load(primary, (struct kv_request){.op = KV_OP_SYMLINK, .inode = key("d2/m"), .value = bytes_of("../d1")});
    for (unsigned i = 0; i < COUNTERS; i++)
        load(primary, (struct kv_request){.op = KV_OP_SET, .inode = key(sim_counters[i]), .value = bytes_of("0")});
    load(primary, (struct kv_request){
                      .op = KV_OP_MKNOD, .options = KV_OPT_MODE, .inode = key("d0/z/fifo"), .mode = S_IFIFO | 0600});
    static const char *const tracked[] = {"l0", "l1", "d2/l", "d0/z/fifo", "d2/z", "d2/z/y"};
    for (size_t i = 0; i < sizeof tracked / sizeof *tracked; i++)
        track_file(tracked[i]);
    for (unsigned i = 0, count = 3 + sim_below(sim_below(8) ? 20 : 400); i < count; i++) {
        snprintf(name, sizeof name, i < 3 ? "b%u" : i % 2 ? "d%u/z/%u" : "d%u/z/y/%u", i % 3, i);
        load_file(primary, name);
    }
    for (struct static_file *one = (void *)cluster.static_files.data;
         (char *)one < cluster.static_files.data + cluster.static_files.len; one++)
        one->digest = digest_of(primary->store.state.tree, one->key);
}

static struct static_file *static_file_at(size_t index)
{
    struct static_file *files = (void *)cluster.static_files.data;
    return index < cluster.static_files.len / sizeof *files ? &files[index] : NULL;
}

struct bytes checks_static_key(size_t index)
{
    return static_file_at(index) ? bytes_of(static_file_at(index)->key) : (struct bytes){0};
}

/* --- migrated copies --- */

/* Returns a digest of the inode and its subtree, including names and readdir cookies. Accepts NULL. */
static uint32_t digest_below(const struct inode *inode, const char *side)
{
    uint32_t digest = inode ? digest_inode(inode) : 0;
    struct dir_scan_entry found;
    if (inode)
        cluster_trace("    %s has %" PRIx64 ", version %" PRIu64 ", mtime %" PRId64 ", ctime %" PRId64 ", digest %08x",
                      side, inode->id, inode->version, inode->mtime_ns, inode_ctime_ns(inode), digest);
    for (uint64_t at = 0; inode && inode_is_dir(inode) && dir_scan(inode_dir(inode), at, &found, 1);
         at = found.cookie) {
        const uint64_t parts[] = {found.cookie, digest_below(dentry_inode(found.dentry), side)};
        digest = crc32c(crc32c(digest, parts, sizeof parts), found.dentry->name, found.dentry->name_len);
    }
    return digest;
}

/* Returns a digest of the migrating names in the root or a spread directory, and in the spread directories below it.
 * The copies of those directories differ by design, and are left out. */
static uint32_t digest_migrating(const struct slot_ownership *ownership, const struct inode *dir, const char *side)
{
    const struct spread_table *table = &ownership->map->spreads;
    const struct spread_dir *spread = spread_by_id(table, dir->id);
    struct dir_scan_entry found;
    uint32_t digest = 0;
    for (uint64_t at = 0; dir_scan(inode_dir(dir), at, &found, 1); at = found.cookie) {
        const struct inode *inode = dentry_inode(found.dentry);
        const struct spread_dir *nested = spread_by_name(table, dir->id, dentry_name(found.dentry));
        if (nested && nested->id == inode->id)
            digest += digest_migrating(ownership, inode, side);
        else if (slot_set_has(&ownership->migration->slots, spread_name_slot(spread, dentry_name(found.dentry))))
            digest += crc32c(digest_below(inode, side), found.dentry->name, found.dentry->name_len);
    }
    return digest;
}

void checks_copy(const struct primary *primary)
{
    const struct store_state *state = &primary->store.state;
    const struct map_migration *migration = state->ownership.migration;
    bool is_source = state->ownership.stage == STAGE_FROZEN;
    if (primary->is_deposed || cluster.is_measuring || (!is_source && state->ownership.stage != STAGE_IMPORTED))
        return;
    struct sim_shard *source = cluster.shards[migration->from];
    if (migration->number < source->frozen_migration)
        return;
    uint32_t digest = digest_migrating(&state->ownership, state->tree->root, is_source ? "source" : "target");
    if (!is_source && digest != source->frozen_digest)
        cluster_violation("migration %" PRIu64 " has imported a copy that differs from the frozen source",
                          migration->number);
    source->frozen_migration = migration->number;
    source->frozen_digest = digest;
}

/* --- owners ------------------------------------------------------------------------------------------------------- */

/* A primary counts as serving only if all its records are committed. */
static bool is_settled(const struct primary *primary)
{
    return primary && !primary->log.len && primary->store.state.ownership.map;
}

static bool serves(struct primary *primary, struct bytes name)
{
    struct kv_reply reply;
    if (!is_settled(primary))
        return false;
    struct store_outcome outcome =
        primary_execute(primary, &(struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_key(name)}, &reply);
    return !outcome.parks && reply.error != KV_MOVED;
}

static void check_owner(struct bytes name, bool is_final)
{
    uint32_t owner = sim_owner_of(name);
    for (uint32_t number = 1; cluster.shards[number]; number++)
        if (number != owner && serves(cluster.shards[number]->primary, name))
            cluster_violation("shard %u serves %s, which belongs to shard %u", number, name.data, owner);
    if (is_final && !serves(cluster.shards[owner]->primary, name))
        cluster_violation("no shard serves %s", name.data);
}

static void check_static_file(struct static_file *file, bool is_final)
{
    uint32_t owner = sim_owner_of(bytes_of(file->key));
    struct primary *primary = cluster.shards[owner]->primary;
    if (is_final)
        check_owner(bytes_of(file->key), true);
    else if (owner == file->shard || !serves(primary, bytes_of(file->key)))
        return;
    file->shard = owner;
    if (file->digest != digest_of(primary->store.state.tree, file->key))
        cluster_violation("%s has changed on shard %u", file->key, owner);
}

/* Returns whether the shard owns the key or, if that is a spread directory, any key below it. */
static bool must_have(uint32_t shard, struct bytes name)
{
    const struct spread_table *table = &cluster.map->spreads;
    const struct spread_dir *dir = spread_by_key(table, name);
    for (const struct spread_dir *range = dir; dir && range < table->dirs + table->count; range++)
        for (uint32_t i = 0; i < range->count && (range == dir || spread_contains(dir, range->key)); i++)
            if (cluster.map->owners[range->first + i] == shard)
                return true;
    return sim_owner_of(name) == shard;
}

static const struct inode *check_copy(uint32_t shard, const struct spread_dir *dir)
{
    static struct lookup_result lookup;
    if (tree_walk(cluster.shards[shard]->primary->store.state.tree, dir->key, false, 0, &lookup) == 0 && lookup.inode &&
        lookup.inode->id == dir->id && !(lookup.inode->flags & INODE_EXPIRES))
        return lookup.inode;
    cluster_violation("on shard %u, the spread directory %s is missing, replaced or about to expire", shard,
                      dir->key.data);
    return NULL;
}

static uint32_t digest_shared_attrs(const struct inode *inode)
{
    struct bytes value = bytes_of("");
    if (inode_ext(inode))
        xattrs_get(inode_ext(inode)->xattrs, bytes_of("user.x"), &value);
    return crc32c(inode->mode ^ inode_owner(inode).uid << 16, value.data, value.len);
}

/* Returns whether each write to the directory has been acknowledged or rejected. */
static bool must_have_equal_copies(uint64_t id)
{
    for (const struct sim_dir *dir = cluster.dirs; dir < cluster.dirs + SIM_DIRS; dir++)
        if (dir->id == id)
            return dir->writes.started == dir->writes.acked + dir->writes.rejected;
    return false;
}

static void check_spread_dir(const struct spread_dir *dir, bool is_final)
{
    unsigned slot = slot_map_key_slot(cluster.map, dir->key);
    const struct primary *primary = cluster.shards[cluster.map->owners[slot]]->primary;
    if (!is_settled(primary) || !slot_set_has(&primary->store.state.ownership.open, slot))
        return;
    const struct inode *first = check_copy(primary->shard->number, dir), *other;
    for (uint32_t number = 1; is_final && first && cluster.shards[number]; number++)
        if (must_have(number, dir->key) && (other = check_copy(number, dir)) && must_have_equal_copies(dir->id) &&
            digest_shared_attrs(other) != digest_shared_attrs(first))
            cluster_violation("the copies of %s on shards %u and %u have different attributes", dir->key.data,
                              primary->shard->number, number);
}

void checks_probe(bool is_final)
{
    static const char *const deep[] = {"d0/a", "d1/a", "d2/a", "d0/s/t/b", "d1/s/t/b", "d2/c"};
    if (cluster.is_measuring)
        return;
    for (unsigned i = 0; i < SIM_TOPS; i++)
        if (i < TOP_PATHS || i >= TOP_PATHS + DIRS) /* the others are directories */
            check_owner(sim_key(sim_tops[i]), is_final);
    for (size_t i = 0; i < sizeof deep / sizeof *deep; i++)
        check_owner(sim_key(deep[i]), is_final);
    for (size_t i = 0; static_file_at(i); i++)
        check_static_file(static_file_at(i), is_final);
    for (uint32_t i = 0; i < cluster.map->spreads.count; i++)
        check_spread_dir(&cluster.map->spreads.dirs[i], is_final);
}

/* --- ids, replay, purging --- */

void checks_unique_id(const struct kv_attr *attr)
{
    const struct seen_id seen = {attr->id, attr->btime_ns}, *first = (void *)cluster.seen_ids.data;
    for (size_t i = cluster.seen_ids.len / sizeof seen; i-- > 0;) {
        if (first[i].id != seen.id)
            continue;
        if (first[i].btime_ns != seen.btime_ns)
            cluster_violation("two files have had the id %" PRIx64, seen.id);
        return;
    }
    CHECK(buf_append(&cluster.seen_ids, &seen, sizeof seen) == 0);
}

/* All records of the primary must be committed. */
void checks_replay(struct sim_shard *shard)
{
    struct store replica;
    const struct store_state *state = &shard->primary->store.state;
    struct buf notes[2] = {0};
    sim_shard_load(shard, NULL, &replica);
    tree_verify(state->tree);
    char *live = tree_dump(state->tree), *replayed = tree_dump(replica.state.tree);
    CHECK(slot_ownership_save(&state->ownership, &notes[0]) == 0);
    CHECK(slot_ownership_save(&replica.state.ownership, &notes[1]) == 0);
    if (tree_dump_compare(live, replayed) || !bytes_equal(buf_bytes(&notes[0]), buf_bytes(&notes[1])))
        cluster_violation("replaying the records of shard %u does not reproduce its primary's store", shard->number);
    free(live);
    free(replayed);
    buf_close(&notes[0]);
    buf_close(&notes[1]);
    store_close(&replica);
}

static bool is_purged(const struct primary *primary)
{
    const struct tree *tree = primary->store.state.tree;
    char name[KEY_BYTES_MAX];
    if (primary->log.len)
        return false;
    if (!STAILQ_EMPTY(&primary->parked) || primary->store.state.ownership.intent_count ||
        primary->store.eviction.reserved_for) {
        cluster_trace("shard %u still has a parked request, an open rename or reserved memory", primary->shard->number);
        return false;
    }
    for (uint64_t slot = 0, seen = 0; slot < SLOTS && seen < tree->inode_count; slot++) {
        const struct inode *inode;
        for (uint64_t at = 0; (inode = tree_next(tree, (unsigned)slot, at, &at)); at++, seen++) {
            int len = tree_key_of(inode, name);
            bool belongs = len > 0 && must_have(primary->shard->number, bytes_make(name, (size_t)len));
            if (!len || (belongs && !locks_has(&primary->store.locks, inode->id)))
                continue;
            cluster_trace("shard %u still has %s%" PRIx64 " %.*s", primary->shard->number, belongs ? "a lock on " : "",
                          inode->id, len < 0 ? 0 : len, name);
            return false;
        }
    }
    return true;
}

bool checks_is_purged(void)
{
    for (uint32_t number = 1; cluster.shards[number]; number++)
        if (!cluster.shards[number]->primary || !is_purged(cluster.shards[number]->primary))
            return false;
    return true;
}

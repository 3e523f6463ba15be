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

struct static_file {
    char key[32];
    uint32_t digest;
};

struct seen_id {
    uint64_t id;
    int64_t btime_ns;
};

static struct kv_ref key(const char *text) { return kv_ref_key(bytes_of(text)); }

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
        return digest_chunk(digest, 0, inode_inline(inode), inode->inline_len);
    for (uint64_t number = 0; (chunk = rope_next_chunk(&inode_ext(inode)->rope, number, &number)); number++)
        digest = digest_chunk(digest, number, chunk->bytes, chunk->length);
    return digest;
}

static uint32_t digest_inode(const struct inode *inode)
{
    struct bytes xattr, value;
    const uint64_t attrs[] = {
        inode->id,       inode->version,        inode->mode,           inode->uid,
        inode->gid,      inode_nlink(inode),    inode_size(inode),     inode->mtime_ns,
        inode->btime_ns, inode_ctime_ns(inode), inode_atime_ns(inode), inode->flags & INODE_EXPIRES};
    uint32_t digest = crc32c(0, attrs, sizeof attrs);
    for (size_t at = 0; inode_ext(inode) && xattrs_next(inode_ext(inode)->xattrs, &at, &xattr, &value);)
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
    snprintf(file.key, sizeof file.key, "%s", name);
    CHECK(buf_append(&cluster.static_files, &file, sizeof file) == 0);
}

static void load_file(struct primary *primary, const char *name)
{
    static char noise[200000];
    char other[32];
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

void checks_load_static_files(struct primary *primary)
{
    static const char *const dirs[] = {"d0/s/t", "d1/s/t", "d2/s/t", "d0/z/y", "d1/z/y", "d2/z/y"};
    char name[32];
    for (size_t i = 0; i < sizeof dirs / sizeof *dirs; i++)
        load(primary, (struct kv_request){.op = KV_OP_MKDIR, .options = KV_OPT_PARENTS, .inode = key(dirs[i])});
    load(primary, (struct kv_request){.op = KV_OP_SYMLINK, .inode = key("l0"), .value = bytes_of("f0")});
    load(primary, (struct kv_request){.op = KV_OP_SYMLINK, .inode = key("l1"), .value = bytes_of("d1/s/t/b")});
    load(primary, (struct kv_request){.op = KV_OP_SET, .inode = key("c0"), .value = bytes_of("0")});
    load(primary, (struct kv_request){.op = KV_OP_SET, .inode = key("c1"), .value = bytes_of("0")});
    load(primary, (struct kv_request){
                      .op = KV_OP_MKNOD, .options = KV_OPT_MODE, .inode = key("d0/z/fifo"), .mode = S_IFIFO | 0600});
    static const char *const tracked[] = {"l0", "l1", "d0/z", "d0/z/y", "d0/z/fifo", "d1/z", "d2/z/y"};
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

static void check_static_files(const struct primary *primary, const char *top)
{
    for (const struct static_file *one = (void *)cluster.static_files.data;
         (char *)one < cluster.static_files.data + cluster.static_files.len; one++)
        if (strncmp(one->key, top, 2) == 0 && one->digest != digest_of(primary->store.state.tree, one->key))
            cluster_violation("%s has changed on shard %u", one->key, primary->shard->number);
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

void checks_copy(const struct primary *primary)
{
    const struct store_state *state = &primary->store.state;
    bool is_source = state->ownership.stage == STAGE_FROZEN;
    if (primary->is_deposed || cluster.is_measuring || (!is_source && state->ownership.stage != STAGE_IMPORTED))
        return;
    for (unsigned i = 0; i < SIM_TOPS; i++) {
        const struct map_migration *migration = state->ownership.migration;
        if (!slot_set_has(&migration->slots, key_slot(bytes_of(sim_tops[i]))) ||
            migration->number < cluster.frozen[i].migration)
            continue;
        uint32_t digest =
            digest_below(tree_lookup(state->tree->root, bytes_of(sim_tops[i])), is_source ? "source" : "target");
        if (!is_source && digest != cluster.frozen[i].digest)
            cluster_violation("migration %" PRIu64 " has imported a copy of %s that differs from the frozen source",
                              migration->number, sim_tops[i]);
        cluster.frozen[i].migration = migration->number;
        cluster.frozen[i].digest = digest;
    }
}

/* --- owners ------------------------------------------------------------------------------------------------------- */

/* A primary counts as serving only if all its records are committed. */
static bool serves(struct primary *primary, const char *top)
{
    struct kv_reply reply;
    if (!primary || primary->log.len || !primary->store.state.ownership.map)
        return false;
    struct store_outcome outcome =
        primary_execute(primary, &(struct kv_request){.op = KV_OP_STAT, .inode = key(top)}, &reply);
    return !outcome.parks && reply.error != KV_MOVED;
}

void checks_probe(bool is_final)
{
    for (unsigned i = 0; i < SIM_TOPS && !cluster.is_measuring; i++) {
        uint32_t server = 0, owner = cluster.map->owners[key_slot(bytes_of(sim_tops[i]))];
        for (uint32_t number = 1; cluster.shards[number]; number++) {
            if (!serves(cluster.shards[number]->primary, sim_tops[i]))
                continue;
            if (number != owner)
                cluster_violation("shard %u serves %s, which belongs to shard %u", number, sim_tops[i], owner);
            server = number;
        }
        struct sim_shard *shard = cluster.shards[server];
        if (server && (is_final || shard != cluster.servers[i]))
            check_static_files(shard->primary, sim_tops[i]);
        if (server)
            cluster.servers[i] = shard;
        else if (is_final)
            cluster_violation("no shard serves %s", sim_tops[i]);
    }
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
    sim_shard_load(shard, &replica);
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
    if (!STAILQ_EMPTY(&primary->parked)) {
        cluster_trace("shard %u still has a parked request", primary->shard->number);
        return false;
    }
    for (uint64_t slot = 0, seen = 0; slot < SLOTS && seen < tree->inode_count; slot++) {
        const struct inode *inode;
        for (uint64_t at = 0; (inode = tree_next(tree, (unsigned)slot, at, &at)); at++, seen++) {
            int len = tree_key_of(inode, name);
            bool belongs =
                len > 0 && cluster.map->owners[key_slot(bytes_make(name, (size_t)len))] == primary->shard->number;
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

/* The checks that look into the stores. BALLAST is files of every kind that nobody touches: they make a move take
 * several batches, and have to arrive as they were. */
#include "kvcore/base/crc32c.h"
#include "kvcore/containers/chunk.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/store/lifecycle.h"
#include "tests/sim/cluster/cluster_internal.h"
#include "tests/support/tree_dump.h"

struct ballast {
    char key[32];
    uint32_t digest;
};

struct birth {
    uint64_t id;
    int64_t btime_ns;
};

static struct kv_ref key(const char *text) { return kv_ref_key(bytes_of(text)); }

/* --- ballast ------------------------------------------------------------------------------------------------------ */

/* Zeros at the end count as a hole does. */
static uint32_t digest_chunk(uint32_t digest, uint64_t number, const char *bytes, size_t length)
{
    while (length && !bytes[length - 1])
        length--;
    return length ? crc32c(crc32c(digest, &number, sizeof number), bytes, length) : digest;
}

static uint32_t digest_value(uint32_t digest, const struct inode *node)
{
    const struct chunk *chunk;
    if (!(node->flags & INODE_ROPE))
        return digest_chunk(digest, 0, inode_inline(node), node->inline_len);
    for (uint64_t number = 0; (chunk = rope_next_chunk(&inode_ext(node)->rope, number, &number)); number++)
        digest = digest_chunk(digest, number, chunk->bytes, chunk->length);
    return digest;
}

static uint32_t digest_node(const struct inode *node)
{
    struct bytes xattr, value;
    const uint64_t attrs[] = {node->id,       node->version,        node->mode,           node->uid,
                              node->gid,      inode_nlink(node),    inode_size(node),     node->mtime_ns,
                              node->btime_ns, inode_ctime_ns(node), inode_atime_ns(node), node->flags & INODE_EXPIRES};
    uint32_t digest = crc32c(0, attrs, sizeof attrs);
    for (size_t at = 0; inode_ext(node) && xattrs_next(inode_ext(node)->xattrs, &at, &xattr, &value);)
        digest = crc32c(crc32c(digest, xattr.data, xattr.len), value.data, value.len);
    return (S_ISREG(node->mode) || S_ISLNK(node->mode) ? digest_value(digest, node) : digest) | 1;
}

/* 0: there is no such file. */
static uint32_t digest_of(const struct tree *tree, const char *name)
{
    static struct lookup_result place;
    return tree_walk(tree, bytes_of(name), false, 0, &place) == 0 && place.inode ? digest_node(place.inode) : 0;
}

static void load(struct primary *primary, struct kv_request request)
{
    struct kv_reply reply;
    primary_execute(primary, &request, &reply);
    if (reply.error)
        universe_fail("loading the ballast: %s", reply.text);
}

static void watch(const char *name)
{
    struct ballast ballast = {0};
    snprintf(ballast.key, sizeof ballast.key, "%s", name);
    CHECK(buf_append(&universe.ballast, &ballast, sizeof ballast) == 0);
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
    watch(name);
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

void checks_load_ballast(struct primary *primary)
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
    static const char *const watched[] = {"l0", "l1", "d0/z", "d0/z/y", "d0/z/fifo", "d1/z", "d2/z/y"};
    for (size_t i = 0; i < sizeof watched / sizeof *watched; i++)
        watch(watched[i]);
    for (unsigned i = 0, count = 3 + sim_below(sim_below(8) ? 20 : 400); i < count; i++) {
        snprintf(name, sizeof name, i < 3 ? "b%u" : i % 2 ? "d%u/z/%u" : "d%u/z/y/%u", i % 3, i);
        load_file(primary, name);
    }
    for (struct ballast *one = (void *)universe.ballast.data;
         (char *)one < universe.ballast.data + universe.ballast.len; one++)
        one->digest = digest_of(primary->store.state.tree, one->key);
}

static void check_ballast(const struct primary *primary, const char *top)
{
    for (const struct ballast *one = (void *)universe.ballast.data;
         (char *)one < universe.ballast.data + universe.ballast.len; one++)
        if (strncmp(one->key, top, 2) == 0 && one->digest != digest_of(primary->store.state.tree, one->key))
            universe_fail("%s is not what it was, at shard %u", one->key, primary->shard->number);
}

/* --- copies ------------------------------------------------------------------------------------------------------- */

/* With all that is below the node, by name and by readdir position. Accepts NULL. */
static uint32_t digest_below(const struct inode *node, const char *side)
{
    uint32_t digest = node ? digest_node(node) : 0;
    struct dir_scan_entry found;
    if (node)
        universe_say("    %s has %" PRIx64 ", version %" PRIu64 ", mtime %" PRId64 ", ctime %" PRId64 ", digest %08x",
                     side, node->id, node->version, node->mtime_ns, inode_ctime_ns(node), digest);
    for (uint64_t at = 0; node && inode_is_dir(node) && dir_scan(inode_dir(node), at, &found, 1); at = found.cookie) {
        const uint64_t parts[] = {found.cookie, digest_below(dentry_inode(found.dentry), side)};
        digest = crc32c(crc32c(digest, parts, sizeof parts), found.dentry->name, found.dentry->name_len);
    }
    return digest;
}

void checks_copy(const struct primary *primary)
{
    const struct store_state *state = &primary->store.state;
    bool is_source = state->ownership.stage == STAGE_FROZEN;
    if (primary->is_deposed || universe.is_measuring || (!is_source && state->ownership.stage != STAGE_IMPORTED))
        return;
    for (unsigned i = 0; i < SIM_TOPS; i++) {
        const struct map_migration *move = state->ownership.migration;
        if (!slot_set_has(&move->slots, key_slot(bytes_of(sim_tops[i]))) || move->number < universe.frozen[i].move)
            continue;
        uint32_t digest =
            digest_below(tree_lookup(state->tree->root, bytes_of(sim_tops[i])), is_source ? "source" : "target");
        if (!is_source && digest != universe.frozen[i].digest)
            universe_fail("move %" PRIu64 " has brought another %s than its source has frozen", move->number,
                          sim_tops[i]);
        universe.frozen[i].move = move->number;
        universe.frozen[i].digest = digest;
    }
}

/* --- owners ------------------------------------------------------------------------------------------------------- */

/* What a primary would answer counts only if its records are committed. */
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
    for (unsigned i = 0; i < SIM_TOPS && !universe.is_measuring; i++) {
        uint32_t server = 0, owner = universe.map->owners[key_slot(bytes_of(sim_tops[i]))];
        for (uint32_t number = 1; universe.shards[number]; number++) {
            if (!serves(universe.shards[number]->primary, sim_tops[i]))
                continue;
            if (number != owner)
                universe_fail("shard %u serves %s, which belongs to shard %u", number, sim_tops[i], owner);
            server = number;
        }
        struct sim_shard *shard = universe.shards[server];
        if (server && (is_final || shard != universe.servers[i]))
            check_ballast(shard->primary, sim_tops[i]);
        if (server)
            universe.servers[i] = shard;
        else if (is_final)
            universe_fail("nobody serves %s", sim_tops[i]);
    }
}

/* --- ids, replicas, leftovers ------------------------------------------------------------------------------------- */

void checks_birth(const struct kv_attr *attr)
{
    const struct birth birth = {attr->id, attr->btime_ns}, *first = (void *)universe.births.data;
    for (size_t i = universe.births.len / sizeof birth; i-- > 0;) {
        if (first[i].id != birth.id)
            continue;
        if (first[i].btime_ns != birth.btime_ns)
            universe_fail("two files have had the id %" PRIx64, birth.id);
        return;
    }
    CHECK(buf_append(&universe.births, &birth, sizeof birth) == 0);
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
        universe_fail("the records of shard %u make another store than its primary has", shard->number);
    free(live);
    free(replayed);
    buf_close(&notes[0]);
    buf_close(&notes[1]);
    store_close(&replica);
}

static bool is_swept(const struct primary *primary)
{
    const struct tree *tree = primary->store.state.tree;
    char name[KEY_BYTES_MAX];
    if (primary->log.len)
        return false;
    if (!STAILQ_EMPTY(&primary->parked)) {
        universe_say("shard %u still has a parked request", primary->shard->number);
        return false;
    }
    for (uint64_t slot = 0, seen = 0; slot < SLOTS && seen < tree->inode_count; slot++) {
        const struct inode *node;
        for (uint64_t at = 0; (node = tree_next(tree, (unsigned)slot, at, &at)); at++, seen++) {
            int len = tree_key_of(node, name);
            bool belongs =
                len > 0 && universe.map->owners[key_slot(bytes_make(name, (size_t)len))] == primary->shard->number;
            if (!len || (belongs && !locks_has(&primary->store.locks, node->id)))
                continue;
            universe_say("shard %u still has %s%" PRIx64 " %.*s", primary->shard->number, belongs ? "a lock on " : "",
                         node->id, len < 0 ? 0 : len, name);
            return false;
        }
    }
    return true;
}

bool checks_is_swept(void)
{
    for (uint32_t number = 1; universe.shards[number]; number++)
        if (!universe.shards[number]->primary || !is_swept(universe.shards[number]->primary))
            return false;
    return true;
}

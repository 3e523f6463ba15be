/* Admission control: checks that a request has enough memory and disk space, so that it is rejected before anything
 * changes.
 */
#include "kvcore/base/error.h"
#include "kvcore/containers/key.h"
#include "kvcore/rpc/cause.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/exec/open_inodes.h"
#include "kvcore/store/exec/store_tier.h"

#include <stdio.h>

enum {
    /* Approximate upper bound on a record's size: a fixed part, plus a part for each byte of a key, because missing
     * parent directories may have to be created. */
    RECORD_BASE_BYTES = 4096,
    RECORD_KEY_FACTOR = 32,
    EVICTION_SLICE_STEPS = 4096,
};

/* --- memory --- */

static int admit_copied_xattrs(struct exec *exec)
{
    uint64_t bytes = exec->copied_xattr_bytes;
    exec->copied_xattr_bytes = 0; /* the handler counts them again after an eviction */
    if (bytes > COPIED_XATTR_BYTES_MAX)
        return kv_reply_fail(exec->reply, -E2BIG,
                             "%s: the replaced files have too many extended attributes; set fewer keys at a time",
                             kv_op_info(exec->request->op)->name);
    uint64_t reply_bytes = exec->request->op == KV_OP_RESP ? CACHED_REPLY_BYTES_MAX : 0;
    return exec_admit_record(exec, (struct storage_need){.record_bytes = bytes + reply_bytes});
}

static int admit_memory(struct exec *exec, uint64_t bytes)
{
    struct store *store = exec->store;
    uint64_t limit = store_limit(store);
    uint64_t reserved = eviction_reserved_bytes(&store->eviction, exec->session ? exec->session->id : 0);
    if (bytes <= limit && store_used(store) + reserved <= limit - bytes)
        return 0;

    uint64_t with_reserved = bytes + reserved <= limit ? bytes + reserved : bytes;
    int rc = store_awaits_uploads(store, with_reserved) ? exec_await_uploads(exec, bytes) : -ENOSPC;
    if (rc == -ENOSPC) {
        exec->need.bytes = bytes;
        exec->need.limit_id = 0;
    }
    return rc;
}

int exec_admit(struct exec *exec, uint64_t bytes)
{
    /* Missing parents and inherited ACLs can make a record much longer than its request. */
    if (exec->effect_bytes > RECORD_BYTES_MAX / 2)
        return kv_reply_fail(
            exec->reply, -E2BIG,
            "%s: too many changes for one request, so only the first keys were set; send fewer keys at a time",
            kv_op_info(exec->request->op)->name);
    if (exec->is_admitted) /* the first call has covered the request's total need */
        return 0;

    int rc = exec->copied_xattr_bytes ? admit_copied_xattrs(exec) : 0;
    if (rc < 0)
        return rc;

    bool has_charges = exec->has_charges; /* charges_check clears the field */
    if (has_charges && (rc = charges_check(exec)) < 0)
        return rc;

    /* What eviction has granted is not checked again, because it may leave the store a little above its limit. */
    if (bytes > exec->granted_bytes && (rc = admit_memory(exec, bytes)) < 0)
        return rc;

    /* Later evictions must know which files are open, and which are new. */
    if (has_charges && exec->store->evict.policy != EVICT_NONE)
        open_inodes_query_for_limits(exec->store);
    if (entries_are_used(exec->store))
        entries_count_write(exec, bytes, has_charges);
    exec->is_admitted = true;
    return 0;
}

int exec_admit_growth(struct exec *exec, const struct inode *file, uint64_t end, uint64_t bytes)
{
    if (exec_is_charging(exec)) {
        /* The last chunk may grow within its allocation, which `bytes` does not show. */
        uint64_t size = inode_size(file), extension = end > size ? end - size : 0;
        exec_charge_value(exec, file, size + extension, bytes + (extension < CHUNK_BYTES ? extension : CHUNK_BYTES));
    }
    exec->need.growing_id = file->id;
    return exec_admit(exec, bytes);
}

/* Returns what the operator can do about a write that was rejected for lack of memory. `cause` is an error of
 * eviction_free_memory. */
static const char *advice(const struct store *store, int cause, uint64_t need_bytes)
{
    if (store->tier && need_bytes > store_limit(store))
        return "one request must fit in memory; raise maxmemory, or write the file through a mount";
    if (cause == -EDQUOT)
        return "the log has no space to record evictions; free space on the disk";

    /* If protected files fill most of the store, the advice below names them instead of the size of the request. */
    if (cause == -EFBIG && evict_protected_bytes(&store->evict) < store_capacity(store) / 4 * 3)
        return store->tier ? "the file or request would displace too much of the cache; raise max-size and maxmemory, "
                             "or store less"
                           : "the file or request would displace too much of the cache; raise maxmemory, or store less";

    /* With a bucket, more memory would not help if uploads fail or max-size is the bound. */
    if (store_spares_cold_files(store))
        return "the bucket accepts no uploads; `kv info bucket` shows why";
    if (store->tier && store_tier_excess_bytes(store) > 0)
        return store_tier_advice(store);

    if (store->evict.policy == EVICT_NONE)
        return "delete keys, give it more memory (maxmemory, or the limit of its container), or choose a "
               "maxmemory-policy";
    if (store->evict.policy == EVICT_TTL)
        return "volatile-ttl evicts only files that expire and are not locked or below user.kv.evict=never; delete "
               "keys, or raise maxmemory";
    return "the rest is locked, in use, migrating or below user.kv.evict=never; delete keys, or raise maxmemory";
}

int exec_reject_full(struct exec *exec, int cause)
{
    struct store *store = exec->store;
    if (exec->need.limit_id && radix_find(&exec->tree->limits, exec->need.limit_id))
        return charges_reject(exec, cause);
    store->stats.rejected++;
    store->stats.rejected_advice = advice(store, cause, exec->need.bytes);
    char shard[32] = "";
    if (store->state.ownership.map)
        snprintf(shard, sizeof shard, " on shard %u", store->state.ownership.number);
    kv_reply_fail(exec->reply, -ENOSPC,
                  "%s: " STORE_FULL_TEXT " %llu of %llu bytes (maxmemory)%s, and this needs up to %llu more; %s",
                  kv_op_info(exec->request->op)->name, (unsigned long long)store_memory_used(store),
                  (unsigned long long)store->options.memory_bytes_max, shard, (unsigned long long)exec->need.bytes,
                  store->stats.rejected_advice);
    exec->reply->cause = ERROR_CAUSE_MAXMEMORY;
    return -ENOSPC;
}

int exec_evict(struct exec *exec)
{
    struct store *store = exec->store;
    /* belongs to the request's record, not to those of the evictions */
    struct session_entry entry = store->session_entry;
    store->session_entry = (struct session_entry){0};
    if (exec->session) {
        /* Each slice checks all keys of the request again, so a request with many keys gets longer slices. */
        exec->need.slice_steps = exec->session->may_yield ? EVICTION_SLICE_STEPS + exec->request->inode_count / 2 : 0;
        exec->need.session = exec->session->id;
        exec->need.lease_client = &exec->session->lease_client;
    }
    int rc = eviction_free_memory(store, &exec->need);
    store->session_entry = entry;
    exec_refresh(exec);
    if (rc < 0)
        return rc;
    *(exec->need.limit_id ? &exec->granted_charge_bytes : &exec->granted_bytes) = exec->need.bytes;
    exec->need = (struct memory_need){0};
    return 0;
}

/* --- disk space --- */

/* Returns how many bytes of values the request's record may contain. */
static uint64_t growth_of(const struct kv_request *request)
{
    uint64_t bytes = request->value.len;
    if (request->op == KV_OP_MSET)
        for (size_t i = 0; i < request->inode_count; i++)
            bytes += request->values[i].len;
    if (request->op == KV_OP_COPY)
        bytes += request->length < COPY_UNALIGNED_MAX ? request->length : COPY_UNALIGNED_MAX;
    return bytes;
}

/* Returns whether the request may use the log's reserve for deletes. A short message from another shard may too,
 * because that shard keeps data frozen until it gets a reply. */
static bool shrinks(const struct kv_request *request)
{
    enum kv_op op = request->op;
    if (op == KV_OP_CARRY || op == KV_OP_JOIN)
        return request->value.len < RECORD_BASE_BYTES;
    return op == KV_OP_DEL || op == KV_OP_UNLINK || op == KV_OP_RMDIR || op == KV_OP_RELEASE || op == KV_OP_EXPIRE ||
           op == KV_OP_PERSIST || op == KV_OP_REMOVEXATTR || op == KV_OP_CLOSE;
}

static uint64_t ref_bytes(const struct kv_ref *ref) { return RECORD_NAME_BYTES + ref->name.len * RECORD_KEY_FACTOR; }

/* Returns an upper bound on the size of the request's record. */
static uint64_t record_bytes(const struct kv_request *request)
{
    uint64_t bytes = RECORD_BASE_BYTES + growth_of(request) + request->name.len + ref_bytes(&request->inode) +
                     ref_bytes(&request->target);
    struct bytes previous = {0};
    for (size_t i = 0; i < request->inode_count; i++) {
        struct bytes name, parent = key_parent(request->inodes[i].name, &name);
        bytes += ref_bytes(&request->inodes[i]);
        /* Shared parents are created once. An unlinked inode may keep the start of its key (effective_perm.h). */
        if (bytes_equal(parent, previous))
            bytes -= parent.len * RECORD_KEY_FACTOR - (parent.len < PREFIX_BYTES_MAX ? parent.len : PREFIX_BYTES_MAX);
        previous = parent;
    }
    return bytes;
}

/* Returns how much a copy adds to the next snapshot, beyond its record: the copy shares memory with its source, but a
 * snapshot stores it in full. Only a source named by id is counted, which is what mounts send. */
static uint64_t shared_bytes(const struct store *store, const struct kv_request *request)
{
    if (request->op != KV_OP_COPY || request->inode.kind != KV_REF_ID)
        return 0;
    const struct inode *source = tree_find(store->state.tree, request->inode.id);
    uint64_t bytes = source && inode_is_file(source) ? inode_stored_bytes(source) - inode_cold_bytes(source) : 0;
    return bytes < request->length ? bytes : request->length;
}

static int admit_need(struct store_storage *storage, const struct storage_need *need, enum kv_op op,
                      struct kv_reply *reply)
{
    int rc = storage->admit(storage, need, reply);
    if (rc < 0 && reply->error == 0)
        kv_reply_fail(reply, rc, "%s: %s", kv_op_info(op)->name, error_text(rc));
    return rc;
}

int store_admit_record(struct store *store, const struct session *session, const struct kv_request *request,
                       struct kv_reply *reply)
{
    if (!store->storage || request->op == KV_OP_RESP) /* its handler calls exec_admit_record */
        return 0;
    uint64_t record = record_bytes(request);
    struct storage_need need = {record, record + shared_bytes(store, request), shrinks(request), session->may_yield};
    return admit_need(store->storage, &need, request->op, reply);
}

int exec_admit_record(struct exec *exec, struct storage_need more)
{
    if (!exec->store->storage)
        return 0;
    more.record_bytes += record_bytes(exec->request);
    more.data_bytes += more.record_bytes;
    more.may_wait = exec_may_yield(exec);
    return admit_need(exec->store->storage, &more, exec->request->op, exec->reply);
}

#include "kvcore/store/exec/activity.h"

#include "kvcore/store/state/effective_perm.h"

#include <inttypes.h>
#include <stdio.h>

/* Builds the key that a reference stands for. Returns false if its inode has no name here. */
static bool find_key(const struct store *store, const struct kv_ref *ref, struct key_builder *ret_key)
{
    const struct inode *inode = tree_find(store->state.tree, ref->id);
    const struct dentry *dentry = inode && !inode_is_dir(inode) ? inode_first_dentry(inode) : NULL;
    const struct inode *dir = dentry ? dentry->dir : inode;
    if (!dir || !inode_is_dir(dir) || !key_builder_init_at(ret_key, dir))
        return false;

    if (dentry)
        key_builder_push(ret_key, dentry_name(dentry));

    /* Failed requests are sampled too, so the name may be invalid. */
    if (ref->kind == KV_REF_NAME && ref->name.len && ref->name.len <= NAME_BYTES_MAX)
        key_builder_push(ret_key, ref->name);
    return true;
}

void activity_sample(struct store *store, const struct kv_request *request)
{
    struct prefix_counts *counts = &store->activity.prefixes;
    const struct kv_ref *ref =
        request->inode_count ? &request->inodes[(counts->random >> 32) % request->inode_count] : &request->inode;
    struct key_builder path;
    struct bytes key = ref->name;
    if (ref->kind != KV_REF_KEY)
        key = find_key(store, ref, &path) ? key_builder_key(&path) : (struct bytes){0};
    prefix_counts_add(counts, key, kv_op_info(request->op)->flags & KV_OP_W);
}

static void copy_label(struct session_label *label, const struct session *session)
{
    static_assert(sizeof label->client == sizeof session->client && sizeof label->address == sizeof session->address,
                  "a label holds a session's names");
    label->id = session->id;
    memcpy(label->client, session->client, sizeof label->client);
    memcpy(label->address, session->address, sizeof label->address);
    memcpy(label->mount, session->mount, sizeof label->mount);
    strcpy(label->user, session->user ? session->user->name : "");
}

void activity_save_label(struct store *store, const struct session *session)
{
    copy_label(&store->activity.labels[session->id % ACTIVITY_LABELS], session);
}

static struct session_label find_label(const struct store *store, uint64_t session)
{
    const struct session_label *label = &store->activity.labels[session % ACTIVITY_LABELS];
    return label->id == session ? *label : (struct session_label){.id = session};
}

/* A key that does not fit ends in "...". An inode without a name is shown as "#ID". */
static void set_key(const struct store *store, const struct request_timing *timing, struct slowlog_entry *entry)
{
    bool is_cut = timing->name_len > sizeof timing->name;
    struct kv_ref ref = {timing->kind, timing->id,
                         bytes_make(timing->name, is_cut ? sizeof timing->name : timing->name_len)};
    struct key_builder path;
    if (ref.kind != KV_REF_KEY && !find_key(store, &ref, &path)) {
        key_builder_init(&path);
        path.len = (size_t)snprintf(path.key, sizeof path.key, "#%" PRIu64, ref.id);
        if (ref.kind == KV_REF_NAME)
            key_builder_push(&path, ref.name);
    }
    struct bytes key = ref.kind == KV_REF_KEY ? ref.name : key_builder_key(&path);
    size_t room = sizeof entry->key - 3, len = key.len < room ? key.len : room;
    memcpy(entry->key, key.data, len);
    memcpy(entry->key + len, "...", 3);
    entry->key_len = (uint32_t)len + (is_cut || len < key.len ? 3 : 0);
}

void activity_log_slow(struct store *store, const struct session *session, const struct request_timing *timing,
                       int64_t duration_ns)
{
    /* Monitors poll `locks`, which waits for replicas. Those polls would displace the requests of applications. */
    if (timing->op == KV_OP_LOCKS && timing->times.phase_ns[PHASE_REPLICA] > duration_ns / 2)
        return;
    struct slowlog_entry *entry = slowlog_add(&store->activity.slowlog);
    if (!entry)
        return;
    entry->time_ms = clock_real_ns(store->options.clock) / 1000000;
    entry->duration_ns = duration_ns;
    memcpy(entry->phase_ns, timing->times.phase_ns, sizeof entry->phase_ns);
    entry->op = timing->op;
    entry->command = timing->command;
    entry->count = timing->count;
    set_key(store, timing, entry);
    if (session)
        copy_label(&entry->client, session);
    else
        entry->client = find_label(store, timing->session);
    entry->holder = find_label(store, timing->holder);
}

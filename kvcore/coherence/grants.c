#include "kvcore/coherence/grants.h"

#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"

#include <sys/stat.h>

/* Call it for each node whose attributes or entries the answer may grant. */
static void note_grant(struct coherence *coherence, uint64_t id)
{
    const struct cover *cover = coherence->current->cover;
    struct grants *grants = &coherence->grants;
    if (!cover)
        return;
    if (!grants->any) {
        grants->uncovered.len = 0;
        grants->incomplete = false;
    }
    grants->any = true;
    if (!cover_has(cover, id) && buf_append(&grants->uncovered, &id, sizeof id) < 0)
        grants->incomplete = true;
}

static bool grant_entry(struct coherence *coherence, const struct kv_ref *ref, bool always)
{
    note_grant(coherence, ref->id);
    return leases_grant_entry(&coherence->leases, &coherence->current->lessee, ref->id, ref->name, always,
                              clock_mono_ms(coherence->clock));
}

static bool grant_named(struct coherence *coherence, const struct kv_ref *ref, uint64_t id, bool always)
{
    note_grant(coherence, id);
    return leases_grant(&coherence->leases, &coherence->current->lessee, id, always, clock_mono_ms(coherence->clock)) &&
           (ref->kind != KV_REF_NAME || grant_entry(coherence, ref, false));
}

static void take_back_entry(struct coherence *coherence, struct lessee *lessee, const struct kv_ref *ref)
{
    struct kv_change entry = {.id = ref->id, .kind = KV_CHANGE_ENTRY, .name = ref->name};
    if (ref->kind == KV_REF_NAME)
        coherence->leases.tell(coherence, lessee, &entry, lessee->ticket);
}

/* Grants the entry of a renamed node, which the client's kernel keeps whatever the answer says. If there is no memory
 * for the lease, the client is told to forget the entry again. */
static void grant_moved(struct coherence *coherence, const struct kv_ref *ref)
{
    if (ref->kind == KV_REF_NAME && !grant_entry(coherence, ref, true))
        take_back_entry(coherence, &coherence->current->lessee, ref);
}

/* Grants a node's attributes. A file is always leased, since a kernel caches its bytes by these attributes. `plain` is
 * sent only to clients that ask for it, since others do not expect that field. */
static void grant_attr(struct coherence *coherence, const struct kv_ref *ref, struct kv_attr *attr, bool tells_plain)
{
    attr->leased = grant_named(coherence, ref, attr->id, !S_ISDIR(attr->mode));
    attr->plain &= tells_plain;
}

static void grant_touched(struct coherence *coherence, struct kv_reply *reply)
{
    /* Points to the store's memory, which may be changed. */
    struct kv_attr *touched = (struct kv_attr *)(uintptr_t)reply->touched;
    for (size_t i = 0; i < reply->touched_count; i++) {
        struct kv_ref ref = kv_ref_id(touched[i].id);
        if (touched[i].mode)
            touched[i].leased = grant_named(coherence, &ref, touched[i].id, false);
    }
}

static void grant_listing(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply)
{
    /* Points to the store's scratch memory, which may be changed. */
    struct kv_entry *entries = (struct kv_entry *)(uintptr_t)reply->entries;
    for (size_t i = 0; i < reply->count; i++) {
        struct kv_ref ref = kv_ref_name(request->node.id, entries[i].name);
        grant_attr(coherence, &ref, &entries[i].attr, request->options & KV_OPT_LONG);
    }
}

/* A stat with the option `traverse` makes a directory's lease a traversal lease, and a listing ends that. */
static void update_traversal(struct coherence *coherence, const struct kv_request *request,
                             const struct kv_reply *reply)
{
    const struct lessee *lessee = &coherence->current->lessee;
    if (reply->error || request->node.kind != KV_REF_ID)
        return;
    if (request->op == KV_OP_READDIR || request->op == KV_OP_LS)
        leases_set_traversal(&coherence->leases, lessee, request->node.id, false);
    else if (request->op == KV_OP_STAT && request->options & KV_OPT_TRAVERSE && S_ISDIR(reply->attr.mode))
        leases_set_traversal(&coherence->leases, lessee, reply->attr.id, true);
}

static void grant(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply)
{
    bool asks = request->options & KV_OPT_LEASE;
    if (!reply->error && reply->tells_touched && reply->touched)
        grant_touched(coherence, reply);
    switch (request->op) {
    case KV_OP_STAT:
        if (reply->error == -ENOENT && request->node.kind == KV_REF_NAME)
            reply->leased = grant_entry(coherence, &request->node, false);
        /* fall through */
    case KV_OP_CREATE:
    case KV_OP_MKNOD:
    case KV_OP_MKDIR:
    case KV_OP_SYMLINK:
    case KV_OP_SETATTR:
        if (!reply->error && request->node.kind != KV_REF_KEY)
            grant_attr(coherence, &request->node, &reply->attr, asks);
        return;
    case KV_OP_LINK:
        if (!reply->error && request->target.kind == KV_REF_NAME)
            grant_attr(coherence, &request->target, &reply->attr, asks);
        return;
    case KV_OP_READDIR:
        if (!reply->error && request->options & KV_OPT_LEASE && request->node.kind == KV_REF_ID)
            grant_listing(coherence, request, reply);
        return;
    case KV_OP_RENAME:
        if (!reply->error)
            grant_moved(coherence, &request->target);
        if (!reply->error && request->options & KV_OPT_EXCHANGE)
            grant_moved(coherence, &request->node);
        return;
    default:
        return;
    }
}

void grants_add(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply)
{
    grant(coherence, request, reply);
    update_traversal(coherence, request, reply);
}

void coherence_hide_leases(struct kv_reply *reply)
{
    struct kv_entry *entries = (struct kv_entry *)(uintptr_t)reply->entries; /* as in grant_listing */
    struct kv_attr *touched = (struct kv_attr *)(uintptr_t)reply->touched;
    reply->leased = false;
    for (size_t i = 0; !reply->error && reply->tells_touched && touched && i < reply->touched_count; i++)
        touched[i].leased = false;
    if (reply->error || (reply->kind != KV_REPLY_ATTR && reply->kind != KV_REPLY_ENTRIES))
        return;
    if (reply->kind == KV_REPLY_ATTR)
        reply->attr.leased = false;
    else if (reply->shape != KV_ENTRY_NAME)
        for (size_t i = 0; i < reply->count; i++)
            entries[i].attr.leased = false;
}

void coherence_take_back_moved(struct coherence *coherence, struct lease_client *member,
                               const struct kv_request *rename)
{
    take_back_entry(coherence, &member->lessee, &rename->target);
    if (rename->options & KV_OPT_EXCHANGE)
        take_back_entry(coherence, &member->lessee, &rename->node);
}

#include "kvcore/coherence/coherence.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/coherence/grants.h"
#include "kvcore/coherence/invalidations.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/tree/node.h"
#include "kvcore/tree/tree.h"

/* As the name of a pending entry: any entry of the directory. No real entry has this name. */
#define ANY_NAME bytes_of("/")

enum {
    /* After so many steps a request recalls whole directories. A single mount takes two steps for each key. */
    BULK_STEPS = 2 * REFS_MAX,
    ASK_AT_ONCE_BYTES = 1 << 20,
    PATHS_MAX = 64,  /* hard links of an inode whose paths a write checks one by one */
    ANY_SYMLINK = 0, /* as the directory of a pending entry: a symlink has changed, which may be on any path */
};

static struct lease_client *member_of(struct lessee *lessee)
{
    return container_of(lessee, struct lease_client, lessee);
}

static int64_t now_of(const struct coherence *coherence) { return clock_mono_ms(coherence->clock); }

static void enqueue(struct coherence *coherence, struct lease_client *member)
{
    if (!member->to_tell)
        TAILQ_INSERT_TAIL(&coherence->to_tell, member, tell_list);
    member->to_tell = true;
    if (!coherence->gathering && coherence->on_news)
        coherence->on_news(coherence);
}

/* Makes a message of the changes under the open ticket. */
static void seal(struct coherence *coherence, struct lease_client *member)
{
    if (!member->change_count)
        return;
    if (recall_encode(&member->messages, member->lessee.ticket, &member->changes, member->change_count) < 0)
        member->broken = true;
    leases_sent(&member->lessee);
    member->changes.len = member->change_count = 0;
    coherence->messages++;
}

static void add_recall(struct coherence *coherence, struct lease_client *member, const struct kv_change *change)
{
    if (recall_add(&member->changes, change) < 0)
        member->broken = true;
    else if (++member->change_count == RECALL_CHANGES_MAX)
        seal(coherence, member);
    enqueue(coherence, member);
}

/* Makes the reply to the running request wait for the lessee's acknowledgement. */
static void await_ticket(void *user, struct lessee *lessee, uint64_t ticket)
{
    struct coherence *coherence = user;
    waits_for(&coherence->waits, &member_of(lessee)->party, ticket, now_of(coherence));
}

/* The same, unless no request is running or the lessee has sent it. */
static void await_ticket_of_other(void *user, struct lessee *lessee, uint64_t ticket)
{
    struct coherence *coherence = user;
    if (coherence->gathering && member_of(lessee) != coherence->current)
        await_ticket(coherence, lessee, ticket);
}

/* Lists the member as one that may show the old state of the entry being recalled, until it acknowledges `ticket`. */
static void add_stale_member(struct coherence *coherence, struct lease_client *member, uint64_t ticket)
{
    if (!member->stale_ticket)
        SLIST_INSERT_HEAD(&coherence->stale_members, member, stale_list);
    member->stale_ticket = ticket > member->stale_ticket ? ticket : member->stale_ticket;
}

static void on_tell(void *user, struct lessee *lessee, const struct kv_change *change, uint64_t ticket)
{
    struct coherence *coherence = user;
    await_ticket_of_other(coherence, lessee, ticket);
    if (coherence->is_recalling_entry)
        add_stale_member(coherence, member_of(lessee), ticket);
    if (!change)
        return;
    member_of(lessee)->required_ticket = ticket;
    add_recall(coherence, member_of(lessee), change);
}

static void on_advise(void *user, struct lessee *lessee, const struct kv_change *change, uint64_t ticket)
{
    struct coherence *coherence = user;
    struct lease_client *member = member_of(lessee);
    if (coherence->gathering && member != coherence->current && !member->is_unresponsive)
        waits_for(&coherence->waits, &member->advisory_party, ticket, now_of(coherence));
    if (change)
        add_recall(coherence, member, change);
}

static int init_leases(struct coherence *coherence, struct leases *leases, uint64_t seed)
{
    int rc = leases_init(leases, seed, on_tell, coherence);
    leases->advise = on_advise;
    return rc;
}

int coherence_init(struct coherence *coherence, int64_t term_ms, uint64_t seed, struct clock *clock)
{
    *coherence = (struct coherence){.term_ms = term_ms, .clock = clock};
    TAILQ_INIT(&coherence->members);
    TAILQ_INIT(&coherence->to_tell);
    waits_init(&coherence->waits);
    farewells_init(&coherence->farewells);
    return init_leases(coherence, &coherence->leases, seed);
}

void coherence_close(struct coherence *coherence)
{
    CHECK(TAILQ_EMPTY(&coherence->members));
    waits_close(&coherence->waits);
    farewells_close(&coherence->farewells);
    leases_close(&coherence->leases);
    buf_close(&coherence->grants.uncovered);
}

int coherence_join(struct coherence *coherence, struct lease_client *member)
{
    if (member->joined)
        return 0;
    int rc = leases_join(&coherence->leases, &member->lessee);
    if (rc < 0)
        return rc;
    waits_party_init(&member->party);
    waits_party_init(&member->advisory_party);
    member->joined = true;
    member->heard_ms = now_of(coherence);
    TAILQ_INSERT_TAIL(&coherence->members, member, list);
    coherence->member_count++;
    return 0;
}

int coherence_expect(struct coherence *coherence, struct lease_client *member, const struct cover *cover,
                     int64_t within_ms)
{
    int rc = coherence_join(coherence, member);
    if (rc < 0)
        return rc;
    farewells_join(&coherence->farewells, &member->farewell);
    member->heard_ms = now_of(coherence) + within_ms - coherence->term_ms;
    member->unknown = member->party.apart = true;
    member->cover = cover;
    coherence->unknown++;
    return 0;
}

/* Takes out a member that has no leases any more. */
static void take_out(struct coherence *coherence, struct lease_client *member)
{
    coherence->unknown -= member->unknown;
    waits_party_gone(&coherence->waits, &member->party);
    waits_party_gone(&coherence->waits, &member->advisory_party);
    if (member->to_tell)
        TAILQ_REMOVE(&coherence->to_tell, member, tell_list);
    TAILQ_REMOVE(&coherence->members, member, list);
    coherence->member_count--;
    buf_close(&member->changes);
    buf_close(&member->messages);
    *member = (struct lease_client){.farewell = member->farewell};
}

void coherence_leave(struct coherence *coherence, struct lease_client *member)
{
    if (!member->joined)
        return;
    leases_leave(&coherence->leases, &member->lessee);
    take_out(coherence, member);
}

int coherence_leave_all(struct coherence *coherence, struct leases *ret_leases)
{
    const struct leases *old = &coherence->leases;
    struct leases leases;
    int rc = init_leases(coherence, &leases, old->seed);
    if (rc < 0)
        return rc;
    leases.max = old->max;
    leases.leave_max = old->leave_max;
    leases.granted = old->granted;
    leases.recalled = old->recalled;
    leases.damped = old->damped;
    leases.pushed_out = old->pushed_out;
    *ret_leases = *old;
    coherence->leases = leases;
    while (!TAILQ_EMPTY(&coherence->members))
        take_out(coherence, TAILQ_FIRST(&coherence->members));
    return 0;
}

void coherence_end_session(struct coherence *coherence, struct lease_client *member)
{
    coherence_leave(coherence, member);
    farewells_leave(&coherence->farewells, &member->farewell);
}

/* Writes the ids that the member may know of. False: no memory. */
static bool select_visible(const struct member_sight *sight, const struct lease_client *member, const struct buf *ids,
                           struct buf *visible)
{
    uint64_t id;
    for (size_t at = 0; at < ids->len; at += sizeof id) {
        memcpy(&id, ids->data + at, sizeof id);
        if (!sight->hides_node(sight->owner, member, id) && buf_append(visible, &id, sizeof id) < 0)
            return false;
    }
    return true;
}

/* A question about hidden nodes alone counts as answered, unless the member still owes an earlier answer. */
static void ask(struct coherence *coherence, struct lease_client *member, const struct farewell *farewell)
{
    const struct member_sight *sight = &coherence->sight;
    struct buf visible = {0};
    const struct buf *ids = sight->hides_node ? &visible : &farewell->ids;
    bool has_ids = !sight->hides_node || select_visible(sight, member, &farewell->ids, &visible);
    if (sight->hides_node && has_ids && !ids->len && member->farewell.answered + 1 == farewell->number) {
        (void)farewells_answered(&coherence->farewells, &member->farewell, farewell->number);
        return;
    }
    if (!has_ids || gone_encode(&member->messages, farewell->number, ids) < 0)
        member->broken = true;
    buf_close(&visible);
    enqueue(coherence, member);
}

void coherence_heard(struct coherence *coherence, struct lease_client *member)
{
    const struct farewell *farewell = NULL;
    member->heard_ms = now_of(coherence);
    if (member->listens)
        return;
    member->listens = true;
    if (member->missed_root)
        on_tell(coherence, &member->lessee, &(struct kv_change){.id = ROOT_ID, .kind = KV_CHANGE_ALL},
                member->lessee.ticket);
    while (member->farewell.joined &&
           (farewell = farewells_unanswered(&coherence->farewells, &member->farewell, farewell)))
        ask(coherence, member, farewell);
}

void coherence_hasten(struct coherence *coherence, struct lease_client *member, int64_t within_ms)
{
    int64_t heard_ms = now_of(coherence) + within_ms - coherence->term_ms;
    member->heard_ms = heard_ms < member->heard_ms ? heard_ms : member->heard_ms;
}

/* --- during a request --- */

int coherence_begin(struct coherence *coherence, struct lease_client *member)
{
    int rc = waits_prepare(&coherence->waits);
    if (rc < 0)
        return rc;
    coherence->current = member && member->joined ? member : NULL;
    coherence->gathering = true;
    coherence->request++;
    coherence->request_steps = coherence->leases.steps;
    coherence->grants.any = false;
    return 0;
}

/* Waits for the members whose leases are unknown, and who may have cached what was changed. They never acknowledge
 * anything: the wait ends when they leave. */
static void wait_for_unknown(struct coherence *coherence, const struct footprint *changed)
{
    struct lease_client *member;
    TAILQ_FOREACH(member, &coherence->members, list)
        if (member->unknown && member != coherence->current && cover_meets(member->cover, changed))
            waits_for(&coherence->waits, &member->party, 0, now_of(coherence));
}

static bool is_entry_hidden(void *user, const struct lessee *lessee)
{
    const struct coherence *coherence = user;
    const struct member_sight *sight = &coherence->sight;
    const struct lease_client *member = container_of(lessee, struct lease_client, lessee);
    return sight->hides_name && sight->hides_name(sight->owner, member, coherence->entry.id, coherence->entry.name);
}

/* Recalls everything below a directory. The leases do not say which nodes lie below it. So every member is told, and
 * drops all entries. Unless it is the root, coherence->entry is the directory's name.
 *
 * A member that has only said hello has nothing to drop, and a recall could overtake the answer, which waits for the
 * log. It hears of the root with its next message, since that recall also announces a new slot map. */
static void recall_below(struct coherence *coherence, uint64_t dir)
{
    struct kv_change all = {.id = dir, .kind = KV_CHANGE_ALL};
    struct lease_client *member;
    TAILQ_FOREACH(member, &coherence->members, list)
        if (!member->listens && !member->unknown && !member->lessee.count)
            member->missed_root |= dir == ROOT_ID;
        else if (dir == ROOT_ID || !is_entry_hidden(coherence, &member->lessee))
            on_tell(coherence, &member->lessee, &all, member->lessee.ticket);
}

/* The inode that the effect has linked under this one of its entries. NULL: the effect has removed the entry. */
static const struct node *linked_inode(const struct tree *tree, const struct effect *effect,
                                       const struct kv_change *entry)
{
    if (effect->kind != EFFECT_RENAME)
        return effect->kind == EFFECT_CREATE || effect->kind == EFFECT_LINK ? effect->ret_inode : NULL;
    if (entry->id == effect->to_dir && bytes_equal(entry->name, effect->to_name))
        return effect->ret_inode;
    return effect->flags & EFFECT_EXCHANGE ? tree_find(tree, effect->ret_other) : NULL;
}

static void add_pending(struct coherence *coherence, struct lease_client *member, uint64_t dir, struct bytes name,
                        uint64_t ticket)
{
    if (!leases_add_pending(&coherence->leases, &member->lessee, dir, name, ticket))
        member->broken = true;
}

static struct dir_memo *memo_of(struct coherence *coherence, uint64_t dir)
{
    struct dir_memo *memo = &coherence->memos[(dir * 0x9e3779b97f4a7c15ull >> 32) % DIR_MEMOS];
    if (memo->dir != dir || memo->request != coherence->request)
        *memo = (struct dir_memo){.dir = dir, .request = coherence->request};
    return memo;
}

/* Recalls a changed entry and its directory's listing, and records the entry as pending for each member that may still
 * show its old state. `linked`: the entry's new inode, or NULL. */
static void recall_entry(struct coherence *coherence, const struct kv_change *entry, const struct kv_change *listing,
                         const struct node *linked, struct lessee *by)
{
    struct leases *leases = &coherence->leases;
    struct lease_client *member;
    /* Otherwise an mset would cost its keys times the mounts that have leased their directory. */
    bool is_bulk = coherence->gathering && !by && leases->steps - coherence->request_steps > BULK_STEPS &&
                   !(linked && S_ISLNK(linked->mode));
    coherence->entry = *entry;
    leases_each_pending(leases, entry->id, entry->name, await_ticket_of_other);
    if (is_bulk && memo_of(coherence, entry->id)->are_entries_recalled)
        return;
    leases_each_pending(leases, entry->id, ANY_NAME, await_ticket_of_other);
    coherence->is_recalling_entry = true;
    if (is_bulk) {
        memo_of(coherence, entry->id)->are_entries_recalled = true;
        leases_recall_entries(leases, entry->id);
    } else {
        leases_recall(leases, entry, by, now_of(coherence));
    }
    leases_recall_except(leases, listing, by, is_bulk ? NULL : is_entry_hidden, now_of(coherence));
    coherence->is_recalling_entry = false;
    if (coherence->unknown)
        TAILQ_FOREACH(member, &coherence->members, list)
            if (member->unknown && (!member->cover || cover_has(member->cover, entry->id)))
                add_stale_member(coherence, member, member->lessee.ticket); /* never acknowledged: it leaves instead */
    if (linked && S_ISLNK(linked->mode))
        SLIST_FOREACH(member, &coherence->stale_members, stale_list)
            add_pending(coherence, member, ANY_SYMLINK, bytes_of(""), member->stale_ticket);
    while ((member = SLIST_FIRST(&coherence->stale_members))) {
        SLIST_REMOVE_HEAD(&coherence->stale_members, stale_list);
        add_pending(coherence, member, entry->id, is_bulk ? ANY_NAME : entry->name, member->stale_ticket);
        member->stale_ticket = 0;
    }
    if (linked && by && leases_has_entry(leases, by, entry->id, entry->name) &&
        !leases_mark_linker(leases, by, linked->id))
        member_of(by)->broken = true;
}

/* A kernel updates the dentry of its own rename or create only when the calling process runs again, and the mount
 * cannot observe that. So the mount is told to revalidate the name: it acknowledges that only when the kernel has
 * released the directory's lock, or has invalidated all dentries (fsd/request/recalls.h). */
static void revalidate_at_linkers(struct coherence *coherence, const struct node *node, const struct lessee *by)
{
    for (struct lessee *linker; (linker = leases_take_linker(&coherence->leases, node->id, by));)
        for (const struct dentry *name = node_first_dentry(node); name && name->dir; name = node_next_dentry(name)) {
            struct kv_change change = {.id = name->dir->id, .kind = KV_CHANGE_RIGHTS, .name = dentry_name(name)};
            if (!leases_has_entry(&coherence->leases, linker, change.id, change.name))
                continue;
            add_pending(coherence, member_of(linker), change.id, change.name, linker->ticket);
            on_tell(coherence, linker, &change, linker->ticket);
        }
}

/* Is this the name that a link or rename has just given its inode? */
static bool is_new_name(const struct effect *effect, const struct dentry *name)
{
    if (effect->kind == EFFECT_RENAME)
        return name->dir->id == effect->to_dir && bytes_equal(dentry_name(name), effect->to_name);
    return effect->kind == EFFECT_LINK && name->dir->id == effect->dir && bytes_equal(dentry_name(name), effect->name);
}

/* One directory of await_paths. False: the request has passed it, and all above it, before. */
static bool await_dir(struct coherence *coherence, const struct effect *effect, const struct node *dir,
                      const struct lessee *by)
{
    struct dir_memo *memo = memo_of(coherence, dir->id);
    bool changes_paths = effect->kind == EFFECT_RENAME;
    if (memo->is_path_awaited && !changes_paths)
        return false;
    memo->is_path_awaited = !changes_paths;
    revalidate_at_linkers(coherence, dir, by);
    leases_each_pending(&coherence->leases, dir->id, ANY_NAME, await_ticket);
    return true;
}

/* Waits for the pending entries on every path from the root to a changed inode. The writer's own pending entries count
 * too: its kernel may have looked up the new name and still have the old listing. */
static void await_paths(struct coherence *coherence, const struct effect *effect, const struct node *node,
                        const struct lessee *by)
{
    unsigned paths = 0;
    /* The request waits for all earlier recalls already. */
    if (!node_is_dir(node) && node_nlink(node) > PATHS_MAX && memo_of(coherence, node->id)->is_path_awaited)
        return;
    if (!node_is_dir(node))
        revalidate_at_linkers(coherence, node, by);
    else if (!await_dir(coherence, effect, node, by))
        return;
    for (const struct dentry *name = node_first_dentry(node); name && name->dir; name = node_next_dentry(name)) {
        if (++paths > PATHS_MAX) {
            coherence_await_visible(coherence);
            memo_of(coherence, node->id)->is_path_awaited = true;
            return;
        }
        if (is_new_name(effect, name)) /* recall_entry waits for that one */
            continue;
        for (const struct dentry *step = name; step && step->dir; step = node_first_dentry(step->dir)) {
            leases_each_pending(&coherence->leases, step->dir->id, dentry_name(step), await_ticket);
            if (!await_dir(coherence, effect, step->dir, by))
                break;
        }
    }
}

/* Makes the reply wait until every member resolves the keys of the changed inodes to these inodes (coherence.h). */
static void await_keys(struct coherence *coherence, const struct tree *tree, const struct effect *effect,
                       const struct kv_change *changes, size_t count, const struct lessee *by)
{
    leases_each_pending(&coherence->leases, ANY_SYMLINK, bytes_of(""), await_ticket_of_other);
    for (size_t i = 0; i < count; i++) {
        if (kv_change_is_named(&changes[i]))
            continue;
        bool is_result = effect->ret_inode && effect->ret_inode->id == changes[i].id;
        const struct node *node = is_result ? effect->ret_inode : tree_find(tree, changes[i].id);
        if (node)
            await_paths(coherence, effect, node, by);
    }
}

void coherence_effect(struct coherence *coherence, const struct tree *tree, struct lease_client *by,
                      const struct effect *effect)
{
    struct kv_change changes[CHANGES_MAX];
    if (coherence->unknown && coherence->gathering) {
        struct footprint changed = FOOTPRINT_NOTHING;
        footprint_add_effect(&changed, effect);
        wait_for_unknown(coherence, &changed);
    }
    if (!coherence->leases.record_count && !coherence->unknown)
        return;
    coherence->entry = (struct kv_change){.id = effect->dir, .name = effect->name};
    if (effect->kind == EFFECT_DETACH && !(effect->flags & EFFECT_MIGRATING))
        recall_below(coherence, effect->ret_other);
    struct lessee *lessee = by && by->joined ? &by->lessee : NULL;
    size_t count = changes_of(effect, changes);
    if (count && coherence->gathering && !(effect->flags & (EFFECT_EXPIRED | EFFECT_EVICTED)))
        await_keys(coherence, tree, effect, changes, count, lessee);
    for (size_t i = 0; i < count; i++) {
        const struct kv_change *change = &changes[i];
        if (change->kind == KV_CHANGE_ENTRY) /* each entry is followed by its directory */
            recall_entry(coherence, change, &changes[++i], linked_inode(tree, effect, change), lessee);
        else
            leases_recall(&coherence->leases, change, lessee, now_of(coherence));
    }
}

struct wait *coherence_end(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply)
{
    CHECK(coherence->gathering);
    coherence->gathering = false;
    if (coherence->current && request)
        grants_add(coherence, request, reply);
    coherence->current = NULL;
    return waits_take(&coherence->waits);
}

struct wait *coherence_fence(struct coherence *coherence, const struct footprint *changed)
{
    CHECK(coherence->gathering);
    waits_for_all(&coherence->waits, coherence->current ? &coherence->current->party : NULL, now_of(coherence));
    wait_for_unknown(coherence, changed);
    coherence->gathering = false;
    coherence->current = NULL;
    return waits_take(&coherence->waits);
}

static uint64_t newest_ticket(const struct lease_client *member)
{
    return member->lessee.ticket - (member->change_count == 0);
}

void coherence_await_all(struct coherence *coherence)
{
    struct lease_client *member;
    TAILQ_FOREACH(member, &coherence->members, list)
        if (newest_ticket(member) > member->lessee.acknowledged)
            await_ticket(coherence, &member->lessee, newest_ticket(member));
}

void coherence_await_visible(struct coherence *coherence)
{
    struct lease_client *member;
    TAILQ_FOREACH(member, &coherence->members, list) {
        if (member->required_ticket > member->lessee.acknowledged)
            await_ticket(coherence, &member->lessee, member->required_ticket);
        if (newest_ticket(member) > member->lessee.acknowledged && !member->is_unresponsive)
            waits_for(&coherence->waits, &member->advisory_party, newest_ticket(member), now_of(coherence));
    }
}

void coherence_await_everybody(struct coherence *coherence)
{
    coherence_await_all(coherence);
    wait_for_unknown(coherence, &(struct footprint){0});
}

static bool is_root(void *user, uint64_t id)
{
    (void)user;
    return id == ROOT_ID;
}

void coherence_recall_root(struct coherence *coherence)
{
    bool gathering = coherence->gathering;
    coherence->gathering = false;
    leases_recall_where(&coherence->leases, is_root, NULL);
    recall_below(coherence, ROOT_ID);
    coherence->gathering = gathering;
}

bool coherence_recall_attributes(struct coherence *coherence, uint64_t id)
{
    bool gathering = coherence->gathering;
    if (!leases_has(&coherence->leases, id))
        return false;
    coherence->gathering = false;
    leases_recall(&coherence->leases, &(struct kv_change){.id = id, .kind = KV_CHANGE_ATTR}, NULL, now_of(coherence));
    coherence->gathering = gathering;
    return true;
}

struct wait *coherence_outstanding(struct coherence *coherence)
{
    if (waits_prepare(&coherence->waits) < 0)
        return NULL; /* without memory to wait, the answer leaves too early */
    coherence_await_visible(coherence);
    return waits_take(&coherence->waits);
}

/* --- messages, acknowledgements, lost sessions --- */

struct lease_client *coherence_next_to_tell(struct coherence *coherence, struct buf *ret_messages)
{
    struct lease_client *member = TAILQ_FIRST(&coherence->to_tell);
    if (!member)
        return NULL;
    TAILQ_REMOVE(&coherence->to_tell, member, tell_list);
    member->to_tell = false;
    seal(coherence, member);
    *ret_messages = member->messages;
    member->messages = (struct buf){0};
    return member;
}

int coherence_part(struct coherence *coherence, uint64_t id, uint64_t bytes)
{
    int rc = farewells_add(&coherence->farewells, id, bytes, now_of(coherence));
    const struct farewell *open = coherence->farewells.open;
    if (rc == 0 && (farewell_count(open) == FAREWELL_NODES_MAX || open->bytes >= ASK_AT_ONCE_BYTES))
        coherence_ask(coherence);
    return rc;
}

void coherence_ask(struct coherence *coherence)
{
    const struct farewell *farewell = farewells_seal(&coherence->farewells);
    struct lease_client *member;
    if (!farewell)
        return;
    TAILQ_FOREACH(member, &coherence->members, list) {
        if (member->listens && member->farewell.joined)
            ask(coherence, member, farewell);
    }
}

void coherence_query_open_inodes(struct coherence *coherence, struct lease_client *member)
{
    if (member->listens && inuse_query_encode(&member->messages) == 0)
        enqueue(coherence, member);
}

struct farewell *coherence_next_parted(struct coherence *coherence)
{
    return farewells_next_done(&coherence->farewells, now_of(coherence), coherence->term_ms);
}

int coherence_acknowledged(struct coherence *coherence, struct lease_client *member, uint64_t ticket)
{
    if (!leases_acknowledged(&coherence->leases, &member->lessee, ticket))
        return -EINVAL;
    waits_acknowledged(&coherence->waits, &member->party, ticket);
    waits_acknowledged(&coherence->waits, &member->advisory_party, ticket);
    member->is_unresponsive = false;
    return 0;
}

struct lease_client *coherence_next_lost(struct coherence *coherence)
{
    int64_t now_ms = now_of(coherence), since_ms;
    struct lease_client *member;
    waits_tick(&coherence->waits, now_ms, coherence->term_ms);
    TAILQ_FOREACH(member, &coherence->members, list) {
        if (waits_since(&member->advisory_party, &since_ms) && now_ms - since_ms >= ADVISORY_TIMEOUT_MS) {
            waits_party_gone(&coherence->waits, &member->advisory_party);
            member->is_unresponsive = true;
        }
        bool keeps_waiting =
            !member->unknown && waits_since(&member->party, &since_ms) && now_ms - since_ms >= coherence->term_ms;
        if (!member->broken && !keeps_waiting && now_ms - member->heard_ms < coherence->term_ms)
            continue;
        coherence->lapsed++;
        return member;
    }
    return NULL;
}

void coherence_info(const struct coherence *coherence, struct kv_fields *fields)
{
    const struct leases *leases = &coherence->leases;
    fields_number(fields, "leases.term_ms", (uint64_t)coherence->term_ms);
    fields_number(fields, "leases.sessions", coherence->member_count);
    fields_number(fields, "leases.count", leases->count);
    fields_number(fields, "leases.max", leases->max);
    fields_number(fields, "leases.memory_bytes", leases->memory_bytes);
    fields_number(fields, "leases.granted", leases->granted);
    fields_number(fields, "leases.recalled", leases->recalled);
    fields_number(fields, "leases.recall_messages", coherence->messages);
    fields_number(fields, "leases.pushed_out", leases->pushed_out);
    fields_number(fields, "leases.damped", leases->damped);
    fields_number(fields, "leases.lapsed", coherence->lapsed);
    fields_number(fields, "leases.farewell_bytes", coherence->farewells.bytes);
    fields_number(fields, "leases.answers_waiting", coherence->waits.count);
    fields_number(fields, "leases.answers_waited", coherence->waits.total);
}

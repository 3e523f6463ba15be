#include "kvcore/store/migrate/rename_source.h"

#include "kvcore/base/error.h"
#include "kvcore/containers/key.h"
#include "kvcore/rpc/message.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/lock_handoff.h"
#include "kvcore/store/migrate/purge.h"
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/state/export.h"
#include "kvcore/store/state/inode_stream.h"

#include <stdio.h>

/* The first piece is short, since the target may refuse the name. */
enum { FIRST_PIECE_BYTES = 64 << 10, PIECE_BYTES = 512 << 10 };

/* How a transfer has ended. */
struct verdict {
    uint64_t session, message;
    int error;
    char text[ERROR_TEXT_BYTES];
    struct kv_attr attr; /* of the file, for `link` */
};

/* --- the beginning --- */

static int refuse(struct exec *exec, const char *what)
{
    return kv_reply_fail(exec->reply, -EXDEV,
                         "%s: the two names lie on different shards, and %s; copy it, or give both names one {tag}",
                         kv_op_info(exec->request->op)->name, what);
}

static int check_file(struct exec *exec, const struct lookup_result *from)
{
    const struct kv_request *request = exec->request;
    const struct inode *inode = from->inode;
    bool links = request->op == KV_OP_LINK;
    if (!inode || (links && inode_nlink(inode) == 0 && !(inode->flags & INODE_TMPFILE)))
        return -ENOENT;
    if (!links && !from->dir)
        return inode->id == ROOT_ID ? -EBUSY : -EINVAL;
    if (request->target.kind == KV_REF_ID ||
        (request->options & KV_OPT_EXCHANGE && request->options & KV_OPT_NOREPLACE))
        return links ? -EEXIST : -EINVAL;
    if (inode_is_dir(inode))
        return links ? -EPERM : refuse(exec, "a directory cannot change its shard");
    if (request->options & KV_OPT_EXCHANGE)
        return refuse(exec, "they cannot change places");
    if (inode_nlink(inode) != (links ? 0 : 1))
        return refuse(exec, "all names of a file must be on one");
    if (companions_hindrance(exec->store, &(struct migrating_set){.id = inode->id}))
        return refuse(exec, "a client whose session does not last has a lock on the file");
    return request->target.kind == KV_REF_KEY ? key_check(request->target.name, NULL)
                                              : name_check(request->target.name, NULL);
}

static bool is_early(const struct store *store, const struct inode *inode)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    bool is_closing =
        store->runtime.is_freezing && ownership->migration &&
        store_is_migrating(store, &(struct migrating_set){.slots = &ownership->migration->slots}, inode->id);
    return is_closing || store->runtime.renames_paused || ownership->intent_count == TRANSFERS_MAX;
}

/* Both parts only rise. The map's lifts it above the numbers that this shard gave before it lost its disks, whose
 * receipts others still have. */
static uint64_t next_number(const struct store *store, uint64_t index)
{
    return (store->state.ownership.map->version << 36) + state_version(&store->state, index);
}

static uint64_t floor_of(const struct slot_ownership *ownership, const struct rename_intent *intent)
{
    uint64_t low_water = intent->number;
    for (uint32_t i = 0; i < ownership->intent_count; i++)
        if (ownership->intents[i].to == intent->to && ownership->intents[i].number < low_water)
            low_water = ownership->intents[i].number;
    return low_water;
}

int transfer_begin(struct exec *exec, uint32_t to)
{
    const struct kv_request *request = exec->request;
    struct store *store = exec->store;
    struct lookup_result from;
    struct buf note = {0};
    from.inode = NULL;
    int rc = store->runtime.is_parking_full ? KV_BUSY : store_admit(store, exec->session, request, exec->reply);
    exec_refresh(exec);
    if (rc == 0)
        rc = exec_lookup(exec, &request->node, false, &from);
    if (rc == 0)
        rc = check_file(exec, &from);
    if (rc < 0 || is_early(store, from.inode))
        return rc;
    struct rename_intent intent = {.number = next_number(store, exec->index),
                                   .id = from.inode->id,
                                   .to = to,
                                   .target = request->target,
                                   .is_link = request->op == KV_OP_LINK,
                                   .noreplace = request->op == KV_OP_LINK || request->options & KV_OPT_NOREPLACE,
                                   .wants_post_op_attrs = kv_tells_touched(request->op, request->options),
                                   .session = exec->session->resumable ? exec->session->id : 0,
                                   .message = exec->session->message};
    bool is_readable =
        inode_stored_bytes(from.inode) > FIRST_PIECE_BYTES && exec_expires_ns(exec, from.inode) == INT64_MAX;
    if (exec->user)
        strcpy(intent.user, exec->user->name);
    intent.low_water = floor_of(&store->state.ownership, &intent);
    rc = exec_note(exec, slot_ownership_put_intent(&note, &intent), &note);
    exec_end(exec);
    if (rc < 0)
        return rc;
    if (store->runtime.exporter)
        export_withdraw(store->runtime.exporter, intent.id);
    struct rename_intent *logged = &store->state.ownership.intents[store->state.ownership.intent_count - 1];
    logged->caller = exec->session->id;
    logged->readable_promotion = is_readable ? store->runtime.promotions + 1 : 0;
    return 0;
}

bool transfer_is_readable(const struct store *store, const struct rename_intent *intent)
{
    return !store->is_replica && intent->readable_promotion == store->runtime.promotions + 1;
}

void transfer_hide(struct store *store, uint64_t number)
{
    struct slot_ownership *ownership = &store->state.ownership;
    ownership->intents[slot_ownership_intent(ownership, number) - ownership->intents].readable_promotion = 0;
}

/* Writes the piece at a position. *ret_next: as carry.next. */
static int pack_piece(const struct inode *inode, uint64_t position, struct buf *bytes, uint64_t *ret_next)
{
    uint64_t at = position ? position - 1 : 0;
    int rc = position ? 1 : inode_stream_put_inode(bytes, inode, NULL);
    *ret_next = 0;
    if (rc <= 0)
        return rc;
    while ((rc = inode_stream_put_bytes(bytes, inode, &at, inode_size(inode))) == 0 &&
           bytes->len < (position ? PIECE_BYTES : FIRST_PIECE_BYTES))
        continue;
    *ret_next = rc == 0 && at < inode_size(inode) ? at + 1 : 0;
    return rc < 0 ? rc : 0;
}

int transfer_pack(const struct store *store, const struct rename_intent *intent, uint64_t position, struct buf *bytes,
                  struct carry *carry)
{
    const struct inode *inode = position == CARRIED_DECIDED ? NULL : tree_find(store->state.tree, intent->id);
    int rc = inode ? pack_piece(inode, position, bytes, &carry->next) : 0;
    size_t effects_len = bytes->len;
    if (rc == 0 && inode && !carry->next)
        rc = companions_encode(bytes, store, &(struct migrating_set){.id = intent->id});
    if (rc < 0)
        return rc;
    carry->kind = CARRY_FILE;
    carry->number = intent->number;
    carry->run = intent->low_water;
    carry->id = inode ? inode->id : 0;
    carry->position = position;
    carry->target = intent->target;
    carry->user = bytes_of(intent->user);
    carry->noreplace = intent->noreplace;
    carry->expires_ns = inode ? inode_expires_ns(inode) : INT64_MAX;
    carry->effects = bytes_make(bytes->data, effects_len);
    carry->companions = bytes->len ? bytes_make(bytes->data + effects_len, bytes->len - effects_len) : carry->effects;
    return 0;
}

/* --- the end --- */

/* Nothing is leased by it, and `touched` is nil: the client drops what it knows. */
static void fill_reply(const struct verdict *verdict, bool links, bool tells_touched, struct kv_reply *reply)
{
    reply->kind = links ? KV_REPLY_ATTR : KV_REPLY_UINT;
    if (links)
        reply->attr = verdict->attr;
    else
        reply->uint = 0;
    reply->tells_touched = tells_touched;
    reply->touched = NULL;
    reply->touched_count = 0;
}

/* Stores the answer for a session that lasts, as if its request had made this record. */
static void remember(struct exec *exec, const struct rename_intent *intent, const struct verdict *verdict)
{
    struct sessions *sessions = &exec->store->state.sessions;
    struct resumable_session *resumable = sessions_by_id(sessions, intent->session);
    struct kv_reply reply = {0};
    struct cached_reply *cached = session_reply_slot(resumable, intent->message);
    fill_reply(verdict, intent->is_link, intent->wants_post_op_attrs, &reply);
    if (encode_reply(&cached->encoded, (uint32_t)intent->message, &reply) < 0)
        return;
    cached->message = intent->message;
    cached->index = exec->index;
    cached->held = 0;
    cached->write_set = WRITE_SET_EMPTY;
    exec->store->session_entry.result = buf_bytes(&cached->encoded);
}

/* Makes room for the answer. False: it cannot be stored. */
static bool prepare_answer(struct store *store, const struct rename_intent *intent)
{
    struct sessions *sessions = &store->state.sessions;
    struct resumable_session *resumable = sessions_by_id(sessions, intent->session);
    if (!resumable || !intent->message)
        return false;
    if (session_has_later_reply(resumable, intent->message)) /* the client has given up, and gone on */
        return false;
    session_clear_reply(sessions, resumable, intent->message);
    return session_reserve_reply(sessions, resumable, intent->message) == 0;
}

static int remove_own(struct exec *exec, const struct rename_intent *intent, struct verdict *verdict)
{
    const struct inode *inode = tree_find(exec->tree, intent->id);
    if (!inode)
        return 0;
    exec_fill_attr(exec, inode, &verdict->attr);
    verdict->attr.nlink = 1;
    return exec_give_up(exec, intent->id, inode_first_dentry(inode), 0);
}

int transfer_end(struct store *store, uint64_t number, int error, struct bytes text)
{
    const struct rename_intent intent = *slot_ownership_intent(&store->state.ownership, number);
    struct verdict verdict = {
        .session = intent.session ? intent.session : intent.caller, .message = intent.message, .error = error};
    struct buf note = {0};
    int rc = store_has_log_space(store, RECORD_NAME_BYTES) ? slot_ownership_put_intent_end(&note, number) : -ENOSPC;
    if (rc == 0)
        rc = buf_reserve(&store->runtime.rename_results, sizeof verdict);
    bool remembers = rc == 0 && !error && prepare_answer(store, &intent);
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_set_time(&exec);
    if (remembers)
        store->session_entry = (struct session_entry){.session = intent.session, .message = intent.message};
    if (rc == 0 && !error)
        rc = remove_own(&exec, &intent, &verdict);
    rc = exec_note(&exec, rc, &note);
    if (rc == 0 && remembers)
        remember(&exec, &intent, &verdict);
    exec_end(&exec);
    if (rc < 0)
        return rc;
    if (error && store->runtime.exporter)
        export_restore(store->runtime.exporter, intent.id);
    snprintf(verdict.text, sizeof verdict.text, "%.*s", (int)text.len, text.len ? text.data : "");
    if (error != KV_MOVED && error != KV_BUSY && !remembers)
        (void)buf_append(&store->runtime.rename_results, &verdict, sizeof verdict);
    return 0;
}

static bool is_same_ref(const struct kv_ref *a, const struct kv_ref *b)
{
    return a->kind == b->kind && a->id == b->id && bytes_equal(a->name, b->name);
}

/* The old name may lead elsewhere by now, so the request is known by its number; a notification, which has none, by its
 * new name. */
bool transfer_is_open(const struct exec *exec)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct session *session = exec->session;
    for (uint32_t i = 0; i < ownership->intent_count; i++) {
        const struct rename_intent *intent = &ownership->intents[i];
        if ((intent->session ? intent->session : intent->caller) == session->id &&
            intent->message == session->message && is_same_ref(&intent->target, &exec->request->target))
            return true;
    }
    return false;
}

static struct verdict *find_verdict(const struct exec *exec)
{
    struct buf *all = &exec->store->runtime.rename_results;
    if (all->len == 0) /* its data may be NULL */
        return NULL;
    struct verdict *verdict = (struct verdict *)(void *)all->data, *end = verdict + all->len / sizeof *verdict;
    while (verdict < end && (verdict->session != exec->session->id || verdict->message != exec->session->message))
        verdict++;
    return verdict < end ? verdict : NULL;
}

bool transfer_has_verdict(const struct exec *exec) { return find_verdict(exec); }

int transfer_verdict(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct verdict *verdict = find_verdict(exec);
    if (!verdict)
        return TRANSFER_UNKNOWN;
    verdict->session = 0;
    if (!verdict->error) {
        if (exec->store->coherence) /* the removal was no part of a request */
            coherence_await_all(exec->store->coherence);
        fill_reply(verdict, request->op == KV_OP_LINK, kv_tells_touched(request->op, request->options), exec->reply);
        return TRANSFER_ANSWERED;
    }
    kv_reply_fail(exec->reply, verdict->error, "%s: %s", kv_op_info(request->op)->name,
                  verdict->text[0] ? verdict->text : error_text(verdict->error));
    exec->reply->stamp = verdict->error == -ESTALE ? gate_stale_stamp(exec->store) : 0;
    return verdict->error;
}

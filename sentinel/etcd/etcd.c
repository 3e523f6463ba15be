/* Each call is a sequence of etcd transactions. Every transaction also reads the registers' id and the sentinel list,
 * so every response refreshes both. etcd_layout.h describes the keys.
 *
 *   read --> decide --> callback
 *             ^  |
 *             |  v
 *            write, if the key has the mod_revision that was read, and the id is the call's; else read
 *
 * A call is bound to the id under which it started. If etcd has another id or none, the call fails without writing
 * anything under the new id.
 *
 * A refresh is an internal call that creates the id and the list if they are missing. It runs at startup, when the
 * watch reports a change to those keys or breaks, and periodically.
 *
 * A refresh ends with a probe: a write whose condition never holds. etcd checks its alarms, its quota and the user's
 * permissions as for any write, and commits the probe through its leader, but stores nothing. An etcd that serves reads
 * and rejects writes is thus reported before a failover needs it.
 */
#include "sentinel/etcd/etcd.h"

#include "kvcore/base/error.h"
#include "kvcore/os/random.h"
#include "sentinel/etcd/etcd_layout.h"
#include "sentinel/etcd/etcd_watch.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    CALLS_MAX = 256,
    CALL_MS = REGISTER_CALL_MS - 50, /* leaves time to deliver the failure */
    CHANGE_MS = 5000,                /* timeout for add and remove */
    RETRY_MS = 250,                  /* delay after a failed refresh */
    REFRESH_MS = 2000,               /* delay after a successful one */
    IMPOSSIBLE_REVISION = 1,         /* that of an empty etcd, so no key has it */
};

enum { READ_ID, READ_SENTINELS, READ_REGISTER }; /* indexes of a transaction's reads */

enum etcd_call_kind { GET, SWAP, ADD, REMOVE, REFRESH };

struct etcd_call {
    struct etcd *etcd;
    LIST_ENTRY(etcd_call) list;
    enum etcd_call_kind kind;
    uint64_t id, deadline_ms;
    struct etcd_request *request;
    uint64_t adoptions; /* etcd->adoptions when the request was sent */
    bool has_written;   /* a write has been attempted */
    bool is_probing;    /* a refresh has reached its last step */
    char key[ETCD_KEY_BYTES];
    uint64_t expected;
    struct buf value; /* encoded value of a swap */
    char address[MEMBER_ADDRESS_BYTES];
    registers_on_value *on_value;
    registers_on_done *on_done;
    void *user;
};

struct etcd_watcher {
    struct etcd_watcher *next;
    char name[REGISTER_NAME_BYTES];
    void (*on_change)(void *user);
    void *user;
};

struct etcd {
    struct registers registers; /* must be first: cast to struct etcd */
    struct etcd_layout layout;
    struct etcd_client client;
    struct etcd_watch *watch;
    LIST_HEAD(, etcd_call) calls;
    unsigned call_count;
    struct etcd_watcher *watchers;
    uint64_t revision, adoptions; /* revision of the last response that adopt() applied; number of responses applied */
    uv_timer_t timer;             /* starts the next refresh */
    bool refreshing, refresh_again;
    bool probe_has_failed; /* successful reads then do not clear the error */
    uint64_t notified_id;  /* the id that the watchers were last notified of */
    bool closing;
    void (*on_closed)(void *user);
    void *user;
};

static void on_result(void *user, int rc, const struct etcd_result *result, const char *reason);
static void refresh_in(struct etcd *etcd, uint64_t delay_ms);
static void end_refresh(struct etcd *etcd, int rc, const char *reason);

/* --- call lifecycle --- */

static void call_free(struct etcd_call *call)
{
    buf_close(&call->value);
    free(call);
}

static struct etcd_call *call_new(struct etcd *etcd, enum etcd_call_kind kind, void *user)
{
    struct etcd_call *call = malloc(sizeof *call);
    if (!call)
        return NULL;
    uv_update_time(etcd->client.loop);
    *call = (struct etcd_call){.etcd = etcd, .kind = kind, .id = etcd->registers.id, .user = user};
    call->deadline_ms = uv_now(etcd->client.loop) + (kind == ADD || kind == REMOVE ? CHANGE_MS : CALL_MS);
    return call;
}

/* Adds the reads to `txn` and sends it. */
static int submit(struct etcd_call *call, struct etcd_txn txn)
{
    struct etcd *etcd = call->etcd;
    txn.reads[READ_ID] = etcd->layout.id_key;
    txn.reads[READ_SENTINELS] = etcd->layout.sentinels_key;
    txn.reads[READ_REGISTER] = call->key[0] ? call->key : NULL;
    call->adoptions = etcd->adoptions;
    return etcd_client_submit(&etcd->client, &txn, call->deadline_ms, &call->request, on_result, call);
}

/* Takes ownership of the call, also on failure. */
static int begin(struct etcd_call *call)
{
    struct etcd *etcd = call->etcd;
    int rc = etcd->closing || etcd->call_count == CALLS_MAX ? KV_BUSY : submit(call, (struct etcd_txn){0});
    if (rc < 0) {
        call_free(call);
        return rc;
    }
    LIST_INSERT_HEAD(&etcd->calls, call, list);
    etcd->call_count++;
    return 0;
}

static void finish(struct etcd_call *call, int rc, const struct register_value *value, const char *text)
{
    LIST_REMOVE(call, list);
    call->etcd->call_count--;
    if (call->kind == REFRESH)
        end_refresh(call->etcd, rc, text);
    else if (call->on_value)
        call->on_value(call->user, rc, value ? value : &(struct register_value){0}, text);
    else
        call->on_done(call->user, rc, text);
    call_free(call);
}

__attribute__((format(printf, 3, 4))) static void finish_with_message(struct etcd_call *call, int rc,
                                                                      const char *format, ...)
{
    char text[ERROR_TEXT_BYTES];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    finish(call, rc, NULL, text);
}

static void finish_out_of_memory(struct etcd_call *call)
{
    finish(call, -ENOMEM, NULL, "the sentinel is out of memory; try again");
}

static void finish_with_foreign_key(struct etcd_call *call, const char *key)
{
    finish_with_message(
        call, -EPROTO,
        "the etcd key %s was not written by a sentinel; delete it, or give the sentinels another etcd-prefix", key);
}

/* Writes the key if it has not changed since `entry` was read. Every key except the id key also requires that the id is
 * unchanged. */
static void write_key(struct etcd_call *call, const char *key, const struct etcd_entry *entry, struct bytes value)
{
    const char *id_key = call->etcd->layout.id_key;
    char id[ETCD_ID_BYTES];
    etcd_layout_encode_id(call->id, id);
    struct etcd_txn txn = {.write = key,
                           .value = value,
                           .mod_revision = entry->mod_revision,
                           .guard_key = key == id_key ? NULL : id_key,
                           .guard_value = id};
    call->has_written = true;
    if (submit(call, txn) < 0)
        finish_out_of_memory(call);
}

static void write_sentinels(struct etcd_call *call, const struct etcd_entry *entry, const struct sentinel_list *list)
{
    struct buf text = {0};
    if (etcd_layout_encode_sentinels(&text, list) < 0)
        finish_out_of_memory(call);
    else
        write_key(call, call->etcd->layout.sentinels_key, entry, buf_bytes(&text));
    buf_close(&text);
}

static void probe(struct etcd_call *call)
{
    etcd_layout_register_key(&call->etcd->layout, call->id, "-probe", call->key);
    call->is_probing = true;
    call->deadline_ms = uv_now(call->etcd->client.loop) + CALL_MS;
    write_key(call, call->key, &(struct etcd_entry){.mod_revision = IMPOSSIBLE_REVISION}, bytes_of("probe"));
}

/* --- handling a response, by kind of call --- */

static void advance_register(struct etcd_call *call, const struct etcd_result *result)
{
    const struct etcd_entry *entry = &result->entries[READ_REGISTER];
    struct register_value value = {0};
    if ((result->written || entry->mod_revision) &&
        register_value_decode(buf_bytes(result->written ? &call->value : &entry->value), &value) < 0)
        finish_with_foreign_key(call, call->key);
    else if (call->kind == SWAP && !result->written && value.version == call->expected)
        write_key(call, call->key, entry, buf_bytes(&call->value));
    else
        finish(call, 0, &value, "");
}

/* Adds or removes call->address. Runs again with the list that is read after each write, until that list is as
 * requested. */
static void advance_change(struct etcd_call *call, const struct etcd_entry *entry, struct sentinel_list *list)
{
    const char *address = call->address;
    uint32_t at = 0;
    while (at < list->count && strcmp(list->addresses[at], address) != 0)
        at++;
    bool listed = at < list->count;

    /* A duplicate of our write may have been applied although the response says otherwise (etcd_client.h). The list
     * therefore decides the result, and has_written only tells a change from a list that needed none. */
    if (call->kind == ADD && listed) {
        finish_with_message(call, 0, call->has_written ? "%s is now a sentinel" : "%s is already a sentinel", address);
    } else if (call->kind == ADD && !etcd_layout_is_address(bytes_of(address))) {
        finish_with_message(call, -EINVAL, "invalid sentinel address; use HOST:PORT");
    } else if (call->kind == ADD && list->count == SENTINELS_MAX) {
        finish_with_message(call, -ENOSPC, "there are %d sentinels, which is the limit; remove one first",
                            SENTINELS_MAX);
    } else if (call->kind == ADD) {
        strcpy(list->addresses[list->count++], address);
        write_sentinels(call, entry, list);
    } else if (!listed && call->has_written) {
        finish_with_message(call, 0, "%s is no longer a sentinel", address);
    } else if (!listed) {
        finish_with_message(call, -ENOENT, "%s is not one of the sentinels; `kv sentinel` lists them", address);
    } else if (list->count == 1) {
        finish_with_message(call, -EINVAL, "%s is the last sentinel; add another one first", address);
    } else {
        memmove(list->addresses + at, list->addresses + at + 1, (--list->count - at) * sizeof list->addresses[0]);
        write_sentinels(call, entry, list);
    }
}

static void create_id(struct etcd_call *call, const struct etcd_entry *entry)
{
    char text[ETCD_ID_BYTES];
    etcd_layout_encode_id(random_nonzero(), text);
    write_key(call, call->etcd->layout.id_key, entry, bytes_of(text));
}

/* Applies the id and the list from a response, unless a newer response has overtaken it. Revisions restart when etcd is
 * rebuilt, so a response with a lower revision is applied if its request was sent after the last applied response. */
static void adopt(const struct etcd_call *call, uint64_t revision, uint64_t id, const struct sentinel_list *list)
{
    struct etcd *etcd = call->etcd;
    if (revision < etcd->revision && call->adoptions != etcd->adoptions)
        return;
    etcd->revision = revision;
    etcd->adoptions++;

    /* A get or swap repairs nothing, and only a refresh creates a missing id or notifies the watchers of a new one. */
    if (call->kind != REFRESH && (id != etcd->registers.id || !list->count))
        refresh_in(etcd, 0);

    /* If etcd has lost the list, the last known one is kept, and advance_list writes it back. */
    etcd->registers.id = id;
    if (list->count)
        etcd->registers.sentinels = *list;

    /* A successful read does not show that etcd accepts writes, so it does not clear the error of a failed probe. */
    if (id && list->count && !etcd->probe_has_failed)
        etcd->registers.last_error[0] = '\0';
    else if (!id && !etcd->registers.last_error[0])
        strcpy(etcd->registers.last_error, "etcd has lost the registers; wait a moment while new ones are created");
}

/* Continues a call whose id etcd still has, and that reads or changes the sentinel list. `list` is NULL if the stored
 * list is invalid. */
static void advance_list(struct etcd_call *call, const struct etcd_entry *entry, struct sentinel_list *list)
{
    if (!entry->mod_revision)
        write_sentinels(call, entry, &call->etcd->registers.sentinels);
    else if (!list)
        finish_with_foreign_key(call, call->etcd->layout.sentinels_key);
    else if (call->kind != REFRESH)
        advance_change(call, entry, list);
    else if (!call->is_probing)
        probe(call);
    else
        finish(call, 0, NULL, "");
}

/* Handles a response: either finishes the call, or sends its next transaction. */
static void advance(struct etcd_call *call, const struct etcd_result *result)
{
    struct etcd *etcd = call->etcd;
    const struct etcd_entry *id_entry = &result->entries[READ_ID], *list_entry = &result->entries[READ_SENTINELS];
    uint64_t id = etcd_layout_decode_id(buf_bytes(&id_entry->value));
    struct sentinel_list list = {0};
    bool list_is_valid = etcd_layout_decode_sentinels(buf_bytes(&list_entry->value), &list) == 0;
    adopt(call, result->revision, id, &list);

    /* Only a refresh follows a change of the id. Any other call stays bound to the id under which it started, because
     * its expected version means nothing in other registers. */
    if (call->kind == REFRESH)
        call->id = id;

    if (id_entry->mod_revision && !id)
        finish_with_foreign_key(call, etcd->layout.id_key);
    else if (call->kind == REFRESH && !id)
        create_id(call, id_entry);
    else if (!call->id)
        finish_with_message(call, -EAGAIN, "this sentinel had not reached the registers in etcd yet; try again");
    else if (id != call->id)
        finish_with_message(call, -ESTALE,
                            "the registers in etcd were lost or replaced: %s has changed; restore etcd's data, or "
                            "continue with the new registers",
                            etcd->layout.id_key);
    else if (call->kind == GET || call->kind == SWAP)
        advance_register(call, result);
    else
        advance_list(call, list_entry, list_is_valid ? &list : NULL);
}

static void on_result(void *user, int rc, const struct etcd_result *result, const char *reason)
{
    struct etcd_call *call = user;
    struct etcd *etcd = call->etcd;
    call->request = NULL;
    if (call->is_probing)
        etcd->probe_has_failed = rc < 0;
    if (rc < 0) {
        snprintf(etcd->registers.last_error, sizeof etcd->registers.last_error, "%s", reason);
        refresh_in(etcd, RETRY_MS);
        finish(call, rc, NULL, reason);
        return;
    }
    etcd_watch_check_endpoint(etcd->watch);
    if (!result->written || call->kind == SWAP)
        advance(call, result);
    else if (submit(call, (struct etcd_txn){0}) < 0) /* the id or the list was written and must be read back */
        finish_out_of_memory(call);
}

/* --- refreshes and notifications --- */

/* Notifies the watchers of the register with this key, or all watchers if `key` is NULL. */
static void notify_watchers(struct etcd *etcd, const char *key)
{
    char entry_key[ETCD_KEY_BYTES];
    for (const struct etcd_watcher *watcher = etcd->watchers; watcher && !etcd->closing; watcher = watcher->next) {
        etcd_layout_register_key(&etcd->layout, etcd->registers.id, watcher->name, entry_key);
        if (!key || strcmp(key, entry_key) == 0)
            watcher->on_change(watcher->user);
    }
}

static void on_refresh_due(uv_timer_t *timer)
{
    struct etcd *etcd = timer->data;
    struct etcd_call *call = call_new(etcd, REFRESH, NULL);
    etcd->refreshing = call && begin(call) == 0;
    etcd->refresh_again = false;
    if (!etcd->refreshing)
        refresh_in(etcd, RETRY_MS);
}

static void refresh_in(struct etcd *etcd, uint64_t delay_ms)
{
    if (etcd->refreshing)
        etcd->refresh_again = true;
    else if (!uv_is_active((uv_handle_t *)&etcd->timer) || delay_ms < uv_timer_get_due_in(&etcd->timer))
        uv_timer_start(&etcd->timer, on_refresh_due, delay_ms, 0);
}

static void end_refresh(struct etcd *etcd, int rc, const char *reason)
{
    etcd->refreshing = false;
    if (etcd->closing)
        return;
    if (rc < 0)
        snprintf(etcd->registers.last_error, sizeof etcd->registers.last_error, "%s", reason);
    refresh_in(etcd, rc < 0 ? RETRY_MS : etcd->refresh_again ? 0 : REFRESH_MS);
    if (etcd->registers.id && etcd->registers.id != etcd->notified_id) {
        etcd->notified_id = etcd->registers.id;
        notify_watchers(etcd, NULL);
    }
}

static void on_key_changed(void *user, const char *key)
{
    struct etcd *etcd = user;
    if (!key || strcmp(key, etcd->layout.id_key) == 0 || strcmp(key, etcd->layout.sentinels_key) == 0)
        refresh_in(etcd, 0);
    if (etcd->registers.id)
        notify_watchers(etcd, key);
}

static void on_watch_broken(void *user) { refresh_in(user, RETRY_MS); }

/* --- registers_ops --- */

/* Performs a get if `value` is NULL. */
static int etcd_swap(struct registers *registers, const char *name, uint64_t expected,
                     const struct register_value *value, registers_on_value *on_value, void *user)
{
    struct etcd *etcd = (struct etcd *)registers;
    struct etcd_call *call = call_new(etcd, value ? SWAP : GET, user);
    if (!call)
        return -ENOMEM;
    etcd_layout_register_key(&etcd->layout, call->id, name, call->key);
    call->expected = expected;
    call->on_value = on_value;
    if (value && register_value_encode(&call->value, value) < 0) {
        call_free(call);
        return -ENOMEM;
    }
    return begin(call);
}

static int etcd_get(struct registers *registers, const char *name, registers_on_value *on_value, void *user)
{
    return etcd_swap(registers, name, 0, NULL, on_value, user);
}

static int etcd_watch(struct registers *registers, const char *name, void (*on_change)(void *user), void *user)
{
    struct etcd *etcd = (struct etcd *)registers;
    struct etcd_watcher *watcher = malloc(sizeof *watcher);
    if (!watcher)
        return -ENOMEM;
    *watcher = (struct etcd_watcher){.next = etcd->watchers, .on_change = on_change, .user = user};
    snprintf(watcher->name, sizeof watcher->name, "%s", name);
    etcd->watchers = watcher;
    return 0;
}

static int change(struct registers *registers, enum etcd_call_kind kind, const char *address,
                  registers_on_done *on_done, void *user)
{
    struct etcd_call *call = call_new((struct etcd *)registers, kind, user);
    if (!call)
        return -ENOMEM;
    if (strlen(address) < sizeof call->address)
        strcpy(call->address, address);
    call->on_done = on_done;
    return begin(call);
}

static int etcd_add(struct registers *registers, const char *address, registers_on_done *on_done, void *user)
{
    return change(registers, ADD, address, on_done, user);
}

static int etcd_remove(struct registers *registers, const char *address, registers_on_done *on_done, void *user)
{
    return change(registers, REMOVE, address, on_done, user);
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct etcd *etcd = handle->data;
    while (etcd->watchers) {
        struct etcd_watcher *watcher = etcd->watchers;
        etcd->watchers = watcher->next;
        free(watcher);
    }
    if (etcd->on_closed)
        etcd->on_closed(etcd->user);
    free(etcd);
}

static void etcd_free(struct registers *registers, void (*on_closed)(void *user), void *user)
{
    struct etcd *etcd = (struct etcd *)registers;
    etcd->closing = true;
    etcd->on_closed = on_closed;
    etcd->user = user;
    /* libuv runs close callbacks in reverse order, so this callback runs last. */
    uv_close((uv_handle_t *)&etcd->timer, on_timer_closed);
    while (!LIST_EMPTY(&etcd->calls)) {
        etcd_client_cancel(LIST_FIRST(&etcd->calls)->request);
        finish(LIST_FIRST(&etcd->calls), -ECANCELED, NULL, "this sentinel is shutting down; try another one");
    }
    etcd_watch_free(etcd->watch);
    etcd_client_close(&etcd->client);
}

static const struct registers_ops etcd_ops = {
    .get = etcd_get, .swap = etcd_swap, .watch = etcd_watch, .add = etcd_add, .remove = etcd_remove, .free = etcd_free};

int etcd_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                       struct errmsg *errmsg)
{
    struct etcd *etcd = calloc(1, sizeof *etcd);
    if (!etcd || etcd_client_init(&etcd->client, loop, settings) < 0)
        goto err_etcd;
    etcd_layout_init(&etcd->layout, settings->etcd_prefix);
    if (etcd_watch_new(&etcd->client, etcd->layout.prefix, &etcd->watch, on_key_changed, on_watch_broken, etcd) < 0)
        goto err_client;
    etcd->registers.ops = &etcd_ops;
    etcd->registers.sentinels = settings->sentinels;
    strcpy(etcd->registers.last_error, "etcd has not replied yet; wait a moment");
    uv_timer_init(loop, &etcd->timer);
    etcd->timer.data = etcd;
    refresh_in(etcd, 0);
    *ret_registers = &etcd->registers;
    return 0;

err_client:
    etcd_client_close(&etcd->client);
err_etcd:
    free(etcd);
    return errmsg_set(errmsg, -ENOMEM, "cannot set up the etcd client: out of memory");
}

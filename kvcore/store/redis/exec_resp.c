/* Executes the operations `resp` and `resp_read` (request.h).
 *
 *   check each command ──> check the watched keys ──> admit the record and the memory ──> run each command
 *
 * Nothing changes before the last step, so a request that fails earlier, or that must wait for an eviction, has done
 * nothing. Once a command of a transaction has run, any error is that command's reply, and the other commands still
 * run, as in Redis.
 *
 * Handlers use the paths in the request and never map keys again, so they reach only what the authorization and the
 * slot check have seen, even if the sender has mapped the keys wrongly. A script's undeclared keys (eval.c) are
 * checked when the script uses them.
 */
#include "kvcore/base/zero.h"
#include "kvcore/resp/reply_limit.h"
#include "kvcore/store/exec/busy_file.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/ops/authz.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/redis/cold_keys.h"
#include "kvcore/store/redis/eval.h"
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/plan.h"
#include "kvcore/store/redis/rename.h"
#include "kvcore/store/redis/watch.h"

#include <sys/param.h>

enum {
    SHORT_REPLY_BYTES = ERROR_TEXT_BYTES + 16, /* fits any error, status or integer */
    COMMANDS_MAX = REFS_MAX,
    /* what a message can hold besides a short reply to each command and a header for each value */
    TRANSACTION_BYTES_MAX = READ_BYTES_MAX - (COMMANDS_MAX + REFS_MAX / 8) * SHORT_REPLY_BYTES,
    VALUE_HEADER_BYTES = 16,
    SCRIPT_WRITE_BYTES_MAX = 64 << 20,
    SCRIPT_REMOVAL_BYTES_MAX = 128 << 20, /* about a million keys */
    SCRIPT_SPARE_BYTES_MAX = 4 << 20,     /* log space that is admitted for later commands */
    UNDECLARED_RECORD_FACTOR = 32,        /* for a path's parents, as in exec_admit_record */
    SCRIPT_EXCESS_BYTES = 1 << 20,        /* beyond maxmemory and the size of the request */
};

static redis_handler *const handlers[RESP_CMD_COUNT] = {
#define X(command, handler) [RESP_CMD_##command] = redis_##handler,
    REDIS_HANDLER_LIST(X)
#undef X
};

/* The operation as which `info` and `kv top` count a command. The other commands count as `resp` or `resp_read`. */
static const uint8_t counted_as[RESP_CMD_COUNT] = {
    [RESP_CMD_GET] = KV_OP_GET,           [RESP_CMD_MGET] = KV_OP_MGET,         [RESP_CMD_SET] = KV_OP_SET,
    [RESP_CMD_SETNX] = KV_OP_SET,         [RESP_CMD_SETEX] = KV_OP_SET,         [RESP_CMD_PSETEX] = KV_OP_SET,
    [RESP_CMD_GETSET] = KV_OP_SET,        [RESP_CMD_MSET] = KV_OP_MSET,         [RESP_CMD_MSETNX] = KV_OP_MSET,
    [RESP_CMD_APPEND] = KV_OP_APPEND,     [RESP_CMD_GETRANGE] = KV_OP_GETRANGE, [RESP_CMD_SUBSTR] = KV_OP_GETRANGE,
    [RESP_CMD_SETRANGE] = KV_OP_SETRANGE, [RESP_CMD_INCR] = KV_OP_INCR,         [RESP_CMD_DECR] = KV_OP_INCR,
    [RESP_CMD_INCRBY] = KV_OP_INCR,       [RESP_CMD_DECRBY] = KV_OP_INCR,       [RESP_CMD_INCRBYFLOAT] = KV_OP_INCR,
    [RESP_CMD_DEL] = KV_OP_DEL,           [RESP_CMD_UNLINK] = KV_OP_DEL,        [RESP_CMD_GETDEL] = KV_OP_DEL,
    [RESP_CMD_DELIFEQ] = KV_OP_DEL,       [RESP_CMD_EXISTS] = KV_OP_EXISTS,     [RESP_CMD_TOUCH] = KV_OP_EXISTS,
    [RESP_CMD_EXPIRE] = KV_OP_EXPIRE,     [RESP_CMD_PEXPIRE] = KV_OP_EXPIRE,    [RESP_CMD_EXPIREAT] = KV_OP_EXPIRE,
    [RESP_CMD_PEXPIREAT] = KV_OP_EXPIRE,  [RESP_CMD_PERSIST] = KV_OP_PERSIST,   [RESP_CMD_TTL] = KV_OP_TTL,
    [RESP_CMD_PTTL] = KV_OP_TTL,          [RESP_CMD_RENAME] = KV_OP_RENAME,     [RESP_CMD_RENAMENX] = KV_OP_RENAME,
};

/* The commands that describe a key without using it. As in Redis, they do not protect the key from eviction. */
static const bool only_inspects[RESP_CMD_COUNT] = {
    [RESP_CMD_TYPE] = true,
    [RESP_CMD_EXISTS] = true,
    [RESP_CMD_TTL] = true,
    [RESP_CMD_PTTL] = true,
    [RESP_CMD_EXPIRETIME] = true,
    [RESP_CMD_PEXPIRETIME] = true,
    [RESP_CMD_OBJECT_ENCODING] = true,
    [RESP_CMD_OBJECT_REFCOUNT] = true,
    [RESP_CMD_MEMORY_USAGE] = true,
    [RESP_CMD_WATCH] = true,
};

/* Moves the request's count to the command's operation. May be repeated when the request runs again. */
static inline void label_request(struct exec *exec, const struct resp_spec *spec)
{
    struct store *store = exec->store;
    struct request_label *label = &store->activity.redis_label;
    label->command = spec->name;
    if (!counted_as[spec->id])
        return;
    store->stats.op_counts[label->op]--;
    label->op = counted_as[spec->id];
    store->stats.op_counts[label->op]++;
}

/* --- reading the commands --- */

/* A position in a request's commands and in their paths. */
struct command_reader {
    struct bytes input;
    size_t next_path;
    bool is_open; /* `command` must be closed */
    struct resp_command command;
};

static void reader_init(struct command_reader *reader, const struct kv_request *request)
{
    reader->input = request->value;
    reader->next_path = request->name.len / KV_WATCH_TOKEN_BYTES;
    reader->is_open = false;
}

static void reader_close(struct command_reader *reader)
{
    if (reader->is_open)
        resp_command_close(&reader->command);
    reader->is_open = false;
}

__attribute__((cold)) static int reject(struct exec *exec, const char *reason)
{
    return kv_reply_fail(exec->reply, -EINVAL, "%s: %s", kv_op_info(exec->request->op)->name, reason);
}

/* Makes `command` the call's command, with the paths from *next_path on. */
static inline int select_command(struct redis_call *call, const struct kv_command *command, size_t *next_path)
{
    const struct kv_request *request = call->exec->request;
    if (!command->info || !handlers[command->info->id])
        return reject(call->exec, "the store has no such command, or its number of arguments is wrong");
    if (command->info->flags & RESP_WRITE && request->op != KV_OP_RESP)
        return reject(call->exec, "a command that writes needs the operation resp");
    call->spec = command->info;
    call->exec->only_inspects = only_inspects[call->spec->id];
    call->argv = command->argv;
    call->argc = command->argc;
    call->path_count = resp_spec_key_count(call->spec, call->argv, call->argc);
    if (call->path_count > request->inode_count - *next_path)
        return reject(call->exec, "there must be one path for each key");
    call->paths = call->path_count ? request->inodes + *next_path : NULL;
    *next_path += call->path_count;
    return 0;
}

/* Makes the next command the call's command. Its arguments are valid until the reader is used again. */
static int reader_next(struct command_reader *reader, struct redis_call *call)
{
    struct resp_decoder decoder = {0};
    struct resp_command *decoded = &reader->command;
    reader_close(reader);
    ssize_t len = resp_decode(&decoder, reader->input, MESSAGE_BYTES_MAX, decoded);
    reader->is_open = len > 0;
    if (len <= 0 || decoded->count == 0 || reader->input.data[0] != '*')
        return len == -ENOMEM ? -ENOMEM : reject(call->exec, "a command must be a RESP array of bulk strings");
    reader->input = bytes_make(reader->input.data + len, reader->input.len - (size_t)len);
    const struct resp_spec *spec = resp_spec_resolve(decoded->args, decoded->count, false, NULL);
    return select_command(call, &(struct kv_command){spec, decoded->args, decoded->count}, &reader->next_path);
}

/* Checks the arguments around the commands of a request from another process. Returns 0, or -EINVAL with a message. */
static int check_envelope(struct exec *exec)
{
    const struct kv_request *request = exec->request;

    /* Only a read may limit its reply, because the sender repeats a request that exceeds the limit. */
    uint64_t flags = KV_RESP_3 | KV_RESP_EXEC | (request->op == KV_OP_RESP_READ ? REPLY_LIMIT_MASK : 0);
    if (request->resp_flags & ~flags || request->database >= RESP_DATABASES)
        return reject(exec, "unknown flags or database");

    /* `name` has the tokens of WATCH, which belong to the first paths. */
    size_t watched_max = request->resp_flags & KV_RESP_EXEC ? request->inode_count : 0;
    if (request->name.len % KV_WATCH_TOKEN_BYTES || request->name.len / KV_WATCH_TOKEN_BYTES > watched_max)
        return reject(exec, "watch tokens need a transaction, and one path for each");
    if (request->resp_flags & KV_RESP_EXEC && request->options & KV_OPT_CURSOR)
        return reject(exec, "a transaction takes no cursor");

    for (size_t i = 0; i < request->inode_count; i++)
        if (request->inodes[i].kind != KV_REF_KEY || request->inodes[i].name.len == 0)
            return reject(exec, "a path must be a str or bin, and not empty");
    return 0;
}

/* --- running the commands --- */

/* authz_check has verified that the user may read the request's keys, which suffices until the tree changes. */
static int authorize(struct redis_call *call)
{
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < call->path_count; i++) {
        bool writes = call->spec->flags & RESP_WRITE && !(call->spec->id == RESP_CMD_COPY && i == 0);
        if (writes || call->exec->changed || call->undeclared_bytes)
            rc = authz_check_redis_key(call->exec, &call->paths[i], writes ? PERM_WRITE : PERM_READ);
    }
    return rc;
}

/* Unlike in Redis, a rename may need space, for the target's directories. */
static bool may_grow(const struct resp_spec *spec) { return spec->flags & RESP_GROWS || redis_is_rename(spec); }

/* `grows` is false if the commands only remove keys or change their expiry, which a nearly full disk still allows. */
static int admit_record(struct redis_call *call, bool grows, uint64_t copied_bytes)
{
    struct exec *exec = call->exec;
    uint64_t reply_bytes = exec_can_replay(exec->session) ? CACHED_REPLY_BYTES_MAX : 0;
    return exec_admit_record(exec, (struct storage_need){reply_bytes, copied_bytes, .shrinks = !grows});
}

/* Replaces what a failed command has appended after `start` by its error. */
static void reply_error(struct redis_call *call, size_t start, int error)
{
    struct kv_reply *reply = call->exec->reply;
    const char *text = reply->error ? reply->text : error_text(error);
    const char *prefix = error == REDIS_ERROR ? "" : error == -EACCES ? "NOPERM " : error == -ENOMEM ? "OOM " : "ERR ";
    size_t op_len = strlen(kv_op_info(call->exec->request->op)->name);
    if (strncmp(text, kv_op_info(call->exec->request->op)->name, op_len) == 0 && text[op_len] == ':')
        text += op_len + 2;
    call->out.out->len = start;
    call->out.failed = false;
    resp_write_error(&call->out, "%s%s", prefix, text);
    if (!call->script &&
        (call->in_transaction || call->spec->flags & RESP_SCRIPT)) /* eval.c counts a script's commands */
        redis_call_count_refusal(call, start, refusal_classify);
    reply->error = 0;
    reply->text[0] = '\0';
}

/* Returns whether an error is the client's to handle, by retrying elsewhere or later, or the store's, by evicting. */
static bool fails_request(int error)
{
    return error == -ENOSPC || error == -EDQUOT || error == -EIO || error == -EINPROGRESS || error == -EACCES ||
           error == KV_MOVED || error == KV_CROSSSLOT || error == KV_BUSY || error == KV_READONLY;
}

/* Resolves the keys of a command such as MSET together, so that their cache misses overlap. */
__attribute__((noinline)) static int run_with_batch(struct redis_call *call)
{
    struct bytes keys[WALK_BATCH_MAX];
    for (size_t i = 0; i < call->path_count; i++)
        keys[i] = call->paths[i].name;
    walk_batch_run(call->exec->tree, keys, call->path_count);
    int rc = handlers[call->spec->id](call);
    walk_batch_clear(&call->exec->tree->batch); /* it borrows the paths */
    return rc;
}

/* Reserves the space for a short reply first, so that a write is not left without one. */
static inline int run_command(struct redis_call *call)
{
    struct buf *out = call->out.out;
    int rc = out->capacity - out->len < SHORT_REPLY_BYTES ? buf_reserve(out, SHORT_REPLY_BYTES) : 0;
    if (rc == 0)
        rc = call->path_count > 2 && call->path_count <= WALK_BATCH_MAX ? run_with_batch(call)
                                                                        : handlers[call->spec->id](call);
    if (call->exec->tree->cold.read_error)
        return redis_fail_cold_read(call);
    return rc == 0 && call->out.failed ? -ENOMEM : rc;
}

/* Runs the request's only command. Returns 0 if there is a Redis reply, which may be an error. A negative result
 * fails the request, which has then changed nothing. */
static int run_single(struct redis_call *call, struct command_reader *reader)
{
    struct exec *exec = call->exec;
    const struct kv_request *request = exec->request;

    int rc = request->command ? select_command(call, request->command, &reader->next_path) : reader_next(reader, call);
    if (rc == 0 && ((!request->command && reader->input.len) || reader->next_path != request->inode_count))
        rc = reject(exec, "there must be one command, and one path for each key");
    if (rc < 0)
        return rc;
    label_request(exec, call->spec);

    if (exec->user)
        rc = authorize(call);
    if (rc == 0 && call->spec->flags & RESP_WRITE && exec->store->storage)
        rc = admit_record(call, may_grow(call->spec), 0);

    /* A script cannot wait for the bucket after its first write, so its keys are fetched now. */
    if (rc == 0 && call->spec->flags & RESP_SCRIPT && call->spec->flags & RESP_WRITE)
        rc = redis_fetch_cold_keys(call);
    if (rc < 0)
        return rc;

    call->value_bytes_left = READ_BYTES_MAX - (call->path_count > 1 ? call->path_count * VALUE_HEADER_BYTES : 0);
    rc = run_command(call);

    /* A failed request may be sent again, so after the first effect every error must be the command's reply. */
    if (rc == 0 || (!exec->changed && fails_request(rc)))
        return rc;

    /* The request itself succeeds, so its error must be counted here. */
    exec->store->activity.ops.errors[exec->store->activity.redis_label.op]++;
    call->tail.file = NULL;
    reply_error(call, 0, rc);
    return 0;
}

/* What a transaction needs as a whole. */
struct transaction {
    size_t commands;
    bool writes, grows;
    struct redis_plan plan;
};

/* Decodes and authorizes every command without running any, and adds up their needs in `transaction`. A negative result
 * fails the whole request. A key that must first be fetched from the bucket is reported in tree->cold.read_error
 * instead. */
static int check_transaction(struct redis_call *call, struct command_reader *reader, struct transaction *transaction)
{
    struct exec *exec = call->exec;
    while (reader->input.len) {
        if (++transaction->commands > COMMANDS_MAX)
            return kv_reply_fail(exec->reply, -E2BIG, "resp: a transaction has at most %d commands", COMMANDS_MAX);
        int rc = reader_next(reader, call);
        if (rc == 0 && exec->user)
            rc = authorize(call);
        if (rc == 0)
            rc = redis_plan_command(&transaction->plan);
        if (rc < 0)
            return rc;

        /* Up to its first write, a transaction can wait when it reads. A script may itself make that write. */
        bool is_writing_script = call->spec->flags & RESP_SCRIPT && call->spec->flags & RESP_WRITE;
        if (transaction->writes || is_writing_script)
            (void)redis_fetch_cold_keys(call); /* the result stays set, so that all keys are fetched together */
        transaction->writes |= call->spec->flags & RESP_WRITE;
        transaction->grows |= may_grow(call->spec);
    }
    return reader->next_path == exec->request->inode_count ? 0 : reject(exec, "there must be one path for each key");
}

/* Runs one command of an admitted transaction. An error becomes that command's reply. */
static void run_in_transaction(struct redis_call *call)
{
    struct exec *exec = call->exec;
    struct buf *out = call->out.out;
    size_t start = out->len;
    uint64_t left = call->value_bytes_left;

    /* check_transaction has authorized the command, but an earlier write may have changed where its keys lead. */
    int rc = exec->user && exec->changed ? authorize(call) : 0;
    if (rc == 0)
        rc = run_command(call);

    /* redis_reply_range deducts values from the budget. Any other long reply, such as a list of keys, is deducted
     * here. */
    size_t appended = out->len - start;
    if (rc == 0 && left == call->value_bytes_left && appended > SHORT_REPLY_BYTES) {
        if (appended > left)
            rc = redis_fail(call, "ERR the replies of the transaction are too long; send fewer commands at a time");
        call->value_bytes_left -= appended < left ? appended : left;
    }

    if (rc < 0)
        reply_error(call, start, rc);
    if (call->spec->flags & RESP_WRITE) /* the command may have removed a directory that lookups remember */
        exec_forget_lookups(exec);
}

/* Runs the commands of EXEC, and appends the array of their replies. If a watched key may have changed, it runs none
 * and appends a null array. Returns 0 in both cases, even if commands have failed. A negative result fails the whole
 * request. Kept out of exec_RESP, whose common path then needs fewer registers. */
__attribute__((noinline)) static int run_transaction(struct redis_call *call, struct command_reader *reader)
{
    const struct kv_request *request = call->exec->request;
    struct transaction transaction = {.plan = redis_plan_begin(call)};
    label_request(call->exec, &resp_specs[RESP_CMD_EXEC]);
    call->in_transaction = true;
    call->value_bytes_left = TRANSACTION_BYTES_MAX;

    int rc = check_transaction(call, reader, &transaction);
    if (rc < 0 || (rc = call->exec->tree->cold.read_error) < 0)
        return rc;

    exec_record_read_all(call->exec);

    /* `name` has the tokens of WATCH. */
    if (request->name.len && !redis_watch_holds(call, request->name, request->inodes)) {
        resp_write_null_array(&call->out);
        return 0;
    }

    /* The request cannot evict or wait after its first write, so all commands are admitted together. */
    if (transaction.writes && ((rc = admit_record(call, transaction.grows, transaction.plan.copied_bytes)) < 0 ||
                               (rc = redis_plan_admit(&transaction.plan)) < 0))
        return rc;

    /* Read the commands a second time to run them. The first pass has followed each SELECT, so the database is reset
     * too. */
    reader_close(reader);
    reader_init(reader, request);
    call->database = request->database;
    resp_write_array(&call->out, transaction.commands);
    while (reader->input.len && !call->out.failed) {
        if ((rc = reader_next(reader, call)) < 0)
            return rc;
        run_in_transaction(call);
    }
    return 0;
}

/* --- the commands of a script ---
 *
 * A script's writes are not known in advance, so each is admitted when the script sends it. Before the first effect the
 * request can still evict and run again. After it, a write may exceed maxmemory by a little, so that the script does
 * not stop halfway in a cache, which is always full. */

static int admit_script_memory(struct redis_call *call, bool may_restart)
{
    struct exec *exec = call->exec;
    uint64_t request_bytes = exec->request->value.len, used = store_used(exec->store),
             limit = call->script->limit_bytes;
    uint64_t excess = SCRIPT_EXCESS_BYTES + request_bytes, most = limit + MIN(excess, UINT64_MAX - limit);
    exec->is_admitted = exec->has_charges = false;
    if (!may_restart) {
        exec->granted_bytes = most > used ? most - used : 0;
        exec->granted_charge_bytes = 0;
        exec->overdraft_bytes = SCRIPT_EXCESS_BYTES;
    }
    /* The first write makes room for the later ones, even if it needs none itself. */
    bool makes_room = call->spec->flags & RESP_GROWS || redis_script_must_evict(exec);
    int rc = may_restart && makes_room ? exec_admit(exec, request_bytes) : 0;
    exec->is_admitted = false;
    return rc;
}

/* Admits up to twice the need, because each admission walks all keys of the request. */
static int admit_script_record(struct redis_call *call)
{
    struct exec *exec = call->exec;
    bool grows = may_grow(call->spec);
    uint64_t bytes = exec->effect_bytes + RECORD_NAME_BYTES * call->path_count;
    for (size_t i = 0; i < call->argc; i++)
        bytes += call->argv[i].len;
    unsigned bytes_max = grows ? SCRIPT_WRITE_BYTES_MAX : SCRIPT_REMOVAL_BYTES_MAX;
    if (bytes > bytes_max + exec->request->value.len)
        return redis_fail(call, "ERR a script may write at most %u MiB", bytes_max >> 20);
    bytes += UNDECLARED_RECORD_FACTOR * call->undeclared_bytes;
    if (bytes <= call->script->record_bytes[grows])
        return 0;
    uint64_t reserved = bytes + MIN(bytes, SCRIPT_SPARE_BYTES_MAX);
    int rc = exec_admit_record(exec, (struct storage_need){reserved + CACHED_REPLY_BYTES_MAX, .shrinks = !grows});
    if (rc == 0)
        call->script->record_bytes[grows] = reserved;
    return rc;
}

/* The request has waited for an embedded mount only on behalf of its own paths. */
static bool has_busy_undeclared_key(const struct redis_call *call)
{
    if (!call->undeclared_bytes || !call->exec->store->holder || !call->exec->session->may_yield)
        return false;
    bool is_busy = false;
    for (size_t i = 0; i < call->path_count; i++)
        is_busy |= exec_is_busy_file(call->exec, &call->paths[i]);
    return is_busy;
}

static int reject_script_at_limit(struct redis_call *call)
{
    char text[ERROR_TEXT_BYTES];
    charges_reject(call->exec, -EAGAIN);
    strcpy(text, strchr(call->exec->reply->text, ' ') + 1); /* without the name of the operation */
    return redis_fail(call, "OOM command not allowed when used memory > 'maxmemory'. (%s)", text);
}

/* Admits and runs one command of a script. Returns 0 if the script gets a reply, which may be an error. A negative
 * result fails the whole request, which has then changed nothing. */
static int run_in_script(struct redis_call *call, bool may_restart)
{
    struct exec *exec = call->exec;
    bool writes = call->spec->flags & RESP_WRITE, was_admitted = exec->is_admitted;
    may_restart &= !exec->changed;
    exec->only_inspects = only_inspects[call->spec->id];

    int rc = exec->user ? authorize(call) : 0;

    /* If an embedded mount is using the file of an undeclared key, the request yields and runs again. */
    if (rc == 0 && writes && may_restart && has_busy_undeclared_key(call))
        return -EINPROGRESS;

    if (rc == 0 && writes && (rc = admit_script_record(call)) == 0)
        rc = admit_script_memory(call, may_restart);
    if (rc == 0)
        rc = run_command(call);

    /* admit_script_memory has cleared the flag, on which the later commands of a transaction rely. */
    exec->is_admitted = was_admitted;
    if (writes) /* the command may have removed a directory that lookups remember */
        exec_forget_lookups(exec);
    if (rc == 0)
        return 0;

    /* Before its first effect, the request can still evict, wait or be redirected. That would not cure a missing
     * permission, which the script gets as NOPERM. */
    if (may_restart && !exec->changed && rc != -EACCES && fails_request(rc))
        return rc;

    /* No eviction follows, so the script gets the error that Redis sends when it is full. */
    if (rc == -ENOSPC && exec->need.limit_id)
        rc = reject_script_at_limit(call);
    else if (rc == -ENOSPC && exec->need.bytes)
        rc = redis_fail(call,
                        "OOM command not allowed when used memory > 'maxmemory'. (a script cannot evict after the "
                        "request's first write, and may exceed maxmemory by only %d MiB; write less at a time)",
                        SCRIPT_EXCESS_BYTES >> 20);
    exec->need = (struct memory_need){0};
    reply_error(call, 0, rc);
    return 0;
}

int redis_EVAL(struct redis_call *call) { return redis_eval(call, run_in_script); }

/* --- the reply --- */

/* Returns the number of pieces that the call's tail may need, with the CRLF after it. */
static size_t tail_pieces_max(const struct redis_call *call)
{
    return tree_value_pieces_max(call->tail.file, call->tail.offset, call->tail.length) + 1;
}

static int finish_reply(struct redis_call *call)
{
    struct kv_reply *reply = call->exec->reply;
    struct buf *rows = &call->exec->store->scratch[0];
    size_t max = call->tail.file ? 1 + tail_pieces_max(call) : 1;
    rows->len = 0;
    if (call->out.failed ||
        (rows->capacity < max * sizeof(struct bytes) && buf_reserve(rows, max * sizeof(struct bytes)) < 0))
        return -ENOMEM;
    struct bytes *pieces = (struct bytes *)rows->data;
    pieces[0] = buf_bytes(call->out.out);
    reply->kind = KV_REPLY_BYTES;
    reply->pieces = pieces;
    reply->count = 1;
    reply->bytes = pieces[0].len;
    if (call->tail.file) {
        uint64_t bytes;
        reply->count += tree_value(call->tail.file, call->tail.offset, call->tail.length, pieces + 1, max - 2, &bytes);
        pieces[reply->count++] = bytes_of("\r\n");
        reply->bytes += bytes + 2;
    }
    return 0;
}

int exec_RESP(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct store *store = exec->store;
    struct redis_call call;
    zero_struct(&call, sizeof call);
    call.exec = exec;
    call.database = request->database;
    call.out.out = &store->scratch[2];
    call.out.version = request->resp_flags & KV_RESP_3 ? 3 : 2;
    struct command_reader reader;
    reader_init(&reader, request);
    call.out.out->len = 0;
    int rc = request->command ? 0 : check_envelope(exec); /* a decoded command comes from this process */
    if (rc == 0)
        rc = request->resp_flags & KV_RESP_EXEC ? run_transaction(&call, &reader) : run_single(&call, &reader);
    reader_close(&reader);
    if (rc < 0)
        return rc;
    if (call.exceeds_reply_limit ||
        call.out.out->len + (call.tail.file ? call.tail.length : 0) > reply_limit_bytes(request->resp_flags))
        return kv_reply_fail(exec->reply, -EOVERFLOW, "resp_read: the reply is longer than the request's limit");
    store->stats.hits += call.hits;
    store->stats.misses += call.misses;
    return finish_reply(&call);
}

int exec_RESP_READ(struct exec *exec) { return exec_RESP(exec); }

/* --- checking a queued command --- */

static int begin_queued(struct exec *exec, struct redis_call *ret_call)
{
    *ret_call = (struct redis_call){.exec = exec, .database = exec->request->database, .in_transaction = true};
    exec_set_time(exec);
    exec->store->eviction.request_ids.len = 0;
    int rc = select_command(ret_call, exec->request->command, &(size_t){0});
    exec->only_inspects = true;
    return rc;
}

int exec_authorize_queued(struct store *store, struct session *session, const struct kv_request *request,
                          struct kv_reply *reply)
{
    struct exec exec = exec_begin(store, session, request, reply);
    struct redis_call call;
    int rc = begin_queued(&exec, &call);
    return rc < 0 ? rc : authorize(&call);
}

int exec_admit_queued_record(struct store *store, struct session *session, const struct kv_request *request,
                             struct kv_reply *reply)
{
    struct exec exec = exec_begin(store, session, request, reply);
    int rc = admit_record(&(struct redis_call){.exec = &exec}, may_grow(request->command->info), 0);
    bool is_delayed = store->awaits_disk || rc == KV_BUSY; /* EXEC would wait */
    store->awaits_disk = false;
    if (!is_delayed)
        return rc;
    reply->error = 0;
    return 0;
}

int exec_admit_queued(struct store *store, struct session *session, const struct kv_request *request,
                      struct kv_reply *reply)
{
    struct exec exec = exec_begin(store, session, request, reply);
    struct redis_call call;
    int rc = begin_queued(&exec, &call);
    struct redis_plan plan = redis_plan_begin(&call);
    if (rc < 0 || redis_plan_command(&plan) < 0)
        return rc;
    exec.copied_xattr_bytes = 0; /* left to EXEC */
    bool is_full = redis_plan_admit(&plan) == -ENOSPC && !exec.need.limit_id &&
                   store_used(store) + exec.need.bytes > store_limit(store);
    return is_full ? exec_reject_full(&exec, -ENOSPC) : 0;
}

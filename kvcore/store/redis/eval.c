/* Decides which commands a script may send, and on which keys.
 *
 * If the node has all keys of the store, a script may use any of them, and list them. Otherwise it reaches only the
 * keys that it has declared, because only those have been routed here, and have waited for a migration.
 */
#include "kvcore/store/redis/eval.h"

#include "kvcore/base/liveness.h"
#include "kvcore/base/log.h"
#include "kvcore/redis/paths.h"
#include "kvcore/rpc/any_key.h"
#include "kvcore/store/exec/allowance.h"
#include "kvcore/store/redis/sandbox.h"
#include "kvcore/store/redis/script.h"

#include <stdlib.h>
#include <sys/param.h>

enum { FIRST_KEY = 3, SMALL_PATHS = 8, QUOTED_KEY_BYTES = 100 };

enum {
    UNDECLARED_BYTES_MAX = 16 << 20, /* of the keys in one command, which the time limit cannot interrupt */
    LISTING_INODES_PER_MS = 100,     /* several times fewer than a script can find and delete */
    LISTING_CPU_MS_MAX = 5000,
};

struct eval {
    struct redis_call *call;
    redis_nested_runner *run;
    struct script_admission admission;
    bool has_refusal;              /* of a command, whose error may also become the script's reply */
    uint64_t database;             /* SELECT changes it until the script ends */
    struct redis_paths undeclared; /* of the current command */
    size_t next_key; /* where the search for a key starts, because scripts mostly use their keys in order */
};

/* A replica redirects only the scripts that declare a key. Any other script could read stale data there. */
static bool is_misdirected(const struct exec *exec)
{
    return exec->store->role.is_replica && exec->store->state.ownership.map && exec->session->expects_primary;
}

/* The nodes of kv+hash:// have no slot map, so their client sends the option `map`. A client that does not know of the
 * cluster still keeps the order of all commands. The file of an unfinished cross-shard rename is protected only by the
 * slot check, which sees the declared keys. */
static bool has_all_keys(const struct exec *exec)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    bool is_unrouted = !(exec->request->options & KV_OPT_MAP) && (!ownership->map || exec->session->predates_map);
    return (is_unrouted || any_key_is_allowed(exec->request)) &&
           (!ownership->map || (ownership->is_only_shard && !ownership->intent_count));
}

static struct bytes key_at(const struct redis_call *call, size_t index)
{
    return call->argv[(size_t)call->spec->first_key + index * (size_t)call->spec->key_step];
}

static bool find_path(struct eval *eval, struct bytes key, struct kv_ref *ret_path)
{
    const struct redis_call *call = eval->call;
    for (size_t i = 0; eval->database == call->database && i < call->path_count; i++) {
        size_t index = (eval->next_key + i) % call->path_count;
        if (bytes_equal(call->argv[FIRST_KEY + index], key)) {
            eval->next_key = index;
            *ret_path = call->paths[index];
            return true;
        }
    }
    return false;
}

static bool lists_keys(const struct resp_spec *spec) { return spec->id == RESP_CMD_SCAN || spec->id == RESP_CMD_KEYS; }

static bool needs_all_keys(const struct resp_spec *spec)
{
    return lists_keys(spec) || spec->id == RESP_CMD_DBSIZE || spec->id == RESP_CMD_RANDOMKEY ||
           spec->id == RESP_CMD_SELECT;
}

/* The admission of a script's writes does not cover MOVE, COPY and the flushes. */
static bool is_allowed(const struct resp_spec *spec)
{
    return needs_all_keys(spec) ||
           (spec->executor == RESP_BY_STORE && spec->first_key && !(spec->flags & RESP_SCRIPT) &&
            spec->id != RESP_CMD_MOVE && spec->id != RESP_CMD_COPY);
}

/* Gives the script time for one pass over all keys. Mounts must still be able to renew their leases. */
static void extend_time_limit(const struct exec *exec)
{
    int64_t limit_ms = SANDBOX_CPU_MS + (int64_t)exec->tree->inode_count / LISTING_INODES_PER_MS;
    int64_t max_ms = MIN(LISTING_CPU_MS_MAX, store_lease_ms(exec->store) / 2);
    if (sandbox_limit_ms() == SANDBOX_CPU_MS && max_ms > SANDBOX_CPU_MS) /* the script's own keys must add no time */
        sandbox_set_limit((int)MIN(limit_ms, max_ms));
}

/* Maps all keys of a command that has an undeclared one. Returns false after writing an error reply. */
static bool map_paths(struct eval *eval, struct redis_call *nested)
{
    size_t bytes = 0;
    for (size_t i = 0; i < nested->path_count; i++)
        bytes += key_at(nested, i).len;
    if (bytes > UNDECLARED_BYTES_MAX) {
        resp_write_error(&nested->out, "ERR a script may send at most %d MiB of keys in one command",
                         UNDECLARED_BYTES_MAX >> 20);
        return false;
    }
    if (!redis_paths_add(&eval->undeclared, nested->spec, nested->argv, nested->argc, (uint32_t)nested->database, 0,
                         &nested->out))
        return false;
    nested->paths = redis_paths_refs(&eval->undeclared);
    nested->undeclared_bytes = eval->undeclared.text.len;
    return true;
}

/* Returns false after writing an error reply. */
static bool find_paths(struct eval *eval, struct redis_call *nested, struct kv_ref *paths)
{
    for (size_t i = 0; i < nested->path_count; i++) {
        struct bytes key = key_at(nested, i);
        if (!find_path(eval, key, &paths[i])) {
            if (has_all_keys(nested->exec))
                return map_paths(eval, nested);
            resp_write_error(&nested->out,
                             "ERR the script uses the key '%.*s', which is not in KEYS; a sharded store needs it there",
                             (int)MIN(key.len, QUOTED_KEY_BYTES), key.data);
            return false;
        }
        if (sandbox_has_timed_out()) { /* the search is quadratic at worst */
            resp_write_error(&nested->out, "ERR the script has run for too long");
            return false;
        }
    }
    nested->paths = paths;
    return true;
}

static int run_on_keys(struct eval *eval, struct redis_call *nested)
{
    struct kv_ref small[SMALL_PATHS];
    nested->path_count = resp_spec_key_count(nested->spec, nested->argv, nested->argc);
    if (nested->path_count > REFS_MAX) {
        resp_write_error(&nested->out, "ERR a command may have at most %d keys", REFS_MAX);
        return 0;
    }
    struct kv_ref *paths = nested->path_count <= SMALL_PATHS ? small : malloc(nested->path_count * sizeof *paths);
    nested->out.failed |= !paths;
    if (lists_keys(nested->spec))
        extend_time_limit(nested->exec);
    int rc = paths && find_paths(eval, nested, paths) ? eval->run(nested, !eval->call->in_transaction) : 0;
    if (nested->undeclared_bytes) {
        exec_forget_lookups(nested->exec); /* they borrow the paths */
        redis_paths_truncate(&eval->undeclared, 0);
    }
    eval->database = nested->database;
    nested->paths = NULL;
    if (paths != small)
        free(paths);
    return rc;
}

static void write_time(const struct exec *exec, struct resp_writer *out)
{
    int64_t now_us = clock_real_ns(exec->store->options.clock) / 1000;
    resp_write_array(out, 2);
    resp_write_bulk_int(out, now_us / 1000000);
    resp_write_bulk_int(out, now_us % 1000000);
}

/* Libraries hide a script's errors as they hide others. */
static void count_unknown(const struct exec *exec, const struct bytes *argv, size_t argc)
{
    const char *name = unknown_commands_add(&exec->store->unknown_commands, argv, argc, clock_now_ms());
    if (name)
        log_warning("rejected the unknown Redis command '%s' in a script from %s (name '%s'); further ones are only "
                    "counted, in `kv info unknown_commands`",
                    name, exec->session->address, exec->session->client);
}

static int on_command(void *user, const struct bytes *argv, size_t argc, struct resp_writer *out)
{
    struct eval *eval = user;
    struct redis_call *call = eval->call;
    struct redis_call nested = {.exec = call->exec,
                                .argv = argv,
                                .argc = argc,
                                .database = eval->database,
                                .in_transaction = true,
                                .script = &eval->admission,
                                .out = *out,
                                .value_bytes_left = SCRIPT_REPLY_BYTES_MAX};
    const struct resp_spec *spec = nested.spec = resp_spec_resolve(argv, argc, false, &nested.out);
    int rc = 0;
    if (!spec) {
        count_unknown(call->exec, argv, argc);
        *out = nested.out;
        return 0;
    }
    if (spec->id == RESP_CMD_TIME)
        write_time(call->exec, &nested.out);
    else if (!is_allowed(spec))
        resp_write_error(&nested.out, "ERR This Redis command is not allowed from script: %s", spec->name);
    else if (is_misdirected(call->exec))
        resp_write_error(&nested.out, "ERR this node is a replica; connect to kvproxy, or send READONLY to read here");
    else if (needs_all_keys(spec) && !has_all_keys(call->exec))
        resp_write_error(&nested.out, "ERR a script cannot use '%s' in a sharded store; send it from the client",
                         spec->name);
    else if (spec->flags & RESP_WRITE && !(call->spec->flags & RESP_WRITE))
        resp_write_error(&nested.out, "ERR Write commands are not allowed from read-only scripts.");
    else
        rc = run_on_keys(eval, &nested);
    eval->has_refusal |= redis_call_count_refusal(&nested, 0, refusal_classify);
    call->hits += nested.hits;
    call->misses += nested.misses;
    *out = nested.out;
    return rc;
}

static int check_key_count(struct redis_call *call)
{
    int64_t count;
    int rc = redis_parse_integer(call, call->argv[FIRST_KEY - 1], &count);
    if (rc == 0 && count < 0)
        return redis_fail(call, "ERR Number of keys can't be negative");
    if (rc == 0 && (uint64_t)count > call->argc - FIRST_KEY)
        return redis_fail(call, "ERR Number of keys can't be greater than number of args");
    return rc;
}

/* Eviction admits a request to a cache that is above its limit once it has freed a little. Scripts may add more than
 * that, so their limit must not follow the usage forever. */
static uint64_t limit_for_scripts(const struct exec *exec)
{
    uint64_t limit = store_limit(exec->store);
    uint64_t excess = allowance_excess_bytes(exec->store->options.memory_bytes_max, limit);
    return redis_script_must_evict(exec) ? MIN(store_used(exec->store), limit + excess) : limit;
}

int redis_eval(struct redis_call *call, redis_nested_runner *run)
{
    struct exec *exec = call->exec;
    struct store *store = exec->store;
    bool is_load = call->spec->id == RESP_CMD_SCRIPT_LOAD;
    struct eval eval = {.call = call, .run = run, .database = call->database};

    /* All scripts of a transaction share one limit, or each could add to the excess of the previous one. */
    if (!call->script_limit_bytes)
        call->script_limit_bytes = limit_for_scripts(exec);
    eval.admission.limit_bytes = call->script_limit_bytes;

    const struct script_request request = {.source = call->argv[is_load ? 2 : 1],
                                           .only_compiles = is_load,
                                           .keys = call->argv + FIRST_KEY,
                                           .key_count = call->path_count,
                                           .args = call->argv + FIRST_KEY + call->path_count,
                                           .arg_count = call->argc - FIRST_KEY - call->path_count,
                                           .reply_bytes_max = MIN(call->value_bytes_left, SCRIPT_REPLY_BYTES_MAX),
                                           .on_command = on_command,
                                           .user = &eval};

    if (!store->options.allows_scripts)
        return redis_fail(call, "ERR scripts are turned off; the operator can set redis-allow-scripts to yes");
    if (request.source.len > RESP_SCRIPT_BYTES_MAX)
        return redis_fail(call, "ERR a script may have at most %d KiB", RESP_SCRIPT_BYTES_MAX >> 10);
    int rc = is_load ? 0 : check_key_count(call);
    if (rc < 0 || (rc = redis_charge(call, 1)) < 0)
        return rc;

    if (!store->scripts && !(store->scripts = script_engine_new()))
        return -ENOMEM;

    /* What a script reads is not known in advance, so its reply may depend on any write so far. */
    int64_t cpu_us, work = exec->redis_work;
    exec_record_read_all(exec);
    size_t start = call->out.out->len;
    rc = script_run(store->scripts, &request, &call->out, &cpu_us);

    /* A script may return the error of one of its commands, which on_command has counted already. */
    if (rc == 0 && !eval.has_refusal)
        redis_call_count_refusal(call, start, refusal_classify_listed);
    redis_paths_close(&eval.undeclared);

    /* The script's CPU time replaces what its commands have charged, because it includes their work. */
    exec->redis_work = work + cpu_us;
    liveness_report((size_t)cpu_us * LIVENESS_ITEM_BYTES);
    return rc;
}

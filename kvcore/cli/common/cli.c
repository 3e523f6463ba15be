#include "kvcore/cli/common/cli.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/diagnose_connect.h"
#include "kvcore/cli/common/diagnose_error.h"
#include "kvcore/cli/common/output.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* The socket that the owner of a data directory creates in it. */
#define EMBEDDED_SOCKET "kvfs.sock"

int tool_locate(struct tool *tool, const char *store, const char *source)
{
    struct errmsg errmsg;
    tool->store_source = source;
    if (!*store) {
        tool_complain(tool, "%s is empty: it must name a store", source);
        return EXIT_USAGE;
    }
    const char *at = strrchr(store, '@'); /* messages omit the part before it, which may hold a password */
    bool needs_name = strcmp(tool->command->name, "sentinel") != 0 && strcmp(tool->command->name, "cluster") != 0;
    if ((needs_name ? address_parse : address_parse_optional_name)(store, &tool->address, &errmsg) < 0) {
        tool_complain(tool, "%s %s%s: %s", source, at ? "..." : "", at ? at : store, errmsg.text);
        return EXIT_USAGE;
    }
    if (tool->address.kind == ADDRESS_TCP && tool->address.path[0]) {
        tool_complain(
            tool,
            "%s %s: keys are relative to the store's root: remove '%s' from the address and put it before each key%s",
            source, tool->address.text, tool->address.path,
            tool->address.by_sentinels ? "" : "; if these are sentinels, use kv+sentinel:// instead of kv://");
        return EXIT_USAGE;
    }
    if (tool->address.kind != ADDRESS_DIRECTORY)
        return 0;
    struct address *address = &tool->address;
    memcpy(tool->directory, address->path, sizeof tool->directory);
    int len = snprintf(address->path, sizeof address->path, "%s/" EMBEDDED_SOCKET, tool->directory);
    if ((size_t)len >= sizeof address->path) {
        tool_complain(tool, "%s: the path is too long", source);
        return EXIT_USAGE;
    }
    address->kind = ADDRESS_UNIX;
    memcpy(address->text, address->path, sizeof address->text);
    return 0;
}

void tool_complain(const struct tool *tool, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    fprintf(stderr, "kv: ");
    if (tool->command)
        fprintf(stderr, "%s: ", tool->command->name);
    vfprintf(stderr, format, args);
    fputc('\n', stderr);
    va_end(args);
}

static const struct kv_reply *client_error_reply(int code)
{
    static struct kv_reply reply;
    reply = (struct kv_reply){0};
    kv_reply_fail(&reply, code, "cannot connect: %s", uv_strerror(code));
    return &reply;
}

static bool is_for_sentinels(enum kv_op op) { return kv_op_info(op)->flags & KV_OP_S; }

/* Returns whether `op` is addressed to one specific node, whatever its role, rather than to the store. */
static bool is_node_op(enum kv_op op)
{
    switch (op) {
    case KV_OP_INFO:
    case KV_OP_PING:
    case KV_OP_WHOAMI:
    case KV_OP_CLIENTS:
    case KV_OP_KILL:
    case KV_OP_SNAPSHOT:
    case KV_OP_REPLICAS:
    case KV_OP_REPLICAOF:
    case KV_OP_PROMOTE:
    case KV_OP_UNMONITOR:
        return true;
    default:
        return is_for_sentinels(op);
    }
}

/* Returns whether the command writes no data. Its requests are then safe to resend, so it needs no resumable session,
 * which every member of the shard would have to log. */
static bool is_read_only(const struct command *command)
{
    static const char *const readers[] = {"get",   "exists",   "getrange", "mget",     "ttl",   "ls",      "tree",
                                          "stat",  "readlink", "export",   "dump",     "locks", "watch",   "sync",
                                          "bench", "failover", "forget",   "sentinel", "info",  "clients", "snapshot"};
    for (size_t i = 0; i < sizeof readers / sizeof readers[0]; i++)
        if (strcmp(command->name, readers[i]) == 0)
            return true;
    return false;
}

struct client_options tool_client_options(const struct tool *tool, enum kv_op op)
{
    return (struct client_options){
        .name = "kv",
        .timeout_ms = tool->timeout_ms,
        .fail_fast = true,
        .while_loading = kv_op_info(op)->flags & KV_OP_L,
        .resumable_in_shard = !tool->replica && !is_node_op(op) && !is_read_only(tool->command),
        .from_replica = tool->replica,
        .this_node = is_node_op(op),
    };
}

struct kv_request tool_request(const struct tool *tool, const struct kv_request *request)
{
    struct kv_request sent = *request;
    if (tool->durability && kv_op_info(request->op)->flags & KV_OP_W) {
        sent.options |= KV_OPT_DURABILITY;
        sent.durability = bytes_of(tool->durability);
    }
    return sent;
}

const struct kv_reply *tool_call(struct tool *tool, const struct kv_request *request)
{
    if (!tool->client) {
        struct client_options options = tool_client_options(tool, request->op);
        struct address address = tool->address;
        address.by_sentinels &= !is_for_sentinels(request->op); /* the sentinels handle this request themselves */
        int rc = client_new(tool->loop, &address, &options, &tool->client);
        if (rc < 0)
            return client_error_reply(rc);
    }
    tool->last_op = request->op;
    tool->last_options = request->options;
    struct kv_request sent = tool_request(tool, request);
    return client_call_at(tool->client, tool->shard, &sent);
}

void tool_wait(struct tool *tool)
{
    tool->is_waiting = true;
    uv_run(tool->loop, UV_RUN_ONCE);
    tool->is_waiting = false;
}

void tool_wake(struct tool *tool)
{
    if (tool->is_waiting)
        uv_stop(tool->loop);
}

/* Returns the server's error text without the leading operation name, because the message already names the command. */
static const char *reply_message(const struct tool *tool, const struct kv_reply *reply)
{
    const char *op = kv_op_info(tool->last_op)->name;
    size_t len = strlen(op);
    if (strncmp(reply->text, op, len) == 0 && strncmp(reply->text + len, ": ", 2) == 0)
        return reply->text + len + 2;
    return reply->text[0] ? reply->text : error_text(reply->error);
}

/* Returns whether `op` requires an existing key. ENOTDIR (an ancestor is a file) is then equivalent to ENOENT. */
static bool needs_existing_key(enum kv_op op)
{
    switch (op) {
    case KV_OP_GET:
    case KV_OP_GETRANGE:
    case KV_OP_READ:
    case KV_OP_STAT:
    case KV_OP_TTL:
    case KV_OP_EXPIRE:
    case KV_OP_PERSIST:
    case KV_OP_READLINK:
    case KV_OP_UNLINK:
        return true;
    default:
        return false;
    }
}

static int exit_for(enum kv_op op, int code)
{
    switch (code) {
    case -ENOENT:
    case -EEXIST:
    case KV_VERSION:
        return EXIT_NO;
    case -ENOTDIR:
        return needs_existing_key(op) ? EXIT_NO : EXIT_FAILED;
    case -ECONNREFUSED:
    case -ECONNRESET:
    case -ETIMEDOUT:
    case KV_UNCERTAIN:
        return EXIT_UNREACHABLE;
    case -ERANGE:
        return op == KV_OP_WATCH ? EXIT_HISTORY_LOST : EXIT_FAILED;
    default:
        return EXIT_FAILED;
    }
}

/* Prints " KEY" or " FROM -> TO", omitting NULL keys. */
static void print_keys(const char *key, const char *to)
{
    if (key) {
        fputc(' ', stderr);
        output_name(stderr, bytes_of(key), true);
    }
    if (to) {
        fputs(" -> ", stderr);
        output_name(stderr, bytes_of(to), true);
    }
}

/* Prints why a request failed. Uses the server's text if there is one, and otherwise diagnoses the error code. */
static void print_cause(struct tool *tool, const char *key, const char *to, const struct kv_reply *failed)
{
    const char *text = reply_message(tool, failed);
    bool explained = false;
    if (key && strcmp(text, error_text(failed->error)) == 0)
        explained = to ? diagnose_error_pair(tool, key, to, failed->error, stderr)
                       : diagnose_error_key(tool, key, failed->error, stderr);
    fprintf(stderr, "%s (%s)\n", explained ? "" : text, error_name(failed->error));
}

bool tool_in_cluster(const struct tool *tool)
{
    const struct slot_map *map = tool->client ? client_map(tool->client) : NULL;
    return map && map->cluster;
}

/* Prints the error message, if any, and returns the exit code. `to` may be NULL. */
static int report_error(struct tool *tool, const char *key, const char *to, const struct kv_reply *reply)
{
    if (!reply->error)
        return EXIT_OK;
    fflush(stdout);
    if (reply->error == -ECONNREFUSED) {
        diagnose_connect_failure(tool, reply->text);
        return EXIT_UNREACHABLE;
    }
    struct kv_reply failed = *reply; /* a copy, because the diagnosis may send further requests */
    fprintf(stderr, "kv: %s", tool->command->name);
    print_keys(key, to);
    fputs(": ", stderr);
    print_cause(tool, key, to, &failed);
    const char *advice = failed.error == KV_READONLY && !tool->replica
                             ? NULL /* the server's text has the advice */
                             : diagnose_error_advice(tool->last_op, key, failed.error);
    if (failed.error == KV_NOAUTH && tool->address.login.user[0] && tool->address.login.password[0])
        advice = NULL;
    if (failed.error == -EXDEV && to && tool->client && client_map(tool->client))
        advice = diagnose_error_exdev(tool->last_op, tool->last_options, key, to);
    if (failed.error == -ETIMEDOUT && tool->client && client_lacks_primary(tool->client))
        advice = tool_in_cluster(tool) ? TOOL_SHARD_DOWN
                                       : "no primary responds: restart it, or if it is permanently lost, run kv -s "
                                         "kv://REPLICA promote; kv replicas shows the members";
    if (failed.error == -ETIMEDOUT && tool->address.by_hash && strstr(failed.text, "belongs to a cluster"))
        advice = "use kv:// instead of kv+hash://";
    if ((failed.error == -ETIMEDOUT || failed.error == -ENXIO) && tool->address.by_sentinels)
        advice = is_for_sentinels(tool->last_op)
                     ? NULL
                     : "`kv sentinel status` shows what the sentinels monitor and what they are waiting for";
    if (advice)
        fprintf(stderr, "kv: %s\n", advice);
    return exit_for(tool->last_op, failed.error);
}

int tool_check(struct tool *tool, const char *key, const struct kv_reply *reply)
{
    return report_error(tool, key, NULL, reply);
}

int tool_check_pair(struct tool *tool, const char *from, const char *to, const struct kv_reply *reply)
{
    return report_error(tool, from, to, reply);
}

int tool_stat(struct tool *tool, const char *key, uint64_t options, struct kv_attr *ret_attr)
{
    enum kv_op op = tool->last_op;
    struct kv_request request = {.op = KV_OP_STAT, .node = tool_ref(key), .options = options};
    const struct kv_reply *reply = tool_call(tool, &request);
    tool->last_op = op;
    if (reply->error)
        return reply->error;
    *ret_attr = reply->attr;
    return 0;
}

void tool_print_done(const struct tool *tool)
{
    if (tool->json)
        puts("true");
}

struct kv_ref *tool_refs_new(char **operands, int count, int step)
{
    struct kv_ref *refs = calloc((size_t)(count / step), sizeof *refs);
    CHECK(refs);
    for (int i = 0; i < count / step; i++)
        refs[i] = tool_ref(operands[i * step]);
    return refs;
}

void tool_disconnect(struct tool *tool)
{
    if (tool->client)
        client_free(tool->client, NULL, NULL);
    tool->client = NULL;
}

void tool_close(struct tool *tool)
{
    tool_disconnect(tool);
    uv_run(tool->loop, UV_RUN_DEFAULT);
    CHECK(uv_loop_close(tool->loop) == 0);
}

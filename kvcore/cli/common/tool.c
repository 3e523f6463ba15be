#include "kvcore/cli/common/tool.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/diagnose_connect.h"
#include "kvcore/cli/common/diagnose_error.h"
#include "kvcore/cli/common/output.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* The socket of a mount that owns a data directory. */
#define EMBEDDED_SOCKET "kvfs.sock"

int tool_locate(struct tool *tool, const char *store, const char *source)
{
    struct errmsg errmsg;
    tool->store_source = source;
    if (!*store) {
        tool_complain(tool, "%s names no store: it is empty", source);
        return EXIT_USAGE;
    }
    const char *at = strrchr(store, '@'); /* the address may contain a password, which messages leave out */
    bool needs_name = strcmp(tool->command->name, "sentinel") != 0 && strcmp(tool->command->name, "cluster") != 0;
    if ((needs_name ? address_parse : address_parse_optional_name)(store, &tool->address, &errmsg) < 0) {
        tool_complain(tool, "%s %s%s: %s", source, at ? "..." : "", at ? at : store, errmsg.text);
        return EXIT_USAGE;
    }
    if (tool->address.kind == ADDRESS_TCP && tool->address.path[0]) {
        tool_complain(tool,
                      "%s %s: keys are named from the store's root: leave '%s' out here, and write it before each%s",
                      source, tool->address.text, tool->address.path,
                      tool->address.by_sentinels ? "" : "; if these are sentinels, write kv+sentinel:// for kv://");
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

static const struct kv_reply *no_client(int code)
{
    static struct kv_reply reply;
    reply = (struct kv_reply){0};
    kv_reply_fail(&reply, code, "the connection cannot be made: %s", uv_strerror(code));
    return &reply;
}

static bool is_for_sentinels(enum kv_op op) { return kv_op_info(op)->flags & KV_OP_S; }

/* Is the question about the node at the address, whatever its part in a shard, and not about the store? */
static bool concerns_node(enum kv_op op)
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

/* Does the command change no data? Then all its requests may be asked twice, and it needs no session that lasts, which
 * every member of a shard would have to write down. */
static bool only_reads(const struct command *command)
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
        .lasting_in_shard = !tool->replica && !concerns_node(op) && !only_reads(tool->command),
        .from_replica = tool->replica,
        .this_node = concerns_node(op),
    };
}

struct kv_request tool_request(const struct tool *tool, const struct kv_request *request)
{
    struct kv_request asked = *request;
    if (tool->durability && kv_op_info(request->op)->flags & KV_OP_W) {
        asked.options |= KV_OPT_DURABILITY;
        asked.durability = bytes_of(tool->durability);
    }
    return asked;
}

const struct kv_reply *tool_call(struct tool *tool, const struct kv_request *request)
{
    if (!tool->client) {
        struct client_options options = tool_client_options(tool, request->op);
        struct address address = tool->address;
        address.by_sentinels &= !is_for_sentinels(request->op); /* then they are the ones to answer */
        int rc = client_new(tool->loop, &address, &options, &tool->client);
        if (rc < 0)
            return no_client(rc);
    }
    tool->last_op = request->op;
    tool->last_options = request->options;
    struct kv_request asked = tool_request(tool, request);
    return client_call_at(tool->client, tool->shard, &asked);
}

void tool_wait(struct tool *tool)
{
    tool->waits = true;
    uv_run(tool->loop, UV_RUN_ONCE);
    tool->waits = false;
}

void tool_wake(struct tool *tool)
{
    if (tool->waits)
        uv_stop(tool->loop);
}

/* The server's text without the operation's name at the front, since the message already names the command. */
static const char *text_of(const struct tool *tool, const struct kv_reply *reply)
{
    const char *op = kv_op_info(tool->last_op)->name;
    size_t len = strlen(op);
    if (strncmp(reply->text, op, len) == 0 && strncmp(reply->text + len, ": ", 2) == 0)
        return reply->text + len + 2;
    return reply->text[0] ? reply->text : error_text(reply->error);
}

/* Does the operation need an existing key? Then ENOTDIR (a file on the way to the key) means the same as ENOENT. */
static bool wants_key(enum kv_op op)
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
        return wants_key(op) ? EXIT_NO : EXIT_FAILED;
    case -ECONNREFUSED:
    case -ECONNRESET:
    case -ETIMEDOUT:
    case KV_UNCERTAIN:
        return EXIT_UNREACHABLE;
    case -ERANGE:
        return op == KV_OP_WATCH ? EXIT_GONE : EXIT_FAILED;
    default:
        return EXIT_FAILED;
    }
}

/* Prints " KEY" or " FROM -> TO", as far as they are given. */
static void say_keys(const char *key, const char *to)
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

/* Prints why a request failed. The server's own text takes precedence, but often there is only a code. */
static void say_why(struct tool *tool, const char *key, const char *to, const struct kv_reply *failed)
{
    const char *text = text_of(tool, failed);
    bool explained = false;
    if (key && strcmp(text, error_text(failed->error)) == 0)
        explained =
            to ? explain_pair(tool, key, to, failed->error, stderr) : explain_one(tool, key, failed->error, stderr);
    fprintf(stderr, "%s (%s)\n", explained ? "" : text, error_name(failed->error));
}

bool tool_in_cluster(const struct tool *tool)
{
    const struct slot_map *map = tool->client ? client_map(tool->client) : NULL;
    return map && map->cluster;
}

/* Prints the message and returns the exit code. `to` may be NULL. */
static int check(struct tool *tool, const char *key, const char *to, const struct kv_reply *reply)
{
    if (!reply->error)
        return EXIT_OK;
    fflush(stdout);
    if (reply->error == -ECONNREFUSED) {
        unreachable_complain(tool, reply->text);
        return EXIT_UNREACHABLE;
    }
    struct kv_reply failed = *reply; /* a copy, since an explanation may need further requests */
    fprintf(stderr, "kv: %s", tool->command->name);
    say_keys(key, to);
    fputs(": ", stderr);
    say_why(tool, key, to, &failed);
    const char *next = failed.error == KV_READONLY && !tool->replica ? NULL /* the text says what is missing */
                                                                     : explain_next(tool->last_op, key, failed.error);
    if (failed.error == KV_NOAUTH && tool->address.login.user[0] && tool->address.login.password[0])
        next = NULL;
    if (failed.error == -EXDEV && to && tool->client && client_map(tool->client))
        next = explain_apart(tool->last_op, tool->last_options, key, to);
    if (failed.error == -ETIMEDOUT && tool->client && client_lacks_primary(tool->client))
        next = tool_in_cluster(tool)
                   ? TOOL_SHARD_DOWN
                   : "no primary answers: start it again, or if it is gone for good, say kv -s kv://REPLICA promote; "
                     "kv replicas shows the members";
    if (failed.error == -ETIMEDOUT && tool->address.by_hash && strstr(failed.text, "belongs to a cluster"))
        next = "write kv:// for kv+hash://";
    if ((failed.error == -ETIMEDOUT || failed.error == -ENXIO) && tool->address.by_sentinels)
        next = is_for_sentinels(tool->last_op)
                   ? NULL
                   : "`kv sentinel status` shows what the sentinels watch, and what they wait for";
    if (next)
        fprintf(stderr, "kv: %s\n", next);
    return exit_for(tool->last_op, failed.error);
}

int tool_check(struct tool *tool, const char *key, const struct kv_reply *reply)
{
    return check(tool, key, NULL, reply);
}

int tool_check_pair(struct tool *tool, const char *from, const char *to, const struct kv_reply *reply)
{
    return check(tool, from, to, reply);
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

struct kv_ref *tool_refs_new(char **words, int count, int step)
{
    struct kv_ref *refs = calloc((size_t)(count / step), sizeof *refs);
    CHECK(refs);
    for (int i = 0; i < count / step; i++)
        refs[i] = tool_ref(words[i * step]);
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

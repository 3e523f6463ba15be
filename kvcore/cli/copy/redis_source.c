/* Checks that the servers which an import reads have all the keys of the deployment, and the current ones.
 *
 * The client learns of a failover or a migration only at its next poll. A check therefore queries every primary that
 * the client knows, and repeats until the replies agree with the client's list:
 *
 *    INFO            a replica's link to its primary, the other databases, and the number of SWAPDB calls
 *    HELLO, ROLE     only the role, if the server rejects INFO
 *    CLUSTER NODES   the nodes that own or import slots, as each primary sees them
 *    the sentinels   through a new client, because a deposed primary does not know that for several seconds
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/copy/redis_internal.h"
#include "kvcore/os/clock.h"
#include "kvcore/redis_client/redis_text.h"
#include "kvcore/resp/command.h"

#include <inttypes.h>

enum { RETRY_MS = 100, NODE_FIELDS_BEFORE_SLOTS = 8, DATABASES_SHOWN_MAX = 16 };

/* One attempt of a check. */
struct probe {
    struct redis_import *import;
    struct redis_source_state *state;
    int64_t end_ms; /* of the whole check */
    bool is_waiting, lacks_info, has_role;
    char name[ERROR_TEXT_BYTES / 2]; /* of the primary that is being queried */
    struct buf queried, required;    /* cluster node ids, each followed by a space */
    size_t migrating, importing;     /* slots */
    int exit_code;                   /* if not EXIT_OK, the attempt has failed for the reason in `problem` */
    char problem[2 * ERROR_TEXT_BYTES];
};

__attribute__((format(printf, 3, 4))) static void fail_attempt(struct probe *probe, int exit_code, const char *format,
                                                               ...)
{
    va_list args;
    va_start(args, format);
    if (probe->exit_code == EXIT_OK) {
        vsnprintf(probe->problem, sizeof probe->problem, format, args);
        probe->exit_code = exit_code;
    }
    va_end(args);
}

static bool contains(struct bytes text, struct bytes part)
{
    return text.len && memmem(text.data, text.len, part.data, part.len);
}

static bool has_line(struct bytes info, const char *line) { return contains(info, bytes_of(line)); }

/* --- INFO --- */

static void note_other_databases(struct probe *probe, struct bytes info)
{
    struct redis_import *import = probe->import;
    struct buf numbers = {0};
    size_t count = 0;
    while (info.len) {
        struct bytes line = redis_take_until(&info, '\n'), name = redis_take_until(&line, ':');
        int64_t db;
        if (name.len < 3 || memcmp(name.data, "db", 2) != 0 ||
            !resp_parse_int(bytes_make(name.data + 2, name.len - 2), &db) || db == import->options->url.db)
            continue;
        if (++count <= DATABASES_SHOWN_MAX)
            CHECK(buf_printf(&numbers, "%s%" PRId64, count > 1 ? ", " : "", db) == 0);
    }
    if (count && !import->has_noted_databases)
        redis_import_note(import,
                          "only database %d is read, but Redis also has keys in database %.*s%s; name each "
                          "one in the URL of a separate run",
                          import->options->url.db, (int)numbers.len, numbers.data,
                          count > DATABASES_SHOWN_MAX ? " and more" : "");
    import->has_noted_databases |= count > 0;
    buf_close(&numbers);
}

static void check_replica(struct probe *probe, struct bytes info)
{
    struct redis_import *import = probe->import;
    if (!has_line(info, "\nmaster_link_status:up"))
        redis_import_fail(import, EXIT_FAILED,
                          "%s is a replica that %s, so its keys may be outdated; import from the "
                          "primary, or wait until INFO shows master_link_status:up",
                          probe->name,
                          has_line(info, "\nmaster_sync_in_progress:1")
                              ? "has not finished synchronizing with its primary"
                              : "is not connected to its primary");
    else if (!import->has_noted_replica)
        redis_import_note(import, "%s is a replica, and may lack the latest writes of its primary", probe->name);
    import->has_noted_replica = true;
}

static void end_query(struct probe *probe)
{
    probe->is_waiting = false;
    cli_wake(probe->import->copy->cli);
}

/* Returns whether the server has executed or rejected the command. Otherwise the attempt fails. */
static bool check_reached(struct probe *probe, const struct redis_reply *reply)
{
    bool is_temporary = reply->error == KV_BUSY || reply->error == KV_LOADING;
    bool is_reached = !reply->error || (reply->item.type == RESP_TYPE_ERROR && !is_temporary);
    if (!is_reached)
        fail_attempt(probe, redis_import_exit_code(reply->error), "%s", reply->message);
    return is_reached;
}

/* Receives the reply to HELLO, which calls a replica "replica", or to ROLE, which calls it "slave". */
static void on_role(void *user, const struct redis_reply *reply)
{
    struct probe *probe = user;
    end_query(probe);
    if (!check_reached(probe, reply) || reply->error)
        return;
    bool is_replica = has_line(reply->elements, "\nreplica\r") || has_line(reply->elements, "\nslave\r");
    probe->has_role = is_replica || has_line(reply->elements, "\nmaster\r");
    if (is_replica)
        redis_import_fail(probe->import, EXIT_FAILED,
                          "%s is a replica that rejects INFO, so its keys may be outdated; allow +info, or import "
                          "from the primary",
                          probe->name);
}

static void on_info(void *user, const struct redis_reply *reply)
{
    struct probe *probe = user;
    end_query(probe);
    probe->lacks_info = reply->error || reply->item.type != RESP_TYPE_BULK;
    if (!check_reached(probe, reply))
        return;
    /* A restart, or a proxy's switch to another server, breaks the connection. */
    CHECK(buf_printf(&probe->state->identity, "%" PRIu64 "\n", reply->connection) == 0);
    if (probe->lacks_info) {
        if (!probe->import->has_noted_databases)
            redis_import_note(probe->import,
                              "cannot check whether other databases have keys or are swapped, because %s rejects INFO",
                              probe->name);
        probe->import->has_noted_databases = true;
        return;
    }
    bool is_replica = has_line(reply->item.text, "\nrole:slave");
    if (is_replica && (redis_client_is_cluster(probe->import->client) || probe->import->options->url.monitor[0]))
        fail_attempt(probe, EXIT_FAILED, "%s has become a replica", probe->name);
    else if (is_replica)
        check_replica(probe, reply->item.text);
    note_other_databases(probe, reply->item.text);
}

/* Tracking does not report SWAPDB, but the server counts its calls. */
static void on_command_stats(void *user, const struct redis_reply *reply)
{
    struct probe *probe = user;
    end_query(probe);
    if (!check_reached(probe, reply) || reply->item.type != RESP_TYPE_BULK)
        return;
    for (struct bytes stats = reply->item.text; stats.len;) {
        struct bytes line = redis_take_until(&stats, '\n'), calls = redis_take_until(&line, ',');
        if (has_line(calls, "cmdstat_swapdb:") && !has_line(calls, ":calls=0"))
            CHECK(buf_append(&probe->state->identity, calls.data, calls.len) == 0);
    }
}

/* --- CLUSTER NODES --- */

static void add_id(struct buf *ids, struct bytes id)
{
    if (!contains(buf_bytes(ids), id))
        CHECK(buf_append(ids, id.data, id.len) == 0 && buf_append(ids, " ", 1) == 0);
}

/* A line is ID ADDRESS FLAGS, five more fields, and the slots: ranges, [SLOT->-TARGET] and [SLOT-<-SOURCE]. */
static void read_node(struct probe *probe, struct bytes line)
{
    struct bytes fields[NODE_FIELDS_BEFORE_SLOTS];
    for (size_t i = 0; i < NODE_FIELDS_BEFORE_SLOTS; i++)
        fields[i] = redis_take_until(&line, ' ');
    if (contains(fields[2], bytes_of("myself"))) {
        add_id(&probe->queried, fields[0]);
        CHECK(buf_append(&probe->state->identity, line.data, line.len) == 0);
    }
    if (line.len)
        add_id(&probe->required, fields[0]);
    while (line.len) {
        struct bytes slots = redis_take_until(&line, ' ');
        probe->importing += contains(slots, bytes_of("-<-"));
        if (contains(slots, bytes_of("->-"))) {
            probe->migrating++;
            (void)redis_take_until(&slots, '>');
            (void)redis_take_until(&slots, '-');
            add_id(&probe->required, redis_take_until(&slots, ']'));
        }
    }
}

static void on_nodes(void *user, const struct redis_reply *reply)
{
    struct probe *probe = user;
    end_query(probe);
    if (!check_reached(probe, reply))
        return;
    if (reply->error || reply->item.type != RESP_TYPE_BULK) {
        redis_import_fail(probe->import, EXIT_FAILED,
                          "cannot check whether slots are in migration, because %s "
                          "rejects CLUSTER NODES; allow +cluster|nodes",
                          probe->name);
        return;
    }
    for (struct bytes text = reply->item.text; text.len;)
        read_node(probe, redis_take_until(&text, '\n'));
}

static void check_cluster(struct probe *probe)
{
    bool is_same = probe->queried.len == probe->required.len;
    for (struct bytes ids = buf_bytes(&probe->required); is_same && ids.len;)
        is_same = contains(buf_bytes(&probe->queried), redis_take_until(&ids, ' '));
    if (!is_same)
        fail_attempt(probe, EXIT_FAILED,
                     "the nodes of the cluster disagree about its primaries; run "
                     "redis-cli --cluster check");
    if (probe->importing > probe->migrating) /* no node redirects to the keys that have already moved */
        fail_attempt(probe, EXIT_FAILED,
                     "a node is importing a slot that no node is migrating; run "
                     "redis-cli --cluster fix");
    probe->state->is_migrating = probe->migrating > 0;
}

/* --- Sentinel --- */

static void on_discovery(void *user, int error, const char *message)
{
    struct probe *probe = user;
    end_query(probe);
    if (error)
        fail_attempt(probe, redis_import_exit_code(error), "%s", message);
}

static void check_sentinels(struct probe *probe)
{
    struct redis_import *import = probe->import;
    struct redis_client *client;
    const struct redis_primary *primaries;
    const struct redis_client_options options = {
        .url = &import->options->url, .tls = import->tls, .name = "kv-import", .on_start = on_discovery, .user = probe};
    CHECK(redis_client_new(import->copy->cli->loop, &options, &client) == 0);
    for (probe->is_waiting = true; probe->is_waiting && clock_now_ms() < probe->end_ms;)
        cli_wait(import->copy->cli);
    if (probe->is_waiting)
        fail_attempt(probe, EXIT_UNREACHABLE, "timed out waiting for the sentinels");
    if (redis_client_primaries(client, &primaries) && strcmp(primaries->name, probe->name) != 0)
        fail_attempt(probe, EXIT_FAILED, "the sentinels name %s as the primary instead of %s", primaries->name,
                     probe->name);
    redis_client_free(client);
}

/* --- the check --- */

static void query(struct probe *probe, uint64_t primary, struct redis_args command, redis_on_reply *on_reply)
{
    struct redis_import *import = probe->import;
    const struct redis_request request = {.commands = &command,
                                          .count = 1,
                                          .primary = primary,
                                          .is_idempotent = true,
                                          .timeout_ms = import->copy->cli->timeout_ms};
    if (probe->exit_code != EXIT_OK || import->exit_code != EXIT_OK)
        return;
    int rc = redis_client_submit(import->client, &request, on_reply, probe, NULL);
    if (rc < 0)
        redis_import_fail(import, EXIT_FAILED, "cannot send a command to Redis: %s", error_text(rc));
    for (probe->is_waiting = rc == 0; probe->is_waiting;)
        cli_wait(import->copy->cli);
}

/* An ACL that forbids INFO usually forbids ROLE too. No ACL can forbid HELLO, but the command may have been renamed. */
static void check_role(struct probe *probe, uint64_t primary)
{
    struct redis_import *import = probe->import;
    query(probe, primary, REDIS_ARGS(bytes_of("HELLO"), bytes_of("3")), on_role);
    if (!probe->has_role)
        query(probe, primary, REDIS_ARGS(bytes_of("ROLE")), on_role);
    if (probe->has_role || probe->exit_code != EXIT_OK || import->has_noted_replica)
        return;
    redis_import_note(
        import, "cannot check whether %s is a replica with outdated keys, because it rejects INFO, HELLO and ROLE",
        probe->name);
    import->has_noted_replica = true;
}

/* The list of primaries may change during each query. check_cluster detects a primary that is missed for that. */
static void run_probe(struct probe *probe)
{
    struct redis_import *import = probe->import;
    const struct redis_primary *primaries;
    bool is_cluster = redis_client_is_cluster(import->client);
    for (size_t i = 0; i < redis_client_primaries(import->client, &primaries); i++) {
        uint64_t id = primaries[i].id;
        snprintf(probe->name, sizeof probe->name, "%s", primaries[i].name);
        query(probe, id, REDIS_ARGS(bytes_of("INFO")), on_info);
        if (is_cluster)
            query(probe, id, REDIS_ARGS(bytes_of("CLUSTER"), bytes_of("NODES")), on_nodes);
        else if (probe->lacks_info)
            check_role(probe, id);
        else
            query(probe, id, REDIS_ARGS(bytes_of("INFO"), bytes_of("commandstats")), on_command_stats);
    }
    if (is_cluster)
        check_cluster(probe);
    else if (import->options->url.monitor[0] && probe->exit_code == EXIT_OK)
        check_sentinels(probe);
    buf_close(&probe->queried);
    buf_close(&probe->required);
}

void redis_source_check(struct redis_import *import, struct redis_source_state *state)
{
    struct cli *cli = import->copy->cli;
    int64_t end_ms = cli->timeout_ms ? clock_now_ms() + cli->timeout_ms : INT64_MAX;
    while (import->exit_code == EXIT_OK) {
        struct probe probe = {.import = import, .state = state, .end_ms = end_ms};
        state->identity.len = 0;
        run_probe(&probe);
        if (probe.exit_code == EXIT_OK)
            return;
        if (clock_now_ms() >= end_ms)
            redis_import_fail(import, probe.exit_code, "cannot check the state of Redis: %s", probe.problem);
        redis_import_sleep(import, RETRY_MS);
    }
}

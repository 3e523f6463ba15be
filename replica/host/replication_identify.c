/* Finds the member that an address refers to, even if the membership lists that member under another name.
 *
 *   PROBING ── no member replies ──> RESOLVING the address, then each member's address ──> done
 *
 * A running member is identified by the id in its reply. A stopped member, as in `kv forget`, can only be matched by IP
 * address and port.
 */
#include "kvcore/base/error.h"
#include "kvcore/net/resolver.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/address.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum { PROBE_TIMEOUT_MS = 1000, RESOLVE_TIMEOUT_MS = 2000 };

/* The DNS lookup of one address. */
struct member_lookup {
    struct identification *identification;
    struct resolver_request *request; /* NULL once finished */
    uint64_t node;
    struct resolver_result result;
};

struct identification {
    LIST_ENTRY(identification) list;
    struct replication *replication;
    char address[MEMBER_ADDRESS_BYTES];
    bool has_replied;
    int64_t deadline_ms;                                 /* deadline of the lookups; 0 while still probing */
    struct member_lookup lookups[1 + SHARD_MEMBERS_MAX]; /* lookups[0] resolves `address` */
    unsigned lookup_count;
    replication_on_identified *on_identified;
    void *user;
};

static void finish(struct identification *identification, uint64_t node)
{
    LIST_REMOVE(identification, list);
    for (unsigned i = 0; i < identification->lookup_count; i++)
        resolver_cancel(identification->lookups[i].request);
    identification->on_identified(identification->user, node, identification->has_replied);
    free(identification);
}

static uint64_t find_match(const struct identification *identification)
{
    const struct resolver_result *wanted = &identification->lookups[0].result;
    for (unsigned i = 1; i < identification->lookup_count; i++)
        for (unsigned j = 0; j < wanted->count; j++)
            if (resolver_result_contains(&identification->lookups[i].result, &wanted->addresses[j]))
                return identification->lookups[i].node;
    return 0;
}

static void finish_if_resolved(struct identification *identification)
{
    uint64_t node = find_match(identification);
    for (unsigned i = 0; !node && i < identification->lookup_count; i++)
        if (identification->lookups[i].request)
            return;
    finish(identification, node);
}

static void on_resolved(void *user, const struct resolver_result *result)
{
    struct member_lookup *lookup = user;
    lookup->request = NULL;
    lookup->result = *result;
    finish_if_resolved(lookup->identification);
}

/* An address that cannot be resolved matches nothing. */
static void start_lookup(struct identification *identification, const char *text, uint64_t node)
{
    struct member_lookup *lookup = &identification->lookups[identification->lookup_count++];
    struct address address;
    struct errmsg errmsg;
    *lookup = (struct member_lookup){.identification = identification, .node = node};
    if (text[0] && address_parse_host_port(text, &address, &errmsg) == 0)
        (void)resolver_start(identification->replication->loop, address.host, address.port, on_resolved, lookup,
                             &lookup->request);
}

/* Ends the identification if this process or a node of its shard has replied. Otherwise starts the DNS lookups. */
static void on_probe_reply(void *user, const struct kv_reply *reply)
{
    struct identification *identification = user;
    const struct membership *membership = &identification->replication->member.file.membership;
    struct member_status status;
    bool is_valid = !reply->error && member_status_decode(kv_reply_bytes(reply), &status) == 0;

    /* A running member is identified by its reply. Otherwise the member may be stopped, and only its IP address and
     * port can match. */
    if (is_valid && status.process == identification->replication->search.process) {
        finish(identification, replication_id(identification->replication));
    } else if (is_valid && membership->shard && status.membership.shard == membership->shard) {
        finish(identification, status.node);
    } else if (identification->replication->on_closed || !membership->config.count) {
        finish(identification, 0);
    } else {
        /* A node that is loading does not report its shard yet, so it does not count as unrelated. */
        identification->has_replied = is_valid && !status.is_loading;
        identification->deadline_ms = clock_now_ms() + RESOLVE_TIMEOUT_MS;
        start_lookup(identification, identification->address, 0);
        for (uint32_t i = 0; i < membership->config.count; i++)
            start_lookup(identification, membership->addresses[i], membership->config.members[i].node);
        finish_if_resolved(identification);
    }
}

int replication_identify(struct replication *replication, const char *address, replication_on_identified *on_identified,
                         void *user)
{
    struct identification *identification = calloc(1, sizeof *identification);
    if (!identification)
        return -ENOMEM;
    identification->replication = replication;
    identification->on_identified = on_identified;
    identification->user = user;
    snprintf(identification->address, sizeof identification->address, "%s", address);
    int rc = replication_probe(replication, address, false, PROBE_TIMEOUT_MS, on_probe_reply, identification);
    if (rc < 0)
        free(identification);
    else
        LIST_INSERT_HEAD(&replication->identifications, identification, list);
    return rc;
}

void replication_identify_expire(struct replication *replication, int64_t now_ms)
{
    for (struct identification *one = LIST_FIRST(&replication->identifications), *next; one; one = next) {
        next = LIST_NEXT(one, list);
        if (one->deadline_ms && now_ms >= one->deadline_ms)
            finish(one, 0);
    }
}

/* --- admin commands that name a member --- */

/* An admin command that is waiting for its address argument to be identified. */
struct named_command {
    LIST_ENTRY(named_command) list;
    struct replication *replication;
    struct conn *conn; /* NULL if the connection has closed */
    uint32_t id;
    enum kv_op op;
    enum kv_option options;
    char address[MEMBER_ADDRESS_BYTES];
};

/* Runs the command with the member's canonical name: its recorded address for `replicaof`, and otherwise its node id,
 * which is unambiguous. */
static void run_command(const struct named_command *command, uint64_t node)
{
    struct replication *replication = command->replication;
    const char *name = command->address, *recorded = membership_address(&replication->member.file.membership, node);
    char id[sizeof "0123456789abcdef"];
    snprintf(id, sizeof id, "%016llx", (unsigned long long)node);
    if (recorded[0])
        name = command->op == KV_OP_REPLICAOF ? recorded : id;
    const struct message message = {
        .type = MESSAGE_REQUEST,
        .id = command->id,
        .request = {.op = command->op, .options = command->options, .name = bytes_of(name)}};
    if (engine_is_loading(replication->engine))
        replication_reject(command->conn, command->id, KV_LOADING, "this node is loading its data; try again later");
    else if (command->op == KV_OP_REPLICAOF && !replication->member.in_shard && node == replication_id(replication))
        replication_reject(command->conn, command->id, -EINVAL, "replicaof: %s is this node itself", command->address);
    else
        replication_run_command(replication, command->conn, &message);
}

static void on_command_identified(void *user, uint64_t node, bool has_replied)
{
    struct named_command *command = user;
    (void)has_replied;
    LIST_REMOVE(command, list);
    if (command->conn && !command->replication->on_closed)
        run_command(command, node);
    free(command);
}

/* Only addresses need identifying. A node id and `none` contain no colon. */
static bool needs_identifying(const struct replication *replication, const struct kv_request *request)
{
    bool names_member = request->op == KV_OP_FAILOVER || request->op == KV_OP_FORGET;
    return (names_member ? member_is_primary(&replication->member) : request->op == KV_OP_REPLICAOF) &&
           request->name.len && request->name.len < MEMBER_ADDRESS_BYTES &&
           memchr(request->name.data, ':', request->name.len);
}

void replication_admin_request(struct replication *replication, struct conn *conn, const struct message *message)
{
    const struct kv_request *request = &message->request;
    struct named_command *command = needs_identifying(replication, request) ? malloc(sizeof *command) : NULL;
    if (command) {
        *command = (struct named_command){.replication = replication,
                                          .conn = conn,
                                          .id = message->id,
                                          .op = request->op,
                                          .options = request->options};
        memcpy(command->address, request->name.data, request->name.len);
    }
    if (command && !replication_has_member_at(replication, command->address) &&
        replication_identify(replication, command->address, on_command_identified, command) == 0) {
        conn->internal = true;
        LIST_INSERT_HEAD(&replication->named_commands, command, list);
        return;
    }
    free(command);
    replication_run_command(replication, conn, message);
}

void replication_admin_conn_closed(struct replication *replication, const struct conn *conn)
{
    struct named_command *command;
    LIST_FOREACH(command, &replication->named_commands, list)
        if (command->conn == conn)
            command->conn = NULL;
}

/* INFO and ROLE, from the fields of the operation `info`. A field that has no equivalent here is omitted, and so is one
 * that the user may not see: clients send INFO when they connect, so the command must not fail for lack of permission.
 * For the same reason a proxy omits the store's fields while a shard is unavailable (kvcore/proxy/info_deadline.h).
 */
#include "kvcore/base/histogram.h"
#include "kvcore/base/version.h"
#include "kvcore/redis/admin_internal.h"
#include "kvcore/redis/redis_internal.h"
#include "kvcore/redis/topology.h"
#include "kvcore/resp/command.h"

#include <stdio.h>
#include <sys/resource.h>

enum { FIELD_NAME_BYTES = MEMBER_ADDRESS_BYTES + 32 };

/* A field of Redis that has the same value as one of `info`. */
struct equivalent {
    const char *redis, *own;
};

static uint64_t number_of(const struct admin_call *call, const char *name)
{
    const struct kv_field *field = admin_field(call, name);
    return field ? field->number : 0;
}

/* Returns a labelled field (fields.h), such as "replicas.ADDRESS.connected", or NULL. */
static const struct kv_field *labelled(const struct admin_call *call, const char *section, struct bytes label,
                                       const char *suffix)
{
    char name[FIELD_NAME_BYTES];
    snprintf(name, sizeof name, "%s.%.*s%s", section, (int)label.len, label.data, suffix);
    return admin_field(call, name);
}

static void print_equivalents(const struct admin_call *call, const struct equivalent *list, struct buf *text)
{
    for (; list && list->redis; list++) {
        const struct kv_field *field = admin_field(call, list->own);
        if (field && field->text.data)
            ADMIN_PRINT(call, text, "%s:%.*s\r\n", list->redis, (int)field->text.len, field->text.data);
        else if (field)
            ADMIN_PRINT(call, text, "%s:%llu\r\n", list->redis, (unsigned long long)field->number);
    }
}

/* --- replicas --- */

struct connected_replica {
    struct redis_endpoint endpoint;
    bool is_in_sync;
    uint64_t index, behind_ms;
};

/* Only a connected replica has the field behind_records. Returns the number of replicas. */
static size_t list_replicas(const struct admin_call *call, struct connected_replica ret_replicas[SHARD_MEMBERS_MAX])
{
    static const char prefix[] = "replicas.", suffix[] = ".behind_records";
    const struct kv_reply *info = &call->replies[0].reply;
    size_t count = 0;
    for (size_t i = 0; !info->error && i < info->count && count < SHARD_MEMBERS_MAX; i++) {
        const char *name = info->fields[i].name, *end = strrchr(name, '.');
        if (strncmp(name, prefix, strlen(prefix)) != 0 || strcmp(end, suffix) != 0)
            continue;
        struct bytes address = bytes_make(name + strlen(prefix), (size_t)(end - name) - strlen(prefix));
        ret_replicas[count++] =
            (struct connected_replica){.endpoint = redis_endpoint_of(address),
                                       .is_in_sync = labelled(call, "replicas", address, ".in_sync")->number,
                                       .index = number_of(call, "replication.index") - info->fields[i].number,
                                       .behind_ms = labelled(call, "replicas", address, ".behind_ms")->number};
    }
    return count;
}

/* --- sections --- */

static void print_server(const struct admin_call *call, struct buf *text)
{
    const struct kv_field *uptime = admin_field(call, "server.uptime_s");
    ADMIN_PRINT(call, text, "redis_version:" REDIS_VERSION "\r\nkvfs_version:%s\r\nredis_mode:%s\r\n", version_full,
                redis_mode_of(call->redis));
    ADMIN_PRINT(call, text, "arch_bits:%zu\r\ntcp_port:%d\r\n", 8 * sizeof(void *),
                redis_endpoint_of_conn(call->redis).port);
    if (uptime)
        ADMIN_PRINT(call, text, "uptime_in_days:%llu\r\n", (unsigned long long)uptime->number / 86400);
}

static void print_clients(const struct admin_call *call, struct buf *text)
{
    uint64_t blocked =
        number_of(call, "locks.waiting") + number_of(call, "watch.waiting") + number_of(call, "proxy.waiting");
    if (admin_field(call, "clients.connections"))
        ADMIN_PRINT(call, text, "blocked_clients:%llu\r\n", (unsigned long long)blocked);
}

static void print_size(const struct admin_call *call, const char *name, const struct kv_field *field, struct buf *text)
{
    if (!field)
        return;
    const char *unit = "BKMGTPE";
    double size = (double)field->number;
    for (; size >= 1024; size /= 1024)
        unit++;
    ADMIN_PRINT(call, text, "%s:%llu\r\n%s_human:%.*f%c\r\n", name, (unsigned long long)field->number, name,
                *unit == 'B' ? 0 : 2, size, *unit);
}

static void print_memory(const struct admin_call *call, struct buf *text)
{
    const struct kv_field *used = admin_field(call, "memory.used_bytes");
    const struct kv_field *resident = admin_field(call, "memory.resident_bytes");
    print_size(call, "used_memory", used, text);
    print_size(call, "used_memory_rss", resident, text);
    if (used && used->number && resident)
        ADMIN_PRINT(call, text, "mem_fragmentation_ratio:%.2f\r\n", (double)resident->number / (double)used->number);
    print_size(call, "maxmemory", admin_field(call, "memory.max_bytes"), text);
    print_size(call, "total_system_memory", admin_field(call, "memory.limit_bytes"), text);
}

static void print_persistence(const struct admin_call *call, struct buf *text)
{
    const struct kv_field *log = admin_field(call, "persistence.log_failed");
    const struct kv_field *error = admin_field(call, "persistence.snapshot_error");
    if (admin_field(call, "memory.used_bytes"))
        ADMIN_PRINT(call, text, "loading:%d\r\naof_enabled:%d\r\n", number_of(call, "persistence.loading") != 0,
                    log != NULL);
    if (log)
        ADMIN_PRINT(call, text, "aof_last_write_status:%s\r\n", log->number ? "err" : "ok");
    if (error)
        ADMIN_PRINT(call, text, "rdb_last_bgsave_status:%s\r\n",
                    bytes_equal(error->text, bytes_of("none")) ? "ok" : "err");
}

static void print_replication(const struct admin_call *call, struct buf *text)
{
    const struct redis_topology topology = redis_topology_of(call->redis);
    const struct redis_endpoint primary = redis_endpoint_of(bytes_of(topology.primary));
    const struct kv_field *link = admin_field(call, "replication.following");
    struct connected_replica replicas[SHARD_MEMBERS_MAX];
    size_t count = list_replicas(call, replicas);
    ADMIN_PRINT(call, text, "role:%s\r\n", topology.is_replica ? "slave" : "master");
    if (topology.is_replica && primary.port)
        ADMIN_PRINT(call, text, "master_host:%s\r\nmaster_port:%d\r\n", primary.host, primary.port);
    if (link)
        ADMIN_PRINT(call, text, "master_link_status:%s\r\n", link->number ? "up" : "down");
    if (topology.is_replica)
        print_equivalents(call,
                          (const struct equivalent[]){{"slave_repl_offset", "replication.index"},
                                                      {"slave_priority", "replication.priority"},
                                                      {0}},
                          text);
    if (admin_field(call, "clients.connections"))
        ADMIN_PRINT(call, text, "connected_slaves:%zu\r\n", count);
    for (size_t i = 0; i < count; i++)
        ADMIN_PRINT(call, text, "slave%zu:ip=%s,port=%d,state=%s,offset=%llu,lag=%llu\r\n", i,
                    replicas[i].endpoint.host, replicas[i].endpoint.port,
                    replicas[i].is_in_sync ? "online" : "send_bulk", (unsigned long long)replicas[i].index,
                    (unsigned long long)replicas[i].behind_ms / 1000);
}

static void print_cpu(const struct admin_call *call, struct buf *text)
{
    struct rusage usage;
    if (admin_field(call, "server.pid") && getrusage(RUSAGE_SELF, &usage) == 0)
        ADMIN_PRINT(call, text, "used_cpu_sys:%lld.%06ld\r\nused_cpu_user:%lld.%06ld\r\n",
                    (long long)usage.ru_stime.tv_sec, (long)usage.ru_stime.tv_usec, (long long)usage.ru_utime.tv_sec,
                    (long)usage.ru_utime.tv_usec);
}

/* A Redis command is counted as the equivalent native operation, or else as resp or resp_read. */
static void print_operations(const struct admin_call *call, struct buf *text)
{
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
        const struct kv_field *field = labelled(call, "latency", bytes_of(kv_op_info(op)->name), "");
        struct histogram latency;
        if (field && histogram_parse(field->text, &latency) && latency.count)
            ADMIN_PRINT(call, text, "cmdstat_%s:calls=%llu,usec=%llu,usec_per_call=%.2f\r\n", kv_op_info(op)->name,
                        (unsigned long long)latency.count, (unsigned long long)latency.sum_ns / 1000,
                        (double)latency.sum_ns / 1000 / (double)latency.count);
    }
}

/* Some cluster clients refuse a server without this flag, so a proxy always sets it. */
static void print_cluster(const struct admin_call *call, struct buf *text)
{
    ADMIN_PRINT(call, text, "cluster_enabled:%d\r\n",
                redis_topology_of(call->redis).map || call->redis->host->kind == REDIS_HOST_PROXY);
}

static void print_keyspace(const struct admin_call *call, struct buf *text)
{
    for (unsigned database = 0; database < RESP_DATABASES; database++) {
        char name[8];
        snprintf(name, sizeof name, "%u", database);
        const struct kv_field *keys = labelled(call, "databases", bytes_of(name), ".keys");
        const struct kv_field *expiring = labelled(call, "databases", bytes_of(name), ".expiring");
        if (keys && keys->number && expiring)
            ADMIN_PRINT(call, text, "db%u:keys=%llu,expires=%llu\r\n", database, (unsigned long long)keys->number,
                        (unsigned long long)expiring->number);
    }
}

static void print_sentinel(const struct admin_call *call, struct buf *text)
{
    struct kv_reply row;
    for (size_t at = 0, i = 0; admin_next_row(&call->replies[1].reply, &at, &row); i++) {
        const struct bytes name = kv_reply_text(&row, "name"), state = kv_reply_text(&row, "state");
        const struct redis_endpoint primary = redis_endpoint_of(kv_reply_text(&row, "primary"));
        uint64_t members = kv_reply_number(&row, "members");
        const char *status = bytes_equal(state, bytes_of("ok")) || bytes_equal(state, bytes_of("degraded")) ? "ok"
                             : bytes_equal(state, bytes_of("failing-over"))                                 ? "odown"
                                                                                                            : "sdown";
        ADMIN_PRINT(call, text, "master%zu:name=%.*s,status=%s,address=%s:%d,slaves=%llu,sentinels=%llu\r\n", i,
                    (int)name.len, name.data, status, primary.host, primary.port,
                    (unsigned long long)(members ? members - 1 : 0),
                    (unsigned long long)number_of(call, "sentinel.peers"));
    }
}

enum section_flag { ON_SERVERS = 1, ON_SENTINELS = 2, ON_ALL = 3, NOT_DEFAULT = 4 };

static const struct section {
    const char *name, *title;
    unsigned flags;
    void (*print)(const struct admin_call *call, struct buf *text); /* may be NULL */
    const struct equivalent *equivalents;                           /* may be NULL */
} sections[] = {
    {"server", "Server", ON_ALL, print_server,
     (const struct equivalent[]){{"uptime_in_seconds", "server.uptime_s"}, {"process_id", "server.pid"}, {0}}},
    {"clients", "Clients", ON_ALL, print_clients,
     (const struct equivalent[]){
         {"connected_clients", "clients.connections"}, {"maxclients", "clients.connections_max"}, {0}}},
    {"memory", "Memory", ON_SERVERS, print_memory,
     (const struct equivalent[]){{"maxmemory_policy", "memory.policy"},
                                 {"mem_not_counted_for_evict", "memory.not_counted_bytes"},
                                 {"allocator_frag_bytes", "memory.fragmented_bytes"},
                                 {0}}},
    {"persistence", "Persistence", ON_SERVERS, print_persistence,
     (const struct equivalent[]){{"loading_loaded_perc", "persistence.loaded_percent"},
                                 {"rdb_bgsave_in_progress", "persistence.snapshot_running"},
                                 {"rdb_saves", "persistence.snapshots_taken"},
                                 {"aof_current_size", "persistence.log_bytes"},
                                 {0}}},
    {"stats", "Stats", ON_ALL, NULL,
     (const struct equivalent[]){{"total_connections_received", "clients.accepted"},
                                 {"total_commands_processed", "stats.requests"},
                                 {"total_net_input_bytes", "net.bytes_in"},
                                 {"total_net_output_bytes", "net.bytes_out"},
                                 {"total_reads_processed", "net.reads"},
                                 {"total_writes_processed", "net.writes"},
                                 {"rejected_connections", "clients.refused"},
                                 {"expired_keys", "keyspace.expired"},
                                 {"evicted_keys", "keyspace.evicted"},
                                 {"keyspace_hits", "keyspace.hits"},
                                 {"keyspace_misses", "keyspace.misses"},
                                 {"acl_access_denied_auth", "clients.wrong_passwords"},
                                 {0}}},
    {"replication", "Replication", ON_SERVERS, print_replication,
     (const struct equivalent[]){{"master_repl_offset", "replication.index"}, {0}}},
    {"cpu", "CPU", ON_ALL, print_cpu, NULL},
    {"commandstats", "Commandstats", ON_SERVERS | NOT_DEFAULT, print_operations, NULL},
    {"cluster", "Cluster", ON_SERVERS, print_cluster, NULL},
    {"keyspace", "Keyspace", ON_SERVERS, print_keyspace, NULL},
    {"sentinel", "Sentinel", ON_SENTINELS, print_sentinel,
     (const struct equivalent[]){{"sentinel_masters", "sentinel.shards"}, {0}}},
};

static bool is_selected(const struct admin_call *call, const struct section *section)
{
    bool is_default = !(section->flags & NOT_DEFAULT), is_named = call->count == 1 && is_default;
    for (const struct bytes *arg = call->args + 1; !is_named && arg < call->args + call->count; arg++)
        is_named = resp_arg_is(*arg, section->name) || resp_arg_is(*arg, "all") || resp_arg_is(*arg, "everything") ||
                   (is_default && resp_arg_is(*arg, "default"));
    return is_named && section->flags & (call->redis->host->kind == REDIS_HOST_SENTINEL ? ON_SENTINELS : ON_SERVERS);
}

static void format_info(const struct admin_call *call)
{
    struct buf text = {0};
    bool has_timed_out = call->replies[call->reply_count - 1].reply.error == -ETIMEDOUT;
    for (const struct section *section = sections; section < sections + sizeof sections / sizeof *sections; section++) {
        if (!is_selected(call, section))
            continue;
        size_t header_at = text.len;
        ADMIN_PRINT(call, &text, "%s# %s\r\n", text.len ? "\r\n" : "", section->title);
        size_t fields_at = text.len;
        if (section->print)
            section->print(call, &text);
        print_equivalents(call, section->equivalents, &text);
        if (has_timed_out && text.len == fields_at) /* an empty Keyspace would mean that there are no keys */
            text.len = header_at;
    }
    if (has_timed_out)
        ADMIN_PRINT(call, &text, "kvfs_partial:1\r\n");
    resp_write_verbatim(call->writer, buf_bytes(&text));
    buf_close(&text);
}

static bool selects(const struct admin_call *call, const char *name)
{
    const struct section *section = sections;
    while (strcmp(section->name, name) != 0)
        section++;
    return is_selected(call, section);
}

/* A proxy's `info` has only its own sections; it forwards a request for another one to the store. */
static void query_proxy_info(const struct admin_call *call)
{
    struct kv_request requests[ADMIN_REQUESTS_MAX] = {admin_info_request("")};
    size_t count = 1;
    if (selects(call, "memory") || selects(call, "persistence"))
        requests[count++] = admin_info_request("memory");
    if (selects(call, "persistence"))
        requests[count++] = admin_info_request("persistence");
    if (selects(call, "stats"))
        requests[count++] = admin_info_request("keyspace");
    if (selects(call, "keyspace"))
        requests[count++] = admin_info_request("databases");
    admin_query(call, requests, count, format_info);
}

static void query_info(const struct admin_call *call, admin_formatter *format)
{
    const struct kv_request requests[] = {admin_info_request(""), {.op = KV_OP_SHARDS}};
    admin_query(call, requests, call->redis->host->kind == REDIS_HOST_SENTINEL ? 2 : 1, format);
}

void admin_info(const struct admin_call *call)
{
    if (call->count - 1 > RESP_ADMIN_ARGS_MAX)
        resp_write_error(call->writer, "ERR INFO takes at most %d sections", RESP_ADMIN_ARGS_MAX);
    else if (call->redis->host->kind == REDIS_HOST_PROXY)
        query_proxy_info(call);
    else
        query_info(call, format_info);
}

/* --- ROLE --- */

static void write_primary_role(const struct admin_call *call)
{
    struct connected_replica replicas[SHARD_MEMBERS_MAX];
    size_t count = list_replicas(call, replicas);
    resp_write_array(call->writer, 3);
    resp_write_text(call->writer, "master");
    resp_write_int(call->writer, (int64_t)number_of(call, "replication.index"));
    resp_write_array(call->writer, count);
    for (size_t i = 0; i < count; i++) {
        resp_write_array(call->writer, 3);
        resp_write_text(call->writer, replicas[i].endpoint.host);
        resp_write_bulk_int(call->writer, replicas[i].endpoint.port);
        resp_write_bulk_int(call->writer, (int64_t)replicas[i].index);
    }
}

static void write_replica_role(const struct admin_call *call, const struct redis_topology *topology)
{
    const struct redis_endpoint primary = redis_endpoint_of(bytes_of(topology->primary));
    const struct kv_field *link = admin_field(call, "replication.following");
    resp_write_array(call->writer, 5);
    resp_write_text(call->writer, "slave");
    resp_write_text(call->writer, primary.host);
    resp_write_int(call->writer, primary.port);
    resp_write_text(call->writer, !link ? "unknown" : link->number ? "connected" : "connect");
    resp_write_int(call->writer, link ? (int64_t)number_of(call, "replication.index") : -1);
}

static void write_sentinel_role(const struct admin_call *call)
{
    struct kv_reply row;
    size_t count = 0;
    for (size_t at = 0; admin_next_row(&call->replies[1].reply, &at, &row);)
        count++;
    resp_write_array(call->writer, 2);
    resp_write_text(call->writer, "sentinel");
    resp_write_array(call->writer, count);
    for (size_t at = 0; admin_next_row(&call->replies[1].reply, &at, &row);)
        resp_write_bulk(call->writer, kv_reply_text(&row, "name"));
}

static void format_role(const struct admin_call *call)
{
    const struct redis_topology topology = redis_topology_of(call->redis);
    if (call->redis->host->kind == REDIS_HOST_SENTINEL)
        write_sentinel_role(call);
    else if (topology.is_replica)
        write_replica_role(call, &topology);
    else
        write_primary_role(call);
}

void admin_role(const struct admin_call *call) { query_info(call, format_role); }

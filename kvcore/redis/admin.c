/* Dispatches the commands of admin.h, and implements the small ones. */
#include "kvcore/redis/admin.h"

#include "kvcore/os/clock.h"
#include "kvcore/redis/admin_internal.h"
#include "kvcore/redis/topology.h"
#include "kvcore/resp/command.h"
#include "kvcore/resp/glob.h"
#include "kvcore/text/duration.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>

enum { SLOWLOG_GET_DEFAULT = 10, NUMBER_BYTES = 24 };

/* --- CONFIG GET --- */

/* The settings that have matched so far. */
struct config_matches {
    struct resp_glob *globs;
    size_t glob_count, count;
    struct resp_writer pairs;
};

static void offer_setting(struct config_matches *matches, struct bytes name, struct bytes value)
{
    for (size_t i = 0; i < matches->glob_count; i++)
        if (resp_glob_match(&matches->globs[i], name)) {
            resp_write_bulk(&matches->pairs, name);
            resp_write_bulk(&matches->pairs, value);
            matches->count++;
            return;
        }
}

static void offer_number(struct config_matches *matches, const char *name, uint64_t number)
{
    char text[NUMBER_BYTES];
    snprintf(text, sizeof text, "%llu", (unsigned long long)number);
    offer_setting(matches, bytes_of(name), bytes_of(text));
}

static bool contains(const struct kv_field *field, const char *text)
{
    return field && memmem(field->text.data, field->text.len, text, strlen(text));
}

/* Offers one of the host's settings, and its equivalent in Redis if that has another name. */
static void offer_own_setting(const struct admin_call *call, struct config_matches *matches, struct bytes name,
                              struct bytes value)
{
    char text[NUMBER_BYTES];
    int64_t ms;
    if (bytes_equal(name, bytes_of("maxmemory")) || bytes_equal(name, bytes_of("maxmemory-policy")))
        return; /* `info` has the values in effect */
    if (bytes_equal(name, bytes_of("save")) && !contains(admin_field(call, "persistence.mode"), "snapshots"))
        value = bytes_of("");
    offer_setting(matches, name, value);
    if (bytes_equal(name, bytes_of("max-connections")))
        offer_setting(matches, bytes_of("maxclients"), value);
    snprintf(text, sizeof text, "%.*s", (int)value.len, value.len ? value.data : "");
    if (bytes_equal(name, bytes_of("slowlog-threshold")) && duration_parse(text, &ms) == 0)
        offer_number(matches, "slowlog-log-slower-than", (uint64_t)ms * 1000);
}

static void offer_settings(const struct admin_call *call, struct config_matches *matches)
{
    const struct kv_field *field;
    struct kv_reply row;
    for (size_t at = 0; admin_next_row(&call->replies[0].reply, &at, &row);)
        offer_own_setting(call, matches, kv_reply_text(&row, "name"), kv_reply_text(&row, "value"));
    if (call->redis->host->kind == REDIS_HOST_PROXY) /* it takes no snapshots, but redis-benchmark expects the name */
        offer_setting(matches, bytes_of("save"), bytes_of(""));
    if ((field = admin_field(call, "memory.max_bytes")))
        offer_number(matches, "maxmemory", field->number);
    if ((field = admin_field(call, "memory.policy")))
        offer_setting(matches, bytes_of("maxmemory-policy"), field->text);
    if (field) /* the store has replied */
        offer_setting(matches, bytes_of("appendonly"),
                      bytes_of(contains(admin_field(call, "persistence.mode"), "log") ? "yes" : "no"));
    offer_number(matches, "databases", RESP_DATABASES);
}

static void format_config(const struct admin_call *call)
{
    if (admin_forward_error(call->writer, &call->replies[0].reply))
        return;
    struct buf pairs = {0};
    struct config_matches matches = {.globs = malloc((call->count - 2) * sizeof *matches.globs), .pairs.out = &pairs};
    for (size_t i = 2; matches.globs && i < call->count; i++) {
        char *pattern = (char *)call->args[i].data; /* the query's own copy; names are matched without case */
        for (size_t at = 0; at < call->args[i].len; at++)
            pattern[at] = (char)tolower((unsigned char)pattern[at]);
        matches.glob_count += resp_glob_compile(&matches.globs[matches.glob_count], call->args[i]) == 0;
    }
    offer_settings(call, &matches);
    resp_write_map(call->writer, matches.count);
    resp_write_raw(call->writer, buf_bytes(&pairs));
    call->writer->failed |= !matches.globs || matches.pairs.failed;
    free(matches.globs);
    buf_close(&pairs);
}

static void get_config(const struct admin_call *call)
{
    const struct kv_request requests[] = {{.op = KV_OP_CONFIG, .name = bytes_of("get"), .value = bytes_of("*")},
                                          admin_info_request("memory"),
                                          admin_info_request("persistence")};
    if (call->count - 2 > RESP_ADMIN_ARGS_MAX)
        resp_write_error(call->writer, "ERR CONFIG GET takes at most %d patterns", RESP_ADMIN_ARGS_MAX);
    else
        admin_query(call, requests, sizeof requests / sizeof *requests, format_config);
}

/* --- SLOWLOG --- */

static void write_slow_request(struct resp_writer *writer, const struct kv_reply *row)
{
    const struct bytes command[] = {kv_reply_text(row, "operation"), kv_reply_text(row, "key")};
    struct bytes name = kv_reply_text(row, "client");
    if (name.len >= 5 && memcmp(name.data, "redis", 5) == 0) /* a Redis client's session is redis or redis:NAME */
        name = name.len > 5 && name.data[5] == ':' ? bytes_make(name.data + 6, name.len - 6) : bytes_of("");
    resp_write_array(writer, 6);
    resp_write_int(writer, (int64_t)kv_reply_number(row, "id"));
    resp_write_int(writer, (int64_t)(kv_reply_number(row, "time_ms") / 1000));
    resp_write_int(writer, (int64_t)kv_reply_number(row, "duration_us"));
    resp_write_command(writer, command, command[1].len ? 2 : 1);
    resp_write_bulk(writer, kv_reply_text(row, "address"));
    resp_write_bulk(writer, name);
}

static void format_slowlog(const struct admin_call *call)
{
    const struct kv_reply *rows = &call->replies[0].reply;
    struct kv_reply row;
    size_t count = 0;
    if (admin_forward_error(call->writer, rows))
        return;
    if (call->id == RESP_CMD_SLOWLOG_RESET) {
        resp_write_ok(call->writer);
        return;
    }
    for (size_t at = 0; admin_next_row(rows, &at, &row);)
        count++;
    if (call->id == RESP_CMD_SLOWLOG_LEN) {
        resp_write_int(call->writer, (int64_t)count);
        return;
    }
    resp_write_array(call->writer, count);
    for (size_t at = 0; admin_next_row(rows, &at, &row);)
        write_slow_request(call->writer, &row);
}

static void get_slowlog(const struct admin_call *call)
{
    int64_t limit = SLOWLOG_GET_DEFAULT;
    if (call->count > 3) {
        resp_write_error(call->writer,
                         "ERR unknown subcommand or wrong number of arguments for '%.*s'. Try SLOWLOG HELP.",
                         (int)call->args[1].len, call->args[1].data);
    } else if (call->count == 3 && (!resp_parse_int(call->args[2], &limit) || limit < -1)) {
        resp_write_error(call->writer, "ERR count should be greater than or equal to -1");
    } else {
        const struct kv_request request = {.op = KV_OP_SLOWLOG,
                                           .options = limit >= 0 && limit <= UINT32_MAX ? KV_OPT_LIMIT : 0,
                                           .limit = (uint32_t)limit};
        admin_query(call, &request, 1, format_slowlog);
    }
}

/* --- WAIT and TIME --- */

/* On a proxy, `info` describes the first shard. An embedded store has no such section, which is -EINVAL. */
static void format_wait(const struct admin_call *call)
{
    const struct kv_field *members = admin_field(call, "replication.in_sync");
    const struct kv_reply *reply = &call->replies[0].reply;
    if (reply->error == -EINVAL || !admin_forward_error(call->writer, reply))
        resp_write_int(call->writer, members && members->number ? (int64_t)members->number - 1 : 0);
}

/* The reply to a write has already waited for all in-sync replicas, so there is nothing left to wait for. */
static void wait_for_replicas(const struct admin_call *call)
{
    const struct kv_request request = admin_info_request("replication");
    int64_t replicas, timeout_ms;
    if (redis_topology_of(call->redis).is_replica)
        resp_write_error(call->writer, "ERR WAIT cannot be used with replica instances.");
    else if (!resp_parse_int(call->args[1], &replicas))
        resp_write_error(call->writer, "ERR value is not an integer or out of range");
    else if (!resp_parse_int(call->args[2], &timeout_ms))
        resp_write_error(call->writer, "ERR timeout is not an integer or out of range");
    else if (timeout_ms < 0)
        resp_write_error(call->writer, "ERR timeout is negative");
    else
        admin_query(call, &request, 1, format_wait);
}

static void write_time(struct resp_writer *writer)
{
    int64_t now_us = clock_real_ns(clock_system()) / 1000;
    resp_write_array(writer, 2);
    resp_write_bulk_int(writer, now_us / 1000000);
    resp_write_bulk_int(writer, now_us % 1000000);
}

bool redis_admin_execute(struct redis_conn *redis, const struct resp_spec *spec, const struct bytes *args, size_t count,
                         struct resp_writer *writer)
{
    const struct admin_call call = {.redis = redis, .id = spec->id, .args = args, .count = count, .writer = writer};
    switch (spec->id) {
    case RESP_CMD_INFO:
        admin_info(&call);
        break;
    case RESP_CMD_ROLE:
        admin_role(&call);
        break;
    case RESP_CMD_CONFIG_GET:
        get_config(&call);
        break;
    case RESP_CMD_SLOWLOG_GET:
        get_slowlog(&call);
        break;
    case RESP_CMD_SLOWLOG_LEN:
        admin_query(&call, &(struct kv_request){.op = KV_OP_SLOWLOG}, 1, format_slowlog);
        break;
    case RESP_CMD_SLOWLOG_RESET:
        admin_query(&call, &(struct kv_request){.op = KV_OP_SLOWLOG_RESET}, 1, format_slowlog);
        break;
    case RESP_CMD_WAIT:
        wait_for_replicas(&call);
        break;
    case RESP_CMD_TIME:
        write_time(writer);
        break;
    case RESP_CMD_READONLY:
    case RESP_CMD_READWRITE: /* unlike in Redis, also outside a cluster */
        redis->accepts_replica = spec->id == RESP_CMD_READONLY;
        resp_write_ok(writer);
        break;
    case RESP_CMD_CLIENT_ID:
    case RESP_CMD_CLIENT_GETNAME:
    case RESP_CMD_CLIENT_SETNAME:
    case RESP_CMD_CLIENT_SETINFO:
    case RESP_CMD_CLIENT_INFO:
    case RESP_CMD_CLIENT_LIST:
    case RESP_CMD_CLIENT_KILL:
        admin_client(&call);
        break;
    case RESP_CMD_ASKING:
    case RESP_CMD_CLUSTER_INFO:
    case RESP_CMD_CLUSTER_KEYSLOT:
    case RESP_CMD_CLUSTER_MYID:
    case RESP_CMD_CLUSTER_NODES:
    case RESP_CMD_CLUSTER_SHARDS:
    case RESP_CMD_CLUSTER_SLOTS:
        admin_cluster(&call);
        break;
    default:
        return false;
    }
    return true;
}

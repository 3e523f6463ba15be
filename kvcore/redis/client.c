/* The command CLIENT. LIST and KILL page through the operation `clients`, so they cover all sessions of a node,
 * including those of mounts.
 */
#include "kvcore/base/container_of.h"
#include "kvcore/redis/admin_internal.h"
#include "kvcore/redis/redis_internal.h"
#include "kvcore/resp/command.h"
#include "kvcore/rpc/fields.h"

#include <stdio.h>
#include <stdlib.h>

enum { PAGE_ROWS = 256 };

/* Selects sessions. An empty text or list matches all of them. */
struct filter {
    uint64_t ids[RESP_ADMIN_ARGS_MAX];
    size_t id_count;
    char address[64], user[USER_NAME_BYTES + 1];
    uint64_t skipped_id;
    bool is_redis_only, matches_none;
};

struct session_scan {
    struct redis_task task;
    struct filter filter;
    bool kills;
    bool is_short_form; /* CLIENT KILL ADDRESS, which replies OK instead of a count */
    bool is_listed;     /* the last page has arrived */
    uint64_t last_id;   /* of the last page */
    struct buf found;   /* the lines of LIST, or the ids of the sessions that are still to be killed */
    int64_t killed;
    uint64_t own_id; /* the session of this connection; 0 on a proxy, where it has none */
    bool kills_self; /* done last, and without `kill`, which would discard the reply */
};

void redis_add_client_fields(const struct redis_conn *redis, struct kv_fields *fields)
{
    fields_text(fields, "name", "%.255s", redis->name ? redis->name : "");
    fields_number(fields, "resp", redis->is_resp3 ? 3 : 2);
    fields_number(fields, "database", redis->database);
    fields_text(fields, "library", "%s", redis->library);
    fields_text(fields, "library_version", "%s", redis->library_version);
}

/* --- lines --- */

static int print_text(struct buf *line, const char *name, struct bytes text)
{
    size_t start = line->len + strlen(name);
    int rc = buf_printf(line, "%s%.*s", name, (int)text.len, text.len ? text.data : "");
    for (size_t i = start; rc == 0 && i < line->len; i++)
        if ((unsigned char)line->data[i] <= ' ') /* a native client's name may have spaces */
            line->data[i] = '_';
    return rc;
}

static struct bytes user_of(const struct kv_reply *row)
{
    struct bytes user = kv_reply_text(row, "user");
    return user.len ? user : bytes_of("default");
}

/* Prints a row of `clients`, without the fields that it lacks. */
static int print_line(struct buf *line, const struct kv_reply *row)
{
    const char *const names[][2] = {
        {" addr=", "address"},     {" name=", kv_reply_field(row, "name") ? "name" : "client"},
        {" age=", "age_s"},        {" idle=", "idle_s"},
        {" db=", "database"},      {" resp=", "resp"},
        {" lib-name=", "library"}, {" lib-ver=", "library_version"},
        {" tot-cmds=", "requests"}};
    int rc = buf_printf(line, "id=%llu", (unsigned long long)kv_reply_number(row, "session"));
    for (size_t i = 0; rc == 0 && i < sizeof names / sizeof *names; i++) {
        const struct kv_field *field = kv_reply_field(row, names[i][1]);
        if (field && field->text.data)
            rc = print_text(line, names[i][0], field->text);
        else if (field)
            rc = buf_printf(line, "%s%llu", names[i][0], (unsigned long long)field->number);
    }
    if (rc == 0)
        rc = print_text(line, " user=", user_of(row));
    return rc < 0 ? rc : buf_printf(line, "\n");
}

/* Needs no permission, and so cannot use the operation `clients`. */
static void describe_self(const struct admin_call *call)
{
    struct redis_conn *redis = call->redis;
    struct buf rows = {0}, text = {0}, line = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply row = {0};
    fields_number(&fields, "session", redis->host->client_id(redis));
    fields_text(&fields, "address", "%s", redis->auth->peer);
    fields_text(&fields, "user", "%s", redis->auth->user ? redis->auth->user->name : "");
    redis_add_client_fields(redis, &fields);
    call->writer->failed |= fields_finish(&fields, &row) < 0 || print_line(&line, &row) < 0;
    resp_write_verbatim(call->writer, buf_bytes(&line));
    buf_close(&rows);
    buf_close(&text);
    buf_close(&line);
}

/* --- LIST and KILL --- */

static bool matches(const struct filter *filter, const struct kv_reply *row)
{
    uint64_t id = kv_reply_number(row, "session");
    bool has_id = !filter->id_count;
    for (size_t i = 0; i < filter->id_count; i++)
        has_id |= filter->ids[i] == id;
    return has_id && !filter->matches_none && id != filter->skipped_id &&
           bytes_equal(kv_reply_text(row, "state"), bytes_of("connected")) &&
           (!filter->is_redis_only || kv_reply_field(row, "resp")) &&
           (!filter->address[0] || bytes_equal(kv_reply_text(row, "address"), bytes_of(filter->address))) &&
           (!filter->user[0] || bytes_equal(user_of(row), bytes_of(filter->user)));
}

static int add_page(struct session_scan *scan, const struct kv_reply *page)
{
    struct kv_reply row;
    size_t count = 0;
    int rc = 0;
    for (size_t at = 0; rc == 0 && admin_next_row(page, &at, &row); count++) {
        scan->last_id = kv_reply_number(&row, "session");
        if (!matches(&scan->filter, &row))
            continue;
        if (!scan->kills)
            rc = print_line(&scan->found, &row);
        else if (scan->last_id == scan->own_id)
            scan->kills_self = true;
        else
            rc = buf_append(&scan->found, &scan->last_id, sizeof scan->last_id);
    }
    scan->is_listed = count < PAGE_ROWS;
    return rc;
}

static void write_result(const struct session_scan *scan, struct resp_writer *writer)
{
    if (!scan->kills)
        resp_write_verbatim(writer, buf_bytes(&scan->found));
    else if (!scan->is_short_form)
        resp_write_int(writer, scan->killed);
    else if (scan->killed)
        resp_write_ok(writer);
    else
        resp_write_error(writer, "ERR No such client");
}

static int step_scan(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                     struct kv_request *ret_request, struct buf *out)
{
    struct session_scan *scan = container_of(task, struct session_scan, task);
    struct resp_writer writer = redis_writer(redis, out);
    if (reply && reply->error != -ENOENT && admin_forward_error(&writer, reply)) /* a session may have ended */
        return writer.failed ? -ENOMEM : 0;
    if (reply && scan->is_listed)
        scan->killed += !reply->error;
    else if (reply && add_page(scan, reply) < 0)
        return -ENOMEM;
    if (!scan->is_listed) {
        *ret_request = (struct kv_request){
            .op = KV_OP_CLIENTS, .options = KV_OPT_SINCE | KV_OPT_LIMIT, .offset = scan->last_id, .limit = PAGE_ROWS};
        return 1;
    }
    if (scan->kills && scan->found.len) {
        ret_request->op = KV_OP_KILL;
        scan->found.len -= sizeof ret_request->ticket;
        memcpy(&ret_request->ticket, scan->found.data + scan->found.len, sizeof ret_request->ticket);
        return 1;
    }
    scan->killed += scan->kills_self;
    write_result(scan, &writer);
    if (scan->kills_self)
        redis_finish(redis, 0);
    return writer.failed ? -ENOMEM : 0;
}

static void free_scan(struct redis_task *task)
{
    struct session_scan *scan = container_of(task, struct session_scan, task);
    buf_close(&scan->found);
    free(scan);
}

static bool reject(const struct admin_call *call, const char *text)
{
    resp_write_error(call->writer, "ERR %s", text);
    return false;
}

/* A text that is empty or does not fit belongs to no session. */
static void set_text(struct filter *filter, char *field, size_t field_bytes, struct bytes text)
{
    snprintf(field, field_bytes, "%.*s", (int)text.len, text.data);
    filter->matches_none |= !text.len || strlen(field) != text.len;
}

/* Connections between nodes are not distinguished, and nodes have no subscribers, so every session is "normal". */
static bool parse_type(const struct admin_call *call, struct bytes type, struct filter *filter)
{
    if (resp_arg_is(type, "master") || resp_arg_is(type, "replica") || resp_arg_is(type, "slave") ||
        resp_arg_is(type, "pubsub")) {
        filter->matches_none = true;
    } else if (!resp_arg_is(type, "normal")) {
        resp_write_error(call->writer, "ERR Unknown client type '%.*s'", (int)type.len, type.data);
        return false;
    }
    return true;
}

static bool parse_list(const struct admin_call *call, struct filter *filter)
{
    if (call->count == 4 && resp_arg_is(call->args[2], "type"))
        return parse_type(call, call->args[3], filter);
    if (call->count > 2 && (call->count == 3 || !resp_arg_is(call->args[2], "id")))
        return reject(call, "syntax error");
    for (size_t i = 3; i < call->count; i++) {
        int64_t id;
        if (filter->id_count == RESP_ADMIN_ARGS_MAX)
            return reject(call, "too many client IDs; omit them to list all clients");
        if (!resp_parse_int(call->args[i], &id))
            return reject(call, "Invalid client ID");
        filter->ids[filter->id_count++] = (uint64_t)id;
    }
    return true;
}

/* Killing a mount's session would release its locks, so that needs the session's id or address. */
static bool parse_kill(const struct admin_call *call, struct filter *filter)
{
    uint64_t own_id = call->redis->host->client_id(call->redis);
    if (call->count == 3) {
        set_text(filter, filter->address, sizeof filter->address, call->args[2]);
        return true;
    }
    if (call->count % 2)
        return reject(call, "syntax error");
    filter->skipped_id = own_id;
    for (const struct bytes *arg = call->args + 2; arg < call->args + call->count; arg += 2) {
        int64_t id;
        if (resp_arg_is(arg[0], "id")) {
            if (!resp_parse_int(arg[1], &id) || id <= 0)
                return reject(call, "client-id should be greater than 0");
            filter->ids[0] = (uint64_t)id;
            filter->id_count = 1;
        } else if (resp_arg_is(arg[0], "type")) {
            if (!parse_type(call, arg[1], filter))
                return false;
        } else if (resp_arg_is(arg[0], "addr")) {
            set_text(filter, filter->address, sizeof filter->address, arg[1]);
        } else if (resp_arg_is(arg[0], "user")) {
            set_text(filter, filter->user, sizeof filter->user, arg[1]);
        } else if (resp_arg_is(arg[0], "skipme") && (resp_arg_is(arg[1], "yes") || resp_arg_is(arg[1], "no"))) {
            filter->skipped_id = resp_arg_is(arg[1], "yes") ? own_id : 0;
        } else {
            return reject(call, "syntax error");
        }
    }
    filter->is_redis_only = !filter->id_count && !filter->address[0];
    return true;
}

static void start_scan(const struct admin_call *call)
{
    struct filter filter = {0};
    bool kills = call->id == RESP_CMD_CLIENT_KILL;
    if (!(kills ? parse_kill : parse_list)(call, &filter))
        return;
    struct session_scan *scan = malloc(sizeof *scan);
    if (!scan) {
        call->writer->failed = true;
        return;
    }
    *scan = (struct session_scan){.task = {.step = step_scan, .free = free_scan},
                                  .filter = filter,
                                  .kills = kills,
                                  .is_short_form = call->count == 3};
    if (call->redis->host->kind == REDIS_HOST_NODE)
        scan->own_id = call->redis->host->client_id(call->redis);
    redis_conn_start_task(call->redis, &scan->task);
}

/* --- this connection --- */

static void set_name(const struct admin_call *call)
{
    int rc = redis_conn_set_name(call->redis, call->args[2]);
    call->writer->failed |= rc == -ENOMEM;
    if (rc < 0)
        reject(call, "Client names cannot contain spaces, newlines or special characters.");
    else
        resp_write_ok(call->writer);
}

static void set_library(const struct admin_call *call)
{
    struct redis_conn *redis = call->redis;
    const struct bytes option = call->args[2], value = call->args[3];
    bool is_name = resp_arg_is(option, "lib-name"), is_printable = true;
    for (size_t i = 0; i < value.len; i++)
        is_printable &= value.data[i] >= '!' && value.data[i] <= '~';
    if (!is_name && !resp_arg_is(option, "lib-ver")) {
        resp_write_error(call->writer, "ERR Unrecognized option '%.*s'", (int)option.len, option.data);
    } else if (!is_printable) {
        resp_write_error(call->writer, "ERR %.*s cannot contain spaces, newlines or special characters.",
                         (int)option.len, option.data);
    } else {
        snprintf(is_name ? redis->library : redis->library_version,
                 is_name ? sizeof redis->library : sizeof redis->library_version, "%.*s", (int)value.len, value.data);
        resp_write_ok(call->writer);
    }
}

void admin_client(const struct admin_call *call)
{
    switch (call->id) {
    case RESP_CMD_CLIENT_ID:
        resp_write_int(call->writer, (int64_t)call->redis->host->client_id(call->redis));
        break;
    case RESP_CMD_CLIENT_GETNAME:
        if (call->redis->name)
            resp_write_text(call->writer, call->redis->name);
        else
            resp_write_null(call->writer);
        break;
    case RESP_CMD_CLIENT_SETNAME:
        set_name(call);
        break;
    case RESP_CMD_CLIENT_SETINFO:
        set_library(call);
        break;
    case RESP_CMD_CLIENT_INFO:
        describe_self(call);
        break;
    default:
        start_scan(call);
    }
}

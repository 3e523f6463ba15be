/* AUTH, HELLO and the name of a connection. kvcore/auth checks the password, possibly later; the connection's input is
 * paused until then. The user "default" stands for the server's own password. */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/redis/topology.h"

#include <stdlib.h>

/* --- names --- */

static bool is_valid_name(struct bytes name)
{
    for (size_t i = 0; i < name.len; i++)
        if (name.data[i] < '!' || name.data[i] > '~')
            return false;
    return name.len <= REDIS_NAME_BYTES_MAX;
}

int redis_conn_set_name(struct redis_conn *redis, struct bytes name)
{
    if (!is_valid_name(name))
        return -EINVAL;
    char *copy = name.len ? strndup(name.data, name.len) : NULL;
    if (name.len && !copy)
        return -ENOMEM;
    free(redis->name);
    redis->name = copy;
    if (redis->host->on_name)
        redis->host->on_name(redis);
    return 0;
}

/* --- completion --- */

static void write_field(struct resp_writer *writer, const char *name, const char *value)
{
    resp_write_text(writer, name);
    resp_write_text(writer, value);
}

static void complete_hello(struct redis_conn *redis, struct resp_writer *writer)
{
    const struct redis_login *login = &redis->state->login;
    bool is_sentinel = redis->host->kind == REDIS_HOST_SENTINEL;
    if (login->sets_name)
        writer->failed |= redis_conn_set_name(redis, buf_bytes(&login->name)) < 0;
    redis->is_resp3 = login->hello_version == 3;
    writer->version = login->hello_version;
    resp_write_map(writer, is_sentinel ? 6 : 7);
    write_field(writer, "server", "redis");
    write_field(writer, "version", REDIS_VERSION);
    resp_write_text(writer, "proto");
    resp_write_int(writer, login->hello_version);
    resp_write_text(writer, "id");
    resp_write_int(writer, (int64_t)redis->host->client_id(redis));
    write_field(writer, "mode", redis_mode_of(redis));
    if (!is_sentinel)
        write_field(writer, "role", redis_topology_of(redis).is_replica ? "replica" : "master");
    resp_write_text(writer, "modules");
    resp_write_array(writer, 0);
}

/* Replies to the AUTH or HELLO. `rc` is the result of the password check. */
static void complete_login(struct redis_conn *redis, int rc)
{
    struct redis_login *login = &redis->state->login;
    struct resp_writer writer = redis_writer(redis, redis_reply_begin(redis, login->id));
    if (rc == KV_BUSY)
        resp_write_error(&writer, "TRYAGAIN too many wrong passwords from this address; try again");
    else if (rc == -EAGAIN)
        resp_write_error(&writer, "TRYAGAIN this server has not fetched the store's users yet");
    else if (rc < 0)
        resp_write_error(&writer, "WRONGPASS invalid username-password pair or user is disabled.");
    else if (login->hello_version)
        complete_hello(redis, &writer);
    else
        resp_write_ok(&writer);
    if (rc == -ENOMEM || writer.failed || redis_reply_end(redis, login->id, writer.out) < 0)
        conn_close(redis->conn, -ENOMEM);
    buf_close(&login->name);
    *login = (struct redis_login){0};
    redis_update_pause(redis);
}

static void on_checked(struct auth_conn *client, int rc, const struct user *user)
{
    (void)user;
    complete_login(container_of(client->conn->reader, struct redis_conn, reader), rc);
}

/* Takes over the reply to the command that is being executed. */
static void begin_login(struct redis_conn *redis)
{
    redis->state->login.id = redis->last_id;
    redis->state->login.is_pending = redis->state->is_reply_postponed = true;
}

static void check_password(struct redis_conn *redis, struct bytes user, struct bytes password)
{
    bool is_default = bytes_equal(user, bytes_of("default"));
    begin_login(redis);
    if (!auth_requirements_of(redis->auth).password || !user.len) /* to kvcore/auth, no name is the default user */
        complete_login(redis, is_default ? 0 : KV_NOAUTH);
    else
        auth_login(redis->auth, is_default ? bytes_of("") : user, password, on_checked);
    redis_update_pause(redis);
}

/* --- commands --- */

void redis_auth(const struct redis_command *command)
{
    const struct bytes *args = command->args;
    if (command->count > 3)
        resp_write_error(command->writer, "ERR syntax error");
    else if (command->count == 3)
        check_password(command->redis, args[1], args[2]);
    else if (auth_requirements_of(command->redis->auth).password)
        check_password(command->redis, bytes_of("default"), args[1]);
    else
        resp_write_error(command->writer, "ERR AUTH <password> called without any password configured for the default "
                                          "user. Are you sure your configuration is correct?");
}

struct hello_options {
    int64_t version;
    const struct bytes *credentials; /* the user and the password, or NULL */
    const struct bytes *name;
};

/* Returns false after writing an error reply. */
static bool parse_hello(const struct redis_command *command, struct hello_options *options)
{
    enum { QUOTED_BYTES_MAX = 128 };
    const struct bytes *args = command->args;
    struct resp_writer *writer = command->writer;
    if (command->count > 1 && !resp_parse_int(args[1], &options->version)) {
        resp_write_error(writer, "ERR Protocol version is not an integer or out of range");
        return false;
    }
    if (options->version != 2 && options->version != 3) {
        resp_write_error(writer, "NOPROTO unsupported protocol version");
        return false;
    }
    for (size_t i = 2; i < command->count; i += 2) {
        if (resp_arg_is(args[i], "auth") && i + 2 < command->count) {
            options->credentials = &args[++i];
        } else if (resp_arg_is(args[i], "setname") && i + 1 < command->count) {
            options->name = &args[i + 1];
        } else {
            resp_write_error(writer, "ERR Syntax error in HELLO option '%.*s'",
                             args[i].len < QUOTED_BYTES_MAX ? (int)args[i].len : QUOTED_BYTES_MAX, args[i].data);
            return false;
        }
    }
    if (!options->name || is_valid_name(*options->name))
        return true;
    resp_write_error(writer, "ERR Client names cannot contain spaces, newlines or special characters.");
    return false;
}

void redis_hello(const struct redis_command *command)
{
    struct redis_conn *redis = command->redis;
    struct redis_login *login = &redis->state->login;
    struct hello_options options = {.version = command->writer->version};
    if (!parse_hello(command, &options))
        return;
    if (!options.credentials && !redis->auth->is_authenticated) {
        resp_write_error(command->writer,
                         "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH "
                         "<user> <pass> option can be used to authenticate the client and select the RESP protocol "
                         "version at the same time");
        return;
    }
    login->hello_version = (int)options.version;
    login->sets_name = options.name;
    if (options.name && buf_append(&login->name, options.name->data, options.name->len) < 0) {
        command->writer->failed = true;
    } else if (options.credentials) {
        check_password(redis, options.credentials[0], options.credentials[1]);
    } else {
        begin_login(redis);
        complete_login(redis, 0);
    }
}

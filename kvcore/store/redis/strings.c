/* The commands that read or replace whole values. A command that does both appends the old value to its reply first,
 * so that it changes nothing if that value does not fit. */
#include "kvcore/store/redis/expiry.h"
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/plan.h"
#include "kvcore/store/redis/value.h"

int redis_GET(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_value_find(call, 0, &key);
    return rc < 0 ? rc : redis_reply_value(call, key.inode);
}

int redis_MGET(struct redis_call *call)
{
    struct redis_key key;
    int rc = 0;
    resp_write_array(&call->out, call->path_count);
    for (size_t i = 0; rc == 0 && i < call->path_count; i++) {
        rc = redis_value_find(call, i, &key);
        if (rc == 0)
            rc = redis_reply_value(call, key.inode);
    }
    return rc;
}

int redis_GETDEL(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_value_find(call, 0, &key);
    if (rc == 0)
        rc = redis_reply_value(call, key.inode);
    return rc == 0 && key.inode ? redis_key_remove(call, &key) : rc;
}

int redis_DELIFEQ(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_key_find(call, call->paths, &key);
    if (rc < 0)
        return rc;
    bool is_equal = redis_value_equals(key.inode, call->argv[2]);
    resp_write_int(&call->out, is_equal);
    return is_equal ? redis_key_remove(call, &key) : 0;
}

/* --- the options of SET and GETEX --- */

enum condition { ALWAYS, IF_MISSING, IF_EXISTS, IF_EQUAL };
enum expiry_option { EXPIRY_NONE, EXPIRY_KEEPTTL, EXPIRY_PERSIST, EXPIRY_EX, EXPIRY_PX, EXPIRY_EXAT, EXPIRY_PXAT };

static const struct {
    const char *keyword;
    unsigned time_flags;
} expiry_options[] = {
    [EXPIRY_KEEPTTL] = {"keepttl", 0},
    [EXPIRY_PERSIST] = {"persist", 0},
    [EXPIRY_EX] = {"ex", 0},
    [EXPIRY_PX] = {"px", REDIS_TIME_MS},
    [EXPIRY_EXAT] = {"exat", REDIS_TIME_UNIX},
    [EXPIRY_PXAT] = {"pxat", REDIS_TIME_MS | REDIS_TIME_UNIX},
};

struct set_options {
    enum condition condition;
    enum expiry_option expiry;
    struct bytes expected, time; /* the arguments of IFEQ and of the expiry option */
    bool replies_old;
};

/* Returns how many of the `left` arguments an expiry option takes, or 0 if it is unknown, incomplete or in conflict
 * with an earlier one. Repeating an option is no conflict. */
static size_t parse_expiry_option(const struct bytes *arg, size_t left, struct set_options *options)
{
    enum expiry_option option = EXPIRY_PXAT;
    while (option != EXPIRY_NONE && !resp_arg_is(*arg, expiry_options[option].keyword))
        option--;
    size_t taken = option >= EXPIRY_EX ? 2 : 1;
    if (option == EXPIRY_NONE || taken > left || (options->expiry != EXPIRY_NONE && options->expiry != option))
        return 0;
    options->expiry = option;
    options->time = arg[taken - 1];
    return taken;
}

/* Adds one option of SET to `options`. Returns how many of the `left` arguments it takes, or 0 if it is unknown,
 * incomplete or in conflict with an earlier one. */
static size_t parse_set_option(const struct bytes *arg, size_t left, struct set_options *options)
{
    if (resp_arg_is(*arg, "get")) {
        options->replies_old = true;
        return 1;
    }

    enum condition condition = resp_arg_is(*arg, "nx")     ? IF_MISSING
                               : resp_arg_is(*arg, "xx")   ? IF_EXISTS
                               : resp_arg_is(*arg, "ifeq") ? IF_EQUAL
                                                           : ALWAYS;
    if (condition == ALWAYS)
        return parse_expiry_option(arg, left, options);

    /* NX and XX may be repeated, but IFEQ may not. */
    size_t taken = condition == IF_EQUAL ? 2 : 1;
    bool conflicts = options->condition != ALWAYS && (options->condition != condition || condition == IF_EQUAL);
    if (taken > left || conflicts)
        return 0;

    options->condition = condition;
    options->expected = arg[taken - 1];
    return taken;
}

static int parse_options(struct redis_call *call, struct set_options *options)
{
    bool is_set = call->spec->id == RESP_CMD_SET;
    for (size_t at = is_set ? 3 : 2, taken; at < call->argc; at += taken) {
        taken = (is_set ? parse_set_option : parse_expiry_option)(&call->argv[at], call->argc - at, options);
        if (taken == 0 || options->expiry == (is_set ? EXPIRY_PERSIST : EXPIRY_KEEPTTL))
            return redis_fail_syntax(call);
    }
    return 0;
}

static int expiry_of(struct redis_call *call, const struct set_options *options, int64_t *ret_expires_ns)
{
    if (options->expiry >= EXPIRY_EX)
        return redis_parse_expiry(call, options->time, expiry_options[options->expiry].time_flags | REDIS_TIME_POSITIVE,
                                  ret_expires_ns);
    *ret_expires_ns = options->expiry == EXPIRY_KEEPTTL ? REDIS_KEEP_EXPIRY : REDIS_NO_EXPIRY;
    return 0;
}

int redis_GETEX(struct redis_call *call)
{
    struct set_options options = {0};
    struct redis_key key;
    int64_t expires_ns;
    int rc = parse_options(call, &options);
    if (rc != 0)
        return rc;
    rc = redis_value_find(call, 0, &key);
    if (rc == 0)
        rc = redis_reply_value(call, key.inode);
    if (rc < 0 || !key.inode || options.expiry == EXPIRY_NONE)
        return rc;
    rc = expiry_of(call, &options, &expires_ns);
    return rc < 0 ? rc : redis_value_expire(call, &key, expires_ns);
}

/* --- SET and its variants --- */

static bool condition_holds(const struct set_options *options, const struct inode *file)
{
    if (options->condition == IF_EQUAL)
        return redis_value_equals(file, options->expected);
    return options->condition == ALWAYS || (options->condition == IF_EXISTS) == (file != NULL);
}

static int set(struct redis_call *call, struct bytes value, const struct set_options *options)
{
    struct redis_key key;
    int64_t expires_ns;
    int rc = expiry_of(call, options, &expires_ns);
    if (rc == 0)
        rc = options->replies_old ? redis_value_find(call, 0, &key) : redis_key_find(call, call->paths, &key);
    if (rc < 0)
        return rc;
    bool applies = condition_holds(options, key.inode);
    if (options->replies_old)
        rc = redis_reply_value(call, key.inode);
    else if (call->spec->id == RESP_CMD_SETNX)
        resp_write_int(&call->out, applies);
    else if (applies)
        resp_write_ok(&call->out);
    else
        resp_write_null(&call->out);
    return rc == 0 && applies ? redis_value_set(call, &key, value, expires_ns) : rc;
}

int redis_SET(struct redis_call *call)
{
    struct set_options options = {0};
    int rc = call->argc > 3 ? parse_options(call, &options) : 0;
    return rc < 0 ? rc : set(call, call->argv[2], &options);
}

int redis_SETNX(struct redis_call *call)
{
    return set(call, call->argv[2], &(struct set_options){.condition = IF_MISSING});
}

int redis_SETEX(struct redis_call *call)
{
    enum expiry_option expiry = call->spec->id == RESP_CMD_SETEX ? EXPIRY_EX : EXPIRY_PX;
    return set(call, call->argv[3], &(struct set_options){.expiry = expiry, .time = call->argv[2]});
}

int redis_GETSET(struct redis_call *call)
{
    return set(call, call->argv[2], &(struct set_options){.replies_old = true});
}

/* MSET and MSETNX. Checks and admits all keys before it sets the first, so that either all change or none. MSETNX
 * replies 0, and sets nothing, if any key exists. */
int redis_MSET(struct redis_call *call)
{
    bool only_missing = call->spec->id == RESP_CMD_MSETNX;
    struct redis_key key;
    if (call->argc % 2 == 0)
        return redis_fail(call, "ERR wrong number of arguments for '%s' command", call->spec->name);

    struct redis_plan plan = redis_plan_begin(call);
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < call->path_count; i++) {
        rc = redis_key_find(call, &call->paths[i], &key);
        if (rc == 0 && only_missing && key.inode) {
            resp_write_int(&call->out, 0);
            return 0;
        }
        if (rc == 0)
            rc = redis_plan_set(&plan, &key, call->argv[2 + 2 * i].len);
    }
    if (rc == 0)
        rc = redis_plan_admit(&plan);

    /* Creating a key may move other inodes (key.h), so each key is looked up a second time, from the batch's start. */
    call->exec->tree->batch.next = 0;
    for (size_t i = 0; rc == 0 && i < call->path_count; i++) {
        rc = redis_key_find(call, &call->paths[i], &key);
        if (rc == 0)
            rc = redis_value_set(call, &key, call->argv[2 + 2 * i], REDIS_NO_EXPIRY);
    }

    /* After an error, exec_resp.c discards this reply. */
    if (only_missing)
        resp_write_int(&call->out, 1);
    else
        resp_write_ok(&call->out);
    return rc;
}

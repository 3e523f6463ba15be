#include "kvcore/cli/common/key_ambiguity.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/cli/common/prompt.h"
#include "kvcore/containers/key.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { IN_FLIGHT_MAX = 256, WARNINGS_MAX = 5 };
enum { QUERY_WAIT_MS = 1000 }; /* the queries keep a finished command running until this long after their start */

/* An operand that names another key if it is read as a path. */
struct candidate {
    struct kv_call call;
    char *key;
    char *queried_key; /* the operand is ambiguous if this key exists, or if this is NULL */
    bool is_ambiguous;
};

/* A process runs one command, so it has one check. */
static struct {
    struct cli *cli;
    struct cli *sender; /* whose connection carries the queries, or NULL */
    struct key_usage usage;
    struct candidate *candidates;
    size_t count, sent, in_flight, warnings;
    bool has_started;
    int64_t deadline_ms;
    uv_timer_t timer;
    struct kv_reply failure; /* the last reply that shows an unreachable store */
} check;

static char *copy_text(const char *text)
{
    char *copy = strdup(text);
    CHECK(copy);
    return copy;
}

/* Returns the key whose existence shows that the user may have meant the file, or NULL if the path itself shows it. */
static char *find_queried_key(const char *key, const char *file_key)
{
    struct mount_path mount;
    if (check.usage.expects_existing)
        return copy_text(file_key);
    char *first = copy_text(key); /* the rest of the path may be about to be created */
    first[strcspn(first, "/")] = '\0';
    bool is_inside = mount_path_probe(first, &mount) && !mount.is_mountpoint;
    free(first);
    return is_inside ? copy_text(mount.key) : NULL;
}

static void warn(struct candidate *candidate)
{
    char dir[PATH_MAX];
    candidate->is_ambiguous = true;
    if (++check.warnings > WARNINGS_MAX)
        return;
    if (!getcwd(dir, sizeof dir) || !dir[1])
        dir[0] = '\0';
    cli_error(check.cli, "warning: '%s' is the key in the store's root; for the file here, use %s/%s", candidate->key,
              dir, candidate->key);
}

/* A removal cannot be undone, so there a failed query counts as a file that exists. */
static void record_reply(struct candidate *candidate, const struct kv_reply *reply)
{
    bool is_missing = reply->error == -ENOENT || reply->error == -ENOTDIR;
    if (cli_is_unreachable(reply->error))
        check.failure = *reply;
    if (!reply->error || (check.usage.removes && !is_missing))
        warn(candidate);
}

static bool may_send_query(void)
{
    if (!check.sender)
        return false;
    if (check.failure.error)
        return false; /* the store is unreachable */
    return check.in_flight < IN_FLIGHT_MAX;
}

static void send_queries(void)
{
    while (check.sent < check.count && may_send_query()) {
        struct candidate *candidate = &check.candidates[check.sent++];
        if (!candidate->queried_key)
            continue;
        const struct kv_request stat = {.op = KV_OP_STAT, .inode = cli_ref(candidate->queried_key)};
        const struct kv_reply *reply = backend_submit(client_backend(check.sender->client), &stat, &candidate->call);
        if (reply)
            record_reply(candidate, reply);
        else
            check.in_flight++;
    }
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    check.in_flight--;
    record_reply(container_of(call, struct candidate, call), reply);
    send_queries();
    if (check.sender)
        cli_wake(check.sender);
}

static void on_deadline(uv_timer_t *timer)
{
    (void)timer;
    check.deadline_ms = 0;
    cli_wake(check.sender);
}

/* Returns whether a valid key is also the relative path of another key's file. */
static bool is_path_of_other_key(const char *key, struct mount_path *ret_mount)
{
    if (!mount_path_probe(key, ret_mount) || ret_mount->is_redis)
        return false;
    return strcmp(ret_mount->key, key) != 0;
}

static void add_if_candidate(const char *operand)
{
    struct mount_path mount;
    char *key = args_directory(copy_text(operand));
    bool is_key = key[0] && key_check(bytes_of(key), NULL) == 0;
    if (!is_key || !is_path_of_other_key(key, &mount)) {
        free(key);
        return;
    }
    struct candidate *candidate = &check.candidates[check.count++];
    *candidate =
        (struct candidate){.call.on_reply = on_reply, .key = key, .queried_key = find_queried_key(key, mount.key)};
    if (!candidate->queried_key)
        warn(candidate);
}

/* Returns whether the command would remove an ambiguous key. Exits if the store is unreachable. */
static bool removes_ambiguous_key(struct cli *cli)
{
    struct kv_attr attr;
    if (cli_connect(cli, KV_OP_STAT) < 0)
        return true;
    while (check.in_flight)
        cli_wait(cli);
    if (check.failure.error)
        exit(cli_check(cli, NULL, &check.failure));
    for (size_t i = 0; i < check.count; i++)
        if (check.candidates[i].is_ambiguous && cli_stat(cli, check.candidates[i].key, 0, &attr) != -ENOENT)
            return true;
    return false;
}

void key_ambiguity_start(struct cli *cli)
{
    if (!check.count || check.has_started)
        return;
    check.has_started = true;
    check.sender = cli;
    check.deadline_ms = clock_now_ms() + QUERY_WAIT_MS;
    send_queries();
}

/* Waits briefly for the remaining replies. */
static void finish_queries(struct cli *cli)
{
    if (cli != check.sender)
        return;
    int64_t left_ms = check.deadline_ms - clock_now_ms();
    if (check.in_flight && left_ms > 0) {
        uv_update_time(cli->loop);
        uv_timer_init(cli->loop, &check.timer);
        uv_timer_start(&check.timer, on_deadline, (uint64_t)left_ms, 0);
        while (check.in_flight && check.deadline_ms)
            cli_wait(cli);
        uv_close((uv_handle_t *)&check.timer, NULL);
    }
    check.sender = NULL;
    if (check.warnings > WARNINGS_MAX)
        cli_error(check.cli, "warning: the same applies to %zu more keys", check.warnings - WARNINGS_MAX);
}

void key_ambiguity_check(struct cli *cli, char *const *operands, int count, struct key_usage usage)
{
    if (!count || check.candidates)
        return;
    cli->on_connect = key_ambiguity_start;
    cli->on_disconnect = finish_queries;
    check.cli = cli;
    check.usage = usage;
    check.candidates = calloc((size_t)count, sizeof *check.candidates);
    CHECK(check.candidates);
    for (int i = 0; i < count; i++)
        add_if_candidate(operands[i]);
    if (!check.count)
        return;
    bool may_ask = usage.removes && prompt_is_possible(); /* only a removal on a terminal waits for the queries */
    if (!may_ask || !removes_ambiguous_key(cli))
        return;
    if (prompt_confirm(cli, "continue with the key in the store's root?") != EXIT_OK)
        exit(EXIT_NO);
}

/* Persistence commands: snapshot, sync. */
#include "kvcore/base/error.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/shards.h"
#include "kvcore/text/progress.h"

#include <inttypes.h>
#include <stdio.h>

enum { POLL_MS = 20, IDLE_POLLS_MAX = 500 / POLL_MS };

/* Requests the snapshot again. A node drops a pending request when it restarts or reloads its store, and after a
 * failover the client may be connected to another node. Lowers *index if the node has truncated its log. */
static int request_again(struct cli *cli, uint64_t *index)
{
    const struct kv_reply *reply = cli_call(cli, &(struct kv_request){.op = KV_OP_SNAPSHOT});
    if (reply->error == KV_LOADING)
        return EXIT_OK;
    if (reply->error == 0 && reply->uint < *index)
        *index = reply->uint;
    return cli_check(cli, NULL, reply);
}

/* Waits until a snapshot includes *index. Reports an error if a snapshot fails during the wait. */
static int await_snapshot(struct cli *cli, uint64_t *index)
{
    struct kv_request request = {.op = KV_OP_INFO, .name = bytes_of("persistence")};
    struct progress bar;
    uint64_t failed_before = 0;
    unsigned idle_polls = 0;
    int exit_code = EXIT_OK;
    progress_begin(&bar, "snapshot", false);
    for (bool first = true; exit_code == EXIT_OK; first = false) {
        const struct kv_reply *info = cli_call(cli, &request);
        exit_code = cli_check(cli, NULL, info);
        if (exit_code || kv_reply_number(info, "persistence.snapshot_index") >= *index)
            break;
        uint64_t failed = kv_reply_number(info, "persistence.snapshots_failed");
        failed_before = first || failed < failed_before ? failed : failed_before;
        if (failed > failed_before) {
            progress_clear(&bar);
            cli_error(cli, "the snapshot failed; see the server's log and `kv info persistence` for the cause");
            return EXIT_FAILED;
        }
        progress_show_bar(&bar, kv_reply_number(info, "persistence.snapshot_done"),
                          kv_reply_number(info, "persistence.snapshot_total"));
        idle_polls = kv_reply_number(info, "persistence.snapshot_running") ? 0 : idle_polls + 1;
        if (idle_polls && idle_polls % IDLE_POLLS_MAX == 0)
            exit_code = request_again(cli, index);
        uv_sleep(POLL_MS);
    }
    progress_clear(&bar);
    return exit_code;
}

/* Requests a snapshot and prints its index, after `address` unless that is "" (a single node). With --json and an
 * address, adds the index to `all` instead. */
static int take_snapshot(struct cli *cli, bool wait, const char *address, json_t *all)
{
    struct kv_request request = {.op = KV_OP_SNAPSHOT};
    const struct kv_reply *reply = cli_call(cli, &request);
    uint64_t index = reply->uint;
    int exit_code = cli_check(cli, NULL, reply);
    if (exit_code == EXIT_OK && wait)
        exit_code = await_snapshot(cli, &index);
    if (exit_code == EXIT_OK && *address && cli->json)
        json_object_set_new(all, address, json_integer((json_int_t)index));
    else if (exit_code == EXIT_OK)
        printf("%s%s%" PRIu64 "\n", address, *address ? " " : "", index);
    return exit_code;
}

/* Requests a snapshot from every shard, continuing after failures. */
static int take_snapshots(struct cli *cli, bool wait)
{
    struct shards shards;
    json_t *all = json_object();
    int worst = shards_begin(&shards, cli);
    while (shards_next(&shards))
        worst = cli_worst(worst, take_snapshot(cli, wait, shards.address, all));
    if (cli->json && shards.map)
        output_json(json_incref(all));
    json_decref(all);
    shards_end(&shards);
    return worst;
}

int run_snapshot(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {
        {"wait", no_argument, NULL, 'w'}, {"all", no_argument, NULL, 'a'}, ARGS_COMMON};
    struct args args;
    bool wait = false, all = cli->address.by_hash;
    args_begin(&args, cli, argc, argv, "w", options);
    for (int option; (option = args_next(&args)) != ARGS_END;) {
        wait |= option == 'w';
        all |= option == 'a';
    }
    args_expect(&args, 0, 0);
    return all ? take_snapshots(cli, wait) : take_snapshot(cli, wait, "", NULL);
}

int run_sync(struct cli *cli, int argc, char **argv)
{
    struct args args;
    args_parse_operands(&args, cli, argc, argv, 0, 0);
    struct kv_request request = {.op = KV_OP_SYNC};
    int exit_code = cli_check(cli, NULL, cli_call(cli, &request));
    if (exit_code == EXIT_OK)
        cli_print_done(cli);
    return exit_code;
}

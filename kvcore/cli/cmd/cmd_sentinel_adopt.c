/* kv sentinel adopt: lets a new shard take the name of one whose data is lost.
 *
 * The command replaces the recorded membership with a tombstone, which fences the former members. The sentinels then
 * enroll the shard that they find at the configured addresses. The membership is read before the members are checked,
 * so the compare-and-swap fails if the former shard has changed in between.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/sentinels.h"
#include "kvcore/os/random.h"
#include "kvcore/status/row.h"
#include "kvcore/topology/membership.h"

#include <stdio.h>

/* Reads the shard's register, after a compare-and-swap to `next` unless that is NULL. Returns an exit code. */
static int call_register(struct cli *cli, const struct membership *next, struct membership *ret_stored)
{
    struct register_request request = {.expected = next ? next->config.version - 1 : 0};
    struct register_value value;
    struct buf bytes = {0}, encoded = {0};
    snprintf(request.name, sizeof request.name, "%s", cli->address.monitor);
    CHECK(!next || membership_to_value(next, random_nonzero(), &bytes, &request.value) == 0);
    CHECK(register_request_encode(&encoded, &request) == 0);
    const struct kv_reply *reply =
        cli_call(cli, &(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&encoded)});
    buf_close(&bytes);
    buf_close(&encoded);
    int exit_code = cli_check(cli, NULL, reply);
    if (exit_code != EXIT_OK)
        return exit_code;
    if (register_value_decode(kv_reply_bytes(reply), &value) == 0 && membership_from_value(&value, ret_stored) == 0)
        return EXIT_OK;
    cli_error(cli, "'%s' is not a shard that this kvfs can read; `kv sentinel status` shows the names", request.name);
    return EXIT_FAILED;
}

/* `row` is from the reply to `nodes`. Prints the reason if the member must not be abandoned. */
static bool can_abandon(struct cli *cli, const json_t *row, bool force)
{
    const char *address = row_text(row, "address");
    bool is_replaced = !address[0] || json_object_get(row, "other_store");
    if (json_object_get(row, "in_cluster"))
        cli_error(cli, "this shard is part of a cluster: replace it with `kv cluster add --force ADDRESS`");
    else if (!is_replaced && !row_is(row, "state", "silent"))
        cli_error(cli, "%s is running with the shard's data: to abandon the data, stop it first", address);
    else if (!is_replaced && !force)
        cli_error(cli, "%s may still have the shard's data: start it, or make sure that it is stopped and add --force",
                  address);
    else
        return true;
    return false;
}

static int check_members(struct cli *cli, const struct membership *stored, bool force)
{
    json_t *rows = NULL;
    int exit_code = sentinels_query(cli, KV_OP_NODES, &rows);
    if (exit_code == EXIT_OK && stored->shard && json_array_size(rows) != stored->config.count) {
        cli_error(cli, "the sentinel has not read the shard's members yet; try again");
        exit_code = EXIT_FAILED;
    }
    for (size_t i = 0; exit_code == EXIT_OK && i < json_array_size(rows); i++)
        exit_code = can_abandon(cli, json_array_get(rows, i), force) ? EXIT_OK : EXIT_FAILED;
    json_decref(rows);
    return exit_code;
}

static int abandon_shard(struct cli *cli, bool force)
{
    struct membership stored;
    int exit_code = call_register(cli, NULL, &stored);
    if (exit_code == EXIT_OK)
        exit_code = check_members(cli, &stored, force);
    if (exit_code != EXIT_OK)
        return exit_code;
    if (!stored.config.version) {
        cli_error(cli, "the sentinels have recorded no shard under this name; see `kv sentinel status`");
        return EXIT_FAILED;
    }
    uint64_t former = stored.shard;
    if (!former)
        return EXIT_OK;
    membership_make_tombstone(&stored);
    exit_code = call_register(cli, &stored, &stored);
    if (exit_code != EXIT_OK || stored.shard != former)
        return exit_code;
    cli_error(cli, "the shard has changed meanwhile; see `kv sentinel status`, and try again");
    return EXIT_FAILED;
}

int run_adopt(struct cli *cli, int argc, char **argv)
{
    static const char done[] = "the former shard is abandoned; the sentinels will monitor the one at their `nodes`";
    struct args args;
    bool force = args_parse_flag(&args, cli, argc, argv, "", "force");
    args_expect(&args, 0, 1);
    int exit_code = sentinels_find_named(&args, SENTINELS_NODE_SHARD);
    if (exit_code == EXIT_OK)
        exit_code = abandon_shard(cli, force);
    if (exit_code == EXIT_OK)
        cli_print_text(cli, bytes_of(done));
    return exit_code;
}

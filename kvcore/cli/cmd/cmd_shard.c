/* Replication commands. replicas, replicaof, promote and `sentinel release` address one node; failover and forget
 * address the whole shard.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/common/address_match.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/shards.h"
#include "kvcore/topology/member_address.h"

#include <ctype.h>
#include <stdio.h>

/* --- replicas --- */

static void format_percent(struct buf *out, const json_t *value, const json_t *row)
{
    (void)row;
    CHECK(buf_printf(out, "%lld%%", (long long)json_integer_value(value)) == 0);
}

static const struct column columns[] = {
    {"node", "node", NULL},
    {"address", "address", NULL},
    {"role", "role", NULL},
    {"state", "state", NULL},
    {"in_sync", "in_sync", rows_format_yes_no},
    {"index", "index", NULL},
    {"behind", "behind_records", NULL},
    {"behind_ms", "behind_ms", NULL},
    {"copied", "copied_percent", format_percent},
    {0},
};

/* rows_print_notes cannot be used here: a note may quote a replica's error message, which need not be valid UTF-8 as
 * JSON requires. */
static void print_notes(const struct kv_reply *reply)
{
    struct bytes address = bytes_of("");
    unsigned count = 0;
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_field *field = &reply->fields[i];
        if (strcmp(field->name, "address") == 0)
            address = field->text;
        if (strcmp(field->name, "note") != 0)
            continue;
        if (count++ == 0)
            putchar('\n');
        output_line("%.*s: %.*s", (int)address.len, address.data, (int)field->text.len, field->text.data);
    }
}

/* Uses standard error, because scripts parse the table. */
static void print_shard(struct cli *cli)
{
    const struct kv_reply *info = cli_call(cli, &(struct kv_request){.op = KV_OP_INFO, .name = bytes_of("cluster")});
    fflush(stdout);
    if (!info->error && kv_reply_number(info, "cluster.slots") < SLOTS)
        cli_error(cli, "these are the members of shard %u; `kv cluster status` shows all shards",
                  (unsigned)kv_reply_number(info, "cluster.number"));
}

int run_replicas(struct cli *cli, int argc, char **argv)
{
    struct args args;
    args_parse_operands(&args, cli, argc, argv, 0, 0);
    const struct kv_request request = {.op = KV_OP_REPLICAS};
    const struct kv_reply *reply = cli_call(cli, &request);
    int exit_code = cli_check(cli, NULL, reply);
    if (exit_code != EXIT_OK)
        return exit_code;
    json_t *rows = rows_json(reply);
    if (cli->json) {
        output_json(rows);
        return EXIT_OK;
    }
    if (!reply->count)
        cli_error(
            cli, "this node is not a replica and has no replicas; to add one, run `kv replicaof` against another node");
    rows_print_columns(rows, columns);
    print_notes(reply);
    json_decref(rows);
    if (client_in_cluster(cli->client))
        print_shard(cli);
    return EXIT_OK;
}

/* --- admin commands --- */

/* Parses the command's options and returns them as request options. The operands are left in `args`. */
static enum kv_option read_options(struct args *args, struct cli *cli, int argc, char **argv,
                                   const struct option *longs)
{
    enum kv_option options = 0;
    args_begin(args, cli, argc, argv, "", longs);
    for (int option; (option = args_next(args)) != ARGS_END;)
        options |= option == 's' ? KV_OPT_SUB : KV_OPT_FORCE;
    return options;
}

int run_admin_request(struct cli *cli, const struct kv_request *request)
{
    const struct kv_reply *reply = cli_call(cli, request);
    int exit_code = cli_check(cli, NULL, reply);
    if (exit_code == EXIT_OK)
        cli_print_text(cli, kv_reply_bytes(reply));
    return exit_code;
}

/* Exits unless the address names exactly one node. */
static void expect_one_node(const struct args *args)
{
    if (args->cli->address.by_sentinels)
        args_fail(args, "%s names sentinels: name a single node with -s kv://HOST:PORT", args->cli->address.text);
    if (args->cli->address.other_count)
        args_fail(args, "%s names several nodes: name a single node with -s", args->cli->address.text);
}

/* Parses a member's address. Exits if it is invalid. */
static void read_address(const struct args *args, char *text, char address[MEMBER_ADDRESS_BYTES])
{
    struct errmsg errmsg;
    if (member_address_parse(text, address, &errmsg) < 0)
        args_fail(args, "%s: %s", address_without_login(text), errmsg.text);
}

int run_replicaof(struct cli *cli, int argc, char **argv)
{
    struct args args;
    char address[MEMBER_ADDRESS_BYTES] = "none";
    static const struct option longs[] = {
        {"force", no_argument, NULL, 'f'}, {"sub", no_argument, NULL, 's'}, ARGS_COMMON};
    enum kv_option options = read_options(&args, cli, argc, argv, longs);
    if (args.count == 2 && strcasecmp(args.operands[0], "no") == 0 && strcasecmp(args.operands[1], "one") == 0)
        args_fail(&args, "use `none` instead");
    if (args.count == 2)
        args_fail(&args, "give host and port as one argument, %s:%s", args.operands[0], args.operands[1]);
    args_expect(&args, 1, 1);
    expect_one_node(&args);
    if (strcmp(args.operands[0], "none") != 0)
        read_address(&args, args.operands[0], address);
    else if (options & KV_OPT_SUB)
        cli_error(cli, "--sub has no effect with none");
    const struct kv_request request = {.op = KV_OP_REPLICAOF, .name = bytes_of(address), .options = options};
    return run_admin_request(cli, &request);
}

/* Returns whether `text` is a node id as `kv replicas` prints it. */
static bool is_node_id(const char *text)
{
    size_t digits = 0;
    while (isxdigit((unsigned char)text[digits]))
        digits++;
    return digits == 2 * sizeof(uint64_t) && !text[digits];
}

enum { SEVERAL_SHARDS = -1 };

struct given_node {
    char text[MEMBER_ADDRESS_BYTES];
    struct lazy_address address;
    uint32_t shard; /* 0 until the node is found in the map */
};

/* Sets the shard of the given nodes that are members of `shard`. */
static void match_members(struct cli *cli, const struct map_shard *shard, struct given_node *nodes, unsigned count,
                          bool resolves)
{
    char text[MEMBER_ADDRESS_BYTES];
    for (const char *rest = shard->addresses; addresses_next(&rest, text);) {
        struct lazy_address member = {.text = text};
        for (struct given_node *node = nodes; node < nodes + count; node++)
            if (!node->shard && (resolves ? address_match_lazy(cli->loop, &node->address, &member)
                                          : member_address_equal(node->text, text)))
                node->shard = shard->number;
    }
}

/* Returns the number of the shard that has members in this space-separated list, 0 if none has, or SEVERAL_SHARDS. */
static int64_t find_shard(struct cli *cli, const struct slot_map *map, const char *addresses)
{
    struct given_node nodes[ADDRESS_NODES_MAX] = {0};
    unsigned count = 0;
    uint32_t found = 0;
    for (; count < ADDRESS_NODES_MAX && addresses_next(&addresses, nodes[count].text); count++)
        nodes[count].address.text = nodes[count].text;
    for (int resolves = 0; resolves <= 1; resolves++) {
        for (uint32_t i = 0; i < map->shard_count; i++)
            match_members(cli, &map->shards[i], nodes, count, resolves);
        for (unsigned i = 0; i < count; i++) {
            if (found && nodes[i].shard && nodes[i].shard != found)
                return SEVERAL_SHARDS;
            found = found ? found : nodes[i].shard;
        }
    }
    return found;
}

static bool spans_shards(struct cli *cli, const struct slot_map *map)
{
    struct buf given = {0};
    if (cli->address.by_sentinels)
        return true;
    cluster_format_addresses(&cli->address, &given);
    int64_t shard = find_shard(cli, map, given.data);
    buf_close(&given);
    return shard == SEVERAL_SHARDS;
}

/* Directs the failover to the shard of `member`, which is empty if the user has named no node. Returns an exit code.
 * The client has the options of a failover, so it uses no cached node of another shard. Its first request must be an
 * admin command, because a server at max-connections rejects all others. */
static int select_failover_shard(struct cli *cli, const char *member)
{
    const struct address *address = &cli->address;
    const struct client_options options = cli_client_options(cli, KV_OP_FAILOVER);
    struct slot_map *map;
    bool needs_map =
        address->by_sentinels ? strcmp(address->monitor, CLUSTER_REGISTER) == 0 : member[0] || address->other_count;
    if (!needs_map || client_new(cli->loop, address, &options, &cli->client) < 0)
        return EXIT_OK;
    int exit_code = shards_fetch_map(cli, &map);
    bool has_shards = map && map->shard_count > 1 && client_in_cluster(cli->client) && client_is_routed(cli->client);
    if (has_shards && member[0]) {
        cli->shard = (uint32_t)find_shard(cli, map, member); /* one address has at most one shard */
    } else if (has_shards && spans_shards(cli, map)) {
        cli_error(cli, "the address lists several shards: run `kv failover REPLICA` with a replica's address, or `kv "
                       "sentinel failover SHARD`; `kv cluster status` lists both");
        exit_code = EXIT_USAGE;
    }
    slot_map_free(map);
    return exit_code;
}

/* Sends the primary a command about one of its members, which is optional if `min_operands` is 0. */
static int run_member_command(struct cli *cli, int argc, char **argv, enum kv_op op, int min_operands)
{
    struct args args;
    char address[MEMBER_ADDRESS_BYTES] = "";
    struct kv_request request = {.op = op};
    args_parse_operands(&args, cli, argc, argv, min_operands, 1);
    if (args.count && is_node_id(args.operands[0])) {
        request.name = bytes_of(args.operands[0]);
    } else if (args.count) {
        read_address(&args, args.operands[0], address);
        request.name = bytes_of(address);
    }
    bool has_node_id = args.count && !address[0]; /* the map lists no node ids */
    int exit_code = op == KV_OP_FAILOVER && !has_node_id ? select_failover_shard(cli, address) : EXIT_OK;
    return exit_code == EXIT_OK ? run_admin_request(cli, &request) : exit_code;
}

int run_failover(struct cli *cli, int argc, char **argv)
{
    return run_member_command(cli, argc, argv, KV_OP_FAILOVER, 0);
}

int run_forget(struct cli *cli, int argc, char **argv) { return run_member_command(cli, argc, argv, KV_OP_FORGET, 1); }

/* Tells the addressed node to become the primary. */
static int run_promotion(struct cli *cli, int argc, char **argv, enum kv_op op)
{
    static const struct option longs[] = {{"force", no_argument, NULL, 'f'}, ARGS_COMMON};
    struct args args;
    const struct kv_request request = {.op = op, .options = read_options(&args, cli, argc, argv, longs)};
    args_expect(&args, 0, 0);
    expect_one_node(&args);
    return run_admin_request(cli, &request);
}

int run_promote(struct cli *cli, int argc, char **argv) { return run_promotion(cli, argc, argv, KV_OP_PROMOTE); }

int run_release(struct cli *cli, int argc, char **argv) { return run_promotion(cli, argc, argv, KV_OP_UNMONITOR); }

/* Commands on keys: del, exists, incr, decr, expire, ttl, persist. */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_hint.h"
#include "kvcore/cli/common/output.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

/* Sends a request with all operands as keys and prints the count in the reply. Returns EXIT_NO if the count is 0. */
static int count_keys(struct cli *cli, const struct args *args, struct kv_request *request)
{
    struct kv_ref *refs = cli_refs_new(args->operands, args->count, 1);
    request->inodes = refs;
    request->inode_count = (size_t)args->count;
    const struct kv_reply *reply = cli_call(cli, request);
    free(refs);
    int exit_code = cli_check(cli, args->count == 1 ? args->operands[0] : NULL, reply);
    if (exit_code)
        return exit_code;
    printf("%" PRIu64 "\n", reply->uint);
    return reply->uint ? EXIT_OK : EXIT_NO;
}

int run_del(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {{"if-version", required_argument, NULL, 'v'}, ARGS_COMMON};
    struct args args;
    struct kv_request request = {.op = KV_OP_DEL};
    args_begin(&args, cli, argc, argv, "", options);
    while (args_next(&args) != ARGS_END) {
        request.options = KV_OPT_IF_VERSION;
        request.if_version = (uint64_t)args_integer(&args, "--if-version", optarg, 1, INT64_MAX);
    }
    args_expect(&args, 1, REFS_MAX);
    if (request.options && args.count > 1)
        args_fail(&args, "--if-version accepts only one key");
    return count_keys(cli, &args, &request);
}

int run_exists(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct kv_request request = {.op = KV_OP_EXISTS};
    args_parse_operands(&args, cli, argc, argv, 1, REFS_MAX);
    return count_keys(cli, &args, &request);
}

static int add(struct cli *cli, int argc, char **argv, int sign)
{
    struct args args;
    args_parse_operands(&args, cli, argc, argv, 1, 2);
    /* INT64_MIN is excluded because it cannot be negated. */
    int64_t delta = args.count > 1 ? args_integer(&args, "DELTA", args.operands[1], -INT64_MAX, INT64_MAX) : 1;
    struct kv_request request = {.op = KV_OP_INCR, .inode = cli_ref(args.operands[0]), .delta = sign * delta};
    const struct kv_reply *reply = cli_call(cli, &request);
    int exit_code = cli_check(cli, args.operands[0], reply);
    if (exit_code == EXIT_OK)
        printf("%" PRId64 "\n", reply->integer);
    return exit_code;
}

int run_incr(struct cli *cli, int argc, char **argv) { return add(cli, argc, argv, 1); }

int run_decr(struct cli *cli, int argc, char **argv) { return add(cli, argc, argv, -1); }

/* Sends a single-key request and prints whether it changed anything. */
static int send_boolean_request(struct cli *cli, const char *key, const struct kv_request *request)
{
    const struct kv_reply *reply = cli_call(cli, request);
    int exit_code = cli_check(cli, key, reply);
    if (exit_code)
        return exit_code;
    if (cli->json)
        puts(reply->uint ? "true" : "false");
    else
        puts(reply->uint ? "1" : "0");
    return reply->uint ? EXIT_OK : EXIT_NO;
}

int run_expire(struct cli *cli, int argc, char **argv)
{
    struct args args;
    args_parse_operands(&args, cli, argc, argv, 2, 2);
    struct kv_request request = {.op = KV_OP_EXPIRE, .inode = cli_ref(args.operands[0])};
    request.ttl_ms = args_duration_ms(&args, args.operands[1]);
    int exit_code = send_boolean_request(cli, args.operands[0], &request);
    if (exit_code == EXIT_OK) /* unlike in Redis, the keys below it expire too */
        key_hint_print_value(cli, args.operands[0]);
    return exit_code;
}

int run_persist(struct cli *cli, int argc, char **argv)
{
    struct args args;
    args_parse_operands(&args, cli, argc, argv, 1, 1);
    struct kv_request request = {.op = KV_OP_PERSIST, .inode = cli_ref(args.operands[0])};
    return send_boolean_request(cli, args.operands[0], &request);
}

int run_ttl(struct cli *cli, int argc, char **argv)
{
    struct args args;
    bool in_ms = args_parse_flag(&args, cli, argc, argv, "", "ms");
    args_expect(&args, 1, 1);
    struct kv_request request = {.op = KV_OP_TTL, .inode = cli_ref(args.operands[0])};
    const struct kv_reply *reply = cli_call(cli, &request);
    int exit_code = cli_check(cli, args.operands[0], reply);
    if (exit_code)
        return exit_code;
    int64_t left_ms = reply->integer;
    if (left_ms < 0)
        puts("-1");
    else
        printf("%" PRId64 "\n", in_ms ? left_ms : (left_ms + 500) / 1000); /* rounded like Redis's TTL */
    return EXIT_OK;
}

/* Commands on names and links: mv, ln, readlink. */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/output.h"

#include <stdio.h>

/* Sends a request with two keys. Prints only errors, or "true" with --json. */
static int send_pair_request(struct cli *cli, char *const names[2], const struct kv_request *request)
{
    int exit_code = cli_check_pair(cli, names[0], names[1], cli_call(cli, request));
    if (exit_code == EXIT_OK)
        cli_print_done(cli);
    return exit_code;
}

int run_mv(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {
        {"no-replace", no_argument, NULL, 'n'}, {"exchange", no_argument, NULL, 'x'}, ARGS_COMMON};
    struct args args;
    struct kv_request request = {.op = KV_OP_RENAME};
    args_begin(&args, cli, argc, argv, "n", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        request.options |= option == 'n' ? KV_OPT_NOREPLACE : KV_OPT_EXCHANGE;
    args_expect(&args, 2, 2);
    if ((request.options & KV_OPT_NOREPLACE) && (request.options & KV_OPT_EXCHANGE))
        args_fail(&args, "--no-replace and --exchange are mutually exclusive");
    request.inode = cli_ref(args_directory(args.operands[0]));
    request.target = cli_ref(args_directory(args.operands[1]));
    return send_pair_request(cli, args.operands, &request);
}

int run_ln(struct cli *cli, int argc, char **argv)
{
    struct args args;
    bool symbolic = args_parse_flag(&args, cli, argc, argv, "s", "symbolic");
    args_expect(&args, 2, 2);
    key_args_resolve(cli, args.operands + symbolic, 2 - symbolic, 1); /* the target of a symbolic link is any text */
    struct kv_request request = {
        .op = KV_OP_LINK, .inode = cli_ref(args.operands[0]), .target = cli_ref(args.operands[1])};
    if (symbolic)
        request = (struct kv_request){
            .op = KV_OP_SYMLINK, .inode = cli_ref(args.operands[1]), .value = bytes_of(args.operands[0])};
    return send_pair_request(cli, args.operands, &request);
}

int run_readlink(struct cli *cli, int argc, char **argv)
{
    struct args args;
    args_parse_operands(&args, cli, argc, argv, 1, 1);
    struct kv_request request = {.op = KV_OP_READLINK, .inode = cli_ref(args.operands[0])};
    const struct kv_reply *reply = cli_call(cli, &request);
    int exit_code = cli_check(cli, args.operands[0], reply);
    if (exit_code == EXIT_OK)
        cli_print_text(cli, kv_reply_bytes(reply));
    return exit_code;
}

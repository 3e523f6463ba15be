#include "kvcore/cli/connect.h"

#include "kvcore/cli/tls_init.h"

#include <stdlib.h>

static int fail(struct cli *cli, int exit_code, const char *message)
{
    cli_error(cli, "%s", message);
    return exit_code;
}

int connect_resolve(struct cli *cli, const char *store, struct connect_options *options)
{
    struct errmsg errmsg;
    const char *address = store ? store : getenv("KV_STORE");
    const char *source = store ? "-s" : address ? "$KV_STORE" : CLI_SOURCE_DEFAULT;
    int exit_code = cli_locate(cli, address ? address : DEFAULT_STORE, source);
    if (exit_code != EXIT_OK)
        return exit_code;
    if (connect_options_resolve_tls(options, &cli->address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    exit_code = cli->address.is_secure ? tls_init_client(cli, &options->tls) : EXIT_OK;
    if (exit_code != EXIT_OK)
        return exit_code;
    if (options->user && !options->user[0])
        return fail(cli, EXIT_USAGE, "--user takes a name, but is empty");
    if (connect_options_resolve_user(options, &cli->address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    if (connect_options_resolve_password(options, &cli->address, &errmsg) < 0)
        return fail(cli, EXIT_FAILED, errmsg.text);
    return EXIT_OK;
}

#include "kvcore/cli/connect.h"

#include "kvcore/cli/tls_init.h"

#include <stdlib.h>

static int fail(struct tool *tool, int exit_code, const char *message)
{
    tool_complain(tool, "%s", message);
    return exit_code;
}

int connect_resolve(struct tool *tool, const char *store, struct connect_options *options)
{
    struct errmsg errmsg;
    const char *address = store ? store : getenv("KV_STORE");
    const char *source = store ? "-s" : address ? "$KV_STORE" : TOOL_SOURCE_DEFAULT;
    int exit_code = tool_locate(tool, address ? address : DEFAULT_STORE, source);
    if (exit_code != EXIT_OK)
        return exit_code;
    if (connect_options_resolve_tls(options, &tool->address, &errmsg) < 0)
        return fail(tool, EXIT_USAGE, errmsg.text);
    exit_code = tool->address.is_secure ? tls_init_client(tool, &options->tls) : EXIT_OK;
    if (exit_code != EXIT_OK)
        return exit_code;
    if (options->user && !options->user[0])
        return fail(tool, EXIT_USAGE, "--user takes a name, but is empty");
    if (connect_options_resolve_user(options, &tool->address, &errmsg) < 0)
        return fail(tool, EXIT_USAGE, errmsg.text);
    if (connect_options_resolve_password(options, &tool->address, &errmsg) < 0)
        return fail(tool, EXIT_FAILED, errmsg.text);
    return EXIT_OK;
}

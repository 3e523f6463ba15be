/* The part of `kv` that needs OpenSSL. Like cmd_copy.c it is in kv-copy alone (elsewhere.c). */
#include "kvcore/cli/common/commands.h"
#include "kvcore/tls/tls.h"

int secure_begin(struct tool *tool, const struct tls_settings *settings)
{
    char why[2 * PATH_MAX];
    if (tls_new(settings, TLS_CLIENT, &tool->address.login.tls, why, sizeof why) == 0)
        return EXIT_OK;
    tool_complain(tool, "%s", why);
    return EXIT_FAILED;
}

bool runs_elsewhere(const struct command *command)
{
    (void)command;
    return false;
}

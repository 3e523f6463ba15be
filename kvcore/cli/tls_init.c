/* The part of `kv` that needs OpenSSL. Like cmd_copy.c, it is linked only into kv-copy (see exec_helper.c). */
#include "kvcore/cli/tls_init.h"

#include "kvcore/tls/tls.h"

int tls_init_client(struct cli *cli, const struct tls_settings *settings)
{
    struct errmsg errmsg;
    if (tls_new(settings, TLS_CLIENT, &cli->address.login.tls, &errmsg) == 0)
        return EXIT_OK;
    cli_error(cli, "%s", errmsg.text);
    return EXIT_FAILED;
}

bool exec_helper_handles(const struct command *command)
{
    (void)command;
    return false;
}

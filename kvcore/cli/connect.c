#include "kvcore/cli/connect.h"

#include "kvcore/cli/tls_init.h"
#include "kvcore/client/address_cache.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int fail(struct cli *cli, int exit_code, const char *message)
{
    cli_error(cli, "%s", message);
    return exit_code;
}

/* `kv cluster create` logs in at the nodes in its arguments, which are not the configured store. */
static bool creates_cluster(const struct cli *cli)
{
    for (char **argument = cli->argv; *argument; argument++)
        if (strcmp(*argument, "create") == 0)
            return strcmp(cli->command->name, "cluster") == 0;
    return false;
}

/* A single host after -s selects that node, for example to test it. */
static void load_address_cache(struct cli *cli, bool has_option)
{
    static struct address_cache cache;
    if (has_option && !cli->address.other_count)
        return;
    address_cache_init(&cache, false); /* scripts may treat any output on stderr as a failure */
    address_cache_load(&cache, &cli->address);
    cli->address_cache = &cache;
}

/* The manual and the error messages write kv://HOST for a node of any store. If the configuration file has those hosts
 * with TLS, and the user gives no other credentials, kv connects as the file says. */
static void use_configured_tls(struct address *address, const struct connect_options *options)
{
    struct address secure = *address;
    const char *password = getenv("KV_PASSWORD");
    if (address->kind != ADDRESS_TCP || address->is_secure || !options->config->password_file[0] ||
        address->login.password[0] || options->password_file || (password && password[0]))
        return;
    address_make_secure(&secure);
    if (client_config_applies(options->config, &secure))
        *address = secure;
}

int connect_resolve(struct cli *cli, const char *store, struct connect_options *options)
{
    static struct client_config config; /* `cli` and `options` borrow from it */
    struct errmsg errmsg;
    const char *address = store ? store : getenv("KV_STORE");
    const char *source = store ? "-s" : address ? "$KV_STORE" : CLI_SOURCE_DEFAULT;
    memset(&config, 0, sizeof config);
    if (!creates_cluster(cli) && client_config_load(&config, address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    if (!address && config.store.text[0]) {
        address = config.store.text;
        source = config.path;
    }
    options->config = &config;
    int exit_code = cli_locate(cli, address ? address : DEFAULT_STORE, source);
    if (exit_code != EXIT_OK)
        return exit_code;
    use_configured_tls(&cli->address, options);
    if (connect_options_resolve_tls(options, &cli->address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    exit_code = cli->address.is_secure ? tls_init_client(cli, &options->tls) : EXIT_OK;
    if (exit_code != EXIT_OK)
        return exit_code;
    load_address_cache(cli, store != NULL);
    if (options->user && !options->user[0])
        return fail(cli, EXIT_USAGE, "--user takes a name, but is empty");
    if (connect_options_resolve_user(options, &cli->address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    if (connect_options_resolve_password(options, &cli->address, &errmsg) == 0)
        return EXIT_OK;
    if (options->password_file != config.password_file)
        return fail(cli, EXIT_FAILED, errmsg.text);
    /* --help and offline commands need no password. */
    cli_error(cli, "warning: %s: %s%s", config.path, errmsg.text,
              access(config.password_file, R_OK) < 0 && errno == EACCES ? "; run kv with sudo" : "");
    return EXIT_OK;
}

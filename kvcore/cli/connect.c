#include "kvcore/cli/connect.h"

#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/cli/tls_init.h"
#include "kvcore/client/address_cache.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char *store_option;
static struct connect_options *given_options;
static struct client_config config; /* `cli` and the options borrow from it */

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

/* Sets cli->address, without the credentials. `mount` replaces `store` unless it is NULL. */
static int locate(struct cli *cli, const char *store, const struct mount_path *mount)
{
    static char mountpoint[PATH_MAX];
    struct errmsg errmsg;
    const char *address = mount ? mount->store : store;
    const char *source = mount                   ? strcpy(mountpoint, mount->mountpoint)
                         : cli->has_store_option ? "-s"
                         : address               ? "$KV_STORE"
                                                 : CLI_SOURCE_DEFAULT;
    memset(&config, 0, sizeof config);
    if (!creates_cluster(cli) && client_config_load(&config, address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    if (!address && config.store.text[0]) {
        address = config.store.text;
        source = config.path;
    }
    cli->is_from_mount = mount;
    cli->directory[0] = '\0';
    return cli_locate(cli, address ? address : DEFAULT_STORE, source);
}

static int find_credentials(struct cli *cli, struct connect_options *options)
{
    struct errmsg errmsg;
    options->config = &config;
    use_configured_tls(&cli->address, options);
    if (connect_options_resolve_tls(options, &cli->address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    int exit_code = cli->address.is_secure ? tls_init_client(cli, &options->tls) : EXIT_OK;
    if (exit_code != EXIT_OK)
        return exit_code;
    load_address_cache(cli, cli->has_store_option && !cli->is_from_mount);
    if (options->user && !options->user[0])
        return fail(cli, EXIT_USAGE, "--user takes a name, but is empty");
    if (connect_options_resolve_user(options, &cli->address, &errmsg) < 0)
        return fail(cli, EXIT_USAGE, errmsg.text);
    bool is_configured = options->password_file == config.password_file;
    if (connect_options_resolve_password(options, &cli->address, &errmsg) == 0) {
        cli->credentials_source = is_configured ? config.path : NULL;
        return EXIT_OK;
    }
    if (!is_configured)
        return fail(cli, EXIT_FAILED, errmsg.text);
    /* --help and offline commands need no password. */
    cli_error(cli, "warning: %s: %s%s", config.path, errmsg.text,
              access(config.password_file, R_OK) < 0 && errno == EACCES ? "; run kv with sudo" : "");
    return EXIT_OK;
}

/* --- paths inside mounts --- */

static int check_mount(const struct cli *cli, const struct mount_path *mount)
{
    if (!mount->is_trusted)
        cli_error(cli,
                  "another user has mounted %s, and could direct kv to any store; name the store with -s, and use keys",
                  mount->mountpoint);
    else if (mount->is_redis)
        cli_error(cli, "%s is a mount of a Redis, not of a kvfs store; use the files, or redis-cli", mount->mountpoint);
    else if (mount->store[0] == '/' && strchr(strrchr(mount->store, '/'), '@') && access(mount->store, F_OK) < 0 &&
             errno == ENOENT)
        cli_error(cli, "%s shows an earlier state of a store, which kv cannot reach; use the files", mount->mountpoint);
    else
        return EXIT_OK;
    return EXIT_USAGE;
}

/* Compares the addresses only. It resolves no names, and connects to nothing. With `is_exact`, each key must also be on
 * the same node of a kv+hash:// store. */
static int check_same_store(const struct cli *cli, const struct mount_path *mount, bool is_exact)
{
    struct cli other = {.command = cli->command};
    const struct address *a = &cli->address, *b = &other.address;
    char ours[PATH_MAX], theirs[PATH_MAX];
    if (cli_locate(&other, mount->store, mount->mountpoint) != EXIT_OK)
        return EXIT_USAGE;
    bool is_same = address_overlap(a, b);
    if (is_same && is_exact && (a->by_hash || b->by_hash))
        is_same = a->by_hash == b->by_hash && strcmp(strchr(a->text, ':'), strchr(b->text, ':')) == 0;
    if (is_same || (a->kind == ADDRESS_UNIX && b->kind == ADDRESS_UNIX && realpath(a->path, ours) &&
                    realpath(b->path, theirs) && strcmp(ours, theirs) == 0))
        return EXIT_OK;
    cli_error(cli, "a command works on one store, but %s is a mount of %s, and %s selects %s", mount->mountpoint,
              mount->store, cli->store_source, cli->directory[0] ? cli->directory : a->text);
    return EXIT_USAGE;
}

static const char *named_store(void) { return store_option ? store_option : getenv("KV_STORE"); }

static bool is_mountpoint(const char *store, struct mount_path *ret_mount)
{
    struct errmsg errmsg;
    if (!store[0] || strstr(store, "://"))
        return false;
    return mount_path_find(store, ret_mount, &errmsg) == 0 && ret_mount->is_mountpoint;
}

/* Locates the store that -s, $KV_STORE or the configuration names. A directory below a mount point is a data directory,
 * as anywhere else. */
static int locate_named(struct cli *cli)
{
    struct mount_path mount;
    const char *store = named_store();
    if (!store || !is_mountpoint(store, &mount))
        return locate(cli, store, NULL);
    if (check_mount(cli, &mount) != EXIT_OK)
        return EXIT_USAGE;
    if (!mount.key[0])
        return locate(cli, NULL, &mount);
    cli_error(cli,
              "%s shows only a directory of the store; name a key by its path, %s/KEY, or the whole store with -s %s",
              store, mount.mountpoint, mount.store);
    return EXIT_USAGE;
}

/* Locates a mount's store. If -s or $KV_STORE names one of its nodes, that address supplies the login. */
static int locate_mount(struct cli *cli, const struct mount_path *mount, bool has_plain_keys)
{
    struct address named;
    struct errmsg errmsg;
    const char *store = named_store();
    if ((store_option || has_plain_keys) && (locate_named(cli) || check_same_store(cli, mount, has_plain_keys)))
        return EXIT_USAGE;
    int exit_code = locate(cli, NULL, mount);
    if (exit_code != EXIT_OK || !store || !address_is_tcp(store) || address_parse(store, &named, &errmsg) < 0)
        return exit_code;
    named.path[0] = '\0';
    if (address_overlap(&named, &cli->address)) {
        cli->address.login = named.login;
        if (named.is_secure) /* the password must not travel in plaintext */
            address_make_secure(&cli->address);
    }
    return EXIT_OK;
}

static int select_store(struct cli *cli, const struct mount_path *mount, bool has_plain_keys)
{
    if (mount && check_mount(cli, mount) != EXIT_OK)
        return EXIT_USAGE;
    if (cli->store_source)
        return mount ? check_same_store(cli, mount, true) : EXIT_OK;
    int exit_code = mount ? locate_mount(cli, mount, has_plain_keys) : locate_named(cli);
    return exit_code == EXIT_OK ? find_credentials(cli, given_options) : exit_code;
}

int connect_prepare(struct cli *cli, const char *store, struct connect_options *options)
{
    store_option = store;
    given_options = options;
    cli->has_store_option = store;
    cli->select_store = select_store;
    return key_args_selects_store(cli->command) ? EXIT_OK : select_store(cli, NULL, true);
}

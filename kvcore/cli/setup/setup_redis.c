/* kv setup client --redis: runs kvproxy on the application's host, so that Redis clients need only one address.
 *
 * Every local user can connect to a loopback port, so the proxy requires the store's password. The mode of the password
 * file then decides who has access, as it does for kv. Rejected: a proxy on a server, which fails with that server.
 *
 * While the proxy is stopped, any local user can listen on its port, and receive the password from an application. If
 * only some users may read the password, the proxy therefore uses a Unix socket, in a directory that no user can write.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/config/config_text.h"

#define CONFIG_FILE SETUP_CONFIG_DIR "/kvproxy.conf"
#define ADDRESS     "127.0.0.1:6379"
#define SOCKET_DIR  "/run/kvproxy"
#define SOCKET_PATH SOCKET_DIR "/kvproxy.sock"

int setup_check_proxy(struct setup *setup)
{
    struct errmsg *errmsg = &setup->errmsg;
    if (setup->bundle.user)
        return errmsg_set(errmsg, -EINVAL, "--redis needs the main password, which a team's file does not have");
    if (SETUP_RUN(setup, "kvproxy", "--version") < 0)
        return errmsg_set(errmsg, -ENOENT, "%s; install the package kvproxy, or run `make install`", errmsg->text);
    if (!setup->no_start && !setup_has_systemd())
        return errmsg_set(errmsg, -ENOENT, "this host does not run systemd; add --no-start to start kvproxy yourself");
    return 0;
}

/* The operator may have changed the servers in client.conf since the bundle was made. */
static const char *find_store(struct setup *setup)
{
    for (int i = 0; i < setup->file_count; i++)
        if (strcmp(setup->files[i].path, SETUP_CLIENT_FILE) == 0)
            return setup_find_setting(setup, setup->files[i].text, "store");
    return "";
}

int setup_plan_proxy(struct setup *setup, bool is_public, struct setup_file *ret_config)
{
    const char *store = find_store(setup), *comments = "";
    const char *installed = setup_read_text(setup, setup_config_path(setup, "kvproxy.conf"));
    if (!setup->redis && !(installed && strstr(installed, SETUP_CONFIG_HEADER)))
        return installed ? 0 : -EINVAL;
    if (setup->redis && !*store)
        return errmsg_set(&setup->errmsg, -EINVAL, "--redis needs a line store = \"ADDRESS\" in " SETUP_CLIENT_FILE);

    struct setup_file *file = setup_plan(setup, CONFIG_FILE, 0644);
    if (!file)
        return -EINVAL;
    if (file->text && !*setup_take(setup, config_text_list(file->text))) { /* the package's file has only comments */
        comments = setup_format(setup, "\n%s", file->text);
        file->text = NULL;
    }

    const char *listen = is_public ? "listen = {\"" ADDRESS "\"}" : "unix = \"" SOCKET_PATH "\"\nunix-any-user = yes";
    const char *settings =
        setup_format(setup, "store = \"%s\"\n%s\n" SETUP_ACCESS_SETTINGS "%s", store, listen, comments);
    int rc = *store ? setup_plan_config(setup, file, settings, "store", store) : 0;
    if (rc == 0)
        *ret_config = *file;
    return rc;
}

static bool has_changed(const struct setup_file *file)
{
    return !file->old_text || strcmp(file->old_text, file->text) != 0;
}

/* The service reads copies of the password and the CA, which only a reload renews. */
int setup_reload_proxy(struct setup *setup, const struct setup_file *config)
{
    if (!config->text || !setup_has_systemd())
        return 0;
    if (SETUP_RUN(setup, "systemctl", "--quiet", "is-active", "kvproxy") < 0) /* the unit may be missing */
        return 0;
    bool restarts = has_changed(config) && !setup->redis; /* with --redis, setup_start_proxy does that */
    return SETUP_RUN(setup, "systemctl", restarts ? "try-restart" : "try-reload-or-restart", "kvproxy");
}

/* A service that fails to start is stopped and disabled. It could otherwise take the port from a Redis that uses it
 * now, when that Redis restarts or at the next boot. */
static int start_service(struct setup *setup, bool restarts)
{
    if (SETUP_RUN(setup, "systemctl", restarts ? "restart" : "start", "kvproxy") == 0)
        return SETUP_RUN(setup, "systemctl", "--quiet", "enable", "kvproxy");
    SETUP_RUN(setup, "systemctl", "stop", "kvproxy");
    SETUP_RUN(setup, "systemctl", "--quiet", "disable", "kvproxy");
    return -EIO;
}

/* A restart disconnects the applications, so it needs a reason. */
int setup_start_proxy(struct setup *setup, bool is_public, const struct setup_file *config)
{
    const char *listen = setup_find_setting(setup, config->text, "listen");
    if (!is_public && *listen)
        setup_report(setup, "Warning: while kvproxy is stopped, any local user can take its TCP port and receive the "
                            "password. To use only a Unix socket, remove " CONFIG_FILE
                            " and repeat this command with --redis.");
    if (!setup->redis) /* the operator may have stopped the proxy */
        return 0;

    bool has_socket = strcmp(setup_find_setting(setup, config->text, "unix"), SOCKET_PATH) == 0;
    if ((has_socket && setup_mkdir(setup, SOCKET_DIR, 0755) < 0) || /* the check runs before systemd creates it */
        SETUP_RUN(setup, "kvproxy", "--config", CONFIG_FILE, "--check-config") < 0)
        return -EINVAL;
    if (setup->no_start) {
        setup_report(setup, "Next, run: kvproxy --config " CONFIG_FILE);
    } else if (start_service(setup, has_changed(config)) < 0) {
        return errmsg_set(&setup->errmsg, -EIO,
                          "%s; see `journalctl -u kvproxy`. If another program has the port, change listen in %s. "
                          "Then repeat this command",
                          setup->errmsg.text, CONFIG_FILE);
    } else {
        setup_report(setup, "kvproxy is running");
    }
    setup_report(setup, "Redis clients use %s, with the password in " SETUP_PASSWORD_FILE ".",
                 has_socket                        ? "the Unix socket " SOCKET_PATH " and database 1"
                 : setup_list_has(listen, ADDRESS) ? "redis://:PASSWORD@" ADDRESS "/1"
                                                   : "the address in " CONFIG_FILE);
    return 0;
}

/* kvproxy: reads the settings, connects to the store, listens, prints the ready line, and runs the loop until SIGTERM,
 * SIGINT or SIGHUP. SIGUSR1 reloads the settings.
 *
 * Exit status: 0 after a requested shutdown, 1 if startup failed, 2 for a usage error.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/config/live_config.h"
#include "kvcore/os/daemon.h"
#include "kvcore/proxy/proxy.h"
#include "kvcore/tls/tls.h"

#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

enum { FIRST_ATTEMPT_MS = 1000 };

struct proxy_daemon {
    int argc;
    char **argv;
    struct live_config live_config;
    struct passwords passwords, store_passwords;
    uv_loop_t loop;
    struct proxy_settings settings;
    struct proxy proxy;
    struct daemon_signals signals;
    bool stopping;
};

static void stop(void *user)
{
    struct proxy_daemon *daemon = user;
    if (!daemon->stopping)
        proxy_stop(&daemon->proxy);
    daemon->stopping = true;
}

static int load_settings(void *user, void *ret_settings, struct errmsg *errmsg)
{
    const struct proxy_daemon *daemon = user;
    return proxy_settings_reread(daemon->argc, daemon->argv, &daemon->settings, ret_settings, errmsg);
}

static int check_settings(void *user, const void *proposed, struct errmsg *errmsg)
{
    const struct proxy_daemon *daemon = user;
    const struct proxy_settings *settings = proposed;
    if (proxy_settings_check(settings, errmsg))
        return -EINVAL;
    /* The proxy stays with the old store, which must not get the new store's password. */
    if (strcmp(settings->store.text, daemon->settings.store.text) != 0 &&
        strcmp(proxy_settings_store_password(settings), proxy_settings_store_password(&daemon->settings)) != 0)
        return errmsg_set(errmsg, -EINVAL, "store and its password have both changed, which needs a restart");
    return auth_config_check_change(&daemon->settings.auth, &settings->auth, errmsg);
}

static void apply_settings(void *user)
{
    struct proxy_daemon *daemon = user;
    const struct proxy_settings *settings = &daemon->settings;
    log_set_level(settings->log_level);
    passwords_set(&daemon->passwords, settings->auth.password, settings->auth.second_password);
    passwords_set(&daemon->store_passwords, proxy_settings_store_password(settings), "");
    auth_warn_file_limit(settings->connections_max);
}

static void init_live_config(struct proxy_daemon *daemon)
{
    struct proxy_settings *settings = &daemon->settings;
    passwords_init(&daemon->passwords, settings->auth.password, settings->auth.second_password);
    passwords_init(&daemon->store_passwords, proxy_settings_store_password(settings), "");
    settings->auth.passwords = &daemon->passwords;
    settings->store.login.passwords = &daemon->store_passwords;
    daemon->live_config = (struct live_config){.table = proxy_settings_schema.table,
                                               .config = settings,
                                               .config_bytes = sizeof *settings,
                                               .load = load_settings,
                                               .check = check_settings,
                                               .apply = apply_settings,
                                               .user = daemon};
    daemon->proxy.live_config = &daemon->live_config;
}

/* An unreachable store may come up later, so the proxy starts anyway. A store that rejects the proxy is a fatal
 * error. */
static int connect_store(struct proxy_daemon *daemon, struct errmsg *errmsg)
{
    int rc = client_await(daemon->proxy.pool, FIRST_ATTEMPT_MS, errmsg);
    if (rc == KV_NOAUTH)
        errmsg_append(errmsg, "; --store-password-file gives the store's password");
    if (rc < 0 && rc != -ECONNREFUSED && rc != -ETIMEDOUT)
        return rc;
    errmsg->text[0] = '\0';
    return 0;
}

/* After a failure, running the loop closes everything that was opened. */
static int start(struct proxy_daemon *daemon, struct errmsg *errmsg)
{
    struct buf ready = {0};
    const struct proxy_settings *settings = &daemon->settings;
    struct address *store = &daemon->settings.store;
    int rc = store->is_secure ? tls_new(&settings->auth.tls, TLS_CLIENT, &store->login.tls, errmsg) : 0;
    if (rc == 0)
        rc = proxy_start(&daemon->proxy, &daemon->loop, settings, errmsg);
    if (rc < 0)
        return rc;
    rc = connect_store(daemon, errmsg);
    if (rc == 0)
        rc = listeners_add_all(&daemon->proxy.listeners, settings->listen, settings->listen_count, settings->unix_path,
                               auth_config_scheme(&settings->auth), &ready, errmsg);
    if (rc == 0 && settings->unix_allows_any_user && chmod(settings->unix_path, 0666) < 0)
        rc = errmsg_set(errmsg, -errno, "cannot change the mode of '%s': %s", settings->unix_path, error_text(-errno));
    if (rc == 0)
        rc = proxy_open_http(&daemon->proxy, errmsg);
    daemon->signals = (struct daemon_signals){
        .on_shutdown = stop, .user = daemon, .on_reload = live_config_on_signal, .reload_user = &daemon->live_config};
    if (rc == 0)
        rc = daemon_signals_start(&daemon->signals, &daemon->loop);
    for (int i = 0; i < daemon->signals.count; i++)
        uv_unref((uv_handle_t *)&daemon->signals.handles[i]); /* a second signal must not interrupt the shutdown */
    if (rc == 0)
        log_print(STDOUT_FILENO, "kvproxy %s ready:%.*s\n", KVFS_VERSION, (int)ready.len, ready.data);
    else
        stop(daemon);
    buf_close(&ready);
    return rc;
}

int main(int argc, char **argv)
{
    static struct proxy_daemon daemon;
    struct errmsg errmsg = {0};
    daemon_init_process("kvproxy");
    daemon.argc = argc;
    daemon.argv = argv;
    bool checks_only = proxy_settings_read(argc, argv, &daemon.settings);
    log_set_level(daemon.settings.log_level);
    if (checks_only && proxy_settings_check_files(&daemon.settings, &errmsg) < 0) {
        log_print(STDERR_FILENO, "kvproxy: %s\n", errmsg.text);
        return 1;
    }
    if (checks_only)
        return puts("kvproxy: the configuration is valid") < 0;
    init_live_config(&daemon);
    daemon_raise_file_limit();
    if (!daemon_check_file_limit("kvproxy"))
        return 1;
    auth_warn_file_limit(daemon.settings.connections_max);
    uv_loop_init(&daemon.loop);
    int started = start(&daemon, &errmsg);
    if (started < 0)
        log_print(STDERR_FILENO, "kvproxy: %s\n", errmsg.text[0] ? errmsg.text : error_text(started));
    else
        daemon_notify_ready();
    uv_run(&daemon.loop, UV_RUN_DEFAULT);
    daemon_signals_close(&daemon.signals);
    uv_run(&daemon.loop, UV_RUN_DEFAULT);
    address_cache_flush(&daemon.proxy.address_cache);
    tls_free(daemon.settings.store.login.tls);
    int rc = uv_loop_close(&daemon.loop);
    if (started < 0)
        return 1;
    log_info(rc == 0 ? "stopped" : "stopped with work left over; please report this");
    return 0;
}

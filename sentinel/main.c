/* kvsentinel: reads its settings, starts a sentinel, prints a ready line, and runs until SIGTERM, SIGINT or SIGHUP.
 * SIGUSR1 reloads the settings.
 *
 * Exit status: 0 after a requested shutdown, 1 if startup fails, 2 for a usage error.
 */
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/config/command_line.h"
#include "kvcore/os/daemon.h"
#include "sentinel/etcd/etcd.h"
#include "sentinel/paxos/paxos_uv.h"
#include "sentinel/sentinel.h"

#include <argp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { OPTION_HTTP = 256, OPTION_CHECK };

struct kvsentinel {
    const char *path;          /* of the configuration file */
    struct http_settings http; /* the option, which replaces the file's setting unless it is empty */
    bool checks_only;
    struct live_config live_config;
    struct passwords passwords;
    uv_loop_t loop;
    struct settings settings;
    struct sentinel *sentinel;
    struct daemon_signals signals;
};

static error_t parse_option(int key, char *arg, struct argp_state *state)
{
    struct kvsentinel *daemon = state->input;
    if (key == OPTION_CHECK) {
        daemon->checks_only = true;
        return 0;
    }

    struct errmsg errmsg;
    if (key == OPTION_HTTP && settings_set(&http_settings_table, &daemon->http, "http", arg, &errmsg) < 0)
        argp_error(state, "%s", errmsg.text);
    if (key == OPTION_HTTP)
        return 0;

    if (key == 'V') {
        printf("kvsentinel %s\n%s", KVFS_VERSION, version_commit_line);
        exit(0);
    }

    if (key == ARGP_KEY_END && !daemon->path)
        argp_error(state, "name the configuration file: kvsentinel -c /etc/kvfs/kvsentinel.conf");
    if (key != 'c' && key != ARGP_KEY_ARG)
        return ARGP_ERR_UNKNOWN;
    if (daemon->path)
        argp_error(state, "unexpected argument '%s'", arg);
    daemon->path = arg;
    return 0;
}

static const char summary[] = "Usage: kvsentinel [OPTION...] FILE\n"
                              "Monitors shards with the other sentinels, and promotes a replica if a primary fails.\n"
                              "A store from `kv setup`, or with the setting members, runs its own sentinels.\n"
                              "\n"
                              "Examples:\n"
                              "  kvsentinel /etc/kvfs/kvsentinel.conf        # on each of three hosts\n"
                              "  kvsentinel --check-config /etc/kvfs/kvsentinel.conf\n"
                              "\n"
                              "A minimal FILE; see kvsentinel.conf(5):\n"
                              "  listen = 0.0.0.0:27400\n"
                              "  dir = /var/lib/kvfs-sentinel\n"
                              "  password-file = /etc/kvfs/password\n"
                              "  sentinels = host1, host2, host3\n"
                              "  monitor cache { nodes = host1:7400, host2:7400 }\n"
                              "\n"
                              "Common options:\n"
                              "  --check-config    check the settings and the files that they name, and exit\n"
                              "  --http HOST:PORT  serve metrics, probes and a status page\n";

/* Exits on a usage error. */
static void read_command_line(struct kvsentinel *daemon, int argc, char **argv)
{
    static const struct argp_option options[] = {
        {.name = "config", .key = 'c', .arg = "FILE", .doc = "read settings from FILE; see kvsentinel.conf(5)"},
        {.name = "check-config", .key = OPTION_CHECK, .doc = COMMAND_LINE_CHECK_HELP},
        {.name = "http",
         .key = OPTION_HTTP,
         .arg = "HOST:PORT",
         .doc = "serve metrics, probes and a status page over HTTP"},
        {.key = 'h', .flags = OPTION_HIDDEN},
        {.name = "version", .key = 'V', .doc = "Print program version", .group = -1},
        {0}};
    static const struct argp argp = {
        .options = options,
        .parser = parse_option,
        .args_doc = "[FILE]",
        .doc = "A kvfs sentinel: monitors shards with the other sentinels, and promotes a replica if a primary fails.\v"
               "kvsentinel stays in the foreground, stops on SIGTERM, and reloads its settings on SIGUSR1. See "
               "kvsentinel(8)."};
    command_line_run_argp("kvsentinel", summary, &argp, argc, argv, daemon);
}

/* Reads the file, and applies the options. `running` is NULL at startup. */
static int read_settings(const struct kvsentinel *daemon, struct settings *settings, const struct settings *running,
                         struct errmsg *errmsg)
{
    int rc = settings_read(settings, daemon->path, running, errmsg);
    if (daemon->http.listen_count)
        settings->http = daemon->http;
    return rc;
}

static int load_settings(void *user, void *ret_settings, struct errmsg *errmsg)
{
    const struct kvsentinel *daemon = user;
    return read_settings(daemon, ret_settings, &daemon->settings, errmsg);
}

/* The sentinel keeps its addresses of etcd until a restart, so it must not send them a login meant for others, such as
 * for https:// instead of http://. */
static int check_etcd_change(const struct settings *running, const struct settings *next, struct errmsg *errmsg)
{
    bool has_moved = running->etcd_count != next->etcd_count;
    for (unsigned i = 0; !has_moved && i < next->etcd_count; i++)
        has_moved = strcmp(running->etcd[i], next->etcd[i]) != 0;
    if (has_moved &&
        (strcmp(running->etcd_user, next->etcd_user) != 0 || strcmp(running->etcd_password, next->etcd_password) != 0))
        return errmsg_set(errmsg, -EINVAL, "etcd and its login have both changed, which needs a restart");
    return 0;
}

static int check_settings(void *user, const void *proposed, struct errmsg *errmsg)
{
    const struct kvsentinel *daemon = user;
    const struct settings *settings = proposed;
    int rc = settings_check(settings, errmsg);
    if (rc == 0)
        rc = check_etcd_change(&daemon->settings, settings, errmsg);
    return rc < 0 ? rc : auth_config_check_change(&daemon->settings.auth, &settings->auth, errmsg);
}

static void apply_settings(void *user)
{
    struct kvsentinel *daemon = user;
    log_set_level(daemon->settings.log_level);
    passwords_set(&daemon->passwords, daemon->settings.auth.password, daemon->settings.auth.second_password);
}

static void init_live_config(struct kvsentinel *daemon)
{
    struct settings *settings = &daemon->settings;
    passwords_init(&daemon->passwords, settings->auth.password, settings->auth.second_password);
    settings->auth.passwords = &daemon->passwords;
    daemon->live_config = (struct live_config){.table = sentinel_settings_schema.table,
                                               .config = settings,
                                               .config_bytes = sizeof *settings,
                                               .load = load_settings,
                                               .check = check_settings,
                                               .apply = apply_settings,
                                               .user = daemon};
}

static void stop(void *user)
{
    struct kvsentinel *daemon = user;
    daemon_signals_close(&daemon->signals);
    sentinel_free(daemon->sentinel);
}

static int start(struct kvsentinel *daemon, struct errmsg *errmsg)
{
    const struct settings *settings = &daemon->settings;
    int rc = sentinel_new(&daemon->loop, settings, settings->etcd_count ? etcd_registers_new : paxos_uv_registers_new,
                          &daemon->sentinel, errmsg);
    if (rc < 0)
        return rc;
    sentinel_use_live_config(daemon->sentinel, &daemon->live_config);
    daemon->signals = (struct daemon_signals){
        .on_shutdown = stop, .user = daemon, .on_reload = live_config_on_signal, .reload_user = &daemon->live_config};
    rc = daemon_signals_start(&daemon->signals, &daemon->loop);
    if (rc < 0) {
        errmsg_set(errmsg, rc, "cannot install signal handlers: %s", error_text(rc));
        stop(daemon);
        return rc;
    }
    struct bytes addresses = sentinel_addresses(daemon->sentinel);
    log_print(STDOUT_FILENO, "kvsentinel %s ready:%.*s\n", KVFS_VERSION, (int)addresses.len, addresses.data);
    daemon_notify_ready();
    return 0;
}

int main(int argc, char **argv)
{
    static struct kvsentinel daemon;
    struct errmsg errmsg = {0};
    daemon_init_process("kvsentinel");
    read_command_line(&daemon, argc, argv);

    int rc = read_settings(&daemon, &daemon.settings, NULL, &errmsg);
    if (rc == 0)
        rc = settings_check(&daemon.settings, &errmsg);
    log_set_level(daemon.settings.log_level);
    if (rc == 0 && daemon.checks_only && (rc = settings_check_files(&daemon.settings, &errmsg)) == 0)
        return puts("kvsentinel: the configuration is valid") < 0;

    init_live_config(&daemon);
    daemon_raise_file_limit();
    if (!daemon_check_file_limit("kvsentinel"))
        return 1;
    uv_loop_init(&daemon.loop);

    if (rc == 0)
        rc = start(&daemon, &errmsg);
    if (rc < 0)
        log_print(STDERR_FILENO, "kvsentinel: %s\n", errmsg.text[0] ? errmsg.text : error_text(rc));

    /* The loop also runs after a failed start, to finish closing the handles that were opened. */
    uv_run(&daemon.loop, UV_RUN_DEFAULT);
    bool is_tidy = uv_loop_close(&daemon.loop) == 0;
    if (rc == 0)
        log_info(is_tidy ? "stopped" : "stopped with work left over; please report this");
    return rc < 0;
}

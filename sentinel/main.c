/* kvsentinel: reads its settings, starts a sentinel, prints a ready line, and runs until SIGTERM, SIGINT or SIGHUP.
 *
 * Exit status: 0 after a requested shutdown, 1 if startup fails, 2 for a usage error.
 */
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/os/daemon.h"
#include "sentinel/etcd/etcd.h"
#include "sentinel/paxos/paxos_uv.h"
#include "sentinel/sentinel.h"

#include <argp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct kvsentinel {
    uv_loop_t loop;
    struct settings settings;
    struct sentinel *sentinel;
    struct shutdown_signals signals;
};

enum { OPTION_HTTP = 256 };

struct arguments {
    const char *path;          /* the configuration file */
    struct http_settings http; /* replaces the file's setting, unless it is empty */
};

static error_t parse_option(int key, char *arg, struct argp_state *state)
{
    struct arguments *arguments = state->input;
    const char **path = &arguments->path;
    struct errmsg errmsg;
    if (key == OPTION_HTTP && settings_set(&http_settings_table, &arguments->http, "http", arg, &errmsg) < 0)
        argp_error(state, "%s", errmsg.text);
    if (key == OPTION_HTTP)
        return 0;
    if (key == 'h')
        argp_state_help(state, stdout, ARGP_HELP_STD_HELP); /* does not return */
    if (key == 'V') {
        printf("kvsentinel %s\n%s", KVFS_VERSION, version_commit_line);
        exit(0);
    }
    if (key == ARGP_KEY_END && !*path)
        argp_error(state, "name the configuration file: kvsentinel -c /etc/kvfs/kvsentinel.conf");
    if (key != 'c' && key != ARGP_KEY_ARG)
        return ARGP_ERR_UNKNOWN;
    if (*path)
        argp_error(state, "unexpected argument '%s'", arg);
    *path = arg;
    return 0;
}

/* Exits on a usage error. */
static void read_command_line(int argc, char **argv, struct arguments *arguments)
{
    static const struct argp_option options[] = {
        {.name = "config", .key = 'c', .arg = "FILE", .doc = "read settings from FILE; see kvsentinel.conf(5)"},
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
               "kvsentinel stays in the foreground and stops on SIGTERM. See kvsentinel(8)."};
    argp_err_exit_status = 2;
    argp_parse(&argp, argc, argv, 0, NULL, arguments);
}

static void stop(void *user)
{
    struct kvsentinel *daemon = user;
    shutdown_signals_close(&daemon->signals);
    sentinel_free(daemon->sentinel);
}

static int start(struct kvsentinel *daemon, struct errmsg *errmsg)
{
    const struct settings *settings = &daemon->settings;
    int rc = sentinel_new(&daemon->loop, settings, settings->etcd_count ? etcd_registers_new : paxos_uv_registers_new,
                          &daemon->sentinel, errmsg);
    if (rc < 0)
        return rc;
    rc = shutdown_signals_start(&daemon->signals, &daemon->loop, stop, daemon);
    if (rc < 0) {
        errmsg_set(errmsg, rc, "cannot install signal handlers: %s", error_text(rc));
        stop(daemon);
        return rc;
    }
    struct bytes addresses = sentinel_addresses(daemon->sentinel);
    log_print(STDOUT_FILENO, "kvsentinel %s ready:%.*s\n", KVFS_VERSION, (int)addresses.len, addresses.data);
    return 0;
}

int main(int argc, char **argv)
{
    static struct kvsentinel daemon;
    static struct arguments arguments;
    struct errmsg errmsg = {0};
    daemon_init_process();
    settings_init(&daemon.settings);
    read_command_line(argc, argv, &arguments);
    int rc = settings_read(&daemon.settings, arguments.path, &errmsg);
    if (arguments.http.listen_count)
        daemon.settings.http = arguments.http;
    if (rc == 0)
        rc = settings_check(&daemon.settings, &errmsg);
    log_open("kvsentinel", daemon.settings.log_level);
    daemon_raise_file_limit();
    uv_loop_init(&daemon.loop);
    if (rc == 0)
        rc = start(&daemon, &errmsg);
    if (rc < 0)
        log_print(STDERR_FILENO, "kvsentinel: %s\n", errmsg.text[0] ? errmsg.text : error_text(rc));
    uv_run(&daemon.loop, UV_RUN_DEFAULT);
    bool is_tidy = uv_loop_close(&daemon.loop) == 0;
    if (rc == 0)
        log_info(is_tidy ? "stopped" : "stopped with work left over; please report this");
    return rc < 0;
}

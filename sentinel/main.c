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

static error_t parse_option(int key, char *arg, struct argp_state *state)
{
    const char **path = state->input;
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

/* Returns the path of the configuration file. Exits on a usage error. */
static const char *read_command_line(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {.name = "config", .key = 'c', .arg = "FILE", .doc = "read settings from FILE; see kvsentinel.conf(5)"},
        {.key = 'h', .flags = OPTION_HIDDEN},
        {.name = "version", .key = 'V', .doc = "Print program version", .group = -1},
        {0}};
    static const struct argp argp = {
        .options = options,
        .parser = parse_option,
        .args_doc = "[FILE]",
        .doc = "A kvfs sentinel: monitors shards with the other sentinels, and promotes a replica if a primary fails.\v"
               "kvsentinel stays in the foreground and stops on SIGTERM. See kvsentinel(8)."};
    const char *path = NULL;
    argp_err_exit_status = 2;
    argp_parse(&argp, argc, argv, 0, NULL, &path);
    return path;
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
    struct errmsg errmsg = {0};
    daemon_init_process();
    settings_init(&daemon.settings);
    int rc = settings_read(&daemon.settings, read_command_line(argc, argv), &errmsg);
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

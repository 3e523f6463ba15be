/* kvcored, the store node. Parses its settings, opens the engine and the server, prints the ready line, and runs the
 * event loop until SIGTERM, SIGINT or SIGHUP triggers an orderly shutdown. SIGUSR1 reloads the settings.
 *
 * Exit status: 0 after a clean shutdown, 1 after a failure, 2 for a usage error.
 */
#include "kvcore/auth/auth.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/base/version.h"
#include "kvcore/bucket/s3/bucket_s3.h"
#include "kvcore/config/credential.h"
#include "kvcore/config/live_config.h"
#include "kvcore/engine/datadir.h"
#include "kvcore/engine/engine.h"
#include "kvcore/kvcored/config.h"
#include "kvcore/kvcored/formation_io.h"
#include "kvcore/kvcored/saved_io.h"
#include "kvcore/kvcored/tier_io.h"
#include "kvcore/net/busy_poll.h"
#include "kvcore/os/daemon.h"
#include "kvcore/page/page.h"
#include "kvcore/server/server.h"
#include "kvcore/store/ops/status.h"
#include "kvcore/tls/tls.h"
#include "replica/migrate/migrator_io.h"
#include "sentinel/hosted_sentinel.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct kvcored {
    int argc;
    char **argv;
    struct config config;
    struct live_config live_config;
    struct saved_io saved;
    struct passwords passwords;
    uv_loop_t loop;
    struct busy_poll busy_poll;
    struct engine engine;
    struct server *server;
    struct http_server *http; /* NULL without the setting `http` */
    struct page *page;        /* likewise */
    struct store_info_source http_info, dump_info;
    struct replication replication;
    struct migrator_io *migrator; /* NULL until the data is loaded */
    struct tier_io *tier;         /* likewise */
    struct daemon_signals signals;
    struct hosted_sentinel *sentinel;
    struct store_info_source sentinel_info;
    struct formation_io formation; /* zeroed without the setting `members` */
    struct login login;            /* credentials for connections to other nodes and sentinels */
    struct buf ready;              /* listening addresses, kept until the ready line is printed */
    /* A copy of the listeners' addresses, because replication and the sentinel outlive the server. */
    union socket_address bound[LISTEN_MAX];
    bool stopping;
    int exit_code;
};

static void on_replication_closed(void *user)
{
    struct kvcored *daemon = user;
    engine_close(&daemon->engine, NULL, NULL);
}

static void on_migrator_closed(void *user)
{
    struct kvcored *daemon = user;
    replication_close(&daemon->replication, on_replication_closed, daemon);
}

static void on_server_closed(void *user)
{
    struct kvcored *daemon = user;
    daemon->server = NULL;
    tier_io_free(daemon->tier);
    daemon->tier = NULL;
    migrator_io_free(daemon->migrator, on_migrator_closed, daemon);
}

static void close_http(struct kvcored *daemon)
{
    http_server_free(daemon->http);
    daemon->http = NULL;
    page_free(daemon->page);
    daemon->page = NULL;
}

/* Starts the shutdown, which closes the components in order. The loop exits when it is complete. */
static void stop(void *user)
{
    struct kvcored *daemon = user;
    daemon_signals_close(&daemon->signals);
    saved_io_stop(&daemon->saved);
    close_http(daemon);
    formation_io_close(&daemon->formation);
    hosted_sentinel_close(daemon->sentinel);
    server_free(daemon->server, on_server_closed, daemon);
}

static void on_signal(void *user)
{
    struct kvcored *daemon = user;
    if (engine_is_loading(&daemon->engine))
        exit(0); /* loading cannot be aborted, and its changes to the disk are crash-safe */
    if (daemon->stopping)
        return;
    daemon->stopping = true;
    role_stop(&daemon->engine.store.role);
    replication_switch_over(&daemon->replication, stop, daemon);
}

/* Listens on all configured addresses, and appends their URLs to daemon->ready. */
static int start_listeners(struct kvcored *daemon, const struct config *config, struct errmsg *errmsg)
{
    char socket_path[sizeof config->dir + 16];
    struct listeners *listeners = server_listeners(daemon->server);
    int rc = listeners_add_all(listeners, config->listen, config->listen_count, config->unix_path,
                               auth_config_scheme(&config->auth), &daemon->ready, errmsg);
    if (rc == 0 && config->dir[0]) { /* not fatal: some file systems do not support sockets */
        snprintf(socket_path, sizeof socket_path, "%s/%s", config->dir, DATADIR_SOCKET);
        if (listeners_add_unix(listeners, socket_path, errmsg) < 0)
            log_warning("`kv -s %s` will not work; use an address from the ready line: %s", config->dir, errmsg->text);
    }
    return rc;
}

static void announce_ready(void *user)
{
    struct kvcored *daemon = user;
    if (!daemon->exit_code) { /* the start may have failed while the node was verifying its identity */
        log_print(STDOUT_FILENO, "kvcored %s ready:%.*s\n", KVFS_VERSION, (int)daemon->ready.len, daemon->ready.data);
        daemon_notify_ready();
    }
    buf_close(&daemon->ready);
}

static void on_loaded(void *user, int rc, const char *error)
{
    struct kvcored *daemon = user;
    struct errmsg errmsg = {0};
    if (rc == 0)
        server_use_aof_writer(daemon->server, engine_aof_writer(&daemon->engine));

    /* Replication may promote the node at once, and a primary must serve cold files. */
    if (rc == 0)
        rc = tier_io_new(&daemon->replication, &daemon->config, &daemon->tier, &errmsg);
    if (rc == 0)
        rc = replication_start(&daemon->replication, &errmsg);
    if (rc == 0)
        formation_io_start(&daemon->formation);
    if (rc == 0 && !daemon->stopping)
        saved_io_start(&daemon->saved, &daemon->replication, &daemon->formation, server_auth(daemon->server));
    if (rc == 0 && (rc = migrator_io_new(&daemon->replication, &daemon->migrator)) < 0)
        errmsg_set(&errmsg, rc, "%s", error_text(rc));
    if (rc == 0)
        return;

    log_print(STDERR_FILENO, "kvcored: %s\n", errmsg.text[0] ? errmsg.text : error);
    daemon->exit_code = 1;
    stop(daemon);
}

static void add_sentinel_info(struct store_info_source *source, struct kv_fields *fields)
{
    hosted_sentinel_add_info(container_of(source, struct kvcored, sentinel_info)->sentinel, fields);
}

/* Enables the node to host a sentinel. */
static int open_hosted_sentinel(struct kvcored *daemon, const struct config *config, struct errmsg *errmsg)
{
    const struct hosted_sentinel_options options = {.settings = config->sentinel,
                                                    .dir = config->dir,
                                                    .auth = &config->auth,
                                                    .listen = config->listen,
                                                    .listen_count = config->listen_count,
                                                    .bound = daemon->bound,
                                                    .port = config->sentinel_port,
                                                    .announced_port = config->announce_sentinel_port,
                                                    .is_copy = engine_is_copied(&daemon->engine),
                                                    .is_restored = config->restored,
                                                    .has_members = config->members[0],
                                                    .down_after_ms = config->down_after_ms,
                                                    .other = &daemon->replication.service};
    int rc = hosted_sentinel_new(&daemon->loop, &options, &daemon->sentinel, errmsg);
    if (rc < 0)
        return rc;
    server_use_service(daemon->server, hosted_sentinel_service(daemon->sentinel));
    daemon->sentinel_info.add = add_sentinel_info;
    store_add_info_source(&daemon->engine.store, &daemon->sentinel_info);
    return 0;
}

static void add_dump_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct kvcored *daemon = container_of(source, struct kvcored, dump_info);
    /* While the node cannot save, neither a dump nor the operator can change the deadline. */
    uint64_t due_s = saved_io_can_save(&daemon->saved) ? daemon->config.dump_due_s : 0;
    fields_gauge(fields, "dump.due", due_s, "When the next nightly dump must have succeeded, or 0.");
    fields_export_as(fields, "dump.due_timestamp_seconds");
}

static void add_info(void *store, struct kv_fields *fields) { store_add_info(store, fields); }
static bool is_ready(void *store, struct errmsg *reason) { return store_is_ready(store, reason); }

static void add_http_info(struct store_info_source *source, struct kv_fields *fields)
{
    http_server_add_info(container_of(source, struct kvcored, http_info)->http, fields);
}

/* The status page reaches this node as a client. With TLS it prefers a Unix socket, because the certificate need not
 * name the address of a listener. */
static int open_page(struct kvcored *daemon, const struct config *config, struct errmsg *errmsg)
{
    struct address self;
    bool prefers_socket = config->auth.tls.cert[0] || !config->listen_count;
    if (prefers_socket && config->unix_path[0])
        page_address_of_socket(config->unix_path, NULL, &daemon->login, &self);
    else if (prefers_socket && config->dir[0])
        page_address_of_socket(config->dir, DATADIR_SOCKET, &daemon->login, &self);
    else if (!prefers_socket || !config->announce[0] || address_of_members(config->announce, &daemon->login, &self) < 0)
        page_address_of_listener(&daemon->bound[0], &daemon->login, &self);
    int rc = page_new(&daemon->loop, daemon->http, &self, &daemon->page, errmsg);
    if (rc == 0 && config->auth.tls.plaintext != TLS_PLAINTEXT_NOWHERE)
        page_skip_tls_on_loopback(daemon->page);
    return rc;
}

static int open_http(struct kvcored *daemon, const struct config *config, struct errmsg *errmsg)
{
    const struct http_options options = {.settings = &config->http,
                                         .auth = server_auth(daemon->server),
                                         .add_info = add_info,
                                         .is_ready = is_ready,
                                         .owner = &daemon->engine.store};
    int rc = http_server_new(&daemon->loop, &options, &daemon->http, errmsg);
    return rc < 0 || !daemon->http ? rc : open_page(daemon, config, errmsg);
}

/* The old listeners close first, because the new ones may need the same port. */
static int set_http(void *user, const struct http_settings *http, struct errmsg *errmsg)
{
    struct kvcored *daemon = user;
    const struct http_settings before = daemon->config.http;
    struct errmsg cause;
    close_http(daemon);
    daemon->config.http = *http;
    int rc = open_http(daemon, &daemon->config, &cause);
    if (rc == 0)
        return 0;
    errmsg_set(errmsg, -EINVAL, "%s; correct that, and save http again", cause.text);
    close_http(daemon);
    daemon->config.http = before;
    if (open_http(daemon, &daemon->config, &cause) < 0)
        log_error("cannot reopen the previous listeners: %s", cause.text);
    return -EINVAL;
}

/* Starts listening before the data is loaded, so that clients can see the loading progress. */
static int serve(struct kvcored *daemon, const struct config *config, struct errmsg *errmsg)
{
    int rc = start_listeners(daemon, config, errmsg);
    memcpy(daemon->bound, server_listeners(daemon->server)->bound, sizeof daemon->bound);
    daemon->replication.options.port = socket_address_port(&daemon->bound[0]);
    daemon->replication.options.listens = (struct listen_addresses){daemon->bound, config->listen_count};
    if (rc == 0)
        rc = open_hosted_sentinel(daemon, config, errmsg);
    if (rc == 0 && config->members[0]) {
        formation_io_open(&daemon->formation, config, &daemon->replication, daemon->sentinel);
        server_use_service(daemon->server, &daemon->formation.service);
    }
    daemon->http_info.add = add_http_info;
    store_add_info_source(&daemon->engine.store, &daemon->http_info);
    if (rc == 0)
        rc = open_http(daemon, config, errmsg);
    if (rc == 0)
        saved_io_open_http(&daemon->saved, set_http);
    daemon->signals = (struct daemon_signals){.on_shutdown = on_signal,
                                              .user = daemon,
                                              .on_reload = live_config_on_signal,
                                              .reload_user = &daemon->live_config};
    if (rc == 0)
        rc = daemon_signals_start(&daemon->signals, &daemon->loop);
    if (rc == 0 && !engine_load(&daemon->engine, on_loaded, daemon))
        on_loaded(daemon, 0, "");
    return rc;
}

/* Logs a missing or suspicious data directory. Must run before the store creates its files there. */
static void log_data_directory(const char *dir)
{
    char name[NAME_MAX + 1];
    if (!dir)
        log_info("in memory only: there is no data directory (--dir)");
    else if (datadir_is_foreign(dir, name, sizeof name))
        log_warning("'%s' was not a data directory and holds other files ('%s'); the store's files are created next to "
                    "them. If that is a mistake, stop kvcored and use an empty or new directory",
                    dir, name);
}

/* The callbacks through which replication controls the server. At shutdown replication closes after the server, and
 * may still change the node's role in between, so they accept that the server is gone. */
static void pause_clients(void *user, bool paused)
{
    struct kvcored *daemon = user;
    if (daemon->server)
        server_pause_requests(daemon->server, paused);
}

static void close_clients(void *user)
{
    struct kvcored *daemon = user;
    if (daemon->server)
        server_close_clients(daemon->server);
}

static void on_lease_restored(void *user)
{
    struct kvcored *daemon = user;
    if (daemon->server)
        server_lease_restored(daemon->server);
}

static void use_lease(void *user, bool (*holds)(void *holds_user), void *holds_user)
{
    struct kvcored *daemon = user;
    if (daemon->server)
        server_use_lease(daemon->server, holds, holds_user);
}

static struct tls_expiry find_tls_expiry(void *user)
{
    const struct kvcored *daemon = user;
    return daemon->server ? server_tls_expiry(daemon->server) : (struct tls_expiry){0};
}

/* This node is a clone. systemd must not restart it, because it would replace the original once that is down. */
static void on_replication_error(void *user, const char *text)
{
    enum { EXIT_NO_RESTART = 3 }; /* RestartPreventExitStatus in kvcored.service */
    struct kvcored *daemon = user;
    log_print(STDERR_FILENO, "kvcored: %s\n", text);
    daemon->exit_code = getenv("NOTIFY_SOCKET") ? EXIT_NO_RESTART : 1;
    if (!daemon->stopping)
        stop(daemon);
    daemon->stopping = true;
}

static bool has_fixed_port(const struct config *config)
{
    for (unsigned i = 0; i < config->listen_count; i++)
        if (config->listen[i].port)
            return true;
    return false;
}

/* Opens replication, which lets the node be or become a member of a shard. */
static int open_replication(struct kvcored *daemon, const struct config *config)
{
    const struct replication_server server = {.user = daemon,
                                              .pause = pause_clients,
                                              .close_clients = close_clients,
                                              .set_lease_check = use_lease,
                                              .on_lease_renewed = on_lease_restored,
                                              .on_started = announce_ready,
                                              .on_error = on_replication_error,
                                              .tls_expiry = find_tls_expiry};
    uint32_t lease_ms = config->primary_lease_ms ? config->primary_lease_ms : config->replica_timeout_ms;
    const struct replication_options options = {
        .replica_of = config->replica_of,
        .is_sub = config->sub_replica,
        .is_restored = config->restored,
        .shard_member = config->shard_member,
        .has_fixed_address = has_fixed_port(config),
        .awaits_cluster = config->members[0],
        .announce = config->announce[0] ? config->announce : daemon->formation.name,
        .login = daemon->login,
        .min_in_sync = config->min_in_sync,
        .priority = config->priority,
        .times = {.lease_ms = lease_ms, .timeout_ms = config->replica_timeout_ms}};
    int rc = replication_open(&daemon->replication, &daemon->loop, &daemon->engine, &server, &options);
    if (rc == 0)
        server_use_service(daemon->server, &daemon->replication.service);
    return rc;
}

/* Only for a running node. A start accepts any bucket, because an outage must not stop the files in memory. */
static int check_new_bucket(const struct config *config, struct errmsg *errmsg)
{
    const char *path = config->bucket;
    if (path[0] != '/') /* the client does not know the node's working directory */
        return errmsg_set(errmsg, -EINVAL, "bucket needs an absolute path on the server, not '%s'", path);

    int rc = config_check_bucket_directory(config, errmsg);
    if (rc < 0 && getenv("INVOCATION_ID")) /* systemd sets it */
        errmsg_append(errmsg, "; the packaged service may write only below /var/lib/kvfs. For another directory, use "
                              "`kv setup init --bucket`; see BUCKETS in kv-setup(1)");
    return rc;
}

/* Another endpoint or key may lead to the same objects. If it does not, `owner` is missing, and nothing is lost. */
static int check_s3_change(const struct s3_settings *running, const struct s3_settings *proposed, struct errmsg *errmsg)
{
    return s3_settings_equal(running, proposed) ? 0 : bucket_s3_check_files(proposed, errmsg);
}

static int check_bucket_change(const struct kvcored *daemon, const struct config *config, struct errmsg *errmsg)
{
    if (strcmp(config->bucket, daemon->config.bucket) == 0)
        return s3_is_url(config->bucket) ? check_s3_change(&daemon->config.s3, &config->s3, errmsg) : 0;
    if (!daemon->tier)
        return errmsg_set(errmsg, -EINVAL, "bucket cannot change while the node loads its data; try again soon");

    /* A setting that does not lead to the store's objects can be corrected. */
    bool abandons_objects = !config->bucket[0] || tier_io_is_confirmed(daemon->tier);
    if (abandons_objects && !tier_io_is_empty(daemon->tier))
        return errmsg_set(errmsg, -EINVAL,
                          "the bucket still has files: lower max-size to maxmemory, and wait until `kv info bucket` "
                          "shows no objects. To move the objects instead, stop the node");
    if (!config->bucket[0])
        return 0;

    const struct slot_map *map = daemon->engine.store.state.ownership.map;
    if (map && map->shard_count > 1)
        return errmsg_set(errmsg, -EINVAL, "only a store with one shard can have a bucket");
    return s3_is_url(config->bucket) ? bucket_s3_check_files(&config->s3, errmsg) : check_new_bucket(config, errmsg);
}

static int check_config(void *user, const void *proposed, struct errmsg *errmsg)
{
    const struct kvcored *daemon = user;
    const struct config *config = proposed;
    int rc = config_check(config, errmsg);
    if (rc == 0)
        rc = check_bucket_change(daemon, config, errmsg);
    return rc < 0 ? rc : auth_config_check_change(&daemon->config.auth, &config->auth, errmsg);
}

static int load_config(void *user, void *ret_config, struct errmsg *errmsg)
{
    struct kvcored *daemon = user;
    int rc = config_reload(ret_config, daemon->argc, daemon->argv, &daemon->config, errmsg);

    /* The bucket's rules and the comparison with the running settings follow later, with the saved values. */
    if (rc == 0)
        rc = config_check_except_bucket(ret_config, errmsg);
    if (rc == 0)
        rc = credential_check_current(daemon->config.s3.credentials, errmsg);
    if (rc == 0)
        saved_io_reload(&daemon->saved, ret_config);

    /* The file with the bucket's key may have changed, and `kv setup apply` waits for the result. */
    if (rc == 0 && daemon->tier)
        tier_io_recheck(daemon->tier);
    return rc;
}

static void apply_config(void *user)
{
    struct kvcored *daemon = user;
    const struct config *config = &daemon->config;
    log_set_level(config->log_level);
    passwords_set(&daemon->passwords, config->auth.password, config->auth.second_password);
    engine_configure(&daemon->engine, &config->store);
    if (daemon->tier)
        tier_io_configure(daemon->tier);
    replication_apply_durability(&daemon->replication);
    daemon->engine.coherence.leases.max = config->leases_max;
    replication_set_min_in_sync(&daemon->replication, config->min_in_sync);
    formation_io_apply_min_in_sync(&daemon->formation);
    hosted_sentinel_set_down_after(daemon->sentinel, config->down_after_ms);
    server_set_connections_max(daemon->server, config->connections_max);
    auth_warn_file_limit(config->connections_max);
}

static void init_live_config(struct kvcored *daemon)
{
    struct config *config = &daemon->config;
    passwords_init(&daemon->passwords, config->auth.password, config->auth.second_password);
    config->auth.passwords = &daemon->passwords;
    daemon->live_config = (struct live_config){.table = config_schema.table,
                                               .config = config,
                                               .config_bytes = sizeof *config,
                                               .load = load_config,
                                               .check = check_config,
                                               .apply = apply_config,
                                               .user = daemon};
    saved_io_init(&daemon->saved, &daemon->live_config);
    log_set_level(config->log_level);
}

/* Checks the settings, and adds the saved ones. --check-config needs those only if they must complete the bucket's. */
static int complete_config(struct kvcored *daemon, bool checks_only, struct errmsg *errmsg)
{
    const struct config *config = &daemon->config;
    int rc = config_check_except_bucket(config, errmsg);
    if (rc < 0)
        return rc;

    bool is_complete = config_check(config, &(struct errmsg){0}) == 0;
    if (!checks_only || !is_complete)
        init_live_config(daemon);

    /* A saved s3-endpoint applies even if it conflicts with the file. */
    rc = is_complete && !s3_is_url(config->bucket) ? 0 : config_check(config, errmsg);
    return rc == 0 && checks_only ? config_check_files(config, errmsg) : rc;
}

/* After a failure, the caller must still run the loop to close what was opened. */
static int start(struct kvcored *daemon, const struct config *config, struct errmsg *errmsg)
{
    /* A member checks for itself whether its copy may replace the original (member_identity.c). */
    bool has_shard = config->dir[0] && replication_has_shard_file(config->dir);
    struct engine_options engine = {.dir = config->dir[0] ? config->dir : NULL,
                                    .mode = "server",
                                    .config = config->store,
                                    .lease_ms = config->lease_ms,
                                    .cache_lease_ms = config->cache_lease_ms,
                                    .leases_max = config->leases_max,
                                    .rejects_copy = !config->restored && !has_shard,
                                    .has_bucket = config->bucket[0],
                                    .renews_empty_id = config->members[0] && !has_shard,
                                    .is_member = has_shard || (config->dir[0] && config->replica_of[0]),
                                    .history_bytes = config->history_bytes};
    struct server_options server = {.connections_max = config->connections_max,
                                    .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT,
                                    .uses_io_uring = config->io_uring != TRISTATE_NO,
                                    .busy_poll = config->busy_poll != TRISTATE_NO ? &daemon->busy_poll : NULL};

    int rc = auth_config_login(&config->auth, &daemon->login, errmsg);
    if (rc < 0)
        return rc;

    log_data_directory(engine.dir);
    rc = engine_open(&daemon->engine, &daemon->loop, &engine, errmsg);
    if (rc < 0)
        return rc;
    daemon->engine.store.live_config = &daemon->live_config;
    daemon->dump_info.add = add_dump_info;
    store_add_info_source(&daemon->engine.store, &daemon->dump_info);

    rc = server_new(&daemon->loop, &daemon->engine.store, &server, &daemon->server);
    if (rc < 0) {
        engine_close(&daemon->engine, NULL, NULL);
        return rc;
    }
    rc = server_configure_auth(daemon->server, &config->auth, errmsg);
    if (rc == 0)
        rc = open_replication(daemon, config);
    if (rc < 0) {
        server_free(daemon->server, on_replication_closed, daemon);
        return rc;
    }

    rc = serve(daemon, config, errmsg);
    if (rc < 0)
        stop(daemon);
    return rc;
}

int main(int argc, char **argv)
{
    static struct kvcored daemon;
    struct config *config = &daemon.config;
    struct errmsg errmsg = {0};
    daemon_init_process("kvcored");
    tls_disable_cleanup_at_exit(); /* a thread of the bucket may still be in a request */
    daemon.argc = argc;
    daemon.argv = argv;
    bool checks_only = config_load(config, argc, argv);
    log_set_level(config->log_level);
    int rc = complete_config(&daemon, checks_only, &errmsg);
    if (rc < 0) {
        log_print(STDERR_FILENO, "kvcored: %s\n", errmsg.text[0] ? errmsg.text : error_text(rc));
        return 1;
    }
    config_warn(config);
    if (checks_only)
        return puts("kvcored: the configuration is valid") < 0;
    daemon_raise_file_limit();
    if (!daemon_check_file_limit("kvcored"))
        return 1;
    auth_warn_file_limit(config->connections_max);
    uv_loop_init(&daemon.loop);
    busy_poll_init(&daemon.busy_poll, &daemon.loop);
    int started = start(&daemon, config, &errmsg);
    if (started < 0)
        log_print(STDERR_FILENO, "kvcored: %s\n", errmsg.text[0] ? errmsg.text : error_text(started));
    uv_run(&daemon.loop, UV_RUN_DEFAULT);
    busy_poll_close(&daemon.busy_poll);
    uv_run(&daemon.loop, UV_RUN_DEFAULT);
    hosted_sentinel_free(daemon.sentinel); /* last, because a switchover may have needed the sentinel */
    tls_free(daemon.login.tls);
    saved_io_close(&daemon.saved);
    rc = uv_loop_close(&daemon.loop);
    if (started < 0)
        return 1;
    buf_close(&daemon.ready);
    if (daemon.engine.end_error < 0)
        daemon.exit_code = 1;
    log_info(rc == 0 ? "stopped" : "stopped with work left over; please report this");
    return daemon.exit_code;
}

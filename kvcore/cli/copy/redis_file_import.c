#include "kvcore/cli/copy/redis_file_import.h"

#include "kvcore/cli/copy/redis_loader.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

enum { MONITOR_INTERVAL_MS = 100 };

struct server_monitor {
    uv_timer_t timer;
    struct copy *copy;
    struct redis_loader *loader;
    const char *name;
};

/* Exits if the private server has ended. The import would wait for it to restart, as for any other Redis. */
static void check_server(uv_timer_t *timer)
{
    struct server_monitor *monitor = timer->data;
    struct errmsg errmsg;
    if (redis_loader_check(monitor->loader, &errmsg) == 0)
        return;
    progress_clear(&monitor->copy->progress);
    cli_error(monitor->copy->cli, "%s: the copy is incomplete: %s", monitor->name, errmsg.text);
    redis_loader_stop(monitor->loader);
    exit(EXIT_FAILED);
}

static bool has_any_keys(const struct redis_loader *loader)
{
    for (int db = 0; db < REDIS_LOADER_DATABASES; db++)
        if (loader->has_keys[db])
            return true;
    return false;
}

/* --verify includes databases that are empty in the file, because the store may have files in them. */
static bool is_selected(const struct redis_loader *loader, const struct redis_file_source *source,
                        const struct redis_import_options *options, int db)
{
    if (source->db != REDIS_ALL_DATABASES)
        return db == source->db && (loader->has_keys[db] || options->verifies);
    if (loader->has_keys[db] || !options->verifies)
        return loader->has_keys[db];
    return options->directory ? db == 0 && !has_any_keys(loader) : db < RESP_DATABASES;
}

/* Fails unless each selected database has a target of its own. Keys of the same name would replace each other. */
static int check_databases(const struct redis_loader *loader, const struct redis_file_source *source,
                           const struct redis_import_options *options, struct errmsg *errmsg)
{
    struct errmsg list = {0};
    int selected = 0, highest = 0;
    for (int db = 0; db < REDIS_LOADER_DATABASES; db++) {
        if (loader->has_keys[db])
            errmsg_append(&list, "%s%d", list.text[0] ? ", " : "", db);
        if (is_selected(loader, source, options, db)) {
            selected++;
            highest = db;
        }
    }
    if (!selected && list.text[0])
        return errmsg_set(errmsg, -ENOENT, "database %d has no keys; the databases with keys are %s", source->db,
                          list.text);
    if (!selected && options->verifies)
        return errmsg_set(errmsg, -ENOENT, "--db must be less than %d", REDIS_LOADER_DATABASES);
    if (options->directory && selected > 1)
        return errmsg_set(errmsg, -EINVAL,
                          "the databases %s have keys, but a directory takes only one: select it with --db", list.text);
    if (!options->directory && source->db >= RESP_DATABASES)
        return errmsg_set(errmsg, -EINVAL, "the store has only the databases 0 to %d: name a target directory for %d",
                          RESP_DATABASES - 1, source->db);
    if (!options->directory && highest >= RESP_DATABASES)
        return errmsg_set(errmsg, -EINVAL,
                          "the store has only the databases 0 to %d, and the file has keys in %s: import each with "
                          "--db, and name a target directory for the higher ones",
                          RESP_DATABASES - 1, list.text);
    return 0;
}

static void print_notes(struct cli *cli, const struct redis_loader *loader, const struct redis_file_source *source)
{
    if (loader->expired_keys)
        cli_error(cli, "%s: %" PRIu64 " %s expired since the file was written, and will not be imported", source->name,
                  loader->expired_keys, loader->expired_keys == 1 ? "key has" : "keys have");
    if (redis_file_lacks_increment(&source->file))
        cli_error(cli,
                  "warning: %s: the manifest lists no incremental file; unless Redis ran with `appendonly no`, the "
                  "writes since the last rewrite are missing",
                  source->name);
    if (redis_file_is_from_cluster(&source->file))
        cli_error(cli,
                  "warning: %s is from a node of a cluster, and has only the keys of that node's slots; import the "
                  "file of each primary",
                  source->name);
}

/* Each database gets its own counters, because an import resets them when it starts over. */
static int import_database(struct copy *copy, const struct redis_loader *loader, const char *name, int db,
                           struct redis_import_options *options)
{
    const uint64_t items = copy->items, failed = copy->failed, bytes = copy->bytes;
    options->is_file = true;
    options->url = (struct redis_url){.db = db};
    snprintf(options->url.path, sizeof options->url.path, "%s", loader->socket);
    snprintf(options->url.text, sizeof options->url.text, "%s", name);
    copy->items = copy->failed = copy->bytes = 0;
    int exit_code = redis_import_run(copy, options);
    copy->items += items;
    copy->failed += failed;
    copy->bytes += bytes;
    return exit_code;
}

static int import_databases(struct copy *copy, struct redis_loader *loader, const struct redis_file_source *source,
                            struct redis_import_options *options)
{
    const struct kv_request reconnect = {.op = KV_OP_STAT, .inode = cli_ref("")};
    struct server_monitor monitor = {.copy = copy, .loader = loader, .name = source->name};
    uv_timer_init(copy->cli->loop, &monitor.timer);
    monitor.timer.data = &monitor;
    uv_timer_start(&monitor.timer, check_server, MONITOR_INTERVAL_MS, MONITOR_INTERVAL_MS);
    int exit_code = cli_check(copy->cli, NULL, cli_call(copy->cli, &reconnect));
    for (int db = 0; db < REDIS_LOADER_DATABASES && exit_code <= EXIT_NO; db++)
        if (is_selected(loader, source, options, db))
            exit_code = cli_worst(exit_code, import_database(copy, loader, source->name, db, options));
    if (exit_code > EXIT_NO)
        check_server(&monitor.timer);
    uv_close((uv_handle_t *)&monitor.timer, NULL);
    uv_run(copy->cli->loop, UV_RUN_NOWAIT);
    return exit_code;
}

int redis_file_import_run(struct copy *copy, const struct redis_file_source *source,
                          struct redis_import_options *options)
{
    struct redis_loader loader;
    struct errmsg errmsg;
    int exit_code;
    cli_disconnect(copy->cli); /* the loop does not run while the server loads, so a session would expire */
    uv_run(copy->cli->loop, UV_RUN_NOWAIT);
    if (redis_loader_start(&loader, &source->file, &errmsg) < 0 ||
        check_databases(&loader, source, options, &errmsg) < 0) {
        cli_error(copy->cli, "%s: nothing was imported: %s", source->name, errmsg.text);
        exit_code = EXIT_FAILED;
    } else {
        print_notes(copy->cli, &loader, source);
        exit_code = import_databases(copy, &loader, source, options);
    }
    redis_loader_stop(&loader);
    return exit_code;
}

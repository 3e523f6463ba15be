#include "kvcore/cli/common/health.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/os/clock.h"
#include "kvcore/status/collector.h"
#include "kvcore/status/row.h"
#include "kvcore/topology/slot_map.h"

enum { INTERVAL_MS = 1000 /* as in `kv top`, so that both measure the same rates */, REPLY_TIMEOUT_MS = 2000 };

struct health_run {
    struct cli *cli;
    struct collector *collector;
    struct findings_check check;
    int64_t first_ms;
    json_t *status, *rows;
};

static void on_status(void *user, json_t *status)
{
    struct health_run *run = user;
    if (run->status)
        run->check.elapsed_ms = clock_now_ms() - run->first_ms;
    else
        run->first_ms = clock_now_ms();
    run->rows = findings_for_check(status, run->status, &run->check);
    json_decref(run->status);
    run->status = json_incref(status);
    if (!run->rows)
        return;
    collector_free(run->collector);
    cli_wake(run->cli);
}

json_t *health_collect(struct cli *cli, enum findings_view view, const struct slot_map *map, json_t *rows)
{
    bool is_whole_cluster = map || strcmp(cli->address.monitor, CLUSTER_REGISTER) == 0;
    struct health_run run = {
        .cli = cli,
        .check = {
            .view = view, .shard = is_whole_cluster ? "" : cli->address.monitor, .advice = rows, .folds = !cli->json}};
    const struct collector_options options = {.name = "kv",
                                              .interval_ms = INTERVAL_MS,
                                              .wait_ms = REPLY_TIMEOUT_MS,
                                              .map = map,
                                              .on_status = on_status,
                                              .user = &run};
    CHECK(collector_new(cli->loop, &cli->address, &options, &run.collector) == 0);
    while (!run.rows)
        cli_wait(cli);
    json_array_clear(rows);
    json_array_extend(rows, run.rows);
    json_decref(run.rows);
    return run.status;
}

bool health_explain_outage(struct cli *cli, struct errmsg *ret_text)
{
    json_t *rows = json_array(), *status = health_collect(cli, VIEW_CLUSTER_CHECK, NULL, rows);
    const char *kind = row_is(status, "error", "") ? "not-serving" : "hosts-down";
    const json_t *finding = row_find(json_object_get(status, "findings"), "kind", kind);
    bool is_found = finding;
    if (is_found)
        errmsg_set(ret_text, 0, "%s %s", row_text(finding, "text"), row_text(finding, "remedy"));

    json_decref(status);
    json_decref(rows);
    return is_found;
}

int health_print(const struct cli *cli, json_t *rows)
{
    bool has_failed = row_find(rows, "level", "fault") || row_find(rows, "level", "danger");
    for (size_t i = 0; !cli->json && i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        const char *name = row_text(row, "name");
        output_line("%-7s  %s%s%s", row_text(row, "level"), name, name[0] ? ": " : "", row_text(row, "text"));
    }
    if (cli->json)
        output_json(json_incref(rows));
    json_decref(rows);
    return has_failed ? EXIT_NO : EXIT_OK;
}

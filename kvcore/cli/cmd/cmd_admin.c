/* Commands that query a node: info, ping. */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/shards.h"
#include "kvcore/client/route/merge.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/rpc/reply_copy.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

/* --- info --- */

/* Returns the length of the section in "section.field", or 0 if the name has no section. */
static size_t section_len(const char *name)
{
    const char *point = strchr(name, '.');
    return point ? (size_t)(point - name) : 0;
}

static const char *field_name(const char *name)
{
    size_t len = section_len(name);
    return len ? name + len + 1 : name;
}

static const struct {
    const char *name;
    double percent;
} percentiles[] = {{"p50_us", 50}, {"p99_us", 99}, {"p999_us", 99.9}};

static double mean_us_of(const struct histogram *histogram)
{
    return histogram->count ? (double)histogram->sum_ns / (double)histogram->count / 1000 : 0;
}

/* "count=12,mean_us=3.1,p50_us=2.2,p99_us=9.7,p999_us=10.0" */
static void print_histogram(const struct histogram *histogram)
{
    printf("count=%" PRIu64 ",mean_us=%.1f", histogram->count, mean_us_of(histogram));
    for (size_t i = 0; i < sizeof percentiles / sizeof *percentiles; i++)
        printf(",%s=%.1f", percentiles[i].name,
               (double)histogram_percentile_ns(histogram, percentiles[i].percent) / 1000);
    putchar('\n');
}

static json_t *field_json(const struct kv_field *field)
{
    struct histogram histogram;
    if (!histogram_parse(field->text, &histogram))
        return field->text.data ? output_json_bytes(field->text) : json_integer((json_int_t)field->number);
    json_t *object = json_pack("{sIsIsf}", "count", (json_int_t)histogram.count, "sum_ns", (json_int_t)histogram.sum_ns,
                               "mean_us", mean_us_of(&histogram));
    for (size_t i = 0; i < sizeof percentiles / sizeof *percentiles; i++)
        json_object_set_new(object, percentiles[i].name,
                            json_real((double)histogram_percentile_ns(&histogram, percentiles[i].percent) / 1000));
    return object;
}

static void info_print(const struct kv_reply *reply)
{
    struct bytes section = {"", 0};
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_field *field = &reply->fields[i];
        struct bytes field_section = bytes_make(field->name, section_len(field->name));
        if (!bytes_equal(field_section, section)) {
            printf("%s# %c%.*s\n", i ? "\n" : "", toupper((unsigned char)field_section.data[0]),
                   (int)field_section.len - 1, field_section.data + 1);
            section = field_section;
        }
        printf("%s:", field_name(field->name));
        struct histogram histogram;
        if (histogram_parse(field->text, &histogram))
            print_histogram(&histogram);
        else if (field->text.data)
            output_line("%.*s", (int)field->text.len, field->text.data);
        else
            printf("%" PRIu64 "\n", field->number);
    }
}

static json_t *object_get_or_new(json_t *object, const char *name)
{
    json_t *member = json_object_get(object, name);
    if (!member) {
        member = json_object();
        json_object_set_new(object, name, member);
    }
    return member;
}

static json_t *info_json(const struct kv_reply *reply)
{
    json_t *root = json_object();
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_field *field = &reply->fields[i];
        char section[64];
        snprintf(section, sizeof section, "%.*s", (int)section_len(field->name), field->name);
        json_t *object = section[0] ? object_get_or_new(root, section) : root;
        json_object_set_new(object, field_name(field->name), field_json(field));
    }
    return root;
}

/* --- info of several shards --- */

#define SHARDS_SECTION "shards"

/* Returns whether a section is summed over shards. The other sections describe a single node, so their sums would be
 * meaningless. */
static bool has_totals(struct bytes section)
{
    static const char *const sections[] = {"memory",  "keyspace", "stats",  "sessions", "locks",
                                           "clients", "net",      "errors", "latency"};
    for (size_t i = 0; i < sizeof sections / sizeof sections[0]; i++)
        if (bytes_equal(section, bytes_of(sections[i])))
            return true;
    return false;
}

static json_t *shard_json(const struct shards *shards, const struct kv_reply *info)
{
    static const char *const names[] = {"keyspace.nodes", "memory.used_bytes", "memory.max_bytes",
                                        "clients.connections", "stats.requests"};
    json_t *line = json_pack("{ssss}", "address", shards->address, "state", info->error ? "down" : "up");
    for (size_t i = 0; !info->error && i < sizeof names / sizeof names[0]; i++)
        json_object_set_new(line, field_name(names[i]), json_integer((json_int_t)kv_reply_number(info, names[i])));
    return line;
}

/* Sums the counters of all reachable shards, and adds one entry per shard to `lines`. */
static int sum_shards(struct cli *cli, struct reply_copy *totals, json_t *lines)
{
    const struct kv_request request = {.op = KV_OP_INFO};
    struct shards shards;
    char name[32];
    int worst = shards_begin(&shards, cli);
    while (shards_next(&shards)) {
        const struct kv_reply *info = cli_call(cli, &request);
        snprintf(name, sizeof name, "shard%" PRIu32, cli->shard);
        json_object_set_new(lines, name, shard_json(&shards, info));
        if (info->error)
            worst = cli_worst(worst, cli_check(cli, NULL, info));
        else if (totals->reply.count)
            CHECK(merge_metrics(totals, info) == 0);
        else
            CHECK(reply_copy_set(totals, info) == 0);
    }
    shards_end(&shards);
    return worst;
}

static void add_field(struct kv_fields *fields, const struct kv_field *field)
{
    if (field->text.data)
        fields_bytes(fields, field->name, field->text);
    else
        fields_number(fields, field->name, field->number);
}

/* Returns whether the totals replace this field. A text other than a histogram describes the node. */
static bool is_total(const struct kv_field *field)
{
    struct histogram histogram;
    return has_totals(bytes_make(field->name, section_len(field->name))) &&
           (!field->text.data || histogram_parse(field->text, &histogram));
}

static void apply_totals(struct kv_fields *fields, const struct kv_reply *local, const struct kv_reply *totals)
{
    for (size_t i = 0; i < local->count; i++) {
        const struct kv_field *total = kv_reply_field(totals, local->fields[i].name);
        add_field(fields, total && is_total(total) ? total : &local->fields[i]);
    }
    for (size_t i = 0; i < totals->count; i++)
        if (is_total(&totals->fields[i]) && !kv_reply_field(local, totals->fields[i].name))
            add_field(fields, &totals->fields[i]);
}

/* "shard1:address=a:7400,state=up,nodes=7,..." */
static void print_shards(json_t *lines)
{
    const char *name, *field;
    json_t *line, *value;
    puts("# Shards");
    json_object_foreach(lines, name, line)
    {
        const char *before = ":";
        fputs(name, stdout);
        json_object_foreach(line, field, value)
        {
            if (json_is_string(value))
                printf("%s%s=%s", before, field, json_string_value(value));
            else
                printf("%s%s=%" JSON_INTEGER_FORMAT, before, field, json_integer_value(value));
            before = ",";
        }
        fputc('\n', stdout);
    }
}

/* Prints an info reply, followed by the per-shard `lines` unless that is NULL. */
static void info_show(const struct cli *cli, const struct kv_reply *reply, json_t *lines)
{
    if (cli->json) {
        json_t *root = info_json(reply);
        if (lines)
            json_object_set(root, SHARDS_SECTION, lines);
        output_json(root);
        return;
    }
    info_print(reply);
    if (lines && reply->count)
        fputc('\n', stdout);
    if (lines)
        print_shards(lines);
}

/* Prints the node's reply with its counters replaced by the totals of all shards. */
static int info_show_all(struct cli *cli, const struct kv_reply *reply, struct bytes section)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text, .section = section};
    struct kv_reply shown = {0};
    struct reply_copy local = {0}, totals = {0};
    json_t *lines = json_object();
    CHECK(reply_copy_set(&local, reply) == 0);
    int exit_code = sum_shards(cli, &totals, lines);
    apply_totals(&fields, &local.reply, &totals.reply);
    CHECK(fields_finish(&fields, &shown) == 0);
    info_show(cli, &shown, has_totals(section) ? NULL : lines);
    buf_close(&rows);
    buf_close(&text);
    json_decref(lines);
    reply_copy_close(&totals);
    reply_copy_close(&local);
    return exit_code;
}

int run_info(struct cli *cli, int argc, char **argv)
{
    struct args args;
    bool only_node = args_parse_flag(&args, cli, argc, argv, "", "node");
    args_expect(&args, 0, 1);
    bool only_lines = args.count && strcmp(args.operands[0], SHARDS_SECTION) == 0;
    struct kv_request request = {.op = KV_OP_INFO};
    if (args.count)
        request.name = bytes_of(args.operands[0]);
    const struct kv_reply *reply = cli_call(cli, &request);
    bool several = !only_node && cli->client && (cli->address.by_hash || client_in_cluster(cli->client));
    /* The section `errors` may exist only on other shards. */
    if (several && (only_lines || (reply->error == -EINVAL && has_totals(request.name))))
        return info_show_all(cli, &(struct kv_reply){.kind = KV_REPLY_MAP}, request.name);
    if (reply->error)
        return cli_check(cli, NULL, reply);
    if (several && (!args.count || has_totals(request.name)))
        return info_show_all(cli, reply, request.name);
    info_show(cli, reply, NULL);
    return EXIT_OK;
}

/* --- ping --- */

struct ping_times {
    int64_t sent, replied;
    double min_us, max_us, sum_us;
};

static int ping_once(struct cli *cli, struct ping_times *times, double *ret_us)
{
    struct kv_request request = {.op = KV_OP_PING};
    uint64_t begin_ns = uv_hrtime();
    times->sent++;
    int exit_code = cli_check(cli, NULL, cli_call(cli, &request));
    if (exit_code)
        return exit_code;
    double us = (double)(uv_hrtime() - begin_ns) / 1000;
    times->min_us = times->replied && times->min_us < us ? times->min_us : us;
    times->max_us = times->max_us > us ? times->max_us : us;
    times->sum_us += us;
    times->replied++;
    *ret_us = us;
    return EXIT_OK;
}

static void sleep_ms(int64_t ms)
{
    struct timespec wait = {ms / 1000, ms % 1000 * 1000000};
    fflush(stdout);
    nanosleep(&wait, NULL);
}

static void ping_summary(const struct cli *cli, const struct ping_times *times)
{
    double mean_us = times->replied ? times->sum_us / (double)times->replied : 0;
    if (cli->json)
        output_json(json_pack("{s:I,s:I,s:f,s:f,s:f}", "sent", (json_int_t)times->sent, "answered",
                              (json_int_t)times->replied, "min_us", times->min_us, "mean_us", mean_us, "max_us",
                              times->max_us));
    else if (times->replied)
        printf("%" PRId64 " sent, %" PRId64 " answered, min/mean/max %.1f/%.1f/%.1f us\n", times->sent, times->replied,
               times->min_us, mean_us, times->max_us);
}

/* The first ping is not measured, because it includes connecting. */
static int ping_many(struct cli *cli, int64_t count, int64_t interval_ms)
{
    struct ping_times warm_up = {0}, times = {0};
    double us;
    int exit_code = ping_once(cli, &warm_up, &us);
    for (int64_t i = 0; i < count && exit_code == EXIT_OK; i++) {
        if (i)
            sleep_ms(interval_ms);
        exit_code = ping_once(cli, &times, &us);
        if (exit_code == EXIT_OK && !cli->json)
            printf("PONG %.1f us\n", us);
    }
    ping_summary(cli, &times);
    return exit_code;
}

int run_ping(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {
        {"count", required_argument, NULL, 'c'}, {"interval", required_argument, NULL, 'i'}, ARGS_COMMON};
    struct args args;
    int64_t count = 0, interval_ms = -1;
    args_begin(&args, cli, argc, argv, "c:i:", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        if (option == 'c')
            count = args_integer(&args, "-c", optarg, 1, INT32_MAX);
        else
            interval_ms = args_duration_ms(&args, optarg);
    args_expect(&args, 0, 0);
    if (count)
        return ping_many(cli, count, interval_ms < 0 ? 1000 : interval_ms);
    if (interval_ms >= 0)
        cli_error(cli, "--interval has no effect without --count");
    struct kv_request request = {.op = KV_OP_PING};
    int exit_code = cli_check(cli, NULL, cli_call(cli, &request));
    if (exit_code == EXIT_OK)
        cli_print_text(cli, bytes_of("PONG"));
    return exit_code;
}

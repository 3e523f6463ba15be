/* kv du: shows what takes the memory below a key. The nodes do the counting, a page at a time. This command follows
 * their cursors, and keeps only the largest entries.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/text/progress.h"

#include <inttypes.h>
#include <stdlib.h>

enum { LIMIT_DEFAULT = 20, LIMIT_MAX = 1000000 };

struct du_row {
    char *key; /* from the store's root; a directory's ends with '/' */
    uint64_t bytes, keys, dirs;
};

struct du {
    struct cli *cli;
    const char *prefix;
    uint32_t depth, limit;
    struct buf rows; /* array of struct du_row */
    struct du_row total;
    struct progress progress;
};

/* --- collecting --- */

static struct du_row *rows_of(const struct du *du) { return (struct du_row *)(void *)du->rows.data; }

static size_t row_count(const struct du *du) { return du->rows.len / sizeof(struct du_row); }

static int compare_rows(const void *a, const void *b)
{
    const struct du_row *one = a, *other = b;
    return one->bytes == other->bytes ? strcmp(one->key, other->key) : one->bytes > other->bytes ? -1 : 1;
}

static void keep_largest(struct du *du, size_t count)
{
    if (row_count(du))
        qsort(rows_of(du), row_count(du), sizeof(struct du_row), compare_rows);
    for (; row_count(du) > count; du->rows.len -= sizeof(struct du_row))
        free(rows_of(du)[row_count(du) - 1].key);
}

/* Adds the entries of a page. Returns its last row, which has the sums so far. */
static struct du_row add_page(struct du *du, const struct kv_reply *reply)
{
    struct du_row row = {0};
    for (size_t first = 0, end; first < reply->count; first = end) {
        for (end = first + 1; end < reply->count && !reply->fields[end].starts_row;)
            end++;
        const struct kv_reply one = {.kind = KV_REPLY_ROWS, .fields = reply->fields + first, .count = end - first};
        struct bytes key = kv_reply_text(&one, "key");
        row = (struct du_row){NULL, kv_reply_number(&one, "bytes"), kv_reply_number(&one, "keys"),
                              kv_reply_number(&one, "dirs")};
        if (end == reply->count)
            break;
        CHECK(asprintf(&row.key, "%s%s%.*s", du->prefix, *du->prefix ? "/" : "", (int)key.len, key.data) >= 0);
        CHECK(buf_append(&du->rows, &row, sizeof row) == 0);
    }
    if (row_count(du) >= 2 * du->limit)
        keep_largest(du, du->limit);
    return row;
}

static int report_failure(struct du *du, const struct kv_reply *reply)
{
    progress_clear(&du->progress);
    if (reply->error != -ENOSYS)
        return cli_check(du->cli, *du->prefix ? du->prefix : NULL, reply);
    cli_error(du->cli, "a node or proxy of this store is too old for this command; upgrade it");
    return EXIT_FAILED;
}

/* Walks the prefix. For the root of a sharded store, `shard` selects one shard's part; otherwise it is 0. */
static int walk(struct du *du, uint32_t shard)
{
    struct kv_request request = {.op = KV_OP_DU,
                                 .inode = cli_ref(du->prefix),
                                 .length = du->depth,
                                 .options = KV_OPT_LIMIT | (shard ? KV_OPT_SHARD : 0),
                                 .limit = du->limit,
                                 .shard = shard};
    struct buf cursor = {0};
    struct du_row sums = {0};
    const struct kv_reply *reply;
    while (!(reply = cli_call(du->cli, &request))->error) {
        struct bytes next = kv_reply_text(reply, "cursor");
        sums = add_page(du, reply);
        if (!next.len)
            break;
        cursor.len = 0;
        CHECK(buf_append(&cursor, next.data, next.len) == 0);
        request.options |= KV_OPT_CURSOR;
        request.after = buf_bytes(&cursor);
        progress_show(&du->progress, du->total.keys + sums.keys, du->total.bytes + sums.bytes, 0);
    }
    buf_close(&cursor);
    du->total.bytes += sums.bytes;
    du->total.keys += sums.keys;
    du->total.dirs += sums.dirs;
    return reply->error ? report_failure(du, reply) : EXIT_OK;
}

/* Sets *ret_map to NULL if the store is a single node or shard. */
static int fetch_map(struct du *du, struct slot_map **ret_map)
{
    const struct kv_reply *reply = cli_call(du->cli, &(struct kv_request){.op = KV_OP_SLOT_MAP});
    *ret_map = NULL;
    if (reply->error)
        return report_failure(du, reply);
    int rc = reply->bytes ? slot_map_decode(kv_reply_bytes(reply), ret_map) : 0;
    if (rc < 0)
        cli_error(du->cli, "cannot decode the slot map: %s", error_text(rc));
    return rc < 0 ? EXIT_FAILED : EXIT_OK;
}

/* A top-level name is on one shard with everything below it, so the shards' entries are distinct. */
static int walk_root(struct du *du)
{
    struct slot_map *map, *later = NULL;
    int exit_code = fetch_map(du, &map);
    if (exit_code == EXIT_OK && !map)
        return walk(du, 0);
    for (uint32_t i = 0; exit_code == EXIT_OK && i < map->shard_count; i++)
        exit_code = walk(du, map->shards[i].number);
    progress_clear(&du->progress);
    if (exit_code == EXIT_OK)
        exit_code = fetch_map(du, &later);
    if (later && memcmp(map->owners, later->owners, sizeof map->owners) != 0)
        cli_error(du->cli, "warning: slots have migrated meanwhile, so their keys may be missing or counted twice");
    slot_map_free(map);
    slot_map_free(later);
    return exit_code;
}

/* --- printing --- */

static json_t *row_json(const struct du_row *row, const char *key)
{
    size_t len = strlen(key) - (key[0] && key[strlen(key) - 1] == '/');
    return json_pack("{sosIsIsI}", "key", output_json_bytes(bytes_make(key, len)), "bytes", (json_int_t)row->bytes,
                     "keys", (json_int_t)row->keys, "dirs", (json_int_t)row->dirs);
}

static void print_json(const struct du *du)
{
    json_t *total = row_json(&du->total, du->prefix), *entries = json_array();
    for (size_t i = 0; i < row_count(du); i++)
        json_array_append_new(entries, row_json(&rows_of(du)[i], rows_of(du)[i].key));
    json_object_set_new(total, "entries", entries);
    output_json(total);
}

static void print_numbers(const struct du *du, const struct du_row *row)
{
    double percent = du->total.bytes ? 100.0 * (double)row->bytes / (double)du->total.bytes : 100;
    printf("%10s  %5.1f%%  %10" PRIu64 "  ", progress_size(row->bytes).text, percent, row->keys);
}

static void print_table(const struct du *du)
{
    printf("%10s  %6s  %10s  %s\n", "MEMORY", "SHARE", "KEYS", "KEY");
    for (size_t i = 0; i < row_count(du); i++) {
        print_numbers(du, &rows_of(du)[i]);
        output_name(stdout, bytes_of(rows_of(du)[i].key), true);
        putchar('\n');
    }
    print_numbers(du, &du->total);
    puts("(total)");
}

int run_du(struct cli *cli, int argc, char **argv)
{
    static const struct option longs[] = {
        {"depth", required_argument, NULL, 'd'}, {"limit", required_argument, NULL, 'n'}, ARGS_COMMON};
    struct du du = {.cli = cli, .depth = 1, .limit = LIMIT_DEFAULT};
    struct args args;
    args_begin(&args, cli, argc, argv, "d:n:", longs);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        if (option == 'd')
            du.depth = (uint32_t)args_integer(&args, "--depth", optarg, 0, DU_DEPTH_MAX);
        else
            du.limit = (uint32_t)args_integer(&args, "--limit", optarg, 1, LIMIT_MAX);
    args_expect(&args, 0, 1);
    du.prefix = args.count ? args_directory(args.operands[0]) : "";
    progress_begin(&du.progress, "du", false);
    int exit_code = *du.prefix ? walk(&du, 0) : walk_root(&du);
    progress_clear(&du.progress);
    keep_largest(&du, du.limit);
    if (exit_code == EXIT_OK)
        (cli->json ? print_json : print_table)(&du);
    keep_largest(&du, 0);
    buf_close(&du.rows);
    return exit_code;
}

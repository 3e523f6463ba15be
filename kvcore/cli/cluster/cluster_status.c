/* kv cluster status: queries every node once, collects the replies in one JSON object, and prints it as JSON or as
 * tables.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/status/row.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>

enum { RANGES_SHOWN = 4, KEYS_SHOWN = 3, SHARES_SHOWN = 12 };

/* --- queries --- */

static json_t *ranges_json(const struct slot_set *slots)
{
    struct buf text = {0};
    CHECK(slots_text(&text, slots, UINT_MAX) == 0);
    json_t *json = json_stringn(text.len ? text.data : "", text.len);
    buf_close(&text);
    return json;
}

static void add_member(json_t *members, const char *address, const char *role, const char *state, bool in_sync)
{
    json_array_append_new(
        members, json_pack("{sssssssb}", "address", address, "role", role, "state", state, "in_sync", in_sync));
}

/* Adds the members as the primary reports them. */
static void add_members(struct cluster_admin *admin, const struct node_view *primary, json_t *members)
{
    json_t *rows = cluster_query_rows(admin, primary->address, KV_OP_REPLICAS);
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        add_member(members, row_text(row, "address"), row_text(row, "role"), row_text(row, "state"),
                   row_integer(row, "in_sync"));
    }
    if (!json_array_size(rows))
        add_member(members, primary->address, "primary", "serving", true);
    json_decref(rows);
}

static void add_members_without_primary(struct cluster_admin *admin, const char *addresses, json_t *members)
{
    char address[MEMBER_ADDRESS_BYTES];
    struct node_view view;
    while (addresses_next(&addresses, address))
        add_member(members, address, "unknown",
                   cluster_query_node(admin, address, &view) < 0 ? "silent"
                   : view.is_serving                             ? "foreign"
                                                                 : "waiting",
                   false);
}

/* Adds one object per hard-link group, with the keys of the files that link its slots. */
static void add_link_groups(struct cluster_admin *admin, const struct node_view *primary, json_t *groups)
{
    struct link_groups links;
    json_t *keys = json_array(), *by_group = json_object(), *seen = json_object();
    char name[16];
    link_groups_init(&links);
    (void)cluster_read_link_groups(admin, primary->address, &links, keys);
    for (size_t i = 0; i < json_array_size(keys); i++) {
        const json_t *pair = json_array_get(keys, i);
        unsigned group = link_groups_find(&links, (unsigned)json_integer_value(json_array_get(pair, 0)));
        snprintf(name, sizeof name, "%u", group);
        if (!json_object_get(by_group, name)) {
            struct slot_set slots = {0};
            for (unsigned slot = group; slot < SLOTS; slot++)
                if (link_groups_find(&links, slot) == group)
                    slot_set_add(&slots, slot);
            json_t *row = json_pack("{sisos[]}", "shard", (int)primary->number, "slots", ranges_json(&slots), "keys");
            json_object_set(by_group, name, json_object_get(row, "keys"));
            json_array_append_new(groups, row);
        }
        char *key = json_dumps(json_array_get(pair, 1), JSON_ENCODE_ANY);
        CHECK(key);
        if (!json_object_get(seen, key)) /* the reply lists a file once for each of its slots */
            json_array_append(json_object_get(by_group, name), json_array_get(pair, 1));
        json_object_set_new(seen, key, json_true());
        free(key);
    }
    json_decref(keys);
    json_decref(by_group);
    json_decref(seen);
}

static const char *state_of(const json_t *members)
{
    for (size_t i = 0; i < json_array_size(members); i++)
        if (!row_flag(json_array_get(members, i), "in_sync"))
            return "degraded";
    return "ok";
}

static void set_number(json_t *row, const char *name, uint64_t number)
{
    json_object_set_new(row, name, json_integer((json_int_t)number));
}

/* `source` is NULL if the source shard is unreachable. */
static json_t *migration_json(const struct map_migration *migration, const struct node_view *source)
{
    bool is_current = source && source->migration == migration->number;
    json_t *row = json_pack("{sIsisisisoss}", "number", (json_int_t)migration->number, "from", (int)migration->from,
                            "to", (int)migration->to, "slot_count", (int)slot_set_count(&migration->slots), "slots",
                            ranges_json(&migration->slots), "stage",
                            is_current ? source->stage
                            : source   ? "waiting"
                                       : "stuck");
    set_number(row, "sent_nodes", is_current ? source->sent_inodes : 0);
    set_number(row, "sent_bytes", is_current ? source->sent_bytes : 0);
    return row;
}

static void add_shard(struct cluster_admin *admin, const struct map_shard *shard, json_t *status)
{
    const struct map_migration *migration = slot_map_migration_of(admin->map, shard->number);
    struct node_view view;
    struct slot_set slots;
    json_t *members = json_array();
    slot_map_slots_of(admin->map, shard->number, &slots);
    bool is_serving = cluster_primary(admin, shard->number, 0, &view) == 0;
    json_t *note = output_json_bytes(bytes_of(is_serving ? "" : admin->last_error));
    if (is_serving)
        add_members(admin, &view, members);
    else
        add_members_without_primary(admin, shard->addresses, members);
    json_t *row =
        json_pack("{sisssssisososo}", "shard", (int)shard->number, "state", is_serving ? state_of(members) : "down",
                  "primary", is_serving ? view.address : "", "slot_count", (int)slot_set_count(&slots), "slots",
                  ranges_json(&slots), "members", members, "note", note);
    json_array_append_new(json_object_get(status, "shards"), row);
    if (migration && migration->from == shard->number)
        json_array_append_new(json_object_get(status, "moves"), migration_json(migration, is_serving ? &view : NULL));
    if (!is_serving)
        return;
    set_number(row, "nodes", view.inodes - 1); /* excludes the root, which every shard has */
    set_number(row, "used_bytes", view.used_bytes);
    set_number(row, "max_bytes", view.max_bytes);
    add_link_groups(admin, &view, json_object_get(status, "ties"));
}

/* Lists the spread directories, without their mere ancestors. */
static json_t *spread_json(const struct slot_map *map)
{
    json_t *rows = json_array();
    for (const struct spread_dir *dir = map->spreads.dirs; dir < map->spreads.dirs + map->spreads.count; dir++) {
        if (dir->count == 1)
            continue;
        json_t *shards = json_array();
        for (const struct map_shard *shard = map->shards; shard < map->shards + map->shard_count; shard++)
            json_array_append_new(shards, json_pack("{sisi}", "shard", (int)shard->number, "slot_count",
                                                    (int)range_slots_of(map, dir, shard->number)));
        json_array_append_new(rows, json_pack("{sososbso}", "key", output_json_bytes(dir->key), "slots",
                                              json_sprintf("%u-%u", dir->first, dir->first + dir->count - 1), "even",
                                              range_is_even(map, dir), "shards", shards));
    }
    return rows;
}

static json_t *sentinels_json(struct cluster_admin *admin)
{
    const struct kv_reply *reply = cluster_call_sentinels(admin, &(struct kv_request){.op = KV_OP_SENTINELS}, 0);
    json_t *rows = rows_json(reply);
    for (uint32_t i = 0; reply->error && i < admin->sentinel_group.sentinels.count; i++)
        json_array_append_new(rows, json_pack("{ssssss}", "address", admin->sentinel_group.sentinels.addresses[i],
                                              "state", "silent", "note", ""));
    for (size_t i = 0; i < json_array_size(rows); i++)
        if (row_is(json_array_get(rows, i), "state", "this"))
            json_object_set_new(json_array_get(rows, i), "state", json_string("up"));
    return rows;
}

/* --- printing --- */

/* Formats a size such as "1.4MiB", without a space so that the cell stays one word. */
static void format_size(struct buf *out, const json_t *value, const json_t *row)
{
    (void)row;
    struct size_text size = progress_size((uint64_t)json_integer_value(value));
    int digits = (int)strcspn(size.text, " ");
    CHECK(buf_printf(out, "%.*s%s", digits, size.text, size.text + digits + 1) == 0);
}

static void format_ranges(struct buf *out, const json_t *value, const json_t *row)
{
    (void)row;
    struct slot_set slots = {0};
    if (slots_parse(json_string_value(value), &slots))
        CHECK(slots_text(out, &slots, RANGES_SHOWN) == 0);
}

static void format_key(struct buf *out, const json_t *value, const json_t *row)
{
    (void)row;
    if (!json_is_string(value))
        CHECK(buf_printf(out, "(not-UTF-8)") == 0);
}

/* Formats each shard's number of slots, as "1:86,2:85,3:85". */
static void format_shares(struct buf *out, const json_t *value, const json_t *row)
{
    (void)row;
    for (size_t i = 0; i < json_array_size(value) && i < SHARES_SHOWN; i++)
        CHECK(buf_printf(out, "%s%d:%d", i ? "," : "", (int)row_integer(json_array_get(value, i), "shard"),
                         (int)row_integer(json_array_get(value, i), "slot_count")) == 0);
    if (json_array_size(value) > SHARES_SHOWN)
        CHECK(buf_printf(out, ",...") == 0);
}

static void print_table(const json_t *list, const struct column *columns)
{
    if (json_array_size(list))
        puts("");
    rows_print_columns(list, columns);
}

static void print_members(const json_t *shards)
{
    static const struct column columns[] = {
        {"shard", "shard", NULL}, {"member", "address", NULL},  {"role", "role", NULL},
        {"state", "state", NULL}, {"in_sync", "in_sync", NULL}, {0},
    };
    json_t *all = json_array();
    for (size_t i = 0; i < json_array_size(shards); i++) {
        const json_t *shard = json_array_get(shards, i), *members = json_object_get(shard, "members");
        for (size_t j = 0; j < json_array_size(members); j++) {
            json_t *row = json_copy(json_array_get(members, j));
            json_object_set(row, "shard", json_object_get(shard, "shard"));
            json_array_append_new(all, row);
        }
    }
    print_table(all, columns);
    json_decref(all);
}

static void print_link_groups(const json_t *groups)
{
    for (size_t i = 0; i < json_array_size(groups); i++) {
        const json_t *group = json_array_get(groups, i), *keys = json_object_get(group, "keys");
        printf("%sHard links tie the slots %s of shard %d together:", i ? "" : "\n", row_text(group, "slots"),
               (int)row_integer(group, "shard"));
        for (size_t j = 0; j < json_array_size(keys) && j < KEYS_SHOWN; j++) {
            const char *key = json_string_value(json_array_get(keys, j));
            putchar(' ');
            output_name(stdout, bytes_of(key ? key : "(not UTF-8; see --json)"), key);
        }
        if (json_array_size(keys) > KEYS_SHOWN)
            printf(" and %zu more", json_array_size(keys) - KEYS_SHOWN);
        putchar('\n');
    }
}

static void print_status(const struct cluster_admin *admin, const json_t *status)
{
    static const struct column shard_columns[] = {
        {"shard", "shard", NULL},
        {"state", "state", NULL},
        {"primary", "primary", NULL},
        {"files", "nodes", NULL},
        {"memory", "used_bytes", format_size},
        {"of", "max_bytes", format_size},
        {"slots", "slot_count", NULL},
        {"ranges", "slots", format_ranges},
        {0},
    };
    static const struct column move_columns[] = {
        {"move", "number", NULL},
        {"from", "from", NULL},
        {"to", "to", NULL},
        {"stage", "stage", NULL},
        {"sent_files", "sent_nodes", NULL},
        {"sent", "sent_bytes", format_size},
        {"slots", "slot_count", NULL},
        {"ranges", "slots", format_ranges},
        {0},
    };
    static const struct column spread_columns[] = {
        {"spread_directory", "key", format_key},
        {"range", "slots", NULL},
        {"even", "even", NULL},
        {"slots_by_shard", "shards", format_shares},
        {0},
    };
    static const struct column sentinel_columns[] = {
        {"sentinel", "address", NULL},
        {"state", "state", NULL},
        {0},
    };
    const json_t *shards = json_object_get(status, "shards"), *sentinels = json_object_get(status, "sentinels");
    unsigned notes = 0;
    printf("cluster %llu, map %llu\n", (unsigned long long)admin->map->cluster,
           (unsigned long long)admin->map->version);
    print_table(shards, shard_columns);
    print_members(shards);
    print_table(json_object_get(status, "spread"), spread_columns);
    print_table(json_object_get(status, "moves"), move_columns);
    print_table(sentinels, sentinel_columns);
    print_link_groups(json_object_get(status, "ties"));
    rows_print_note(status, "address", &notes);
    rows_print_notes(shards, "address", &notes);
    rows_print_notes(sentinels, "address", &notes);
}

int cluster_status(struct cluster_admin *admin, const char *read_error)
{
    const struct slot_map *map = admin->map;
    json_t *status = json_pack("{sIsIs[]s[]s[]}", "cluster", (json_int_t)map->cluster, "map", (json_int_t)map->version,
                               "shards", "moves", "ties");
    for (uint32_t i = 0; i < map->shard_count; i++)
        add_shard(admin, &map->shards[i], status);
    json_object_set_new(status, "spread", spread_json(map));
    json_object_set_new(status, "sentinels", sentinels_json(admin));
    json_object_set_new(status, "note",
                        json_sprintf("%s%s", read_error[0] ? "this is a node's copy of the map: " : "", read_error));
    if (admin->cli->json)
        output_json(json_incref(status));
    else
        print_status(admin, status);
    json_decref(status);
    return EXIT_OK;
}

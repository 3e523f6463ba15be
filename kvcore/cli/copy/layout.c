#include "kvcore/cli/copy/layout.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/cluster/spread_plan.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/os/clock.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

/* --- the text --- */

static void print_layout(FILE *out, const struct slot_map *map, struct cli *viewer)
{
    struct kv_attr attr;
    fprintf(out, "shards %u\n", map->shard_count);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (slot == SLOTS - 1 || map->owners[slot + 1] != map->owners[slot])
            fprintf(out, "slots %u %td\n", slot, slot_map_shard(map, map->owners[slot]) - map->shards);
    for (const struct spread_dir *dir = map->spreads.dirs; dir < map->spreads.dirs + map->spreads.count; dir++)
        if (dir->count == SPREAD_RANGE_SLOTS && (!viewer || cli_stat(viewer, dir->key.data, 0, &attr) == 0))
            fprintf(out, "spread %u %zu %s\n", dir->first, dir->key.len, dir->key.data);
}

char *layout_format(const struct slot_map *map, struct cli *viewer)
{
    char *text;
    size_t len;
    FILE *out = open_memstream(&text, &len);
    CHECK(out);
    if (map && map->cluster)
        print_layout(out, map, viewer);
    CHECK(fclose(out) == 0);
    return text;
}

bool layout_parse(struct layout *layout, char *text)
{
    unsigned slot = 0, last, owner, first, len;
    int used;
    if (sscanf(text, "shards %5u %n", &layout->shard_count, &used) != 1)
        return true;
    for (text += used; slot < SLOTS; text += used) {
        if (sscanf(text, "slots %5u %5u %n", &last, &owner, &used) != 2 || last < slot || last >= SLOTS ||
            owner >= layout->shard_count)
            return false;
        while (slot <= last)
            layout->owners[slot++] = (uint16_t)owner;
    }
    while (sscanf(text, "spread %5u %5u%n", &first, &len, &used) == 2) {
        char *key = text + used + 1;
        if (text[used] != ' ' || !len || strlen(key) <= len || key[len] != '\n' || first > SLOTS - SPREAD_RANGE_SLOTS ||
            layout->dir_count == SPREAD_DIRS_MAX)
            return false;
        key[len] = '\0';
        layout->dirs[layout->dir_count++] = (struct layout_dir){key, first};
        text = key + len + 1;
    }
    return true;
}

/* --- restoring --- */

/* Returns whether any slot has to migrate. */
static bool plan_slots(const struct layout *layout, const struct slot_map *map, struct plan *ret_plan)
{
    if (map->shard_count != layout->shard_count)
        return false;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        ret_plan->targets[slot] = (uint16_t)map->shards[layout->owners[slot]].number;
    return plan_update(ret_plan, map);
}

/* Spreading changes which operations are atomic, so a directory that is in use stays as it is. */
static bool needs_spreading(struct cli *cli, const struct slot_map *map, const char *key)
{
    const struct spread_dir *dir = spread_by_key(&map->spreads, bytes_of(key));
    if (dir && dir->count > 1 && range_is_even(map, dir))
        return false;
    const struct kv_request list = {.op = KV_OP_LS, .inode = cli_ref(key), .options = KV_OPT_LIMIT, .limit = 1};
    const struct kv_reply *reply = cli_call(cli, &list);
    return reply->error ? reply->error == -ENOENT : !reply->count;
}

/* Creates the directory and its ancestors as the sink does: private until their contents are complete. */
static int restore_dir(struct cluster_admin *admin, const struct layout_dir *dir, bool assigns_slots)
{
    for (size_t len = 1; dir->key[len - 1]; len++) {
        if (dir->key[len] && dir->key[len] != '/')
            continue;
        const struct kv_request make = {
            .op = KV_OP_MKDIR, .inode = kv_ref_key(bytes_make(dir->key, len)), .options = KV_OPT_MODE, .mode = 0700};
        const struct kv_reply *reply = cli_call(admin->cli, &make);
        if (reply->error && reply->error != -EEXIST)
            return cluster_fail(admin, reply->error, "%s", reply->text);
    }
    return assigns_slots ? cluster_assign_range(admin, dir->key, (int)dir->first) : cluster_spread(admin, dir->key);
}

static void warn_of_failure(const struct layout *layout, const struct cluster_admin *admin)
{
    cli_error(admin->cli, "warning: cannot restore the layout of the dumped cluster, so a shard may become full: %s",
              admin->last_error);
    for (uint32_t i = 0; i < layout->dir_count; i++) {
        fputs("kv: load: as an admin, run at a node: kv cluster spread ", stderr);
        output_name(stderr, bytes_of(layout->dirs[i].key), true);
        fputc('\n', stderr);
    }
    cli_error(admin->cli, "as an admin, check the balance of the shards: kv cluster check");
}

bool layout_restore(const struct layout *layout, struct cli *cli, const struct slot_map *map, bool assigns_slots)
{
    const struct layout_dir *dirs[SPREAD_DIRS_MAX];
    uint32_t count = 0;
    struct cluster_admin admin;
    struct plan plan;
    if (!map || !map->cluster)
        return true;
    assigns_slots &= map->shard_count == layout->shard_count;
    for (uint32_t i = 0; i < layout->dir_count; i++)
        if (needs_spreading(cli, map, layout->dirs[i].key))
            dirs[count++] = &layout->dirs[i];
    if (!count && !(assigns_slots && plan_slots(layout, map, &plan)))
        return true;
    cluster_init(&admin, cli);
    admin.quiet = true;
    admin.sentinel_group = map->group;
    int rc = cluster_read_map(&admin, clock_now_ms() + CLUSTER_COMMAND_MS);
    for (uint32_t i = 0; rc == 0 && i < count; i++)
        rc = restore_dir(&admin, dirs[i], assigns_slots);
    if (rc == 0 && assigns_slots && plan_slots(layout, admin.map, &plan))
        rc = cluster_migrate(&admin, &(struct migration_goal){.kind = GOAL_PLAN, .plan = &plan});
    if (rc < 0)
        warn_of_failure(layout, &admin);
    else
        cluster_push_map_to_all(&admin);
    cluster_close(&admin);
    return rc == 0;
}

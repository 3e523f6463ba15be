/* kv cluster: parses the command line, runs the subcommand (verb) and reports the result. cluster_admin.h describes the
 * other files.
 */
#include "kvcore/cli/cluster/cmd_cluster.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/health.h"
#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/suggest.h"
#include "kvcore/containers/key.h"
#include "kvcore/os/clock.h"
#include "kvcore/text/list.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    WITH_QUIET = 1,
    WITH_FORCE = 2,
    WITH_EMPTY = 4,
    WITH_SENTINELS = 8,
    WITH_TO = 16,
    WITH_KEY = 32,
    WITH_UNDO = 64,
    WITH_BY = 128,
    WITH_DRY_RUN = 256,
};

/* The parsed command line, without the verb. */
struct cluster_args {
    struct args args;
    unsigned options; /* WITH_* */
    struct sentinel_list sentinels;
    const char *to;
    bool by_memory;
    char **keys; /* those given with --key */
    int key_count;
};

/* --- arguments --- */

/* Appends a comma-separated address list to `out` as a space-separated one, and returns the number of addresses. */
static unsigned parse_addresses(const struct args *args, const char *list, int default_port, struct buf *out)
{
    char text[MEMBER_ADDRESS_BYTES + 8], address[MEMBER_ADDRESS_BYTES];
    struct errmsg errmsg;
    const char *at = strncmp(list, "kv://", 5) == 0 ? list + 5 : list;
    unsigned count = 0;
    if (strchr(list, '@'))
        args_fail(args, "'%s': this address takes no user or password; give them with --user and --password-file",
                  address_without_login(list));
    if (strncmp(list, "kvs://", 6) == 0)
        args_fail(args, "'%s': use HOST:PORT here, and enable TLS before the command: kv --tls cluster ...", list);
    do {
        int len = (int)strcspn(at, ",");
        snprintf(text, sizeof text, "%.*s", len, at);
        if (!len || member_address_with_port(text, default_port, address, &errmsg) < 0)
            args_fail(args, "'%s': %s", list, len ? errmsg.text : "an address is missing");
        CHECK(buf_printf(out, "%s%s", count++ ? " " : "", address) == 0);
        at += len;
    } while (*at++);
    CHECK(buf_append(out, "", 1) == 0);
    return count;
}

/* Removes trailing slashes, which completion leaves after a directory. */
static struct bytes trim_key(struct bytes key)
{
    while (key.len > 1 && key.data[key.len - 1] == '/')
        key.len--;
    return key;
}

/* Returns the hash slot of a key. Only the components that determine the slot are validated. */
static unsigned parse_slot_of(const struct args *args, const struct slot_map *map, const char *operand)
{
    struct bytes key = trim_key(bytes_of(operand)), rest;
    const char *reason;
    spread_above(&map->spreads, key, &rest);
    size_t len = (size_t)(rest.data - operand) + strcspn(rest.data, "/");
    if (key.len && key_check(len ? bytes_make(operand, len) : key, &reason) < 0)
        args_fail(args, "the key '%s' %s", operand, reason);
    return slot_map_key_slot(map, key);
}

/* Validates the operand of `spread`, and removes its trailing slashes. */
static void parse_directory(const struct args *args, char *operand)
{
    struct bytes key = trim_key(bytes_of(operand));
    const char *reason;
    if (!operand[strspn(operand, "/")] || strcmp(operand, ".") == 0)
        args_fail(args, "the root is always spread over all shards; name a directory below it");
    if (key_check(key, &reason) < 0)
        args_fail(args, "the key '%s' %s", operand, reason);
    if (key.len > SPREAD_KEY_BYTES_MAX)
        args_fail(args, "the key of a spread directory has at most %d bytes", SPREAD_KEY_BYTES_MAX);
    operand[key.len] = '\0';
}

static void parse_sentinels(struct cluster_args *cmdline, const char *list)
{
    struct buf all = {0};
    cmdline->sentinels.count = parse_addresses(&cmdline->args, list, KV_SENTINEL_PORT_DEFAULT, &all);
    if (cmdline->sentinels.count > SENTINELS_MAX)
        args_fail(&cmdline->args, "at most %d sentinels are allowed", SENTINELS_MAX);
    const char *rest = all.data;
    for (uint32_t i = 0; i < cmdline->sentinels.count; i++)
        addresses_next(&rest, cmdline->sentinels.addresses[i]);
    buf_close(&all);
}

static void reject_duplicates(const struct cluster_args *cmdline, const struct slot_map *named, const char *addresses)
{
    char address[MEMBER_ADDRESS_BYTES];
    while (addresses_next(&addresses, address))
        for (uint32_t i = 0; i < named->shard_count; i++)
            if (addresses_contain(named->shards[i].addresses, address))
                args_fail(&cmdline->args, "%s is named for two shards", address);
}

/* Returns the shards that the operands name, as a map that the caller frees. */
static struct slot_map *parse_shards(const struct cluster_args *cmdline)
{
    struct slot_map *named = slot_map_new(0);
    CHECK(named);
    for (int i = 0; i < cmdline->args.count; i++) {
        struct buf all = {0};
        if (parse_addresses(&cmdline->args, cmdline->args.operands[i], KV_PORT_DEFAULT, &all) > SHARD_MEMBERS_MAX)
            args_fail(&cmdline->args, "a shard has at most %d members", SHARD_MEMBERS_MAX);
        reject_duplicates(cmdline, named, all.data);
        if (slot_map_add(named, all.data) < 0)
            args_fail(&cmdline->args, "a cluster has at most %d shards", SHARDS_MAX);
        buf_close(&all);
    }
    return named;
}

/* Resolves a shard number ("2" or "shard-2") or a member's address. The shard may already have been removed. */
static int find_shard(struct cluster_admin *admin, const struct cluster_args *cmdline, const char *operand,
                      uint32_t *ret_shard)
{
    const struct slot_map *map = admin->map;
    char address[MEMBER_ADDRESS_BYTES];
    struct errmsg errmsg;
    struct node_view view;
    if (strncmp(operand, "shard-", 6) == 0 && operand[6] && !operand[6 + strspn(operand + 6, "0123456789")])
        operand += 6;
    if (!operand[strspn(operand, "0123456789")]) {
        *ret_shard = (uint32_t)args_integer(&cmdline->args, "the shard", operand, 1, SHARD_NUMBER_MAX);
        return *ret_shard < map->next_number
                   ? 0
                   : cluster_fail(admin, -ENOENT, "there is no shard %s; `kv cluster status` lists them", operand);
    }
    if (member_address_parse(operand, address, &errmsg) < 0)
        args_fail(&cmdline->args, "'%s' is neither a shard number nor an address: %s", address_without_login(operand),
                  errmsg.text);
    for (uint32_t i = 0; i < map->shard_count; i++) {
        *ret_shard = map->shards[i].number;
        if (addresses_contain(map->shards[i].addresses, address))
            return 0;
    }
    if (cluster_query_node(admin, address, &view) < 0 || view.cluster != map->cluster)
        return cluster_fail(admin, -ENOENT, "%s is not in any shard of this cluster; `kv cluster status` lists them",
                            address);
    *ret_shard = (uint32_t)view.number;
    return 0;
}

/* --- verbs; each returns an exit code, or a negative error --- */

static int open_cluster(struct cluster_admin *admin)
{
    int rc = cluster_locate(admin);
    return rc < 0 ? rc : cluster_read_map(admin, cluster_deadline(admin));
}

static int rebalance_unless_empty(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    return cmdline->options & WITH_EMPTY ? 0 : cluster_migrate(admin, &(struct migration_goal){.kind = GOAL_REBALANCE});
}

/* Also ends an interrupted `create` if the cluster now has as many shards as that command named. */
static int finish_growing(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    int rc = rebalance_unless_empty(admin, cmdline);
    return rc < 0 || cmdline->options & WITH_EMPTY ? rc : cluster_record_creation(admin, NULL, admin->map->shard_count);
}

/* Appends the command line with which another user can repeat this `create`. */
static void format_create(struct buf *out, const struct cli *cli, const struct cluster_args *cmdline,
                          const struct slot_map *named)
{
    CHECK(buf_printf(out, "kv%s cluster create%s", cli->address.is_secure ? " --tls" : "",
                     cmdline->options & WITH_EMPTY ? " --empty" : "") == 0);
    for (uint32_t i = 0; i < cmdline->sentinels.count; i++)
        CHECK(buf_printf(out, "%s%s", i ? "," : " --sentinels ", cmdline->sentinels.addresses[i]) == 0);
    for (uint32_t i = 0; i < named->shard_count; i++) {
        char address[MEMBER_ADDRESS_BYTES], separator = ' ';
        for (const char *rest = named->shards[i].addresses; addresses_next(&rest, address); separator = ',')
            CHECK(buf_printf(out, "%c%s", separator, address) == 0);
    }
}

static int verb_create(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    struct slot_map *named = parse_shards(cmdline);
    struct buf command = {0};
    format_create(&command, admin->cli, cmdline, named);
    int rc = cluster_create(admin, named->shards, named->shard_count, &cmdline->sentinels, buf_bytes(&command));
    buf_close(&command);
    slot_map_free(named);
    if (rc == 0)
        rc = rebalance_unless_empty(admin, cmdline);
    if (rc == 0 && (rc = cluster_record_creation(admin, NULL, SHARDS_MAX)) == 0) {
        struct buf store = {0};
        for (uint32_t i = 0; i < admin->sentinel_group.sentinels.count; i++)
            CHECK(buf_printf(&store, "%s%s", i ? "," : "", admin->sentinel_group.sentinels.addresses[i]) == 0);
        cluster_report(
            admin, "the cluster is ready: name any of its nodes as the store, or %s+sentinel://%.*s/" CLUSTER_REGISTER,
            admin->cli->address.is_secure ? "kvs" : "kv", (int)store.len, store.data);
        buf_close(&store);
    }
    return rc;
}

static int verb_add(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    struct slot_map *named = parse_shards(cmdline);
    int rc = open_cluster(admin);
    if (rc == 0)
        rc = cluster_add(admin, named->shards, named->shard_count);
    slot_map_free(named);
    return rc < 0 ? rc : finish_growing(admin, cmdline);
}

static int verb_remove(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    uint32_t shard = 0;
    int rc = open_cluster(admin);
    if (rc == 0)
        rc = find_shard(admin, cmdline, cmdline->args.operands[0], &shard);
    return rc < 0 ? rc : cluster_remove(admin, shard);
}

static int verb_move(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    struct migration_goal goal = {.kind = GOAL_MOVE};
    for (int i = 0; i < cmdline->args.count; i++)
        if (!slots_parse(cmdline->args.operands[i], &goal.slots))
            args_fail(&cmdline->args, "'%s' is not a slot or a range of slots from 0 to %d; use --key to name a key",
                      cmdline->args.operands[i], SLOTS - 1);
    if (!cmdline->to || !(cmdline->args.count + cmdline->key_count))
        args_fail(&cmdline->args,
                  "name the slots and their target: move --to SHARD SLOTS, or move --to SHARD --key KEY");
    int rc = open_cluster(admin);
    for (int i = 0; rc == 0 && i < cmdline->key_count; i++)
        slot_set_add(&goal.slots, parse_slot_of(&cmdline->args, admin->map, cmdline->keys[i]));
    if (rc == 0)
        rc = find_shard(admin, cmdline, cmdline->to, &goal.shard);
    if (rc == 0)
        rc = cluster_migrate(admin, &goal);
    if (rc == 0 && admin->moved_slots > slot_set_count(&goal.slots))
        cluster_report(
            admin, "slots that share hard links with the named slots were moved too; `kv cluster status` lists them");
    return rc;
}

static int verb_rebalance(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    int rc = open_cluster(admin);
    if (rc == 0 && !admin->is_dry_run)
        rc = cluster_repair(admin);
    if (rc < 0)
        return rc;
    if (cmdline->by_memory)
        return cluster_rebalance_memory(admin);
    return admin->is_dry_run ? rebalance_unless_empty(admin, cmdline) : finish_growing(admin, cmdline);
}

static int verb_spread(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    for (int i = 0; i < cmdline->args.count; i++)
        parse_directory(&cmdline->args, cmdline->args.operands[i]);
    if (admin->cli->address.by_hash)
        return cluster_fail(admin, -ENOTSUP,
                            "the independent nodes of kv+hash:// cannot spread a directory: use top-level names, or a "
                            "cluster (`kv cluster create`)");
    int rc = open_cluster(admin);
    for (int i = 0; rc == 0 && i < cmdline->args.count; i++)
        rc = (cmdline->options & WITH_UNDO ? cluster_unspread : cluster_spread)(admin, cmdline->args.operands[i]);
    return rc;
}

static int verb_cancel(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    uint32_t shard = 0;
    int rc = open_cluster(admin);
    if (rc == 0 && cmdline->args.count)
        rc = find_shard(admin, cmdline, cmdline->args.operands[0], &shard);
    return rc < 0 ? rc : cluster_cancel(admin, shard);
}

/* A removed node is detached only if the user names it explicitly, alone and by its TCP address. */
static int verb_dissolve(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    const struct cli *cli = admin->cli;
    bool names_nodes = cli->address.kind == ADDRESS_TCP && !cli->address.by_sentinels;
    bool is_default = strcmp(cli->store_source, "-s") != 0 && strcmp(cli->store_source, "$KV_STORE") != 0;
    struct buf named = {0};
    int rc = 0;
    (void)cmdline;
    if (names_nodes) {
        cluster_format_addresses(&cli->address, &named);
    } else if ((rc = open_cluster(admin)) == 0) {
        const char *first = admin->map->shards[0].addresses;
        CHECK(buf_append(&named, first, strlen(first) + 1) == 0);
        slot_map_free(admin->map);
        admin->map = NULL;
    }
    if (rc == 0)
        rc = cluster_dissolve(admin, named.data, names_nodes && !cli->address.other_count && !is_default);
    buf_close(&named);
    return rc;
}

/* Opens the cluster for a read-only verb. Falls back to a node's copy of the map if the register cannot be read. */
static int open_read_only(struct cluster_admin *admin, char ret_read_error[CLUSTER_ERROR_BYTES])
{
    int rc = cluster_locate(admin);
    if (rc < 0)
        return rc;
    rc = cluster_read_map(admin, clock_now_ms() + CLUSTER_QUERY_MS / 2);
    snprintf(ret_read_error, CLUSTER_ERROR_BYTES, "%s", rc < 0 ? admin->last_error : "");
    if (rc < 0 && admin->map && cluster_is_dissolved(admin))
        return -ENOENT;
    return admin->map ? 0 : rc;
}

static int verb_status(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    char read_error[CLUSTER_ERROR_BYTES];
    int rc = open_read_only(admin, read_error);
    (void)cmdline;
    return rc < 0 ? rc : cluster_status(admin, read_error);
}

static int verb_check(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    char read_error[CLUSTER_ERROR_BYTES];
    int rc = open_read_only(admin, read_error);
    struct errmsg outage;
    (void)cmdline;
    bool lacks_node = (rc == -ECONNREFUSED || rc == -ETIMEDOUT) && admin->cli->address.other_count;
    if (lacks_node && !admin->cli->address.by_sentinels && health_explain_outage(admin->cli, &outage))
        return cluster_fail(admin, rc, "%s", outage.text);
    if (rc == -ENOENT && !admin->map)
        return cluster_check_without_map(admin);
    return rc < 0 ? rc : cluster_check(admin, read_error);
}

static int verb_locate(struct cluster_admin *admin, const struct cluster_args *cmdline)
{
    char read_error[CLUSTER_ERROR_BYTES];
    int rc = open_read_only(admin, read_error);
    if (rc < 0)
        return rc;
    json_t *rows = json_array();
    for (int i = 0; i < cmdline->args.count; i++) {
        struct bytes key = bytes_of(cmdline->args.operands[i]);
        unsigned slot = parse_slot_of(&cmdline->args, admin->map, cmdline->args.operands[i]),
                 shard = admin->map->owners[slot];
        struct bytes primary = map_shard_primary(slot_map_shard(admin->map, shard));
        const struct spread_dir *dir = spread_by_key(&admin->map->spreads, trim_key(key));
        bool is_spread = dir && dir != &spread_root && dir->count > 1;
        json_t *row = json_pack("{sosisiso}", "key", output_json_bytes(key), "slot", (int)slot, "shard", (int)shard,
                                "primary", output_json_bytes(primary));
        if (is_spread)
            json_object_set_new(row, "spread", json_sprintf("%u-%u", dir->first, dir->first + dir->count - 1));
        json_array_append_new(rows, row);
        if (admin->cli->json)
            continue;
        printf("slot %-5u  shard %u  %.*s  ", slot, shard, (int)primary.len, primary.data);
        output_name(stdout, key, true);
        if (is_spread)
            printf("  (spread: the names in it have the slots %u-%u)", dir->first, dir->first + dir->count - 1);
        putchar('\n');
    }
    if (admin->cli->json)
        output_json(json_incref(rows));
    json_decref(rows);
    return EXIT_OK;
}

/* --- the command --- */

/* The verbs that accept WITH_QUIET are those that modify the cluster. */
static const struct verb {
    const char *name;
    int (*run)(struct cluster_admin *admin, const struct cluster_args *cmdline);
    int min, max; /* number of operands */
    unsigned allowed_options;
} verbs[] = {
    {"status", verb_status, 0, 0, 0},
    {"check", verb_check, 0, 0, 0},
    {"locate", verb_locate, 1, -1, 0},
    {"create", verb_create, 1, -1, WITH_QUIET | WITH_EMPTY | WITH_SENTINELS},
    {"add", verb_add, 1, -1, WITH_QUIET | WITH_EMPTY | WITH_FORCE},
    {"remove", verb_remove, 1, 1, WITH_QUIET | WITH_FORCE},
    {"move", verb_move, 0, -1, WITH_QUIET | WITH_TO | WITH_KEY},
    {"rebalance", verb_rebalance, 0, 0, WITH_QUIET | WITH_BY | WITH_DRY_RUN},
    {"spread", verb_spread, 1, -1, WITH_QUIET | WITH_FORCE | WITH_UNDO},
    {"cancel", verb_cancel, 0, 1, WITH_QUIET},
    {"dissolve", verb_dissolve, 0, 0, WITH_QUIET},
};

enum { OPTION_FIRST = 256 }; /* a long option's value is this plus its WITH_* flag */

static const struct option options[] = {{"quiet", no_argument, NULL, OPTION_FIRST + WITH_QUIET},
                                        {"force", no_argument, NULL, OPTION_FIRST + WITH_FORCE},
                                        {"empty", no_argument, NULL, OPTION_FIRST + WITH_EMPTY},
                                        {"sentinels", required_argument, NULL, OPTION_FIRST + WITH_SENTINELS},
                                        {"to", required_argument, NULL, OPTION_FIRST + WITH_TO},
                                        {"key", required_argument, NULL, OPTION_FIRST + WITH_KEY},
                                        {"undo", no_argument, NULL, OPTION_FIRST + WITH_UNDO},
                                        {"by", required_argument, NULL, OPTION_FIRST + WITH_BY},
                                        {"dry-run", no_argument, NULL, OPTION_FIRST + WITH_DRY_RUN},
                                        ARGS_COMMON};

static void parse_measure(struct cluster_args *cmdline, const char *measure)
{
    cmdline->by_memory = strcmp(measure, "memory") == 0;
    if (!cmdline->by_memory && strcmp(measure, "slots") != 0)
        args_fail(&cmdline->args, "--by takes slots or memory, not '%s'", measure);
}

static void parse_options(struct cluster_args *cmdline)
{
    for (int option; (option = args_next(&cmdline->args)) != ARGS_END;) {
        unsigned with = option == 'q' ? WITH_QUIET : (unsigned)(option - OPTION_FIRST);
        if (cmdline->options & with & (WITH_TO | WITH_SENTINELS))
            cli_error(cmdline->args.cli, "only the last --%s applies", with == WITH_TO ? "to" : "sentinels");
        cmdline->options |= with;
        if (with == WITH_SENTINELS)
            parse_sentinels(cmdline, list_normalize(optarg));
        else if (with == WITH_BY)
            parse_measure(cmdline, optarg);
        else if (with == WITH_TO)
            cmdline->to = optarg;
        else if (with == WITH_KEY)
            cmdline->keys[cmdline->key_count++] = optarg;
    }
}

[[noreturn]] static void reject_verb(const struct args *args, const char *verb)
{
    static const struct {
        const char *redis, *here;
    } equivalents[] = {{"info", "`kv cluster status`"},
                       {"nodes", "`kv cluster status`"},
                       {"slots", "`kv cluster status`"},
                       {"reshard", "`kv cluster move`, or `kv cluster rebalance`"},
                       {"fix", "`kv cluster check`, which shows what to do about each fault"},
                       {"keyslot", "`kv cluster locate KEY`"},
                       {"add-node", "`kv cluster add`"},
                       {"del-node", "`kv cluster remove`"}};
    for (size_t i = 0; i < sizeof equivalents / sizeof equivalents[0]; i++)
        if (strcmp(verb, equivalents[i].redis) == 0)
            args_fail(args, "unknown subcommand '%s'; use %s", verb, equivalents[i].here);
    struct nearest nearest = {.word = verb};
    for (size_t i = 0; i < sizeof verbs / sizeof verbs[0]; i++)
        suggest_consider(&nearest, verbs[i].name);
    args_fail(args, "unknown subcommand '%s'; see `kv help cluster`%s", verb, suggest_result(&nearest).text);
}

static const struct verb *parse_verb(struct cluster_args *cmdline)
{
    struct args *args = &cmdline->args;
    const struct verb *verb = verbs, *end = verbs + sizeof verbs / sizeof verbs[0];
    if (args->count) {
        while (verb < end && strcmp(verb->name, args->operands[0]) != 0)
            verb++;
        if (verb == end)
            reject_verb(args, args->operands[0]);
        args->operands++;
        args->count--;
    }
    if (verb->run == verb_create || verb->run == verb_add || verb->run == verb_move)
        args->count = list_join_arguments(args->operands, args->count);
    args_expect(args, verb->min, verb->max);
    for (const struct option *option = options; option->val != ARGS_JSON; option++)
        if (cmdline->options & ~verb->allowed_options & (unsigned)(option->val - OPTION_FIRST))
            args_fail(args, "%s does not accept --%s", verb->name, option->name);
    return verb;
}

static void print_done(const struct cluster_admin *admin)
{
    if (admin->cli->json)
        output_json(json_pack("{sOsisI}", "done", admin->steps, "moved_slots", (int)admin->moved_slots, "map",
                              (json_int_t)admin->version));
    else if (!json_array_size(admin->steps) && !admin->quiet)
        puts("nothing to do");
}

static int exit_for(int rc)
{
    if (rc == -ENOENT)
        return EXIT_NO;
    return cli_is_unreachable(rc) ? EXIT_UNREACHABLE : EXIT_FAILED;
}

int run_cluster(struct cli *cli, int argc, char **argv)
{
    struct cluster_args cmdline = {.keys = calloc((size_t)argc, sizeof *cmdline.keys)};
    struct cluster_admin admin;
    CHECK(cmdline.keys);
    args_begin(&cmdline.args, cli, argc, argv, "q", options);
    parse_options(&cmdline);
    const struct verb *verb = parse_verb(&cmdline);
    if (verb->run == verb_locate || verb->run == verb_spread)
        key_args_resolve(cli, cmdline.args.operands, cmdline.args.count, 1);
    else
        key_args_resolve(cli, cmdline.keys, cmdline.key_count, 1);
    cluster_init(&admin, cli);
    admin.quiet = cmdline.options & WITH_QUIET;
    admin.is_dry_run = cmdline.options & WITH_DRY_RUN;
    admin.force = cmdline.options & WITH_FORCE;
    int rc = verb->run(&admin, &cmdline);
    progress_clear(&admin.progress);
    if (rc < 0)
        cli_error(cli, "%s: %s", verb->name, admin.last_error);
    else if (verb->allowed_options & WITH_QUIET)
        print_done(&admin);
    cluster_close(&admin);
    free(cmdline.keys);
    return rc < 0 ? exit_for(rc) : rc;
}

int run_member(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct cluster_admin admin;
    struct errmsg errmsg;
    char address[MEMBER_ADDRESS_BYTES];
    args_parse_operands(&args, cli, argc, argv, 1, -1);
    if (strcmp(args.operands[0], "remove") != 0)
        args_fail(&args,
                  "unknown subcommand '%s'; `kv cluster status` lists the members, and an empty node adds itself%s",
                  args.operands[0], suggest_name(args.operands[0], (const char *[]){"remove", NULL}).text);
    args_expect(&args, 2, 2);
    if (member_address_parse(args.operands[1], address, &errmsg) < 0)
        args_fail(&args, "%s: %s", address_without_login(args.operands[1]), errmsg.text);
    cluster_init(&admin, cli);
    int rc = open_cluster(&admin);
    if (rc == 0)
        rc = cluster_remove_member(&admin, address);
    if (rc < 0)
        cli_error(cli, "remove: %s", admin.last_error);
    else
        print_done(&admin);
    cluster_close(&admin);
    return rc < 0 ? exit_for(rc) : EXIT_OK;
}

/* kv cluster: reads the command line, and says how it has ended. cluster_admin.h has the parts. */
#include "kvcore/cli/cluster/cmd_cluster.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/containers/key.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <stdlib.h>

enum { WITH_QUIET = 1, WITH_FORCE = 2, WITH_EMPTY = 4, WITH_SENTINELS = 8, WITH_TO = 16, WITH_KEY = 32 };

/* The command line behind the verb. */
struct line {
    struct args args;
    char **words;
    int count;
    unsigned given; /* WITH_* */
    struct sentinel_list sentinels;
    const char *to;
    struct slot_set slots; /* of --key */
};

/* --- arguments ---------------------------------------------------------------------------------------------------- */

/* Appends the addresses of a list with commas to `out`, with spaces between them, and returns how many they are. */
static unsigned parse_addresses(const struct args *args, const char *list, int default_port, struct buf *out)
{
    char given[MEMBER_ADDRESS_BYTES + 8], address[MEMBER_ADDRESS_BYTES];
    struct errmsg errmsg;
    const char *at = strncmp(list, "kv://", 5) == 0 ? list + 5 : list;
    unsigned count = 0;
    if (strncmp(list, "kvs://", 6) == 0)
        args_fail(args, "'%s': write HOST:PORT here, and ask for TLS before the command: kv --tls cluster ...", list);
    do {
        int len = (int)strcspn(at, ",");
        snprintf(given, sizeof given, "%.*s", len, at);
        if (!len || member_address_with_port(given, default_port, address, &errmsg) < 0)
            args_fail(args, "'%s': %s", list, len ? errmsg.text : "an address is missing");
        CHECK(buf_printf(out, "%s%s", count++ ? " " : "", address) == 0);
        at += len;
    } while (*at++);
    CHECK(buf_append(out, "", 1) == 0);
    return count;
}

/* The empty key is the root. Only the first component counts, so only that is judged. */
static unsigned parse_slot_of(const struct args *args, const char *key)
{
    const char *why;
    size_t len = strcspn(key, "/");
    if (*key && key_check(bytes_make(key, len ? len : strlen(key)), &why) < 0)
        args_fail(args, "the key '%s' %s", key, why);
    return key_slot(bytes_of(key));
}

static void parse_sentinels(struct line *line, const char *list)
{
    struct buf all = {0};
    line->sentinels.count = parse_addresses(&line->args, list, KV_SENTINEL_PORT_DEFAULT, &all);
    if (line->sentinels.count > SENTINELS_MAX)
        args_fail(&line->args, "there are at most %d sentinels", SENTINELS_MAX);
    const char *rest = all.data;
    for (uint32_t i = 0; i < line->sentinels.count; i++)
        addresses_next(&rest, line->sentinels.addresses[i]);
    buf_close(&all);
}

static void refuse_repeated(const struct line *line, const struct slot_map *named, const char *addresses)
{
    char address[MEMBER_ADDRESS_BYTES];
    while (addresses_next(&addresses, address))
        for (uint32_t i = 0; i < named->shard_count; i++)
            if (addresses_have(named->shards[i].addresses, address))
                args_fail(&line->args, "%s is named for two shards", address);
}

/* The shards that the words name, as a map that the caller frees. */
static struct slot_map *parse_shards(const struct line *line)
{
    struct slot_map *named = slot_map_new(0);
    CHECK(named);
    for (int i = 0; i < line->count; i++) {
        struct buf all = {0};
        if (parse_addresses(&line->args, line->words[i], KV_PORT_DEFAULT, &all) > SHARD_MEMBERS_MAX)
            args_fail(&line->args, "a shard has at most %d members", SHARD_MEMBERS_MAX);
        refuse_repeated(line, named, all.data);
        if (slot_map_add(named, all.data) < 0)
            args_fail(&line->args, "a cluster has at most %d shards", SHARDS_MAX);
        buf_close(&all);
    }
    return named;
}

/* A shard's number, also as shard-2, or the address of one of its members. The shard may have been removed. */
static int find_shard(struct cluster *cluster, const struct line *line, const char *word, uint32_t *ret_shard)
{
    const struct slot_map *map = cluster->map;
    char address[MEMBER_ADDRESS_BYTES];
    struct errmsg errmsg;
    struct node_view view;
    if (strncmp(word, "shard-", 6) == 0 && word[6] && !word[6 + strspn(word + 6, "0123456789")])
        word += 6;
    if (!word[strspn(word, "0123456789")]) {
        *ret_shard = (uint32_t)args_integer(&line->args, "the shard", word, 1, SHARD_NUMBER_MAX);
        return *ret_shard < map->next_number
                   ? 0
                   : cluster_fail(cluster, -ENOENT, "there is no shard %s; `kv cluster status` lists them", word);
    }
    if (member_address_parse(word, address, &errmsg) < 0)
        args_fail(&line->args, "'%s' is neither a shard's number nor an address: %s", word, errmsg.text);
    for (uint32_t i = 0; i < map->shard_count; i++) {
        *ret_shard = map->shards[i].number;
        if (addresses_have(map->shards[i].addresses, address))
            return 0;
    }
    if (cluster_look(cluster, address, &view) < 0 || view.cluster != map->cluster)
        return cluster_fail(cluster, -ENOENT, "%s is in no shard of this cluster; `kv cluster status` lists them",
                            address);
    *ret_shard = (uint32_t)view.number;
    return 0;
}

/* --- verbs; each returns an exit code, or a negative error ------------------------------------------------------- */

static int open_cluster(struct cluster *cluster)
{
    int rc = cluster_locate(cluster);
    return rc < 0 ? rc : cluster_read(cluster, cluster_deadline(cluster));
}

static int spread(struct cluster *cluster, const struct line *line)
{
    return line->given & WITH_EMPTY ? 0 : cluster_reach(cluster, &(struct goal){.kind = GOAL_REBALANCE});
}

static int verb_create(struct cluster *cluster, const struct line *line)
{
    struct slot_map *named = parse_shards(line);
    int rc = cluster_create(cluster, named->shards, named->shard_count, &line->sentinels);
    slot_map_free(named);
    if (rc == 0 && (rc = spread(cluster, line)) == 0) {
        struct buf store = {0};
        for (uint32_t i = 0; i < cluster->home.sentinels.count; i++)
            CHECK(buf_printf(&store, "%s%s", i ? "," : "", cluster->home.sentinels.addresses[i]) == 0);
        cluster_say(cluster,
                    "the cluster is ready: name any of its nodes as the store, or %s+sentinel://%.*s/" CLUSTER_REGISTER,
                    cluster->tool->address.is_secure ? "kvs" : "kv", (int)store.len, store.data);
        buf_close(&store);
    }
    return rc;
}

static int verb_add(struct cluster *cluster, const struct line *line)
{
    struct slot_map *named = parse_shards(line);
    int rc = open_cluster(cluster);
    if (rc == 0)
        rc = cluster_add(cluster, named->shards, named->shard_count);
    slot_map_free(named);
    return rc < 0 ? rc : spread(cluster, line);
}

static int verb_remove(struct cluster *cluster, const struct line *line)
{
    uint32_t shard = 0;
    int rc = open_cluster(cluster);
    if (rc == 0)
        rc = find_shard(cluster, line, line->words[0], &shard);
    return rc < 0 ? rc : cluster_remove(cluster, shard);
}

static int verb_move(struct cluster *cluster, const struct line *line)
{
    struct goal goal = {.kind = GOAL_MOVE, .slots = line->slots};
    for (int i = 0; i < line->count; i++)
        if (!slots_parse(line->words[i], &goal.slots))
            args_fail(&line->args, "'%s' is no slot or range of slots, 0 to %d; a key is named by --key",
                      line->words[i], SLOTS - 1);
    if (!line->to || !slot_set_count(&goal.slots))
        args_fail(&line->args, "name what is to move, and where: move --to SHARD SLOTS, or move --to SHARD --key KEY");
    int rc = open_cluster(cluster);
    if (rc == 0)
        rc = find_shard(cluster, line, line->to, &goal.shard);
    if (rc == 0)
        rc = cluster_reach(cluster, &goal);
    if (rc == 0 && cluster->moved_slots > slot_set_count(&goal.slots))
        cluster_say(cluster,
                    "slots that hard links tie to those named have gone along; `kv cluster status` names them");
    return rc;
}

static int verb_rebalance(struct cluster *cluster, const struct line *line)
{
    int rc = open_cluster(cluster);
    if (rc == 0)
        rc = cluster_mend(cluster);
    return rc < 0 ? rc : spread(cluster, line);
}

static int verb_cancel(struct cluster *cluster, const struct line *line)
{
    uint32_t shard = 0;
    int rc = open_cluster(cluster);
    if (rc == 0 && line->count)
        rc = find_shard(cluster, line, line->words[0], &shard);
    return rc < 0 ? rc : cluster_cancel(cluster, shard);
}

/* Only a node that the user names alone, by TCP, is freed if it has been removed. */
static int verb_dissolve(struct cluster *cluster, const struct line *line)
{
    const struct tool *tool = cluster->tool;
    bool names_nodes = tool->address.kind == ADDRESS_TCP && !tool->address.by_sentinels;
    bool is_default = strcmp(tool->store_source, TOOL_SOURCE_DEFAULT) == 0;
    struct buf named = {0};
    int rc = 0;
    (void)line;
    if (names_nodes) {
        cluster_list_named(&tool->address, &named);
    } else if ((rc = open_cluster(cluster)) == 0) {
        const char *first = cluster->map->shards[0].addresses;
        CHECK(buf_append(&named, first, strlen(first) + 1) == 0);
        slot_map_free(cluster->map);
        cluster->map = NULL;
    }
    if (rc == 0)
        rc = cluster_dissolve(cluster, named.data, names_nodes && !tool->address.other_count && !is_default);
    buf_close(&named);
    return rc;
}

/* For verbs that only look: without the register a node's copy of the map will do. */
static int open_to_look(struct cluster *cluster, char ret_unread[CLUSTER_WHY_BYTES])
{
    int rc = cluster_locate(cluster);
    if (rc < 0)
        return rc;
    rc = cluster_read(cluster, clock_now_ms() + CLUSTER_ASK_MS / 2);
    snprintf(ret_unread, CLUSTER_WHY_BYTES, "%s", rc < 0 ? cluster->why : "");
    if (rc < 0 && cluster->map && cluster_is_dissolved(cluster))
        return -ENOENT;
    return cluster->map ? 0 : rc;
}

static int verb_status(struct cluster *cluster, const struct line *line)
{
    char unread[CLUSTER_WHY_BYTES];
    int rc = open_to_look(cluster, unread);
    (void)line;
    return rc < 0 ? rc : cluster_status(cluster, unread);
}

static int verb_check(struct cluster *cluster, const struct line *line)
{
    char unread[CLUSTER_WHY_BYTES];
    int rc = open_to_look(cluster, unread);
    (void)line;
    return rc < 0 ? rc : cluster_check(cluster, unread);
}

static int verb_locate(struct cluster *cluster, const struct line *line)
{
    char unread[CLUSTER_WHY_BYTES];
    int rc = open_to_look(cluster, unread);
    if (rc < 0)
        return rc;
    json_t *rows = json_array();
    for (int i = 0; i < line->count; i++) {
        struct bytes key = bytes_of(line->words[i]);
        unsigned slot = parse_slot_of(&line->args, line->words[i]), shard = cluster->map->owners[slot];
        struct bytes primary = map_shard_primary(slot_map_shard(cluster->map, shard));
        json_array_append_new(rows, json_pack("{sosisiso}", "key", output_json_bytes(key), "slot", (int)slot, "shard",
                                              (int)shard, "primary", output_json_bytes(primary)));
        if (cluster->tool->json)
            continue;
        printf("slot %-5u  shard %u  %.*s  ", slot, shard, (int)primary.len, primary.data);
        output_name(stdout, key, true);
        putchar('\n');
    }
    if (cluster->tool->json)
        output_json(json_incref(rows));
    json_decref(rows);
    return EXIT_OK;
}

/* --- the command -------------------------------------------------------------------------------------------------- */

/* Those that take WITH_QUIET change something. */
static const struct verb {
    const char *name;
    int (*run)(struct cluster *cluster, const struct line *line);
    int min, max; /* of its words */
    unsigned takes;
} verbs[] = {
    {"status", verb_status, 0, 0, 0},
    {"check", verb_check, 0, 0, 0},
    {"locate", verb_locate, 1, -1, 0},
    {"create", verb_create, 1, -1, WITH_QUIET | WITH_EMPTY | WITH_SENTINELS},
    {"add", verb_add, 1, -1, WITH_QUIET | WITH_EMPTY | WITH_FORCE},
    {"remove", verb_remove, 1, 1, WITH_QUIET | WITH_FORCE},
    {"move", verb_move, 0, -1, WITH_QUIET | WITH_TO | WITH_KEY},
    {"rebalance", verb_rebalance, 0, 0, WITH_QUIET},
    {"cancel", verb_cancel, 0, 1, WITH_QUIET},
    {"dissolve", verb_dissolve, 0, 0, WITH_QUIET},
};

enum { OPTION_FIRST = 256 }; /* a long option's value is this plus its WITH_* */

static const struct option options[] = {{"quiet", no_argument, NULL, OPTION_FIRST + WITH_QUIET},
                                        {"force", no_argument, NULL, OPTION_FIRST + WITH_FORCE},
                                        {"empty", no_argument, NULL, OPTION_FIRST + WITH_EMPTY},
                                        {"sentinels", required_argument, NULL, OPTION_FIRST + WITH_SENTINELS},
                                        {"to", required_argument, NULL, OPTION_FIRST + WITH_TO},
                                        {"key", required_argument, NULL, OPTION_FIRST + WITH_KEY},
                                        ARGS_COMMON};

static void parse_options(struct line *line)
{
    for (int option; (option = args_next(&line->args)) != ARGS_END;) {
        unsigned with = option == 'q' ? WITH_QUIET : (unsigned)(option - OPTION_FIRST);
        line->given |= with;
        if (with == WITH_SENTINELS)
            parse_sentinels(line, optarg);
        else if (with == WITH_TO)
            line->to = optarg;
        else if (with == WITH_KEY)
            slot_set_add(&line->slots, parse_slot_of(&line->args, optarg));
    }
}

static _Noreturn void refuse_verb(const struct args *args, const char *word)
{
    static const struct {
        const char *redis, *here;
    } equivalents[] = {{"info", "`kv cluster status`"},
                       {"nodes", "`kv cluster status`"},
                       {"slots", "`kv cluster status`"},
                       {"reshard", "`kv cluster move`, or `kv cluster rebalance`"},
                       {"fix", "`kv cluster check`, which tells what to do about each fault"},
                       {"keyslot", "`kv cluster locate KEY`"},
                       {"add-node", "`kv cluster add`"},
                       {"del-node", "`kv cluster remove`"}};
    for (size_t i = 0; i < sizeof equivalents / sizeof equivalents[0]; i++)
        if (strcmp(word, equivalents[i].redis) == 0)
            args_fail(args, "there is no '%s'; use %s", word, equivalents[i].here);
    args_fail(args, "there is no '%s'; `kv help cluster` tells what there is", word);
}

static const struct verb *parse_verb(struct line *line)
{
    struct args *args = &line->args;
    const struct verb *verb = verbs, *end = verbs + sizeof verbs / sizeof verbs[0];
    if (args->count) {
        while (verb < end && strcmp(verb->name, args->operands[0]) != 0)
            verb++;
        if (verb == end)
            refuse_verb(args, args->operands[0]);
        args->operands++;
        args->count--;
    }
    args_expect(args, verb->min, verb->max);
    for (const struct option *option = options; option->val != ARGS_JSON; option++)
        if (line->given & ~verb->takes & (unsigned)(option->val - OPTION_FIRST))
            args_fail(args, "%s takes no --%s", verb->name, option->name);
    line->words = args->operands;
    line->count = args->count;
    return verb;
}

static void print_done(const struct cluster *cluster)
{
    if (cluster->tool->json)
        output_json(json_pack("{sOsisI}", "done", cluster->done, "moved_slots", (int)cluster->moved_slots, "map",
                              (json_int_t)cluster->version));
    else if (!json_array_size(cluster->done) && !cluster->quiet)
        puts("nothing was to be done");
}

static int exit_for(int rc)
{
    if (rc == -ENOENT)
        return EXIT_NO;
    return rc == -ECONNREFUSED || rc == -ECONNRESET || rc == -ETIMEDOUT ? EXIT_UNREACHABLE : EXIT_FAILED;
}

int run_cluster(struct tool *tool, int argc, char **argv)
{
    struct line line = {0};
    struct cluster cluster;
    args_begin(&line.args, tool, argc, argv, "q", options);
    parse_options(&line);
    const struct verb *verb = parse_verb(&line);
    cluster_init(&cluster, tool);
    cluster.quiet = line.given & WITH_QUIET;
    cluster.force = line.given & WITH_FORCE;
    int rc = verb->run(&cluster, &line);
    progress_clear(&cluster.progress);
    if (rc < 0)
        tool_complain(tool, "%s: %s", verb->name, cluster.why);
    else if (verb->takes & WITH_QUIET)
        print_done(&cluster);
    cluster_close(&cluster);
    return rc < 0 ? exit_for(rc) : rc;
}

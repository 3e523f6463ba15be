#include "kvcore/engine/store_config.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/text/size.h"

#include <stdio.h>
#include <stdlib.h>

static const char *const ways[] = {"log+snapshots", "log", "snapshots", "none"};
enum { WAYS = sizeof ways / sizeof ways[0] };

const char *persistence_name(enum persistence persistence)
{
    return (int)persistence < WAYS ? ways[persistence] : NULL;
}

bool persistence_of(struct bytes name, enum persistence *ret_persistence)
{
    for (int way = 0; way < WAYS; way++)
        if (bytes_equal(name, bytes_of(ways[way]))) {
            *ret_persistence = (enum persistence)way;
            return true;
        }
    return false;
}

void store_config_init(struct store_config *config)
{
    *config = (struct store_config){
        .persistence = PERSISTENCE_BOTH, .durability = DURABILITY_WRITTEN, .snapshots.keep = SNAPSHOTS_KEEP_DEFAULT};
    CHECK(snapshot_rules_parse(&config->snapshots, SNAPSHOT_RULES_DEFAULT, NULL) == 0);
}

static int set_durability(struct store_config *config, const char *value, struct errmsg *errmsg)
{
    if (durability_of(bytes_of(value), &config->durability))
        return 0;
    return errmsg_set(errmsg, -EINVAL, "durability takes memory, written, replicated or synced, not '%s'", value);
}

static int set_persistence(struct store_config *config, const char *value, struct errmsg *errmsg)
{
    if (persistence_of(bytes_of(value), &config->persistence))
        return 0;
    return errmsg_set(errmsg, -EINVAL, "persistence takes log+snapshots, log, snapshots or none, not '%s'", value);
}

static int set_save(struct store_config *config, const char *value, struct errmsg *errmsg)
{
    return snapshot_rules_parse(&config->snapshots, value, errmsg);
}

static int set_keep(struct store_config *config, const char *value, struct errmsg *errmsg)
{
    char *end;
    long number = strtol(value, &end, 10);
    if (end == value || *end || number < 1 || number > SNAPSHOTS_KEPT_MAX)
        return errmsg_set(errmsg, -EINVAL, "keep-snapshots takes a number from 1 to %d, not '%s'", SNAPSHOTS_KEPT_MAX,
                          value);
    config->snapshots.keep = (unsigned)number;
    return 0;
}

static int set_at_exit(struct store_config *config, const char *value, struct errmsg *errmsg)
{
    bool yes = strcmp(value, "yes") == 0;
    if (!yes && strcmp(value, "no") != 0)
        return errmsg_set(errmsg, -EINVAL, "snapshot-at-exit takes yes or no, not '%s'", value);
    config->snapshots.at_exit = yes;
    config->at_exit_given = true;
    return 0;
}

static int set_memory(struct store_config *config, const char *value, struct errmsg *errmsg)
{
    uint64_t bytes;
    if (size_parse(value, &bytes) && bytes >= MEMORY_BYTES_MIN) {
        config->memory_bytes_max = bytes;
        return 0;
    }
    return errmsg_set(errmsg, -EINVAL, "maxmemory takes a size from 1mb on, such as 512mb or 4gb, not '%s'", value);
}

static int set_eviction(struct store_config *config, const char *value, struct errmsg *errmsg)
{
    char names[128] = "";
    const char *name;
    for (unsigned policy = 0; (name = evict_policy_name(policy)); policy++) {
        if (strcmp(value, name) == 0) {
            config->eviction = (enum evict_policy)policy;
            return 0;
        }
        snprintf(names + strlen(names), sizeof names - strlen(names), "%s%s", policy ? ", " : "", name);
    }
    return errmsg_set(errmsg, -EINVAL, "maxmemory-policy takes one of %s, not '%s'", names, value);
}

int store_config_set(struct store_config *config, const char *word, const char *value, struct errmsg *errmsg)
{
    static const struct {
        const char *word;
        int (*set)(struct store_config *config, const char *value, struct errmsg *errmsg);
    } setters[] = {{"durability", set_durability},    {"persistence", set_persistence},  {"save", set_save},
                   {"keep-snapshots", set_keep},      {"snapshot-at-exit", set_at_exit}, {"maxmemory", set_memory},
                   {"maxmemory-policy", set_eviction}};
    for (size_t i = 0; i < sizeof setters / sizeof setters[0]; i++)
        if (strcmp(word, setters[i].word) == 0)
            return setters[i].set(config, value, errmsg);
    return errmsg_set(errmsg, -EINVAL, "there is no '%s'", word);
}

void store_config_finalize(struct store_config *config)
{
    if (config->persistence == PERSISTENCE_SNAPSHOTS && !config->at_exit_given)
        config->snapshots.at_exit = true;
    if (config->persistence == PERSISTENCE_LOG)
        config->snapshots.rule_count = 0;
}

#include "kvcore/kvcored/config.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/config/config_words.h"
#include "kvcore/text/size.h"
#include "kvcore/topology/member_status.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

void config_init(struct config *config)
{
    memset(config, 0, sizeof *config);
    config->connections_max = CONNECTIONS_DEFAULT;
    store_config_init(&config->store);
    config->lease_ms = LEASE_TERM_MS_DEFAULT;
    config->history_bytes = HISTORY_BYTES_DEFAULT;
    config->min_in_sync = 1;
    config->replica_timeout_ms = REPLICA_TIMEOUT_MS_MIN;
    config->priority = SHARD_PRIORITY_DEFAULT;
    config->log_level = LOG_LEVEL_INFO;
}

static int add_listen(struct config *config, const char *text, struct errmsg *errmsg)
{
    if (!text[0])
        return errmsg_set(errmsg, -EINVAL, "listen takes HOST:PORT, and is empty");
    if (config->listen_count == LISTEN_MAX)
        return errmsg_set(errmsg, -EINVAL, "more than %d addresses to listen on", LISTEN_MAX);
    int rc = address_parse_host_port(text, &config->listen[config->listen_count], errmsg);
    config->listen_count += rc == 0;
    return rc;
}

static int set_unix(struct config *config, const char *text, struct errmsg *errmsg)
{
    return config_words_path(config->unix_path, sizeof config->unix_path, "unix", text, errmsg);
}

static int set_dir(struct config *config, const char *text, struct errmsg *errmsg)
{
    return config_words_path(config->dir, sizeof config->dir, "dir", text, errmsg);
}

static int set_watch_history(struct config *config, const char *text, struct errmsg *errmsg)
{
    if (size_parse(text, &config->history_bytes))
        return 0;
    return errmsg_set(errmsg, -EINVAL, "watch-history takes a size such as 8mb or 1gb, or 0, not '%s'", text);
}

static int set_connections(struct config *config, const char *text, struct errmsg *errmsg)
{
    char *end;
    long number = strtol(text, &end, 10);
    if (end == text || *end || number < 1 || number > 1000000)
        return errmsg_set(errmsg, -EINVAL, "max-connections takes a number from 1 to 1000000, not '%s'", text);
    config->connections_max = (uint32_t)number;
    return 0;
}

/* Parses a time such as 500ms, 2s or 2. Returns false if it is invalid or out of range. */
static bool parse_ms(const char *text, uint32_t min_ms, uint32_t max_ms, uint32_t *ret_ms)
{
    char *end;
    double number = strtod(text, &end);
    double ms = strcmp(end, "ms") == 0 ? number : number * 1000;
    bool known = end != text && (!*end || strcmp(end, "s") == 0 || strcmp(end, "ms") == 0);
    bool is_valid = known && ms >= min_ms && ms <= max_ms;
    if (is_valid)
        *ret_ms = (uint32_t)ms;
    return is_valid;
}

static int set_shard_time(uint32_t *into, const char *name, const char *text, struct errmsg *errmsg)
{
    if (parse_ms(text, REPLICA_TIMEOUT_MS_MIN, REPLICA_TIMEOUT_MS_MAX, into))
        return 0;
    return errmsg_set(errmsg, -EINVAL, "%s takes a time from %dms to %ds, such as 1s, not '%s'", name,
                      REPLICA_TIMEOUT_MS_MIN, REPLICA_TIMEOUT_MS_MAX / 1000, text);
}

static int set_replica_timeout(struct config *config, const char *text, struct errmsg *errmsg)
{
    return set_shard_time(&config->replica_timeout_ms, "replica-timeout", text, errmsg);
}

static int set_primary_lease(struct config *config, const char *text, struct errmsg *errmsg)
{
    return set_shard_time(&config->primary_lease_ms, "primary-lease", text, errmsg);
}

static int set_lease(struct config *config, const char *text, struct errmsg *errmsg)
{
    if (parse_ms(text, LEASE_TERM_MS_MIN, LEASE_TERM_MS_MAX, &config->lease_ms))
        return 0;
    return errmsg_set(errmsg, -EINVAL, "lease takes a time from 100ms to 3600s, such as 10s, not '%s'", text);
}

/* Reads HOST:PORT of a node. The sentence in `errmsg` names the setting. */
static int set_member(char into[MEMBER_ADDRESS_BYTES], const char *what, const char *text, struct errmsg *errmsg)
{
    struct errmsg cause;
    int rc = member_address_parse(text, into, &cause);
    if (rc < 0)
        errmsg_set(errmsg, rc, "%s: %s", what, cause.text);
    else
        member_address_normalize(into);
    return rc;
}

/* A list with commas. "none" takes back what the configuration file says. */
static int set_replica_of(struct config *config, const char *text, struct errmsg *errmsg)
{
    char list[sizeof config->replica_of] = "", given[2 * MEMBER_ADDRESS_BYTES], address[MEMBER_ADDRESS_BYTES];
    size_t list_len = 0;
    bool has_more = strcmp(text, "none") != 0;
    for (unsigned count = 0; has_more; count++) {
        size_t len = strcspn(text, ",");
        if (count == ADDRESS_NODES_MAX)
            return errmsg_set(errmsg, -EINVAL, "replica-of takes at most %d addresses", ADDRESS_NODES_MAX);
        snprintf(given, sizeof given, "%.*s", (int)len, text);
        int rc = set_member(address, "replica-of", given, errmsg);
        if (rc < 0)
            return rc;
        list_len += (size_t)snprintf(list + list_len, sizeof list - list_len, "%s%s", count ? "," : "", address);
        has_more = text[len] == ',';
        text += len + has_more;
        text += strspn(text, " ");
    }
    memcpy(config->replica_of, list, sizeof list);
    return 0;
}

static int read_yes_no(const char *word, const char *text, bool *ret_yes, struct errmsg *errmsg)
{
    *ret_yes = strcmp(text, "yes") == 0;
    if (*ret_yes || strcmp(text, "no") == 0)
        return 0;
    return errmsg_set(errmsg, -EINVAL, "%s takes yes or no, not '%s'", word, text);
}

static int set_sub_replica(struct config *config, const char *text, struct errmsg *errmsg)
{
    return read_yes_no("sub-replica", text, &config->sub_replica, errmsg);
}

static int set_restored(struct config *config, const char *text, struct errmsg *errmsg)
{
    return read_yes_no("restored", text, &config->restored, errmsg);
}

static int set_announce(struct config *config, const char *text, struct errmsg *errmsg)
{
    return set_member(config->announce, "announce", text, errmsg);
}

static int set_min_in_sync(struct config *config, const char *text, struct errmsg *errmsg)
{
    char *end;
    long number = strtol(text, &end, 10);
    if (end == text || *end || number < 1 || number > MEMBERS_MAX)
        return errmsg_set(errmsg, -EINVAL,
                          "min-in-sync takes a number of members from 1 to %d, the primary included, not '%s'",
                          MEMBERS_MAX, text);
    config->min_in_sync = (uint32_t)number;
    return 0;
}

static int set_sentinel(struct config *config, const char *text, struct errmsg *errmsg)
{
    return config_words_path(config->sentinel, sizeof config->sentinel, "sentinel", text, errmsg);
}

static int read_port(const char *setting, const char *text, int *ret_port, struct errmsg *errmsg)
{
    char *end;
    long number = strtol(text, &end, 10);
    if (end == text || *end || number < 1 || number > UINT16_MAX)
        return errmsg_set(errmsg, -EINVAL, "%s takes a port from 1 to 65535, not '%s'", setting, text);
    *ret_port = (int)number;
    return 0;
}

static int set_sentinel_port(struct config *config, const char *text, struct errmsg *errmsg)
{
    return read_port("sentinel-port", text, &config->sentinel_port, errmsg);
}

static int set_announce_sentinel_port(struct config *config, const char *text, struct errmsg *errmsg)
{
    return read_port("announce-sentinel-port", text, &config->announce_sentinel_port, errmsg);
}

static int set_priority(struct config *config, const char *text, struct errmsg *errmsg)
{
    char *end;
    long number = strtol(text, &end, 10);
    if (end == text || *end || number < 0 || number > 1000000)
        return errmsg_set(errmsg, -EINVAL,
                          "priority takes a number from 1 (first choice) to 1000000, or 0 (never), not '%s'", text);
    config->priority = (uint32_t)number;
    return 0;
}

static int set_log_level(struct config *config, const char *text, struct errmsg *errmsg)
{
    return config_words_log_level(&config->log_level, text, errmsg);
}

static int read_password(struct config *config, const char *path, struct errmsg *errmsg)
{
    return auth_config_read_password(&config->auth, path, errmsg);
}

static int set_users(struct config *config, const char *path, struct errmsg *errmsg)
{
    return auth_config_set_users(&config->auth, path, errmsg);
}

static int set_password(struct config *config, const char *text, struct errmsg *errmsg)
{
    return config_words_text(config->auth.password, sizeof config->auth.password, "password", text, errmsg);
}

#define KEEPING_SETTER(name, word)                                                                                     \
    static int name(struct config *config, const char *text, struct errmsg *errmsg)                                    \
    {                                                                                                                  \
        return store_config_set(&config->store, word, text, errmsg);                                                   \
    }
KEEPING_SETTER(set_memory, "maxmemory")
KEEPING_SETTER(set_eviction, "maxmemory-policy")
KEEPING_SETTER(set_durability, "durability")
KEEPING_SETTER(set_persistence, "persistence")
KEEPING_SETTER(set_save, "save")
KEEPING_SETTER(set_keep_snapshots, "keep-snapshots")
KEEPING_SETTER(set_snapshot_at_exit, "snapshot-at-exit")

/* In the order in which a file's words are taken: password wins over password-file. */
const struct config_setting config_settings[] = {
    {"dir", 'd', "DIR", "the data directory; one process owns it at a time", set_dir},
    {"listen", 'l', "HOST:PORT", "listen there (may be repeated; port 0: the system chooses; default 127.0.0.1:7400)",
     add_listen},
    {"unix", 0, "PATH", "listen on a Unix socket; alone, no TCP port is opened", set_unix},
    {"password-file", 0, "FILE", "clients must give the password in FILE's first line", read_password},
    {"password", 0, NULL, NULL, set_password}, /* not on the command line, where others could see it */
    {"users-file", 0, "FILE", "users with passwords and rights of their own; see kv passwd", set_users},
    {"maxmemory", 0, "SIZE", "past it writes fail with ENOSPC (512mb, 4gb; default: 2/3 of what there is)", set_memory},
    {"maxmemory-policy", 0, "POLICY",
     "or files are evicted instead: noeviction (default), allkeys-lru, allkeys-lfu, volatile-ttl", set_eviction},
    {"durability", 0, "LEVEL", "an answer waits until its change is in memory, written (default), replicated or synced",
     set_durability},
    {"persistence", 0, "MODE", "what the data directory holds: log+snapshots (default), log, snapshots or none",
     set_persistence},
    {"save", 0, "RULES",
     "a snapshot after SECONDS if there were CHANGES: \"900 1 60 10000\"; \"\": only when the log has grown", set_save},
    {"keep-snapshots", 0, "N", "how many are kept (default 2)", set_keep_snapshots},
    {"snapshot-at-exit", 0, "yes|no", "take a last one when told to stop (default no; yes with snapshots alone)",
     set_snapshot_at_exit},
    {"replica-of", 0, "HOST:PORT,...", "join the shard of these nodes, unless this one belongs to a shard already",
     set_replica_of},
    {"sub-replica", 0, "yes|no",
     "follow that very node, even a replica, and take no part in the shard: to read from (default no)",
     set_sub_replica},
    {"announce", 0, "HOST:PORT", "how other nodes and clients reach this one, where they would not find it themselves",
     set_announce},
    {"min-in-sync", 0, "N", "as a primary, refuse changes while fewer than N members have them all (default 1)",
     set_min_in_sync},
    {"replica-timeout", 0, "TIME", "how long writes wait for a replica that makes no progress (default 300ms)",
     set_replica_timeout},
    {"primary-lease", 0, "TIME", "how long one heartbeat lets the primary serve (default: replica-timeout)",
     set_primary_lease},
    {"priority", 0, "N", "of the replicas in sync the one with the lowest takes over; 0: never this one (default 100)",
     set_priority},
    {"restored", 0, "yes|no",
     "serve a copied data directory without its shard, including a cluster's slots (default no)", set_restored},
    {"sentinel", 0, "FILE", "run a sentinel inside this node, with the settings in FILE", set_sentinel},
    {"sentinel-port", 0, "PORT",
     "the port of the sentinel that kv cluster starts here (default: the node's plus 20000)", set_sentinel_port},
    {"announce-sentinel-port", 0, "PORT", "the forwarded port at which other hosts reach that sentinel",
     set_announce_sentinel_port},
    {"max-connections", 0, "N", "how many clients at once (default 16384)", set_connections},
    {"lease", 0, "TIME", "how long a mount that does not answer may keep others waiting (2s, 500ms; default 10s)",
     set_lease},
    {"watch-history", 0, "SIZE", "how much of what has changed is remembered for kv watch (default 8mb; 0: nothing)",
     set_watch_history},
    {"log-level", 0, "LEVEL", "error, warning, info (default) or debug", set_log_level},
    {0},
};

int config_set(struct config *config, const char *word, const char *text, struct errmsg *errmsg)
{
    const struct tls_word *tls_word = tls_word_find(word, TLS_FOR_MEMBERS);
    const struct config_setting *setting = config_settings;
    if (tls_word)
        return tls_settings_set(&config->auth.tls, tls_word, text, errmsg);
    while (setting->word && strcmp(setting->word, word) != 0)
        setting++;
    if (setting->word)
        return setting->set(config, text, errmsg);
    return errmsg_set(errmsg, -EINVAL, "there is no '%s'", word);
}

static int take(void *config, const char *word, const char *text, struct errmsg *errmsg)
{
    return config_set(config, word, text, errmsg);
}

/* For those who know Redis. */
static const struct config_hint hints[] = {
    {"tls-port", "TLS has no port of its own: with tls-cert-file each address in listen takes it"},
    {"tls-cluster", "a node with tls-cert-file calls all others with TLS"},
    {"aclfile", "write users-file = FILE; kv passwd makes its lines"},
    {"requirepass", "write password-file = FILE"},
    {"masterauth", "all members of a shard have the same password: write password-file = FILE"},
    {0},
};

int config_read(struct config *config, const char *path, struct errmsg *errmsg)
{
    struct config_syntax syntax = {.manual = "kvcored.conf(5)", .hints = hints, .take = take};
    for (const struct config_setting *setting = config_settings; setting->word; setting++) {
        CHECK(syntax.word_count < CONFIG_WORDS_MAX);
        syntax.words[syntax.word_count++] =
            (struct config_word){.word = setting->word, .is_list = setting->set == add_listen};
    }
    tls_words_add(&syntax, TLS_FOR_MEMBERS);
    return config_words_read(&syntax, path, config, errmsg);
}

static int check_password(const struct config *config, struct errmsg *errmsg)
{
    const struct address *exposed = auth_config_find_exposed(&config->auth, config->listen, config->listen_count);
    if (!exposed)
        return 0;
    return errmsg_set(
        errmsg, -EACCES,
        "refuses to listen on %s:%d without a password: whoever reaches that address could read and change "
        "everything; give --password-file, require clients' certificates, or listen on 127.0.0.1",
        exposed->host, exposed->port);
}

/* Members of a shard pass on their logs. */
static int check_log(const struct config *config, const char *word, struct errmsg *errmsg)
{
    if (!config->dir[0])
        errmsg_set(errmsg, -EINVAL, "%s needs a data directory, since replicas are made from the log in it: give --dir",
                   word);
    else if (!persistence_logs(config->store.persistence))
        errmsg_set(errmsg, -EINVAL, "%s needs a log, and persistence is %s: set it to log+snapshots or log", word,
                   persistence_name(config->store.persistence));
    else
        return 0;
    return -EINVAL;
}

static bool is_only_here(const struct config *config)
{
    for (unsigned i = 0; i < config->listen_count; i++)
        if (!address_is_loopback(config->listen[i].host))
            return false;
    return true;
}

/* A replica may become the primary, so the other members and all clients have to reach it. */
static int check_reachable(const struct config *config, struct errmsg *errmsg)
{
    struct address primary;
    char first[MEMBER_ADDRESS_BYTES];
    snprintf(first, sizeof first, "%.*s", (int)strcspn(config->replica_of, ","), config->replica_of);
    int rc = address_parse_host_port(first, &primary, errmsg);
    if (rc < 0 || config->announce[0])
        return rc;
    if (!config->listen_count)
        errmsg_set(errmsg, -EINVAL,
                   "replica-of needs an address at which other nodes reach this one: give --listen, or "
                   "--announce if something forwards connections to its socket");
    else if (is_only_here(config) && !address_is_loopback(primary.host))
        errmsg_set(errmsg, -EINVAL,
                   "replica-of names %s, and from there nobody reaches this node, which listens on %s: listen on an "
                   "address of the network (--listen), or name the one that leads here (--announce)",
                   primary.host, config->listen[0].host);
    else
        return 0;
    return -EINVAL;
}

int config_check(const struct config *config, struct errmsg *errmsg)
{
    int rc = auth_config_check(&config->auth, false, errmsg);
    if (rc == 0)
        rc = check_password(config, errmsg);
    if (rc == 0 && config->min_in_sync > 1)
        rc = check_log(config, "min-in-sync", errmsg);
    if (rc == 0 && config->replica_of[0])
        rc = check_log(config, "replica-of", errmsg);
    if (rc == 0 && config->replica_of[0])
        rc = check_reachable(config, errmsg);
    if (rc == 0 && config->sub_replica && strchr(config->replica_of, ',')) {
        errmsg_set(errmsg, rc, "a sub-replica follows one node: give replica-of a single address");
        rc = -EINVAL;
    }
    return rc;
}

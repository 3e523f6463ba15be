#include "kvcore/kvcored/config.h"

#include "kvcore/base/check.h"
#include "kvcore/bucket/s3/bucket_s3.h"
#include "kvcore/bucket/s3/s3_http.h"
#include "kvcore/config/command_line.h"
#include "kvcore/net/listeners.h"
#include "kvcore/os/daemon.h"
#include "kvcore/text/list.h"
#include "kvcore/topology/daemon_settings.h"
#include "kvcore/topology/member_status.h"
#include "replica/host/replication.h"
#include "replica/member/formation.h"
#include "sentinel/embedded_sentinel.h"
#include "sentinel/hosted_sentinel.h"

#include <ctype.h>
#include <errno.h>
#include <libgen.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* --- the settings ------------------------------------------------------------------------------------------------- */

static int parse_node(const struct setting_input *input, struct errmsg *errmsg)
{
    int rc = daemon_settings_parse_node(input, errmsg);
    if (rc == 0)
        member_address_normalize(input->field);
    return rc;
}

/* A comma-separated list. "none" lets the command line cancel the value in the configuration file. */
static int parse_nodes(const struct setting_input *input, struct errmsg *errmsg)
{
    char list[REPLICA_OF_BYTES] = "", given[2 * MEMBER_ADDRESS_BYTES], address[MEMBER_ADDRESS_BYTES];
    char copy[2 * REPLICA_OF_BYTES];
    if ((size_t)snprintf(copy, sizeof copy, "%s", input->text) >= sizeof copy)
        return errmsg_set(errmsg, -EINVAL, "%s is longer than %zu bytes", input->setting->name, sizeof copy - 1);
    const char *text = list_normalize(copy);
    size_t list_len = 0;
    bool has_more = strcmp(text, "none") != 0;
    if (strchr(text, '@')) /* checked first, because a comma would split the password */
        return errmsg_set(errmsg, -EINVAL,
                          "%s: the address takes no password: all members of a shard have the same one",
                          input->setting->name);
    for (unsigned count = 0; has_more; count++) {
        size_t len = strcspn(text, ",");
        if (count == ADDRESS_NODES_MAX)
            return errmsg_set(errmsg, -EINVAL, "%s takes at most %d addresses", input->setting->name,
                              ADDRESS_NODES_MAX);
        snprintf(given, sizeof given, "%.*s", (int)len, text);
        int rc = parse_node(&(struct setting_input){input->setting, input->config, address, given}, errmsg);
        if (rc < 0)
            return rc;
        list_len += (size_t)snprintf(list + list_len, sizeof list - list_len, "%s%s", count ? "," : "", address);
        has_more = text[len] == ',';
        text += len + has_more;
    }
    memcpy(input->field, list, sizeof list);
    return 0;
}

static int parse_min_in_sync(const struct setting_input *input, struct errmsg *errmsg)
{
    struct config *config = input->config;
    config->has_min_in_sync = true;
    return setting_parse(input, errmsg);
}

/* These values are logged and shown, so a secret in one must be rejected before it is stored. */
static int parse_bucket(const struct setting_input *input, struct errmsg *errmsg)
{
    int rc = strstr(input->text, "://") ? s3_check_url(input->text, errmsg) : 0;
    return rc < 0 ? rc : setting_parse(input, errmsg);
}

static int parse_s3_endpoint(const struct setting_input *input, struct errmsg *errmsg)
{
    int rc = input->text[0] ? s3_check_endpoint(input->text, errmsg) : 0;
    return rc < 0 ? rc : setting_parse(input, errmsg);
}

static int parse_s3_region(const struct setting_input *input, struct errmsg *errmsg)
{
    int rc = s3_check_region(input->text, errmsg);
    return rc < 0 ? rc : setting_parse(input, errmsg);
}

static int parse_s3_credentials(const struct setting_input *input, struct errmsg *errmsg)
{
    bool looks_like_key = input->text[0] != '/' && strpbrk(input->text, ":=");
    if (looks_like_key)
        return errmsg_set(errmsg, -EINVAL, "s3-credentials takes the path of a file, not the key itself");
    return setting_parse(input, errmsg);
}

static const char *const s3_addressing_names[] = {
    [S3_ADDRESSING_AUTO] = "auto", [S3_ADDRESSING_PATH] = "path", [S3_ADDRESSING_HOST] = "host", NULL};

/* A mount's safety margin is a fifth of the cache lease, and must cover a kernel timeout that starts 100 ms late. */
enum { CACHE_LEASE_MS_MIN = 500 };
/* One listing must fit into the lease table, and its records have 32-bit indexes. */
enum { LEASES_SETTING_MIN = 100000, LEASES_SETTING_MAX = 1000000000 };

#define FIELD(field) SETTING_FIELD(struct config, field)

static const struct setting rows[] = {
    {"dir", SETTING_PATH, FIELD(dir), .letter = 'd', .placeholder = "DIR",
     .help = "the data directory, which only one process can use at a time"},
    {"listen", SETTING_CUSTOM, SETTING_LIST(struct config, listen, listen_count), .letter = 'l',
     .parse = daemon_settings_parse_listen, .format = daemon_settings_format_listen, .default_port = KV_PORT_DEFAULT,
     .placeholder = "HOST:PORT",
     .help = "listen on this address; may be repeated; port 0: any free port "
             "(default: 127.0.0.1:7400; with members, all addresses)"},
    {DAEMON_SETTING_UNIX(struct config)},
    {"http", SETTING_INCLUDE, FIELD(http), .table = &http_settings_table},
    {"auth", SETTING_INCLUDE, FIELD(auth), .table = &auth_member_table},
    {"store", SETTING_INCLUDE, FIELD(store), .table = &store_config_table},
    {"bucket", SETTING_STRING, FIELD(bucket), .parse = parse_bucket, .flags = SETTING_LIVE, .placeholder = "LOCATION",
     .help = "let a cache outgrow its memory, by keeping most contents in this directory or s3://BUCKET/PREFIX"},
    {"max-size", SETTING_SIZE, FIELD(size_bytes_max), .flags = SETTING_LIVE,
     .help = "with a bucket: the limit for the whole cache, such as 200gb"},
    {"s3-endpoint", SETTING_STRING, FIELD(s3.endpoint), .parse = parse_s3_endpoint, .flags = SETTING_LIVE,
     .placeholder = "URL", .help = "the S3 server, as https://HOST[:PORT]"},
    {"s3-region", SETTING_STRING, FIELD(s3.region), .parse = parse_s3_region, .initial_text = "us-east-1",
     .flags = SETTING_LIVE, .placeholder = "REGION", .help = "the region of the S3 bucket"},
    {"s3-credentials", SETTING_PATH, FIELD(s3.credentials), .parse = parse_s3_credentials, .flags = SETTING_LIVE,
     .help = "the file with the key for S3, in the format of ~/.aws/credentials"},
    {"s3-ca-file", SETTING_PATH, FIELD(s3.ca_file), .flags = SETTING_LIVE,
     .help = "verify the S3 server with the CAs in this file, instead of the system's"},
    {"s3-addressing", SETTING_ENUM, FIELD(s3.addressing), .choices = s3_addressing_names, .flags = SETTING_LIVE,
     .help = "whether the S3 bucket's name goes into the path or the host name of a request"},
    {"io-uring", SETTING_TRISTATE, FIELD(io_uring),
     .help = "send the replies to many clients with one system call, if the kernel allows it (default yes)"},
    {"busy-poll", SETTING_TRISTATE, FIELD(busy_poll),
     .help = "poll briefly after a reply, which lowers latency but uses more CPU time (default yes)"},
    {"members", SETTING_CUSTOM, FIELD(members), .parse = parse_nodes, .format = setting_format_string,
     .placeholder = "HOST:PORT,...", .flags = SETTING_COMMA_LIST,
     .help = "form a replicated store with automatic failover; the same list on every node"},
    {"first-shard", SETTING_TRISTATE, FIELD(first_shard),
     .help = "no: the members form a further shard, and wait for kv cluster add (default yes)"},
    {"replica-of", SETTING_CUSTOM, FIELD(replica_of), .parse = parse_nodes, .format = setting_format_string,
     .placeholder = "HOST:PORT,...", .flags = SETTING_COMMA_LIST,
     .help = "join the shard of these nodes, unless this node already belongs to a shard"},
    {"shard-member", SETTING_TRISTATE, FIELD(shard_member),
     .help = "this node belongs to a shard or cluster, so it never serves as an empty store by itself"},
    {"sub-replica", SETTING_BOOL, FIELD(sub_replica),
     .help = "serve reads only, replicating from exactly that node, even a replica, without joining its shard"},
    {"announce", SETTING_CUSTOM, FIELD(announce), .parse = parse_node, .format = setting_format_string,
     .placeholder = "HOST:PORT",
     .help = "the address at which other nodes and clients reach this node, if they cannot detect it"},
    {"min-in-sync", SETTING_NUMBER, FIELD(min_in_sync), .parse = parse_min_in_sync, .min = 1, .max = MEMBERS_MAX,
     .initial = 1, .flags = SETTING_LIVE,
     .help = "reject writes while fewer members are in sync, counting the primary"},
    {"replica-timeout", SETTING_DURATION, FIELD(replica_timeout_ms), .min = REPLICA_TIMEOUT_MS_MIN,
     .max = REPLICA_TIMEOUT_MS_MAX, .initial = REPLICA_TIMEOUT_MS_MIN, .flags = SETTING_SAVABLE,
     .help = "how long writes wait for a replica that makes no progress"},
    {"primary-lease", SETTING_DURATION, FIELD(primary_lease_ms), .min = REPLICA_TIMEOUT_MS_MIN,
     .max = REPLICA_TIMEOUT_MS_MAX, .flags = SETTING_SAVABLE,
     .help = "how long one heartbeat lets the primary serve (default: replica-timeout)"},
    {"down-after", SETTING_DURATION, FIELD(down_after_ms), .min = DOWN_AFTER_MS_MIN, .max = DOWN_AFTER_MS_MAX,
     .initial = DOWN_AFTER_MS_DEFAULT, .flags = SETTING_LIVE | SETTING_NEEDS_UNIT,
     .help = "with members or in a cluster: how long a primary may be unresponsive before a failover"},
    {"priority", SETTING_NUMBER, FIELD(priority), .max = 1000000, .initial = SHARD_PRIORITY_DEFAULT,
     .help = "a failover promotes the in-sync replica with the lowest priority; 0: never this node"},
    {"restored", SETTING_BOOL, FIELD(restored),
     .help = "serve a copied data directory without its shard, including a cluster's slots"},
    {"sentinel", SETTING_PATH, FIELD(sentinel), .help = "run a sentinel inside this node, with the settings in FILE"},
    {"sentinel-port", SETTING_NUMBER, FIELD(sentinel_port), .min = 1, .max = UINT16_MAX, .placeholder = "PORT",
     .help = "the port of the sentinel that kv cluster starts here; by default the node's port plus 20000"},
    {"announce-sentinel-port", SETTING_NUMBER, FIELD(announce_sentinel_port), .min = 1, .max = UINT16_MAX,
     .placeholder = "PORT", .help = "the forwarded port at which other hosts reach this node's sentinel"},
    {DAEMON_SETTING_MAX_CONNECTIONS(struct config)},
    {"lease", SETTING_DURATION, FIELD(lease_ms), .min = LEASE_MS_MIN, .max = LEASE_MS_MAX, .initial = LEASE_MS_DEFAULT,
     .flags = SETTING_SAVABLE, .help = "how long an unresponsive mount keeps its session and locks"},
    {"cache-lease", SETTING_DURATION, FIELD(cache_lease_ms), .min = CACHE_LEASE_MS_MIN, .max = LEASE_MS_MAX,
     .initial = CACHE_LEASE_MS_DEFAULT, .flags = SETTING_SAVABLE,
     .help = "how long an unresponsive mount can delay writes; never longer than lease"},
    {"max-leases", SETTING_NUMBER, FIELD(leases_max), .min = LEASES_SETTING_MIN, .max = LEASES_SETTING_MAX,
     .initial = LEASES_DEFAULT, .flags = SETTING_LIVE,
     .help = "how many names and inodes all mounts together may cache; each takes up to 64 bytes"},
    {"watch-history", SETTING_SIZE, FIELD(history_bytes), .initial = HISTORY_BYTES_DEFAULT, .flags = SETTING_SAVABLE,
     .help = "memory for the recent events that kv watch can replay; 0: none"},
    {"dump-due", SETTING_NUMBER, FIELD(dump_due_s), .flags = SETTING_LIVE, .placeholder = "TIME",
     .help = "warn after this Unix time that the nightly dump has stopped; each such dump sets it; 0: never"},
    {DAEMON_SETTING_LOG_LEVEL(struct config)},
    {0},
};

static const struct setting_table table = {.rows = rows};

static const char hint_listen[] = "write listen = {\"HOST:PORT\"}";

/* For users who know Redis. */
static const struct config_hint hints[] = {
    {"tls-port", "TLS has no separate port: with tls-cert-file, every listen address accepts TLS"},
    {"tls-cluster", "a node with tls-cert-file connects to all other nodes with TLS"},
    {"aclfile", "write users-file = FILE; kv passwd generates its lines"},
    {"requirepass", "write password-file = FILE"},
    {"port", hint_listen},
    {"bind", hint_listen},
    {"unixsocket", "write unix = PATH"},
    {"maxclients", "write max-connections = NUMBER"},
    {"appendonly", "a node with dir = DIRECTORY logs every write; the setting persistence changes that"},
    {"appendfsync", "write durability = synced to sync every write before its reply"},
    {"replicaof", "write replica-of = \"HOST:PORT\""},
    {"min-replicas-to-write", "write min-in-sync = NUMBER, which counts the primary too"},
    {"cluster-enabled", "a node needs no setting to join a cluster: run kv cluster create"},
    {"down-after-milliseconds", "write down-after = 500ms"},
    {"loglevel", "write log-level = info"},
    {"slowlog-log-slower-than", "write slowlog-threshold = 10ms"},
    {"masterauth", "all members of a shard have the same password: write password-file = FILE"},
    {0},
};

const struct config_schema config_schema = {&table, "kvcored.conf(5)", hints};

void config_init(struct config *config)
{
    memset(config, 0, sizeof *config);
    settings_set_defaults(&table, config);
}

static const char summary[] =
    "Usage: kvcored [OPTION...]\n"
    "A kvfs store node: keeps keys in memory, and serves them to mounts, kv and Redis clients.\n"
    "\n"
    "Examples:\n"
    "  kvcored --dir ./data                        # a store for this host, on 127.0.0.1:7400\n"
    "  kvcored --maxmemory 1gb --maxmemory-policy allkeys-lru    # a cache, only in memory\n"
    "  kvcored --dir ./data --listen 0.0.0.0:7400 --password-file ./password\n"
    "  kvcored --dir ./data --members host1,host2,host3 --password-file ./password    # on each host\n"
    "  kvcored --config /etc/kvfs/kvcored.conf --check-config\n"
    "\n"
    "Common options:\n"
    "  -d, --dir DIR              the data directory; without one, the keys are lost at exit\n"
    "  -l, --listen HOST:PORT     listen here (default: 127.0.0.1:7400; with --members, all addresses)\n"
    "  --password-file FILE       require the password in the first line of FILE\n"
    "  --maxmemory SIZE           limit the memory for keys and values, such as 4gb\n"
    "  --maxmemory-policy POLICY  at the limit, noeviction (default) rejects writes; allkeys-lru evicts\n"
    "  --durability LEVEL         synced: reply only once a write is on disk, which is slower\n"
    "  --members HOST,...         form a replicated store with automatic failover\n"
    "  --http HOST:PORT           serve metrics, probes and a status page\n"
    "  -c, --config FILE          read settings from FILE; other options override them\n"
    "  --check-config             check the settings and the files that they name, and exit\n"
    "\n"
    "kvcored stays in the foreground. `kv setup` installs it as a service, with TLS and a password.\n";

static const struct command_line command_line = {
    .program = "kvcored",
    .summary = summary,
    .schema = &config_schema,
    .given_offset = offsetof(struct config, is_on_command_line),
    .doc = "A kvfs store node: keeps keys in memory and serves them over MessagePack-RPC.\v"
           "kvcored stays in the foreground, stops on SIGTERM, and reloads its settings on SIGUSR1. See kvcored(8)."};

/* Returns the port that all addresses of a comma-separated list have, or 0. */
static int find_common_port(const char *list)
{
    int port = atoi(strrchr(list, ':') + 1);
    for (const char *end = list; (end = strchr(end, ',')); end++)
        if (atoi((const char *)memrchr(list, ':', (size_t)(end - list)) + 1) != port)
            return 0;
    return port;
}

void config_set_default_min_in_sync(struct config *config, uint32_t member_count)
{
    if (config->has_min_in_sync || !config->members[0])
        return;
    bool lists_three = strchr(config->members, ',') != strrchr(config->members, ',');
    config->min_in_sync = lists_three || member_count >= 3 ? 2 : 1;
}

/* The sentinel's port is fixed, so that a node that has lost its disk finds its sentinel in the cluster's list. */
static void apply_members_defaults(struct config *config)
{
    char wildcard[MEMBER_ADDRESS_BYTES];
    int port = find_common_port(config->announce[0] ? config->announce : config->members);
    member_address_format(strchr(config->members, '[') ? "::" : "0.0.0.0", port, wildcard);
    if (!config->listen_count && port)
        CHECK(settings_set(&table, config, "listen", wildcard, NULL) == 0);
    if (!config->sentinel_port)
        config->sentinel_port = config->listen[0].port + HOSTED_SENTINEL_PORT_OFFSET;
    config_set_default_min_in_sync(config, 0);
    config->shard_member = TRISTATE_YES;
}

static void apply_defaults(struct config *config)
{
    if (config->members[0])
        apply_members_defaults(config);
    else if (config->listen_count == 0 && !config->unix_path[0])
        CHECK(settings_set(&table, config, "listen", "127.0.0.1", NULL) == 0);
}

bool config_load(struct config *config, int argc, char **argv)
{
    config_init(config);
    bool checks_only = command_line_parse(&command_line, argc, argv, config);
    apply_defaults(config);
    return checks_only;
}

int config_reload(struct config *config, int argc, char **argv, const struct config *running, struct errmsg *errmsg)
{
    config_init(config);
    int rc = command_line_reparse(&command_line, argc, argv, config, running, errmsg);
    apply_defaults(config);
    return rc;
}

/* --- checks across settings --------------------------------------------------------------------------------------- */

/* Replication sends the log, so the setting `name` needs one. */
static int check_log(const struct config *config, const char *name, struct errmsg *errmsg)
{
    if (!config->dir[0])
        return errmsg_set(errmsg, -EINVAL,
                          "%s needs a data directory, because replication reads the log there: set --dir", name);
    if (!persistence_logs(config->store.persistence))
        return errmsg_set(errmsg, -EINVAL, "%s needs a log, but persistence is %s: set it to log+snapshots or log",
                          name, persistence_name(config->store.persistence));
    return 0;
}

static bool listens_only_on_loopback(const struct config *config)
{
    for (unsigned i = 0; i < config->listen_count; i++)
        if (!address_is_loopback(config->listen[i].host))
            return false;
    return true;
}

/* A replica may become the primary, so the other members and all clients must be able to reach it. */
static int check_reachable(const struct config *config, struct errmsg *errmsg)
{
    struct address primary;
    char first[MEMBER_ADDRESS_BYTES];
    snprintf(first, sizeof first, "%.*s", (int)strcspn(config->replica_of, ","), config->replica_of);
    int rc = address_parse_host_port(first, &primary, errmsg);
    if (rc < 0 || config->announce[0])
        return rc;
    if (!config->listen_count)
        return errmsg_set(errmsg, -EINVAL,
                          "replica-of needs an address at which other nodes reach this one: set --listen, or "
                          "--announce if a forwarder leads to the Unix socket");
    if (listens_only_on_loopback(config) && !address_is_loopback(primary.host))
        return errmsg_set(errmsg, -EINVAL,
                          "replica-of names %s, but that host cannot reach this node, which listens on %s: listen on a "
                          "network address (--listen), or name the address that is forwarded here (--announce)",
                          primary.host, config->listen[0].host);
    return 0;
}

#define LISTED_IN_TWO_CASES "members lists %s twice; host names ignore letter case"

static bool find_duplicate_member(const struct config *config, bool ignores_case, char ret_name[MEMBER_ADDRESS_BYTES])
{
    char list[sizeof config->members];
    for (size_t i = 0; i < sizeof list; i++)
        list[i] = ignores_case ? (char)tolower((unsigned char)config->members[i]) : config->members[i];
    for (const char *entry = list, *end; (end = strchr(entry, ',')); entry = end + 1) {
        snprintf(ret_name, MEMBER_ADDRESS_BYTES, "%.*s", (int)(end - entry), entry);
        if (formation_list_contains(end + 1, ret_name))
            return true;
    }
    return false;
}

static int check_members(const struct config *config, struct errmsg *errmsg)
{
    static_assert((int)ADDRESS_NODES_MAX <= (int)SHARD_MEMBERS_MAX, "every listed node becomes a member");
    if (!strchr(config->members, ','))
        return errmsg_set(errmsg, -EINVAL, "members needs at least two nodes, and three for a failover");
    char name[MEMBER_ADDRESS_BYTES];
    if (find_duplicate_member(config, false, name))
        return errmsg_set(errmsg, -EINVAL, "members lists %s twice", name);
    /* 0.3.0 accepted such a list, so a shard that was formed with it must still start. */
    if (find_duplicate_member(config, true, name) && !replication_has_shard_file(config->dir))
        return errmsg_set(errmsg, -EINVAL, LISTED_IN_TWO_CASES, name);
    if (config->restored)
        return errmsg_set(errmsg, -EINVAL,
                          "restored would make this member a second primary: remove restored to rejoin the store, or "
                          "members to serve the copy separately");
    if (config->replica_of[0] || config->sentinel[0])
        return errmsg_set(errmsg, -EINVAL, "members sets up the replicas and sentinels itself: remove %s",
                          config->sentinel[0] ? "sentinel" : "replica-of");
    if (config->announce[0] && !formation_list_contains(config->members, config->announce))
        return errmsg_set(errmsg, -EINVAL, "announce is %s, which members does not list: remove announce",
                          config->announce);
    if (!config->listen_count)
        return errmsg_set(errmsg, -EINVAL, "the members have different ports: set listen to this node's");
    if (config->sentinel_port > UINT16_MAX)
        return errmsg_set(errmsg, -EINVAL, "the sentinel's default port, %d, is too high: set sentinel-port",
                          config->sentinel_port);
    return check_log(config, "members", errmsg);
}

static int check_s3(const struct config *config, struct errmsg *errmsg)
{
    if (!config->s3.credentials[0])
        return errmsg_set(errmsg, -EINVAL,
                          "a bucket in S3 needs a key: set s3-credentials to a file with aws_access_key_id and "
                          "aws_secret_access_key");

    struct s3_address address;
    return s3_address_init(&address, config->bucket, &config->s3, 0, errmsg);
}

static int check_bucket(const struct config *config, struct errmsg *errmsg)
{
    if (!config->bucket[0] && config->size_bytes_max)
        return errmsg_set(
            errmsg, -EINVAL,
            "max-size needs a bucket: set bucket to a directory or to s3://BUCKET/PREFIX, or use maxmemory instead");
    if (!config->bucket[0])
        return 0;

    if (config->bucket[0] == '~')
        return errmsg_set(errmsg, -EINVAL, "bucket starts with ~, which only a shell expands: write the full path");
    if (config->size_bytes_max && config->size_bytes_max < MEMORY_BYTES_MIN)
        return errmsg_set(errmsg, -EINVAL, "max-size must be at least 1mb; a number without a unit means bytes");
    if (!config->size_bytes_max)
        return errmsg_set(errmsg, -EINVAL, "bucket needs a limit for the whole cache: set max-size, such as 200gb");

    /* A lost object must be no worse than an eviction. volatile-ttl never evicts a file without a time to live. */
    if (config->store.eviction != EVICT_LRU && config->store.eviction != EVICT_LFU)
        return errmsg_set(errmsg, -EINVAL,
                          "only a cache can have a bucket: set maxmemory-policy to allkeys-lru or allkeys-lfu");

    if (!config->dir[0] || !persistence_logs(config->store.persistence))
        return errmsg_set(
            errmsg, -EINVAL,
            "bucket needs a log, which records where each file is: set dir, and a persistence that includes log");

    /* An existing shard may be the last one of its cluster. */
    if (config->members[0] && config->first_shard == TRISTATE_NO && !replication_has_shard_file(config->dir))
        return errmsg_set(errmsg, -EINVAL,
                          "only a store with one shard can have a bucket: remove first-shard, or bucket and max-size");
    return s3_is_url(config->bucket) ? check_s3(config, errmsg) : 0;
}

int config_check_except_bucket(const struct config *config, struct errmsg *errmsg)
{
    int rc = auth_config_check(&config->auth, false, errmsg);
    if (rc == 0)
        rc = auth_config_check_listen(&config->auth, config->listen, config->listen_count, errmsg);
    if (rc == 0)
        rc = http_settings_check(&config->http, &config->auth, errmsg);
    if (rc == 0 && config->members[0])
        rc = check_members(config, errmsg);
    if (rc == 0 && config->min_in_sync > 1)
        rc = check_log(config, "min-in-sync", errmsg);
    if (rc == 0 && config->shard_member == TRISTATE_YES)
        rc = check_log(config, "shard-member", errmsg);
    if (rc == 0 && config->replica_of[0])
        rc = check_log(config, "replica-of", errmsg);
    if (rc == 0 && config->replica_of[0])
        rc = check_reachable(config, errmsg);
    if (rc == 0 && config->sub_replica && strchr(config->replica_of, ','))
        rc = errmsg_set(errmsg, -EINVAL, "a sub-replica replicates from one node: set replica-of to a single address");
    return rc;
}

int config_check(const struct config *config, struct errmsg *errmsg)
{
    int rc = check_bucket(config, errmsg);
    return rc < 0 ? rc : config_check_except_bucket(config, errmsg);
}

void config_warn(const struct config *config)
{
    char name[MEMBER_ADDRESS_BYTES];
    store_config_warn(&config->store, config->dir[0]);
    if (config->bucket[0] && config->size_bytes_max <= config->store.memory_bytes_max)
        log_warning("max-size is not above maxmemory, so all files stay in memory and the bucket is emptied");
    if (config->s3.ca_file[0] && strncmp(config->s3.endpoint, "http://", strlen("http://")) == 0)
        log_warning("s3-ca-file has no effect without TLS: write https:// in s3-endpoint");
    if (find_duplicate_member(config, true, name))
        log_warning(LISTED_IN_TWO_CASES, name);
    if (config->first_shard != TRISTATE_UNSET && !config->members[0])
        log_warning("first-shard has no effect without members: set members to the nodes of this shard");
    if (config->sub_replica && !config->replica_of[0])
        log_warning("sub-replica has no effect without replica-of: set replica-of to the node to replicate from");
    if (config->cache_lease_ms > config->lease_ms && config->cache_lease_ms != CACHE_LEASE_MS_DEFAULT)
        log_warning("cache-lease %gs has no effect beyond lease, which is %gs; a number without a unit means seconds",
                    config->cache_lease_ms / 1000.0, config->lease_ms / 1000.0);
}

static bool is_at_or_above(const char *dir, const char *path)
{
    size_t len = strlen(dir);
    return strncmp(dir, path, len) == 0 && (path[len] == '/' || path[len] == '\0');
}

int config_check_bucket_directory(const struct config *config, struct errmsg *errmsg)
{
    char copy[sizeof config->bucket];
    const char *parent = dirname(memcpy(copy, config->bucket, sizeof copy));

    /* The node creates the data directory with its parents. The bucket's parent may be on a disk that is unmounted. */
    if (access(parent, F_OK) < 0 && errno == ENOENT && !is_at_or_above(parent, config->dir))
        return errmsg_set(errmsg, -ENOENT,
                          "cannot create the bucket '%s', because its parent does not exist: create that directory, "
                          "or mount its disk",
                          config->bucket);
    return daemon_check_directory(config->bucket, errmsg);
}

/* Root checks the configuration for the service's user, and an NFS server usually gives root no access. */
static int check_directory_as_caller(const struct config *config, struct errmsg *errmsg)
{
    int rc = config_check_bucket_directory(config, errmsg);
    return rc == -EACCES && geteuid() == 0 ? 0 : rc;
}

static int check_bucket_files(const struct config *config, struct errmsg *errmsg)
{
    if (!s3_is_url(config->bucket))
        return check_directory_as_caller(config, errmsg);
    int rc = bucket_s3_check_files(&config->s3, errmsg);
    return rc < 0 ? rc : s3_http_load(errmsg);
}

int config_check_files(const struct config *config, struct errmsg *errmsg)
{
    int rc = auth_config_check_files(&config->auth, errmsg);
    if (rc == 0)
        rc = listeners_check(config->listen, config->listen_count, config->unix_path, errmsg);
    if (rc == 0)
        rc = listeners_check(config->http.listen, config->http.listen_count, "", errmsg);
    if (rc == 0 && config->dir[0])
        rc = daemon_check_directory(config->dir, errmsg);
    if (rc == 0 && config->dir[0] && replication_has_shard_file(config->dir))
        rc = check_log(config, "a shard member", errmsg);
    if (rc == 0 && config->bucket[0])
        rc = check_bucket_files(config, errmsg);
    if (rc == 0 && config->sentinel[0])
        rc = embedded_sentinel_check(config->sentinel, config->dir, &config->auth, errmsg);
    return rc;
}

/* The settings of kvcored. kvcored.conf(5) describes each. */
#ifndef KV_KVCORED_CONFIG_H
#define KV_KVCORED_CONFIG_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/log.h"
#include "kvcore/bucket/s3/s3_address.h"
#include "kvcore/config/config_file.h"
#include "kvcore/engine/store_config.h"
#include "kvcore/http/settings.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"

#include <stdint.h>

enum { REPLICA_OF_BYTES = ADDRESS_NODES_MAX * MEMBER_ADDRESS_BYTES };

struct config {
    struct address listen[LISTEN_MAX];
    unsigned listen_count;
    char unix_path[4096]; /* "" if not set */
    char dir[4096];       /* "" if not set */
    struct auth_config auth;
    struct http_settings http;
    uint32_t connections_max;
    struct store_config store;
    char bucket[4096];       /* the directory or s3:// URL for the cold bytes of a cache, or "" */
    uint64_t size_bytes_max; /* of a cache with a bucket; 0 without one */
    struct s3_settings s3;
    uint32_t lease_ms, cache_lease_ms, leases_max;
    uint64_t history_bytes;              /* 0 disables the history */
    char replica_of[REPLICA_OF_BYTES];   /* comma-separated HOST:PORT of a shard's members, or "" */
    char members[REPLICA_OF_BYTES];      /* likewise, of the nodes that form a store by themselves */
    enum tristate first_shard;           /* if no, the members form a shard for `kv cluster add` */
    enum tristate io_uring;              /* unless no, replies are sent through io_uring if it is available */
    enum tristate busy_poll;             /* unless no, the event loop polls briefly after a reply */
    enum tristate shard_member;          /* whether a start without data means that a disk is missing */
    bool sub_replica;                    /* replicate from exactly that node, without joining its shard */
    char announce[MEMBER_ADDRESS_BYTES]; /* HOST:PORT at which peers reach this node; "" to use the observed address */
    uint32_t min_in_sync;                /* a primary rejects writes while fewer members are in sync */
    bool has_min_in_sync;                /* min-in-sync is set explicitly */
    uint32_t replica_timeout_ms;         /* a replica without progress for this long leaves the in-sync set */
    uint32_t primary_lease_ms;           /* 0 means replica_timeout_ms */
    uint32_t down_after_ms;              /* of the hosted sentinel, for the shards of its cluster */
    uint32_t priority;                   /* a failover promotes the lowest first; 0 is never promoted */
    char sentinel[4096];                 /* configuration file of a sentinel hosted by this node, or "" */
    int sentinel_port;                   /* port of a sentinel that `kv cluster` starts; 0 for the default */
    int announce_sentinel_port;          /* port at which other hosts reach that sentinel; 0 for its listening port */
    bool restored;                       /* a copied data directory may serve the slots of its cluster's shard */
    uint64_t dump_due_s;                 /* Unix time by which the next nightly dump must succeed; 0 for none */
    enum log_level log_level;
    bool is_on_command_line[SETTINGS_MAX]; /* by the index in settings_list */
};

extern const struct config_schema config_schema;

/* Sets the defaults: no address to listen on, and no data directory. */
void config_init(struct config *config);

/* Sets the defaults, then applies the configuration file and the command line. Listens on 127.0.0.1:7400 if neither
 * names an address or a socket. May exit, and returns whether --check-config is given: see command_line_parse. */
bool config_load(struct config *config, int argc, char **argv);

/* Like config_load, for a node that runs with the settings `running`. Does not exit. */
int config_reload(struct config *config, int argc, char **argv, const struct config *running, struct errmsg *errmsg);

/* With `members`, the default is 2 if that setting lists three members, or the shard has ever had as many. The
 * setting alone does not suffice, because nothing updates it when the shard grows. */
void config_set_default_min_in_sync(struct config *config, uint32_t member_count);

/* Validates the settings as a whole. Returns -EACCES if other hosts could reach the node without a password, or -EINVAL
 * if the settings are inconsistent or the node could not be a member of the shard that they name. */
int config_check(const struct config *config, struct errmsg *errmsg);
/* Omits the rules for a bucket, whose settings are valid only together. */
int config_check_except_bucket(const struct config *config, struct errmsg *errmsg);

/* Logs a warning for each setting that has no effect without another one. */
void config_warn(const struct config *config);

/* Checks that the node could create the directory `bucket`, or write to it. */
int config_check_bucket_directory(const struct config *config, struct errmsg *errmsg);

/* Checks the files, directories and addresses that the settings name, without listening or modifying anything. */
int config_check_files(const struct config *config, struct errmsg *errmsg);

#endif

/* The options of kvcored: first from a configuration file (libconfuse's syntax: `word = value`), then from the command
 * line, which takes precedence.
 *
 *   listen = {"127.0.0.1:7400"}   dir = "/var/lib/kvfs"   maxmemory = "4gb"   ...
 *
 * Both know the same words, those of two tables: config_settings and tls_words.
 *
 * An unknown word is an error, so that a mistyped one is not an option silently left at its default.
 */
#ifndef KV_KVCORED_CONFIG_H
#define KV_KVCORED_CONFIG_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/store_config.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"

#include <stdint.h>

enum { REPLICA_OF_BYTES = ADDRESS_NODES_MAX * MEMBER_ADDRESS_BYTES };

struct config {
    struct address listen[LISTEN_MAX];
    unsigned listen_count;
    char unix_path[4096]; /* "": none */
    char dir[4096];       /* "": none */
    struct auth_config auth;
    uint32_t connections_max;
    struct store_config store;
    uint32_t lease_ms;
    uint64_t history_bytes;              /* 0: no history is kept */
    char replica_of[REPLICA_OF_BYTES];   /* HOST:PORT of members of a shard, separated by commas; "": none */
    bool sub_replica;                    /* follow that very node, and take no part in the shard */
    char announce[MEMBER_ADDRESS_BYTES]; /* HOST:PORT by which others reach this node; "": as they see it */
    uint32_t min_in_sync;                /* a primary takes no changes while fewer members are in sync */
    uint32_t replica_timeout_ms;         /* a replica without progress for this long leaves the in-sync set */
    uint32_t primary_lease_ms;           /* 0: the same as replica_timeout_ms */
    uint32_t priority;                   /* of this node as the next primary: the lowest first; 0: never */
    char sentinel[4096];                 /* the settings of a sentinel to run inside the node; "": none */
    int sentinel_port;                   /* on which a sentinel that `kv cluster` starts listens; 0: the default */
    int announce_sentinel_port;          /* at which other hosts reach that sentinel; 0: the port it listens on */
    bool restored;                       /* a copied directory may serve the slots of its cluster's shard */
    enum log_level log_level;
};

/* Sets the defaults: no address to listen on (kvcored adds 127.0.0.1:7400 if the user gives none), no data
 * directory. */
void config_init(struct config *config);

/* Reads a configuration file. Negative with a sentence in `errmsg`, which names file and line. */
int config_read(struct config *config, const char *path, struct errmsg *errmsg);

/* Sets one value from text; `listen` is added to. Negative with a sentence in `errmsg`, also where there is no such
 * word.  * */
int config_set(struct config *config, const char *word, const char *text, struct errmsg *errmsg);

/* What can be set: by `word = value` in the file, and by --word=VALUE on the command line. */
struct config_setting {
    const char *word;
    char letter;       /* -letter on the command line; 0: none */
    const char *value; /* what the help calls the value; NULL: it stands in the file alone */
    const char *help;
    int (*set)(struct config *config, const char *text, struct errmsg *errmsg);
};

extern const struct config_setting config_settings[]; /* the last one has no word */

/* May a node run with these options? -EACCES: it would be open to other machines without a password. -EINVAL: it could
 * not be the member of a shard that they make it. */
int config_check(const struct config *config, struct errmsg *errmsg);

#endif

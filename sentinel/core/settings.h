/* The settings of a sentinel, from a file in the syntax of kvcored.conf; kvsentinel.conf(5) describes each.
 *
 *   listen = {"0.0.0.0:27400"}
 *   dir = "/var/lib/kvfs-sentinel"
 *   sentinels = {a.example.org, b.example.org, c.example.org}
 *   monitor cache {
 *       nodes = {a.example.org, b.example.org}
 *       quorum = 2
 *       down-after = 500ms
 *   }
 */
#ifndef KV_SENTINEL_CORE_SETTINGS_H
#define KV_SENTINEL_CORE_SETTINGS_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/log.h"
#include "kvcore/config/config_file.h"
#include "kvcore/http/settings.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/membership.h"

enum {
    SETTINGS_ETCD_MAX = 9,
    SETTINGS_URL_BYTES = 320,
    DOWN_AFTER_MS_MIN = 200,
    DOWN_AFTER_MS_DEFAULT = 500,
    DOWN_AFTER_MS_MAX = 3600000,
};

/* One shard to monitor. */
struct monitor_settings {
    char name[REGISTER_NAME_BYTES];
    char nodes[SHARD_MEMBERS_MAX][MEMBER_ADDRESS_BYTES]; /* HOST:PORT of some members, to discover the shard */
    uint32_t node_count;
    uint32_t quorum;     /* how many sentinels must consider the primary down; 0: a majority */
    uint32_t quorum_max; /* while a file is read: the number of sentinels that it names */
    uint32_t down_after_ms;
    bool is_discovered; /* discovered in the slot map of the sentinels' cluster, not configured in a file */
};

struct settings {
    struct address listen[LISTEN_MAX];
    unsigned listen_count;
    char dir[4096];          /* for the built-in registers; "": none */
    struct auth_config auth; /* the nodes have the same password */
    struct http_settings http;
    struct sentinel_list sentinels;                   /* including this one */
    char etcd[SETTINGS_ETCD_MAX][SETTINGS_URL_BYTES]; /* http://HOST:PORT; if set, etcd stores the registers */
    unsigned etcd_count;
    char etcd_prefix[256]; /* of the registers' keys in etcd */
    char etcd_user[256];   /* "": no login */
    char etcd_password[PASSWORD_BYTES];
    struct monitor_settings monitors[MONITORS_MAX];
    unsigned monitor_count;
    enum log_level log_level;
    /* Not in the file. A node sets these for the sentinel that it runs. */
    bool has_members;                  /* the node has the setting `members` */
    uint32_t discovered_down_after_ms; /* for the shards without a monitor section */
};

extern const struct config_schema sentinel_settings_schema;

/* Sets the defaults. */
void settings_init(struct settings *settings);

/* Sets the defaults and reads a configuration file. Listens on 127.0.0.1:27400 if the file names no address. See
 * config_file_read for `running`. */
int settings_read(struct settings *settings, const char *path, const struct settings *running, struct errmsg *errmsg);

/* Checks across settings: may a sentinel run with them? */
int settings_check(const struct settings *settings, struct errmsg *errmsg);

/* Checks the files, directory and addresses that the settings name, without listening or modifying anything. */
int settings_check_files(const struct settings *settings, struct errmsg *errmsg);

#endif

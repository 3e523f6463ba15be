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
#include "kvcore/topology/address.h"
#include "kvcore/topology/membership.h"

enum {
    SETTINGS_ETCD_MAX = 9,
    SETTINGS_URL_BYTES = 320,
    DOWN_AFTER_MS_MIN = 200,
    DOWN_AFTER_MS_DEFAULT = 500,
    DOWN_AFTER_MS_MAX = 3600000,
};

/* One shard to watch. */
struct monitor_settings {
    char name[REGISTER_NAME_BYTES];
    char nodes[SHARD_MEMBERS_MAX][MEMBER_ADDRESS_BYTES]; /* HOST:PORT of some members, to find it the first time */
    uint32_t node_count;
    uint32_t quorum; /* so many sentinels must miss the primary; 0: a majority of them */
    uint32_t down_after_ms;
    bool is_of_map; /* no file names it: it is a shard of the sentinels' cluster */
};

struct settings {
    struct address listen[LISTEN_MAX];
    unsigned listen_count;
    char dir[4096];                                   /* for the built-in registers; "": none */
    struct auth_config auth;                          /* the password is that of the nodes, too */
    struct sentinel_list sentinels;                   /* this one among them */
    char etcd[SETTINGS_ETCD_MAX][SETTINGS_URL_BYTES]; /* http://HOST:PORT; with any, etcd keeps the registers */
    unsigned etcd_count;
    char etcd_prefix[256]; /* of its keys there */
    struct monitor_settings monitors[MONITORS_MAX];
    unsigned monitor_count;
    enum log_level log_level;
};

/* Sets the defaults. */
void settings_init(struct settings *settings);

/* Reads a file. Negative with a sentence in `errmsg`, which names file and line. */
int settings_read(struct settings *settings, const char *path, struct errmsg *errmsg);

/* May a sentinel run with these settings? Negative with a sentence in `errmsg`. */
int settings_check(const struct settings *settings, struct errmsg *errmsg);

#endif

/* Every limit that a user or a peer can reach, with static assertions for the relations between them. Internal tuning
 * constants, such as batch sizes, are defined where they are used.
 *
 * For a configurable limit, this file has the default and kvcored.conf(5) describes the option. A limit without an
 * option is part of the on-disk format or the protocol.
 */
#ifndef KV_BASE_LIMITS_H
#define KV_BASE_LIMITS_H

#include <assert.h>

/* Names (docs/dev/protocol.md, "Names and values") */
#define NAME_BYTES_MAX    255
#define KEY_BYTES_MAX     8191     /* a PATH_MAX path relative to a directory whose own path is PATH_MAX */
#define CONTROL_DIR_NAME  ".kvfs"  /* reserved in the root directory for a mount's control files */
#define RESP_VALUE_NAME   "@value" /* holds the value of the Redis key whose path is the directory */
#define SYMLINK_BYTES_MAX 4095
#define SYMLINK_DEPTH_MAX 40          /* symlinks followed in one path lookup, as on Linux */
#define LINKS_MAX         4294967294u /* hard links to one inode */
#ifndef SLOTS                         /* `make fuzz` uses fewer, because it builds a tree for each input */
#define SLOTS 16384
#endif

/* Values */
#define VALUE_BYTES_MAX  (1ull << 44) /* logical size: 16 TiB */
#define INLINE_BYTES_MAX 4096         /* longest value that needs no rope (kvcore/tree/inode.h) */
#define CHUNK_BYTES      65536        /* longer values are split into chunks of this size */

/* Memory of a store */
#define MEMORY_BYTES_MIN (1u << 20) /* minimum maxmemory; a smaller value is probably missing its unit */

/* Extended attributes (the kernel's limits; see xattr(7)) */
#define XATTR_NAME_BYTES_MAX  255
#define XATTR_VALUE_BYTES_MAX 65536
#define ACL_BYTES_MAX         4096 /* one POSIX ACL: a page, as in the kernel */
#define ACL_ACCESS            "system.posix_acl_access"
#define ACL_DEFAULT           "system.posix_acl_default"
#define XATTR_TOTAL_BYTES_MAX 262144 /* all names and values of one inode */

#define COPIED_XATTR_BYTES_MAX (16u << 20) /* xattrs that one request copies from the inodes that it replaces */

/* Directory policies (kvcore/tree/dir_policy.h) */
#define XATTR_PREFIX       "user.kv." /* of the xattrs that have a meaning to the store */
#define XATTR_EVICT        "user.kv.evict"
#define XATTR_DEFAULT_TTL  "user.kv.default-ttl"
#define XATTR_SET          "user.kv.set"
#define XATTR_LIMIT        "user.kv.limit"
#define XATTR_USAGE        "user.kv.usage" /* virtual: the bytes that are charged below a directory */
#define XATTR_ENTRY        "user.kv.entry" /* virtual: the directory is marked as an entry */
#define DIR_LIMITS_MAX     10000           /* directories with XATTR_LIMIT that clients can create on one shard */
#define DEFAULT_TTL_MS_MAX (36500ll * 86400 * 1000) /* 100 years; timestamps overflow in 2262 */

/* Protocol */
#define MESSAGE_BYTES_MAX  (128u << 20) /* one request or reply */
#define MESSAGE_DEPTH_MAX  8            /* nested arrays and maps in one message */
#define MESSAGE_ITEMS_MAX  (1u << 20)   /* objects of any kind in one message */
#define REFS_MAX           65536        /* keys in one mget, mset, del or exists */
#define NEW_PARENTS_MAX    262144       /* missing parent directories that a Redis MSET or transaction may create */
#define DU_DEPTH_MAX       64           /* levels that `du` can report */
#define LISTING_MAX        10000        /* entries in one page of a listing */
#define LISTING_DEFAULT    1000
#define READ_BYTES_MAX     (MESSAGE_BYTES_MAX - 65536u) /* one read or get */
#define COPY_BYTES_MAX     (1u << 30)                   /* one copy request; a longer range needs several */
#define COPY_UNALIGNED_MAX (16u << 20)                  /* one copy request whose ranges cannot share chunks */
#define ERROR_TEXT_BYTES   320

/* The Redis protocol (kvcore/resp); MESSAGE_BYTES_MAX and MESSAGE_ITEMS_MAX also apply to a command */
#define RESP_DATABASES         16
#define RESP_INLINE_BYTES_MAX  65536 /* one inline command */
#define RESP_ADMIN_ARGS_MAX    64    /* the patterns of CONFIG GET, the sections of INFO, the ids of CLIENT LIST */
#define RESP_SUBSCRIPTIONS_MAX 64    /* the channels and patterns of one connection to a sentinel */
#define RESP_CHANNEL_BYTES_MAX 126   /* one of those */
#define RESP_PATTERN_BYTES_MAX 1024  /* a glob pattern, from its first wildcard on */

/* Write-ahead log */
#define RECORD_BYTES_MAX    (512u << 20) /* one record, which holds the effects of one request */
#define SEGMENT_BYTES_MIN   4096         /* minimum size at which a log segment is rotated */
#define UNAPPLIED_BYTES_MAX (256u << 20) /* records that a replica has logged but not yet applied */
#define SNAPSHOT_RULES_MAX  16           /* rules of the option `save` */
#define SNAPSHOTS_KEPT_MAX  1000         /* largest value of the option `keep-snapshots` */
#define KEEP_HISTORY_MS_MAX 31536000000  /* largest value of the option `keep-history`: 365 days */
#define CLOCK_STEPS_MAX     64           /* steps of the wall clock that a node remembers */
#define PIN_ATTEMPTS_MAX    100          /* attempts to open all files of a running node */

/* Snapshots that are streamed to `kv dump`. */
#define DUMPS_MAX        16u        /* open dumps on one node */
#define DUMP_IDLE_MS     60000      /* a node closes a dump that gets no request for this long */
#define DUMP_PAUSE_MS    10000      /* the longest time that a dump delays cross-shard renames and migrations */
#define DUMP_REPLY_BYTES (2u << 20) /* no block is added to a reply of this size */
#define DUMP_ATTEMPTS    7          /* how often `kv dump` starts the snapshots, if they are aborted */

/* Leases on cached data (kvcore/coherence/coherence.h) */
#define LEASE_MS_DEFAULT        10000
#define LEASE_MS_MIN            100
#define LEASE_MS_MAX            3600000
#define LEASES_DEFAULT          (4u << 20)   /* total for all sessions; beyond it the oldest are recalled */
#define LEASE_THROTTLE_RECALLS  8            /* this many recalls within LEASE_THROTTLE_MS throttle a lease */
#define LEASE_THROTTLE_MS       1000         /* also how long a throttled lease is not granted */
#define RECALL_ITEMS_MAX        (1u << 16)   /* invalidations in one recall */
#define INUSE_BATCH_MS          10           /* the least time that unlinked inodes are batched for one query */
#define INUSE_BATCH_INODES_MAX  (1u << 14)   /* inodes in one in-use query */
#define INUSE_PENDING_BYTES_MAX (128u << 20) /* the largest allowance for queried inodes under noeviction */

/* Inodes that mounts report as in use (kvcore/store/exec/open_inodes.h) */
#define OPEN_INODES_MAX           (1u << 14) /* in one mount's report */
#define OPEN_INODES_TOTAL_MAX     (1u << 20) /* in all reports together; further ids are ignored */
#define OPEN_INODES_KEY_BYTES_MAX (1u << 20) /* keys in one report, beyond which a mount adds no more */

/* Resumable sessions (kvcore/store/state/sessions.h) */
#define SESSIONS_MAX         65536
#define CACHED_REPLIES_MAX   (1u << 20) /* total for all sessions */
#define SESSION_RETENTION_MS 3600000    /* how long a disconnected session keeps its cached replies */
#define SESSION_MIGRATED_MS  10000      /* minimum time for a migrated session without leases to connect */
#define SESSION_REVOKED_MAX  (1u << 20) /* inodes tracked per session after its permissions shrink */
#define SCOPE_ENTRIES_MAX    512        /* entries in a lease or lock scope; a larger scope becomes unbounded */
#define SCOPE_REVIEW_MAX     65536      /* the scope of a session with more leases or locks is not pruned */

/* Users (kvcore/auth/users.h) */
#define USERS_MAX                  65536
#define USER_NAME_BYTES            64  /* including the NUL */
#define USER_HASH_BYTES            384 /* including the NUL; CRYPT_OUTPUT_SIZE of crypt(3) */
#define USER_GRANTS_MAX            256 /* grants per user */
#define PREFIX_BYTES_MAX           512 /* prefix of a grant; also how much of its last key an unlinked inode keeps */
#define USERS_FILE_BYTES_MAX       (64u << 20)
#define PASSWORD_BYTES             256 /* including the NUL */
#define PASSWORD_UNGUESSABLE_BYTES 32  /* a correct password of this length bypasses login throttling */

/* Unauthenticated connections (kvcore/auth/auth.h) */
#define UNAUTH_TIMEOUT_MS   10000
#define UNAUTH_MESSAGES_MAX 16
#define UNAUTH_BYTES_MAX    8192 /* one message */

/* Reserves of a server at its connection limit (kvcore/auth/auth_limit.c); they scale with RLIMIT_NOFILE */
#define RESERVE_CONNECTIONS_MIN 12 /* for members, sentinels and the operator */
#define RESERVE_CONNECTIONS_MAX 256
#define RESERVE_FILES_MIN       24 /* for the disk and outgoing connections */
#define RESERVE_FILES_MAX       1024
#define RESERVE_PENDING_MS      3000 /* time for a connection to prove that it may use the reserve */

/* The HTTP server (kvcore/http/http.h) */
#define HTTP_LISTEN_MAX           4
#define HTTP_TIMEOUT_MS           10000       /* from accepting a connection to the end of its response */
#define HTTP_REQUEST_BYTES_MAX    32768       /* the request line and the headers */
#define HTTP_FIELDS_MAX           512         /* lines, query parameters and cookies of a request */
#define HTTP_INPUT_BYTES_MAX      (16u << 20) /* all input of a connection, also what is discarded */
#define HTTP_OUTPUT_BYTES_MAX     (64u << 20) /* unsent responses of all connections */
#define HTTP_CONNECTIONS_MAX      64
#define HTTP_CONNECTIONS_MIN      3  /* the limit while the process is short of descriptors; each takes up to three */
#define HTTP_PEER_CONNECTIONS_MAX 32 /* from one address */

/* Locks (kvcore/locks/locks.h) */
#define LOCKS_MAX       (1u << 20) /* total for all sessions */
#define LOCK_OWNERS_MAX (1u << 16) /* open files and processes that hold locks, per mount */

/* Event history for `watch` (kvcore/store/state/history.h) */
#define HISTORY_BYTES_DEFAULT       (8ull << 20)
#define HISTORY_NAMES_MAX           16          /* hard links of one file for which an event is reported */
#define HISTORY_GAPS_MAX            16          /* gaps tracked; history before an older gap is discarded */
#define HISTORY_FORMER_IDS_MAX      16          /* earlier ids of a history that `watch` still accepts */
#define HISTORY_EVENTS_OF_INDEX_MAX 70000       /* events of one request; if there are more, none is reported */
#define HISTORY_BYTES_OF_INDEX_MAX  (64u << 20) /* bytes of the events of one request; likewise */
#define WATCH_PREFIXES_MAX          64          /* keys in one watch request */
#define WATCH_PAGE_BYTES            (1u << 20)  /* a reply ends after the write whose events exceed this */
#define WATCH_WAITING_BYTES_MAX     (64u << 20) /* blocked watch requests of all clients */

/* The slow log and the busiest prefixes (kvcore/store/exec/activity.h) */
#define SLOWLOG_THRESHOLD_MS_DEFAULT 10
#define SLOWLOG_THRESHOLD_MS_MAX     3600000
#define SLOWLOG_ENTRIES_DEFAULT      128
#define SLOWLOG_ENTRIES_MAX          4096
#define TIMING_KEY_BYTES             128 /* longer keys and prefixes are truncated */
#define MOUNT_LABEL_BYTES            128 /* HOST:MOUNTPOINT, including the NUL */
#define PREFIX_DEPTH_MAX             3
#define PREFIX_ENTRIES               64 /* prefixes tracked for each depth */

/* Shards */
#define MEMBERS_MAX            16  /* a primary and its replicas; largest value of the option `min-in-sync` */
#define REPLICA_TIMEOUT_MS_MIN 300 /* minimum and default of `replica-timeout` and `primary-lease` */
#define REPLICA_TIMEOUT_MS_MAX 60000

/* Clusters */
#define SHARDS_MAX                  1024         /* in one slot map */
#define SHARD_NUMBER_MAX            65535        /* shards over the lifetime of a cluster */
#define SPREAD_DIRS_MAX             64           /* spread directories in one slot map, their ancestors included */
#define SPREAD_KEY_BYTES_MAX        1023         /* the key of a spread directory */
#define SPREAD_PIN_MS               10000        /* after this, a shard releases a pin whose directory was not spread */
#define MIGRATION_BACKLOG_BYTES_MAX (256u << 20) /* unsent writes to migrating slots; beyond it the migration aborts */
#define CROSS_RENAMES_MAX           64           /* concurrent outgoing cross-shard renames per shard */
#define CROSS_RENAME_NAMES_MAX      1024         /* names in a directory that is renamed between shards */
#define CROSS_RENAME_PIECE_BYTES    (512u << 10) /* data in such a directory, or in one piece of a renamed file */
#define COMMIT_RECORDS_MAX          (16 * SHARDS_MAX) /* commit records of cross-shard renames per shard */
#define LEASE_WAITER_BYTES_MAX      (1u << 20)        /* requests of one connection that wait for the primary lease */
#define LEASE_QUEUE_BYTES_MAX       (64u << 20)  /* total for all connections; exceeding either pauses a connection */
#define PARKED_BYTES_MAX            (256u << 20) /* all requests blocked by a migration or a cross-shard rename */

/* Redis clients (kvcore/redis/redis_conn.h) */
#define REDIS_MULTI_COMMANDS_MAX 65536 /* a transaction is one request, so REFS_MAX and MESSAGE_BYTES_MAX apply too */
#define REDIS_NAME_BYTES_MAX     1024  /* name of a connection */
#define REDIS_REMOVAL_BYTES_MAX  (256u << 20) /* a transaction that only removes keys, and may take several requests */

/* kvproxy */
#define PROXY_WINDOW_BYTES       (4u << 20)   /* in-flight requests and expected replies of one connection */
#define PROXY_REQUEST_BYTES_MAX  (1ull << 30) /* in-flight requests of all connections */
#define PROXY_TIMEOUT_MS_DEFAULT 30000

/* Sentinels */
#define SENTINELS_MAX            7  /* in one sentinel group */
#define MONITORS_MAX             64 /* shards in a sentinel's configuration, not counting discovered ones */
#define REGISTER_NAME_BYTES      64 /* name of a register or a shard, including the NUL */
#define REGISTER_VALUE_BYTES_MAX (1u << 20)
#define REGISTERS_MAX            (4 * SHARDS_MAX) /* includes the registers of removed shards */

/* Connections */
#define ADDRESS_NODES_MAX          16   /* nodes listed in one store address */
#define LISTEN_MAX                 16   /* TCP addresses that one server listens on */
#define RESOLVER_ADDRESSES_MAX     16   /* addresses of one host name that are used */
#define RESOLVER_LOOKUPS_MAX       1024 /* concurrent host name lookups per process, one thread each */
#define CONNECTIONS_DEFAULT        16384
#define TIME_SLICE_MS              2            /* one connection's share of a loop iteration */
#define CONN_READ_BYTES            65536        /* the loop's shared read buffer */
#define CONN_OUTPUT_PAUSE_BYTES    (1u << 20)   /* reading pauses while a connection has more unsent output */
#define LARGE_REPLY_BYTES          (65u << 10)  /* longer replies share a budget (kvcore/server/read_budget.c) */
#define CONN_BACKLOG_BYTES_MAX     (256u << 20) /* unhandled input of a Redis client that is not reading replies */
#define INPUT_TOTAL_BYTES_DEFAULT  (1ull << 30) /* incomplete requests of all connections */
#define OUTPUT_TOTAL_BYTES_DEFAULT (1ull << 30) /* unsent replies of all connections */
#define CLIENT_INFLIGHT_MAX        4096         /* outstanding requests on one client connection */
#define DEFERRED_MAX               2048u        /* deferred replies (locks and watches) per session */
#define CLIENT_REQUESTS_MAX        65536        /* in-flight and queued requests per client */
#define CLIENT_HELD_BYTES_MAX      (256u << 20) /* encoded requests retained by one client */
#define MOUNT_HELD_BYTES_MAX       (5u << 28)   /* the same for a mount, which stays below it (fs_is_full) */
#define CLIENT_OUTPUT_BYTES        (16u << 20)  /* unsent bytes beyond which further requests are queued */
#define CLIENT_ID_CACHE_MAX        65536        /* cached locations of inodes that are not on their origin shard */
#define CLIENT_CONNECT_MS          3000         /* one connection attempt: resolve, connect, hello */
#define PROTOCOL_PROBE_DELAY_MS    400          /* without a first reply for this long, the protocol is probed */
#define PROTOCOL_PROBE_TIMEOUT_MS  2000         /* all connections of one protocol probe */
#define CLIENT_BACKOFF_FIRST_MS    20           /* reconnect delay; doubles up to CLIENT_BACKOFF_LAST_MS */
#define CLIENT_BACKOFF_LAST_MS     1000
#define CLIENT_REMOVED_MS          2000   /* how long a write waits for a removed shard to report its outcome */
#define CLIENT_MEMBERS_MS          3000   /* how often an active client refreshes the shard's member list */
#define CLIENT_DEAD_PEER_MS        10000  /* a peer whose host acknowledges nothing for this long is dead */
#define CONN_KEEPALIVE_MS          120000 /* a server's equivalent for an idle client that holds no lock */

/* The client for an existing Redis (kvcore/redis_client) */
#define REDIS_ARGUMENT_BYTES_MAX (512u << 20) /* the default of the server's proto-max-bulk-len */
#define REDIS_REPLY_BYTES_MAX    (1u << 30)   /* all replies to one request */
#define REDIS_REQUEST_BYTES_MAX  (768u << 20) /* one encoded request */
#define REDIS_HELD_BYTES_MAX     (2ull << 30) /* encoded requests retained by one client */
#define REDIS_COMMANDS_MAX       16           /* in one request */
#define REDIS_NODES_MAX          4096         /* primaries and replicas of a cluster */
#define REDIS_CONNECT_MS         5000         /* one connection attempt: resolve, connect, handshake */
#define REDIS_POLL_MS            1000         /* how often the primaries are checked */
#define REDIS_RESENDS_MAX        5            /* broken connections after which a request is taken to be their cause */

/* The status that `kv top` and the status page show (kvcore/status) */
#define STATUS_TARGETS_MAX 1024  /* daemons that are polled */
#define STATUS_CLIENTS_MAX 2000  /* clients that are read from each node */
#define STATUS_EVENTS_MAX  200   /* events that are kept of each sentinel */
#define STATUS_ROWS_MAX    50    /* rows in each list, such as clients or findings */
#define STATUS_ROUND_MS    250   /* how long a status waits for replies */
#define STATUS_OVERDUE_MS  900   /* a daemon is down if a poll takes this long; just under the default interval */
#define STATUS_TIMEOUT_MS  5000  /* a poll is then repeated on a new connection */
#define STATUS_LINGER_MS   60000 /* how long a finding stays listed after it has ended */

static_assert(CLIENT_REMOVED_MS > CLIENT_BACKOFF_LAST_MS, "a removed shard is tried once more");
static_assert(SESSION_MIGRATED_MS > 3 * CLIENT_MEMBERS_MS, "a client with locks learns of a new shard in time");
static_assert(4ull * RECALL_ITEMS_MAX < MESSAGE_ITEMS_MAX, "a recall is one message");
static_assert(DEFERRED_MAX <= CLIENT_INFLIGHT_MAX / 2, "a client that waits for locks can still release some");
static_assert((LISTING_MAX + HISTORY_EVENTS_OF_INDEX_MAX) * 13ull < MESSAGE_ITEMS_MAX,
              "a page of events fits a message");
static_assert(INUSE_BATCH_INODES_MAX <= REFS_MAX, "the reply to an in-use query is one request");
static_assert(OPEN_INODES_MAX <= REFS_MAX, "a report of open inodes is one request");
static_assert(READ_BYTES_MAX < MESSAGE_BYTES_MAX, "the longest read fits a message with its envelope");
static_assert(CLIENT_HELD_BYTES_MAX >= MESSAGE_BYTES_MAX, "a client can hold the longest request");
static_assert(RECORD_BYTES_MAX / 2 > MESSAGE_BYTES_MAX + REFS_MAX * (NAME_BYTES_MAX + PREFIX_BYTES_MAX + 256u),
              "a record holds the largest request plus the overhead of one effect per key");
static_assert(COPY_BYTES_MAX % CHUNK_BYTES == 0 && COPY_BYTES_MAX > CHUNK_BYTES,
              "a partial copy ends at a chunk boundary");
static_assert(INLINE_BYTES_MAX < CHUNK_BYTES, "inline values are shorter than a chunk");
static_assert(KEY_BYTES_MAX >= NAME_BYTES_MAX, "a key holds at least one whole name");
static_assert((CHUNK_BYTES & (CHUNK_BYTES - 1)) == 0, "the chunk size is a power of two");

#endif

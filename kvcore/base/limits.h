/* Every bound that a user or a peer can reach, in one place, tied together by static assertions. Constants that only
 * pace our own work, such as the size of a batch, stand where they are used.
 *
 * If the user can change a bound, its default is here and its option in kvcored.conf(5). A bound without an option is
 * part of the format or the protocol.
 */
#ifndef KV_BASE_LIMITS_H
#define KV_BASE_LIMITS_H

#include <assert.h>

/* Names (docs/internals/overview.md, "Namespace") */
#define NAME_BYTES_MAX    255
#define KEY_BYTES_MAX     8191    /* PATH_MAX, from any directory that has a path itself */
#define OWN_NAME          ".kvfs" /* in the root: a mount shows its own files there, so no key may have this name */
#define SYMLINK_BYTES_MAX 4095
#define SYMLINK_DEPTH_MAX 40          /* symlinks followed in one walk, as on Linux */
#define LINKS_MAX         4294967294u /* names of one node */
#ifndef SLOTS                         /* `make fuzz` sets fewer, since it makes a tree for each input */
#define SLOTS 16384
#endif

/* Values */
#define VALUE_BYTES_MAX  (1ull << 44) /* logical size: 16 TiB */
#define INLINE_BYTES_MAX 255          /* longest value that is stored inside its node */
#define CHUNK_BYTES      65536        /* a longer value is cut into chunks of this size */

/* Memory of a store */
#define MEMORY_BYTES_MIN (1u << 20) /* least maxmemory: a smaller number lacks its unit */

/* Extended attributes (xattr(7): the kernel's own limits) */
#define XATTR_NAME_BYTES_MAX  255
#define XATTR_VALUE_BYTES_MAX 65536
#define ACL_BYTES_MAX         4096 /* one POSIX ACL: a page, as in the kernel */
#define ACL_ACCESS            "system.posix_acl_access"
#define ACL_DEFAULT           "system.posix_acl_default"
#define XATTR_TOTAL_BYTES_MAX 262144 /* names and values of one node together */

/* Settings of a directory (kvcore/tree/dir_policy.h) */
#define XATTR_EVICT        "user.kv.evict"
#define XATTR_DEFAULT_TTL  "user.kv.default-ttl"
#define DEFAULT_TTL_MS_MAX (36500ll * 86400 * 1000) /* 100 years; times end in 2262 */

/* Wire */
#define MESSAGE_BYTES_MAX (128u << 20) /* one request or reply */
#define MESSAGE_DEPTH_MAX 8            /* nested arrays and maps in one message */
#define MESSAGE_ITEMS_MAX (1u << 20)   /* objects of any kind in one message */
#define REFS_MAX          65536        /* keys in one mget, mset, del or exists */
#define LISTING_MAX       10000        /* entries in one page of a listing */
#define LISTING_DEFAULT   1000
#define READ_BYTES_MAX    (MESSAGE_BYTES_MAX - 65536u) /* one read or get */
#define COPY_BYTES_MAX    (1u << 30)                   /* one copy; a longer range takes several */
#define COPY_MOVED_MAX    (16u << 20)                  /* one copy between files that can share no memory */
#define ERROR_TEXT_BYTES  320

/* Log */
#define RECORD_BYTES_MAX   (512u << 20) /* one record: the changes of one request */
#define SEGMENT_BYTES_MIN  4096         /* least size at which a log segment ends */
#define FOLLOW_BYTES_MAX   (256u << 20) /* records that a replica's log has, and its store has not applied yet */
#define SNAPSHOT_RULES_MAX 16           /* rules of the option `save` */
#define SNAPSHOTS_KEPT_MAX 1000         /* largest value of the option `keep-snapshots` */

/* Leases: what clients may cache (kvcore/coherence/coherence.h) */
#define LEASE_TERM_MS_DEFAULT 10000
#define LEASE_TERM_MS_MIN     100
#define LEASE_TERM_MS_MAX     3600000
#define LEASES_MAX            (4u << 20) /* of all sessions; beyond that the oldest are recalled */
#define LEASE_DAMP_RECALLS    8          /* a thing recalled this often within ... */
#define LEASE_DAMP_MS         1000       /* ... this time is not leased for as long again */
#define RECALL_CHANGES_MAX    (1u << 16) /* changes in one recall */
#define FAREWELL_GATHER_MS    10         /* how long nodes without a name are gathered for one question to the mounts */
#define FAREWELL_NODES_MAX    (1u << 14) /* nodes in one such question */
#define FAREWELL_BYTES_MAX    (128u << 20) /* memory of such nodes that counts as free while mounts are asked */

/* Inodes that mounts report as in use (kvcore/store/exec/open_inodes.h) */
#define OPEN_INODES_MAX           (1u << 14) /* in one mount's report */
#define OPEN_INODES_TOTAL_MAX     (1u << 20) /* in all reports together; further ids are ignored */
#define OPEN_INODES_KEY_BYTES_MAX (1u << 20) /* keys in one report, beyond which a mount adds no more */

/* Sessions that outlive their connections (kvcore/store/state/sessions.h) */
#define SESSIONS_MAX        65536
#define SESSION_ANSWERS_MAX (1u << 20) /* answers kept for all sessions together */
#define SESSION_KEPT_MS     3600000    /* how long a disconnected session keeps the answers of its last changes */
#define SESSION_NEARBY_MS   1000  /* how long after its connection broke a client on this host has dropped its caches */
#define SESSION_ALONG_MS    10000 /* least time to connect for one from another shard that has no leases */
#define SESSION_LOST_MAX    (1u << 20) /* nodes that a session remembers to have lost its right for */
#define COVER_AREAS_MAX     512 /* areas in which a session is known to have leases, or locks; beyond that: anywhere */
#define COVER_REVIEW_MAX    65536 /* a session with more leases, or locks, keeps all its areas */

/* Users (kvcore/auth/users.h) */
#define USERS_MAX                  65536
#define USER_NAME_BYTES            64  /* with its end */
#define USER_HASH_BYTES            384 /* with its end: CRYPT_OUTPUT_SIZE of crypt(3) */
#define USER_GRANTS_MAX            256 /* rights of one user */
#define PREFIX_BYTES_MAX           512 /* of one right; a node without a name keeps so much of its last key */
#define USERS_FILE_BYTES_MAX       (64u << 20)
#define PASSWORD_BYTES             256 /* with its end */
#define PASSWORD_UNGUESSABLE_BYTES 32  /* a right password of this length does not wait behind wrong ones */

/* Connections that have not logged in (kvcore/auth/door.h) */
#define STRANGER_MS           10000
#define STRANGER_MESSAGES_MAX 16
#define STRANGER_BYTES_MAX    8192 /* one message */

/* What a full server keeps in reserve (kvcore/auth/door_limit.c), depending on its limit of open files. */
#define RESERVE_CONNECTIONS_MIN 12 /* for members, sentinels and the operator */
#define RESERVE_CONNECTIONS_MAX 256
#define RESERVE_FILES_MIN       24 /* for the disk and outgoing connections */
#define RESERVE_FILES_MAX       1024
#define RESERVE_PENDING_MS      3000 /* for a connection to show that it may use the reserve */

/* Locks (kvcore/locks/locks.h) */
#define LOCKS_MAX   (1u << 20) /* held by all sessions together */
#define HOLDERS_MAX (1u << 16) /* open files and processes that have locks, on one mount */

/* History of changes, for watchers (kvcore/store/state/history.h) */
#define HISTORY_BYTES_DEFAULT       (8ull << 20)
#define HISTORY_NAMES_MAX           16          /* names of one file for which a change is reported */
#define HISTORY_GAPS_MAX            16          /* that are remembered; what came before the next is forgotten */
#define HISTORY_FORMER_IDS_MAX      16          /* earlier ids of a history that `watch` still accepts */
#define HISTORY_EVENTS_OF_INDEX_MAX 70000       /* events of one request; if there are more, none is reported */
#define HISTORY_BYTES_OF_INDEX_MAX  (64u << 20) /* bytes of the events of one request; likewise */
#define WATCH_PREFIXES_MAX          64          /* keys in one watch request */
#define WATCH_PAGE_BYTES            (1u << 20)  /* an answer ends with the request whose events exceed this */
#define WATCH_WAITING_BYTES_MAX     (64u << 20) /* requests of all clients that wait for news */

/* Shards */
#define MEMBERS_MAX            16  /* a primary and its replicas; largest value of the option `min-in-sync` */
#define REPLICA_TIMEOUT_MS_MIN 300 /* of the options `replica-timeout` and `primary-lease`; also their default */
#define REPLICA_TIMEOUT_MS_MAX 60000

/* Clusters */
#define SHARDS_MAX             1024         /* in one map */
#define SHARD_NUMBER_MAX       65535        /* shards that a cluster has in its whole life */
#define MOVE_BACKLOG_BYTES_MAX (256u << 20) /* changes of moving slots that wait to be sent; beyond: the move ends */
#define TRANSFERS_MAX          64           /* files that one shard is renaming to others at a time */
#define RECEIPTS_MAX           (16 * SHARDS_MAX) /* answers to such renames that one shard remembers */
#define LEASE_WAITER_BYTES_MAX (1u << 20)        /* requests of one connection that wait for the primary's lease */
#define LEASE_QUEUE_BYTES_MAX  (64u << 20)       /* the same of all connections; beyond either, a connection pauses */
#define PARKED_BYTES_MAX       (256u << 20)      /* requests of all clients that wait for a slot or a file on its way */

/* kvproxy */
#define PROXY_WINDOW_BYTES       (4u << 20)   /* one connection's requests under way, with their likely answers */
#define PROXY_REQUEST_BYTES_MAX  (1ull << 30) /* requests under way, of all connections together */
#define PROXY_TIMEOUT_MS_DEFAULT 30000

/* Sentinels */
#define SENTINELS_MAX            7  /* that share registers */
#define MONITORS_MAX             64 /* shards in one sentinel's settings; a cluster's are extra */
#define REGISTER_NAME_BYTES      64 /* the name of a register or of a shard, with its end */
#define REGISTER_VALUE_BYTES_MAX (1u << 20)
#define REGISTERS_MAX            (4 * SHARDS_MAX) /* names; that of a removed shard stays */

/* Connections */
#define ADDRESS_NODES_MAX          16   /* nodes that one address of a store names */
#define LISTEN_MAX                 16   /* TCP addresses that one server listens on */
#define RESOLVER_ADDRESSES_MAX     16   /* addresses of one host name that are used */
#define RESOLVER_LOOKUPS_MAX       1024 /* host names that one process looks up at a time, each in a thread */
#define CONNECTIONS_DEFAULT        16384
#define CONN_READ_BYTES            65536        /* the loop's shared read buffer */
#define CONN_OUTPUT_PAUSE_BYTES    (1u << 20)   /* a peer with more unsent output than this is not read from */
#define INPUT_TOTAL_BYTES_DEFAULT  (1ull << 30) /* incomplete requests of all connections together */
#define OUTPUT_TOTAL_BYTES_DEFAULT (1ull << 30) /* answers that wait to be sent, of all connections together */
#define CLIENT_INFLIGHT_MAX        4096         /* requests without an answer on one client connection */
#define DEFERRED_MAX               2048u        /* deferred answers of one session: locks and watches */
#define CLIENT_REQUESTS_MAX        65536        /* requests of one client: in flight and waiting */
#define CLIENT_HELD_BYTES_MAX      (256u << 20) /* encoded requests that one client holds */
#define CLIENT_OUTPUT_BYTES        (16u << 20)  /* bytes not yet sent, beyond which further requests wait */
#define CLIENT_PLACES_MAX          65536        /* ids that a client remembers to be at another shard than expected */
#define CLIENT_CONNECT_MS          3000         /* one attempt to connect: resolve, connect, hello */
#define CLIENT_BACKOFF_FIRST_MS    20           /* wait between two attempts to connect; doubles up to ... */
#define CLIENT_BACKOFF_LAST_MS     1000
#define CLIENT_REMOVED_MS          2000   /* a change waits so long for a removed shard to say what has become of it */
#define CLIENT_MEMBERS_MS          3000   /* how often a client that is not idle asks who belongs to the shard */
#define CLIENT_DEAD_PEER_MS        10000  /* a peer whose machine acknowledges nothing for this long is gone */
#define CONN_KEEPALIVE_MS          120000 /* the same, for a server's idle client that holds no lock */

static_assert(CLIENT_REMOVED_MS > CLIENT_BACKOFF_LAST_MS, "a removed shard is tried once more");
static_assert(SESSION_ALONG_MS > 3 * CLIENT_MEMBERS_MS, "a client with locks learns of a new shard in time");
static_assert(4ull * RECALL_CHANGES_MAX < MESSAGE_ITEMS_MAX, "a recall is one message");
static_assert(DEFERRED_MAX <= CLIENT_INFLIGHT_MAX / 2, "a client that waits for locks can still release some");
static_assert((LISTING_MAX + HISTORY_EVENTS_OF_INDEX_MAX) * 13ull < MESSAGE_ITEMS_MAX,
              "a page of events fits a message");
static_assert(FAREWELL_NODES_MAX <= REFS_MAX, "the answer to a question about nodes is one request");
static_assert(OPEN_INODES_MAX <= REFS_MAX, "a report of open inodes is one request");
static_assert(READ_BYTES_MAX < MESSAGE_BYTES_MAX, "the longest read fits a message with its envelope");
static_assert(CLIENT_HELD_BYTES_MAX >= MESSAGE_BYTES_MAX, "a client can hold the longest request");
static_assert(RECORD_BYTES_MAX / 2 > MESSAGE_BYTES_MAX + REFS_MAX * (NAME_BYTES_MAX + PREFIX_BYTES_MAX + 256u),
              "a record holds all that one request can bring: its bytes and, for each key, what else an effect has");
static_assert(COPY_BYTES_MAX % CHUNK_BYTES == 0 && COPY_BYTES_MAX > CHUNK_BYTES, "a copy ends with a chunk");
static_assert(INLINE_BYTES_MAX < CHUNK_BYTES, "inline values are shorter than a chunk");
static_assert(KEY_BYTES_MAX >= NAME_BYTES_MAX, "a key holds at least one whole name");
static_assert((CHUNK_BYTES & (CHUNK_BYTES - 1)) == 0, "chunk arithmetic shifts");

#endif

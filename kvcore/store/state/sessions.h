/* Sessions: each knows its client, what the client holds and, if it outlives its connections, the answers to its last
 * changes. Pure: this is a table. The store acts on it (exec_session.c), and the server reports connections.
 *
 * PLAIN AND LASTING. Each connection begins with a plain session, which ends with the connection. `hello` with the
 * option `session` replaces it by a lasting one:
 *
 *                              +------- hello {session: KEY} -------+--------------------------------+
 *                              v                                    |                                |
 *   hello {session: 0} --> CONNECTED --- the connection broke ---> AWAY --- a term has passed ---> LAPSED --> forgotten
 *                              |                                   keeps leases, locks, holds      keeps its answers
 *                              +--- bye, connection closed --> forgotten
 *
 * The session's key is a random number: whoever knows the key may resume the session. `id` names the session for people
 * and in the log.
 *
 * EXACTLY ONCE, by slots, as NFSv4.1 has it (RFC 8881, 2.10.6). The lower half of a message id names a slot, in which
 * the client has one request at a time. For each slot the session keeps the answer to its last change. A change with
 * the same number is a repetition and gets the same answer. Any other request in that slot proves that the client has
 * received the answer. Answers to failed requests and to reads are not kept, since those requests may run twice.
 *
 * The NUMBER of a change is its message id and, above that, its round: how often the client has used up the ids of the
 * slot before. Without rounds a new change could have the id of an old one whose answer is still kept, because the log
 * does not record that reads have followed. A client that does not know rounds always has round 0.
 *
 * RESTART. The log and the snapshots know the sessions and their answers (session_log.h). After a restart the store
 * treats each session as away and expects its client back. The log does not know which leases, locks and nameless nodes
 * a session had. While `expected` is not 0, these may still belong to sessions of the last run. So a change waits
 * for the sessions that had leases, and a lock until the sessions have claimed theirs: in a shard only for those whose
 * covers have the node (exec_cover.c), else for all. A client learns
 * from the answer to hello (`restarted`) that it must claim: it names what it had, and ends with the operation `claim`.
 * It need not claim a node that it holds by an answer which it may not have received yet (`reserved`).
 *
 * BOUNDS. There are at most SESSIONS_MAX lasting sessions, with SESSION_ANSWERS_MAX answers together. Beyond that, the
 * sessions that have been away for longest are forgotten.
 */
#ifndef KV_STORE_STATE_SESSIONS_H
#define KV_STORE_STATE_SESSIONS_H

#include "kvcore/auth/users.h"
#include "kvcore/base/buf.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/coherence/coherence.h"
#include "kvcore/containers/radix.h"
#include "kvcore/locks/locks.h"
#include "kvcore/store/state/deferred.h"

#include <sys/queue.h>

/* A session's last report of the inodes that it uses (open_inodes.h). Zeroed: the session has sent none. */
struct open_report {
    bool received;
    bool awaited;   /* the session is from before a restart or failover, and has not reported since */
    struct buf ids; /* one uint64_t for each inode */
    size_t local;   /* how many of them this store had when the report arrived */
    LIST_ENTRY(open_report) list;
};

/* The client of a request: one for each connection or mount. */
struct session {
    uint64_t id;
    const struct user *user;       /* NULL: the client has given the node's password, or needs none */
    const struct user *restricted; /* the same, but NULL if the client may do everything */
    struct hash_set *lost;         /* ids of nodes that it has cached, and has no right for any more (logins.h) */
    bool user_is_known; /* false until a client logs in, which for a lasting session is since the last restart */
    bool authenticated;
    bool reads_replica;           /* the client has said that it only reads, and may do so from a replica */
    char client[64];              /* the client's name for itself */
    struct radix held;            /* ids of nameless nodes that the session keeps -> how often (as a pointer) */
    struct radix reserved;        /* ids of nameless nodes in its stored answers after a restart (exec_hold.c) */
    struct lease_client member;   /* the session's leases */
    struct locker locker;         /* the session's locks */
    struct locker expired_locker; /* its locks in store->expired_locks */
    LIST_ENTRY(session) expiring; /* in store->expiring_sessions, if is_expiring */
    uint64_t expiring_node;       /* the file of whose locks only a part has expired so far; 0: none */
    bool is_expiring;
    struct deferred_list deferred; /* the session's requests with a deferred answer */
    struct lasting *lasting;       /* NULL: the session ends with its connection */
    uint64_t message;              /* number of the request that is running; 0: it has none */
    bool may_yield;                /* that request may end with store_outcome.yields */
    bool owes_recalls; /* an earlier slice of that request has caused recalls, for which its reply has to wait */
    void *connection;  /* for the server; NULL: not connected */
    char address[48];  /* the client's last address, filled in by the server */
    int64_t begun_ms, heard_ms;
    struct open_report open_report;
    TAILQ_ENTRY(session) all; /* in store->all_sessions */
};

/* An id as a member of `lost`. Ids of different slots have the same low bits. */
static inline uint64_t session_lost_hash(uint64_t id)
{
    id *= 0x9e3779b97f4a7c15ull;
    return id ? id ^ id >> 32 : 1;
}

/* Events of a lasting session that the log records; the numbers are those of the log's format (docs/reference/formats.md). */
enum session_event { SESSION_BEGINS = 1, SESSION_LAPSES = 2, SESSION_ENDS = 3, SESSION_COVERS = 4 };

enum { SESSION_COVERS_BYTES_MAX = 1 + 2 * COVER_CODE_BYTES_MAX };

/* The answer to the last change in a slot. */
struct answered {
    uint64_t message;  /* the change's number; 0: the slot has no answer */
    uint64_t index;    /* the change's index */
    struct buf answer; /* the whole encoded message */
    uint64_t held;     /* the node that lost its last name by this change; 0: none, or a snapshot had the answer */
    struct footprint footprint; /* a repetition waits for absent sessions whose covers meet it */
};

TAILQ_HEAD(session_list, session);

struct lasting {
    struct session session; /* first */
    uint64_t key;
    uint64_t walk;  /* the last walk (session_walk.h) that has seen this session, or during which it began */
    bool same_host; /* the client runs on the server's kernel */
    bool away;      /* the session has no connection */
    bool leaves;    /* the client has said bye: the session ends with this connection */
    bool lapsed;    /* the session has lost everything but its answers */
    /* It has come along from another shard (companions.h), and its client's next `hello` is to learn that ... */
    bool was_lapsed;          /* ... it had lapsed here before */
    bool was_unknown;         /* ... it was not known here before, so its answers are gone if it had any */
    bool expected;            /* the store has restarted, and the client has not claimed yet */
    bool locks_unchecked;     /* the client may count on a lock that it has lost, so it may reclaim none (fencing.h) */
    bool revocation_unlogged; /* the log does not have `locks_unchecked` yet */
    bool must_reconnect;      /* a lock was revoked since the last `hello` */
    bool rejects_reclaims;    /* while `expected`: there was no memory for an entry of `failed_reclaims` */
    uint32_t lease_ms;        /* term of the session's leases; 0: it asked for none */
    int64_t since_ms;         /* when the session was connected, or went away */
    struct cover cached, locked;  /* where the session may have leases, and locks (exec_cover.c) */
    uint64_t covered_index;       /* the covers are committed with this record; 0: no record has changed them */
    int64_t review_ms;            /* when to see whether the covers can shrink */
    struct radix failed_reclaims; /* while `expected`: the inodes on which a reclaim has failed */
    struct answered **slots;
    uint32_t slot_count;
    TAILQ_ENTRY(lasting) list;
};

TAILQ_HEAD(lasting_list, lasting);

/* Called before a change of anything that the log or a snapshot records of a lasting session. */
struct sessions_watcher {
    void (*before_change)(struct sessions_watcher *watcher, struct lasting *lasting);
};

struct sessions {
    struct mem mem;
    struct sessions_watcher *watcher; /* may be NULL */
    uint64_t walks;                   /* number of walks so far (session_walk.h) */
    struct radix by_key, by_id;
    struct lasting_list connected, away; /* `away`: the session that has been away for longest comes first */
    size_t max;                          /* SESSIONS_MAX; less in a test */
    size_t expected;                     /* number of sessions whose flag `expected` is set */
    int64_t expected_since_ms;
    size_t answers;                     /* answer slots of all sessions together */
    uint64_t resumed, repeated, lapsed; /* counters: resumed sessions, repeated requests, lapsed sessions */
};

void sessions_init(struct sessions *sessions);
/* Any lasting session; NULL: there is none. */
struct lasting *sessions_any(const struct sessions *sessions);
static inline bool sessions_any_away(const struct sessions *sessions) { return !TAILQ_EMPTY(&sessions->away); }

/* Begins a connected session; of its struct session only `id` is set. Key and id must be unused and not 0. KV_BUSY:
 * there are `max` sessions; -ENOMEM. */
int sessions_begin(struct sessions *sessions, uint64_t key, uint64_t id, int64_t now_ms, struct lasting **ret_lasting);
/* NULL: there is none, or it ends with its present connection. */
struct lasting *sessions_find(const struct sessions *sessions, uint64_t key);
struct lasting *sessions_by_id(const struct sessions *sessions, uint64_t id);

/* Call it before changing a session from outside this module. */
static inline void sessions_before_change(struct sessions *sessions, struct lasting *lasting)
{
    if (sessions->watcher)
        sessions->watcher->before_change(sessions->watcher, lasting);
}

/* Moves all sessions from `from`, where they are away, into the empty table `sessions`. */
void sessions_move(struct sessions *sessions, struct sessions *from);
/* Expects all sessions back that have not lapsed. All must be away. */
void sessions_expect(struct sessions *sessions, int64_t now_ms);
/* Ends the expectation: the session has claimed what it had, or never will. */
void sessions_give_up(struct sessions *sessions, struct lasting *lasting);

/* The session has lost its connection; the session has a new one. */
void sessions_leave(struct sessions *sessions, struct lasting *lasting, int64_t now_ms);
void sessions_return(struct sessions *sessions, struct lasting *lasting, int64_t now_ms);

/* From now on the session's covers have nothing, or everything. */
void lasting_reset_covers(struct lasting *lasting, bool bounded);
/* No session's covers can be trusted any more. */
void sessions_forget_covers(struct sessions *sessions);
/* The store has moved to a node that may be on another host than the clients that were near the last one. */
void sessions_forget_hosts(struct sessions *sessions);
/* May a session that is expected back claim a lock on this node? */
bool sessions_may_claim_lock(const struct sessions *sessions, uint64_t id);
/* May a session that is expected back have leases or locks? A key client has neither, and may have ended long ago. */
bool sessions_may_claim_any(const struct sessions *sessions);
/* Writes the event SESSION_COVERS to `out`, which has SESSION_COVERS_BYTES_MAX. */
struct bytes session_covers_encode(char *out, const struct cover *cached, const struct cover *locked, bool replaces);

/* Frees the session, which must hold nothing but answers. */
void sessions_forget(struct sessions *sessions, struct lasting *lasting);

/* The next session whose time away is over: `term_ms` if it has not lapsed, SESSION_KEPT_MS if it has. The caller sets
 * `lapsed`, or forgets a session that has lapsed already. NULL: none. Sessions with leases are left out:
 * coherence_next_lost reports them. */
struct lasting *sessions_next_over(struct sessions *sessions, int64_t now_ms, int64_t term_ms);

/* Looks a new request up. Returns the answer if the same request was answered before. NULL: the request is new, and the
 * old answer in its slot is forgotten. */
const struct answered *lasting_repeats(struct sessions *sessions, struct lasting *lasting, uint64_t message);
/* Does the slot of this change hold the answer to one with a higher number? */
bool lasting_has_later(struct lasting *lasting, uint64_t message);
/* Reserves room for the answer of a change before the change runs. -ENOMEM; KV_BUSY: SESSION_ANSWERS_MAX is reached. */
int lasting_prepare(struct sessions *sessions, struct lasting *lasting, uint64_t message);
/* Clears the slot of a request that changes nothing. */
void lasting_clear(struct sessions *sessions, struct lasting *lasting, uint64_t message);
/* The slot in which to store the answer of this change; its buffer is empty. */
struct answered *lasting_slot(struct lasting *lasting, uint64_t message);

#endif

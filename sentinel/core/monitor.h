/* One sentinel's watch over one shard: failure detection and failover, as PacificA's configuration manager does them.
 * Pure: it is told what has happened, and monitor_step says what is to be done.
 *
 *             the primary has not served      a quorum of          the register        a member in sync
 *             its epoch for down-after        sentinels agrees     has answered        has promised
 *   WATCHES ─────────────────────> SUSPECTS ──────────> READS ─────────> GATHERS ─────────────> NAMES
 *      ^                              ^ └───────────────────┴── failed, or took too long ──┴───────┘
 *      └── from each: the primary serves, or the roster has a new epoch
 *
 * NO SENTINEL LEADS. Several may fail one primary over at once: they ask for the same epoch, and one compare-and-swap
 * wins. The quorum keeps one sentinel's bad link from disturbing a shard, but nothing that is promised rests on it.
 *
 * WHY NOTHING IS LOST. A member promises a higher epoch only when the primary's lease is over (replica/sync/shard.h),
 * and acknowledges nothing of the old one from then on. The old primary cannot commit without that member, and cannot
 * take it out of the set without changing the version that the swap expects. So each member of the set that has
 * promised, and has kept its incarnation, has every acknowledged change. Of those the best priority is named, then the
 * longest log.
 *
 * ALL LOST. If every member of the set has answered and none has kept its incarnation, the longest log of all is named,
 * and the roster says that changes may be missing. An empty log never is. If some do not answer, the shard waits for
 * them, or for a person.
 *
 * FINDING THE SHARD. While the register is empty, the nodes of the settings are asked. Their primary is invited, makes
 * one roster that names these registers as its home, and that is put into the register (replica/member/member.h).
 * A vacant roster (kvcore/topology/membership.h) counts as empty, but no earlier roster is taken any more.
 *
 * MEMBERS THAT MOVE. A primary writes its replicas' addresses into the roster. While none serves, or where the primary
 * has moved itself, a sentinel does (monitor_locate.c).
 */
#ifndef KV_SENTINEL_CORE_MONITOR_H
#define KV_SENTINEL_CORE_MONITOR_H

#include "kvcore/topology/member_status.h"
#include "sentinel/core/settings.h"

enum {
    MONITOR_NODES_MAX = 2 * SHARD_MEMBERS_MAX, /* the members, and other addresses that are tried */
    MONITOR_PATIENCE_MS = 1000,                /* of the owner with a node or another sentinel */
};

enum monitor_phase { MONITOR_WATCHES, MONITOR_SUSPECTS, MONITOR_READS, MONITOR_GATHERS, MONITOR_NAMES };

/* A node's last answer: its standing, with a summary in place of its roster. */
struct sighting {
    uint64_t node, shard, epoch;
    enum shard_role role;
    bool serves, misses_register;
    bool is_free;    /* no sentinels watch its shard */
    bool is_foreign; /* others do, or these under another name */
    uint64_t promised;
    struct log_position tail;
    uint32_t priority, min_in_sync;
    uint64_t host;
};

/* What a member has said when it promised the epoch that is being gathered. */
struct promise {
    bool is_given;
    uint64_t incarnation;
    struct log_position tail;
};

struct monitor_node {
    char address[MEMBER_ADDRESS_BYTES];
    int64_t asked_ms, heard_ms; /* 0: never */
    struct sighting last;       /* counts if it was heard */
    char failure[192];          /* why the last question had no answer; "": it had one */
    int64_t clock_ahead_ms;     /* of its wall clock against this sentinel's; the owner's to set */
    struct promise promise;
    int64_t same_since_ms; /* since when the node of `last` has been the one that replies here */
    int64_t reported_ms;   /* of a candidate address (monitor_locate.c): when it was last reported; else 0 */
    bool is_seed;          /* a candidate that is only in the settings, where it may be a name for any member */
};

struct monitor_vote {
    uint64_t sentinel;
    int64_t given_ms;
};

/* `event`: one word, static. `text`: what has happened and why, borrowed. */
typedef void monitor_on_event(void *user, const char *event, const char *text);

struct monitor {
    const struct monitor_settings *settings; /* borrowed */
    monitor_on_event *on_event;
    void *user;
    struct sentinel_group home; /* of this sentinel's registers; `since` is not used */
    struct membership roster;   /* the latest that the register is known to have held; version 0: none */
    enum monitor_phase phase;
    struct monitor_node nodes[MONITOR_NODES_MAX]; /* with a roster, its members come first, in its order */
    uint32_t node_count;
    char note[ERROR_TEXT_BYTES]; /* what the shard waits for, and what to do; "": nothing */
    /* The fields below are private. */
    uint64_t vacated; /* the version of a vacant roster, which counts as none; 0: the latest is not vacant */
    int64_t wake_ms;
    int64_t phase_ms;     /* when the phase began */
    int64_t served_ms;    /* when the primary was last heard to serve, or its epoch was first known */
    bool has_served;      /* in this epoch */
    int64_t suspected_ms; /* when the phase stopped being WATCHES */
    bool told_quorum;
    struct monitor_vote votes[SENTINELS_MAX];
    int64_t polled_ms;
    int64_t moved_ms;    /* when a swap was last wanted for members that have moved */
    uint64_t epoch;      /* that is being gathered */
    int64_t promised_ms; /* when the first member promised it that could be named; 0: none has */
    /* The register: */
    bool calls;      /* a get or swap has no answer yet */
    bool decides;    /* ... and is the one that READS or NAMES waits for */
    bool has_read;   /* it has answered once, with the version ... */
    uint64_t stored; /* ... which rises unless the register has lost data */
    uint64_t known;  /* the version of `roster` when the call began */
    bool is_behind;  /* it has answered with a lower one than that */
    bool may_have_changed;
    int64_t called_ms, relisted_ms;
    char refusal[ERROR_TEXT_BYTES]; /* why the last call has failed; "": it has not */
    struct membership wanted;       /* of a swap; version 0: none is due */
    struct membership swapped;      /* of the last swap that has begun */
    uint64_t expected;
};

/* What is to be done. Each question and each call is to get one report. */
struct monitor_todo {
    uint32_t asks; /* bit i: nodes[i] is to be asked monitor_question; report by monitor_heard or monitor_missed */
    bool polls;    /* the other sentinels are to be asked whether they miss the primary; report those that do */
    bool gets;     /* report by monitor_answered or monitor_refused, as for a swap */
    const struct membership *swap; /* to be stored, if the register has the version `expected`; borrowed; NULL: none */
    uint64_t expected;
    int64_t wake_ms; /* when to call monitor_step again, if nothing is reported before */
};

/* Times are by a clock that never goes back, and are above 0. */
void monitor_init(struct monitor *monitor, const struct monitor_settings *settings, monitor_on_event *on_event,
                  void *user, int64_t now_ms);

/* Makes the nodes those of the roster, or of the settings. Who stays keeps what is known of it. */
void monitor_list_nodes(struct monitor *monitor);

/* To be called after each report, and at todo->wake_ms. `registers_id` and `sentinels`: as in struct registers. */
void monitor_step(struct monitor *monitor, uint64_t registers_id, const struct sentinel_list *sentinels, int64_t now_ms,
                  struct monitor_todo *ret_todo);
void monitor_question(const struct monitor *monitor, uint32_t node, struct status_request *ret_question);

/* --- reports --- */

/* The node at this address has answered a question that asked it to promise `epoch`, or nothing. Returns it; NULL: it
 * is of no interest any more. */
struct monitor_node *monitor_heard(struct monitor *monitor, const char *address, uint64_t epoch,
                                   const struct member_status *standing, int64_t now_ms);
void monitor_missed(struct monitor *monitor, const char *address, const char *why);
/* The member of this id may be at this address. */
void monitor_located(struct monitor *monitor, uint64_t node, const char *address, int64_t now_ms);
/* Another sentinel, of this id, misses the primary of `epoch`. */
void monitor_voted(struct monitor *monitor, uint64_t sentinel, uint64_t epoch, int64_t now_ms);
/* The register holds this roster; zeroed: it is empty. */
void monitor_answered(struct monitor *monitor, const struct membership *roster, int64_t now_ms);
void monitor_refused(struct monitor *monitor, const char *why, int64_t now_ms);
static inline void monitor_may_have_changed(struct monitor *monitor) { monitor->may_have_changed = true; }

/* --- what it knows --- */

/* This sentinel's vote. */
static inline bool monitor_misses(const struct monitor *monitor, uint64_t epoch)
{
    return monitor->phase != MONITOR_WATCHES && monitor->roster.config.epoch == epoch;
}

/* The address of the primary if it serves; else "". */
const char *monitor_primary(const struct monitor *monitor);
/* Is there nothing to watch? A shard of a cluster may be a single node, or be watched under another name. Its monitor
 * then asks seldom and says nothing. */
bool monitor_is_dormant(const struct monitor *monitor);
/* Where a client finds the shard: the primary if it serves, of a dormant monitor a node that answers; else "". */
const char *monitor_entrance(const struct monitor *monitor);
/* How many sentinels have to miss the primary. */
uint32_t monitor_quorum(const struct monitor *monitor);
/* Has the member config.members[i] answered lately, as itself? */
bool monitor_hears(const struct monitor *monitor, uint32_t i, int64_t now_ms);

#endif

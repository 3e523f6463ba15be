/* Keeps the caches of many hosts coherent: answers grant leases, changes recall them, and the answer to a change waits
 * until no cache shows the old state. Pure: the server (server.c) sends the messages.
 *
 *   mount B:  write x ──> executed ──> changes_of ──> leases_recall ──> recall [7, [x, true]] ──> mount A
 *                            │                                                     its kernel drops x │
 *                            └─> answer, parked ......... leaves <── recalled [7] <───────────────────┘
 *
 * WHAT IS GUARANTEED. A change is applied at once, and all later answers of the server show it. The change's own answer
 * leaves when every other holder of a recalled lease has acknowledged the recall, or has lost its session. So once a
 * write, a rename or a removal has returned, on a mount or to a key client, nobody sees the older state. While the
 * change has not returned, one reader may see the old state and another the new one: answers to readers do not wait for
 * recalls. If readers waited for each other's kernels, two that read one file at once would wait for ever, each with a
 * page locked that its own recall wants.
 *
 * BY KEY. Recalling the written inode is not enough: after `mv t f`, a mount that has not acknowledged that recall
 * still resolves f to the old inode, and would miss `set f`. So a changed entry stays pending for each member that its
 * recall waits for (leases.h), and a write also waits for the pending entries on all paths from the root to the inodes
 * that it changes. A symlink may be on any path, so every write waits for a pending symlink. The mount that made the
 * change gets no recall, yet its kernel may lag as well; the first write by another session there makes it revalidate
 * the name. Rejected: to let every write wait for all pending entries, by which one dead mount would stop all writers.
 * kvfs(8), CONSISTENCY, lists the exceptions.
 *
 * LARGE REQUESTS. Each changed entry becomes pending for each mount that has leased its directory. When a request has
 * spent many steps on that, it recalls all entries of each further directory at once, and makes all of them pending.
 *
 * WHAT A MOUNT ADDS. A recall makes a kernel ask; it does not give the kernel the new attributes. The answer is from
 * after the change, but the kernel may drop that answer, and serve the program by what the inode had before. So a mount
 * lets an answer leave only where that does no harm, or when the inode has what the answer says
 * (fsd/request/attr_barrier.h). This holds only if no older answer can reach the inode any more. So every answer about
 * a file is leased: the notice of a recall makes the kernel drop all answers that left before it. An answer without a
 * lease has no such end, and the mount itself has to see to that. Directories may go without a lease for a while
 * (leases.h, DAMPING), since programs are served by little of their attributes.
 *
 * TERM. A session renews its leases by any message; a mount pings every third of a term. A session is lost if it has
 * been silent for a term, or has not acknowledged a recall for a term: its leases end, and its connection is closed.
 * The mount then drops everything that it has cached before it says hello again. If a mount gets no answers, it drops
 * its caches by itself a tenth of a term earlier. So a holder that is stopped or cut off delays a writer by one term at
 * most.
 *
 * MOUNT POINTS. Every path walk checks the permissions of the mount point, so every mount leases that directory, and a
 * kernel cannot cache a mode without the times. A dead mount would thus delay each new top-level key by a term. So a
 * mount that caches no listing of its mount point asks for a traversal lease (leases.h). A new or removed name recalls
 * it as usual, but the reply waits only ADVISORY_TIMEOUT_MS, after which that mount may show old times and an old link
 * count. Rejected: a short lease for the mount point, which would cost an active mount a request each second.
 *
 * LEASES GRANTED by each answer (grants.c):
 *   stat and what makes nodes, by [directory, name]     the entry and the node
 *   the same by id, setattr                             the node
 *   stat that finds nothing                             the entry
 *   readdir with `lease`                                each entry and each node in it
 *   rename                                              the target's entry: a kernel keeps it as valid as the source's
 * A change ends the leases of what it changes, with one exception: when a node gets another owner, group or mode, the
 * holders of its names are told, but keep the leases of the names. A name still leads to the same node, and a kernel
 * may be about to make the name valid again, by an answer that left just before. Bytes and listings need no leases of
 * their own, since a kernel checks them against the attributes before it shows them.
 */
#ifndef KV_COHERENCE_COHERENCE_H
#define KV_COHERENCE_COHERENCE_H

#include "kvcore/coherence/inuse_queries.h"
#include "kvcore/coherence/lease_scope.h"
#include "kvcore/coherence/leases.h"
#include "kvcore/coherence/waits.h"
#include "kvcore/rpc/request.h"

struct clock;
struct kv_fields;
struct effect;
struct tree;

enum { ADVISORY_TIMEOUT_MS = 500 };

/* A session's part. Zeroed: the session has not asked for leases. */
struct lease_client {
    bool joined;
    bool broken;  /* there was no memory for a message to the session, which must be ended at once */
    bool unknown; /* it is unknown which leases the session has, so every change within its cover waits for it */
    const struct cover *cover; /* contains all nodes that it has leased; NULL: there is none; borrowed */
    struct lessee lessee;
    struct wait_party party;
    struct wait_party advisory_party; /* replies that wait for it ADVISORY_TIMEOUT_MS at most */
    uint64_t required_ticket;         /* of the newest recall that is not advisory */
    bool is_unresponsive;           /* an advisory wait has timed out, and the member has acknowledged nothing since */
    struct farewell_party farewell; /* joined if the session lasts; stays until the session ends */
    bool listens;                   /* a message has come since it joined, so it can be asked */
    bool missed_root;               /* the root was recalled before it listened */
    struct buf changes;             /* encoded recalls under the open ticket */
    size_t change_count;
    struct buf messages; /* complete messages to send */
    int64_t heard_ms;
    bool to_tell;
    uint64_t stale_ticket; /* the ticket that ends its old view of coherence.entry; 0: it is not in stale_members */
    SLIST_ENTRY(lease_client) stale_list;
    TAILQ_ENTRY(lease_client) tell_list;
    TAILQ_ENTRY(lease_client) list;
};

TAILQ_HEAD(member_list, lease_client);

/* What the last request has granted to a member with a cover. */
struct grants {
    bool any;
    bool incomplete;      /* there was no memory to note all of `uncovered` */
    struct buf uncovered; /* the nodes that the cover lacks, one uint64_t each */
};

/* What a member's user may not know of. A change of a hidden name recalls nothing from the member, not even the
 * directory, and the member is not asked about a hidden node. Zeroed: nothing is hidden. */
struct member_sight {
    bool (*hides_name)(void *owner, const struct lease_client *member, uint64_t dir, struct bytes name);
    bool (*hides_node)(void *owner, const struct lease_client *member, uint64_t id);
    void *owner;
};

/* What the running request has done for a directory already. A request with many keys need not repeat it for each. */
struct dir_memo {
    uint64_t dir, request;
    bool is_path_awaited;
    bool are_entries_recalled;
};

enum { DIR_MEMOS = 256 };

struct coherence {
    struct leases leases;
    struct waits waits;
    struct farewells farewells; /* nodes without a name that mounts may have open */
    struct clock *clock;
    int64_t term_ms;
    struct lease_client *current;     /* the member whose request is running */
    bool gathering;                   /* a request is running */
    uint64_t request;                 /* its number */
    uint64_t request_steps;           /* leases.steps at its start */
    struct dir_memo memos[DIR_MEMOS]; /* by a hash of the id; a collision only repeats work */
    struct grants grants;
    struct member_sight sight;
    struct kv_change entry; /* the name whose change is being recalled */
    bool is_recalling_entry;
    SLIST_HEAD(, lease_client) stale_members; /* meanwhile: the members that may still show its old state */
    struct member_list members, to_tell;
    /* Fires when there are recalls to send outside of a request, since a node has expired. May be NULL. */
    void (*on_news)(struct coherence *coherence);
    void *owner; /* for on_news */
    uint64_t member_count, messages, lapsed;
    size_t unknown; /* number of members whose flag `unknown` is set */
};

/* -ENOMEM. */
int coherence_init(struct coherence *coherence, int64_t term_ms, uint64_t seed, struct clock *clock);
/* Every member must have left. */
void coherence_close(struct coherence *coherence);

/* Lets the session have leases from now on. -ENOMEM. */
int coherence_join(struct coherence *coherence, struct lease_client *member);
/* The session had leases before the store restarted, and all that is known of them is `cover`, which is borrowed. Its
 * member leaves when the client comes back; otherwise the session is lost after `within_ms`. -ENOMEM. */
int coherence_expect(struct coherence *coherence, struct lease_client *member, const struct cover *cover,
                     int64_t within_ms);
/* Ends the session's leases, and all waits for it. Accepts a member that has not joined. */
void coherence_leave(struct coherence *coherence, struct lease_client *member);
/* The same, and the session no longer uses any nodes. */
void coherence_end_session(struct coherence *coherence, struct lease_client *member);
/* All members leave at once. Their leases go to *ret_leases, for leases_close, which takes long if there are very many
 * and may run in any thread. -ENOMEM: nothing has happened. */
int coherence_leave_all(struct coherence *coherence, struct leases *ret_leases);
/* Call it for each message from the session. */
void coherence_heard(struct coherence *coherence, struct lease_client *member);
/* Lets the session be lost after at most `within_ms`, unless it sends a message before. */
void coherence_hasten(struct coherence *coherence, struct lease_client *member, int64_t within_ms);

/* Call these around each request. coherence_end grants the leases that the answer carries, and marks the answer
 * accordingly. It returns the wait to park the answer with; NULL: the answer need not wait. `member` may be NULL, and
 * so may `request`, if nothing is to be granted. -ENOMEM: the request must not run. */
int coherence_begin(struct coherence *coherence, struct lease_client *member);
void coherence_effect(struct coherence *coherence, const struct tree *tree, struct lease_client *by,
                      const struct effect *effect);
struct wait *coherence_end(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply);

/* The answer to a read will leave later, perhaps behind recalls of what it says. So it must not say that it is leased.
 * The leases stay, and cost at most a recall in vain. */
void coherence_hide_leases(struct kv_reply *reply);
/* Tells the member to forget the entries that its rename has made. Its kernel keeps them whatever the answer says. */
void coherence_take_back_moved(struct coherence *coherence, struct lease_client *member,
                               const struct kv_request *rename);

/* For a repeated answer: returns a wait for all recalls that any answer waits for now, and for the expected members
 * that the request's change concerns. Call it after coherence_begin, instead of coherence_end. */
struct wait *coherence_fence(struct coherence *coherence, const struct footprint *changed);
/* While a request runs: makes its answer wait until all recalls so far are acknowledged. */
void coherence_await_all(struct coherence *coherence);
/* The same, and until all members are back whose leases are unknown. */
void coherence_await_everybody(struct coherence *coherence);
/* As coherence_await_all, but advisory recalls are waited for only as long as a write would wait. */
void coherence_await_visible(struct coherence *coherence);
/* Recalls the root and all its entries from every member, whether or not it has such a lease. No answer waits. A
 * member that has only said hello is told when it is next heard. */
void coherence_recall_root(struct coherence *coherence);
/* Recalls the leases of an inode's attributes although nothing has changed, so that its next use causes a request. No
 * reply waits. False: there was no such lease. */
bool coherence_recall_attributes(struct coherence *coherence, uint64_t id);
/* As coherence_await_visible, for a deferred reply. NULL: there is nothing to wait for. */
struct wait *coherence_outstanding(struct coherence *coherence);

/* The next member with messages to send, which are moved to *ret_messages. NULL: none. -ENOMEM is noted as `broken`. */
struct lease_client *coherence_next_to_tell(struct coherence *coherence, struct buf *ret_messages);

/* The member has acknowledged a ticket. -EINVAL: there was no such ticket. */
int coherence_acknowledged(struct coherence *coherence, struct lease_client *member, uint64_t ticket);

/* A node has lost its last name, so every party to the farewells must be asked whether it uses the node. The question
 * is sent at once if it concerns much memory, else by coherence_ask. The owner calls that FAREWELL_GATHER_MS after the
 * first node to ask about (farewells_waiting). -ENOMEM. */
int coherence_part(struct coherence *coherence, uint64_t id, uint64_t bytes);
void coherence_ask(struct coherence *coherence);
/* The next batch of nodes that all parties have answered: farewells_next_done. */
struct farewell *coherence_next_parted(struct coherence *coherence);
/* Might there be such a batch? Cheap. */
static inline bool coherence_parts(const struct coherence *coherence)
{
    return !STAILQ_EMPTY(&coherence->farewells.sealed);
}

/* Sends the query `inuse?` (kvcore/store/exec/open_inodes.h), unless the member has not spoken since its hello. */
void coherence_query_open_inodes(struct coherence *coherence, struct lease_client *member);

/* A member whose session is lost; NULL: none. The caller ends the session, which must make the member leave, and calls
 * again. */
struct lease_client *coherence_next_lost(struct coherence *coherence);

/* How often to call coherence_next_lost. */
static inline int64_t coherence_period_ms(const struct coherence *coherence)
{
    int64_t period_ms = coherence->term_ms / 16 > 0 ? coherence->term_ms / 16 : 1;
    return period_ms < ADVISORY_TIMEOUT_MS / 2 ? period_ms : ADVISORY_TIMEOUT_MS / 2;
}

void coherence_info(const struct coherence *coherence, struct kv_fields *fields);

#endif

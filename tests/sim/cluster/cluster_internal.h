/* What the files of the simulated cluster (cluster_sim.h) share. */
#ifndef KV_TESTS_SIM_CLUSTER_CLUSTER_INTERNAL_H
#define KV_TESTS_SIM_CLUSTER_CLUSTER_INTERNAL_H

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/route/router.h"
#include "kvcore/engine/writer/record_builder.h"
#include "kvcore/rpc/message.h"
#include "replica/migrate/migrator.h"
#include "tests/sim/cluster/cluster_model.h"
#include "tests/sim/cluster/cluster_sim.h"
#include "tests/support/rng.h"

#include <inttypes.h>
#include <stddef.h>

enum {
    SIM_SHARDS_MAX = 300,
    SIM_USERS = 4,
    SIM_TOPS = 16,
    SIM_TERM_MS = 5000, /* longer than any run of faults keeps a mount from a primary */
    SIM_PATIENCE_MS = 700,
};

struct host {
    int64_t cut_until_ms; /* its messages are held back until then */
};

/* A connection from a client to a primary. It keeps the order, and loses messages only by breaking. */
struct line {
    struct host *host;
    struct primary *primary;
    int64_t due_ms[2]; /* when the last message in each direction arrives */
    /* The client's end; on_message is NULL once that is closed. An empty message: the line has broken. */
    void (*on_message)(struct line *line, struct bytes message);
    void *owner;
    /* The primary's end; `session` is NULL unless that is open. */
    struct session *session, own;
    struct wait *waits;
    bool is_refused;
    LIST_ENTRY(line) of_primary;
};

/* A message that waits at a primary: an answer for its record, or a parked request. */
struct kept {
    struct line *line;
    uint64_t index;
    struct buf message;
    STAILQ_ENTRY(kept) list;
};

STAILQ_HEAD(kept_list, kept);

struct primary {
    struct sim_shard *shard;
    struct store store;
    struct coherence coherence;
    struct store_storage backing;
    struct record_builder recorder;
    struct migrator *mover;
    struct migrator_host io;
    struct taking *taking; /* the snapshot under way; NULL: none */
    struct buf log;        /* the records that are not committed */
    struct kept_list answers, parked;
    LIST_HEAD(, line) lines;
    bool is_deposed, is_dead, is_committing, is_mover_due;
    uint64_t placed, probed; /* placement.changes at the last look of the server, and of the checks */
    int64_t mover_ms;
};

struct sim_shard {
    uint32_t number;
    struct host host;
    struct clock clock;
    int64_t born_ms, skew_ms, stalled_until_ms;
    uint64_t hash_seed, first_sequence, epoch, consults;
    struct buf log;          /* the committed records */
    struct primary *primary; /* NULL: it is failing over */
    struct primary *former;  /* the last one that was deposed */
    bool has_joined;
};

/* A user's backend for one shard, as kvcore/client has it: a lasting session, and a line that is made again. */
struct leg {
    struct backend backend;
    struct actor *user;
    struct sim_shard *shard;
    struct router_shard *entry;
    struct line *line;
    bool is_up, is_closed;
    int64_t heard_ms;
    uint32_t generation;
    TAILQ_HEAD(, flight) flights;
    LIST_ENTRY(leg) of_user;
};

struct actor {
    unsigned number;
    struct host host;
    struct router *router;
    int64_t wake_ms;
    LIST_HEAD(, leg) legs;
    bool is_mount, is_busy;
    bool holds; /* the call has the option `hold` */
    struct call call;
    struct kv_call pending;
    uint64_t held, locked; /* a file without a name; one whose lock it has; 0: none */
    int64_t locked_ms;     /* when the answer came that gave it the lock */
    bool knows_loss;       /* a check has found the lock lost, so the user no longer reclaims it */
    int64_t superseded_ms; /* when the lock was first seen to be lost; 0: it was not */
    struct kv_call probe;  /* checks the lock after a reconnect */
    uint64_t probed;       /* the file of the probe in flight; 0: none */
    int64_t probed_ms;     /* when the probe was sent */
    bool probes_again;     /* the user has reconnected since */
    struct cached {
        struct leg *from; /* NULL: nothing is cached */
        enum call_outcome outcome;
        struct sight sight;
    } cache[TOP_PLACES];
};

extern struct universe {
    struct rng chance;
    enum cluster_flaw flaw;
    bool tells, is_stormy, is_working, is_measuring;
    int64_t now_ms;
    struct cluster_result result;
    struct decoder *decoder;
    struct buf events, blocks;
    uint64_t event_count;
    /* What the seed has chosen. */
    unsigned delay_ms, commit_ms, fault_ms, pause_ms, shards_max, skew_ms;
    unsigned weights[CALL_KINDS];
    bool hurries;     /* after the storm the shards are told the map, and need not wait for their next look at it */
    unsigned looking; /* percent of the first mount's calls that are `stat` besides */
    /* The register. */
    struct slot_map *map;
    struct buf map_bytes;
    uint64_t map_request;
    int64_t register_silent_until_ms, next_cut_ms, move_begun_ms;
    struct host operator_host;
    struct sim_shard *shards[SIM_SHARDS_MAX + 2]; /* by number; NULL behind the last */
    struct sim_shard *servers[SIM_TOPS];          /* where each name in the root was last served */
    struct {
        uint64_t move;
        uint32_t digest;
    } frozen[SIM_TOPS]; /* what the source had below each name when it last froze that */
    struct actor users[SIM_USERS];
    struct users *table; /* NULL: everybody may do everything */
    uint64_t dir_ids[DIRS];
    struct buf calls, births, ballast;
    uint64_t last_number;
} universe;

/* --- cluster_events.c --- */

typedef void sim_action(void *subject, uint64_t number, struct bytes bytes);

void sim_begin(uint64_t seed, enum cluster_flaw flaw, bool tells);
void sim_end(void);
/* Copies the bytes. */
void sim_after(int64_t delay_ms, sim_action *action, void *subject, uint64_t number, struct bytes bytes);
static inline void sim_later(int64_t delay_ms, sim_action *action, void *subject)
{
    sim_after(delay_ms, action, subject, 0, (struct bytes){0});
}
/* Both stop at a violation. sim_await fails with `what` unless the condition holds in time. */
void sim_run(int64_t length_ms);
void sim_await(bool (*holds)(void), const char *what);
/* Zeroed, and freed by sim_end: so an event may refer to what is dead. */
void *sim_alloc(size_t bytes);
void universe_say(const char *format, ...) __attribute__((format(printf, 1, 2)));
void universe_fail(const char *format, ...) __attribute__((format(printf, 1, 2)));
static inline unsigned sim_below(uint64_t below) { return (unsigned)rng_below(&universe.chance, below); }
static inline bool sim_strikes(unsigned one_in) { return universe.is_stormy && sim_below(one_in) == 0; }
static inline bool sim_has_failed(void) { return universe.result.violation[0]; }

/* --- cluster_conns.c --- */

struct line *line_open(struct host *host, struct primary *primary, void (*on_message)(struct line *, struct bytes),
                       void *owner);
/* An empty message closes that end. */
void line_to_primary(struct line *line, struct bytes message);
void line_to_client(struct line *line, struct bytes message);
void line_request(struct line *line, uint32_t id, const struct kv_request *request); /* id 0: a notification */
void line_close(struct line *line);
/* About half of the primary's clients find their lines broken. */
void lines_break(struct primary *primary);
/* One request over a line of its own. One answer follows: the primary's, or an error. `primary` may be NULL. */
typedef void line_on_reply(void *user, uint64_t tag, const struct kv_reply *reply);
void line_ask(struct host *host, struct primary *primary, const struct kv_request *request, line_on_reply *on_reply,
              void *user, uint64_t tag);

/* --- cluster_server.c: what kvcore/server does --- */

void primary_receive(struct line *line, struct bytes message);
void primary_hang_up(struct line *line);
/* Does all that is due after anything has happened to the primary. */
void primary_settle(struct primary *primary);
/* Called whenever the primary begins to lead. */
void primary_start_timers(struct primary *primary, bool is_first);

/* --- cluster_shards.c --- */

struct sim_shard *sim_shard_new(uint32_t number);
void sim_shard_close(struct sim_shard *shard);
/* A store that follows, made of the shard's committed records. */
void sim_shard_load(struct sim_shard *shard, struct store *ret_store);
void sim_shard_fail_over(struct sim_shard *shard);
/* The primary steps down, and leads again with the same store and mover. */
void sim_shard_resume(struct sim_shard *shard);
/* Runs a request outside of any line. The reply is borrowed. */
struct store_outcome primary_execute(struct primary *primary, const struct kv_request *request, struct kv_reply *reply);

/* --- cluster_operator.c: the register, and `kv cluster` --- */

void operator_found(unsigned shards);
int operator_consult(struct primary *primary, uint64_t expected, const struct register_value *value);
bool operator_begin_move(uint32_t from, uint32_t to, const struct slot_set *slots);
void operator_start(void);
/* Do all primaries go by the register's map, which has no move? */
bool operator_is_done(void);

/* --- cluster_faults.c --- */

void faults_start(void);

/* --- cluster_snapshots.c --- */

void taking_begin(struct primary *primary);
void taking_drop(struct primary *primary);

/* --- cluster_backends.c --- */

void user_open(struct actor *user, unsigned number, bool is_mount);
void user_close(struct actor *user);

/* --- cluster_users.c --- */

/* The names in the root; the first TOP_PLACES are places. */
extern const char *const sim_tops[SIM_TOPS];

/* Gives all users but the second rights for some places only. The ballast must be loaded. */
void users_restrict(struct primary *primary);
/* NULL: it is no client's host, or one that may do everything. */
const struct user *users_login_of(const struct host *host);
/* As fsd/locks/lock_check.h: checks the lock of a mount that has reconnected, then calls user_confirm_lock. */
void user_check_lock(struct actor *user);
void user_confirm_lock(struct actor *user);
void user_start(struct actor *user);
/* `leg` has an answer that may be cached. */
void user_note_lease(struct leg *leg, const struct kv_request *request, const struct kv_reply *reply);
/* NULL: all that the leg has leased. */
void user_forget(struct leg *leg, const struct kv_invalidation *change);
bool users_are_idle(void);
void users_check_calls(void);
/* Files that had not expired so many ms ago may live that much longer. */
void users_prolong(int64_t ms);

/* --- cluster_checks.c --- */

void checks_load_ballast(struct primary *primary);
/* Called when the primary's placement has changed. */
void checks_copy(const struct primary *primary);
void checks_probe(bool is_final);
void checks_birth(const struct kv_attr *attr);
void checks_replay(struct sim_shard *shard);
bool checks_is_swept(void);

#endif

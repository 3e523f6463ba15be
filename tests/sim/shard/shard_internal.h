/* What the parts of the simulated shard share (shard_sim.h). */
#ifndef KV_TESTS_SIM_SHARD_SHARD_INTERNAL_H
#define KV_TESTS_SIM_SHARD_SHARD_INTERNAL_H

#include "replica/member/member.h"
#include "sentinel/core/monitor.h"
#include "sentinel/paxos/paxos.h"
#include "tests/sim/shard/shard_sim.h"
#include "tests/support/seed.h"

#include <inttypes.h>
#include <stddef.h>

/* Places of the network. A world uses the first sim.node_count nodes and sim.sentinel_count sentinels. */
enum {
    NODES = 6,
    CLONE = NODES - 1, /* the place for a copy of one of the others */
    SENTINELS = 5,
    CLIENTS = 5,
    MOUNTS = 2, /* the last of the clients */
    FIRST_SENTINEL = NODES,
    FIRST_CLIENT = FIRST_SENTINEL + SENTINELS,
    PLACES = FIRST_CLIENT + CLIENTS,
    FIRST_MOUNT = PLACES - MOUNTS,
    NOWHERE = -1,       /* no machine has this address */
    ANOTHER_STORE = -2, /* a node of another shard has */
};

enum {
    STORM_MS = 12000,
    STEADY_MS = 2200, /* after the storm, until its late messages and its calls have ended */
    SETTLE_MS = 12000,
    HORIZON_MS = 40000, /* no world lasts so long */
    WAITS_MAX = CLIENTS * 4,
    CALLS_MAX = 64,
    FAR_MS_MAX = 400, /* in one direction */
};

#define WALL_START_MS 1700000000000

#define SIM_NAME "shard"

/* Logs are paths in one tree of records, so whether one log holds another is a walk upwards. A record is known by its
 * number, which rises along each path. */
struct record {
    uint32_t parent, last_write; /* records; the last write may be the record itself */
    uint64_t epoch, index;
    int author;          /* the node */
    uint32_t client, op; /* of a write; client 0: it is none */
    unsigned sessions;   /* a bit for each mount that has one */
};

enum kind {
    /* Timers: */
    TICK,
    STEP, /* of a monitor */
    START,
    /* Faults that were planned ahead: */
    KILL,
    RESTART,
    ISOLATE,
    USE_IMAGE,
    PROMOTE,
    WIPE,
    /* Between nodes: */
    FOLLOW,
    WELCOME,
    APPEND,
    ACKNOWLEDGE,
    PARTED,
    /* Between sentinels or nodes, and nodes: */
    QUESTION,
    STANDING,
    GET,
    SWAP,
    VALUE,
    /* Between sentinels: */
    INQUIRY,
    OPINION,
    PAXOS_REQUEST,
    PAXOS_ANSWER,
    /* With clients: */
    HELLO,
    PRIMARY,
    REQUEST,
    ANSWER,
    MOVED,
    RECALL,
    DROPPED,
};

struct message {
    enum kind kind;
    int from, to;
    uint32_t run;       /* of the process that it is for */
    uint32_t reply_run; /* of the sender */
    uint32_t record, op;
    uint64_t epoch, promised, node, incarnation;
    /* SWAP: the expected version. OPINION: the sentinel's id. STANDING: the process. WELCOME: the forced epoch. APPEND:
     * the commit index. ACKNOWLEDGE: the partial bytes. */
    uint64_t number;
    struct log_position place; /* STANDING: the end of the log. FOLLOW: the commit position */
    const char *address;       /* of the sender; static */
    const char *target;        /* QUESTION and STANDING: the address that a sentinel has asked at; static */
    int64_t sent_ms;           /* of a heartbeat or a request, by its sender's clock; an answer repeats it */
    bool yes;                  /* STANDING: it promises; REQUEST: it reads; ANSWER: with a lease; STEP: a failover;
 * PARTED: from the primary; USE_IMAGE: as a clone */
    bool serves, misses_register;
    enum shard_role role;
    const struct membership *roster; /* from sim_keep; in VALUE and STANDING NULL is a failure */
    const struct membership *offer;  /* QUESTION: its home is the sentinel's */
    struct bytes bytes;              /* from sim_keep_bytes */
};

/* What nodes and sentinels have in common. */
struct process {
    bool alive;
    bool has_power; /* of a dead one: its kernel refuses connections */
    uint32_t run;
    int64_t stopped_until_ms, full_until_ms;
};

struct waiter {
    int client;
    uint32_t op, record, floor;
    bool reads;
    int64_t sent_ms;
};

/* What a primary knows of a mount. */
struct lease {
    int64_t until_ms, recalled_ms;
    uint32_t fresh;   /* the mount caches nothing older than this record */
    uint64_t session; /* the index of its session's record */
};

/* A node's call to a sentinel or to another node. */
struct call {
    uint32_t id; /* 0: the slot is free */
    int64_t deadline_ms;
    member_on_status *on_status;
    const char *probed; /* by the search for members; static */
    bool is_register, is_swap;
    uint32_t sentinel;
};

/* A primary's connection to a replica. */
struct link {
    uint32_t id, run; /* of the connection, and of the replica's process; id 0: there is none */
    struct sync_request who;
    struct ack ack;
    int64_t since_ms, ack_ms;
};

/* A replica's connection to its primary, or the attempt to make one. */
struct upstream_model {
    uint32_t id; /* 0: there is none */
    bool is_welcomed;
    int place;
    uint64_t incarnation, primary; /* that it was made with, and to */
    int64_t asked_ms, heard_ms;
};

struct disk_image {
    uint32_t tail, synced; /* records */
    struct shard_file file;
    bool is_cut;       /* the machine has restarted since `file` was saved */
    bool is_file_copy; /* node.conf shows that */
    /* Only the checks know these: */
    uint32_t knows_committed;
    bool is_old;         /* it is an image, and the node has not caught up since */
    bool is_rolled_back; /* ... and the roster still lists its incarnation */
};

enum image_kind { IMAGE_STOPPED, IMAGE_LIVE, IMAGE_FILES, IMAGE_KINDS };

struct node {
    struct member_host host; /* first, so that it points to the whole */
    struct member member;
    struct disk_image disk;
    uint32_t priority;
    /* A start resets the fields below. */
    const struct membership *roster; /* member.file.roster, from sim_keep */
    bool is_paused, is_syncing, must_stop;
    int64_t old_clock_ms;
    uint64_t last_committed, last_epoch, last_write;
    uint32_t knows_committed; /* the last record that it was told is committed */
    uint32_t last_id;         /* of calls and connections */
    struct peer_search search;
    struct call calls[CALLS_MAX];
    struct link links[NODES];
    struct upstream_model upstream;
    struct waiter waiters[WAITS_MAX];
    int waiting;
    struct lease leases[MOUNTS];
};

struct client {
    uint32_t op;
    bool reads, idle;
    int to;
    int64_t begun_ms, sent_ms, patience_ms;
    uint32_t floor;      /* the last write that anybody had seen when the request began */
    int64_t answered_ms; /* when the last request that has an answer began */
    /* A mount: */
    uint32_t cached, recalled; /* records */
    int64_t cached_until_ms, away_until_ms;
};

/* All there is, but for the sentinels' own state. */
extern struct sim {
    int64_t now_ms;
    struct chance chance;
    enum shard_flaw flaw;
    bool tells, calm;
    int node_count, sentinel_count;
    bool has_clone;
    uint32_t min_in_sync;
    struct process processes[FIRST_CLIENT];
    struct node nodes[NODES];
    struct client clients[CLIENTS];
    struct shard_times times;
    struct monitor_settings settings;
    int64_t term_ms; /* of a mount's lease */
    int64_t cut_until_ms[PLACES][PLACES];
    int64_t swaps_held_until_ms;      /* no node's swap arrives before */
    unsigned latency_ms[PLACES];      /* added to each message from or to the place */
    int64_t transfer_until_ms[NODES]; /* the replica is receiving one large record */
    double clock_rate[PLACES];
    unsigned loss, repeats, slow, slowest_ms; /* per mille of the messages; the longest delay */
    /* What the checks go by: */
    const struct membership *roster; /* the latest that anybody has been told */
    uint64_t stored;                 /* the latest version that the register has told */
    uint64_t salvaged_epoch;         /* the last one with that cause */
    bool may_lose;                   /* since a salvage, until its primary commits */
    bool was_promoted, is_forced;    /* an operator has run `kv promote`; with --force */
    uint32_t top;                    /* the furthest record that was committed or answered */
    uint32_t seen, written;          /* the last write that a client has seen, and that its author was told of */
    int64_t written_ms;              /* when the latest write that has an answer began */
    struct shard_result *result;
} sim;

/* --- shard_core.c: chance, reports, time, the network, logs --- */

/* Forgets the world before. */
void sim_reset(uint64_t seed);
static inline unsigned sim_below(unsigned n) { return (unsigned)((chance_next(&sim.chance) >> 32) * n >> 32); }
static inline bool sim_maybe(unsigned per_mille) { return per_mille && sim_below(1000) < per_mille; }
static inline bool sim_flawed(enum shard_flaw flaw) { return sim.flaw == flaw; }
void sim_say(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Notes a violation; the first one counts. */
void sim_fail(const char *format, ...) __attribute__((format(printf, 1, 2)));

void sim_schedule(int64_t at_ms, const struct message *message);
/* Takes the next message that is due at sim.now_ms. False: there is none. */
bool sim_next(struct message *ret_message);
void sim_send(struct message message);
/* What a clock at this place shows: all of them drift. */
static inline int64_t sim_clock_ms(int place)
{
    return 1000000 + (int64_t)((double)sim.now_ms * sim.clock_rate[place]);
}
static inline bool sim_is_full(int place) { return sim.processes[place].full_until_ms > sim.now_ms; }

/* Each returns a copy that lasts as long as the world. Equal rosters share one. */
const struct membership *sim_keep(const struct membership *roster);
struct bytes sim_keep_bytes(struct bytes bytes);
/* The standing that a kept roster is a part of; its other fields are the caller's to set. */
struct member_status *sim_standing_of(const struct membership *kept);

static inline uint64_t sim_id_of(int node) { return (uint64_t)node + 1; }
static inline int sim_node_of(uint64_t id) { return (int)id - 1; }
/* The place of the node that has this member's incarnation: the original's, unless the clone has it. */
int sim_holder_of(const struct shard_member *member);
int sim_primary(void);

/* Addresses are "a" and a letter for nodes, and "s" and a digit for sentinels. The name "h0" resolves to the current
 * address of node 0, and so on. All that are returned are static. */
const char *sim_address_of(int place);
const char *sim_name_of(int node);
const char *sim_intern_address(const char *address);
/* May be NOWHERE or ANOTHER_STORE. */
int sim_place_at(const char *address);
/* For nodes that are not running. sim_move gives one an unused address; `is_reused`: another store gets the old one. */
void sim_swap_addresses(int a, int b);
void sim_move(int at, bool is_reused);

const struct record *sim_record_at(uint32_t record);
/* Sets the index and the last write. */
uint32_t sim_add_record(struct record record);
/* The record of this index in the log that ends with `tail`. */
uint32_t sim_up_to(uint32_t tail, uint64_t index);
/* The last record that both logs have. */
uint32_t sim_common(uint32_t a, uint32_t b);
bool sim_holds(uint32_t tail, uint32_t record);
struct log_position sim_place_of(uint32_t record);

/* --- shard_checks.c --- */

/* This record is committed, or somebody is told of it: from now on it may not be lost. */
void sim_expose(uint32_t record, const char *how);
/* The register has returned this roster (`is_stored`), or a member of a shard without sentinels has made it. */
void sim_check_roster(const struct membership *roster, bool is_stored);
/* The node is about to write its epoch's first record. */
void sim_check_primary(int at);
/* Does each member of the set that has kept its incarnation have all that is committed? */
void sim_check_set(void);
/* Call after each event at the node. */
void sim_check_commit(int at);
/* The node is about to drop the records after `common`. */
void sim_check_truncation(int at, uint32_t common);
void sim_check_step_down(int at);
/* An answer is checked as it leaves the node, since its client may not wait for it, and as it arrives. */
void sim_check_read(const struct waiter *waiter);
void sim_check_answer(const struct client *client, uint32_t record);

/* --- shard_nodes.c --- */

void sim_node_start(int at);
void sim_on_node(int at, const struct message *message);
/* Call after each step of the member. */
void sim_node_settle(int at);
bool sim_node_has_begun(int at);
bool sim_node_serves(int at);
uint64_t sim_synced_index(int at);
/* The primary writes a record. */
uint32_t sim_node_append(int at, uint32_t client, uint32_t op, unsigned sessions);
/* The content of a STANDING, valid until the next call; NULL: the connection was refused. */
const struct member_status *sim_status_in(const struct message *message);

/* --- shard_requests.c --- */

void sim_on_request(int at, const struct message *message);
/* Sends the replies that may leave. */
void sim_requests_release(int at);
/* The node has stepped down: sends the waiting clients away. */
void sim_requests_redirect(int at);

/* --- shard_links.c --- */

void sim_on_link(int at, const struct message *message);
void sim_links_tick(int at);
/* Closes the connections that do not suit the node's role or incarnation. */
void sim_links_settle(int at);
/* Sends the log and a heartbeat to each replica. */
void sim_links_send(int at);
bool sim_links_find(int at, uint64_t node, struct member_replica *ret_replica);
void sim_links_leave_primary(int at);
/* The process ends, and its kernel closes all connections. */
void sim_links_close(int at);

/* --- shard_bugs.c --- */

void sim_flaws_on_start(struct member *member);

/* --- shard_operator.c --- */

void sim_operator_begin(void);
/* There is one image at a time. */
void sim_take_image(int at);
void sim_restore_image(enum image_kind kind, int64_t start_ms);
void sim_start_clone(enum image_kind kind);
/* Does one of the two, as soon as the member has run again since the image was taken. */
void sim_use_image(bool clones);
/* A copy replaces a member only at its address, so no node moves meanwhile. */
bool sim_has_copies(void);
void sim_switch_over(int at, int to);
void sim_promote(int at, bool forced);
void sim_operator_on_lead(int at);
void sim_operator_on_refusal(int at);
/* The node and its primary have not connected, for this reason. */
void sim_operator_on_rejection(int at, const char *reason);
/* Call periodically after the storm. */
void sim_operator_repair(void);

/* --- shard_leases.c: what a primary does for mounts; a mount is named by its place --- */

/* Returns the sessions of the new epoch's first record. */
unsigned sim_leases_begin(int at, bool lost);
void sim_leases_open_session(int at, int mount);
/* Gives a lease on this record with the answer to a read, if it may. */
bool sim_leases_grant(int at, int mount, uint32_t record);
/* May this write be answered? If not, recalls. */
bool sim_leases_allow(int at, uint32_t record);
void sim_leases_dropped(int at, const struct message *message);
void sim_leases_tick(int at);

/* --- shard_sentinels.c; a sentinel is named by its place --- */

void sim_sentinels_open(void);
void sim_sentinels_close(void);
void sim_sentinel_start(int place);
void sim_on_sentinel(int place, const struct message *message);
/* Its process ends, with what it has not synced if the machine has no power. */
void sim_sentinel_end(int place);
/* The power goes off in one of the next calls to its disk. */
void sim_sentinel_doom(int place);
/* No power goes off any more. */
void sim_sentinels_calm(void);
/* May a sentinel lose its disk now, and the register survive? */
bool sim_sentinels_are_whole(void);
/* Of a dead one. */
void sim_sentinel_lose_disk(int place);
/* Does what a person does about a lost disk: `kv sentinel add`, until that succeeds. */
void sim_sentinels_replace(void);
/* Does each one name the primary? */
bool sim_sentinels_agree(void);

/* --- shard_clients.c --- */

void sim_on_client(int place, const struct message *message);

/* --- shard_faults.c --- */

void sim_faults_begin(unsigned theme);
/* To be called each millisecond of the storm. */
void sim_faults_tick(void);
void sim_on_planned_fault(const struct message *message);
/* A node is about to send a swap for this configuration. */
void sim_faults_on_swap(int at, const struct shard_config *wanted);
void sim_faults_on_promise(int at);
/* The time `ms` from now, but no later than the end of the storm. */
int64_t sim_after(int64_t ms);
/* Each ends the process, if it runs, and plans its start. */
void sim_end_process(int place, bool has_power, int64_t start_ms);
void sim_crash(int place, bool has_power);
/* Cuts the place off from those from `first` up to `end`, in both directions. */
void sim_cut_off(int place, int first, int end, int64_t end_ms);
/* One failure that lasts. Returns within how many milliseconds a write must get its reply. */
int sim_single_failure(void);

/* --- shard_failover_checks.c and shard_sim.c --- */

void sim_run_trial(unsigned theme);
void sim_pass_a_millisecond(void);

#endif

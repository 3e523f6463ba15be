/* What the parts of the simulated shard share (shard_world.h). */
#ifndef TESTS_SIM_SHARD_PARTS_H
#define TESTS_SIM_SHARD_PARTS_H

#include "replica/shard.h"
#include "sentinel/monitor.h"
#include "sentinel/paxos.h"
#include "tests/sim/shard_world.h"
#include "tests/unit/seed.h"

#include <inttypes.h>
#include <stddef.h>

/* Places of the network. A world uses the first sim.node_count nodes and sim.sentinel_count sentinels. */
enum {
    NODES = 5,
    SENTINELS = 5,
    CLIENTS = 5,
    MOUNTS = 2, /* the last of the clients */
    FIRST_SENTINEL = NODES,
    FIRST_CLIENT = FIRST_SENTINEL + SENTINELS,
    PLACES = FIRST_CLIENT + CLIENTS,
    FIRST_MOUNT = PLACES - MOUNTS,
};

enum {
    STORM_MS = 12000,
    SETTLE_MS = 10000,
    HORIZON_MS = 1 << 15, /* no world lasts so long */
    WAITS_MAX = CLIENTS * 4,
};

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
    WIPE,
    /* Between nodes: */
    APPEND,
    ACKNOWLEDGE,
    REFUSE,
    PARTED,
    /* Between sentinels and nodes: */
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
    uint32_t run; /* of the process that it is for */
    uint32_t record, op;
    uint64_t epoch, promised, incarnation;
    uint64_t number; /* QUESTION: the invitation's `since`; SWAP: the expected version; OPINION: the sentinel's id */
    int64_t sent_ms; /* of a heartbeat or a request, by its sender's clock; an answer repeats it */
    bool yes;        /* STANDING: it promises; REQUEST: it reads; ANSWER: with a lease; STEP: a failover */
    bool serves, misses_register;
    enum shard_role role;
    const struct roster *roster; /* from sim_keep; in VALUE and STANDING NULL is a failure */
    const struct roster *offer;  /* QUESTION: its home is the sentinel's */
    struct bytes bytes;          /* from sim_keep_bytes */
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

/* A node's call to a sentinel. */
struct call {
    uint32_t op; /* 0: none is under way */
    int64_t sent_ms;
};

struct consulting {
    struct call gets[SENTINELS], swaps[SENTINELS];
    int64_t asked_ms, heard_ms, read_ms, swap_ms;
    int64_t answered_ms[SENTINELS], alone_ms;
    uint64_t swap_version, alone_version;
    uint32_t preferred, swap_at, ops;
};

struct node {
    /* On disk: */
    uint32_t tail, synced; /* records */
    uint64_t promised, incarnation;
    const struct roster *saved;
    uint32_t priority;
    /* In memory: */
    struct shard shard;
    const struct roster *roster;
    bool unsaved;
    int64_t old_clock_ms, fed_ms;
    uint64_t last_committed, last_epoch;
    unsigned ticks;
    struct consulting consulting;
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
    struct process processes[FIRST_CLIENT];
    struct node nodes[NODES];
    struct client clients[CLIENTS];
    struct shard_times times;
    struct monitor_settings settings;
    int64_t term_ms; /* of a mount's lease */
    int64_t cut_until_ms[PLACES][PLACES];
    int64_t swaps_held_until_ms; /* no node's swap arrives before */
    double clock_rate[PLACES];
    unsigned loss, repeats, slow, slowest_ms; /* per mille of the messages; the longest delay */
    /* What the checks go by: */
    const struct roster *roster; /* the latest that anybody has been told */
    uint64_t stored;             /* the latest version that the register has told */
    uint64_t salvaged_epoch;     /* the last one with that cause */
    bool may_lose;               /* since a salvage, until its primary commits */
    uint32_t top;                /* the furthest record that was committed or answered */
    uint32_t seen, written;      /* the last write that a client has seen, and that its author was told of */
    int64_t written_ms;          /* when the latest write that has an answer began */
    struct shard_result *result;
} sim;

/* --- shard_parts.c: chance, reports, time, the network, logs --- */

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
const struct roster *sim_keep(const struct roster *roster);
struct bytes sim_keep_bytes(struct bytes bytes);
/* The standing that a kept roster is a part of; its other fields are the caller's to set. */
struct standing *sim_standing_of(const struct roster *kept);

static inline uint64_t sim_id_of(int node) { return (uint64_t)node + 1; }
static inline int sim_node_of(uint64_t id) { return (int)id - 1; }
const char *sim_address_of(int place);
int sim_place_at(const char *address);

const struct record *sim_record_at(uint32_t record);
/* Sets the index and the last write. */
uint32_t sim_add_record(struct record record);
/* The record of this index in the log that ends with `tail`. */
uint32_t sim_up_to(uint32_t tail, uint64_t index);
/* The last record that both logs have. */
uint32_t sim_common(uint32_t a, uint32_t b);
bool sim_holds(uint32_t tail, uint32_t record);
struct shard_place sim_place_of(uint32_t record);

/* --- shard_checks.c --- */

/* This record is committed, or somebody is told of it: from now on it may not be lost. */
void sim_expose(uint32_t record, const char *how);
/* The register has told this roster, or the primary of a shard without a home has made it. */
void sim_check_roster(const struct roster *roster);
/* The node is about to write its epoch's first record. */
void sim_check_primary(int at);
/* Does each member of the set that has kept its incarnation have all that is committed? */
void sim_check_set(void);
/* An answer is checked as it leaves the node, since its client may not wait for it, and as it arrives. */
void sim_check_read(const struct waiter *waiter);
void sim_check_answer(const struct client *client, uint32_t record);

/* --- shard_nodes.c --- */

void sim_node_start(int at);
void sim_on_node(int at, const struct message *message);
void sim_node_hand_over(int at, int to);
bool sim_node_serves(int at);
/* Takes a later roster over. */
void sim_node_adopt(int at, const struct roster *roster);
/* The register has confirmed the roster that the node was started with. */
void sim_node_confirm(int at);
/* The primary writes a record. */
uint32_t sim_node_append(int at, uint32_t client, uint32_t op, unsigned sessions);

/* --- shard_consulting.c: a node asks its sentinels for the register --- */

void sim_consult(int at);
void sim_consult_get(int at);
void sim_consult_swap(int at, uint64_t expected, const struct roster *roster);
void sim_consult_take(int at, const struct message *message);
bool sim_misses_register(int at);

/* --- shard_leases.c: what a primary does for mounts; a mount is named by its place --- */

/* Returns the sessions of the new epoch's first record. */
unsigned sim_leases_begin(int at);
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
/* Ends the process, and plans its start. */
void sim_crash(int place, bool has_power);
/* One failure that lasts. Returns within how many milliseconds a write has to be answered. */
int sim_trial_fault(void);

#endif

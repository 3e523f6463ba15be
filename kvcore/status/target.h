/* A daemon that the collector polls, with its last two replies to each query as JSON. No I/O. */
#ifndef KV_STATUS_TARGET_H
#define KV_STATUS_TARGET_H

#include "kvcore/base/histogram.h"
#include "kvcore/rpc/request.h"
#include "kvcore/status/row.h"
#include "kvcore/topology/member_address.h"
#include "kvcore/topology/primary_change.h"
#include "kvcore/topology/slot_map.h"

enum target_kind { TARGET_UNKNOWN, TARGET_NODE, TARGET_PROXY, TARGET_SENTINEL };

enum query {
    QUERY_INFO,
    QUERY_REPLICAS,
    QUERY_MAP,
    QUERY_CLIENTS,
    QUERY_LOCKS,
    QUERY_SLOWLOG,
    QUERY_PREFIXES,
    QUERY_CONFIG,
    QUERY_READY, /* only while `info` says that the node is not ready */
    QUERY_SENTINELS,
    QUERY_SHARDS,
    QUERY_NODES,
    QUERY_ADVICE,
    QUERY_EVENTS,
    QUERY_REGISTER, /* reads the authoritative slot map; the sample has the field `version` or `error` */
    QUERY_ANY_NODE, /* asks a sentinel for any node of its cluster */
    QUERY_COUNT
};

struct sample {
    struct target *target;
    json_t *now;    /* the last successful reply: an object of fields, or an array of such rows; NULL if none */
    json_t *before; /* the reply before `now`; NULL if the two cannot be compared */
    int64_t now_ms, before_ms;
    int64_t sent_ms; /* when the last request was sent */
    bool is_pending; /* that request has no reply yet */
    int error;       /* the result of the last request that has ended */
};

struct target {
    void *owner;
    char address[MEMBER_ADDRESS_BYTES]; /* HOST:PORT; "" for the given Unix socket */
    char listed[MEMBER_ADDRESS_BYTES];  /* the address under which its peers know it; "" if unknown */
    enum target_kind kind;
    bool is_wanted;                    /* the last discovery has found it */
    char error_text[ERROR_TEXT_BYTES]; /* why target_probe last failed */
    struct sample samples[QUERY_COUNT];
    /* From a node's own copy of the slot map: */
    uint64_t map_version;
    struct slot_set owned_slots, migrating_slots;
};

/* Returns NULL if out of memory. */
struct target *target_new(const char *address, enum target_kind kind, void *owner);
void target_free(struct target *target);

/* Stores a reply, or its error. */
void target_record(struct target *target, enum query query, const struct kv_reply *reply, int64_t now_ms);

/* Returns the sample that tells whether the daemon is up. Other queries may wait, for example for a replica. */
const struct sample *target_probe(const struct target *target);

/* Returns whether the last poll succeeded and the current one is not overdue. */
bool target_is_up(const struct target *target, int64_t now_ms);
/* Returns whether the last poll failed or the current one is overdue. A new target is neither up nor down. */
bool target_is_down(const struct target *target, int64_t now_ms);

/* Returns whether an error means that the daemon is running, but rejects the collector. */
bool target_error_is_denial(int error);

/* Returns the last successful reply, however old. */
static inline json_t *target_last(const struct target *target, enum query query) { return target->samples[query].now; }
/* Returns the sample if the daemon is up and the query has succeeded, and otherwise an empty sample. */
const struct sample *target_current(const struct target *target, enum query query, int64_t now_ms);

/* Returns whether `events` has this change. `shard_field` is the field of an event that has the shard's name. */
bool target_has_primary_change(const json_t *events, const char *shard_field, struct primary_change change);

/* Removes the oldest events until `max` remain, but keeps the changes of primary. The newest event also stays, because
 * the next poll starts at its number. */
void target_drop_minor_events(json_t *events, size_t max, bool is_newest_first);

/* Returns a map as a new object, or rows as a new array of objects. */
json_t *target_reply_json(const struct kv_reply *reply);

/* Returns the increase per second between two readings of a counter in this sample. */
double sample_rate_of(const struct sample *sample, double now, double before);
/* The same for a field of `info`. */
double sample_rate(const struct sample *sample, const char *field);
/* Adds the last interval's observations in a histogram field of `info` to `sum`. */
void sample_add_histogram(const struct sample *sample, const char *field, struct histogram *sum);

#endif

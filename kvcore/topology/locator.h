/* Records which peer replies at which address, in order to find peers that have moved. Pure: the owner sends the probes
 * and reports the id in each reply.
 *
 * An address from a setting or from another peer is only a candidate. A peer has moved when it has replied at a
 * candidate, and a probe of its recorded address that was sent *after* that reply has failed or reached another peer.
 * The order matters: a peer that merely restarts fails one probe and passes the next, and keeps its address.
 */
#ifndef KV_TOPOLOGY_LOCATOR_H
#define KV_TOPOLOGY_LOCATOR_H

#include "kvcore/topology/member_address.h"

#include <stdbool.h>
#include <stdint.h>

enum {
    LOCATOR_ENTRIES_MAX = 64,
    LOCATOR_PROBE_MS = 1000, /* the period of probes, and their timeout */
    LOCATOR_EXPIRY_MS = 5000 /* of a result, and of a candidate that is not added again */
};

struct locator_entry {
    char address[MEMBER_ADDRESS_BYTES]; /* "": unused */
    bool is_seed;                       /* probed, but never returned as a peer's address */
    bool in_flight, is_due, has_result;
    uint64_t id;      /* of the peer that replied; 0: none did */
    int64_t added_ms; /* when it was last added */
    int64_t sent_ms;  /* of the last probe */
    int64_t result_ms;
    /* Values of locator->clock, which orders events within a millisecond: */
    uint64_t sent_at, result_sent_at, id_since;
};

/* A zeroed locator is empty. */
struct locator {
    struct locator_entry entries[LOCATOR_ENTRIES_MAX];
    uint64_t clock;
};

/* Adds a candidate, or keeps it from expiring. A seed may be a name with several peers behind it. Returns true if the
 * address is new. A full locator ignores new addresses. */
bool locator_add(struct locator *locator, const char *address, bool is_seed, int64_t now_ms);

/* The next address to probe, borrowed; NULL: no probe is due. A probe without a report times out. */
const char *locator_next_probe(struct locator *locator, int64_t now_ms);

/* The peer `id` has replied at this address; 0: the probe failed, or reached something that is not a peer. */
void locator_report(struct locator *locator, const char *address, uint64_t id, int64_t now_ms);

/* The peer that recently replied at this address; 0: none. */
uint64_t locator_id_at(const struct locator *locator, const char *address, int64_t now_ms);

/* The new address of a peer that is no longer at `recorded`, borrowed; NULL: it is not known to have moved. */
const char *locator_find_moved(const struct locator *locator, uint64_t id, const char *recorded, int64_t now_ms);

#endif

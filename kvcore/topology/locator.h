/* Detects peers whose address has changed, by recording which peer replies at which address. No I/O: the caller sends
 * the probes and reports the id in each reply.
 *
 * An address from a setting or from another peer is only a candidate. A peer has moved when it has replied at a
 * candidate, and a probe of its recorded address that was sent *after* that reply has failed or reached another peer.
 * The order matters: a peer that merely restarts fails one probe and passes the next, and keeps its address.
 */
#ifndef KV_TOPOLOGY_LOCATOR_H
#define KV_TOPOLOGY_LOCATOR_H

#include "kvcore/topology/member_address.h"

#include <stdint.h>

enum {
    LOCATOR_ENTRIES_MAX = 64,
    LOCATOR_PROBE_MS = 1000, /* the interval between probes, and their timeout */
    LOCATOR_EXPIRY_MS = 5000 /* lifetime of a result, and of a candidate that is not added again */
};

struct locator_entry {
    char address[MEMBER_ADDRESS_BYTES]; /* "" if the entry is unused */
    bool is_seed;                       /* probed, but never returned as a peer's address */
    bool in_flight, is_due, has_result;
    uint64_t id;      /* id of the peer that replied; 0 if none did */
    int64_t added_ms; /* when the address was last added */
    int64_t sent_ms;  /* when the last probe was sent */
    int64_t result_ms;
    /* Values of locator->clock, which orders events within a millisecond: */
    uint64_t sent_at, result_sent_at, id_since;
};

/* A zeroed locator is empty. */
struct locator {
    struct locator_entry entries[LOCATOR_ENTRIES_MAX];
    uint64_t clock;
};

/* Adds a candidate, or keeps it from expiring. A seed may be a DNS name that resolves to several peers. Returns true if
 * the address is new. A full locator ignores new addresses. */
bool locator_add(struct locator *locator, const char *address, bool is_seed, int64_t now_ms);

/* Returns the next address to probe (borrowed), or NULL if no probe is due. A probe that is not reported times out. */
const char *locator_next_probe(struct locator *locator, int64_t now_ms);

/* Reports that the peer `id` replied at this address. Pass 0 if the probe failed or did not reach a peer. */
void locator_report(struct locator *locator, const char *address, uint64_t id, int64_t now_ms);

/* Returns the id of the peer that recently replied at this address, or 0. */
uint64_t locator_id_at(const struct locator *locator, const char *address, int64_t now_ms);

/* Returns the new address of a peer that is no longer at `recorded` (borrowed), or NULL if no move is known. */
const char *locator_find_moved(const struct locator *locator, uint64_t id, const char *recorded, int64_t now_ms);

#endif

/* Lengthens the lease and the replica timeout while all members are slow or distant. No I/O and no clock.
 *
 * A fixed lease would keep lapsing then, and the sentinels would depose each new primary for the same reason. So the
 * primary measures the age that its newest lease has when the next one arrives. One prompt replica keeps that age low,
 * and a slow one is merely removed from the in-sync set. If the age reaches the lease for the second time in a
 * period, the primary stretches the lease to twice that age. It sends the value with its heartbeats, and the replicas
 * promise as much. A single pause thus stretches nothing.
 *
 * This is as safe as members with different settings (shard.h): the primary relies only on what each replica reports
 * with its acknowledgement. The price is that a failover waits for the stretched lease.
 */
#ifndef KV_REPLICA_SYNC_STRETCH_H
#define KV_REPLICA_SYNC_STRETCH_H

#include <stdint.h>

/* A failover may take 3.5 s at most. That covers STRETCH_MS_MAX plus an eighth for clock drift, the election, and the
 * clients' reconnects. */
enum {
    STRETCH_MS_MAX = 2500,     /* a longer gap between two leases is an outage, and stretches nothing */
    STRETCH_PERIOD_MS = 10000, /* the value falls at most once in this time */
};

/* A zeroed struct stretches nothing. */
struct stretch {
    int64_t ms;           /* the minimum of the lease and the timeout; 0 if the settings apply */
    int64_t since_ms;     /* the start of the current period */
    int64_t age_max_ms;   /* the greatest age of the newest lease in this period */
    int64_t lapsed_ms;    /* when that age last reached the lease; 0 if it has not in this epoch */
    int64_t heartbeat_ms; /* the newest heartbeat that any replica has acknowledged in this epoch; 0 if none */
};

/* Starts a period with this value, for example the one that the primary has sent. Forgets all heartbeats. */
void stretch_set(struct stretch *stretch, int64_t ms, int64_t now_ms);

/* Reports that a replica has acknowledged a heartbeat. `lease_ms` is the setting. Returns whether stretch->ms rose. */
bool stretch_record_ack(struct stretch *stretch, int64_t heartbeat_ms, int64_t lease_ms, int64_t now_ms);

/* Call this regularly on a primary. At the end of a period, lowers stretch->ms to what that period has needed. */
void stretch_tick(struct stretch *stretch, int64_t lease_ms, int64_t now_ms);

#endif

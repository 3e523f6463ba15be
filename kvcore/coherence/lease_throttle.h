/* Counts the recent recalls of each lease, for the throttling that leases.h describes. No I/O and no clock.
 *
 * A key stands for a holder and an inode or entry, and is a hash. The table is direct-mapped, so a collision resets a
 * count, and only delays throttling.
 */
#ifndef KV_COHERENCE_LEASE_THROTTLE_H
#define KV_COHERENCE_LEASE_THROTTLE_H

#include <stdint.h>

enum { LEASE_THROTTLE_ENTRIES = 4096 };

/* All fields are private. A zeroed struct is empty. */
struct lease_throttle {
    struct lease_throttle_entry {
        uint64_t key;
        int64_t since_ms;
        int64_t until_ms;
        uint32_t recalls;
        uint32_t refusals; /* of a directory's lease, at `version` */
        uint64_t version;
    } entries[LEASE_THROTTLE_ENTRIES];
};

void lease_throttle_count_recall(struct lease_throttle *throttle, uint64_t key, int64_t now_ms);
/* Returns whether the holder has been refused often enough at one version. Its own writes count at any version. */
bool lease_throttle_count_refusal(struct lease_throttle *throttle, uint64_t key, uint64_t version, bool is_own_write);

/* Returns whether the lease must be withheld. */
static inline bool lease_throttle_is_active(const struct lease_throttle *throttle, uint64_t key, int64_t now_ms)
{
    const struct lease_throttle_entry *entry = &throttle->entries[key % LEASE_THROTTLE_ENTRIES];
    return entry->key == key && now_ms < entry->until_ms;
}

#endif

/* Remembers this mount's recent writes, so that their events in the change feed are not raised a second time
 * (fsd/notify/replay.h). Does no I/O.
 *
 * An embedded store shows the index of each write. A server does not, but gives each write its own time, which becomes
 * the ctime in the reply. A reply can also have the ctime of another client's write, as for a spread directory, so the
 * name must match too. A write that is not recognized only causes a second event.
 */
#ifndef KV_FSD_CACHE_OWN_WRITES_H
#define KV_FSD_CACHE_OWN_WRITES_H

#include "kvcore/base/hash_set.h"
#include "kvcore/client/watch/events.h"

enum { OWN_WRITES_MAX = 4096, OWN_WRITES_NAMES = 1024 };

/* A zeroed struct is empty, and suits a server. */
struct own_writes {
    const uint64_t *store_index; /* borrowed: the index of an embedded store's last write */
    /* The fields below are private. */
    struct hash_set *set;
    uint64_t hashes[OWN_WRITES_MAX]; /* a ring */
    size_t next;
    struct own_name {
        uint64_t hash;
        uint64_t change; /* the time of the name's last change, or its index in an embedded store */
        uint64_t others; /* the latest such value of the names that it has displaced */
    } names[OWN_WRITES_NAMES];
};

void own_writes_close(struct own_writes *writes);

/* Records the last write of an embedded store. */
void own_writes_add_index(struct own_writes *writes, const struct kv_request *request);
/* Records a server's reply. Call this for each name that the request has changed, or with an empty one. */
void own_writes_add_reply(struct own_writes *writes, struct bytes name, const struct kv_reply *reply);
/* Records a write that has changed no name, by the time of its event. */
void own_writes_add_time(struct own_writes *writes, int64_t time_ns);

bool own_writes_has(const struct own_writes *writes, const struct event *event);
/* Returns whether this mount may have changed the name, in any directory, after the write with this index and time. */
bool own_writes_may_follow(const struct own_writes *writes, struct bytes name, uint64_t index, int64_t time_ns);

#endif

/* Translates a tree mutation (struct effect) into the invalidations that client caches need. A pure function. */
#ifndef KV_COHERENCE_INVALIDATIONS_H
#define KV_COHERENCE_INVALIDATIONS_H

#include "kvcore/rpc/notifications.h"
#include "kvcore/tree/effect.h"

enum { INVALIDATIONS_MAX = 6 };

/* Stores the invalidations for an applied effect in `changes`, which needs INVALIDATIONS_MAX elements, and returns
 * their number. Their order is significant. Their names are borrowed from the effect and its inode. */
size_t invalidations_for_effect(const struct effect *effect, struct kv_invalidation *changes);

#endif

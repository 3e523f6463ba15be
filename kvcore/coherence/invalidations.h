/* What a cache must forget after a change of the store: a pure function from an effect to notices. */
#ifndef KV_COHERENCE_INVALIDATIONS_H
#define KV_COHERENCE_INVALIDATIONS_H

#include "kvcore/rpc/recall.h"
#include "kvcore/tree/effect.h"

enum { CHANGES_MAX = 6 };

/* Writes the notices for an applied effect to `changes`, which needs room for CHANGES_MAX, and returns their number.
 * Their order matters. Their names are borrowed from the effect and its node. */
size_t changes_of(const struct effect *effect, struct kv_change *changes);

#endif

/* Formats sets of hash slots. */
#ifndef KV_TEXT_SLOTS_H
#define KV_TEXT_SLOTS_H

#include "kvcore/base/buf.h"
#include "kvcore/base/slot.h"

/* Appends the slots as "0-99,200", with "..." after `ranges_max` ranges. Returns -ENOMEM on failure. */
int slots_text(struct buf *out, const struct slot_set *slots, unsigned ranges_max);

#endif

/* Encodes and decodes one tree mutation (struct effect) within an AOF record. docs/dev/formats.md specifies the
 * format.
 */
#ifndef KV_TREE_MUTATE_EFFECT_CODEC_H
#define KV_TREE_MUTATE_EFFECT_CODEC_H

#include "kvcore/base/buf.h"
#include "kvcore/tree/effect.h"

/* The enclosing record's version and time. An effect encodes its own only if they differ. */
struct effect_base {
    uint64_t version;
    int64_t time_ns;
};

/* Appends an effect, whose kind must be valid. Returns -ENOMEM, with nothing appended, on failure. If value.data is
 * NULL, reserves value.len uninitialized bytes, which for CREATE, SET and WRITE are the last bytes appended. */
int effect_encode(struct buf *out, const struct effect_base *base, const struct effect *effect);

/* Decodes the effect at offset *at, and advances *at past it. Checks all preconditions listed in effect.h, so the
 * result is safe to pass to tree_apply. The effect borrows from `bytes`. Returns -EBADMSG for invalid input. */
int effect_decode(struct bytes bytes, size_t *at, const struct effect_base *base, struct effect *ret_effect);

#endif

/* Encodes and decodes one effect inside a record. docs/reference/formats.md has the bytes. */
#ifndef KV_TREE_MUTATE_EFFECT_CODEC_H
#define KV_TREE_MUTATE_EFFECT_CODEC_H

#include "kvcore/base/buf.h"
#include "kvcore/tree/effect.h"

/* The record's version and time, which an effect has unless it says otherwise. */
struct effect_base {
    uint64_t version;
    int64_t time_ns;
};

/* Appends an effect of a valid kind. -ENOMEM: nothing is appended. If value.data is NULL, value.len bytes are left
 * uninitialized; they are the last ones of a CREATE, SET or WRITE. */
int effect_encode(struct buf *out, const struct effect_base *base, const struct effect *effect);

/* Reads the effect at bytes[*at] and moves *at behind it. The effect can be passed to tree_apply: everything that
 * effect.h requires of its maker is checked here. Borrows from the bytes. -EBADMSG. */
int effect_decode(struct bytes bytes, size_t *at, const struct effect_base *base, struct effect *ret_effect);

#endif

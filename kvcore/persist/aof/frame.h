/* The head of every frame in a segment. A frame is a record or a mark.
 *
 *   0   4   CRC-32C of all that follows
 *   4   4   length of the whole frame
 *   8   1   kind
 */
#ifndef KV_PERSIST_AOF_FRAME_H
#define KV_PERSIST_AOF_FRAME_H

#include "kvcore/base/bytes.h"

enum frame_kind {
    FRAME_RECORD = 1, /* record.h */
    FRAME_MARK = 2,   /* segment.h */
};

enum { FRAME_HEAD_BYTES = 9 };

/* Writes the head of a frame. `seed` is the initial value of the checksum. */
void frame_seal(char *frame, size_t length, enum frame_kind kind, uint32_t seed);
/* The same, with a seed of 0, for a frame whose bytes from `offset` on are taken from `gap`. */
void frame_seal_gap(char *frame, size_t length, enum frame_kind kind, size_t offset, struct bytes gap);

/* Checks the frame at the front of `bytes`. Returns its kind, and its length in *ret_length. -ENODATA: the frame is
 * incomplete; -EBADMSG: not a valid frame. */
int frame_check(struct bytes bytes, uint32_t seed, size_t *ret_length);

#endif

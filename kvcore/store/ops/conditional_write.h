/* The conditions of `write`, with which the write-back of a mapping cannot undo bytes that its host has not seen
 * (docs/dev/protocol.md, "Conditional writes"). They depend only on the file's contents, so they also hold for a
 * request that is resent to a new primary or to another shard.
 */
#ifndef KV_STORE_OPS_CONDITIONAL_WRITE_H
#define KV_STORE_OPS_CONDITIONAL_WRITE_H

#include "kvcore/store/exec/exec.h"

/* Checks the options `hash` and `old` against the file. With `old`, fills the empty buffer `merged` with the data that
 * must be written instead of the request's value; the caller closes it. Returns KV_CONFLICT, -EINVAL or -ENOMEM on
 * failure. */
[[nodiscard]] int conditional_write_check(struct exec *exec, const struct inode *file, struct buf *merged);

#endif

/* The messages between daemons, which travel as the one argument or the answer of an operation. Each is its version,
 * then varints and byte strings (kvcore/base/code.h). A newer kvfs may add fields at the end: an older one passes over
 * them, and a newer one asks packed_has_more. Pure. */
#ifndef KV_TOPOLOGY_PEER_CODEC_H
#define KV_TOPOLOGY_PEER_CODEC_H

#include "kvcore/base/buf.h"
#include "kvcore/base/code.h"

#include <errno.h>

enum { PACKED_VERSION = 1 };

/* Each appends to `out`. -ENOMEM. */
int packed_put_numbers(struct buf *out, const uint64_t *numbers, size_t count);
int packed_put_bytes(struct buf *out, struct bytes bytes);

/* The arguments behind `out` are the numbers. */
#define PACKED_PUT(out, ...)                                                                                           \
    packed_put_numbers(out, (const uint64_t[]){__VA_ARGS__}, sizeof((const uint64_t[]){__VA_ARGS__}) / sizeof(uint64_t))

/* Begins to read a message, behind its version. */
struct decode packed_begin(struct bytes bytes);
/* Reads a byte string as a text. Sets decode->bad if it holds a NUL, or does not fit with its own. */
void packed_get_text(struct decode *decode, char *ret_text, size_t text_bytes);

static inline bool packed_has_more(const struct decode *decode) { return !decode->bad && decode->at < decode->end; }

/* 0, or -EPROTO: the bytes were no such message. */
static inline int packed_end(const struct decode *decode) { return decode->bad ? -EPROTO : 0; }

#endif

/* Encodes and decodes the messages between daemons, which are sent as the single argument of an operation or as its
 * reply.
 *
 * A message is a version number followed by varints and byte strings (kvcore/base/varint.h). A newer kvfs may append
 * fields: older versions ignore them, and newer versions test for them with peer_codec_has_more.
 */
#ifndef KV_TOPOLOGY_PEER_CODEC_H
#define KV_TOPOLOGY_PEER_CODEC_H

#include "kvcore/base/buf.h"
#include "kvcore/base/varint.h"
#include "kvcore/tls/link.h"

#include <errno.h>

enum { PEER_CODEC_VERSION = 1 };

/* Each function appends to `out`, and returns -ENOMEM on failure. */
int peer_codec_put_numbers(struct buf *out, const uint64_t *numbers, size_t count);
int peer_codec_put_bytes(struct buf *out, struct bytes bytes);
int peer_codec_put_expiry(struct buf *out, struct tls_expiry expiry);

/* Appends the arguments after `out` as varints. */
#define PEER_CODEC_PUT(out, ...)                                                                                       \
    peer_codec_put_numbers(out, (const uint64_t[]){__VA_ARGS__},                                                       \
                           sizeof((const uint64_t[]){__VA_ARGS__}) / sizeof(uint64_t))

/* Starts to decode a message: checks its version, and returns a decoder positioned after it. */
struct decode peer_codec_begin(struct bytes bytes);
/* Reads a byte string as a C string. Sets decode->bad if the bytes contain a NUL or do not fit with a terminator. */
void peer_codec_get_text(struct decode *decode, char *ret_text, size_t text_bytes);
struct tls_expiry peer_codec_get_expiry(struct decode *decode);

static inline bool peer_codec_has_more(const struct decode *decode) { return !decode->bad && decode->at < decode->end; }

/* Returns 0, or -EPROTO if the message was malformed. */
static inline int peer_codec_end(const struct decode *decode) { return decode->bad ? -EPROTO : 0; }

#endif

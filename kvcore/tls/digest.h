/* A short digest by which a password is known again without being kept. */
#ifndef KV_TLS_DIGEST_H
#define KV_TLS_DIGEST_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

/* 64 bits of HMAC-SHA-256 (RFC 2104). 0: it could not be made. */
uint64_t digest_keyed(struct bytes key, struct bytes text);

#endif

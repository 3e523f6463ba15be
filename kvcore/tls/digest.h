/* Digests from OpenSSL. A keyed one lets a server recognize a password without storing it. */
#ifndef KV_TLS_DIGEST_H
#define KV_TLS_DIGEST_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

/* Returns 64 bits of HMAC-SHA-256 (RFC 2104), or 0 on failure. */
uint64_t digest_keyed(struct bytes key, struct bytes text);

enum { DIGEST_SHA1_BYTES = 20, DIGEST_SHA256_BYTES = 32 };

/* Both return false on failure. */
bool digest_sha1(struct bytes data, unsigned char ret_digest[DIGEST_SHA1_BYTES]);
bool digest_sha256(struct bytes data, unsigned char ret_digest[DIGEST_SHA256_BYTES]);

#endif

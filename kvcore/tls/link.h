/* One end of a TLS connection, implemented as an in-memory filter between ciphertext and plaintext. It uses no socket
 * and no event loop.
 *
 * The functions are called through pointers, so that a program that never calls tls_new (tls.h) does not load OpenSSL.
 * Loading it would double the run time of `kv get`.
 */
#ifndef KV_TLS_LINK_H
#define KV_TLS_LINK_H

#include "kvcore/base/buf.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

#include <stdint.h>

enum { TLS_FIRST_BYTE = 0x16 }; /* starts every TLS handshake, and no MessagePack-RPC message */

/* A TLS 1.3 link replaces its keys at the first write after either limit. AES-GCM is safe for 2^24.5 records under one
 * key (RFC 8446, section 5.5), and OpenSSL does not enforce that. */
enum { TLS_KEY_RECORDS_MAX = 1 << 20, TLS_KEY_AGE_MAX_S = 3600 };

struct tls_link {
    const struct tls_link_ops *ops;
    struct bytes received; /* incoming ciphertext; the caller keeps it valid until `read` returns 0 or an error */
    struct buf wire;       /* outgoing ciphertext; any function may append to it, and the caller sends and removes it */
    bool established;      /* the handshake has completed */
    uint64_t key_records;  /* records sent since this side last started a key update */
    int64_t key_time_s;    /* the Unix time of that update, or of the link's creation */
    char error[ERROR_TEXT_BYTES]; /* after KV_TLS: which side rejected what, and why */
    enum error_cause cause;       /* of `error` */
};

struct tls_link_ops {
    /* Advances the handshake and decrypts up to `capacity` bytes. A client's first call starts the handshake. Returns
     * the number of bytes, 0 if `received` is exhausted, -EPIPE after a clean shutdown by the peer, or KV_TLS after a
     * fatal error. */
    int (*read)(struct tls_link *link, char *into, size_t capacity);
    /* Encrypts all of `plain`. The link must be established. Returns 0 or KV_TLS. */
    int (*write)(struct tls_link *link, struct bytes plain);
    /* Queues a close_notify alert. */
    void (*shutdown)(struct tls_link *link);
    /* Lets the client of a new server link omit its certificate. One that it does send must still be valid. */
    void (*waive_certificate)(struct tls_link *link);
    /* Returns whether the peer of an established link has presented a valid certificate. */
    bool (*has_peer_certificate)(const struct tls_link *link);
    /* Returns a hash of the name of the last CA that the client of an established link trusts, or 0 if it has named
     * none. */
    uint32_t (*last_peer_ca)(const struct tls_link *link);
    void (*free)(struct tls_link *link);
};

enum tls_part { TLS_PART_CERTIFICATE, TLS_PART_INTERMEDIATE, TLS_PART_AUTHORITY };

/* When new connections start to fail, and which certificate of the chain is the first to expire. */
struct tls_expiry {
    int64_t at_s; /* Unix time; 0 for never */
    enum tls_part part;
    /* Known only for this process's own certificates: */
    int64_t lifetime_s;
    bool is_from_setup; /* the authority of `kv setup` has issued it */
};

static inline struct tls_expiry tls_expiry_earlier(struct tls_expiry a, struct tls_expiry b)
{
    return !b.at_s || (a.at_s && a.at_s <= b.at_s) ? a : b;
}

/* A TLS context: the certificate and CAs for either client or server connections. Not thread-safe. */
struct tls {
    /* Creates a link, which may outlive `tls`. For a client, `host` is the name or address that the server's
     * certificate must match; a server passes NULL. Returns -ENOMEM, or -EINVAL if `host` is not a valid name. */
    int (*link_new)(struct tls *tls, const char *host, struct tls_link **ret_link);
    void (*free)(struct tls *tls);
    /* Loads renewed files, at most once per second, and returns the expiry of those in use. */
    struct tls_expiry (*expiry)(struct tls *tls);
};

/* Accepts NULL. */
static inline struct tls_expiry tls_expiry_of(struct tls *tls)
{
    return tls ? tls->expiry(tls) : (struct tls_expiry){0};
}

/* Accepts NULL. */
static inline void tls_free(struct tls *tls)
{
    if (tls)
        tls->free(tls);
}

#endif

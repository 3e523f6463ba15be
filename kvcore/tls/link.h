/* One end of a TLS connection, as a filter in memory: bytes of the wire go in and plaintext comes out, and the other
 * way round. It knows no socket and no loop.
 *
 * The functions are reached through pointers, so a program that never calls tls_new (tls.h) does not load OpenSSL. That
 * would double the time of `kv get`.
 */
#ifndef KV_TLS_LINK_H
#define KV_TLS_LINK_H

#include "kvcore/base/buf.h"
#include "kvcore/base/limits.h"

#include <stdint.h>

enum { TLS_FIRST_BYTE = 0x16 }; /* of every handshake, and of no MessagePack-RPC message */

struct tls_link {
    const struct tls_link_ops *ops;
    struct bytes received; /* set by the caller, who keeps the bytes until `read` has returned 0 or an error */
    struct buf wire;       /* to be sent, in this order; every function may add to it, and the caller takes it away */
    bool established;      /* the handshake is over */
    char why[ERROR_TEXT_BYTES]; /* after KV_TLS: which side has refused what, and why */
};

struct tls_link_ops {
    /* Goes on with the handshake, and decrypts up to `room` bytes. Returns their number; 0: `received` is used up.
     * -EPIPE: the peer has ended in good order. KV_TLS: the link is of no more use. A client's first call begins the
     * handshake. */
    int (*read)(struct tls_link *link, char *into, size_t room);
    /* Encrypts all of it; only when the link is established. 0 or KV_TLS. */
    int (*write)(struct tls_link *link, struct bytes plain);
    /* Tells the peer that nothing follows. */
    void (*end)(struct tls_link *link);
    void (*free)(struct tls_link *link);
};

/* Certificates and authorities, for one side of connections. For one thread. */
struct tls {
    /* `host`: for a client the name or address that the server's certificate must have; for a server NULL. A link may
     * outlive `tls`. -ENOMEM; -EINVAL: no certificate can have that name. */
    int (*link_new)(struct tls *tls, const char *host, struct tls_link **ret_link);
    void (*free)(struct tls *tls);
    int64_t expires_s; /* the certificate in use, since 1970; 0: there is none */
};

/* Accepts NULL. */
static inline void tls_free(struct tls *tls)
{
    if (tls)
        tls->free(tls);
}

#endif

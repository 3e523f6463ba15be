/* Generates test certificates in a temporary directory, and transfers data between two TLS links in memory. */
#ifndef KV_TESTS_SUPPORT_CERTIFICATES_H
#define KV_TESTS_SUPPORT_CERTIFICATES_H

#include "kvcore/tls/tls.h"

struct certificate {
    const char *name;      /* common name; the certificate and its key are saved as NAME.pem */
    const char *signer;    /* issuer's name, or NULL for a self-signed CA */
    const char *hosts;     /* subjectAltName, such as "DNS:a,IP:127.0.0.1", or NULL */
    const char *purpose;   /* extendedKeyUsage, or NULL for any purpose */
    int from_day, to_day;  /* validity in days from today; if both are 0, currently valid */
    const char *file_name; /* if set, replaces NAME in the file name */
    bool is_intermediate;  /* a CA, although it has a signer */
};

/* Creates the directory with the CA "ca" and two certificates signed by it: "server" (for localhost and 127.0.0.1) and
 * "client". */
void certificates_begin(void);
void certificates_end(void);

void certificates_make(const struct certificate *certificate);

/* Returns the path of NAME.pem, valid until the next call. */
const char *certificates_path(const char *name);

/* Returns settings that use the named certificate and CA. Either name may be NULL. */
struct tls_settings certificates_settings(const char *name, const char *authority);

/* Delivers the pending output of `from` to `to`, `step` bytes at a time, and appends the plaintext to `plain`. Returns
 * 0 or the error of `to`. */
int tls_links_transfer(struct tls_link *from, struct tls_link *to, size_t step, struct buf *plain);

#endif

/* Certificates for tests, in a temporary folder, and two TLS links that talk to each other in memory. */
#ifndef KV_TESTS_SUPPORT_CERTIFICATES_H
#define KV_TESTS_SUPPORT_CERTIFICATES_H

#include "kvcore/tls/tls.h"

struct certificate {
    const char *name;      /* its common name; it is saved with its key as NAME.pem */
    const char *signer;    /* NULL: it is an authority, and signs itself */
    const char *hosts;     /* its subjectAltName: "DNS:a,IP:127.0.0.1"; NULL: none */
    const char *purpose;   /* its extendedKeyUsage; NULL: any */
    int from_day, to_day;  /* counted from today; both 0: valid now */
    const char *file_name; /* in place of NAME */
};

/* Makes the folder, with the authority "ca", which has signed "server" (for localhost and 127.0.0.1) and "client". */
void certificates_begin(void);
void certificates_end(void);

void certificates_make(const struct certificate *certificate);

/* The path of NAME.pem; valid until the next call. */
const char *certificates_path(const char *name);

/* Either may be NULL. */
struct tls_settings certificates_settings(const char *own, const char *authority);

/* Hands all that `from` has to send to `to`, `step` bytes at a time, and appends the plaintext. Returns 0 or the error
 * of `to`. */
int links_pass(struct tls_link *from, struct tls_link *to, size_t step, struct buf *plain);

#endif

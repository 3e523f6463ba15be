/* TLS by OpenSSL: loads certificates, keys and authorities, and makes links (link.h) with them.
 *
 * RENEWAL. Before each new link the files are looked at, and loaded again if one has changed. If that fails, as when a
 * certificate is there before its key, or the new one is out of date, the old ones stay in use. Links that exist go on
 * as they are.
 *
 * Sessions are never resumed, so each connection's certificate is checked against today's date and authorities.
 */
#ifndef KV_TLS_TLS_H
#define KV_TLS_TLS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/tls/link.h"
#include "kvcore/tls/settings.h"

enum tls_side { TLS_CLIENT, TLS_SERVER };

/* The settings are copied. Negative with a sentence in `errmsg`, which names the file. */
int tls_new(const struct tls_settings *settings, enum tls_side side, struct tls **ret_tls, struct errmsg *errmsg);

#endif

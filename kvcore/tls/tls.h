/* Creates TLS contexts with OpenSSL: loads the certificate, key and CAs from which links (link.h) are created.
 *
 * Renewal: before each new link the files are checked, and reloaded if any has changed. If the reload fails, for
 * example because a certificate was installed before its key or is outside its validity period, the old files stay in
 * use. Existing links are not affected.
 *
 * Session resumption is disabled, so every connection's certificate is verified against the current time and CAs.
 */
#ifndef KV_TLS_TLS_H
#define KV_TLS_TLS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/tls/link.h"
#include "kvcore/tls/settings.h"

enum tls_side { TLS_CLIENT, TLS_SERVER };

/* Creates a context from a copy of the settings. On failure, returns a negative code and a message that names the
 * file. */
int tls_new(const struct tls_settings *settings, enum tls_side side, struct tls **ret_tls, struct errmsg *errmsg);

/* Copies the loaded files into the settings' backup_fds, if there are any. A reload does that too, but tls_new does
 * not, so that the caller can try the files first. */
void tls_save_backups(struct tls *tls);

/* Keeps OpenSSL usable by other threads while the process exits. Call this before any other use of OpenSSL. */
void tls_disable_cleanup_at_exit(void);

#endif

/* The status page of kvcored, kvsentinel, kvproxy and kvfs: `/`, the files that it loads, and /status.json.
 *
 * The status comes from one collector (kvcore/status/collector.h), which all viewers share. It starts with the first
 * request for /status.json and stops a few seconds after the last, so it costs nothing without a viewer.
 */
#ifndef KV_PAGE_PAGE_H
#define KV_PAGE_PAGE_H

#include "kvcore/http/http.h"
#include "kvcore/net/socket_address.h"

struct page;

/* Adds the page's routes to `server`. Copies `store`, from which the collector discovers the daemons and whose login it
 * uses. Returns -ENOMEM and sets `errmsg` on failure. */
int page_new(uv_loop_t *loop, struct http_server *server, const struct address *store, struct page **ret_page,
             struct errmsg *errmsg);

/* Makes the page poll its own process without TLS if page_new got a loopback address, which the process's certificate
 * need not name. Call this only if the process accepts plaintext on loopback. */
void page_skip_tls_on_loopback(struct page *page);

/* Call this after http_server_free. Accepts NULL. */
void page_free(struct page *page);

/* Builds the address at which this process reaches its own TCP listener. */
void page_address_of_listener(const union socket_address *bound, const struct login *login,
                              struct address *ret_address);

/* Builds the address of the Unix socket `path`, or of `path`/`name` if `name` is not NULL. */
void page_address_of_socket(const char *path, const char *name, const struct login *login, struct address *ret_address);

#endif

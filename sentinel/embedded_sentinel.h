/* Runs a sentinel inside another program, with its shared state replicated by the built-in Paxos rather than etcd. The
 * sentinel has its own thread and event loop, so that neither side waits for the other's disk I/O or slow requests.
 */
#ifndef KV_SENTINEL_EMBEDDED_SENTINEL_H
#define KV_SENTINEL_EMBEDDED_SENTINEL_H

#include "kvcore/base/errmsg.h"
#include "sentinel/core/settings.h"
#include "sentinel/core/summary.h"

struct embedded_sentinel;

/* Reads the settings from `path` and starts the sentinel. The password, users and TLS settings default to those in
 * `auth`. The directory defaults to `sentinel` under `dir`, unless `dir` is "". Returns a negative error and sets
 * `errmsg` on failure. */
int embedded_sentinel_new(const char *path, const char *dir, const struct auth_config *auth,
                          struct embedded_sentinel **ret_embedded, struct errmsg *errmsg);

/* Checks what embedded_sentinel_new would read, without starting the sentinel. */
int embedded_sentinel_check(const char *path, const char *dir, const struct auth_config *auth, struct errmsg *errmsg);

/* Finds the directory that embedded_sentinel_new would use. `ret_dir` has room for `size` bytes. */
int embedded_sentinel_find_dir(const char *path, const char *dir, const struct auth_config *auth, char *ret_dir,
                               size_t size, struct errmsg *errmsg);

/* Like embedded_sentinel_new, but with settings built by the caller, which are copied. */
int embedded_sentinel_start(const struct settings *settings, struct embedded_sentinel **ret_embedded,
                            struct errmsg *errmsg);

/* Returns the sentinel's state of at most a second ago, without waiting for its thread. */
void embedded_sentinel_summarize(struct embedded_sentinel *embedded, struct summary *ret_summary);

/* Sets down-after for the shards without a monitor section. Does not wait for the sentinel's thread. */
void embedded_sentinel_set_down_after(struct embedded_sentinel *embedded, uint32_t down_after_ms);

/* Stops the sentinel and joins its thread. Accepts NULL. */
void embedded_sentinel_free(struct embedded_sentinel *embedded);

#endif

/* Loads an RDB file or an AOF into a private server: the valkey-server or redis-server in $PATH. The server listens
 * only on a Unix socket in a temporary directory, and saves nothing.
 */
#ifndef KV_CLI_COPY_REDIS_LOADER_H
#define KV_CLI_COPY_REDIS_LOADER_H

#include "kvcore/cli/copy/redis_file.h"
#include "kvcore/cli/copy/temp_process.h"

#include <stdint.h>

enum { REDIS_LOADER_DATABASES = 4096 }; /* the server rejects a file with a higher database */

struct redis_loader {
    struct temp_process process;
    char program[PATH_MAX], socket[PATH_MAX];
    bool has_keys[REDIS_LOADER_DATABASES];
    uint64_t expired_keys; /* that the server has reported as dropped from an RDB file */
};

/* Returns 0 when a server has loaded the whole file without an error. Tries both servers, because each has formats that
 * the other cannot read. */
int redis_loader_start(struct redis_loader *loader, const struct redis_file *file, struct errmsg *errmsg);

/* Returns 0 while the server runs, and afterwards an error with the cause. */
int redis_loader_check(const struct redis_loader *loader, struct errmsg *errmsg);

/* Ends the server and removes its files. */
void redis_loader_stop(struct redis_loader *loader);

#endif

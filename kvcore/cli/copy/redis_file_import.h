/* `kv import dump.rdb`: loads Redis data files into a private server, and imports each database from that server. */
#ifndef KV_CLI_COPY_REDIS_FILE_IMPORT_H
#define KV_CLI_COPY_REDIS_FILE_IMPORT_H

#include "kvcore/cli/copy/redis_file.h"
#include "kvcore/cli/copy/redis_import.h"

enum { REDIS_ALL_DATABASES = -1 };

struct redis_file_source {
    struct redis_file file;
    const char *name; /* as the user has typed it */
    int db;           /* or REDIS_ALL_DATABASES */
};

/* Like redis_import_run, but sets options->url. Writes nothing unless the whole file has been loaded and each database
 * has a target. Exits the process if the private server ends during the copy. */
int redis_file_import_run(struct copy *copy, const struct redis_file_source *source,
                          struct redis_import_options *options);

#endif

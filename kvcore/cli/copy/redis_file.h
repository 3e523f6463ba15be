/* Recognizes the files in which a Redis or Valkey persists its data, and prepares them for a private server.
 *
 * Only names and the first bytes are examined. The server parses and validates the rest.
 */
#ifndef KV_CLI_COPY_REDIS_FILE_H
#define KV_CLI_COPY_REDIS_FILE_H

#include "kvcore/base/errmsg.h"

#include <limits.h>

/* The names in the private server's directory. */
#define REDIS_FILE_RDB_NAME      "dump.rdb"
#define REDIS_FILE_AOF_NAME      "appendonly.aof"
#define REDIS_FILE_AOF_DIRECTORY "appendonlydir"

enum redis_file_kind {
    REDIS_FILE_RDB,
    REDIS_FILE_AOF,      /* a single file as before Redis 7, possibly with an RDB preamble */
    REDIS_FILE_MANIFEST, /* lists the files of an append-only directory */
};

struct redis_file {
    enum redis_file_kind kind;
    char path[PATH_MAX]; /* absolute */
};

/* Returns 1 if `path` is an RDB file, an AOF, an append-only directory or its manifest, and 0 if it is anything else or
 * unreadable. Returns a negative error if it is only part of an AOF, or a directory with several. */
int redis_file_identify(const char *path, struct redis_file *ret_file, struct errmsg *errmsg);

/* Returns whether the file is in the directory of a cluster node. The file itself does not always record that. */
bool redis_file_is_from_cluster(const struct redis_file *file);

/* Returns whether the file is a manifest that lists no incremental file. A rewrite with `appendonly no` writes such a
 * manifest, but it may also have lost its end. */
bool redis_file_lacks_increment(const struct redis_file *file);

/* Makes the data available in `directory`. An AOF is copied, because the server appends to it. An RDB file is linked,
 * because the server never opens it for writing. */
int redis_file_stage(const struct redis_file *file, const char *directory, struct errmsg *errmsg);

#endif

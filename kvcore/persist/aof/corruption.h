/* The types through which readers of logs and snapshots report progress and corruption. */
#ifndef KV_PERSIST_AOF_CORRUPTION_H
#define KV_PERSIST_AOF_CORRUPTION_H

#include <stdint.h>

enum { LOG_NAME_BYTES = 64 }; /* longest file name in a data directory, including the NUL */

/* A progress callback, called periodically in the reading thread. */
struct log_progress {
    void (*on_progress)(struct log_progress *progress, uint64_t done_bytes, uint64_t total_bytes);
};

/* Describes the first corruption found in a file. */
struct log_corruption {
    char file[LOG_NAME_BYTES];
    uint64_t offset;      /* file offset of the corrupt block or record */
    uint64_t valid_after; /* number of valid records (log) or blocks (snapshot) after it */
    char text[160];       /* human-readable reason */
};

#endif

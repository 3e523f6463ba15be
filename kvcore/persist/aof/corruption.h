/* What reading a data directory reports: progress and damage. */
#ifndef KV_PERSIST_AOF_CORRUPTION_H
#define KV_PERSIST_AOF_CORRUPTION_H

#include <stdint.h>

enum { LOG_NAME_BYTES = 64 }; /* longest name of a file in a data directory, with its terminator */

/* Called now and then by the thread that reads. */
struct log_progress {
    void (*on_progress)(struct log_progress *progress, uint64_t done_bytes, uint64_t total_bytes);
};

/* The first damage in a file. */
struct log_damage {
    char file[LOG_NAME_BYTES];
    uint64_t offset;         /* offset of the damaged block or record */
    uint64_t records_beyond; /* number of good records (log) or blocks (snapshot) behind it */
    char text[160];          /* "the checksum is wrong", ... */
};

#endif

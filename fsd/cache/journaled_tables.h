/* The tables of a fixed size that describe system calls in progress. Such a call outlives the daemon, so a mount with a
 * journal keeps the tables in the journal's header, and the next daemon continues to use them there.
 *
 * Their layout is part of JOURNAL_VERSION. A zeroed struct is empty.
 */
#ifndef KV_FSD_CACHE_JOURNALED_TABLES_H
#define KV_FSD_CACHE_JOURNALED_TABLES_H

#include "fsd/cache/pending_names.h"
#include "fsd/cache/recent_resizes.h"

struct journaled_tables {
    struct recent_resizes resizes;
    struct pending_retries retries;
};

#endif

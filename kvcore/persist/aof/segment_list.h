/* Lists the log segments in a data directory. */
#ifndef KV_PERSIST_AOF_SEGMENT_LIST_H
#define KV_PERSIST_AOF_SEGMENT_LIST_H

#include "kvcore/os/disk.h"

struct segment_list {
    uint64_t *first; /* the first index of each segment, ascending */
    size_t count, capacity;
    int rc;
};

/* Fills a zeroed list. The caller frees list->first, even on failure. Returns -errno or -ENOMEM on failure. */
int segment_list_read(struct disk *disk, struct segment_list *list);

#endif

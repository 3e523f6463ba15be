/* Takes the copies that twins_defer_copies has left out from the mount's cache (fsd/cache/twins.h). Call these
 * functions before the cache sees the event, which changes or drops its blocks. */
#ifndef KV_FSD_REQUEST_CACHED_TWINS_H
#define KV_FSD_REQUEST_CACHED_TWINS_H

#include "fsd/state/fs.h"

void cached_twins_on_direct_write(struct fs *fs, uint64_t id, uint64_t offset, uint64_t size);
void cached_twins_on_recall(struct fs *fs, uint64_t id);

#endif

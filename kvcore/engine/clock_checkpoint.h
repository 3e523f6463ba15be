/* The file `timeline` in the data directory: the anchor by which a restart goes on with the timeline that keys expire
 * by (kvcore/store/state/expiry_clock.h). docs/reference/formats.md has the bytes.
 *
 * The file is written at each start, and when somebody has set the wall clock. It is not synced: after a reboot, when
 * it may be missing or torn, the wall clock alone has to do.
 */
#ifndef KV_ENGINE_CLOCK_CHECKPOINT_H
#define KV_ENGINE_CLOCK_CHECKPOINT_H

#include "kvcore/os/disk.h"
#include "kvcore/store/state/expiry_clock.h"

#define ANCHOR_NAME "timeline"

/* False: there is no sound file. */
bool anchor_load(struct disk *disk, struct expiry_checkpoint *ret_anchor);

/* Failures are ignored, as an anchor that is lost. */
void anchor_save(struct disk *disk, const struct expiry_checkpoint *anchor);

#endif

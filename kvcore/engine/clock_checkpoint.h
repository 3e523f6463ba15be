/* Loads and saves the file `timeline` in the data directory. It is a checkpoint of the expiry clock
 * (expiry_clock.h), from which that clock continues after a restart. docs/dev/formats.md specifies
 * the file.
 *
 * The file is written at each start, and whenever the wall clock has been set. It is not synced: after a reboot it may
 * be missing or torn, and the store then relies on the wall clock alone.
 */
#ifndef KV_ENGINE_CLOCK_CHECKPOINT_H
#define KV_ENGINE_CLOCK_CHECKPOINT_H

#include "kvcore/engine/clock_steps.h"
#include "kvcore/os/disk.h"
#include "kvcore/store/state/expiry_clock.h"

#define CLOCK_CHECKPOINT_NAME "timeline"

/* Loads the checkpoint. Returns false if the file is missing or invalid. */
bool clock_checkpoint_load(struct disk *disk, struct expiry_checkpoint *ret_checkpoint, struct clock_steps *ret_steps);

/* Saves the checkpoint. Errors are ignored, because the store tolerates a lost checkpoint. */
void clock_checkpoint_save(struct disk *disk, const struct expiry_checkpoint *checkpoint,
                           const struct clock_steps *steps);

#endif

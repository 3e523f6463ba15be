/* Renders a report of `kv top MOUNTPOINT`, which is the object that --json prints. No I/O. */
#ifndef KV_CLI_TOP_MOUNT_FRAME_H
#define KV_CLI_TOP_MOUNT_FRAME_H

#include "kvcore/cli/top/frame.h"

/* Like frame_render. Notes and hints get the space first. */
void mount_frame_render(const json_t *report, struct frame_size size, bool has_color, struct buf *out);

#endif

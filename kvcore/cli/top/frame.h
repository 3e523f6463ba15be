/* Renders a status (kvcore/status/collector.h) as one frame of `kv top`. No I/O. */
#ifndef KV_CLI_TOP_FRAME_H
#define KV_CLI_TOP_FRAME_H

#include "kvcore/base/buf.h"

#include <jansson.h>

struct frame_size {
    int width;
    int height; /* 0 for output that is not a terminal: nothing is left out, and findings are not wrapped */
};

/* Appends at most `size.height` lines to `out`, each with a newline. Findings and members get the space first. */
void frame_render(const json_t *status, struct frame_size size, bool has_color, struct buf *out);

#endif

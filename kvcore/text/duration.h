/* Parses durations as people type them: "10" (seconds), "10s", "500ms", "1.5h", "1h30m", "1d". */
#ifndef KV_TEXT_DURATION_H
#define KV_TEXT_DURATION_H

#include <stdint.h>

/* Returns milliseconds, 0 or more. -EINVAL: not a duration, or too long for an int64_t. */
int duration_parse(const char *text, int64_t *ret_ms);

#endif

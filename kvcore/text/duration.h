/* Parses and formats human-readable durations: "10" (seconds), "10s", "500ms", "1.5h", "1h30m", "1d". */
#ifndef KV_TEXT_DURATION_H
#define KV_TEXT_DURATION_H

#include <stdint.h>

/* Converts to non-negative milliseconds. Returns -EINVAL if the text is invalid or the value overflows an int64_t. */
int duration_parse(const char *text, int64_t *ret_ms);

/* A duration with two or three digits and one unit, such as "0.5us", "12ms", "9.8s" or "36h". */
struct duration_text {
    char text[24];
};
struct duration_text duration_format(double us);

#endif

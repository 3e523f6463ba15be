/* Decides which mount options would clearly save a program's time, from its calls alone. No I/O. */
#ifndef KV_CLI_TOP_HINTS_H
#define KV_CLI_TOP_HINTS_H

#include <jansson.h>

/* Returns a new array of objects with `option`, `program`, `text` and `cost`. `window` is from profile_sum_window.
 * `config` and `stats` have the lines of the mount's control files as strings. */
json_t *hints_find(json_t *window, const json_t *config, const json_t *stats);

#endif

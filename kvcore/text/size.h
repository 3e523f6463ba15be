/* Parses human-readable sizes. */
#ifndef KV_TEXT_SIZE_H
#define KV_TEXT_SIZE_H

#include <stdint.h>

/* Parses "512mb", "4G", "1.5 GiB" or "1000": a number, optionally followed by k, m, g or t (powers of 1024) and by b or
 * ib. Returns false if the text is not a size. */
bool size_parse(const char *text, uint64_t *ret_bytes);

#endif

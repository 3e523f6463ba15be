/* The glob patterns of KEYS, SCAN and CONFIG GET: '*', '?', classes such as [a-z] and [^abc], and '\' to quote a byte.
 * Wildcards also match '/'. Every pattern is valid; the end of the pattern closes an open class.
 *
 * Matching never backtracks. For each byte of the text it takes one step per 64 elements of the pattern, so at most 16.
 */
#ifndef KV_RESP_GLOB_H
#define KV_RESP_GLOB_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"

enum { RESP_GLOB_WORDS = RESP_PATTERN_BYTES_MAX / 64 + 1 };

/* A compiled pattern. It has 32 KiB, of which a usual pattern touches 2 KiB, and needs no initialization or cleanup. */
struct resp_glob {
    struct bytes prefix; /* the literal bytes that every match starts with; borrowed from the pattern */
    bool is_prefix_only; /* the pattern is the prefix and '*' */
    size_t elements, words;
    uint64_t loops[RESP_GLOB_WORDS];
    uint64_t steps[256 * RESP_GLOB_WORDS];
};

/* Borrows the pattern. Returns -E2BIG if it has more than RESP_PATTERN_BYTES_MAX after its literal prefix. */
int resp_glob_compile(struct resp_glob *glob, struct bytes pattern);

bool resp_glob_match(const struct resp_glob *glob, struct bytes text);

#endif

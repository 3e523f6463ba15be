/* Refuses a value that a person has given, with a sentence that says why. */
#ifndef KV_BASE_WHY_H
#define KV_BASE_WHY_H

#include <stddef.h>

/* Writes the sentence to `why`, and returns -EINVAL. */
int why_invalid(char *why, size_t why_bytes, const char *format, ...) __attribute__((format(printf, 3, 4)));

#endif

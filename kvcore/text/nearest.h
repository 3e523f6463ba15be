/* Finds the name that a mistyped word most likely means, for "did you mean" in an error message. */
#ifndef KV_TEXT_NEAREST_H
#define KV_TEXT_NEAREST_H

#include <stddef.h>

/* Start with {.word = WORD}, call nearest_consider for each valid name, and read `name`. */
struct nearest {
    const char *word; /* ends at '=' or NUL, so it may be NAME=VALUE */
    const char *name; /* borrowed; NULL while no name is close enough */
    size_t distance;
};

/* Keeps `name` if it is closer than all earlier names. A name is close enough if at most a third of the letters are
 * wrong, or if it starts with the word. Letter case and the difference between '-' and '_' do not count. */
void nearest_consider(struct nearest *nearest, const char *name);

#endif

/* A small model checker. It visits every state breadth first, so that a violation comes with a shortest trace. */
#ifndef KV_TESTS_SIM_MODELS_SEARCH_H
#define KV_TESTS_SIM_MODELS_SEARCH_H

#include <stddef.h>

struct search;

/* Checks a state, and calls search_step for each possible transition. */
typedef void search_expand(struct search *search, const void *state);

struct search_result {
    const char *violation; /* NULL if there is none */
    size_t states;
};

/* States are compared byte by byte. With `traces`, prints the trace of a violation. */
struct search_result search_run(const void *first, size_t state_bytes, search_expand *expand, bool traces);

/* Adds a transition to `next`. `actor` and `action`, a string literal, describe it in traces. */
void search_step(struct search *search, const void *next, unsigned actor, const char *action);
/* Returns whether any transition has left the state that is being expanded. */
bool search_has_stepped(const struct search *search);
/* Reports that the state being expanded violates an invariant. */
void search_fail(struct search *search, const char *violation);

#endif

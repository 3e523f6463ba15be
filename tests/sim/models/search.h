/* Visits every state of a small model, breadth first, so that a violation comes with a shortest history. */
#ifndef KV_TESTS_SIM_MODELS_SEARCH_H
#define KV_TESTS_SIM_MODELS_SEARCH_H

#include <stdbool.h>
#include <stddef.h>

struct search;

/* Checks a state, and calls search_step for each thing that can happen in it. */
typedef void search_expand(struct search *search, const void *state);

struct search_result {
    const char *violation; /* NULL: none */
    size_t states;
};

/* States are compared byte by byte. With `tells` the history of a violation is printed. */
struct search_result search_run(const void *first, size_t state_bytes, search_expand *expand, bool tells);

/* `who` does `what`, a literal, which leads to `next`. */
void search_step(struct search *search, const void *next, unsigned who, const char *what);
/* Has a step led out of the state that is being expanded? */
bool search_has_stepped(const struct search *search);
/* The state that is being expanded must not be. */
void search_fail(struct search *search, const char *violation);

#endif

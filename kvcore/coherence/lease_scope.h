/* A cover: a small set of areas that contains every node which a session may have cached, or locked. Pure.
 * kvcore/store/session/exec_cover.c tells what covers are for, and keeps them true.
 *
 * An AREA is one of two things, and both are written as an id:
 *
 *   a slot     all nodes that were created below one top-level name: id_make(slot, 0), which no node has
 *   one node   its id; for the root and what is directly in it, so that `ls /` does not cover the whole store
 *
 * A node's id has the slot of its creation, and never changes. So a node stays in its areas whatever happens to its
 * names: rename, link, unlink. An entry counts as its directory, which changes with it.
 *
 * Rejected: areas by a node's present top-level name. A rename would move a whole subtree into another area, a file
 * with hard links would be in many, and one without a name in none.
 */
#ifndef KV_COHERENCE_LEASE_SCOPE_H
#define KV_COHERENCE_LEASE_SCOPE_H

#include "kvcore/base/code.h"
#include "kvcore/base/id.h"
#include "kvcore/base/limits.h"

struct effect;

/* Zeroed: it covers everything. */
struct cover {
    uint64_t *areas; /* ascending */
    uint32_t count;
    bool bounded; /* false: it covers everything */
};

#define COVER_NOTHING ((struct cover){.bounded = true})

static inline uint64_t cover_slot_area(uint64_t id) { return id_make(id_slot(id), 0); }

/* Frees the cover's memory. It then covers everything. */
void cover_close(struct cover *cover);
/* Beyond COVER_AREAS_MAX, or without memory, the cover grows to everything. */
void cover_add(struct cover *cover, uint64_t area);
void cover_add_all(struct cover *cover, const struct cover *more);

bool cover_has(const struct cover *cover, uint64_t id);
bool cover_equal(const struct cover *a, const struct cover *b);

/* A change of a cover, as the log has it (docs/reference/formats.md). */
enum { COVER_CODE_BYTES_MAX = 1 + VARINT_BYTES_MAX + COVER_AREAS_MAX * (2 + VARINT_BYTES_MAX) };

/* Writes that a cover is replaced by `areas`, or grows by them. Returns the end of what it has written. */
char *cover_encode(char *at, const struct cover *areas, bool replaces);
/* Reads such a change and applies it. If it is invalid, the cover grows to everything. */
void cover_decode(struct cover *cover, struct decode *decode);

enum { FOOTPRINT_AREAS = 4 }; /* a rename changes two directories and two nodes */

/* The areas that one request has changed. Zeroed: unknown, so all. */
struct footprint {
    uint64_t areas[FOOTPRINT_AREAS];
    uint8_t count;
    bool bounded;
};

#define FOOTPRINT_NOTHING ((struct footprint){.bounded = true})

/* Adds a node. Too many nodes become their slots, and too many slots everything. */
void footprint_add(struct footprint *footprint, uint64_t id);
/* Adds the nodes of which a cache must forget something after this applied effect. */
void footprint_add_effect(struct footprint *footprint, const struct effect *effect);

/* May a node be in both? */
bool cover_meets(const struct cover *cover, const struct footprint *footprint);

#endif

/* A lease scope: a compact superset of the inodes that a session may have cached or locked. Scopes are replicated,
 * while the leases and locks themselves are not, so after a restart or failover only requests within a session's scope
 * have to wait for that session. kvcore/store/session/exec_scope.c maintains the scopes. No I/O.
 *
 * A scope is a set of entries, each encoded as an id:
 *
 *   a hash slot   all inodes created under the slot's top-level names: id_make(slot, 0), which is no inode's id
 *   one inode     its id; used for the root and its direct children, so that `ls /` does not cover the whole store
 *
 * An id contains the inode's origin slot and never changes, so rename, link and unlink cannot move an inode out of a
 * scope. A directory entry is represented by its directory, which is modified along with it.
 *
 * Rejected: scopes by an inode's current top-level name. A rename would move a whole subtree to another scope entry, a
 * file with hard links would be in many, and an unlinked file in none.
 */
#ifndef KV_COHERENCE_LEASE_SCOPE_H
#define KV_COHERENCE_LEASE_SCOPE_H

#include "kvcore/base/id.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/varint.h"

struct effect;

/* A zeroed scope is unbounded. */
struct lease_scope {
    uint64_t *entries; /* in ascending order */
    uint32_t count;
    bool bounded; /* if false, the scope contains every inode */
};

#define LEASE_SCOPE_EMPTY ((struct lease_scope){.bounded = true})

static inline uint64_t lease_scope_slot_entry(uint64_t id) { return id_make(id_slot(id), 0); }

/* Frees the scope's memory, and leaves it unbounded. */
void lease_scope_close(struct lease_scope *scope);
/* Adds an entry. The scope becomes unbounded if it would exceed SCOPE_ENTRIES_MAX entries, or if out of memory. */
void lease_scope_add(struct lease_scope *scope, uint64_t entry);
void lease_scope_add_all(struct lease_scope *scope, const struct lease_scope *more);

bool lease_scope_has(const struct lease_scope *scope, uint64_t id);
bool lease_scope_equal(const struct lease_scope *a, const struct lease_scope *b);

/* The maximum size of a scope update in the AOF (docs/dev/formats.md). */
enum { LEASE_SCOPE_ENCODED_BYTES_MAX = 1 + VARINT_BYTES_MAX + SCOPE_ENTRIES_MAX * (2 + VARINT_BYTES_MAX) };

/* Encodes an update that adds the entries of `scope`, or replaces all entries with them. Returns the end of the
 * output. */
char *lease_scope_encode(char *at, const struct lease_scope *scope, bool replaces);
/* Decodes an update and applies it. An invalid update makes the scope unbounded. */
void lease_scope_decode(struct lease_scope *scope, struct decode *decode);

enum { WRITE_SET_ENTRIES_MAX = 4 }; /* a rename modifies two directories and two inodes */

/* The scope entries that one request has modified. A zeroed write set is unbounded: anything may have changed. */
struct write_set {
    uint64_t entries[WRITE_SET_ENTRIES_MAX];
    uint8_t count;
    bool bounded;
};

#define WRITE_SET_EMPTY ((struct write_set){.bounded = true})

/* Adds an inode. On overflow the inodes are widened to their slots, and if these overflow too, the set becomes
 * unbounded. */
void write_set_add(struct write_set *write_set, uint64_t id);
/* Adds the inodes that an applied effect invalidates. */
void write_set_add_effect(struct write_set *write_set, const struct effect *effect);

/* Returns whether an inode may be in both the scope and the write set. */
bool lease_scope_intersects(const struct lease_scope *scope, const struct write_set *write_set);

#endif

/* The settings and users that `kv config set --save` and `kv user` have saved, as text. No I/O.
 *
 *     saved 5f0c2a9e41d7b368 12
 *     set maxmemory 2gb
 *     user app $y$j9T$... write=app
 *
 * The sentinels keep these lines in a register (store_register.h), and each node keeps a copy. The first line has the
 * id of the cluster for which they were saved, or 0, and the generation, which each change increments. The id keeps
 * one cluster from using the lines of another, which a node or the sentinels may still have.
 *
 * A line without a newline may be truncated, and is ignored: `read=/srv` must not be read as `read=/`.
 */
#ifndef KV_TOPOLOGY_SAVED_STATE_H
#define KV_TOPOLOGY_SAVED_STATE_H

#include "kvcore/base/buf.h"

#include <stdint.h>

/* All fields borrow from the text. `line` includes the newline. */
struct saved_entry {
    struct bytes line, kind, name, value;
};

struct saved_version {
    uint64_t cluster, generation; /* both 0 if nothing has ever been saved */
};

/* Takes the next line from `rest`. Returns false at the end. */
bool saved_state_next(struct bytes *rest, struct saved_entry *ret_entry);
/* Finds the first entry with this kind and name. `ret_entry` may be NULL. */
bool saved_state_find(struct bytes text, const char *kind, struct bytes name, struct saved_entry *ret_entry);
bool saved_entry_is(const struct saved_entry *entry, const char *kind);
/* Returns whether the entry is one of the three kinds above, and not another line of the register. */
bool saved_entry_is_state(const struct saved_entry *entry);

struct saved_version saved_state_version(struct bytes text);
/* Returns whether `text` has a generation, and at least one setting or user. */
bool saved_state_has_values(struct bytes text);
/* Returns whether something was saved in `text` for this cluster. A `cluster` of 0 matches any. */
bool saved_state_is_for(struct bytes text, uint64_t cluster);
/* Returns whether a node's copy has changes that the register lacks, as after a single server has got sentinels. */
bool saved_state_is_ahead(struct bytes copy, struct bytes stored, uint64_t cluster);

/* The functions below append to `out`, and return -ENOMEM on failure. */

/* Appends the lines of a register's value that are saved state. */
int saved_state_extract(struct bytes value, struct buf *out);
/* Appends the text that a node uses after it has read the register `stored`. A node that does not know its store yet
 * takes only the settings, which its full sync may need, because the register may be that of an earlier store. */
int saved_state_select(struct bytes copy, struct bytes stored, uint64_t cluster, bool knows_store, struct buf *out);
/* Appends the next generation of `text`. Each line of `changes` adds or replaces an entry, or removes it if its kind
 * begins with '-', as in "-user app". */
int saved_state_edit(struct bytes text, struct bytes changes, uint64_t cluster, struct buf *out);

#endif

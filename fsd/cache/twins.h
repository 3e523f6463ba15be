/* Remembers the pages that the kernel has got of a file, so that the write-back of a mapping never undoes bytes that
 * this host has not seen. Does no I/O, except that it appends to the journal.
 *
 * The kernel writes back whole pages. A page's twin is its contents before the program's stores, so the difference
 * between them is what this host has changed (Keleher et al., "TreadMarks", 1994). What the mount knows of a block
 * decides what happens if the store's block has changed too:
 *
 *   the mount has    when                                         the write-back
 *   the twin         usually; null bytes need no copy             is merged, unless the same byte has changed
 *   only its hash    beyond TWINS_BYTES_MAX, after a crash, or    fails
 *                    if a deferred copy has not been recovered
 *   nothing          the page was cached before the file was      fails if another client has changed any part
 *                    added, partly overwritten without a copy,    of the file
 *                    or is beyond TWINS_GROUPS_MAX
 *
 * A twin that differs from the kernel's page would hide a store of the twin's value. So once a file has been added,
 * everything that puts data into its pages must be recorded. The kernel does not report that it has dropped a page, and
 * need not: the next READ replaces the twin.
 */
#ifndef KV_FSD_CACHE_TWINS_H
#define KV_FSD_CACHE_TWINS_H

#include "kvcore/base/bytes.h"

#include <stdint.h>
#include <sys/queue.h>

enum {
    TWINS_BYTES_MAX = 64 << 20,
    TWINS_EAGER_BYTES = 2 << 20,
    TWINS_GROUPS_MAX = 1 << 20, /* a group has the hashes of 64 KiB, and takes about 200 bytes */
    TWINS_SECTOR_BYTES = 512
};

struct journal;
struct journal_record;

struct twins {
    size_t copy_bytes, copy_bytes_max;
    size_t group_count, group_count_max;
    struct journal *journal; /* borrowed; may be NULL */
    /* The fields below are private. */
    void *files;                     /* tsearch(3) tree */
    TAILQ_HEAD(, twin_group) copied; /* the groups that have copies, least recently recorded first */
    uint64_t zero_hash;
};

void twins_init(struct twins *twins);
/* Accepts a zeroed struct. */
void twins_close(struct twins *twins);

/* Starts to record the file's pages. If memory runs out, here or later, the mount merely knows less of them. */
void twins_add_file(struct twins *twins, uint64_t id);
void twins_remove_file(struct twins *twins, uint64_t id);
bool twins_has_file(const struct twins *twins, uint64_t id);

/* Copies would add half to the cost of streaming through a large file, and only another writer makes them useful. So
 * after this call on a new file, large records beyond TWINS_EAGER_BYTES get only hashes. Call it if the mount's cache
 * has the same data. */
void twins_defer_copies(struct twins *twins, uint64_t id);

/* Reads a block, with null bytes after the end of the file. Any version will do, because its hash is checked. */
struct twins_source {
    bool (*read)(void *user, uint64_t id, uint64_t offset, char *ret_block);
    void *user;
};

/* Makes the deferred copies of a range, before a write replaces it in the source. */
void twins_recover_range(struct twins *twins, uint64_t id, uint64_t start, uint64_t end, struct twins_source source);
/* Likewise for the whole file, whose later copies are not deferred. */
void twins_recover_file(struct twins *twins, uint64_t id, uint64_t file_bytes, struct twins_source source);

/* Records that the kernel has the pieces at `offset`, followed by null bytes up to `size`, and that the store has or
 * will get the same. Does nothing unless the file has been added. */
void twins_record(struct twins *twins, uint64_t id, uint64_t offset, size_t size, const struct bytes *pieces,
                  size_t count);
/* Call this when the mount learns that another client may have written the file. Before Linux 6.16, a drop of the pages
 * does not wait for their write-backs, so the fact is kept until the file is removed. */
void twins_record_foreign_write(struct twins *twins, uint64_t id);
/* Call this if the kernel will zero a range. It drops the whole pages in it, so only the two ends are recorded. */
void twins_record_hole(struct twins *twins, uint64_t id, uint64_t start, uint64_t end);
/* Likewise for a truncation, which zeroes the rest of the last page. */
void twins_record_end(struct twins *twins, uint64_t id, uint64_t file_bytes);

/* The write-back of a mapping. It starts at a page, and ends at a page or at the end of the file. */
struct dirty_pages {
    uint64_t id, offset;
    struct bytes data;
};

/* Records that the store has the changes of a write-back. */
void twins_record_write_back(struct twins *twins, const struct dirty_pages *pages);

/* The part of a write-back from the first sector that may have changed to the last. */
struct changed_span {
    size_t start, end; /* in dirty_pages.data; equal if nothing has changed */
    uint64_t hash;     /* of the blocks that it overlaps, before the change (kvcore/rpc/range_hash.h) */
};

/* Returns false if the mount knows nothing of one of the blocks. */
bool twins_find_changes(const struct twins *twins, const struct dirty_pages *pages, struct changed_span *ret_span);

/* The store's contents at the offset of a write-back. */
struct stored_pages {
    struct bytes data; /* shorter than the write-back only if the file ends there */
    /* No other client has changed the file since the kernel got its pages. A byte that differs from its twin is then
     * from a direct write of this host, which was concurrent with the program's store. */
    bool has_only_own_writes;
    bool may_have_write_back; /* an earlier daemon may have sent it, and no other client the same bytes */
};

/* Writes the stored bytes with this host's changes to `merged`, which is as long as the write-back. Returns false if
 * that could undo a change by another client. */
[[nodiscard]] bool twins_merge(const struct twins *twins, const struct dirty_pages *pages,
                               const struct stored_pages *stored, char *merged);

/* Appends all hashes to the journal. */
void twins_save(const struct twins *twins);
/* Appends the copies too. They are too large to keep there, so only an upgrade passes them on. */
void twins_save_copies(const struct twins *twins);
void twins_restore(struct twins *twins, const struct journal_record *record);

#endif

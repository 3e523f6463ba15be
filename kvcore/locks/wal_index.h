/* The rules by which several hosts use the index of an SQLite database in WAL mode (its file -shm) at once. Only this
 * module knows SQLite's layout. Does no I/O. Sources: https://sqlite.org/walformat.html, and its code.
 *
 * SQLite maps the index, and the kernel writes it back in whole pages. But each byte changes only under its own lock:
 *
 *   bytes             contents                          changed under an exclusive lock on byte
 *   0..95             the header, twice                 120 (write)
 *   96..99, 128..135  the progress of the checkpoint    123 (reader 0), 122 (recovery), or 124 to 127 (restart)
 *   100..103          read mark 0                       122, or 124 to 127
 *   104..119          read marks 1 to 4                 124, 125, 126, 127
 *   120..127          never read or written             -
 *   136..             the tables of frames              120
 *
 * The first 136 bytes are called the head. Each process also has a shared lock on byte 128 (in use). A process that
 * finds no such lock resets the index: it locks that byte exclusively, and truncates the file, usually to 3 bytes.
 *
 * Hosts take turns at a new index (locks.h). Once its header shows the known version, the mount writes a magic value to
 * bytes 120 to 127, and the index is shared until its next reset. The magic is the one fact by which both sides decide.
 * The node lets a mount pass the turn only if the index has it, and that mount follows the rules before a program gets
 * a lock under which it may change such an index. The in-use lock cannot be that fact: a process loses it unnoticed
 * when it closes any descriptor of the file, and the child of a fork never has it. The rules are:
 *
 * 1. A grant drops stale pages, and a write-back stores only the bytes that the mount's exclusive locks guard. The rest
 *    of a page may be older than what another host has stored.
 * 2. The head is captured from write-backs, and published at the unlock. So the header follows its frames and tables,
 *    in one write. That write is the commit for other hosts.
 * 3. The stored header has a flag while the write lock is held. The next writer that finds the flag invalidates the
 *    header, and SQLite rebuilds the index from the WAL. SQLite ignores a failed unlock, so it may have reported a
 *    commit that was not published. The mount of that commit invalidates the header too, as soon as it can.
 * 4. An exclusive lock on the database counts as all locks on the index, because SQLite then takes none. That is the
 *    case in the last close, and with locking_mode=exclusive. The stored header is invalid until the release, because
 *    the connection may commit and restart the WAL without publishing a header. That also holds for a connection that
 *    starts in that mode, and never opens the index: a host that was cut off may make the index look in use.
 * 5. The kernel gets the first page only after it has dropped the older pages of the database, which SQLite may map.
 * 6. A checkpoint is refused once if it may have read a header before its publication. Another host may have begun to
 *    read an older snapshot since the checkpoint has looked at the read marks.
 * 7. Rule 5 also applies to the other pages of the index. A connection starts to read without any system call if its
 *    process has the read lock already, and must not combine a new header with old tables.
 * 8. While a read lock is lost, the database and the WAL cannot be read. A checkpoint may have changed the snapshot.
 * 9. Before a checkpoint gets its lock, the stored head says that it may copy all frames. SQLite's own note of that is
 *    published only at the unlock, and sqlite3_snapshot_open needs it after a checkpoint that never gets there.
 * 10. A process cannot write the WAL or the database without SQLite's lock for that. The child of a fork may believe
 *    that it has one. Rule 1 discards its tables, so it would miss its own frames, and commit or copy wrong pages.
 *
 * Under these rules, no write spans the magic. The node rejects one that does if it may undo another host's change.
 *
 * Two programs that switch a new database to WAL mode at once both read it first, and one then fails without waiting.
 * Round trips make that likely, and some programs react by deleting the database. So a host's first lock on an empty
 * database waits briefly for other hosts.
 *
 * Rejected: letting an exclusive lock exclude all other hosts. Checkpoints and writers would then block each other.
 */
#ifndef KV_LOCKS_WAL_INDEX_H
#define KV_LOCKS_WAL_INDEX_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

enum { WAL_HEAD_BYTES = 136 };

/* SQLite's locks, as a set of bits. */
enum wal_lock {
    WAL_WRITE = 1 << 0,
    WAL_CHECKPOINT = 1 << 1,
    WAL_RECOVER = 1 << 2,
    WAL_READER_0 = 1 << 3,
    WAL_MARKS = 15 << 4,
    WAL_IN_USE = 1 << 8,
    WAL_RESTART = 1 << 9,   /* all four marks at once */
    WAL_DATABASE = 1 << 10, /* the range in the database that every connection locks */
    WAL_READERS = WAL_READER_0 | WAL_MARKS,
    WAL_WRITERS = WAL_WRITE | WAL_DATABASE,          /* SQLite writes the WAL under either */
    WAL_CHECKPOINTERS = WAL_READER_0 | WAL_DATABASE, /* likewise the database */
};

/* A write to the index. */
struct wal_write {
    uint64_t offset;
    struct bytes data;
};

/* --- the layout --- */

/* Return the locks that a range of the index or of the database overlaps. `last` is inclusive. */
unsigned wal_index_locks_in(uint64_t start, uint64_t last);
unsigned wal_index_database_locks_in(uint64_t start, uint64_t last);
/* Return whether the range has only bytes that SQLite locks in an index, or is its lock on a database. */
bool wal_index_is_lock_range(uint64_t start, uint64_t last);
bool wal_index_is_database_range(uint64_t start, uint64_t last);
/* Returns whether the range has only bytes that SQLite locks in a database. */
bool wal_index_is_within_database_bytes(uint64_t start, uint64_t last);
/* Returns the start with which a lost lock is recorded. That table has no modes, so an exclusive lock on a database is
 * extended to the pending byte, which precedes it. */
uint64_t wal_index_encode_mode(uint64_t start, uint64_t last, bool is_shared);
/* Returns whether such a recorded range has the pending byte. A shared lock has it only for a moment. */
bool wal_index_shows_exclusive_mode(uint64_t start, uint64_t last);
/* Returns whether a program that gets this lock may change an index without resetting it first. */
bool wal_index_lock_allows_changes(uint64_t start, uint64_t last, bool is_shared);
/* Returns whether the downgrade of these locks in a file of this size is the last step of a reset. */
bool wal_index_is_reset(unsigned locks, bool has_index_name, uint64_t file_bytes);

/* The names of the index and the WAL are that of the database with a suffix. */
#define WAL_INDEX_SUFFIX "-shm"
#define WAL_LOG_SUFFIX   "-wal"
/* Returns the prefix of `name` that names the database. It is empty if `name` lacks the suffix. */
struct bytes wal_index_database_name(struct bytes name, const char *suffix);

/* `head` is the start of the stored file, and may be short. */
bool wal_index_has_magic(struct bytes head);
bool wal_index_has_known_version(struct bytes head);
struct wal_write wal_index_make_magic(void);
struct wal_write wal_index_make_invalidation(void);

/* --- the node's view of a shared index --- */

/* The locks on an index, from the point of view of one session. */
struct wal_users {
    unsigned own, own_exclusive, others;
};

/* Returns whether a write has the bytes on both sides of the magic, as the write-back of the whole first page does. */
bool wal_index_is_whole_page(struct wal_write write);
/* Returns whether the node must reject a session's write. `head` is the start of the stored file, and may be short. */
bool wal_index_rejects_write(struct bytes head, struct wal_users users, struct wal_write write);

/* --- one mount's view of a shared index --- */

/* A zeroed struct has captured nothing. In the functions below, `held` is the mount's exclusive locks. */
struct wal_index {
    char head[WAL_HEAD_BYTES];
    unsigned captured;         /* the locks whose bytes are in `head` */
    unsigned stale;            /* the locks that are newer than the kernel's first page */
    bool has_new_header;       /* `head` has a header that the store lacks */
    bool is_damaged;           /* the result of a restart or a recovery was not published */
    bool is_checkpoint_unsafe; /* see rule 6 */
    bool has_wrong_page;       /* the kernel's first page has bytes that will never be published */
};

/* Call this for each grant. `granted` is its exclusive locks, which `held` includes. Returns whether the grant needs
 * wal_index_begin_write. */
bool wal_index_on_grant(struct wal_index *index, unsigned held, unsigned granted);
/* Rules 3 and 4. Returns the write that must reach the store before the grant ends. `stored` is a whole head. */
struct wal_write wal_index_make_flag(unsigned granted, const char *stored);
/* Call this when that write has succeeded. */
void wal_index_begin_write(struct wal_index *index, unsigned granted, const char *stored);
/* Rule 9. Returns the write that must reach the store before the grant of a checkpoint ends. It borrows from `stored`,
 * which is a whole head. */
struct wal_write wal_index_make_attempt(const char *stored);
/* Rule 1. Returns whether the grant must wait until the kernel has dropped its pages. */
bool wal_index_end_grant(struct wal_index *index, unsigned granted, bool has_pages, bool are_pages_current);
/* Rule 6. Call this before an exclusive request for these locks, once the first page is written back. */
bool wal_index_take_refusal(struct wal_index *index, unsigned requested);

/* Rules 1 and 2. Takes the head from a write-back. Returns how many leading bytes of `data` must not be stored. */
size_t wal_index_capture(struct wal_index *index, unsigned held, uint64_t offset, struct bytes data);
/* Call this when the first page is requested from the store. */
void wal_index_on_page_request(struct wal_index *index);
/* Turns the stored head into the one that the kernel must get. */
void wal_index_overlay(const struct wal_index *index, unsigned held, char *head);

/* Call this before the `ended` locks are released. Returns those for which the head must be published. */
unsigned wal_index_begin_release(struct wal_index *index, unsigned held, unsigned ended);
/* Returns the first write of that publication at or after `offset`, with its data in `scratch`. It is empty at the
 * end. */
struct wal_write wal_index_next_write(const struct wal_index *index, unsigned due, uint64_t offset,
                                      char scratch[WAL_HEAD_BYTES]);
/* Call this when all those writes have succeeded. */
void wal_index_end_release(struct wal_index *index, unsigned due);
/* Call this instead if the locks end without a complete publication. */
void wal_index_skip_release(struct wal_index *index, unsigned ended);

#endif

/* Finds the three files of an SQLite database in WAL mode, and the mount's locks on them (kvcore/locks/wal_index.h).
 * Does no I/O.
 *
 * A grant of the in-use lock pairs an index with its database and its WAL, which the program has opened just before.
 * So does the read lock of a connection that may not write the index. The pair lasts while the mount has such a lock,
 * or has lost it. That of a shared index also lasts while its files are open. A connection that starts with
 * locking_mode=exclusive has no index, and only its WAL is found by name.
 */
#ifndef KV_FSD_LOCKS_WAL_FILES_H
#define KV_FSD_LOCKS_WAL_FILES_H

#include "fsd/locks/lock_release.h"

/* Returns the locks on an index that a request names, or 0 if it has other bytes too. */
unsigned wal_files_locks_of(const struct kv_request *request);
/* Returns the locks that a request overlaps, on the index or the database of `index`. */
unsigned wal_files_overlap(const struct open_inode *index, const struct kv_request *request);

/* Return whether the request is one of SQLite's on a database, or its exclusive lock. */
bool wal_files_is_on_database(const struct kv_request *request);
bool wal_files_is_exclusive_on_database(const struct kv_request *request);

bool wal_files_has_index_name(const struct lock_release *release, uint64_t id);
/* Looks for the database and the WAL beside the index. Returns false unless both are open, and the database is locked.
 */
bool wal_files_pair(struct lock_release *release, struct open_inode *index);
/* Returns whether the owner of a request for an index has locked a database that is no longer beside it. */
bool wal_files_has_replaced_database(const struct lock_release *release, const struct kv_request *request);
/* Returns the index if the mount follows the rules for the file, or NULL. It does so from a grant that finds the magic
 * until a reset or the file's last RELEASE, whatever locks it has. `release` may be NULL, also in the next function. */
struct open_inode *wal_files_find_shared(const struct lock_release *release, uint64_t id);
/* Returns the index whose database or WAL the file is, or NULL. The index need not be shared. */
struct open_inode *wal_files_find_index_of(const struct lock_release *release, uint64_t id);

/* Returns the database on which the mount has SQLite's lock or has lost it, if the file is its WAL. Otherwise 0. */
uint64_t wal_files_find_database_of(const struct lock_release *release, uint64_t log_id);
/* Returns whether the file is such a database, and its WAL is open. */
bool wal_files_has_log(const struct lock_release *release, uint64_t database_id);
/* Returns whether the file is a database or a WAL that SQLite is using. `release` may be NULL. */
bool wal_files_is_data(const struct lock_release *release, uint64_t id);
/* Returns whether the file is an index, or a database on which the mount has SQLite's lock, in any journal mode. */
bool wal_files_is_used_by_sqlite(const struct lock_release *release, uint64_t id);
/* Puts the name that the database's index would have into `name`, and returns its directory. Returns 0 on failure. */
uint64_t wal_files_name_index(const struct lock_release *release, uint64_t database_id, struct buf *name);

/* Returns the mount's exclusive locks on the index and its database. */
unsigned wal_files_held(const struct lock_release *release, const struct open_inode *index);
/* Returns those that an unlock or a downgrade ends. */
unsigned wal_files_ended(const struct lock_release *release, const struct open_inode *index,
                         const struct kv_request *request);
/* Returns whether the close of a descriptor of the handle `fh` must not make this POSIX unlock. `release` may be NULL.
 */
bool wal_files_keeps_locks(const struct lock_release *release, const struct kv_request *unlock, uint64_t fh);
/* Returns whether the caller may be a thread of the process `pid`, which is 0 if it is unknown. */
typedef bool wal_files_is_caller(void *caller, uint32_t pid);
/* Rule 10. Returns false if the file is the database or the WAL of a shared index, and the caller's process lacks the
 * lock under which SQLite writes it. `release` may be NULL. */
bool wal_files_allows_write(const struct lock_release *release, uint64_t id, wal_files_is_caller *is_caller,
                            void *caller);
/* Returns whether the owner of a request has lost the lock of a writer in its range. */
bool wal_files_has_lost_writer(const struct lock_release *release, const struct open_inode *index,
                               const struct kv_request *request);
/* Returns whether any owner has the in-use lock, or has lost it. */
bool wal_files_has_user(const struct lock_release *release, uint64_t id);
/* Returns the locks that other owners than that of the request have on its index, in either mode. */
unsigned wal_files_held_by_others(const struct lock_release *release, const struct kv_request *request);
/* Returns whether a process that has lost its locks may still change the index: it is in a transaction, or has had an
 * exclusive lock on the database. */
bool wal_files_has_lost_transaction(const struct lock_release *release, uint64_t id);
/* Returns whether a write-back of the file is safe despite lost locks, because their owners can no longer change it. */
bool wal_files_allows_write_back(const struct lock_release *release, uint64_t id);
/* Rule 8. Returns whether the file is a database or a WAL for which a read lock is lost. `release` may be NULL. */
bool wal_files_has_lost_reader(const struct lock_release *release, uint64_t id);

/* Call this after each change of open_inode.wal. */
void wal_files_record(const struct open_files *files, const struct open_inode *index);
/* Appends all indexes to the journal, after their handles. */
void wal_files_save(const struct open_files *files);
void wal_files_restore(struct open_files *files, const struct journal_record *record);

#endif

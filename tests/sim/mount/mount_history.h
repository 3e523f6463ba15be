/* Records every past state of the store's names and inodes, and checks the results of calls against them.
 *
 * A call may return the state after the last write to that name or inode that returned before the call began, or any
 * later state. Each attribute, cell and listed name is checked separately, because no call is atomic across them.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_HISTORY_H
#define KV_TESTS_SIM_MOUNT_MOUNT_HISTORY_H

#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_sim.h"

enum { DIR_NAMES = 2, FILE_NAMES = 4, NAMES = FILE_NAMES + DIR_NAMES };

/* The paths of the files, and then of their directories. */
extern const char *const past_paths[NAMES];

static inline unsigned past_dir_of(unsigned name) { return FILE_NAMES + name / (FILE_NAMES / DIR_NAMES); }

struct store;

/* A call of a program. */
struct observer {
    const struct host *host;
    const char *call;
    uint64_t start;            /* from past_tick */
    enum mount_violation kind; /* if set, replaces the kind of any violation */
};

/* A call that changes an inode through a mount. */
struct local_change {
    const struct host *host;
    uint64_t start, end;
    char value; /* of the written cells, or 0 */
    struct local_change *older;
};

void past_attach(struct store *store);
/* Returns a number that is larger at each call. */
uint64_t past_tick(void);
const char *past_label(uint64_t id);
/* These return the current state in the store, or 0. */
uint64_t past_id_of(unsigned name);
unsigned past_size_of(uint64_t id);

/* The caller sets `end` when the call returns. */
struct local_change *past_begin_change(const struct observer *writer, uint64_t id, char value);
/* These record that the host's writes during the call have returned: those to an inode, those to a name, or the last.
 * The kernel's locks ensure that none of them belongs to a call that is still in progress. */
void past_acknowledge_inode(const struct observer *writer, uint64_t id);
void past_acknowledge_name(const struct observer *writer, unsigned name);
void past_acknowledge_last(const struct observer *writer);
/* Records that all writes so far have returned, including those that a crash has failed. */
void past_acknowledge_all(void);
/* Call this when a rename has succeeded, even if the store had nothing to change. */
void past_record_rename(const struct observer *writer, unsigned target);

/* Returns the tick of the last write to the name or to its inode. */
uint64_t past_last_change(unsigned name);
bool past_has_written(const struct host *host);
/* Returns whether the observer's host has changed the inode. */
bool past_has_changed(const struct observer *observer, uint64_t id);

/* `id` is 0 for a missing name. */
void past_check_name(const struct observer *observer, unsigned name, uint64_t id);
void past_check_listing(const struct observer *observer, uint64_t dir, const struct vfs_listing *listing);
/* `mask` consists of STATX_*. */
void past_check_attrs(const struct observer *observer, const struct fuse_attr *attr, unsigned mask);
void past_check_executable(const struct observer *observer, uint64_t id, bool is_executable);
void past_check_cells(const struct observer *observer, uint64_t id, const struct cells *cells);
/* Checks that the cells of an append were adjacent in the store. */
void past_check_append(const struct observer *observer, uint64_t id, char value, unsigned count);
/* Checks that the store has executed an append at most once. */
void past_check_single_append(const struct observer *observer, uint64_t id, char value, unsigned count);
/* Checks that the store has executed a write. */
void past_check_stored(const struct observer *observer, uint64_t id, char value);

#endif

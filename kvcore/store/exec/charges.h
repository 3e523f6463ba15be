/* Admission for directory limits (kvcore/tree/dir_limit.h). Internal to the store.
 *
 *   handler ──> exec_charge, for each target ──> exec_admit ──> charges_check ──> one sum for each limit
 *
 * Before it calls exec_admit, a handler names each directory in which it will add bytes. exec_admit sums these charges
 * for every limit above them. If a sum does not fit, the store evicts below that limit, and the handler runs again
 * (eviction.h). A request that adds nothing has no charge, so deletes always work.
 *
 * A charge is an upper bound, and is exact for a single write to a file without holes. What a request removes is
 * credited only to the name that replaces it. An unlinked file is below no limit until it is linked.
 */
#ifndef KV_STORE_EXEC_CHARGES_H
#define KV_STORE_EXEC_CHARGES_H

#include "kvcore/store/exec/exec.h"
#include "kvcore/tree/dir_limit.h"
#include "kvcore/tree/file_counts.h"

/* Returns whether the functions below would record anything. */
static inline bool exec_is_charging(const struct exec *exec) { return exec->tree->limits.count && !exec->is_admitted; }

/* Charges `bytes` to `dir` and its ancestors, except for those that contain `from`. Both may be NULL. */
void exec_charge(struct exec *exec, const struct inode *dir, const struct inode *from, uint64_t bytes);
/* Charges `bytes` for each name of the inode. */
void exec_charge_names(struct exec *exec, const struct inode *inode, uint64_t bytes);
/* Charges for a file that will have this size, and will store at most `added` more bytes. */
void exec_charge_value(struct exec *exec, const struct inode *file, uint64_t size, uint64_t added);
/* Charges for a new inode at the looked-up name, and for its missing parents. */
void exec_charge_create(struct exec *exec, const struct lookup_result *lookup, uint32_t type, uint64_t value_bytes);
/* Charges for a name of `inode` that moves from the directory `from` to `dir`, where it replaces `old` or NULL. */
void exec_charge_move(struct exec *exec, const struct inode *inode, const struct inode *from, const struct inode *dir,
                      const struct inode *old);

/* Returns the charge for a new, empty inode in `dir`. */
static inline uint64_t charges_of_new_name(const struct inode *dir, uint32_t type)
{
    return NAME_CHARGE_BYTES + exec_inherited_cost(dir, type);
}

/* Returns the charge for the value of a new file after one write. */
uint64_t charges_of_first_write(uint64_t offset, uint64_t length);

/* For exec_admit: turns the charges into one sum for each limit, and checks them. Returns 0, -ENOMEM, or -ENOSPC after
 * it has set exec->need. */
int charges_check(struct exec *exec);

/* Fails the request because the limit in exec->need has no room. `cause` is an error of eviction_free_memory, or
 * -EAGAIN for a script. Returns -EDQUOT, or for a Redis command -ENOSPC with the cause that becomes OOM. */
int charges_reject(struct exec *exec, int cause);

#endif

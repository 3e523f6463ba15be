/* Recognizes the primary region of a Berkeley DB environment, and builds the requests for it. Does no I/O.
 *
 * Since release 4.7, the region begins with these 32-bit words, in the host's byte order (REGENV in dbinc/region.h):
 *
 *   magic, panic, major version, minor version, patch version, random id, signature of the build
 *
 * The creation time follows, as a time_t. The creator writes the magic last, after any recovery. If `panic` is
 * set, an open fails with DB_RUNRECOVERY.
 */
#ifndef KV_FSD_LOCKS_BDB_REGION_H
#define KV_FSD_LOCKS_BDB_REGION_H

#include "kvcore/rpc/request.h"

/* Present on a region. The value is 1 from the start of a host's turn until all its pages are stored, and else 0. */
#define BDB_REGION_XATTR "user.kvfs.bdb-in-use"

enum { BDB_REGION_HEAD_BYTES = 40 };

enum bdb_region_kind { BDB_REGION_NONE, BDB_REGION_NEW, BDB_REGION_READY };

/* `head` is the start of a file. BDB_REGION_NEW has no magic yet, and is recognized for a day after its creation. */
enum bdb_region_kind bdb_region_classify(struct bytes head, int64_t now_s);

/* Returns the exclusive lock that stands for a mount's turn. */
struct kv_request bdb_region_make_turn(uint64_t id);
/* Returns a shared lock that names the process of one handle as a user of the region. */
struct kv_request bdb_region_make_user(uint64_t id, uint64_t fh, uint32_t pid);
/* `condition` is KV_OPT_NX, KV_OPT_XX or 0. */
struct kv_request bdb_region_make_mark(uint64_t id, bool is_in_use, enum kv_option condition);
struct kv_request bdb_region_make_panic(uint64_t id);

#endif

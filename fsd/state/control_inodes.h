/* Recognizes the inodes of .kvfs (fsd/control/control_files.h), which the store does not have. */
#ifndef KV_FSD_STATE_CONTROL_INODES_H
#define KV_FSD_STATE_CONTROL_INODES_H

#include "fsd/cache/lookup_counts.h"
#include "fsd/fuse/kernel_reply.h"
#include "kvcore/rpc/request.h"

enum {
    CONTROL_INO_DIR = 2, /* .kvfs itself */
    /* These have no name there (fsd/notify/replay_gate.h). */
    CONTROL_INO_PLACEHOLDER_FILE = 7,
    CONTROL_INO_PLACEHOLDER_PARENT = 8,
    CONTROL_INO_PLACEHOLDER_DIR = 512, /* the first of these: */
    CONTROL_PLACEHOLDER_DIRS = 512,
};

/* Returns whether the inode number belongs to .kvfs or a file in it. Number 1 is the store's root. */
static inline bool control_inodes_has_ino(uint64_t ino) { return ino > 1 && ino < 1 << 14; }

static inline bool control_inodes_has_ref(const struct kv_ref *ref)
{
    if (ref->kind == KV_REF_KEY)
        return false;
    if (ref->kind == KV_REF_NAME && ref->id == FUSE_ROOT_ID && bytes_equal(ref->name, bytes_of(CONTROL_DIR_NAME)))
        return true;
    return control_inodes_has_ino(ino_of_id(ref->id));
}

/* Returns whether a FUSE request refers to .kvfs or a file in it. */
bool control_inodes_has_call(const struct fuse_in_header *header);

/* Returns whether a store request refers to .kvfs or a file in it. */
static inline bool control_inodes_has_target(const struct kv_request *request)
{
    return control_inodes_has_ref(&request->inode) || control_inodes_has_ref(&request->target);
}

#endif

/* Finds, creates and removes the file that holds a Redis key's value. Internal to the store.
 *
 * Only a regular file is a key. Symlinks are followed, as by the operation `get`. Creating or removing a key may move
 * or free other inodes, so any other struct redis_key must be looked up again afterwards.
 */
#ifndef KV_STORE_REDIS_KEY_H
#define KV_STORE_REDIS_KEY_H

#include "kvcore/store/redis/call.h"

struct redis_key {
    const struct kv_ref *path;
    struct inode *inode; /* the regular file, or NULL if the key is missing */
    bool is_direct;      /* the lookup has followed no symlink */
    bool is_blocked;     /* the key is missing, and lookup.name is a file that must become a directory */
    struct lookup_result lookup;
};

/* Looks up a key. If the path is a directory, the key is that directory's value file, "@value". A special file, or a
 * file in the way of the path, makes the key missing, and is no error. */
int redis_key_find(struct redis_call *call, const struct kv_ref *path, struct redis_key *ret_key);
/* Makes key->lookup describe the name that DEL removes: that of the key's file, or of a final symlink. */
int redis_key_find_name(struct redis_call *call, struct redis_key *key);

/* Fails the command if the missing key cannot be created, for example because a FIFO has its name. */
int redis_key_check_create(struct redis_call *call, const struct redis_key *key);
/* Returns the memory that creating the missing key needs, excluding the name index of its directory. */
uint64_t redis_key_create_cost(const struct redis_call *call, const struct redis_key *key, uint64_t value_len);
/* Admits and creates the missing key, with its parents and its directory's default time to live. Sets key->inode. */
int redis_key_create(struct redis_call *call, struct redis_key *key, struct bytes value);
/* Creates only the parents of the missing key, after admission. Its name is then free in key->lookup.dir. */
int redis_key_make_parents(struct redis_call *call, struct redis_key *key);

/* Removes the existing key, and clears key->inode. If its path names a symlink, removes that instead of the file. Also
 * removes the transient directories that this empties (transient_dirs.h). */
int redis_key_remove(struct redis_call *call, struct redis_key *key);

#endif

/* The FUSE operations of a mount of Redis, and the chains of steps (fs.h) that they share. */
#ifndef KV_FSD_REDIS_OPS_H
#define KV_FSD_REDIS_OPS_H

#include "fsd/fuse/kernel_dispatch.h"
#include "fsd/redis/fs.h"

extern const struct kernel_ops redis_ops;

/* COMMAND("GET", key); valid until the end of the enclosing block. */
#define COMMAND(name, ...) REDIS_ARGS(bytes_of(name), __VA_ARGS__)

static inline struct bytes mount_call_key(const struct mount_call *call) { return buf_bytes(&call->at.key); }
static inline struct bytes mount_call_field(const struct mount_call *call) { return buf_bytes(&call->at.field); }
static inline struct redis_file *redis_file_of(const struct kernel_file *info)
{
    return (struct redis_file *)(uintptr_t)info->fh;
}

static inline bool redis_flags_write(int open_flags) { return (open_flags & (O_ACCMODE | O_TRUNC)) != O_RDONLY; }

/* aliases.c */
/* Returns the node id for a reply with call->inode and this size, and counts one lookup. Returns 0 if out of memory. */
uint64_t mount_call_get_alias(struct mount_call *call, uint64_t size);
void redis_alias_forget(struct redis_fs *fs, uint64_t ino, uint64_t count);
/* Returns a descriptor of this alias that has a value, preferably one that the thread has opened, or NULL. */
struct redis_file *redis_alias_file(const struct redis_inode *inode, uint64_t ino, pid_t thread);
/* Returns whether a descriptor with these flags and call->value may use call->ino. Otherwise ends the call. */
bool mount_call_check_alias(struct mount_call *call, int flags);
/* Gives the kernel the size of call->value, before a descriptor gets that value. */
void mount_call_set_kernel_size(struct mount_call *call);

/* expiry_commands.c */
/* Sends up to two idempotent commands, and reads the expiries of call->at with them. Updates the inodes that exist, and
 * sets call->expiry.ttl_ms. Returns false if the call has ended. */
bool mount_call_send_with_ttl(struct mount_call *call, const struct redis_args *commands, size_t count,
                              redis_reply_step *next);
/* Sends a command that writes the key of call->inode, or the field that is its second argument, and keeps the inode's
 * expiries. Sets call->result to an integer reply, 1 for OK, or 0 for a null. */
void mount_call_write(struct mount_call *call, struct redis_args command, redis_step *then);
/* Likewise, for a value that is stored only if its key or field is missing. */
void mount_call_create(struct mount_call *call, struct bytes value, redis_step *then);
/* Sets the expiry of a key that the call has just created. `then` also runs after a signal or timeout. */
void mount_call_restore_expiry(struct mount_call *call, const struct redis_location *at, int64_t ttl_ms,
                               redis_step *then);

/* key_rename.c */
/* Renames call->at to call->to, with the RENAME_NOREPLACE of call->flags. If neither has an expiry, and call->to is
 * missing, the result gets call->inherited. */
void mount_call_rename_key(struct mount_call *call, redis_step *then);

/* replacement.c */
/* Returns whether a rename is to a backup name, such as k.bak, k~ or k-1 for k. */
bool mount_call_is_backup(const struct mount_call *call);
/* Record an event of call->inode at call->at. For a rename, call->name and call->to are the new name. */
void mount_call_note_open(struct mount_call *call);
void mount_call_note_removal(struct mount_call *call);
void mount_call_note_persist(struct mount_call *call);
/* For call->on_failure. After a rejected open or rename, the process may not remove the name instead. */
void mount_call_fail_write(struct mount_call *call, int error, const char *message);
/* Sends a command that changes nothing, but fails like a write to call->at, as on a full server. */
void mount_call_probe(struct mount_call *call, redis_step *then);
/* Continues only if call->inode may be unlinked. */
void mount_call_check_removal(struct mount_call *call, redis_step *then);
/* Continues only if a string may be created at call->at, or for a rename at call->to. Sets call->inherited. */
void mount_call_check_creation(struct mount_call *call, redis_step *then);

/* ops_lock.c */
void redis_op_flock(struct kernel_request *req, uint64_t ino, struct kernel_file *info, int operation);
void redis_op_setlk(struct kernel_request *req, uint64_t ino, struct kernel_file *info, struct flock *lock, int waits);
void redis_op_getlk(struct kernel_request *req, uint64_t ino, struct kernel_file *info, struct flock *lock);
/* Releases the record locks that a process has on the file, when it closes a descriptor. */
void redis_file_unlock_owner(struct redis_fs *fs, const struct redis_file *closed, uint64_t owner);
/* Releases the locks of an open file description, after its last close. */
void redis_file_unlock(struct redis_fs *fs, struct redis_file *file);

/* ops_lookup.c */
void redis_op_lookup(struct kernel_request *req, uint64_t parent, const char *name);
void redis_op_forget(struct kernel_request *req, uint64_t ino, uint64_t count);
void redis_op_getattr(struct kernel_request *req, uint64_t ino, struct kernel_file *info);
void redis_op_access(struct kernel_request *req, uint64_t ino, int access);
/* Sets call->inode to the inode of this kind for call->name. Returns false if the call has failed. */
bool mount_call_get_inode(struct mount_call *call, enum redis_kind kind);
/* Replies with call->inode, and for a create also with `info`, without ending the call. Returns false if the kernel
 * did not get the reply. */
bool mount_call_send_entry(struct mount_call *call, const struct kernel_file *info);
/* Replies with the attributes of call->inode as call->file sees them, if that is set. */
void mount_call_reply_attr(struct mount_call *call);
/* Returns whether the name is a piece of a longer name, and must therefore be a directory (keymap.h). */
bool redis_name_is_continued(const char *name);

/* file.c */
/* Returns NULL if out of memory. */
struct redis_file *redis_file_new(struct redis_fs *fs, struct redis_inode *inode);
void redis_file_free(struct redis_fs *fs, struct redis_file *file);
void redis_file_set_dirty(struct redis_fs *fs, struct redis_file *file, bool is_dirty);
/* Records a write or an ftruncate(2) of file->value. */
void redis_file_note_write(struct redis_fs *fs, struct redis_file *file);
/* Returns the descriptor with the latest unstored contents of the file, or NULL. */
struct redis_file *redis_inode_draft(const struct redis_inode *inode);
/* Returns the digest for struct redis_attr of a value at call->at. */
uint64_t mount_call_digest(const struct mount_call *call, struct bytes value);
/* Stores `file`, which belongs to call->inode, unless it is NULL or clean. Logs a failure. */
void mount_call_store(struct mount_call *call, struct redis_file *file, redis_step *then);
/* Records that the key of call->inode was written. */
void mount_call_note_store(struct mount_call *call);
/* Stores the file if necessary, and then frees it. */
void redis_file_release(struct redis_fs *fs, struct redis_file *file);
/* Releases the files that seem closed. An unmount discards the kernel's queued RELEASE requests, but after `umount -f`
 * other files may still be open and incomplete. */
void redis_fs_release_closed(struct redis_fs *fs);
/* Logs that a value cannot be stored, and saves it in a file unless the mount has saved too many. */
void redis_fs_save_value(struct redis_fs *fs, const char *key, struct bytes value, const char *reason);
/* Saves the contents that are still unstored in files, and logs their names. Returns their number. */
size_t redis_fs_save_unstored(struct redis_fs *fs);

/* ops_file.c */
void redis_op_open(struct kernel_request *req, uint64_t ino, struct kernel_file *info);
void redis_op_create(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode,
                     struct kernel_file *info);
void redis_op_read(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *info);
void redis_op_write(struct kernel_request *req, uint64_t ino, const char *data, size_t size, off_t offset,
                    struct kernel_file *info);
void redis_op_flush(struct kernel_request *req, uint64_t ino, struct kernel_file *info);
void redis_op_fsync(struct kernel_request *req, uint64_t ino, struct kernel_file *info);
void redis_op_release(struct kernel_request *req, uint64_t ino, struct kernel_file *info);
void redis_op_setattr(struct kernel_request *req, uint64_t ino, struct stat *stat, int to_set,
                      struct kernel_file *info);

/* collection.c */
bool redis_type_is_collection(enum key_type type);
/* Reads the key call->at, of type call->attr.type, as lines into call->value. A sample reads only the first elements,
 * and estimates call->attr.size from them. */
void mount_call_read_collection(struct mount_call *call, bool is_sample, redis_step *then);
/* Returns how many elements to request for a page of about 1 MiB, given the number and size of those read so far. */
uint64_t redis_page_elements(uint64_t count, uint64_t bytes);
/* Splits the reply to HSCAN or SSCAN. Returns false if it is malformed. */
bool redis_scan_parse(const struct redis_reply *reply, uint64_t *ret_cursor, struct bytes *ret_elements);

/* ops_dir.c */
void redis_op_opendir(struct kernel_request *req, uint64_t ino, struct kernel_file *info);
void redis_op_readdir(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *info);

/* ops_name.c */
void redis_op_mkdir(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode);
void redis_op_rmdir(struct kernel_request *req, uint64_t parent, const char *name);
void redis_op_unlink(struct kernel_request *req, uint64_t parent, const char *name);
void redis_op_rename(struct kernel_request *req, uint64_t parent, const char *name, uint64_t new_parent,
                     const char *new_name, unsigned flags);
/* Returns a negative error unless a file or directory with this name and location may be created. */
int redis_check_name(const struct redis_fs *fs, const struct redis_location *at, const char *name, bool is_dir);

/* ops_xattr.c */
void redis_op_getxattr(struct kernel_request *req, uint64_t ino, const char *name, size_t size);
void redis_op_setxattr(struct kernel_request *req, uint64_t ino, const char *name, const char *value, size_t size,
                       int flags);
void redis_op_listxattr(struct kernel_request *req, uint64_t ino, size_t size);
void redis_op_removexattr(struct kernel_request *req, uint64_t ino, const char *name);

/* ops_statfs.c */
void redis_op_statfs(struct kernel_request *req, uint64_t ino);

#endif

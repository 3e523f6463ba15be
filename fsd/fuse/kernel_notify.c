#include "fsd/fuse/kernel_notify.h"

#include <string.h>

int kernel_notify_attrs(struct kernel_conn *conn, uint64_t ino) { return kernel_notify_inode(conn, ino, -1, 0); }

int kernel_notify_inode(struct kernel_conn *conn, uint64_t ino, int64_t offset, int64_t length)
{
    struct fuse_out_header header = {.error = FUSE_NOTIFY_INVAL_INODE};
    struct fuse_notify_inval_inode_out inode = {ino, offset, length};
    const struct iovec parts[] = {{&header, sizeof header}, {&inode, sizeof inode}};
    return kernel_conn_send(conn, parts, 2);
}

int kernel_notify_store(struct kernel_conn *conn, uint64_t ino, uint64_t offset, struct bytes data)
{
    struct fuse_out_header header = {.error = FUSE_NOTIFY_STORE};
    struct fuse_notify_store_out store = {.nodeid = ino, .offset = offset, .size = (uint32_t)data.len};
    const struct iovec parts[] = {
        {&header, sizeof header}, {&store, sizeof store}, {(void *)(uintptr_t)data.data, data.len}};
    return kernel_conn_send(conn, parts, 3);
}

int kernel_notify_entry(struct kernel_conn *conn, uint64_t parent, const char *name, bool expire_only)
{
    struct fuse_out_header header = {.error = FUSE_NOTIFY_INVAL_ENTRY};
    struct abi_inval_entry_out entry = {parent, (uint32_t)strlen(name), expire_only ? FUSE_EXPIRE_ONLY : 0};
    const struct iovec parts[] = {
        {&header, sizeof header}, {&entry, sizeof entry}, {(void *)(uintptr_t)name, entry.namelen + 1}};
    return kernel_conn_send(conn, parts, 3);
}

int kernel_notify_epoch(struct kernel_conn *conn)
{
    struct fuse_out_header header = {.error = FUSE_NOTIFY_INC_EPOCH};
    return kernel_conn_send(conn, &(struct iovec){&header, sizeof header}, 1);
}

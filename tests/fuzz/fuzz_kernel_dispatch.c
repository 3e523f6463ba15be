/* Fuzzes the FUSE requests of a mount, through its real handlers and a real store. Each request must get exactly one
 * reply that fits the kernel's buffer, a read-only mount must send no write, and the tree must stay valid.
 *
 * kernel_dispatch trusts the kernel, so each message is first made well-formed: its names are terminated, its lengths
 * are true, and its inode numbers come from earlier replies. All other fields are arbitrary. Lock requests and the
 * files in .kvfs are not covered.
 */
#include "fsd/lifecycle.h"
#include "fsd/ops/ops.h"
#include "fsd/state/control_inodes.h"
#include "fsd/store_driver.h"
#include "kvcore/base/check.h"
#include "kvcore/base/varint.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/tree_verify.h"

#include <stdlib.h>
#include <sys/param.h>

enum { INODES_MAX = 16, ERRNO_MAX = 511 };

union body {
    struct fuse_batch_forget_in batch_forget;
    struct fuse_link_in link;
    struct fuse_rename_in rename;
    struct fuse_setattr_in setattr; /* the longest body */
    struct fuse_ioctl_in ioctl;
    struct fuse_getxattr_in getxattr;
    struct abi_setxattr_in setxattr;
    struct fuse_read_in read;
    struct fuse_write_in write;
    struct fuse_fallocate_in fallocate;
    struct fuse_copy_file_range_in copy;
};

static struct {
    struct store store;
    struct session session;
    struct kv_reply reply;
    struct fs fs;
    struct fs_modules modules;
    struct kernel_conn conn;
    uint64_t inodes[INODES_MAX];
    size_t inode_count;
    struct fuse_in_header request;
    size_t reply_count, reply_bytes_max;
} mount;

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* --- the store --- */

static int64_t on_time(struct clock *clock)
{
    (void)clock;
    return 1000000000;
}

static const struct kv_reply *on_submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    (void)backend, (void)call;
    CHECK(!mount.conn.rejects_writes || !(kv_op_info(request->op)->flags & KV_OP_W));
    store_execute(&mount.store, &mount.session, request, &mount.reply);
    return &mount.reply;
}

static bool is_connected(struct backend *backend)
{
    (void)backend;
    return true;
}

/* --- the kernel --- */

static bool returns_entry(uint32_t opcode)
{
    return opcode == FUSE_LOOKUP || opcode == FUSE_CREATE || opcode == FUSE_TMPFILE || opcode == FUSE_MKNOD ||
           opcode == FUSE_MKDIR || opcode == FUSE_SYMLINK;
}

static int on_send(struct kernel_conn *conn, const struct iovec *parts, int count)
{
    struct buf message = {0};
    (void)conn;
    for (int i = 0; i < count; i++)
        CHECK(buf_append(&message, parts[i].iov_base, parts[i].iov_len) == 0);
    const struct fuse_out_header *header = (const void *)message.data;
    CHECK(header->len == message.len);
    if (header->unique) { /* not a notification */
        CHECK(header->unique == mount.request.unique && header->error <= 0 && header->error >= -ERRNO_MAX);
        CHECK(message.len - sizeof *header <= (header->error ? 0 : mount.reply_bytes_max));
        mount.reply_count++;
    }
    if (!header->error && returns_entry(mount.request.opcode)) {
        const struct fuse_entry_out *entry = (const void *)(header + 1);
        CHECK(message.len >= sizeof *header + sizeof *entry);
        /* Some files of .kvfs need an event loop and a real mount. */
        if (entry->nodeid && !control_inodes_has_ino(entry->nodeid) && mount.inode_count < INODES_MAX)
            mount.inodes[mount.inode_count++] = entry->nodeid;
    }
    buf_close(&message);
    return 0;
}

static uint64_t choose_inode(uint64_t choice) { return mount.inodes[choice % mount.inode_count]; }

/* The VFS rejects a range that ends beyond the largest off_t. */
static void limit_offset(uint64_t *offset, uint64_t length) { *offset = MIN(*offset, INT64_MAX - length); }

/* The input has given `len` bytes, and zeros follow them. Returns the size of the kernel's buffer for the reply. */
static size_t repair_body(uint32_t opcode, union body *body, size_t len)
{
    switch (opcode) {
    case FUSE_BATCH_FORGET: {
        struct fuse_forget_one *inodes = (void *)(&body->batch_forget + 1);
        body->batch_forget.count = MIN(body->batch_forget.count, len / sizeof *inodes);
        for (size_t i = 0; i < body->batch_forget.count; i++)
            inodes[i].nodeid = choose_inode(inodes[i].nodeid);
        break;
    }
    case FUSE_LINK:
        body->link.oldnodeid = choose_inode(body->link.oldnodeid);
        break;
    case FUSE_RENAME:
    case FUSE_RENAME2:
        body->rename.newdir = choose_inode(body->rename.newdir);
        break;
    case FUSE_COPY_FILE_RANGE:
        body->copy.nodeid_out = choose_inode(body->copy.nodeid_out);
        break;
    case FUSE_FALLOCATE:
        body->fallocate.length &= INT64_MAX;
        limit_offset(&body->fallocate.offset, body->fallocate.length);
        break;
    case FUSE_WRITE:
        limit_offset(&body->write.offset, len);
        body->write.size = MIN(body->write.size, len);
        break;
    case FUSE_SETXATTR: {
        size_t name_len = strlen((char *)body + kernel_init_setxattr_bytes(&mount.conn.features));
        body->setxattr.size = MIN(body->setxattr.size, len - name_len);
        break;
    }
    case FUSE_IOCTL:
        body->ioctl.in_size = MIN(body->ioctl.in_size, len);
        return sizeof(struct fuse_ioctl_out) + body->ioctl.out_size;
    case FUSE_GETXATTR:
    case FUSE_LISTXATTR:
        return body->getxattr.size ? body->getxattr.size : sizeof(struct fuse_getxattr_out);
    case FUSE_READ:
    case FUSE_READDIR:
    case FUSE_READDIRPLUS:
        return body->read.size = MAX(1, MIN(body->read.size, KERNEL_IO_BYTES));
    }
    return mount.conn.settings.page_bytes;
}

/* A request in the input is four varints, the opcode, the inode, the user and the body's length, and then the body. */
static bool send_request(struct decode *decode)
{
    struct fuse_in_header *request = &mount.request;
    request->unique++;
    request->opcode = (uint32_t)decode_varint(decode);
    request->nodeid = choose_inode(decode_varint(decode));
    request->uid = request->gid = (uint32_t)decode_varint(decode);
    struct bytes body = decode_bytes(decode);
    if (decode->bad)
        return false;
    if (request->opcode >= FUSE_GETLK && request->opcode <= FUSE_SETLKW) /* the kernel manages this mount's locks */
        return true;
    request->len = sizeof *request + body.len + sizeof(union body);
    struct fuse_in_header *message = calloc(1, request->len);
    CHECK(message);
    *message = *request;
    memcpy(message + 1, body.data, body.len);
    mount.reply_bytes_max = repair_body(request->opcode, (union body *)(message + 1), body.len);
    mount.reply_count = 0;
    kernel_dispatch(&mount.conn, message);
    free(message);
    fs_end_batch(&mount.fs);
    CHECK(mount.reply_count == kernel_dispatch_needs_reply(request->opcode) && LIST_EMPTY(&mount.conn.pending));
    return mount.conn.state == KERNEL_CONN_READY;
}

/* The first byte is the number of requests, including FUSE_INIT, after which the mount becomes read-only. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct backend_ops backend_ops = {.submit = on_submit, .connected = is_connected};
    static struct backend backend = {.ops = &backend_ops};
    static struct clock clock = {on_time, on_time};
    const struct store_options options = {
        .memory_bytes_max = 64 << 20, .hash_seed = 1, .root_mode = 0777, .clock = &clock, .mode = "test"};
    if (size == 0)
        return 0;
    memset(&mount, 0, sizeof mount);
    mount.inodes[mount.inode_count++] = FUSE_ROOT_ID;
    mount.conn = (struct kernel_conn){.send = on_send, .settings.page_bytes = 4096};
    CHECK(store_init(&mount.store, &options) == 0);
    store_session_begin(&mount.store, &mount.session);
    CHECK(fs_init(&mount.fs, &mount.modules, uv_default_loop(), &backend, &(struct attr_view){0}) == 0);
    store_driver_attach(&mount.fs, &mount.conn);
    attr_barrier_stop(mount.fs.barrier); /* its workers make system calls on a real mount */

    struct decode decode = {(const char *)data + 1, (const char *)data + size, false};
    while (send_request(&decode))
        mount.conn.rejects_writes = mount.request.unique >= data[0];
    tree_verify(mount.store.state.tree);

    kernel_conn_close(&mount.conn);
    fs_close(&mount.fs);
    uv_run(uv_default_loop(), UV_RUN_DEFAULT);
    store_session_end(&mount.store, &mount.session);
    store_close(&mount.store);
    return 0;
}

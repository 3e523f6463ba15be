/* The kernel model's FUSE device: the queue of requests, their replies, and notifications. */
#include "tests/sim/mount/vfs_internal.h"

#include "fsd/fuse/kernel_dispatch.h"
#include "kvcore/base/buf.h"

enum { INTERRUPT_BIT = 1, UNIQUE_STEP = 2 };

struct vfs_request {
    struct vfs_args args;
    struct fuse_in_header *message; /* until the daemon reads it */
    uint64_t unique;
    const struct fiber *caller;
    bool is_background, is_done;
    int result;
    TAILQ_ENTRY(vfs_request) link;
};

static struct vfs_request *queue_request(struct vfs *vfs, const struct vfs_args *args)
{
    struct vfs_request *request = run_alloc(sizeof *request);
    const struct fiber *caller = fiber_self();
    struct fuse_in_header header = {.opcode = args->opcode,
                                    .unique = vfs->unique += UNIQUE_STEP,
                                    .nodeid = args->nodeid,
                                    .uid = caller->uid,
                                    .gid = caller->uid,
                                    .pid = caller->is_hidden ? 0 : caller->tid};
    struct buf message = {0};
    CHECK(buf_append(&message, &header, sizeof header) == 0);
    for (size_t i = 0; i < 3 && args->in[i].len; i++)
        CHECK(buf_append(&message, args->in[i].data, args->in[i].len) == 0);
    *request = (struct vfs_request){*args, (void *)message.data, header.unique, .caller = caller};
    request->message->len = (uint32_t)message.len;
    TRACE("  #%" PRIu64 " %s", header.unique, text_of_request(request->message));
    TAILQ_INSERT_TAIL(&vfs->unread, request, link);
    fiber_wake(vfs->reader);
    return request;
}

int vfs_call(struct vfs *vfs, const struct vfs_args *args)
{
    fiber_yield("send a request");
    return vfs_call_now(vfs, args);
}

int vfs_call_now(struct vfs *vfs, const struct vfs_args *args)
{
    struct vfs_request *request = queue_request(vfs, args);
    while (!request->is_done)
        fiber_wait(request, kernel_dispatch_name(args->opcode), FIBER_FOREVER);
    TRACE("  #%" PRIu64 " resumes", request->unique);
    int result = request->result;
    free(request);
    return result;
}

void vfs_call_background(struct vfs *vfs, const struct vfs_args *args)
{
    queue_request(vfs, args)->is_background = true;
}

void vfs_forget(struct vfs *vfs, uint64_t nodeid, uint64_t lookups)
{
    struct fuse_forget_in in = {lookups};
    vfs_call_background(vfs, &(struct vfs_args){FUSE_FORGET, nodeid, .in = {BYTES_OF(in)}});
}

struct init_call {
    struct vfs *vfs;
    struct abi_init_out out;
};

static void on_init(void *user, int result)
{
    struct init_call *call = user;
    CHECK(result > 0 && call->out.flags & FUSE_ASYNC_READ);
    CHECK(!(call->out.flags & (FUSE_WRITEBACK_CACHE | FUSE_ATOMIC_O_TRUNC))); /* not modelled */
    call->vfs->flags = call->out.flags | (uint64_t)call->out.flags2 << 32;
}

void vfs_init(struct vfs *vfs, enum mount_kernel kernel, const void *reader)
{
    static const uint32_t minors[] = {[LINUX_6_1] = 37, [LINUX_6_12] = 41, [LINUX_6_18] = 45, [LINUX_7_3] = 46};
    static const uint32_t flags2[] = {
        [LINUX_6_1] = 0x3, [LINUX_6_12] = 0x1ff, [LINUX_6_18] = 0x7ff, [LINUX_7_3] = 0x7ff};
    struct abi_init_in in = {FUSE_KERNEL_VERSION, minors[kernel], 1 << 17, INT32_MAX, flags2[kernel]};
    struct fuse_entry_out root = {.nodeid = FUSE_ROOT_ID, .attr = {.ino = FUSE_ROOT_ID, .mode = S_IFDIR, .nlink = 1}};
    struct init_call *call = run_alloc(sizeof *call);
    *vfs = (struct vfs){.kernel = kernel, .attr_version = 1, .evictions = 1, .reader = reader};
    TAILQ_INIT(&vfs->unread);
    TAILQ_INIT(&vfs->unreplied);
    vfs->root = vfs_instantiate(vfs, &root, (struct vfs_versions){0});
    call->vfs = vfs;
    vfs_call_background(vfs,
                        &(struct vfs_args){FUSE_INIT, 0, {BYTES_OF(in)}, &call->out, sizeof call->out, on_init, call});
}

struct fuse_in_header *vfs_read_device(struct vfs *vfs)
{
    struct vfs_request *request = TAILQ_FIRST(&vfs->unread);
    if (!request)
        return NULL;
    struct fuse_in_header *message = request->message;
    TAILQ_REMOVE(&vfs->unread, request, link);
    if (kernel_dispatch_needs_reply(message->opcode))
        TAILQ_INSERT_TAIL(&vfs->unreplied, request, link);
    else
        free(request);
    return message;
}

static int accept_reply(struct vfs *vfs, const struct fuse_out_header *header)
{
    struct vfs_request *request = TAILQ_FIRST(&vfs->unreplied);
    size_t len = header->len - sizeof *header;
    while (request && request->unique != (header->unique & ~(uint64_t)INTERRUPT_BIT))
        request = TAILQ_NEXT(request, link);
    if (header->unique & INTERRUPT_BIT) /* queue_interrupt rejects a request whose caller has had no signal */
        return request ? -EINVAL : -ENOENT;
    CHECK(request && len <= request->args.out_bytes);
    TAILQ_REMOVE(&vfs->unreplied, request, link);
    TRACE("  #%" PRIu64 " to %s: %s", header->unique, request->caller->name,
          text_of_reply(request->args.opcode, header));
    if (len)
        memcpy(request->args.out, header + 1, len);
    request->result = header->error ? header->error : (int)len;
    request->is_done = true;
    fiber_wake(request);
    if (request->args.on_end)
        request->args.on_end(request->args.user, request->result);
    if (request->is_background)
        free(request);
    return 0;
}

/* fuse_reverse_inval_inode */
static int notify_inode(struct vfs *vfs, const struct fuse_notify_inval_inode_out *note)
{
    struct vfs_inode *inode = vfs_find_inode(vfs, note->ino);
    TRACE("  invalidates the %s of %s%s", note->off < 0 ? "attributes" : "pages", text_of_nodeid(note->ino),
          inode ? "" : ": ENOENT");
    if (!inode)
        return -ENOENT;
    vfs_supersede_attrs(inode, STATX_BASIC_STATS);
    fiber_self()->is_in_kernel = true; /* even the loop of a killed daemon finishes this call, and puts the inode */
    if (note->off >= 0)
        vfs_invalidate_pages(inode, (uint64_t)note->off, (uint64_t)note->len);
    vfs_put_inode(inode);
    return 0;
}

static int notify_entry(struct vfs *vfs, const struct abi_inval_entry_out *note)
{
    struct vfs_inode *dir = vfs_find_inode(vfs, note->parent);
    const char *name = (const char *)(note + 1);
    bool expires_only = vfs->kernel > LINUX_6_1 && note->flags & FUSE_EXPIRE_ONLY;
    int rc = dir ? vfs_invalidate_name(dir, name, expires_only) : -ENOENT;
    TRACE("  %s %s/%s%s", expires_only ? "expires" : "invalidates", text_of_nodeid(note->parent), name,
          rc ? ": ENOENT" : "");
    vfs_put_inode(dir);
    return rc;
}

static int accept_notification(struct vfs *vfs, const struct fuse_out_header *header)
{
    if (header->error == FUSE_NOTIFY_INVAL_INODE)
        return notify_inode(vfs, (const void *)(header + 1));
    if (header->error == FUSE_NOTIFY_INVAL_ENTRY)
        return notify_entry(vfs, (const void *)(header + 1));
    CHECK(header->error == FUSE_NOTIFY_INC_EPOCH);
    if (vfs->kernel < LINUX_6_18)
        return -EINVAL;
    TRACE("  starts an epoch");
    vfs->epoch++;
    return 0;
}

int vfs_write_device(struct vfs *vfs, const struct iovec *parts, int count)
{
    struct buf message = {0};
    for (int i = 0; i < count; i++)
        CHECK(buf_append(&message, parts[i].iov_base, parts[i].iov_len) == 0);
    const struct fuse_out_header *header = (const void *)message.data;
    fiber_yield(header->unique ? "reply" : "notify");
    int rc = header->unique ? accept_reply(vfs, header) : accept_notification(vfs, header);
    buf_close(&message);
    return rc;
}

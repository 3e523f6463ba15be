#include "tests/sim/mount/mount_text.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/fuse/kernel_dispatch.h"
#include "kvcore/base/error.h"
#include "kvcore/rpc/message.h"
#include "tests/sim/mount/mount_history.h"
#include "tests/sim/mount/mount_run.h"

const char *text_of_error(int rc) { return rc < 0 ? error_text(rc) : "ok"; }

const char *text_of_id(uint64_t id)
{
    if (id > ROOT_ID &&
        (mount_run.options.workload == WORKLOAD_POWER || mount_run.options.workload == WORKLOAD_CACHE_LEASE))
        return run_format("i%" PRIu64, id % 1000);
    return !id ? "nothing" : id == ROOT_ID ? "root" : past_label(id);
}

const char *text_of_nodeid(uint64_t nodeid) { return text_of_id(id_of_ino(nodeid)); }

const char *text_of_attr(const struct fuse_attr *attr)
{
    return run_format("%s(size %" PRIu64 ", mode %o, links %u, mtime %.3f)", text_of_id(attr->ino),
                      attr->size / CELL_BYTES, attr->mode & 0777, attr->nlink,
                      (double)(vfs_mtime_ns(attr) % 1000000000000) / 1e6);
}

static const char *quote(const char *data, size_t count, size_t stride)
{
    char text[FILE_CELLS + 1] = "";
    for (size_t i = 0; i < count && i < FILE_CELLS; i++)
        text[i] = data[i * stride] ? data[i * stride] : '_';
    return run_format("\"%s\"", text);
}

const char *text_of_cells(const char *cells, unsigned count) { return quote(cells, count, 1); }

static const char *describe_arguments(uint32_t opcode, const void *body)
{
    const struct fuse_read_in *read = body;
    const struct fuse_write_in *write = body;
    switch (opcode) {
    case FUSE_LOOKUP:
    case FUSE_UNLINK:
        return run_format("/%s", (const char *)body);
    case FUSE_GETATTR:
        return ((const struct fuse_getattr_in *)body)->getattr_flags ? " with a handle" : "";
    case FUSE_READ:
        return run_format(", %u at %" PRIu64, read->size / CELL_BYTES, read->offset / CELL_BYTES);
    case FUSE_WRITE:
        return run_format(", %u at %" PRIu64, write->size / CELL_BYTES, write->offset / CELL_BYTES);
    case FUSE_READDIR:
    case FUSE_READDIRPLUS:
        return read->offset ? ", continued" : "";
    default:
        return "";
    }
}

const char *text_of_request(const struct fuse_in_header *request)
{
    return run_format("%s %s%s", kernel_dispatch_name(request->opcode), text_of_nodeid(request->nodeid),
                      describe_arguments(request->opcode, request + 1));
}

const char *text_of_reply(uint32_t opcode, const struct fuse_out_header *reply)
{
    const struct fuse_attr_out *attr = (const void *)(reply + 1);
    const struct fuse_entry_out *entry = (const void *)(reply + 1);
    switch (reply->error ? 0 : opcode) {
    case FUSE_GETATTR:
    case FUSE_SETATTR:
        return run_format("%s%s", text_of_attr(&attr->attr),
                          attr->attr_valid || attr->attr_valid_nsec ? "" : ", timeout 0");
    case FUSE_LOOKUP:
    case FUSE_CREATE:
    case FUSE_LINK:
        return run_format("%s%s%s", entry->nodeid ? text_of_attr(&entry->attr) : "negative",
                          entry->attr_valid || entry->attr_valid_nsec || !entry->nodeid ? "" : ", timeout 0",
                          entry->entry_valid || entry->entry_valid_nsec ? "" : ", entry timeout 0");
    case FUSE_READ:
        return quote((const char *)(reply + 1), (reply->len - sizeof *reply) / CELL_BYTES, CELL_BYTES);
    default:
        return text_of_error(reply->error);
    }
}

static const char *describe_name(uint64_t id, struct bytes name)
{
    return name.len ? run_format("%s/%.*s", id ? text_of_id(id) : "", (int)name.len, name.data)
           : id     ? text_of_id(id)
                    : "";
}

static const char *describe_recall(const struct kv_recall *recall)
{
    static const char *const kinds[] = {
        [KV_INVAL_ATTR] = "attributes",   [KV_INVAL_DATA] = "data", [KV_INVAL_ENTRY] = "name",
        [KV_INVAL_PERMS] = "permissions", [KV_INVAL_ALL] = "all",   [KV_INVAL_NAMES] = "names"};
    const char *text = run_format("recall %" PRIu64, recall->ticket);
    for (size_t i = 0; i < recall->count; i++) {
        const struct kv_invalidation *item = &recall->invalidations[i];
        text = run_format("%s, %s %s", text, kinds[item->kind], describe_name(item->id, item->name));
    }
    return text;
}

const char *text_of_message(const struct message *message)
{
    const struct kv_request *request = &message->request;
    if (message->type == MESSAGE_RESPONSE)
        return run_format("[%u] reply", message->id);
    if (message->logged_index)
        return run_format("logged %" PRIu64, message->logged_index);
    if (!message_has_request(message))
        return message->is_recall ? describe_recall(&message->recall) : "in-use query";
    if (message->type == MESSAGE_NOTIFICATION)
        return run_format("%s %" PRIu64, kv_op_info(request->op)->name, request->ticket);
    return run_format("[%u] %s %s", message->id, kv_op_info(request->op)->name,
                      describe_name(request->inode.id, request->inode.name));
}

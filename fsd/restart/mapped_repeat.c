#include "fsd/restart/mapped_repeat.h"

#include "fsd/cache/logged_path.h"
#include "fsd/coherence/attr_barrier.h"
#include "fsd/fuse/kernel_dispatch.h"
#include "fsd/keeper/slots.h"
#include "fsd/locks/lock_release.h"
#include "fsd/request/call.h"
#include "fsd/request/fence.h"
#include "fsd/restart/recorder.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

#include <inttypes.h>
#include <stdlib.h>

static const char LOAD_ERROR[] = "its data cannot be loaded from the journal";

static void report_loss(struct fs *fs, uint64_t id, const char *reason)
{
    struct logged_path path;
    log_error("a write through a mapping of inode %" PRIu64 " (%s) may be lost in the daemon's crash: %s; check the "
              "file's contents",
              id, logged_path_find(&fs->dentries, id, &path), reason);
    fence_on_lost_page(fs, id, EIO);
}

static void fail_request(struct kernel_request *req, const char *reason)
{
    report_loss(fs_of(req), id_of_ino(req->ino), reason);
    kernel_reply_error(req, EIO);
}

/* Returns the slot's whole message, which the caller frees, or NULL. */
static struct fuse_in_header *load_message(const struct fs *fs, uint32_t number)
{
    const struct fuse_in_header *header = &slots_at(fs->journal, number)->message;
    struct fuse_in_header *message = malloc(header->len);
    if (message && journal_load_message(fs->journal, number, message, header->len) == 0 &&
        message->unique == header->unique)
        return message;
    free(message);
    return NULL;
}

/* --- whether a repeat is safe --- */

struct lock_search {
    unsigned page_bytes;
    uint64_t write_end; /* the file has at least this size */
    bool excludes_hosts;
};

/* Even a shared lock on part of a page reserves a mapped file for one host. The file's last page may be short. */
static bool check_lock(void *user, uint64_t id, const struct lock_spec *spec, bool waits)
{
    struct lock_search *search = user;
    (void)id;
    (void)waits;
    bool ends_in_page = (spec->last + 1) % search->page_bytes && spec->last + 1 < search->write_end;
    search->excludes_hosts = !spec->shared || spec->start % search->page_bytes || ends_in_page;
    return !search->excludes_hosts;
}

static bool excludes_other_hosts(const struct fs *fs, uint64_t id, const struct fuse_write_in *in)
{
    struct lock_search search = {.page_bytes = fs->conn->settings.page_bytes, .write_end = in->offset + in->size};
    if (!fs->backend->shared)
        return true;
    if (fs->lock_release)
        locks_each(&fs->lock_release->held.locks, id, check_lock, &search);
    return search.excludes_hosts;
}

static const struct kv_request *finish_version_check(struct fs_call *call, const struct kv_reply *reply)
{
    struct kernel_request *req = call->req;
    if (call->fs->conn->state != KERNEL_CONN_READY) {
        kernel_reply_error(req, ENOTCONN);
        return NULL;
    }
    if (reply->error || reply->attr.version != slots_at(call->fs->journal, req->slot)->write.version) {
        fail_request(req, reply->error ? error_text(reply->error) : "the file has changed since");
        return NULL;
    }
    struct fuse_in_header *message = load_message(call->fs, req->slot);
    kernel_request_set_interrupt(req, NULL, NULL);
    if (message)
        kernel_dispatch_run(req, message);
    else
        fail_request(req, LOAD_ERROR);
    free(message);
    return NULL;
}

bool mapped_repeat_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    if (req->opcode != FUSE_WRITE || !req->slot)
        return false;
    struct fs *fs = fs_of(req);
    uint64_t id = id_of_ino(req->ino);
    struct slot_write *write = &slots_at(fs->journal, req->slot)->write;
    if (write->state == SLOT_WRITE_SAVED) {
        write->version = attr_barrier_state(fs->barrier, id)->version;
        write->state = SLOT_WRITE_SENT;
        journal_step(fs->journal);
        return false;
    }
    if (write->state != SLOT_WRITE_SENT || excludes_other_hosts(fs, id, (const void *)(message + 1)))
        return false;
    if (slots_has_reply(fs->journal, req->slot)) /* a later write of this page could overtake the version check */
        fail_request(req, "the keeper had to fail it, and the file is not locked");
    else
        fs_run(req, finish_version_check, id, &(struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id)});
    return true;
}

/* --- the takeover --- */

static void report_dropped(void *fs, uint64_t ino)
{
    report_loss(fs, id_of_ino(ino), "the keeper is of an earlier release, which a new mount replaces");
}

void mapped_repeat_report_dropped(struct fs *fs) { slots_take_dropped_writes(fs->journal, report_dropped, fs); }

/* An earlier release records only the header of a WRITE, but the request buffer still has the last message. */
bool mapped_repeat_inherit(struct fs *fs, uint32_t number)
{
    struct journal *journal = fs->journal;
    const struct slot *slot = slots_at(journal, number);
    if (slot->message.opcode != FUSE_WRITE)
        return false;
    if (slot->write.state == SLOT_WRITE_UNKNOWN && slot->message.unique == journal->message->unique)
        slots_record_write(journal, number, journal->message, SLOT_WRITE_SENT);
    if (slot->write.state != SLOT_WRITE_UNKNOWN)
        return slots_is_mapped_write(slot);
    const struct open_inode *inode = open_files_find_inode(&fs->open_files, id_of_ino(slot->message.nodeid));
    return inode && inode->may_be_dirty;
}

/* Returns why the write cannot run again, or NULL. */
static const char *find_blocked_reason(const struct slot *slot)
{
    if (slot->write.state == SLOT_WRITE_UNKNOWN)
        return "an earlier release has not saved its data";
    if (slot->write.state == SLOT_WRITE_UNSAVED)
        return "the journal had no room for its data";
    if (slot->faults >= SLOT_FAULTS_MAX)
        return "it may have caused that crash and earlier ones";
    return NULL;
}

bool mapped_repeat_resume(struct fs *fs, uint32_t number)
{
    const struct slot *slot = slots_at(fs->journal, number);
    const char *reason = find_blocked_reason(slot);
    struct fuse_in_header *message = reason ? NULL : load_message(fs, number);
    if (!message) {
        report_loss(fs, id_of_ino(slot->message.nodeid), reason ? reason : LOAD_ERROR);
        kernel_conn_reject(fs->conn, slot->message.unique, EIO);
        slots_free(fs->journal, number);
        return false;
    }
    recorder_repeat(fs, number, message);
    free(message);
    return true;
}

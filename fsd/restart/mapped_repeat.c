#include "fsd/restart/mapped_repeat.h"

#include "fsd/cache/logged_path.h"
#include "fsd/keeper/slots.h"
#include "fsd/ops/mapped_files.h"
#include "fsd/request/call.h"
#include "fsd/restart/recorder.h"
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
    mapped_files_on_crashed_write(fs, id);
}

/* Returns the slot's whole message, which the caller frees, or NULL. */
static struct fuse_in_header *load_message(const struct fs *fs, uint32_t number)
{
    const struct fuse_in_header *header = &slots_at(fs->journal, number)->message;
    struct fuse_in_header *message = malloc(header->len);
    if (message && journal_load_message(fs->journal, number, message, header->len) == 0 &&
        message->unique == header->unique) {
        *message = *header; /* slots_begin_reply overwrites it */
        return message;
    }
    free(message);
    return NULL;
}

static void report_dropped(void *fs, uint64_t ino)
{
    report_loss(fs, id_of_ino(ino), "a keeper of 0.4.0 or earlier has failed it (to upgrade it, mount again)");
}

void mapped_repeat_report_dropped(struct fs *fs) { slots_take_dropped_writes(fs->journal, report_dropped, fs); }

/* An earlier release records only the header of a WRITE, but the request buffer still has the last message. */
bool mapped_repeat_inherit(struct fs *fs, uint32_t number)
{
    struct journal *journal = fs->journal;
    const struct slot *slot = slots_at(journal, number);
    if (slot->message.opcode != FUSE_WRITE)
        return false;
    if (slot->write_state == SLOT_WRITE_UNKNOWN && slot->message.unique == journal->message->unique)
        slots_record_write(journal, number, journal->message);
    if (slot->write_state != SLOT_WRITE_UNKNOWN)
        return slots_is_mapped_write(slot);
    const struct open_inode *inode = open_files_find_inode(&fs->open_files, id_of_ino(slot->message.nodeid));
    return inode && inode->may_be_dirty;
}

/* Returns why the write cannot run again, or NULL. */
static const char *find_blocked_reason(const struct slot *slot)
{
    if (slot->is_used == SLOT_REPLIED)
        return "the keeper had to fail it";
    if (slot->write_state == SLOT_WRITE_UNKNOWN)
        return "an earlier release has not saved its data";
    if (slot->write_state == SLOT_WRITE_UNSAVED)
        return "the journal had no room for its data (raise the mount's ulimit -f or its memory limit)";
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

#include "fsd/store_resume.h"

#include "fsd/cache/detached_call.h"
#include "fsd/fuse/kernel_notify.h"
#include "fsd/keeper/records.h"
#include "fsd/restart/recorder.h"
#include "fsd/state/fs.h"
#include "fsd/store_events.h"
#include "kvcore/base/error.h"
#include "kvcore/client/resume.h"

#include <stdio.h>

static void append(void *user, struct bytes header, struct bytes data)
{
    const struct store_resume *resume = user;
    struct journal *journal = resume->journal;
    struct buf record = {0};
    if (!data.len)
        records_append_session(journal, header);
    else if (buf_append(&record, header.data, header.len) == 0 && buf_append(&record, data.data, data.len) == 0)
        records_append_session(journal, buf_bytes(&record));
    else
        journal_mark_broken(journal, -ENOMEM);
    buf_close(&record);
    recorder_poll(resume->events->fs); /* the client of an idle mount also appends, when it polls its nodes */
}

static void save(void *user)
{
    const struct store_resume *resume = user;
    if (resume->embedded.store)
        RESUME_LOG_PUT(&resume->log, RESUME_EMBEDDED, resume->end_index, resume->at.kind, (uint64_t)resume->at.time_ns,
                       resume->at.index);
    else
        client_save(resume->events->client);
}

static int read_record(void *user, struct bytes data)
{
    struct store_resume *resume = user;
    struct resume_record record;
    int rc = buf_append(&resume->inherited, data.data, data.len);
    if (resume_log_next(&data, &record) && record.type == RESUME_EMBEDDED) {
        resume->end_index = record.numbers[0];
        resume->at =
            (struct moment){(enum moment_kind)record.numbers[1], (int64_t)record.numbers[2], record.numbers[3]};
    }
    return rc;
}

int store_resume_read(struct store_resume *resume, struct journal *journal, struct moment *at, struct errmsg *errmsg)
{
    *resume = (struct store_resume){.journal = journal, .log = {.append = append, .user = resume}, .at = *at};
    int rc = records_scan_session(journal, read_record, resume);
    if (rc < 0)
        return errmsg_set(errmsg, rc, "cannot read the mount's journal: %s", error_text(rc));
    resume->log.restarts = resume->inherited.len ? journal->header->restarts + 1 : 0;
    *at = resume->at;
    return 0;
}

/* Returns why the mount cannot continue on an embedded store that may have changed, or NULL. */
static const char *check_changed_store(const struct store_resume *resume)
{
    if (resume->at.kind)
        return "the data directory now has another state for that moment";
    if (!resume->embedded.is_complete)
        return "the embedded store may have lost acknowledged writes";
    if (kernel_notify_epoch(resume->events->fs->conn) < 0)
        return "an embedded store survives a crash only on Linux 6.16 or later";
    return NULL;
}

static int start_embedded(struct store_resume *resume, struct errmsg *errmsg)
{
    struct journal_header *header = resume->journal->header;
    bool is_unchanged = resume->end_index == resume->embedded.loaded_index + 1;
    const char *reason = resume->log.restarts && !is_unchanged ? check_changed_store(resume) : NULL;
    if (reason) {
        header->is_broken = true;
        return errmsg_set(errmsg, -EIO, "the mount cannot continue: %s; mount again", reason);
    }
    header->flags = (header->flags & ~(uint32_t)JOURNAL_CLEAN_EXIT) | (is_unchanged ? JOURNAL_CLEAN_EXIT : 0);
    resume->end_index = resume->at.kind ? resume->embedded.loaded_index + 1 : 0;
    if (!resume->log.restarts)
        save(resume);
    return 0;
}

int store_resume_start(struct store_resume *resume, struct store_events *events, struct errmsg *errmsg)
{
    int rc;
    resume->events = events;
    events->fs->recorder->save_session = save;
    events->fs->recorder->user = resume;
    if (resume->embedded.store)
        rc = start_embedded(resume, errmsg);
    else if ((rc = client_resume(events->client, &resume->log, buf_bytes(&resume->inherited))) < 0)
        errmsg_set(errmsg, rc, "cannot resume the mount's sessions: %s", error_text(rc));
    buf_close(&resume->inherited);
    return rc;
}

static void report_restarts(struct backend *backend, uint32_t restarts)
{
    char feature[32];
    snprintf(feature, sizeof feature, "restarts=%u", restarts);
    (void)detached_call_send(backend, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of(feature)}, false);
}

/* The pages of a directory are its listing, which an epoch does not drop. */
static void drop_pages_after_crash(struct store_resume *resume, uint64_t id)
{
    if (!(resume->journal->header->flags & JOURNAL_CLEAN_EXIT))
        store_events_on_change(resume->events, &(struct kv_invalidation){.id = id, .kind = KV_INVAL_DATA});
}

/* The store decides which inodes are held, because a removal may have reached only its log, or only the journal. */
void store_resume_inodes(struct store_resume *resume)
{
    struct fs *fs = resume->events->fs;
    if (!resume->embedded.store)
        return;
    save(resume); /* only now, so that a failure of takeover_restore does not count as a crash of the store */
    for (size_t i = 0; i < fs->inodes.capacity; i++) {
        struct lookup_entry *entry = &fs->inodes.entries[i];
        if (!entry->id)
            continue;
        entry->holds = entry->is_unlinked = resume->embedded.hold_orphan(resume->embedded.store, entry->id);
        drop_pages_after_crash(resume, entry->id);
    }
    drop_pages_after_crash(resume, ROOT_ID);
    report_restarts(fs->backend, resume->log.restarts);
}

int store_resume_hand_over(struct store_resume *resume, bool is_exiting, struct errmsg *errmsg)
{
    uint64_t index;
    if (!resume->embedded.store || resume->at.kind)
        return 0;
    int rc = resume->embedded.flush(resume->embedded.store, &index);
    if (rc == -ENOTSUP)
        return errmsg_set(errmsg, rc, "the embedded store has no log, so a restart would lose its data");
    if (rc < 0)
        return errmsg_set(errmsg, rc, "the embedded store cannot write its log: %s", error_text(rc));
    if (is_exiting) {
        resume->end_index = index + 1;
        save(resume);
    }
    return 0;
}

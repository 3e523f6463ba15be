/* The steps of recovery:
 *
 *    list the files ─> load the newest readable snapshot, or else start with an empty tree
 *                   ─> replay the segments after it (recovery_replay.c), to the end or to an invalid frame
 *    at an invalid frame: scan everything after it ─> torn or corrupt? (recovery_plan.c)
 *
 * The log is torn if nothing shows that the missing records were ever synced: no later sync marker, no header of a
 * later segment, and no newer snapshot. aof_open then truncates the log there. Otherwise durable writes have been lost,
 * and the operator must decide what to do.
 */
#include "kvcore/persist/recovery/recovery.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/recovery/recovery_plan.h"
#include "kvcore/persist/recovery/recovery_replay.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* The state of one recovery. */
struct recovery_run {
    struct disk *disk;
    const struct recovery_options *options;
    struct log_progress *progress;
    struct recovery_target *target;
    struct recovery_files files;
    struct tree *tree;
    struct snapshot_info loaded; /* the loaded snapshot; zeros if there is none */
    char snapshot[LOG_NAME_BYTES];
    uint64_t needed_index;              /* index of a corrupt snapshot, which the log must reach */
    struct log_corruption bad_snapshot; /* the corruption in that snapshot */
    struct replay replay;
    char report[512];
    struct errmsg *errmsg;
};

#define ADVICE                                                                                                         \
    "Nothing was changed. `kv check DIR` shows details; `kv check --repair OUT DIR` writes a usable copy with "        \
    "everything up to record %" PRIu64 ", and leaves this directory unchanged"

#define RESTORE_ADVICE "Nothing was changed. Restore the directory from a backup, or start with an empty one"

/* Converts the progress of reading a snapshot into the progress of the whole recovery. */
struct snapshot_progress {
    struct log_progress progress; /* must be first */
    struct recovery_run *run;
};

static void on_snapshot_progress(struct log_progress *progress, uint64_t done_bytes, uint64_t total_bytes)
{
    struct recovery_run *run = ((struct snapshot_progress *)progress)->run;
    run->progress->on_progress(run->progress, done_bytes, total_bytes + run->files.segment_bytes);
}

static int fail_on(struct recovery_run *run, const char *name, int rc)
{
    if (rc == KV_VERSION)
        errmsg_set(
            run->errmsg, rc,
            "%s was written by a newer kvfs, in a format that this version does not support: start the newer kvfs",
            name);
    else
        errmsg_set(run->errmsg, rc, "cannot read %s: %s", name, error_text(rc));
    return rc;
}

/* Passes the loaded snapshot's metadata to the caller. */
static int load_metadata(struct recovery_run *run, const char *name)
{
    struct recovery_target *target = run->target;
    struct log_corruption corruption;
    struct buf metadata = {0};
    if (!target || !target->load_metadata)
        return 0;
    int rc = snapshot_read_metadata(run->disk, name, &metadata, &corruption);
    if (rc == 0 && metadata.len)
        target->load_metadata(target, buf_bytes(&metadata));
    buf_close(&metadata);
    return rc;
}

/* Tries to load one snapshot. Returns 1 and sets run->tree, 0 if the snapshot is corrupt, or a negative error. */
static int try_snapshot(struct recovery_run *run, uint64_t index)
{
    char name[LOG_NAME_BYTES];
    struct snapshot_progress progress = {{on_snapshot_progress}, run};
    struct log_corruption corruption = {0};
    snapshot_name(index, name);
    int rc = snapshot_load(run->disk, name, run->progress ? &progress.progress : NULL, &run->tree, &run->loaded,
                           &corruption);
    if (rc == 0) {
        memcpy(run->snapshot, name, sizeof name);
        rc = load_metadata(run, name);
        return rc < 0 ? fail_on(run, name, rc) : 1;
    }
    if (rc != -EBADMSG)
        return fail_on(run, name, rc);
    if (run->needed_index == 0) {
        run->needed_index = index;
        run->bad_snapshot = corruption;
        memcpy(run->bad_snapshot.file, name, sizeof name);
    }
    return 0;
}

static int load_snapshot(struct recovery_run *run)
{
    int rc = 0;
    for (size_t i = run->files.snapshot_count; rc == 0 && i-- > 0;)
        if (!run->options->end_index || run->files.snapshots[i] < run->options->end_index)
            rc = try_snapshot(run, run->files.snapshots[i]);
    return rc < 0 ? rc : 0;
}

/* Creates an empty tree if no snapshot was loaded. */
static int make_tree(struct recovery_run *run)
{
    const struct initial_state *initial = &run->options->initial;
    if (run->tree)
        return 0;
    run->tree = tree_new(initial->hash_seed, initial->uid, initial->gid, initial->mode, initial->time_ns);
    if (!run->tree)
        return fail_on(run, "the data", -ENOMEM);
    tree_set_base_sequence(run->tree, initial->sequence);
    if (run->files.segment_count && run->files.segments[0] > 1 && run->needed_index == 0)
        run->needed_index = run->files.segments[0] - 1;
    return 0;
}

static int replay_log(struct recovery_run *run)
{
    struct replay *replay = &run->replay;
    const struct recovery_files *files = &run->files;
    size_t from = recovery_plan_first_segment(files->segments, files->segment_count, run->loaded.index);
    *replay = (struct replay){
        .disk = run->disk,
        .tree = run->tree,
        .snapshot_index = run->loaded.index,
        .progress = run->progress,
        .done_bytes = run->loaded.bytes,
        .total_bytes = run->loaded.bytes,
        .target = run->target,
        .end_index = run->options->end_index,
        .epoch = run->loaded.epoch,
        .last_epoch = run->loaded.epoch,
        .time_ns = run->loaded.time_ns,
    };
    for (size_t i = from; i < files->segment_count; i++)
        replay->total_bytes += files->sizes[i];
    int rc = replay_run(replay, files->segments, from, files->segment_count);
    if (rc < 0 && rc != -EBADMSG) {
        char name[LOG_NAME_BYTES] = "the log";
        if (replay->segment < files->segment_count)
            segment_name(files->segments[replay->segment], name);
        return fail_on(run, name, rc);
    }
    return rc;
}

/* Reports that the log is corrupt at offset run->replay.end of the last segment read, for the reason in
 * run->replay.text. */
static int fail_corrupt_log(struct recovery_run *run, const struct log_tail *tail, const char *reason)
{
    char name[LOG_NAME_BYTES] = "the log";
    if (run->replay.segment < run->files.segment_count)
        segment_name(run->files.segments[run->replay.segment], name);
    return errmsg_set(run->errmsg, -EBADMSG,
                      "%s is damaged at byte %" PRIu64 ": %s. %" PRIu64 " valid records follow%s. " ADVICE, name,
                      run->replay.end, run->replay.text, tail->records, reason, run->replay.index);
}

/* Reports a corrupt snapshot whose contents the log cannot reproduce. */
static int fail_corrupt_snapshot(struct recovery_run *run)
{
    return errmsg_set(run->errmsg, -EBADMSG,
                      "%s is damaged at byte %" PRIu64 ": %s, and the log does not have all of its records. " ADVICE,
                      run->bad_snapshot.file, run->bad_snapshot.offset, run->bad_snapshot.text, run->replay.index);
}

/* Reports that neither a snapshot nor the log has the first records, so that a repair could save nothing. */
static int fail_missing_start(struct recovery_run *run)
{
    char log[128] = "no log";
    if (run->files.segment_count)
        snprintf(log, sizeof log, "a log that starts at record %" PRIu64, run->files.segments[0]);
    if (run->bad_snapshot.file[0])
        errmsg_set(run->errmsg, -EBADMSG,
                   "%s is damaged at byte %" PRIu64 ": %s. There is no other valid snapshot, and %s. " RESTORE_ADVICE,
                   run->bad_snapshot.file, run->bad_snapshot.offset, run->bad_snapshot.text, log);
    else
        errmsg_set(run->errmsg, -EBADMSG, "there is no snapshot, and %s: the earlier data is missing. " RESTORE_ADVICE,
                   log);
    return -EBADMSG;
}

/* Reports that a segment that node.conf requires is missing. */
static int fail_missing_log(struct recovery_run *run)
{
    char name[LOG_NAME_BYTES];
    segment_name(run->options->last_segment, name);
    return errmsg_set(run->errmsg, -EBADMSG,
                      "the log is missing: node.conf requires %s or a later segment. Restore it; or, to continue as a "
                      "new node with the remaining data, remove node.conf as well",
                      name);
}

static bool has_log_from(const struct recovery_files *files, uint64_t index)
{
    return index == 0 || (files->segment_count && files->segments[files->segment_count - 1] >= index);
}

static void __attribute__((format(printf, 2, 3))) report(struct recovery_run *run, const char *format, ...)
{
    size_t len = strlen(run->report);
    va_list args;
    va_start(args, format);
    if (len && len + 2 < sizeof run->report)
        len += (size_t)snprintf(run->report + len, sizeof run->report - len, "; ");
    vsnprintf(run->report + len, sizeof run->report - len, format, args);
    va_end(args);
}

static void report_torn_tail(struct recovery_run *run, const struct log_tail *tail)
{
    char name[LOG_NAME_BYTES];
    segment_name(run->files.segments[run->replay.segment], name);
    report(run,
           "the log was torn in %s at byte %" PRIu64 " (%s): %" PRIu64
           " bytes that are not known to be synced are truncated",
           name, run->replay.end, run->replay.text, tail->bytes);
    if (tail->records)
        report(run, "they include %" PRIu64 " valid records after the torn one", tail->records);
}

/* Returns whether recovery has a starting point: a snapshot, or a log that starts with the first record. */
static bool has_start(const struct recovery_run *run)
{
    return run->snapshot[0] || (run->files.segment_count && run->files.segments[0] <= 1);
}

/* Decides whether the log is torn or corrupt, if replay has stopped early or a snapshot proves that there were more
 * records. `replayed` is the result of replay: 0 or -EBADMSG. Returns 0 if the log is complete or only torn, and sets
 * *ret_tail to the part that will be truncated. Otherwise sets run->errmsg, and returns -EBADMSG for corruption, or the
 * error of reading the log. */
static int check_log_end(struct recovery_run *run, int replayed, struct log_tail *ret_tail)
{
    struct replay *replay = &run->replay;
    struct log_tail tail = {0};
    int rc = 0;

    if (run->needed_index && !has_start(run))
        return fail_missing_start(run);

    /* Only the markers and headers after the invalid frame can show that it had been synced. */
    if (replay->stopped || replayed < 0)
        rc = replay_scan_tail(replay, run->files.segments, run->files.segment_count, &tail);
    if (rc < 0)
        return fail_on(run, "the log", rc);

    /* The record has a valid checksum but does not fit the tree. A power loss cannot cause that. */
    if (replayed < 0)
        return fail_corrupt_log(run, &tail, "");

    struct recovery_stop stop = {replay->stopped ? replay->bad_index : replay->index + 1, run->loaded.index,
                                 tail.synced_index, run->needed_index};
    if (recovery_plan_is_corrupt(&stop)) {
        /* Decide again without the corrupt snapshot's evidence, to name the right file in the error. */
        stop.needed_index = 0;
        if (recovery_plan_is_corrupt(&stop))
            return fail_corrupt_log(run, &tail,
                                    ", and the log shows that they were synced, so this is not a torn tail");
        return fail_corrupt_snapshot(run);
    }

    /* Nothing shows that a synced write is lost. Recovery succeeds, and reports what it has skipped. */
    if (run->bad_snapshot.file[0])
        report(run,
               "%s is damaged at byte %" PRIu64
               " (%s) and was skipped: its contents were recovered from %s and the log",
               run->bad_snapshot.file, run->bad_snapshot.offset, run->bad_snapshot.text,
               run->snapshot[0] ? run->snapshot : "an empty store");
    if (replay->stopped)
        report_torn_tail(run, &tail);
    *ret_tail = tail;
    return 0;
}

static void fill_result(struct recovery_run *run, const struct log_tail *tail, struct recovery *recovery)
{
    const struct replay *replay = &run->replay;
    *recovery = (struct recovery){
        .tree = run->tree,
        .epoch = replay->epoch,
        .index = replay->index,
        .last_epoch = replay->last_epoch,
        .time_ns = replay->time_ns,
        .records = replay->records,
        .torn_bytes = tail->bytes,
        .synced = replay->synced,
        .offsets = replay->offsets,
    };
    memcpy(recovery->snapshot, run->snapshot, sizeof recovery->snapshot);
    memcpy(recovery->report, run->report, sizeof recovery->report);
    /* The log continues in the last segment only if that segment ends with the last recovered record. */
    if (replay->segment < run->files.segment_count && replay->end >= SEGMENT_HEADER_BYTES &&
        replay->next_index == replay->index + 1) {
        segment_name(run->files.segments[replay->segment], recovery->segment);
        recovery->segment_bytes = replay->end;
    }
}

static int run_all(struct recovery_run *run, struct recovery *ret_recovery)
{
    struct log_tail tail = {0};
    if (!has_log_from(&run->files, run->options->last_segment))
        return fail_missing_log(run);
    int rc = load_snapshot(run);
    if (rc == 0)
        rc = make_tree(run);
    if (rc < 0)
        return rc;
    rc = replay_log(run);
    if (rc == 0 || rc == -EBADMSG)
        rc = check_log_end(run, rc, &tail);
    if (rc == 0)
        fill_result(run, &tail, ret_recovery);
    return rc;
}

int recovery_run(struct disk *disk, const struct recovery_options *options, struct log_progress *progress,
                 struct recovery_target *target, struct recovery *ret_recovery, struct errmsg *errmsg)
{
    struct recovery_run run = {disk, options, progress, target, .errmsg = errmsg};
    int rc = recovery_files_list(disk, &run.files);
    rc = rc < 0 ? fail_on(&run, "the data directory", rc) : run_all(&run, ret_recovery);
    if (rc < 0)
        tree_free(run.tree);
    recovery_files_close(&run.files);
    return rc;
}

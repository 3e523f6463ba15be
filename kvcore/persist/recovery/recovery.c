/* THE STEPS
 *
 *   list the files ─> newest snapshot that can be read, else an older one, else an empty tree
 *                  ─> the segments behind it (recovery_replay.c) ─> the end, or a stop
 *   at a stop: look at everything behind it ─> torn or damaged? (recovery_plan.c)
 *
 * The log is torn if nothing says that the missing records were ever synced: no mark behind the stop, no header of a
 * later segment, no newer snapshot. Then aof_open cuts the log there. Otherwise promised changes are lost, and a person
 * has to decide.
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
struct run {
    struct disk *disk;
    const struct recovery_options *options;
    struct log_progress *progress;
    struct recovery_target *target;
    struct recovery_files files;
    struct tree *tree;
    struct snapshot_info held; /* the loaded snapshot; zeros: none */
    char snapshot[LOG_NAME_BYTES];
    uint64_t needed_index;        /* index of a damaged snapshot, which the log must reach */
    struct log_corruption spoilt; /* damage of that snapshot */
    struct replay replay;
    char report[512];
    struct errmsg *errmsg;
};

#define ADVICE                                                                                                         \
    "Nothing was changed. `kv check DIR` tells more; `kv check --repair OUT DIR` writes a copy that starts, with all " \
    "up to record %" PRIu64 ", and leaves this one as it is"

#define HEADLESS_ADVICE "Nothing was changed. Put a backup of the directory back, or start on an empty one"

/* Reports the progress of reading a snapshot as a part of the whole. */
struct snapshot_progress {
    struct log_progress progress; /* first */
    struct run *run;
};

static void on_snapshot_progress(struct log_progress *progress, uint64_t done_bytes, uint64_t total_bytes)
{
    struct run *run = ((struct snapshot_progress *)progress)->run;
    run->progress->on_progress(run->progress, done_bytes, total_bytes + run->files.segment_bytes);
}

static int fail_on(struct run *run, const char *name, int rc)
{
    if (rc == KV_VERSION)
        errmsg_set(run->errmsg, rc,
                   "%s was written by a newer kvfs, in a format that this one does not know: start the newer one",
                   name);
    else
        errmsg_set(run->errmsg, rc, "cannot read %s: %s", name, error_text(rc));
    return rc;
}

/* Passes the notes of the loaded snapshot to the owner. */
static int tell_notes(struct run *run, const char *name)
{
    struct recovery_target *target = run->target;
    struct log_corruption damage;
    struct buf notes = {0};
    if (!target || !target->take_notes)
        return 0;
    int rc = snapshot_read_metadata(run->disk, name, &notes, &damage);
    if (rc == 0 && notes.len)
        target->take_notes(target, buf_bytes(&notes));
    buf_close(&notes);
    return rc;
}

/* Tries to load one snapshot. 1 and run->tree; 0: it is damaged, try the next older one; or a negative error. */
static int try_snapshot(struct run *run, uint64_t index)
{
    char name[LOG_NAME_BYTES];
    struct snapshot_progress progress = {{on_snapshot_progress}, run};
    struct log_corruption damage = {0};
    snapshot_name(index, name);
    int rc = snapshot_load(run->disk, name, run->progress ? &progress.progress : NULL, &run->tree, &run->held, &damage);
    if (rc == 0) {
        memcpy(run->snapshot, name, sizeof name);
        rc = tell_notes(run, name);
        return rc < 0 ? fail_on(run, name, rc) : 1;
    }
    if (rc != -EBADMSG)
        return fail_on(run, name, rc);
    if (run->needed_index == 0) {
        run->needed_index = index;
        run->spoilt = damage;
        memcpy(run->spoilt.file, name, sizeof name);
    }
    return 0;
}

static int load_snapshot(struct run *run)
{
    int rc = 0;
    for (size_t i = run->files.snapshot_count; rc == 0 && i-- > 0;)
        rc = try_snapshot(run, run->files.snapshots[i]);
    return rc < 0 ? rc : 0;
}

/* Makes an empty tree if there is no snapshot. */
static int make_tree(struct run *run)
{
    const struct initial_state *origin = &run->options->origin;
    if (run->tree)
        return 0;
    run->tree = tree_new(origin->hash_seed, origin->uid, origin->gid, origin->mode, origin->time_ns);
    if (!run->tree)
        return fail_on(run, "the data", -ENOMEM);
    tree_set_base_sequence(run->tree, origin->sequence);
    if (run->files.segment_count && run->files.segments[0] > 1 && run->needed_index == 0)
        run->needed_index = run->files.segments[0] - 1;
    return 0;
}

static int replay_log(struct run *run)
{
    struct replay *replay = &run->replay;
    const struct recovery_files *files = &run->files;
    size_t from = plan_first_segment(files->segments, files->segment_count, run->held.index);
    *replay = (struct replay){
        .disk = run->disk,
        .tree = run->tree,
        .held = run->held.index,
        .progress = run->progress,
        .done_bytes = run->held.bytes,
        .total_bytes = run->held.bytes,
        .target = run->target,
        .epoch = run->held.epoch,
        .last_epoch = run->held.epoch,
        .time_ns = run->held.time_ns,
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

/* The log is damaged at run->replay.end of its last segment, for the reason in run->replay.text. */
static int refuse(struct run *run, const struct beyond *beyond, const char *reason)
{
    char name[LOG_NAME_BYTES] = "the log";
    if (run->replay.segment < run->files.segment_count)
        segment_name(run->files.segments[run->replay.segment], name);
    return errmsg_set(run->errmsg, -EBADMSG,
                      "%s is damaged at byte %" PRIu64 ": %s. %" PRIu64 " whole records lie behind it%s. " ADVICE, name,
                      run->replay.end, run->replay.text, beyond->records, reason, run->replay.index);
}

/* A snapshot is damaged, and the log does not reach the index that its name proves. */
static int refuse_snapshot(struct run *run)
{
    return errmsg_set(run->errmsg, -EBADMSG,
                      "%s is damaged at byte %" PRIu64 ": %s, and the log does not hold all that it had. " ADVICE,
                      run->spoilt.file, run->spoilt.offset, run->spoilt.text, run->replay.index);
}

/* Neither a snapshot nor the log has the first records, so that a repair could save nothing. */
static int refuse_headless(struct run *run)
{
    char log[128] = "no log";
    if (run->files.segment_count)
        snprintf(log, sizeof log, "a log that begins with record %" PRIu64, run->files.segments[0]);
    if (run->spoilt.file[0])
        errmsg_set(run->errmsg, -EBADMSG,
                   "%s is damaged at byte %" PRIu64
                   ": %s. Beside it there is no sound snapshot, and %s. " HEADLESS_ADVICE,
                   run->spoilt.file, run->spoilt.offset, run->spoilt.text, log);
    else
        errmsg_set(run->errmsg, -EBADMSG,
                   "there is no snapshot, and %s: what was before it is missing. " HEADLESS_ADVICE, log);
    return -EBADMSG;
}

/* The end of the log is missing, by what node.conf says. */
static int refuse_without_log(struct run *run)
{
    char name[LOG_NAME_BYTES];
    segment_name(run->options->log_index, name);
    return errmsg_set(
        run->errmsg, -EBADMSG,
        "the log is missing: by node.conf there must be %s or a later one. Put it back; or, to go on with what is "
        "left as a new node, remove node.conf as well",
        name);
}

static bool has_log_from(const struct recovery_files *files, uint64_t index)
{
    return index == 0 || (files->segment_count && files->segments[files->segment_count - 1] >= index);
}

static void __attribute__((format(printf, 2, 3))) report(struct run *run, const char *format, ...)
{
    size_t len = strlen(run->report);
    va_list args;
    va_start(args, format);
    if (len && len + 2 < sizeof run->report)
        len += (size_t)snprintf(run->report + len, sizeof run->report - len, "; ");
    vsnprintf(run->report + len, sizeof run->report - len, format, args);
    va_end(args);
}

static void report_cut(struct run *run, const struct beyond *beyond)
{
    char name[LOG_NAME_BYTES];
    segment_name(run->files.segments[run->replay.segment], name);
    report(run,
           "the log was torn in %s at byte %" PRIu64 " (%s): %" PRIu64 " bytes that nothing says were synced are cut",
           name, run->replay.end, run->replay.text, beyond->bytes);
    if (beyond->records)
        report(run, "with them go %" PRIu64 " whole records behind the tear", beyond->records);
}

/* Is there a snapshot, or a log from the first record on, to begin with? */
static bool has_beginning(const struct run *run)
{
    return run->snapshot[0] || (run->files.segment_count && run->files.segments[0] <= 1);
}

/* Decides whether the log is torn or damaged, after replay has stopped or if a snapshot proves that there were more
 * records. */
static int judge(struct run *run, int replayed, struct beyond *ret_beyond)
{
    struct replay *replay = &run->replay;
    struct beyond beyond = {0};
    int rc = 0;
    if (run->needed_index && !has_beginning(run))
        return refuse_headless(run);
    if (replay->stopped || replayed < 0)
        rc = replay_look_beyond(replay, run->files.segments, run->files.segment_count, &beyond);
    if (rc < 0)
        return fail_on(run, "the log", rc);
    if (replayed < 0)
        return refuse(run, &beyond, "");
    struct plan_stop stop = {replay->stopped ? replay->bad_index : replay->index + 1, run->held.index,
                             beyond.synced_index, run->needed_index};
    if (plan_is_damage(&stop)) {
        stop.needed_index = 0;
        if (plan_is_damage(&stop))
            return refuse(run, &beyond, ", and the log says that they had been synced, so this is no torn end");
        return refuse_snapshot(run);
    }
    if (run->spoilt.file[0])
        report(run,
               "%s is damaged at byte %" PRIu64 " (%s) and was passed over: all that it held came from %s and the log",
               run->spoilt.file, run->spoilt.offset, run->spoilt.text, run->snapshot[0] ? run->snapshot : "nothing");
    if (replay->stopped)
        report_cut(run, &beyond);
    *ret_beyond = beyond;
    return 0;
}

static int end_bulk(struct run *run)
{
    int rc = run->tree->bulk ? tree_bulk_end(run->tree) : 0;
    return rc < 0 ? fail_on(run, "the data", rc) : 0;
}

static void conclude(struct run *run, const struct beyond *beyond, struct recovery *recovery)
{
    const struct replay *replay = &run->replay;
    *recovery = (struct recovery){
        .tree = run->tree,
        .epoch = replay->epoch,
        .index = replay->index,
        .last_epoch = replay->last_epoch,
        .time_ns = replay->time_ns,
        .records = replay->records,
        .torn_bytes = beyond->bytes,
        .synced = replay->synced,
        .hints = replay->hints,
    };
    memcpy(recovery->snapshot, run->snapshot, sizeof recovery->snapshot);
    memcpy(recovery->report, run->report, sizeof recovery->report);
    /* The log continues in the last segment only if that ends with the last record of all. */
    if (replay->segment < run->files.segment_count && replay->end >= SEGMENT_HEADER_BYTES &&
        replay->next_index == replay->index + 1) {
        segment_name(run->files.segments[replay->segment], recovery->segment);
        recovery->segment_bytes = replay->end;
    }
}

static int run_all(struct run *run, struct recovery *ret_recovery)
{
    struct beyond beyond = {0};
    if (!has_log_from(&run->files, run->options->log_index))
        return refuse_without_log(run);
    int rc = load_snapshot(run);
    if (rc == 0)
        rc = make_tree(run);
    if (rc == 0 && !run->tree->bulk)
        rc = tree_bulk_begin(run->tree) < 0 ? fail_on(run, "the data", -ENOMEM) : 0;
    if (rc < 0)
        return rc;
    rc = replay_log(run);
    if (rc == 0 || rc == -EBADMSG)
        rc = judge(run, rc, &beyond);
    if (rc == 0)
        rc = end_bulk(run);
    if (rc == 0)
        conclude(run, &beyond, ret_recovery);
    return rc;
}

int recovery_run(struct disk *disk, const struct recovery_options *options, struct log_progress *progress,
                 struct recovery_target *target, struct recovery *ret_recovery, struct errmsg *errmsg)
{
    struct run run = {disk, options, progress, target, .errmsg = errmsg};
    int rc = recovery_files_list(disk, options->log, options->snapshots, &run.files);
    rc = rc < 0 ? fail_on(&run, "the data directory", rc) : run_all(&run, ret_recovery);
    if (rc < 0)
        tree_free(run.tree);
    recovery_files_close(&run.files);
    return rc;
}

/* kv check: verifies the files of a data directory, and can write a repaired copy. Needs no running store. */
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cmd/check.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/cmd/cut_report.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/datadir.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/recovery/log_truncate.h"
#include "kvcore/persist/recovery/recovery.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/text/progress.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

enum { FILES_MAX = 4096 };

struct check_run {
    struct log_progress progress; /* must be first */
    struct progress line;
    struct cli *cli;
    struct disk *disk;
    const char *path;
    json_t *files; /* results for --json; otherwise NULL */
    int exit_code;
    size_t count;
    char names[FILES_MAX][LOG_NAME_BYTES];
};

static void on_progress(struct log_progress *progress, uint64_t done_bytes, uint64_t total_bytes)
{
    progress_show_bar(&((struct check_run *)progress)->line, done_bytes, total_bytes);
}

/* --- one file --- */

static void print_kind(const struct check_file *file)
{
    const struct size_text formatted = progress_size(file->bytes);
    const char *size = formatted.text;

    switch (file->kind) {
    case CHECK_SEGMENT:
        if (file->count)
            printf("log, records %" PRIu64 " to %" PRIu64 ", epoch %" PRIu64 ", %s", file->first_index,
                   file->last_index, file->epoch, size);
        else
            printf("log, no records yet, starts at index %" PRIu64 ", %s", file->first_index, size);
        break;
    case CHECK_CUT:
        printf("truncated from the log, records %" PRIu64 " to %" PRIu64 ", epoch %" PRIu64 ", %s", file->first_index,
               file->last_index, file->epoch, size);
        break;
    case CHECK_SNAPSHOT:
    case CHECK_FULL_SYNC:
        printf("%s of record %" PRIu64 ", %" PRIu64 " inodes, epoch %" PRIu64 ", %s",
               file->kind == CHECK_FULL_SYNC ? "replaces the store at the next start, snapshot" : "snapshot",
               file->last_index, file->count, file->epoch, size);
        break;
    case CHECK_NODECONF:
        printf("node %016" PRIx64 ", promised epoch %" PRIu64, file->node_id, file->epoch);
        break;
    case CHECK_OTHER:
        break;
    }
}

static void print_file(const char *name, const struct check_file *file, int rc)
{
    printf("%s: ", name);
    if (rc < 0 && rc != -EBADMSG) {
        printf("%s\n", rc == KV_VERSION ? "written by a newer kvfs" : error_text(rc));
        return;
    }
    bool has_summary = rc == 0 || file->kind == CHECK_SEGMENT || file->kind == CHECK_CUT;
    if (has_summary)
        print_kind(file);
    if (rc == 0 && !file->is_torn)
        printf(": sound\n");
    else
        printf("%s%s at byte %" PRIu64 ": %s; %" PRIu64 " valid records follow\n", has_summary ? ": " : "",
               file->is_torn ? "torn" : "damaged", file->damage.offset, file->damage.text, file->damage.valid_after);
}

static json_t *file_json(const char *name, const struct check_file *file, int rc)
{
    static const char *const kinds[] = {"other", "log", "snapshot", "node.conf", "cut", "copy"};
    const char *state = rc == 0 ? file->is_torn ? "torn" : "sound" : rc == -EBADMSG ? "damaged" : error_name(rc);
    json_t *json = json_pack("{s:s,s:s,s:s,s:I,s:I,s:I,s:I}", "file", name, "kind", kinds[file->kind], "state", state,
                             "bytes", (json_int_t)file->bytes, "epoch", (json_int_t)file->epoch, "last_index",
                             (json_int_t)file->last_index, "count", (json_int_t)file->count);
    if (rc == -EBADMSG || file->is_torn)
        json_object_set_new(json, "damage",
                            json_pack("{s:I,s:s,s:I}", "offset", (json_int_t)file->damage.offset, "text",
                                      file->damage.text, "records_beyond", (json_int_t)file->damage.valid_after));
    return json;
}

static void check_one(struct check_run *check, const char *name, struct check_file *ret_file)
{
    int rc = check_file(check->disk, name, &check->progress, ret_file);
    progress_clear(&check->line);
    check->exit_code = cli_worst(check->exit_code, rc == 0 ? EXIT_OK : rc == -EBADMSG ? EXIT_NO : EXIT_FAILED);
    if (ret_file->kind == CHECK_OTHER && rc == 0)
        return;
    if (check->files)
        json_array_append_new(check->files, file_json(name, ret_file, rc));
    else
        print_file(name, ret_file, rc);
}

/* --- truncated records --- */

static void print_name(struct bytes key) { output_name(stdout, key.len ? key : bytes_of("/"), true); }

static void on_change(void *user, const struct cut_change *change)
{
    if (user) {
        json_t *json = json_pack("{s:s,s:o}", "change", change->action, "key", output_json_bytes(change->key));
        if (change->to.len)
            json_object_set_new(json, "to", output_json_bytes(change->to));
        json_array_append_new(user, json);
        return;
    }
    printf("  %-10s  ", change->action);
    print_name(change->key);
    if (change->to.len) {
        printf(" -> ");
        print_name(change->to);
    }
    printf("\n");
}

/* Lists the keys that the records of a cut file had modified. `tree` is the store's current state, or NULL if
 * unknown. */
static void show_changes(struct check_run *check, const char *name, const struct tree *tree)
{
    json_t *changes = NULL, *file;
    size_t i;
    if (check->files) {
        changes = json_array();
        json_array_foreach(check->files, i, file) if (strcmp(json_string_value(json_object_get(file, "file")), name) ==
                                                      0) json_object_set_new(file, "changes", changes);
    } else {
        printf("%s modified these keys:\n", name);
    }
    int rc = cut_report_read(check->disk, name, tree, on_change, changes);
    if (rc < 0) {
        cli_error(check->cli, "%s: %s", name, error_text(rc));
        check->exit_code = EXIT_FAILED;
    }
}

/* --- a directory --- */

static void on_name(const char *name, void *user)
{
    struct check_run *check = user;
    if (check->count < FILES_MAX && strlen(name) < LOG_NAME_BYTES)
        strcpy(check->names[check->count++], name);
}

static int compare_names(const void *a, const void *b) { return strcmp(a, b); }

/* Loads the full-sync snapshot that would replace the store at the next start. */
static bool load_full_sync(struct check_run *check, struct disk *disk, const char *name, struct recovery *recovery,
                           struct errmsg *errmsg)
{
    struct snapshot_info info;
    struct log_corruption damage;
    *recovery = (struct recovery){0};
    int rc = snapshot_load(disk, name, &check->progress, &recovery->tree, &info, &damage);
    progress_clear(&check->line);
    if (rc < 0)
        errmsg_set(errmsg, rc, "cannot read %s, which would replace the store: %s", name, error_text(rc));
    recovery->index = rc < 0 ? 0 : info.index;
    snprintf(recovery->report, sizeof recovery->report, "%s replaces all current data", name);
    return rc == 0;
}

/* Returns whether a store would start from this directory, by running the store's own recovery. */
static bool would_start(struct check_run *check, struct disk *disk, struct recovery *recovery, struct errmsg *errmsg)
{
    char copy[LOG_NAME_BYTES] = "";
    if (check_find_full_sync(disk, copy) == 0 && copy[0])
        return load_full_sync(check, disk, copy, recovery, errmsg);
    struct recovery_options options = {.initial.mode = 0755};
    struct nodeconf conf = {0};
    int rc = nodeconf_load(disk, &conf, errmsg);
    if (rc < 0 && rc != -ENOENT) /* a new node's directory has no node.conf */
        return false;
    options.last_segment = conf.last_segment;
    if (nodeconf_has_reservations(&conf))
        options.initial = conf.initial;
    rc = recovery_run(disk, &options, &check->progress, NULL, recovery, errmsg);
    progress_clear(&check->line);
    return rc == 0;
}

static void print_result(struct check_run *check)
{
    struct recovery recovery;
    struct errmsg errmsg;
    bool starts = would_start(check, check->disk, &recovery, &errmsg);
    size_t objects = starts ? recovery.tree->cold.objects.count : 0;
    uint64_t index;
    if (!starts)
        check->exit_code = cli_worst(check->exit_code, EXIT_NO);

    for (size_t i = 0; i < check->count; i++)
        if (log_truncate_index_of(check->names[i], &index))
            show_changes(check, check->names[i], starts ? recovery.tree : NULL);

    if (check->files)
        output_json(json_pack("{s:s,s:o,s:b,s:s,s:I}", "directory", check->path, "files", check->files, "starts",
                              starts, "report", starts ? recovery.report : errmsg.text, "unchecked_objects",
                              (json_int_t)objects));
    else if (starts)
        printf("%s: a store can start from it: up to record %" PRIu64 ", %" PRIu64 " inodes%s%s\n", check->path,
               recovery.index, recovery.tree->inode_count, recovery.report[0] ? "; " : "", recovery.report);
    else
        output_line("%s: a store cannot start from it: %s", check->path, errmsg.text);
    if (objects && !check->files)
        printf("%s: its files refer to %zu %s in a bucket, which this command does not check\n", check->path, objects,
               objects == 1 ? "object" : "objects");

    if (starts)
        tree_free(recovery.tree);
}

static void check_directory(struct check_run *check)
{
    struct check_file file;
    bool found = false; /* a newly created store has only its LOCK file */
    int rc = disk_list(check->disk, on_name, check);
    if (rc < 0) {
        cli_error(check->cli, "%s: %s", check->path, error_text(rc));
        check->exit_code = EXIT_FAILED;
        return;
    }
    qsort(check->names, check->count, sizeof check->names[0], compare_names);
    for (size_t i = 0; i < check->count; i++) {
        check_one(check, check->names[i], &file);
        found |= file.kind != CHECK_OTHER || strcmp(check->names[i], "LOCK") == 0;
    }
    if (found) {
        print_result(check);
        return;
    }
    cli_error(check->cli, "%s: there is no store in this directory", check->path);
    check->exit_code = EXIT_FAILED;
}

/* --- repair --- */

static int fail_repair(struct check_run *check, const char *out, int rc)
{
    if (rc == -ENODATA)
        cli_error(check->cli,
                  "%s: nothing can be recovered: there is no valid snapshot, and the log does not start at record 1",
                  check->path);
    else
        cli_error(check->cli, "cannot write the copy %s: %s", out, error_text(rc));
    return EXIT_FAILED;
}

static int repair_directory(struct check_run *check, const char *out)
{
    struct disk *to = NULL;
    struct recovery recovery;
    struct errmsg errmsg;
    int rc = mkdir(out, 0700) < 0 ? -errno : disk_system(out, &to);
    if (rc == 0)
        rc = check_repair(check->disk, to);
    if (rc < 0) {
        disk_free(to);
        return fail_repair(check, out, rc);
    }
    bool starts = would_start(check, to, &recovery, &errmsg);
    disk_free(to);
    if (!starts) {
        cli_error(check->cli, "a store cannot start from the copy %s either: %s", out, errmsg.text);
        return EXIT_NO;
    }
    if (!check->cli->json)
        printf("%s: written; a store can start from it: up to record %" PRIu64 ", %" PRIu64 " inodes\n", out,
               recovery.index, recovery.tree->inode_count);
    if (recovery.tree->cold.objects.count)
        cli_error(check->cli,
                  "warning: the copy shares the original's bucket, and deletes the objects that it does not know; "
                  "never start both");
    tree_free(recovery.tree);
    return EXIT_OK;
}

/* Copies a segment up to its first corruption. Other files cannot be repaired individually. */
static int repair_file(struct check_run *check, const char *name, const struct check_file *file, char *out)
{
    struct disk *to = NULL;
    char *slash = strrchr(out, '/'), *to_name = slash ? slash + 1 : out;
    if (file->kind != CHECK_SEGMENT || file->valid_bytes == 0) {
        cli_error(check->cli,
                  "%s: only a log file can be repaired on its own; repair the whole directory, whose other files "
                  "may have the lost data",
                  name);
        return EXIT_NO;
    }
    if (slash)
        *slash = '\0';
    int rc = disk_system(!slash ? "." : slash == out ? "/" : out, &to);
    if (rc == 0)
        rc = check_copy(check->disk, name, to, to_name, file->valid_bytes);
    if (rc == 0)
        rc = disk_sync_names(to);
    disk_free(to);
    if (slash)
        *slash = '/';
    if (rc < 0)
        return fail_repair(check, out, rc);
    if (!check->cli->json)
        printf("%s: written, up to record %" PRIu64 "\n", out, file->last_index);
    return EXIT_OK;
}

/* --- the command --- */

static int check_path_file(struct check_run *check, char *path, char *out)
{
    struct check_file file;
    char *slash = strrchr(path, '/'), *name = slash ? slash + 1 : path;
    if (slash)
        *slash = '\0';
    int rc = disk_system(!slash ? "." : slash == path ? "/" : path, &check->disk);
    if (rc < 0) {
        cli_error(check->cli, "%s: %s", path, error_text(rc));
        return EXIT_FAILED;
    }
    check_one(check, name, &file);
    if (file.kind == CHECK_OTHER) {
        cli_error(check->cli, "%s: not the name of a log, a snapshot or node.conf", name);
        return EXIT_FAILED;
    }
    if (file.kind == CHECK_CUT)
        show_changes(check, name, NULL);
    if (check->files)
        output_json(check->files);
    return out ? repair_file(check, name, &file, out) : check->exit_code;
}

static int check_path_directory(struct check_run *check, const char *out)
{
    if (datadir_is_in_use(check->path)) { /* files that a running store is writing would appear corrupt */
        cli_error(check->cli, "%s is in use by a running store: stop it first, or check a copy", check->path);
        return EXIT_FAILED;
    }
    int rc = disk_system(check->path, &check->disk);
    if (rc < 0) {
        cli_error(check->cli, "%s: %s", check->path, error_text(rc));
        return EXIT_FAILED;
    }
    check_directory(check);
    return out ? repair_directory(check, out) : check->exit_code;
}

int run_check(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {
        {"repair", required_argument, NULL, 'r'}, {"quiet", no_argument, NULL, 'q'}, ARGS_COMMON};
    static struct check_run check;
    struct args args;
    struct stat stat_buf;
    char *out = NULL;
    bool quiet = false;
    args_begin(&args, cli, argc, argv, "q", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        if (option == 'r')
            out = optarg;
        else
            quiet = true;
    args_expect(&args, 1, 1);
    check.progress.on_progress = on_progress;
    check.cli = cli;
    check.path = args.operands[0];
    if (stat(check.path, &stat_buf) < 0) {
        cli_error(cli, "%s: %s", check.path, error_text(-errno));
        return EXIT_FAILED;
    }
    check.files = cli->json ? json_array() : NULL;
    progress_begin(&check.line, "check", quiet);
    int exit_code =
        S_ISDIR(stat_buf.st_mode) ? check_path_directory(&check, out) : check_path_file(&check, args.operands[0], out);
    progress_clear(&check.line);
    disk_free(check.disk);
    return exit_code;
}

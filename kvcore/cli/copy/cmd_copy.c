/* The commands import, export, dump and load. Each connects a source to a sink (copy.h). */

#include "kvcore/cli/copy/cmd_copy.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/remove.h"
#include "kvcore/cli/common/shards.h"
#include "kvcore/cli/copy/copy.h"
#include "kvcore/cli/copy/download.h"
#include "kvcore/cli/copy/layout.h"
#include "kvcore/cli/copy/redis_file_import.h"
#include "kvcore/cli/copy/self_copy.h"

#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* Options of export, which copies either a directory tree or a table of keys and values. */
static const struct option tree_options[] = {
    {"quiet", no_argument, NULL, 'q'}, {"lines", no_argument, NULL, 'l'}, {"csv", no_argument, NULL, 'c'}, ARGS_COMMON};

enum { OPTION_PREFIX = 256, OPTION_PASSWORD_FILE, OPTION_CA, OPTION_CERT, OPTION_KEY, OPTION_SKIP_NAME_CHECK };
enum { OPTION_DB = 512, OPTION_FILES };

/* The options that only import has. */
struct import_args {
    struct redis_import_options redis;
    struct redis_file_source file;
    bool needs_redis; /* an option needs a URL or Redis data files */
    bool copies_files;
};

/* import also copies from a Redis. */
static const struct option import_options[] = {{"quiet", no_argument, NULL, 'q'},
                                               {"lines", no_argument, NULL, 'l'},
                                               {"csv", no_argument, NULL, 'c'},
                                               {"follow", no_argument, NULL, 'f'},
                                               {"verify", no_argument, NULL, 'v'},
                                               {"prefix", required_argument, NULL, OPTION_PREFIX},
                                               {"redis-password-file", required_argument, NULL, OPTION_PASSWORD_FILE},
                                               {"redis-ca-cert-file", required_argument, NULL, OPTION_CA},
                                               {"redis-cert-file", required_argument, NULL, OPTION_CERT},
                                               {"redis-key-file", required_argument, NULL, OPTION_KEY},
                                               {"redis-skip-name-check", no_argument, NULL, OPTION_SKIP_NAME_CHECK},
                                               {"db", required_argument, NULL, OPTION_DB},
                                               {"files", no_argument, NULL, OPTION_FILES},
                                               ARGS_COMMON};

static void parse_redis_option(struct args *args, int option, struct redis_import_options *redis)
{
    struct tls_settings *tls = &redis->connection.tls;
    char *path = option == OPTION_CA ? tls->ca : option == OPTION_CERT ? tls->cert : tls->key;
    if (option == 'f')
        redis->follows = true;
    else if (option == 'v')
        redis->verifies = true;
    else if (option == OPTION_PREFIX)
        redis->prefix = optarg;
    else if (option == OPTION_PASSWORD_FILE)
        redis->connection.password_file = optarg;
    else if (option == OPTION_SKIP_NAME_CHECK)
        redis->connection.wants_tls = tls->skips_name_check = true;
    else if (!*optarg || snprintf(path, PATH_MAX, "%s", optarg) >= PATH_MAX)
        args_fail(args, "the name of a certificate or key file is empty or too long");
    else
        redis->connection.wants_tls = true;
}

static void parse_import_option(struct args *args, int option, struct import_args *import)
{
    import->needs_redis |= option != OPTION_FILES;
    if (option == OPTION_FILES)
        import->copies_files = true;
    else if (option == OPTION_DB)
        import->file.db = (int)args_integer(args, "--db", optarg, 0, INT_MAX);
    else
        parse_redis_option(args, option, &import->redis);
}

/* Also true for a mistyped scheme, so that the error lists the valid ones and does not repeat a password. */
static bool is_url(const char *source)
{
    return redis_url_has_scheme(source) || (strstr(source, "://") && access(source, F_OK) < 0);
}

/* `import` is NULL for export. */
static enum text_format parse_tree(struct args *args, struct cli *cli, int argc, char **argv, bool *ret_quiet,
                                   struct import_args *import)
{
    enum text_format format = TEXT_FORMAT_NONE;
    args_begin(args, cli, argc, argv, import ? "qf" : "q", import ? import_options : tree_options);
    for (int option; (option = args_next(args)) != ARGS_END;) {
        enum text_format requested = option == 'l'   ? TEXT_FORMAT_LINES
                                     : option == 'c' ? TEXT_FORMAT_CSV
                                                     : TEXT_FORMAT_NONE;
        if (format && requested && requested != format)
            args_fail(args, "--lines and --csv are mutually exclusive");
        *ret_quiet |= option == 'q';
        format = requested ? requested : format;
        if (import && !requested && option != 'q')
            parse_import_option(args, option, import);
    }
    args_expect(args, 0, 2);
    return format;
}

/* Returns the key of the directory in the store. It is the operand at `index` if there are two. */
static char *resolve_directory(const struct args *args, int index)
{
    key_args_resolve(args->cli, args->operands + index, args->count > 1, 1);
    return args->count > 1 ? args_directory(args->operands[index]) : "";
}

/* Exits if an option does not apply to the source. */
static void check_import_options(struct args *args, const struct import_args *import, enum text_format format,
                                 bool has_url, bool has_redis_file)
{
    const struct connect_options *connection = &import->redis.connection;
    if (!has_url && (import->redis.follows || connection->wants_tls || connection->password_file))
        args_fail(args, "--follow and --redis-* need a source such as redis://HOST:PORT");
    if (!has_redis_file && import->file.db != REDIS_ALL_DATABASES)
        args_fail(args, "--db needs an RDB or append-only file; for a server, write redis://HOST:PORT/DB");
    if (import->needs_redis && !has_url && !has_redis_file)
        args_fail(args, "these options need a source such as redis://HOST:PORT or dump.rdb");
    if (format && has_url)
        args_fail(args, "--lines and --csv read a file, not a Redis");
    if (import->copies_files && (format || has_url))
        args_fail(args, "--files needs a directory");
}

static bool is_directory(const char *path)
{
    struct stat found;
    return stat(path, &found) == 0 && S_ISDIR(found.st_mode);
}

/* Prints the totals. `out` is stderr if the dump itself goes to stdout. */
static void print_summary(const struct copy *copy, FILE *out)
{
    if (copy->cli->json) {
        json_t *object = json_pack("{s:I, s:I, s:I, s:I}", "copied", (json_int_t)copy->items, "unchanged",
                                   (json_int_t)copy->unchanged, "failed", (json_int_t)copy->failed, "bytes",
                                   (json_int_t)copy->bytes);
        output_json_dump(object, out, 0);
        fputc('\n', out);
        json_decref(object);
        return;
    }
    fprintf(out, "%" PRIu64 " copied (%s)", copy->items, progress_size(copy->bytes).text);
    if (copy->unchanged)
        fprintf(out, ", %" PRIu64 " unchanged", copy->unchanged);
    if (copy->failed)
        fprintf(out, ", %" PRIu64 " failed", copy->failed);
    fputc('\n', out);
}

/* A copy continues across a restart of the store, which may have lost the earlier part. */
static int check_lost_writes(struct cli *cli)
{
    if (!client_loss_count(cli->client))
        return EXIT_OK;
    cli_error(cli, "the store may have lost writes that it acknowledged during the copy; copy the data again");
    return EXIT_FAILED;
}

/* Runs the copy and frees the source and the sink. Prints the totals to `summary` unless that is NULL. */
static int copy_all(struct copy *copy, struct item_source *source, struct item_sink *sink, FILE *summary)
{
    int rc = source && sink ? copy_run(copy, source, sink) : -ENOMEM;
    if (source)
        source->close(source);
    if (sink)
        sink->close(sink);
    if (summary && (rc == 0 || copy->items || copy->unchanged))
        print_summary(copy, summary);
    if (cli_is_unreachable(rc))
        return EXIT_UNREACHABLE;
    return check_lost_writes(copy->cli) != EXIT_OK || rc < 0 || copy->failed ? EXIT_FAILED : EXIT_OK;
}

/* Returns 1 if the store has any key, 0 if it is empty, or a negative error after printing a message. */
static int store_has_keys(struct cli *cli)
{
    struct kv_request list = {.op = KV_OP_LS, .options = KV_OPT_LIMIT, .limit = 1};
    const struct kv_reply *reply = cli_call(cli, &list);
    if (reply->error) {
        int rc = reply->error;
        cli_check(cli, NULL, reply);
        return rc;
    }
    return reply->count > 0;
}

static void print_redis_summary(const struct copy *copy, const struct redis_import_options *options, int exit_code)
{
    if (exit_code > EXIT_NO && !copy->items)
        return;
    if (redis_import_writes(options) || copy->cli->json)
        print_summary(copy, stdout);
    else if (copy->failed)
        printf("%" PRIu64 " unchanged, %" PRIu64 " failed\n", copy->unchanged, copy->failed);
    else
        printf("%" PRIu64 " unchanged\n", copy->unchanged);
    (void)fflush(stdout); /* the totals precede the following messages, also in a log file */
    if (exit_code > EXIT_NO)
        cli_error(copy->cli, "the copy is unverified, and may be incomplete");
    else if (*options->prefix && !copy->items && !copy->unchanged && !copy->failed)
        cli_error(copy->cli, "warning: no key starts with '%s'", options->prefix);
}

/* `file` is NULL if the source is a URL. */
static int import_redis(struct copy *copy, struct args *args, struct redis_import_options *options,
                        const struct redis_file_source *file)
{
    struct cli *cli = copy->cli;
    struct errmsg errmsg;
    if (!file && redis_url_parse(args->operands[0], &options->url, &errmsg) < 0)
        args_fail(args, "%s", errmsg.text);
    if (!file)
        redis_url_hide_passwords(args->operands[0]);
    const char *directory = args->count > 1 ? args->operands[1] : NULL;
    if (!directory && options->url.db >= RESP_DATABASES)
        args_fail(args, "the store has only the databases 0 to %d: name a target directory", RESP_DATABASES - 1);
    const struct kv_request target = {
        .op = KV_OP_STAT, .options = KV_OPT_FOLLOW, .inode = cli_ref(directory ? directory : "")};
    const struct kv_reply *reply = cli_call(cli, &target);
    if (reply->error && reply->error != -ENOENT)
        return cli_check(cli, directory, reply);
    if (!reply->error && !S_ISDIR(reply->attr.mode)) {
        cli_error(cli, "%s: the target exists and is not a directory", directory);
        return EXIT_FAILED;
    }
    struct slot_map *map;
    int exit_code = shards_fetch_map(cli, &map);
    if (exit_code != EXIT_OK)
        return exit_code;
    evictions_begin(&copy->evictions, cli, map);
    options->directory = directory && *directory == '/' ? directory + 1 : directory;
    exit_code = file ? redis_file_import_run(copy, file, options) : redis_import_run(copy, options);
    print_redis_summary(copy, options, exit_code);
    if (redis_import_writes(options))
        exit_code = evictions_end_by_count(&copy->evictions, exit_code, "import again");
    slot_map_free(map);
    return exit_code;
}

/* Returns 1 if the source is an RDB file or an AOF, 0 if it is not, or a negative error after printing a message. */
static int identify_redis_file(struct cli *cli, const char *path, struct redis_file_source *ret_source)
{
    struct errmsg errmsg;
    int rc = redis_file_identify(path, &ret_source->file, &errmsg);
    if (rc < 0)
        cli_error(cli, "%s: %s", path, errmsg.text);
    ret_source->name = path;
    return rc;
}

/* Returns whether the source is not a directory, after printing a message. A missing one counts if `must_exist`, or if
 * its name has the form HOST:PORT. */
static bool reject_unknown_file(struct cli *cli, const char *path, bool must_exist)
{
    struct stat found;
    bool is_missing = stat(path, &found) < 0;
    bool is_address = is_missing && fnmatch("*:[0-9]*", path, FNM_PATHNAME | FNM_LEADING_DIR) == 0;
    if (is_missing ? !must_exist && !is_address : S_ISDIR(found.st_mode))
        return false;
    if (access(path, R_OK) < 0)
        cli_error(cli, "%s: %s%s", path, strerror(errno), is_address ? "; for a Redis, write redis://HOST:PORT" : "");
    else
        cli_error(cli,
                  "%s: Not a directory, and not a regular file with the header of an RDB or append-only file of "
                  "Redis; decompress such a file first, and import a table with --lines, --csv or --json",
                  path);
    return true;
}

static void note_redis_data(struct cli *cli, const char *directory)
{
    static const char *const names[] = {REDIS_FILE_AOF_DIRECTORY, REDIS_FILE_AOF_NAME, REDIS_FILE_RDB_NAME};
    char path[PATH_MAX];
    struct redis_file file;
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) {
        if (snprintf(path, sizeof path, "%s/%s", directory, names[i]) < PATH_MAX &&
            redis_file_identify(path, &file, NULL) > 0) {
            cli_error(cli, "%s has Redis data, which is copied as ordinary files; to import its keys, name %s",
                      directory, path);
            return;
        }
    }
}

int run_import(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct copy copy = {.cli = cli};
    bool quiet = false;
    struct import_args import = {.redis.prefix = "", .file.db = REDIS_ALL_DATABASES};
    enum text_format format = parse_tree(&args, cli, argc, argv, &quiet, &import);
    char *key = resolve_directory(&args, 1);
    bool has_url = args.count && is_url(args.operands[0]);
    bool may_be_redis_file = args.count && !has_url && !format && !import.copies_files;
    int has_redis_file = may_be_redis_file ? identify_redis_file(cli, args.operands[0], &import.file) : 0;
    if (has_redis_file < 0)
        return EXIT_FAILED;
    if (may_be_redis_file && !has_redis_file && import.file.db != REDIS_ALL_DATABASES &&
        reject_unknown_file(cli, args.operands[0], true))
        return EXIT_FAILED;
    check_import_options(&args, &import, format, has_url, has_redis_file);
    progress_begin(&copy.progress, "import", quiet);
    if (has_url || has_redis_file)
        return import_redis(&copy, &args, &import.redis, has_url ? NULL : &import.file);
    if (!format && cli->json && (args.count == 0 || !is_directory(args.operands[0])))
        format = TEXT_FORMAT_JSON; /* for a directory, --json affects only the summary */
    args_expect(&args, format ? 0 : 1, 2);
    if (format) {
        int exit_code = text_format_import(&copy, format, args.count ? args.operands[0] : "-", key);
        if (exit_code == EXIT_OK)
            exit_code = check_lost_writes(cli);
        if (exit_code == EXIT_OK)
            print_summary(&copy, stdout);
        return exit_code;
    }
    if (store_has_keys(cli) < 0)
        return EXIT_UNREACHABLE;
    if (!import.copies_files && reject_unknown_file(cli, args.operands[0], false))
        return EXIT_FAILED;
    if (!import.copies_files)
        note_redis_data(cli, args.operands[0]);
    struct slot_map *map;
    int exit_code = shards_fetch_map(cli, &map);
    if (exit_code != EXIT_OK)
        return exit_code;
    char *resolved = shards_resolve_key(cli, map, key, false);
    evictions_begin(&copy.evictions, cli, map);
    exit_code = copy_all(&copy, source_disk_new(cli, args.operands[0], resolved),
                         sink_store_new(&copy, map, resolved, false, true), stdout);
    exit_code = evictions_end(&copy.evictions, exit_code, "import again");
    free(resolved);
    slot_map_free(map);
    return exit_code;
}

int run_export(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct copy copy = {.cli = cli};
    bool quiet = false;
    enum text_format format = parse_tree(&args, cli, argc, argv, &quiet, NULL);
    bool to_stdout = args.count == 0 || strcmp(args.operands[args.count - 1], "-") == 0;
    char *key = resolve_directory(&args, 0);
    if (!format && cli->json && to_stdout)
        format = TEXT_FORMAT_JSON; /* for a directory, --json affects only the summary */
    args_expect(&args, format ? 0 : 1, 2);
    if (format && !to_stdout)
        args_fail(&args, "a table is written to standard output: use [KEY] - > FILE");
    progress_begin(&copy.progress, "export", quiet);
    if (format)
        return copy_all(&copy, source_store_new(cli, key, NULL), sink_text_new(&copy, format, key), NULL);
    char *dir = args.operands[args.count - 1];
    for (size_t len = strlen(dir); len > 1 && dir[len - 1] == '/'; len--)
        dir[len - 1] = '\0';
    return copy_all(&copy, source_store_new(cli, key, dir), sink_disk_new(dir), stdout);
}

/* Returns whether `file` is standard output, a device or a pipe. Such a target is written in place instead of being
 * replaced. */
static bool is_stream(const char *file)
{
    struct stat existing;
    return strcmp(file, "-") == 0 || (stat(file, &existing) == 0 && !S_ISREG(existing.st_mode));
}

/* Chooses the file names for a dump, which is written to `part` and renamed to `file` when complete. If the target is a
 * symbolic link, the file that it points to is replaced. */
static int dump_name(char *file, const char *operand, char *part, bool in_place)
{
    if (in_place || !realpath(operand, file))
        snprintf(file, PATH_MAX, "%s", operand);
    return snprintf(part, PATH_MAX, "%s%s", file, in_place ? "" : ".part") < PATH_MAX ? 0 : -ENAMETOOLONG;
}

/* Returns a descriptor, or -1 with errno. A dump has every value, so only its owner may read it. The partial file of an
 * earlier dump is not reused, because another user may own it or have it open. */
static int open_dump(const char *path, bool in_place)
{
    if (in_place)
        return strcmp(path, "-") == 0 ? dup(STDOUT_FILENO) : open(path, O_WRONLY | O_CLOEXEC);
    return unlink(path) < 0 && errno != ENOENT ? -1 : open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
}

/* `download` is NULL if the dump reads the keys one by one. Returns an exit code. */
static int begin_dump(struct cli *cli, struct item_sink *sink, const struct download *download)
{
    struct slot_map *map = NULL;
    if (!download)
        (void)shards_fetch_map(cli, &map); /* the data is worth saving without the layout */
    char *layout = download ? layout_format(download->shards[0].map, NULL) : layout_format(map, cli);
    int rc = sink_archive_begin(sink, layout);
    free(layout);
    slot_map_free(map);
    return rc < 0 ? EXIT_FAILED : EXIT_OK;
}

/* Writes the store to the sink, and frees the sink. `file` is NULL if the dump is a stream. */
static int dump_store(struct copy *copy, struct item_sink *sink, const char *file, FILE *summary)
{
    struct download download = {0};
    struct errmsg errmsg;
    int exit_code = download_run(&download, copy, file, &errmsg);
    bool has_snapshots = exit_code == EXIT_OK;
    bool has_bucket = exit_code == DOWNLOAD_HAS_BUCKET;
    if (has_snapshots || has_bucket || exit_code == DOWNLOAD_UNAVAILABLE)
        exit_code = begin_dump(copy->cli, sink, has_snapshots ? &download : NULL);
    if (exit_code == EXIT_OK && has_snapshots) {
        exit_code = copy_all(copy, source_download_new(copy->cli, &download), sink, summary);
    } else if (exit_code == EXIT_OK && has_bucket) {
        /* There is no remedy, so this is not the warning for which the nightly dump fails. */
        cli_error(copy->cli, "this cache has a bucket, so its files are read one by one, at different times");
        exit_code = copy_all(copy, source_cache_new(copy->cli), sink, summary);
    } else if (exit_code == EXIT_OK) {
        cli_error(copy->cli, "warning: this dump is not a point-in-time copy: %s", errmsg.text);
        exit_code = copy_all(copy, source_store_new(copy->cli, "", NULL), sink, summary);
    } else {
        sink->close(sink);
    }
    download_close(&download);
    return exit_code;
}

int run_dump(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct copy copy = {.cli = cli};
    char file[PATH_MAX], part[PATH_MAX];
    bool quiet = args_parse_flag(&args, cli, argc, argv, "q", "quiet");
    args_expect(&args, 1, 1);
    bool to_stdout = strcmp(args.operands[0], "-") == 0, in_place = is_stream(args.operands[0]);
    if (to_stdout && isatty(STDOUT_FILENO))
        args_fail(&args, "refusing to write a dump to a terminal: name a file, or redirect standard output");
    if (dump_name(file, args.operands[0], part, in_place) < 0)
        args_fail(&args, "the file name is too long");
    progress_begin(&copy.progress, "dump", quiet);
    int fd = open_dump(part, in_place);
    if (fd < 0)
        cli_error(cli, "%s: %s", part, strerror(errno));
    struct item_sink *sink = fd < 0 ? NULL : sink_archive_new(cli, part, fd);
    if (!sink)
        return EXIT_FAILED;
    int kept_fd = in_place ? -1 : dup(fd); /* the sink closes `fd`, and another file could then get its inode number */
    int exit_code = dump_store(&copy, sink, in_place ? NULL : file, to_stdout ? stderr : stdout);
    struct stat opened, current;
    bool is_ours =
        in_place || (fstat(kept_fd, &opened) == 0 && lstat(part, &current) == 0 && current.st_ino == opened.st_ino);
    if (kept_fd >= 0)
        close(kept_fd);
    if (!is_ours) {
        cli_error(cli, "%s: not written, because another program has removed or replaced %s", file, part);
        return exit_code == EXIT_OK ? EXIT_FAILED : exit_code;
    }
    if (exit_code == EXIT_OK && !in_place && rename(part, file) < 0) {
        cli_error(cli, "%s: %s", file, strerror(errno));
        exit_code = EXIT_FAILED;
    }
    if (exit_code == EXIT_OK || in_place)
        return exit_code;
    if (!copy.items && unlink(part) == 0)
        cli_error(cli, "%s: not written", file);
    else
        cli_error(cli, "%s: not written; the partial dump is in %s", file, part);
    return exit_code;
}

static const struct option load_options[] = {{"merge", no_argument, NULL, 'm'},
                                             {"replace", no_argument, NULL, 'r'},
                                             {"check", no_argument, NULL, 'c'},
                                             {"quiet", no_argument, NULL, 'q'},
                                             ARGS_COMMON};

/* Reads and verifies the whole dump. `kv load` does this before it writes anything, if the file can be read twice. */
static int verify(struct cli *cli, const char *file, bool quiet, bool only_check)
{
    struct copy copy = {.cli = cli};
    progress_begin(&copy.progress, "check", quiet);
    int rc = archive_verify(&copy, file);
    if (rc == 0 && only_check && cli->json)
        print_summary(&copy, stdout);
    else if (rc == 0 && only_check)
        printf("%s: sound: %" PRIu64 " entries (%s)\n", file, copy.items, progress_size(copy.bytes).text);
    return rc < 0 ? EXIT_FAILED : EXIT_OK;
}

/* Frees the source. */
static int load_archive(struct copy *copy, struct item_source *source, bool is_empty, bool merges)
{
    const struct layout *layout = source_archive_layout(source);
    struct slot_map *map;
    int exit_code = shards_fetch_map(copy->cli, &map);
    if (exit_code == EXIT_OK && layout->shard_count) {
        is_empty &= layout_restore(layout, copy->cli, map, !merges); /* a failure may leave ordinary directories */
        slot_map_free(map);
        exit_code = shards_fetch_map(copy->cli, &map);
    }
    if (exit_code != EXIT_OK) {
        source->close(source);
        return exit_code;
    }
    evictions_begin(&copy->evictions, copy->cli, map);
    exit_code = copy_all(copy, source, sink_store_new(copy, map, "", is_empty, false), stdout);
    exit_code = evictions_end(&copy->evictions, exit_code, "load with --merge");
    slot_map_free(map);
    return exit_code;
}

/* Replaces standard input by a temporary copy, which can be read twice. Returns false after printing a message. */
static bool spool_stdin(struct cli *cli)
{
    char path[PATH_MAX], block[1 << 16];
    const char *directory = getenv("TMPDIR");
    directory = directory && *directory ? directory : "/var/tmp";
    snprintf(path, sizeof path, "%s/.kv-load-XXXXXX", directory);
    int fd = mkstemp(path);
    FILE *file = fd < 0 || unlink(path) < 0 ? NULL : fdopen(fd, "w");
    for (size_t len; file && !ferror(file) && (len = fread(block, 1, sizeof block, stdin)) > 0;)
        (void)fwrite(block, 1, len, file);
    bool is_copied = file && !ferror(stdin) && !ferror(file) && fseek(file, 0, SEEK_SET) == 0 &&
                     dup2(fd, STDIN_FILENO) == STDIN_FILENO;
    if (!is_copied)
        cli_error(cli, "cannot copy standard input to %s: %s; $TMPDIR selects another directory", directory,
                  strerror(errno));
    if (file)
        (void)fclose(file);
    return is_copied;
}

int run_load(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct copy copy = {.cli = cli};
    struct stat stat_file;
    bool merge = false, replace = false, check = false, quiet = false;
    args_begin(&args, cli, argc, argv, "q", load_options);
    for (int option; (option = args_next(&args)) != ARGS_END;) {
        merge |= option == 'm';
        replace |= option == 'r';
        check |= option == 'c';
        quiet |= option == 'q';
    }
    args_expect(&args, 1, 1);
    const char *file = args.operands[0];
    struct redis_file redis_file;
    if (strcmp(file, "-") != 0 && redis_file_identify(file, &redis_file, NULL) != 0) {
        cli_error(cli, "%s: this is data of Redis, not a kvfs dump; use kv import", file);
        return EXIT_FAILED;
    }
    bool can_reread = strcmp(file, "-") != 0 && stat(file, &stat_file) == 0 && S_ISREG(stat_file.st_mode);
    if (replace && (merge || check))
        args_fail(&args, "--replace excludes --merge and --check");
    bool spools = replace && strcmp(file, "-") == 0;
    if (replace && !spools && !can_reread && access(file, F_OK) == 0)
        args_fail(&args, "--replace reads the dump twice: name a regular file, or '-' for standard input");
    if (replace && self_copy_inode_id(cli, spools ? "/dev/stdin" : file)) {
        cli_error(cli, "%s: --replace would delete this dump, because it is in the store; copy it elsewhere", file);
        return EXIT_FAILED;
    }
    if (spools && !spool_stdin(cli))
        return EXIT_FAILED;
    if (check || replace || can_reread) {
        int exit_code = verify(cli, file, quiet, check);
        if (check || exit_code != EXIT_OK)
            return exit_code;
    }
    if (spools)
        CHECK(lseek(STDIN_FILENO, 0, SEEK_SET) == 0);
    int has_keys = store_has_keys(cli);
    if (has_keys < 0)
        return EXIT_UNREACHABLE;
    if (has_keys && !merge && !replace) {
        cli_error(cli, "the store is not empty; with --merge, files from the dump replace those of the same name, and "
                       "--replace deletes all files first");
        return EXIT_FAILED;
    }
    progress_begin(&copy.progress, "load", quiet);
    struct item_source *source = source_archive_new(cli, file);
    if (!source)
        return EXIT_FAILED;
    /* A key that cannot be removed must not leave the store without the others, so the load follows in any case. */
    int exit_code = replace ? remove_all_keys(cli) : EXIT_OK;
    return cli_worst(exit_code, load_archive(&copy, source, !has_keys && !replace, merge || replace));
}

/* kv keys: lists the keys that match a pattern of Redis. Reads only the names that start with the pattern's literal
 * prefix, page by page, so it never blocks the server.
 *
 * The output always has paths, because that is what the other commands take. A few keys of Redis clients differ from
 * their paths (keymap.h), so the pattern is compared with both.
 */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/key_hint.h"
#include "kvcore/cli/common/listing.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/containers/key.h"
#include "kvcore/resp/glob.h"
#include "kvcore/resp/keymap.h"

#include <stdlib.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

struct key_search {
    struct cli *cli;
    struct resp_glob glob;
    struct buf path; /* of the current key; it starts with the mount point if the pattern does */
    bool uses_null;
    bool is_probe; /* prints nothing, and ends at the first match */
    uint64_t matches;
};

/* Returns whether the pattern matches a path or its Redis key. A key in database 1 counts as "@db1/KEY". */
static bool matches_path(const struct resp_glob *glob, struct bytes path)
{
    char space[KEY_BYTES_MAX], text[2 * KEY_BYTES_MAX];
    struct bytes key, name, parent = key_parent(path, &name);
    unsigned db;
    if (resp_glob_match(glob, path))
        return true;
    if (path.data[0] == '/') /* inside a mount */
        return bytes_equal(name, bytes_of(RESP_VALUE_NAME)) && resp_glob_match(glob, parent);
    if (!resp_path_to_key(path, space, &db, &key) || key.data == path.data)
        return false;
    size_t prefix_len = db ? resp_db_name(db).len + 1 : 0;
    memcpy(text, path.data, prefix_len);
    memcpy(text + prefix_len, key.data, key.len);
    return resp_glob_match(glob, bytes_make(text, prefix_len + key.len));
}

static bool is_done(const struct key_search *search)
{
    return search->is_probe ? search->matches > 0 : ferror(stdout) != 0;
}

static void print_match(struct key_search *search)
{
    if (search->cli->json) {
        json_t *key = output_json_bytes(buf_bytes(&search->path));
        fputs(search->matches ? ",\n" : "[\n", stdout);
        output_json_dump(key, stdout, JSON_ENCODE_ANY);
        json_decref(key);
    } else {
        output_name(stdout, buf_bytes(&search->path), !search->uses_null && output_is_terminal());
        fputc(search->uses_null ? '\0' : '\n', stdout);
    }
}

/* Visits the names in `dir` that begin with `start`, and everything below them. */
static int search_directory(struct key_search *search, struct kv_ref dir, struct bytes start)
{
    struct listing listing;
    const struct kv_entry *entry;
    size_t len = search->path.len;
    int exit_code = EXIT_OK, rc = 0;
    listing_begin(&listing, search->cli, dir, true);
    if (start.len > 1)
        CHECK(buf_append(&listing.after, start.data, MIN(start.len - 1, NAME_BYTES_MAX)) == 0);
    while (exit_code == EXIT_OK && !is_done(search) && (rc = listing_next(&listing, &entry)) > 0) {
        int order = memcmp(entry->name.data, start.data, MIN(entry->name.len, start.len));
        if (order > 0)
            break;
        if (order < 0 || entry->name.len < start.len)
            continue;
        search->path.len = len;
        CHECK(buf_append(&search->path, entry->name.data, entry->name.len) == 0);
        if (S_ISDIR(entry->attr.mode)) {
            CHECK(buf_append(&search->path, "/", 1) == 0);
            exit_code = search_directory(search, kv_ref_id(entry->attr.id), bytes_of(""));
        } else if (matches_path(&search->glob, buf_bytes(&search->path))) {
            if (!search->is_probe)
                print_match(search);
            search->matches++;
        }
    }
    bool is_missing = rc == -ENOENT || rc == -ENOTDIR || rc == -ESTALE;
    if (rc < 0 && !is_missing)
        exit_code = search->is_probe ? EXIT_FAILED : cli_check(search->cli, NULL, &listing.page.reply);
    search->path.len = len;
    listing_end(&listing);
    return exit_code;
}

/* Also visits the names that are escaped forms of the parts that begin with `start`. They begin with '%', or with "%+"
 * if the part is long. */
static int search_with_escapes(struct key_search *search, struct kv_ref dir, struct bytes start)
{
    static const char *const marks[] = {"%", "%+"};
    if (!start.len)
        return search_directory(search, dir, start);
    int exit_code = start.data[0] == '%' ? EXIT_OK : search_directory(search, dir, start);
    if (start.data[0] == '+' || memchr(start.data, '%', start.len)) /* the ranges overlap, or `start` is escaped too */
        return exit_code == EXIT_OK ? search_directory(search, dir, bytes_of("%")) : exit_code;
    for (size_t i = 0; i < sizeof marks / sizeof marks[0] && exit_code == EXIT_OK; i++) {
        char escaped[NAME_BYTES_MAX + 1];
        snprintf(escaped, sizeof escaped, "%s%.*s", marks[i], (int)MIN(start.len, NAME_BYTES_MAX - 2), start.data);
        exit_code = search_directory(search, dir, bytes_of(escaped));
    }
    return exit_code;
}

/* Returns the length of the pattern's literal directory, with its final slash. Sets *ret_start to the literal bytes
 * after it. */
static size_t split_pattern(const char *pattern, struct bytes *ret_start)
{
    size_t literal_len = strcspn(pattern, "*?[\\");
    const char *slash = memrchr(pattern, '/', literal_len);
    size_t dir_len = slash ? (size_t)(slash + 1 - pattern) : 0;
    *ret_start = bytes_make(pattern + dir_len, literal_len - dir_len);
    return dir_len;
}

/* Returns the path of a pattern's literal directory. If the text is no valid path, as in "https://", it is the start of
 * a Redis key. Returns -ENAMETOOLONG if no key can start like that. */
static int map_directory(struct bytes text, char space[KEY_BYTES_MAX], struct bytes *ret_path)
{
    struct bytes rest = text, first;
    *ret_path = text;
    if (text.len && key_check(text, NULL) == 0)
        return 0;
    const char *slash = memchr(text.data, '/', text.len);
    first = bytes_make(text.data, slash ? (size_t)(slash - text.data) : 0);
    unsigned db = resp_db_of_name(first);
    if (db)
        rest = bytes_make(slash + 1, text.len - first.len - 1);
    return resp_key_to_path(rest, db, space, ret_path);
}

/* Searches for a pattern that is relative to the store's root. */
static int search_store(struct key_search *search, const char *pattern)
{
    char space[KEY_BYTES_MAX];
    struct bytes start, dir = bytes_of("");
    size_t dir_len = split_pattern(pattern, &start);
    if (dir_len && map_directory(bytes_make(pattern, dir_len - 1), space, &dir) < 0)
        return EXIT_OK;
    search->path.len = 0;
    CHECK(buf_append(&search->path, dir.data, dir.len) == 0 && buf_append(&search->path, "/", dir_len > 0) == 0);
    return search_with_escapes(search, kv_ref_key(dir), start);
}

/* Searches for a pattern that a user has typed. A literal directory that is no valid path has two meanings. It may
 * start a Redis key, or be a mistake. Extra final slashes are not ignored: "site/$unset/" must not select all of `site`
 * for a removal. */
static int search_typed(struct key_search *search, const char *pattern)
{
    struct bytes start;
    size_t dir_len = split_pattern(pattern, &start), len = dir_len;
    int exit_code = search_store(search, pattern);
    while (len && pattern[len - 1] == '/')
        len--;
    struct bytes dir = bytes_make(pattern, len);
    if (exit_code != EXIT_OK || !len)
        return exit_code;
    if (key_check(dir, NULL) < 0) {
        if (search->matches)
            return EXIT_OK;
        key_hint_print_absolute(search->cli, pattern);
        return search_directory(search, kv_ref_key(dir), start); /* the store reports the fault */
    }
    if (len + 1 < dir_len && !search->matches)
        fputs("kv: keys: hint: two slashes match only the keys of Redis clients that have both\n", stderr);
    return EXIT_OK;
}

/* Applications often use another database than 0, and their keys then do not start as the user expects. */
static void hint_at_database(const struct cli *cli, const char *pattern)
{
    if (pattern[0] == '*') /* it has matched the keys of all databases */
        return;
    struct cli probe = key_hint_probe(cli);
    struct key_search search = {.cli = &probe, .is_probe = true};
    int rc = 0;
    for (unsigned db = 1; db < RESP_DATABASES && !cli_is_unreachable(rc); db++) {
        struct kv_attr attr;
        char *in_database;
        if ((rc = cli_stat(&probe, resp_db_name(db).data, 0, &attr)) < 0)
            continue;
        CHECK(asprintf(&in_database, "%s/%s", resp_db_name(db).data, pattern) > 0);
        search.matches = 0;
        if (resp_glob_compile(&search.glob, bytes_of(in_database)) == 0)
            search_store(&search, in_database);
        if (search.matches) {
            fprintf(stderr, "kv: keys: hint: Redis database %u has such keys; use the pattern ", db);
            output_name(stderr, bytes_of(in_database), true);
            fputc('\n', stderr);
        }
        free(in_database);
    }
    buf_close(&search.path);
    cli_disconnect(&probe);
}

static void report_outside_mounts(const struct cli *cli, const char *pattern, const char *message)
{
    char *escaped;
    CHECK(asprintf(&escaped, "\\%s", pattern) > 0);
    cli_error(cli, "%s; if you mean keys, omit the leading slash", message);
    fputs("kv: keys: hint: for keys of Redis clients that start with a slash, use the pattern ", stderr);
    output_name(stderr, bytes_of(escaped), true);
    fputc('\n', stderr);
    free(escaped);
}

/* Searches for a pattern that starts with a path inside a mount. */
static int search_mount(struct key_search *search, const char *pattern)
{
    struct bytes start;
    size_t dir_len = split_pattern(pattern, &start);
    char *typed_dir = strndup(pattern, dir_len), *dir = typed_dir;
    CHECK(dir && buf_append(&search->path, pattern, dir_len) == 0);
    struct mount_path mount;
    struct errmsg errmsg;
    int exit_code = EXIT_FAILED;
    if (mount_path_find(dir, &mount, &errmsg) == -ENOENT) {
        report_outside_mounts(search->cli, pattern, errmsg.text);
    } else {
        key_args_resolve(search->cli, &dir, 1, 1);
        exit_code = search_directory(search, cli_ref(args_directory(dir)), start);
    }
    free(typed_dir);
    return exit_code;
}

/* Selects the store for a pattern that is not a path inside a mount. */
static void select_store(struct cli *cli, const char *pattern)
{
    struct bytes start;
    size_t dir_len = split_pattern(pattern, &start);
    char *dir = strndup(pattern, dir_len ? dir_len - 1 : 0);
    CHECK(dir);
    key_args_resolve(cli, &dir, key_check(bytes_of(dir), NULL) == 0, 1);
    free(dir);
}

int run_keys(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct key_search search = {.cli = cli, .uses_null = args_parse_flag(&args, cli, argc, argv, "0", "null")};
    args_expect(&args, 0, 1);
    const char *pattern = args.count ? args.operands[0] : "*";
    if (resp_glob_compile(&search.glob, bytes_of(pattern)) < 0)
        args_fail(&args, "the pattern is too long");
    struct bytes start;
    bool is_path = pattern[0] == '/';
    if (is_path && split_pattern(pattern, &start) <= strspn(pattern, "/"))
        args_fail(&args, "omit the leading slash, or start with a mount point, as in '/mnt/kv/*'; for keys of Redis "
                         "clients that start with a slash, write \\/");
    if (!is_path)
        select_store(cli, pattern);
    int exit_code = is_path ? search_mount(&search, pattern) : search_typed(&search, pattern);
    bool needs_hint = !search.matches || isatty(STDOUT_FILENO); /* a script should not wait for the probes */
    if (exit_code != EXIT_UNREACHABLE && !is_path && needs_hint)
        hint_at_database(cli, pattern);
    if (cli->json && exit_code == EXIT_OK)
        puts(search.matches ? "\n]" : "[]");
    buf_close(&search.path);
    return exit_code == EXIT_OK && !search.matches ? EXIT_NO : exit_code;
}

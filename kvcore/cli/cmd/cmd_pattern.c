/* kv keys: lists the keys that match a pattern of Redis. Reads only the names that start with the pattern's literal
 * prefix, page by page, so it never blocks the server.
 */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/listing.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/resp/glob.h"

#include <stdlib.h>
#include <sys/param.h>
#include <sys/stat.h>

struct key_search {
    struct cli *cli;
    struct resp_glob glob;
    struct buf path; /* the current key, starting as the pattern does, so that other commands accept it */
    bool uses_null;
    uint64_t matches;
};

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
    search->matches++;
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
    while (exit_code == EXIT_OK && !ferror(stdout) && (rc = listing_next(&listing, &entry)) > 0) {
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
        } else if (resp_glob_match(&search->glob, buf_bytes(&search->path))) {
            print_match(search);
        }
    }
    if (rc < 0 && rc != -ENOENT && rc != -ENOTDIR && rc != -ESTALE)
        exit_code = cli_check(search->cli, NULL, &listing.page.reply);
    listing_end(&listing);
    return exit_code;
}

int run_keys(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct key_search search = {.cli = cli, .uses_null = args_parse_flag(&args, cli, argc, argv, "0", "null")};
    args_expect(&args, 0, 1);
    const char *pattern = args.count ? args.operands[0] : "*";
    if (resp_glob_compile(&search.glob, bytes_of(pattern)) < 0)
        args_fail(&args, "the pattern is too long");
    size_t literal_len = strcspn(pattern, "*?[\\");
    const char *slash = memrchr(pattern, '/', literal_len);
    size_t dir_len = slash ? (size_t)(slash + 1 - pattern) : 0;
    if (slash == pattern)
        args_fail(&args, "omit the leading slash, or start with a mount point, as in '/mnt/kv/*'");
    char *typed_dir = strndup(pattern, dir_len), *dir = typed_dir;
    CHECK(dir && buf_append(&search.path, pattern, dir_len) == 0);
    key_args_resolve(cli, &dir, 1, 1);
    int exit_code =
        search_directory(&search, cli_ref(args_directory(dir)), bytes_make(pattern + dir_len, literal_len - dir_len));
    if (cli->json && exit_code == EXIT_OK)
        puts(search.matches ? "\n]" : "[]");
    free(typed_dir);
    buf_close(&search.path);
    return exit_code == EXIT_OK && !search.matches ? EXIT_NO : exit_code;
}

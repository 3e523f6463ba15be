/* Commands that list directories: ls, tree. */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/attr_text.h"
#include "kvcore/cli/common/listing.h"
#include "kvcore/cli/common/output.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <time.h>

/* Prints ` -> target` after a symlink, or nothing if the symlink has been removed. */
static void print_target(struct cli *cli, const struct kv_attr *attr, bool quoted)
{
    if (!S_ISLNK(attr->mode))
        return;
    struct kv_request request = {.op = KV_OP_READLINK, .inode = kv_ref_id(attr->id)};
    const struct kv_reply *reply = cli_call(cli, &request);
    if (reply->error)
        return;
    fputs(" -> ", stdout);
    output_name(stdout, kv_reply_bytes(reply), quoted);
}

/* --- ls --- */

/* Each page costs a round trip to every shard of a spread directory. Still larger pages exceed the CPU cache. */
enum { LATER_PAGE_ENTRIES = 4000 };

struct ls {
    struct cli *cli;
    bool long_form;
    bool quoted;     /* quote names: on a terminal and with -l */
    char terminator; /* '\n', or '\0' for -0 */
    const char *after;
    uint32_t limit; /* maximum entries; 0 lists all, page by page */
    int64_t now_s;
    bool json_open; /* the JSON array already has an entry */
};

/* Column widths for ls -l, computed per page. */
struct widths {
    int nlink, user, group, size;
};

static int widest(int so_far, int len) { return len > so_far ? len : so_far; }

static struct widths widths_of(const struct kv_reply *page)
{
    struct widths widths = {0};
    for (size_t i = 0; i < page->count; i++) {
        const struct kv_attr *attr = &page->entries[i].attr;
        widths.nlink = widest(widths.nlink, snprintf(NULL, 0, "%u", attr->nlink));
        widths.user = widest(widths.user, (int)strlen(attr_user(attr->uid)));
        widths.group = widest(widths.group, (int)strlen(attr_group(attr->gid)));
        widths.size = widest(widths.size, snprintf(NULL, 0, "%" PRIu64, attr->size));
    }
    return widths;
}

static void print_long(struct ls *ls, const struct widths *widths, const struct kv_entry *entry)
{
    const struct kv_attr *attr = &entry->attr;
    printf("%s %*u %-*s %-*s ", attr_mode(attr->mode).text, widths->nlink, attr->nlink, widths->user,
           attr_user(attr->uid), widths->group, attr_group(attr->gid));
    if (S_ISCHR(attr->mode) || S_ISBLK(attr->mode))
        printf("%u, %u ", major(attr->rdev), minor(attr->rdev));
    else
        printf("%*" PRIu64 " ", widths->size, attr->size);
    printf("%s ", attr_time_short(attr->mtime_ns, ls->now_s).text);
    output_name(stdout, entry->name, ls->quoted);
    print_target(ls->cli, attr, ls->quoted);
    fputc(ls->terminator, stdout);
}

static void print_plain(const struct ls *ls, const struct kv_entry *entry)
{
    output_name(stdout, entry->name, ls->quoted);
    if (ls->quoted && S_ISDIR(entry->attr.mode))
        fputc('/', stdout);
    fputc(ls->terminator, stdout);
}

/* Streams the JSON array one entry at a time, so that it need not fit in memory. */
static void print_json(struct ls *ls, const struct kv_entry *entry)
{
    json_t *value = ls->long_form ? attr_json(&entry->attr, "name", &entry->name) : output_json_bytes(entry->name);
    CHECK(value);
    fputs(ls->json_open ? ",\n" : "[\n", stdout);
    output_json_dump(value, stdout, JSON_ENCODE_ANY);
    json_decref(value);
    ls->json_open = true;
}

static void print_page(struct ls *ls, const struct kv_reply *page)
{
    struct widths widths = ls->long_form ? widths_of(page) : (struct widths){0};
    for (size_t i = 0; i < page->count; i++)
        if (ls->cli->json)
            print_json(ls, &page->entries[i]);
        else if (ls->long_form)
            print_long(ls, &widths, &page->entries[i]);
        else
            print_plain(ls, &page->entries[i]);
}

static void print_end(struct ls *ls)
{
    if (ls->cli->json)
        fputs(ls->json_open ? "\n]\n" : "[]\n", stdout);
}

/* Lists a single file, as ls(1) does when its argument is not a directory. */
static int ls_file(struct ls *ls, const char *key)
{
    struct kv_request request = {.op = KV_OP_STAT, .inode = cli_ref(key), .options = KV_OPT_FOLLOW};
    const struct kv_reply *reply = cli_call(ls->cli, &request);
    int exit_code = cli_check(ls->cli, key, reply);
    if (exit_code)
        return exit_code;
    struct kv_entry entry = {.name = bytes_of(key), .attr = reply->attr};
    struct kv_reply page = {.entries = &entry, .count = 1};
    print_page(ls, &page);
    print_end(ls);
    return EXIT_OK;
}

static int ls_directory(struct ls *ls, const char *key)
{
    struct listing listing;
    const struct kv_entry *entry;
    int rc;
    listing_begin(&listing, ls->cli, cli_ref(key), ls->long_form || ls->quoted);
    if (ls->limit) {
        listing.limit = ls->limit;
        listing.one_page = true;
    }
    if (ls->after)
        CHECK(buf_append(&listing.after, ls->after, strlen(ls->after)) == 0);
    while ((rc = listing_peek(&listing, &entry)) > 0 && !output_failed()) {
        print_page(ls, &listing.page.reply);
        listing_skip_page(&listing);
        listing.limit = LATER_PAGE_ENTRIES;
    }
    if (rc == -ENOTDIR && !ls->after)
        rc = ls_file(ls, key);
    else if (rc < 0)
        rc = cli_check(ls->cli, key, &listing.page.reply);
    else
        print_end(ls);
    listing_end(&listing);
    return rc;
}

int run_ls(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {{"long", no_argument, NULL, 'l'},
                                            {"null", no_argument, NULL, '0'},
                                            {"after", required_argument, NULL, 'a'},
                                            {"limit", required_argument, NULL, 'n'},
                                            ARGS_COMMON};
    struct args args;
    struct ls ls = {.cli = cli, .terminator = '\n', .now_s = time(NULL)};
    args_begin(&args, cli, argc, argv, "l0", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        switch (option) {
        case 'l':
            ls.long_form = true;
            break;
        case '0':
            ls.terminator = '\0';
            break;
        case 'a':
            ls.after = optarg;
            break;
        case 'n':
            ls.limit = (uint32_t)args_integer(&args, "--limit", optarg, 1, LISTING_MAX);
            break;
        }
    args_expect(&args, 0, 1);
    if (cli->json && !ls.terminator)
        cli_error(cli, "--null has no effect with --json");
    ls.quoted = (output_is_terminal() || ls.long_form) && ls.terminator == '\n';
    return ls_directory(&ls, args.count ? args_directory(args.operands[0]) : "");
}

/* --- tree --- */

struct tree_print {
    struct cli *cli;
    int depth_max;
    uint64_t directories, files;
    struct buf indent; /* "│   " for each ancestor level that has more entries */
};

static int tree_level(struct tree_print *tree, uint64_t id, int depth);

static int tree_entry(struct tree_print *tree, const struct kv_entry *entry, bool last, int depth)
{
    struct kv_attr attr = entry->attr; /* a copy, because the next request invalidates the entry */
    output_bytes(buf_bytes(&tree->indent));
    fputs(last ? "└── " : "├── ", stdout);
    output_name(stdout, entry->name, true);
    print_target(tree->cli, &attr, true);
    fputc('\n', stdout);
    if (!S_ISDIR(attr.mode)) {
        tree->files++;
        return EXIT_OK;
    }
    tree->directories++;
    if (depth >= tree->depth_max)
        return EXIT_OK;
    size_t indent = tree->indent.len;
    CHECK(buf_printf(&tree->indent, "%s", last ? "    " : "│   ") == 0);
    int exit_code = tree_level(tree, attr.id, depth + 1);
    tree->indent.len = indent;
    return exit_code;
}

/* Prints one directory. Copies the current entry, because checking whether it is the last may fetch the next page. */
static int tree_level(struct tree_print *tree, uint64_t id, int depth)
{
    struct listing listing;
    const struct kv_entry *found, *next;
    int exit_code = EXIT_OK, rc;
    char name[NAME_BYTES_MAX];
    listing_begin(&listing, tree->cli, kv_ref_id(id), true);
    while ((rc = listing_next(&listing, &found)) > 0 && exit_code == EXIT_OK && !output_failed()) {
        struct kv_entry entry = *found;
        CHECK(entry.name.len <= sizeof name);
        memcpy(name, entry.name.data, entry.name.len);
        entry.name.data = name;
        exit_code = tree_entry(tree, &entry, listing_peek(&listing, &next) <= 0, depth);
    }
    /* A directory that was removed concurrently is not an error. */
    if (rc < 0 && rc != -ENOENT && rc != -ESTALE)
        exit_code = cli_check(tree->cli, NULL, &listing.page.reply);
    listing_end(&listing);
    return exit_code;
}

static int print_tree(struct tree_print *tree, const char *key)
{
    struct kv_request request = {.op = KV_OP_STAT, .inode = cli_ref(key), .options = KV_OPT_FOLLOW};
    const struct kv_reply *reply = cli_call(tree->cli, &request);
    int exit_code = cli_check(tree->cli, key, reply);
    if (exit_code)
        return exit_code;
    if (!S_ISDIR(reply->attr.mode)) {
        cli_error(tree->cli, "%s is not a directory (ENOTDIR)", key);
        return EXIT_FAILED;
    }
    output_name(stdout, bytes_of(*key ? key : "/"), true);
    fputc('\n', stdout);
    exit_code = tree_level(tree, reply->attr.id, 1);
    if (exit_code == EXIT_OK)
        printf("\n%" PRIu64 " director%s, %" PRIu64 " file%s\n", tree->directories,
               tree->directories == 1 ? "y" : "ies", tree->files, tree->files == 1 ? "" : "s");
    return exit_code;
}

int run_tree(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {{"depth", required_argument, NULL, 'd'}, ARGS_COMMON};
    struct args args;
    struct tree_print tree = {.cli = cli, .depth_max = INT32_MAX};
    args_begin(&args, cli, argc, argv, "", options);
    while (args_next(&args) != ARGS_END)
        tree.depth_max = (int)args_integer(&args, "--depth", optarg, 1, INT32_MAX);
    args_expect(&args, 0, 1);
    if (cli->json)
        args_fail(&args, "JSON output is not supported; use kv ls --json -l");
    int exit_code = print_tree(&tree, args.count ? args_directory(args.operands[0]) : "");
    buf_close(&tree.indent);
    return exit_code;
}

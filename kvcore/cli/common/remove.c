/* kv rm: removes a key, or with -r a directory and its contents.
 *
 * The recursion uses inode ids, so an entry that is renamed concurrently is removed only from the directory where it
 * was listed. Files are removed in batches, with one `del` per listing page; a directory is removed once it is empty.
 * Like rm(1), the command continues after a failure and does not follow symlinks. A spread directory is
 * emptied, but cannot be removed.
 */
#include "kvcore/cli/common/remove.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/listing.h"
#include "kvcore/cli/common/output.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

enum { PROGRESS_NS = 200000000 };

struct remover {
    struct cli *cli;
    bool recursive;
    bool force;
    bool skips_busy;  /* a directory that is spread, or has new entries, stays and is reset */
    bool progress;    /* stderr is a terminal */
    bool unreachable; /* the store has stopped replying, so give up */
    bool shown;
    uint64_t removed;
    uint64_t shown_ns;
};

static void progress_show(struct remover *remover)
{
    uint64_t now_ns = uv_hrtime();
    if (!remover->progress || now_ns - remover->shown_ns < PROGRESS_NS)
        return;
    fprintf(stderr, "\r%" PRIu64 " removed", remover->removed);
    remover->shown_ns = now_ns;
    remover->shown = true;
}

static void progress_clear(struct remover *remover)
{
    if (remover->shown)
        fprintf(stderr, "\r\033[K");
    remover->shown = false;
}

/* Returns the exit code for a reply. A key that another client has already removed counts as success. */
static int check_reply(struct remover *remover, const char *key, const struct kv_reply *reply)
{
    if (reply->error == -ENOENT || reply->error == -ESTALE)
        return EXIT_OK;
    if (reply->error)
        progress_clear(remover);
    int exit_code = cli_check(remover->cli, key, reply);
    remover->unreachable |= exit_code == EXIT_UNREACHABLE;
    return exit_code;
}

static int remove_files(struct remover *remover, const struct kv_ref *refs, size_t count)
{
    struct kv_request request = {.op = KV_OP_DEL, .inodes = refs, .inode_count = count};
    if (count == 0 || remover->unreachable)
        return EXIT_OK;
    const struct kv_reply *reply = cli_call(remover->cli, &request);
    int exit_code = check_reply(remover, NULL, reply);
    if (!reply->error)
        remover->removed += reply->uint;
    progress_show(remover);
    return exit_code;
}

/* Removes the expiry and the xattrs of a directory that stays. New keys would inherit its policies and default ACL. */
static int reset_directory(struct remover *remover, const struct kv_ref *ref)
{
    struct reply_copy names = {0};
    struct kv_request request = {.op = KV_OP_PERSIST, .inode = *ref};
    const struct kv_reply *reply = cli_call(remover->cli, &request);
    int exit_code = reply->error == -EBUSY ? EXIT_OK : check_reply(remover, NULL, reply); /* spread: has no expiry */
    request.op = KV_OP_LISTXATTR;
    reply_copy_set(&names, cli_call(remover->cli, &request));
    exit_code = cli_worst(exit_code, check_reply(remover, NULL, &names.reply));
    request.op = KV_OP_REMOVEXATTR;
    for (size_t i = 0; i < names.reply.count && !remover->unreachable; i++) {
        request.name = names.reply.entries[i].name;
        reply = cli_call(remover->cli, &request);
        if (reply->error != -ENODATA)
            exit_code = cli_worst(exit_code, check_reply(remover, NULL, reply));
    }
    reply_copy_close(&names);
    return exit_code;
}

static int remove_directory(struct remover *remover, const struct kv_ref *ref, const char *key)
{
    struct kv_request request = {.op = KV_OP_RMDIR, .inode = *ref};
    if (remover->unreachable)
        return EXIT_OK;
    const struct kv_reply *reply = cli_call(remover->cli, &request);
    if (remover->skips_busy && (reply->error == -EBUSY || reply->error == -ENOTEMPTY))
        return reset_directory(remover, ref);
    int exit_code = check_reply(remover, key, reply);
    if (!reply->error)
        remover->removed++;
    progress_show(remover);
    return exit_code;
}

static int empty_directory(struct remover *remover, uint64_t id);

/* Removes all entries of one page: directories one by one, and files in a single request. */
static int remove_page(struct remover *remover, uint64_t dir, const struct kv_reply *page)
{
    struct kv_ref *files = calloc(page->count, sizeof *files);
    size_t count = 0;
    int exit_code = EXIT_OK;
    CHECK(files);
    for (size_t i = 0; i < page->count && !remover->unreachable; i++) {
        const struct kv_entry *entry = &page->entries[i];
        struct kv_ref ref = kv_ref_name(dir, entry->name);
        if (!S_ISDIR(entry->attr.mode)) {
            files[count++] = ref;
            continue;
        }
        int dir_exit_code = empty_directory(remover, entry->attr.id);
        if (dir_exit_code == EXIT_OK)
            dir_exit_code = remove_directory(remover, &ref, NULL);
        exit_code = cli_worst(exit_code, dir_exit_code);
    }
    exit_code = cli_worst(exit_code, remove_files(remover, files, count));
    free(files);
    return exit_code;
}

static int empty_directory(struct remover *remover, uint64_t id)
{
    struct listing listing;
    const struct kv_entry *entry;
    int exit_code = EXIT_OK, rc;
    listing_begin(&listing, remover->cli, kv_ref_id(id), true);
    while (!remover->unreachable && (rc = listing_peek(&listing, &entry)) != 0) {
        if (rc < 0) {
            exit_code = cli_worst(exit_code, check_reply(remover, NULL, &listing.page.reply));
            break;
        }
        exit_code = cli_worst(exit_code, remove_page(remover, id, &listing.page.reply));
        listing_skip_page(&listing);
    }
    listing_end(&listing);
    return exit_code;
}

static int remove_key(struct remover *remover, const char *key)
{
    struct kv_request request = {.op = KV_OP_UNLINK, .inode = cli_ref(key)};
    const struct kv_reply *reply = cli_call(remover->cli, &request);
    if ((reply->error == -ENOENT || reply->error == -ENOTDIR) && remover->force)
        return EXIT_OK;
    if (reply->error != -EISDIR || !remover->recursive) {
        remover->removed += !reply->error;
        return cli_check(remover->cli, key, reply);
    }
    request.op = KV_OP_STAT;
    reply = cli_call(remover->cli, &request);
    if (reply->error)
        return check_reply(remover, key, reply);
    int exit_code = empty_directory(remover, reply->attr.id);
    if (exit_code == EXIT_OK)
        exit_code = remove_directory(remover, &request.inode, key);
    progress_clear(remover);
    return exit_code;
}

int remove_all_keys(struct cli *cli)
{
    struct remover remover = {.cli = cli, .skips_busy = true};
    struct kv_ref root = kv_ref_id(ROOT_ID);
    int exit_code = empty_directory(&remover, ROOT_ID);
    return remover.unreachable ? exit_code : cli_worst(exit_code, reset_directory(&remover, &root));
}

int run_rm(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {
        {"recursive", no_argument, NULL, 'r'}, {"force", no_argument, NULL, 'f'}, ARGS_COMMON};
    struct args args;
    struct remover remover = {.cli = cli, .progress = isatty(STDERR_FILENO), .shown_ns = uv_hrtime()};
    args_begin(&args, cli, argc, argv, "rRf", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        if (option == 'f')
            remover.force = true;
        else
            remover.recursive = true;
    args_expect(&args, 1, -1);
    int exit_code = EXIT_OK;
    for (int i = 0; i < args.count && exit_code != EXIT_UNREACHABLE; i++) {
        char *key = args_directory(args.operands[i]);
        if (!*key)
            args_fail(&args, "cannot remove the root; name the keys in it");
        exit_code = cli_worst(exit_code, remove_key(&remover, key));
    }
    if (cli->json)
        output_json(json_pack("{s:I}", "removed", (json_int_t)remover.removed));
    return exit_code;
}

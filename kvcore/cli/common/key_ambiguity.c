#include "kvcore/cli/common/key_ambiguity.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/batch.h"
#include "kvcore/cli/common/key_hint.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/containers/key.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { CANDIDATES_MAX = 256, WARNINGS_MAX = 5 };

/* An operand that names another key if it is read as a path. */
struct candidate {
    char *key;
    char *file_key;
    char *evidence; /* the operand is ambiguous if this key exists, or if this is NULL */
};

struct ambiguity_check {
    const struct cli *cli;
    struct cli probe;
    struct key_usage usage;
    bool may_ask, must_ask, has_failed;
    size_t count, warnings;
    struct candidate candidates[CANDIDATES_MAX];
};

/* A background job would be stopped if it read from the terminal. */
static bool is_interactive(void)
{
    if (!isatty(STDIN_FILENO) || !isatty(STDERR_FILENO))
        return false;
    pid_t foreground = tcgetpgrp(STDIN_FILENO);
    return foreground < 0 || foreground == getpgrp();
}

static char *copy_text(const char *text)
{
    char *copy = strdup(text);
    CHECK(copy);
    return copy;
}

/* Returns the key whose existence shows that the user may have meant the file, or NULL if the path itself shows it. */
static char *find_evidence(const char *key, const char *file_key, struct key_usage usage)
{
    struct mount_path mount;
    if (usage.expects_existing)
        return copy_text(file_key);
    char *first = copy_text(key); /* the rest of the path may be about to be created */
    first[strcspn(first, "/")] = '\0';
    bool is_inside = mount_path_probe(first, &mount) && !mount.is_mountpoint;
    free(first);
    return is_inside ? copy_text(mount.key) : NULL;
}

static void add_if_candidate(struct ambiguity_check *check, const char *operand)
{
    struct mount_path mount;
    char *key = args_directory(copy_text(operand));
    bool is_key = key[0] && key_check(bytes_of(key), NULL) == 0;
    if (is_key && mount_path_probe(key, &mount) && !mount.is_redis && strcmp(mount.key, key) != 0)
        check->candidates[check->count++] =
            (struct candidate){key, copy_text(mount.key), find_evidence(key, mount.key, check->usage)};
    else
        free(key);
}

static void warn(struct ambiguity_check *check, const struct candidate *candidate)
{
    struct kv_attr attr;
    if (++check->warnings <= WARNINGS_MAX)
        cli_error(check->cli,
                  "warning: using the key '%s'; the file of that name is the key '%s', so give its absolute path to "
                  "use the file",
                  candidate->key, candidate->file_key[0] ? candidate->file_key : "/");
    if (check->may_ask && !check->must_ask)
        check->must_ask = cli_stat(&check->probe, candidate->key, 0, &attr) != -ENOENT;
}

/* Looks up the evidence of all candidates in one round trip, and empties the list. */
static void check_candidates(struct ambiguity_check *check)
{
    struct batch batch;
    CHECK(batch_init(&batch, &check->probe, CANDIDATES_MAX) == 0);
    for (size_t i = 0; i < check->count; i++) {
        const char *evidence = check->candidates[i].evidence;
        if (evidence && !check->has_failed)
            check->has_failed = cli_connect(&check->probe, KV_OP_STAT) < 0;
        if (evidence && !check->has_failed)
            batch_submit(&batch, i, &(struct kv_request){.op = KV_OP_STAT, .inode = cli_ref(evidence)});
    }
    batch_wait(&batch);
    bool has_replies = !check->has_failed;
    for (size_t i = 0; i < check->count; i++) {
        struct candidate *candidate = &check->candidates[i];
        int error = candidate->evidence && has_replies ? batch_reply(&batch, i)->error : -ENOENT;
        if (!candidate->evidence || error == 0)
            warn(check, candidate);
        check->has_failed |= cli_is_unreachable(error);
        free(candidate->key);
        free(candidate->file_key);
        free(candidate->evidence);
    }
    batch_close(&batch);
    check->count = 0;
}

static bool is_confirmed(const struct cli *cli)
{
    char line[16];
    fprintf(stderr, "kv: %s: continue with the key, not the file? [y/N] ", cli->command->name);
    if (!fgets(line, sizeof line, stdin))
        return false;
    return strcasecmp(line, "y\n") == 0 || strcasecmp(line, "yes\n") == 0;
}

void key_ambiguity_check(const struct cli *cli, char *const *operands, int count, struct key_usage usage)
{
    struct ambiguity_check check = {
        .cli = cli, .probe = key_hint_probe(cli), .usage = usage, .may_ask = usage.removes && is_interactive()};
    if (usage.removes) /* a slow store must not let a removal pass unnoticed */
        check.probe.timeout_ms = cli->timeout_ms;
    for (int i = 0; i < count; i++) {
        add_if_candidate(&check, operands[i]);
        if (check.count == CANDIDATES_MAX)
            check_candidates(&check);
    }
    if (check.count)
        check_candidates(&check);
    cli_disconnect(&check.probe);
    if (check.warnings > WARNINGS_MAX)
        cli_error(cli, "warning: the same applies to %zu more keys", check.warnings - WARNINGS_MAX);
    if (check.must_ask && !is_confirmed(cli)) {
        cli_error(cli, "nothing was changed");
        exit(EXIT_NO);
    }
}

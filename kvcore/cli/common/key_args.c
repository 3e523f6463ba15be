#include "kvcore/cli/common/key_args.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/key_ambiguity.h"
#include "kvcore/cli/common/key_hint.h"
#include "kvcore/cli/common/mount_path.h"

#include <stdlib.h>

bool key_args_selects_store(const struct command *command)
{
    return command->flags & (CMD_FIRST_KEY | CMD_ALL_KEYS | CMD_RESOLVES_KEYS);
}

static bool is_path(const char *operand) { return operand[0] == '/' && operand[strspn(operand, "/")]; }

/* Keys must live as long as argv, so they are never freed. The list keeps them reachable. */
static char *keep_key(const char *text)
{
    static struct kept_key {
        struct kept_key *next;
        char text[];
    } * kept;
    size_t bytes = strlen(text) + 1;
    struct kept_key *key = malloc(sizeof *key + bytes);
    CHECK(key);
    memcpy(key->text, text, bytes);
    key->next = kept;
    kept = key;
    return key->text;
}

static void find_mount(const struct cli *cli, const char *path, struct mount_path *ret_mount)
{
    struct errmsg errmsg;
    int rc = mount_path_find(path, ret_mount, &errmsg);
    if (rc == 0)
        return;
    cli_error(cli, "%s%s", errmsg.text, rc == -ENOENT ? "; if you mean a key, omit the leading slash" : "");
    if (rc == -ENOENT)
        key_hint_print_path(cli, path);

    unsigned flags = cli->command->flags;
    exit(flags & CMD_BAD_KEY_EXITS_USAGE ? EXIT_USAGE : flags & CMD_BAD_KEY_EXITS_NO ? EXIT_NO : EXIT_FAILED);
}

static void select_store(struct cli *cli, const struct mount_path *mount, bool has_plain_keys)
{
    int exit_code = cli->select_store ? cli->select_store(cli, mount, has_plain_keys) : EXIT_OK;
    if (exit_code != EXIT_OK)
        exit(exit_code);
}

void key_args_resolve(struct cli *cli, char **operands, int count, int step)
{
    struct mount_path mount;
    bool has_paths = false;
    unsigned flags = cli->command->flags;

    /* Collect the plain keys first, because the next step turns the paths into keys too. */
    char **plain_keys = calloc((size_t)count + 1, sizeof *plain_keys);
    CHECK(plain_keys);
    int plain_count = 0;
    for (int i = 0; i < count; i += step)
        if (!is_path(operands[i]))
            plain_keys[plain_count++] = operands[i];

    for (int i = 0; i < count; i += step) {
        if (!is_path(operands[i]))
            continue;
        find_mount(cli, operands[i], &mount);
        if ((mount.is_mountpoint || mount.is_alias) && flags & CMD_REMOVES_NAMES) {
            cli_error(cli, "cannot remove or rename '%s', which %s", operands[i],
                      mount.is_mountpoint ? "is a mount point; name the keys in it"
                                          : "ends with a dot or a local symbolic link; use the key's own path");
            exit(EXIT_USAGE);
        }
        select_store(cli, &mount, plain_count > 0);
        operands[i] = keep_key(mount.key);
        has_paths = true;
    }
    if (!has_paths)
        select_store(cli, NULL, true);

    for (int i = 0; i < plain_count; i++)
        if (key_hint_print_absolute(cli, plain_keys[i]) || key_hint_print_dots(cli, plain_keys[i]) ||
            key_hint_print_path(cli, plain_keys[i]))
            break;
    const struct key_usage usage = {.expects_existing = flags & CMD_EXISTING,
                                    .removes = flags & (CMD_REMOVES_NAMES | CMD_EXPIRES)};
    key_ambiguity_check(cli, plain_keys, plain_count, usage);
    free(plain_keys);
}

void key_args_finish(struct cli *cli, char **operands, int count)
{
    unsigned flags = cli->command->flags;
    if (!(flags & (CMD_FIRST_KEY | CMD_ALL_KEYS)))
        return;

    int key_count = flags & CMD_ALL_KEYS || !count ? count : 1, suspect = 0;
    while (suspect < key_count - 1 && !key_hint_is_pattern(operands[suspect]))
        suspect++;
    const char *typed = count ? operands[suspect] : NULL;
    key_args_resolve(cli, operands, key_count, flags & CMD_PAIRS ? 2 : 1);
    if (typed && flags & CMD_EXISTING)
        key_hint_print(cli, typed, operands[suspect]);
}

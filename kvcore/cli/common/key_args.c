#include "kvcore/cli/common/key_args.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/key_hint.h"
#include "kvcore/cli/common/mount_path.h"

#include <stdlib.h>

enum {
    FIRST = 1,          /* the first operand is a key */
    ALL = 2,            /* all operands are keys */
    PAIRS = 4,          /* with ALL: only every second one */
    OPTIONAL = 8,       /* the default is the root */
    EXISTING = 16,      /* the keys are expected to exist */
    REMOVES_NAMES = 32, /* would break a mount of that directory */
};

/* A command without flags calls key_args_resolve itself. */
static const struct key_command {
    const char *name;
    unsigned flags;
} key_commands[] = {
    {"get", FIRST | EXISTING},
    {"set", FIRST},
    {"del", ALL | EXISTING | REMOVES_NAMES},
    {"exists", ALL | EXISTING},
    {"append", FIRST},
    {"incr", FIRST},
    {"decr", FIRST},
    {"getrange", FIRST | EXISTING},
    {"setrange", FIRST},
    {"mget", ALL | EXISTING},
    {"mset", ALL | PAIRS},
    {"ls", FIRST | OPTIONAL | EXISTING},
    {"tree", FIRST | OPTIONAL | EXISTING},
    {"du", FIRST | OPTIONAL | EXISTING},
    {"stat", FIRST | EXISTING},
    {"watch", ALL | OPTIONAL | EXISTING},
    {"mkdir", ALL},
    {"rmdir", ALL | EXISTING | REMOVES_NAMES},
    {"rm", ALL | EXISTING | REMOVES_NAMES},
    {"mv", ALL | REMOVES_NAMES},
    {"readlink", FIRST | EXISTING},
    {"expire", FIRST | EXISTING},
    {"ttl", FIRST | EXISTING},
    {"persist", FIRST | EXISTING},
    {"policy", FIRST | EXISTING},
    {"locks", FIRST | EXISTING},
    {"keys", 0},
    {"ln", 0},
    {"lock", 0},
    {"import", 0},
    {"export", 0},
    {"bench", 0},
    {"cluster", 0},
    {"top", 0},
};

static const struct key_command *find_command(const struct command *command)
{
    for (size_t i = 0; i < sizeof key_commands / sizeof key_commands[0]; i++)
        if (strcmp(key_commands[i].name, command->name) == 0)
            return &key_commands[i];
    return NULL;
}

bool key_args_selects_store(const struct command *command) { return find_command(command); }

static bool is_root(const char *operand) { return !operand[strspn(operand, "/")]; }

static bool is_path(const char *operand) { return operand[0] == '/' && !is_root(operand); }

/* Keys must live as long as argv, so they are never freed. The list keeps them reachable. */
static char *join(const char *directory, const char *name)
{
    static struct kept_key {
        struct kept_key *next;
        char text[];
    } * kept;
    size_t bytes = strlen(directory) + strlen(name) + 2;
    struct kept_key *key = malloc(sizeof *key + bytes);
    CHECK(key);
    snprintf(key->text, bytes, "%s%s%s", directory, name[0] ? "/" : "", name);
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
    exit(strcmp(cli->command->name, "cluster") == 0 ? EXIT_USAGE : EXIT_FAILED); /* as for any invalid key */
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
    bool has_plain_keys = false, has_paths = false;
    for (int i = 0; i < count; i += step)
        has_plain_keys |= !is_path(operands[i]);
    for (int i = 0; i < count; i += step)
        if (is_path(operands[i])) {
            find_mount(cli, operands[i], &mount);
            select_store(cli, &mount, has_plain_keys);
            has_paths = true;
        }
    if (!has_paths)
        select_store(cli, NULL, true);
    for (int i = 0; i < count; i += step) {
        char *operand = operands[i];
        bool is_top = false;
        if (is_path(operand)) {
            find_mount(cli, operand, &mount);
            operands[i] = join(mount.key, "");
            is_top = mount.is_mountpoint;
        } else if (cli->key_prefix) {
            is_top = is_root(operand);
            operands[i] = join(cli->key_prefix, is_top ? "" : operand);
        }
        if (is_top && find_command(cli->command)->flags & REMOVES_NAMES) {
            cli_error(cli, "cannot remove or rename '%s', which is a mount point or the root; name the keys in it",
                      operand);
            exit(EXIT_USAGE);
        }
    }
}

int key_args_finish(struct cli *cli, char **operands, int count)
{
    const struct key_command *command = find_command(cli->command);
    if (!command || !command->flags)
        return count;
    int key_count = command->flags & ALL || !count ? count : 1, suspect = 0;
    while (suspect < key_count - 1 && !key_hint_is_pattern(operands[suspect]))
        suspect++;
    const char *typed = count ? operands[suspect] : NULL;
    key_args_resolve(cli, operands, key_count, command->flags & PAIRS ? 2 : 1);
    if (typed && command->flags & EXISTING)
        key_hint_print(cli, typed, operands[suspect]);
    if (!count && command->flags & OPTIONAL && cli->key_prefix)
        operands[count++] = cli->key_prefix;
    return count;
}

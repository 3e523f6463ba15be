#include "kvcore/cli/common/key_args.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/key_ambiguity.h"
#include "kvcore/cli/common/key_hint.h"
#include "kvcore/cli/common/mount_path.h"

#include <stdlib.h>

enum {
    FIRST = 1,          /* the first operand is a key */
    ALL = 2,            /* all operands are keys */
    PAIRS = 4,          /* with ALL: only every second one */
    EXISTING = 8,       /* the keys are expected to exist */
    REMOVES_NAMES = 16, /* acts on the last component of a path itself */
    EXPIRES = 32,       /* removes the keys, now or later */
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
    {"ls", FIRST | EXISTING},
    {"tree", FIRST | EXISTING},
    {"du", FIRST | EXISTING},
    {"stat", FIRST | EXISTING},
    {"watch", ALL | EXISTING},
    {"mkdir", ALL},
    {"rmdir", ALL | EXISTING | REMOVES_NAMES},
    {"rm", ALL | EXISTING | REMOVES_NAMES},
    {"mv", ALL | REMOVES_NAMES},
    {"readlink", FIRST | EXISTING},
    {"expire", FIRST | EXISTING | EXPIRES},
    {"ttl", FIRST | EXISTING},
    {"persist", FIRST | EXISTING},
    {"policy", FIRST | EXISTING},
    {"locks", FIRST | EXISTING},
    {"keys", 0},
    {"ln", 0},
    {"lock", 0},
    {"import", 0},
    {"export", 0},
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
    const char *name = cli->command->name; /* each command exits as for any invalid key */
    exit(strcmp(name, "cluster") == 0 ? EXIT_USAGE : strcmp(name, "watch") == 0 ? EXIT_NO : EXIT_FAILED);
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
    unsigned flags = find_command(cli->command)->flags;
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
        if ((mount.is_mountpoint || mount.is_alias) && flags & REMOVES_NAMES) {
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
    const struct key_usage usage = {.expects_existing = flags & EXISTING, .removes = flags & (REMOVES_NAMES | EXPIRES)};
    key_ambiguity_check(cli, plain_keys, plain_count, usage);
    free(plain_keys);
}

void key_args_finish(struct cli *cli, char **operands, int count)
{
    const struct key_command *command = find_command(cli->command);
    if (!command || !command->flags)
        return;
    int key_count = command->flags & ALL || !count ? count : 1, suspect = 0;
    while (suspect < key_count - 1 && !key_hint_is_pattern(operands[suspect]))
        suspect++;
    const char *typed = count ? operands[suspect] : NULL;
    key_args_resolve(cli, operands, key_count, command->flags & PAIRS ? 2 : 1);
    if (typed && command->flags & EXISTING)
        key_hint_print(cli, typed, operands[suspect]);
}

#include "kvcore/cli/common/key_hint.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/containers/key.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/topology/address.h"

#include <stdlib.h>
#include <unistd.h>

#define WILDCARDS "*?["

enum { HINT_TIMEOUT_MS = 1000 };

bool key_hint_is_pattern(const char *text)
{
    return strpbrk(text, WILDCARDS) || (text[0] && strchr(":-_.", text[strlen(text) - 1]));
}

struct cli key_hint_probe(const struct cli *cli)
{
    static const struct command reader = {.name = "stat", .flags = CMD_READ_ONLY};
    struct cli probe = *cli;
    probe.command = &reader;
    probe.client = NULL;
    probe.timeout_ms = HINT_TIMEOUT_MS;
    return probe;
}

/* Returns whether a key starts with "KEY:". */
static bool is_namespace(struct cli *cli, const char *key)
{
    const char *slash = strrchr(key, '/');
    char *start;
    CHECK(asprintf(&start, "%s:", slash ? slash + 1 : key) > 0);
    const struct kv_request request = {.op = KV_OP_LS,
                                       .inode = kv_ref_key(bytes_make(key, slash ? (size_t)(slash - key) : 0)),
                                       .options = KV_OPT_AFTER | KV_OPT_LIMIT,
                                       .after = bytes_of(start),
                                       .limit = 1};
    const struct kv_reply *reply = cli_call(cli, &request);
    bool is_found = !reply->error && reply->count && reply->entries[0].name.len >= strlen(start) &&
                    memcmp(reply->entries[0].name.data, start, strlen(start)) == 0;
    free(start);
    return is_found;
}

void key_hint_print(const struct cli *cli, const char *typed, const char *key)
{
    const char *name = cli->command->name;
    bool is_pattern = key_hint_is_pattern(typed), is_watch = strcmp(name, "watch") == 0;
    if (!key[0] || (!is_pattern && !is_watch))
        return;
    struct cli probe = key_hint_probe(cli);
    struct kv_attr attr;
    bool has_hint = cli_stat(&probe, key, 0, &attr) == -ENOENT && (is_pattern || is_namespace(&probe, key));
    cli_disconnect(&probe);
    if (!has_hint)
        return;
    /* Without -s, a pasted command would act on another store. */
    const char *kv = cli->has_store_option ? "kv -s STORE" : "kv";
    char *pattern;
    CHECK(asprintf(&pattern, "%s%s", typed, strpbrk(typed, WILDCARDS) ? "" : "*") > 0);
    cli_error(cli, "hint: '%s' does not exist; %s takes whole keys or directories, not patterns or parts of names",
              typed, name);
    bool removes = strcmp(name, "rm") == 0 || strcmp(name, "del") == 0;
    fprintf(stderr, "kv: to %s the matching keys: %s keys %s", removes ? "remove" : "list", kv, removes ? "-0 " : "");
    output_name(stderr, bytes_of(pattern), true);
    if (removes)
        fprintf(stderr, " | xargs -0r %s del --", kv);
    fputs(is_watch ? "\nkv: to watch them, watch their directory or the whole store, and filter with grep\n" : "\n",
          stderr);
    free(pattern);
}

static void print_hint(const struct cli *cli, const char *text, struct bytes name)
{
    fprintf(stderr, "kv: %s: hint: %s ", cli->command->name, text);
    output_name(stderr, name, true);
    fputc('\n', stderr);
}

bool key_hint_print_absolute(const struct cli *cli, const char *text)
{
    char dir[PATH_MAX], *path;
    struct mount_path mount;
    const char *rest = text;
    if (text[0] != '.' || !getcwd(dir, sizeof dir) || dir[0] != '/')
        return false;
    if (!dir[1])
        dir[0] = '\0';
    /* The working directory has no symlinks, so ".." removes its last component. */
    for (size_t len; (len = strcspn(rest, "/")) && len <= 2 && strspn(rest, ".") == len;) {
        if (len == 2 && dir[0])
            *strrchr(dir, '/') = '\0';
        rest += len + strspn(rest + len, "/");
    }
    CHECK(asprintf(&path, "%s%s%s", dir, rest[0] ? "/" : "", rest) >= 0);
    bool has_hint = rest != text && path[0] && mount_path_probe(path, &mount);
    if (has_hint)
        print_hint(cli, "for the file in the mount, use", bytes_of(path));
    free(path);
    return has_hint;
}

bool key_hint_print_dots(const struct cli *cli, const char *text)
{
    size_t len = strspn(text, ".");
    bool is_relative = (len == 1 || len == 2) && len == strcspn(text, "/");
    if (!is_relative)
        return false;
    cli_error(cli, "hint: a key starts at the store's root, not in the current directory; kv ls lists the root");
    return !text[strspn(text, "./")];
}

bool key_hint_print_value(struct cli *cli, const char *key)
{
    struct kv_attr attr;
    char *path;
    CHECK(asprintf(&path, "%s/" RESP_VALUE_NAME, key) > 0);
    bool has_value = key[0] && cli_stat(cli, path, 0, &attr) == 0;
    if (has_value) {
        fprintf(stderr, "kv: %s: hint: this is a directory of keys; for the Redis key of the same name, use ",
                cli->command->name);
        output_name(stderr, bytes_of(path), true);
        fputc('\n', stderr);
    }
    free(path);
    return has_value;
}

bool key_hint_print_path(const struct cli *cli, const char *text)
{
    char space[KEY_BYTES_MAX];
    struct bytes name = bytes_of(text), path;
    while (name.len && name.data[name.len - 1] == '/') /* commands accept this after a directory */
        name.len--;
    if (address_without_login(text) != text)
        return false; /* a misplaced address may contain a password */
    if (key_check(name, NULL) == 0 || !name.len || resp_key_to_path(bytes_of(text), 0, space, &path) < 0)
        return false;
    print_hint(cli, "if you mean a key of a Redis client, its path is", path);
    return true;
}

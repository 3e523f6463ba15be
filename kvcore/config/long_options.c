#include "kvcore/config/long_options.h"

#include "kvcore/base/check.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The options that each release added, oldest first. An option without a row is newer than all of these, so a
 * release must append its rows here, and its section to tests/released/options.txt. */
static const struct released_options {
    const char *command; /* NULL: every command */
    const char *names;
} history[] = {
    {NULL, "help json"},

    /* d53e597 */
    {"kvcored", "config dir listen unix password-file maxmemory maxmemory-policy durability persistence save "
                "keep-snapshots snapshot-at-exit max-connections lease watch-history log-level usage program-name "
                "version"},
    {"kv", "store timeout password-file durability version"},
    {"set", "nx xx ttl if-version"},
    {"ttl", "ms"},
    {"ls", "long null after limit"},
    {"tree", "depth"},
    {"stat", "follow"},
    {"mkdir", "parents mode"},
    {"rm", "recursive force"},
    {"mv", "no-replace exchange"},
    {"ln", "symbolic"},
    {"import", "quiet"},
    {"export", "quiet"},
    {"dump", "quiet"},
    {"load", "merge check quiet"},
    {"check", "repair quiet"},
    {"watch", "since count timeout index"},
    {"clients", "kill"},
    {"snapshot", "wait"},
    {"ping", "count interval"},
    {"bench", "quiet seed"},

    /* 8e19f6d */
    {"kvcored", "users-file replica-of sub-replica announce min-in-sync priority restored sentinel tls-cert-file "
                "tls-key-file tls-ca-cert-file tls-protocols tls-auth-clients tls-plaintext tls-client-cert-file "
                "tls-client-key-file tls-replication"},
    {"kvsentinel", "config usage program-name version"},
    {"kvproxy", "listen unix password-file store-password-file users-file eject timeout max-connections log-level "
                "config tls-cert-file tls-key-file tls-ca-cert-file tls-protocols tls-auth-clients tls-plaintext "
                "tls-client-cert-file tls-client-key-file usage program-name version"},
    {"kv", "user tls tls-cert-file tls-key-file tls-ca-cert-file tls-protocols replica"},
    {"del", "if-version"},
    {"mset", "split"},
    {"import", "lines csv"},
    {"export", "lines csv"},
    {"watch", "raw places"},
    {"info", "node"},
    {"clients", "all"},
    {"passwd", "file keep-password delete"},
    {"replicaof", "force sub"},
    {"promote", "force"},
    {"cluster", "quiet force empty sentinels to key"},
    {"snapshot", "all"},
    {"sentinel", "follow force"},

    /* 5609303 */
    {"kvcored", "check-config http second-password-file slowlog-threshold slowlog-max-len redis-allow-flush "
                "io-uring busy-poll replica-timeout primary-lease sentinel-port announce-sentinel-port"},
    {"kvsentinel", "check-config http"},
    {"kvproxy", "check-config http second-password-file split-transactions split-pipelines"},
    {"policy", "evict default-ttl"},
    {"du", "depth limit"},
    {"import", "follow prefix redis-password-file redis-ca-cert-file redis-cert-file redis-key-file"},
    {"top", "node interval count"},
    {"config", "node"},
    {"slowlog", "limit node"},
    {"prefixes", "limit node"},
    {"cluster", "undo by dry-run"},
    {"ready", "wait"},

    /* b4058765 */
    {"kvcored", "keep-history redis-allow-scripts shard-member"},
    {"set", "replace"},
    {"policy", "set"},
    {"import", "verify redis-skip-name-check db files"},

    /* 5eb34997 */
    {"kvcored", "members cache-lease"},
    {"setup", "dir days cache group root-only no-start skip-host-check"},

    /* 93b7c9a9 */
    {"kvcored", "first-shard max-leases"},
    {"kvproxy", "unix-any-user"},
    {"config", "save"},
    {"keys", "null"},
    {"load", "replace"},
    {"lock", "shared exclusive nonblock nb wait timeout conflict-exit-code command"},
    {"policy", "limit"},
    {"setup", "private as server delete-data redis from shard shard-of name ssh-user limit ca finish"},

    /* daaddcf4 */
    {"kvcored", "down-after dump-due"},
    {"clients", "reconnect"},
    {"setup", "options unset force"},
};

/* Rewritten arguments must live as long as argv, so they are never freed. The list keeps them reachable. */
struct expanded_arg {
    struct expanded_arg *next;
    char text[];
};
static struct expanded_arg *expanded_args;

static bool is_long_option(const char *arg) { return strncmp(arg, "--", 2) == 0 && arg[2] && arg[2] != '='; }

/* Returns whether `arg` is --PREFIX or --PREFIX=VALUE for a prefix of the option's name. */
static bool matches(const char *arg, const struct option *option)
{
    return is_long_option(arg) && strncmp(option->name, arg + 2, strcspn(arg + 2, "=")) == 0;
}

static bool has_name(const char *names, const char *name)
{
    size_t len = strlen(name);
    for (const char *at = names; (at = strstr(at, name)); at++)
        if ((at == names || at[-1] == ' ') && (at[len] == ' ' || !at[len]))
            return true;
    return false;
}

/* Returns the oldest released option that `arg` matches. Returns NULL if there is none, or several of one release. */
static const struct option *find_oldest(const char *command, const char *arg, const struct option *longs)
{
    const struct option *found = NULL;
    for (size_t i = 0; !found && i < sizeof history / sizeof history[0]; i++) {
        if (history[i].command && strcmp(history[i].command, command) != 0)
            continue;
        for (const struct option *option = longs; option->name; option++) {
            if (!matches(arg, option) || !has_name(history[i].names, option->name))
                continue;
            if (found)
                return NULL;
            found = option;
        }
    }
    return found;
}

static char *expand(const char *command, char *arg, const struct option *longs)
{
    const struct option *option = find_oldest(command, arg, longs);
    if (!option)
        return arg;
    const char *value = strchrnul(arg, '=');
    size_t len = strlen("--") + strlen(option->name) + strlen(value);
    if (len == strlen(arg))
        return arg;
    struct expanded_arg *expanded = malloc(sizeof *expanded + len + 1);
    CHECK(expanded);
    snprintf(expanded->text, len + 1, "--%s%s", option->name, value);
    expanded->next = expanded_args;
    expanded_args = expanded;
    return expanded->text;
}

int long_options_next(const char *command, int argc, char **argv, const char *shorts, const struct option *longs,
                      int *ret_index)
{
    CHECK(shorts[0] == '+' || shorts[0] == '-');
    int next = optind ? optind : 1; /* 0 resets getopt */
    if (next < argc)
        argv[next] = expand(command, argv[next], longs);
    return getopt_long(argc, argv, shorts, longs, ret_index);
}

const char *long_options_rejected_name(const char *arg, const struct option *longs)
{
    for (const struct option *option = longs; option->name; option++)
        if (option->val == optopt && matches(arg, option))
            return option->name;
    return NULL;
}

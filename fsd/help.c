#include "fsd/help.h"

#include "kvcore/config/suggest.h"

#include <string.h>

static const char summary[] =
    "Usage: kvfs [STORE] MOUNTPOINT [-o option,...] [-f]\n"
    "Mounts a key-value store as a file system: a directory is a key prefix, a file is a value.\n"
    "\n"
    "Examples:\n"
    "  kvfs ./data /mnt/kv                          # an embedded store, which needs no server\n"
    "  kvfs kv://host1,host2,host3 /mnt/kv          # a store that several hosts share\n"
    "  kvfs kv://host1/logs /mnt/logs -o writeback  # one of its directories\n"
    "  kvfs redis://host1 /mnt/redis -o sep=:       # an existing Redis\n"
    "  fusermount3 -u /mnt/kv                       # unmount\n"
    "\n"
    "Options by use:                      -o            Price\n"
    "  Shared state, configuration, locks (none)        each write waits for the server\n"
    "  A cache that several hosts fill    lazydirtimes  a busy directory's times lag by up to 100 ms\n"
    "                                     uid=N         all files appear to belong to that user\n"
    "  Logs, unpacking, many small writes writeback     other hosts see writes at close or within 1 s;\n"
    "                                                   errors come late, and a crash can lose writes\n"
    "  Many small reads                   nolock        no locks between hosts; their appends can mix\n"
    "  Programs that reload their files   notify=PATH   this host processes every change below PATH\n"
    "  Errors instead of waiting          soft          a write that timed out may have been executed\n"
    "\n"
    "Common options:\n"
    "  -o password-file=FILE  read the password from the first line of FILE\n"
    "  -o ro                  reject writes\n"
    "  -f                     stay in the foreground and log to stderr\n"
    "\n"
    "If a program is slow, run kv top MOUNTPOINT. kvfs --help=all lists all options; see also kvfs(8).\n";

static const char usage[] =
    "Usage: kvfs [STORE] MOUNTPOINT [-o option,...] [-f] [-d] [-h] [-V]\n"
    "       mount -t kvfs STORE MOUNTPOINT [-o option,...]\n"
    "       kvfs --restart MOUNTPOINT\n"
    "       kvfs --keeper SOCKET\n"
    "\n"
    "STORE is kv://HOST[:PORT][,HOST[:PORT]...][/DIRECTORY], kv+sentinel://HOST,HOST,HOST/NAME[/DIRECTORY],\n"
    "kv+hash://HOST,HOST,...[/DIRECTORY] for independent nodes, kv+unix://PATH,\n"
    "or the data directory of an embedded store, which runs inside kvfs\n"
    "(default: $KV_STORE, kvfs-client.conf(5), or else $XDG_DATA_HOME/kvfs or ~/.local/share/kvfs).\n"
    "It can also be an existing Redis or Valkey: redis://HOST[:PORT][/DB] for a server or a cluster,\n"
    "rediss:// with TLS, redis+sentinel://HOST,HOST,HOST/NAME[/DB], or redis+unix:///PATH.\n"
    "\n"
    "MOUNTPOINT is a directory, or /dev/fd/N for a FUSE device that another program has mounted.\n"
    "\n"
    "  -f                 stay in the foreground and log to stderr\n"
    "  -d                 like -f, and log every FUSE request\n"
    "  --restart          replace the mount's daemon by the installed program, without an unmount\n"
    "  --keeper           hold a mount for daemons that are started with -o keeper=SOCKET\n"
    "  -h, --help         print examples and the common options\n"
    "  -V, --version      print the version\n";

int help_print(const struct options *options, const struct setting_table *store_table)
{
    const struct given_option *given = options->given;
    while (given && strncmp(given->text, "--help=", strlen("--help=")) != 0)
        given = given->next;
    if (!given)
        return fputs(summary, stdout) < 0;
    if (strcmp(given->text, "--help=all") != 0) {
        fputs("kvfs: --help takes no value other than all\n", stderr);
        return 2;
    }
    fputs(usage, stdout);
    option_table_print_help(stdout, store_table);
    return puts("\nTo unmount, run umount MOUNTPOINT or fusermount3 -u MOUNTPOINT.\n"
                "See kvfs(8), and kvfs-redis(5) for a Redis.") < 0;
}

bool help_find_nearest(const struct mount_option *rows, const struct setting_table *store_table, const char *option,
                       char ret_name[HELP_NAME_BYTES])
{
    struct nearest nearest = {.word = option};
    for (const struct mount_option *row = rows; row->syntax; row++) {
        char name[HELP_NAME_BYTES];
        snprintf(name, sizeof name, "%.*s", (int)strcspn(row->syntax, "="), row->syntax);
        if (name[0])
            nearest_consider(&nearest, name);
        else
            suggest_consider_table(&nearest, row->table ? row->table : store_table);
        if (nearest.name && nearest.name != ret_name)
            nearest.name = strcpy(ret_name, nearest.name);
    }
    return nearest.name;
}

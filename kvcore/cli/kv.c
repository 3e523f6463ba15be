/* kv: a store's keys from the command line.
 *
 *   kv [OPTIONS] COMMAND [ARGUMENTS]
 *
 * Options before the command are global, those behind it belong to the command. Parsing and the help pages use the
 * table below; docs/man/kv.1 has more detail.
 */
#include "kvcore/base/version.h"
#include "kvcore/cli/bench/bench_main.h"
#include "kvcore/cli/cluster/cmd_cluster.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/connect.h"
#include "kvcore/cli/copy/cmd_copy.h"
#include "kvcore/cli/secure.h"
#include "kvcore/os/stdio_fds.h"
#include "kvcore/text/duration.h"
#include "kvcore/tls/link.h"

#include <locale.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define VALUE_HELP                                                                                                     \
    "Without VALUE, or when it is '-', the value is read from standard input. A script writes -- before KEY: behind\n" \
    "it '-', and all else that begins so, is taken as it stands.\n"
#define QUIET_HELP    "  -q, --quiet    no progress on the terminal\n"
#define DURATION_HELP "A DURATION is a number with a unit: 10 (seconds), 10s, 500ms, 5m, 2h, 1d, 1h30m.\n"
#define ASKS_HELP     "It is about the node that -s names, which need not be the primary.\n"

static command_run run_help;

static const struct command commands[] = {
    {"get", "KEY", "Write a key's value to standard output",
     "The bytes go out as they are. Only on a terminal a newline is added where the value ends without one.\n",
     run_get},
    {"set", "[--nx | --xx] [--ttl DURATION] [--if-version N] KEY [VALUE]", "Give a key a value",
     VALUE_HELP "Directories that are missing are made.\n\n"
                "  --nx              only if there is no such key\n"
                "  --xx              only if there is one\n"
                "  --ttl DURATION    let it expire after this time\n"
                "  --if-version N    only if its version, as kv stat shows it, is N\n\n" DURATION_HELP,
     run_set},
    {"del", "[--if-version N] KEY...", "Remove keys; prints how many there were",
     "Directories are removed by rmdir and rm -r.\n\n"
     "  --if-version N    one key, and only if its version, as kv set --json and kv stat tell it, is N\n",
     run_del},
    {"exists", "KEY...", "Print how many of the keys exist", NULL, run_exists},
    {"append", "KEY [VALUE]", "Append to a value; prints its new length", VALUE_HELP, run_append},
    {"incr", "KEY [DELTA]", "Add DELTA (1) to the number in a key; prints the sum", "DELTA may be negative.\n",
     run_incr},
    {"decr", "KEY [DELTA]", "Subtract DELTA (1) from the number in a key; prints the difference", NULL, run_decr},
    {"getrange", "KEY START END", "Write a part of a value to standard output",
     "START and END are offsets in bytes, both included; a negative one counts from the end, -1 being the last byte.\n",
     run_getrange},
    {"setrange", "KEY OFFSET [VALUE]", "Overwrite a part of a value; prints its new length",
     VALUE_HELP "A gap before OFFSET reads as zeros and takes no memory.\n", run_setrange},
    {"mget", "KEY...", "Print the values of several keys, one a line",
     "A key that is missing is shown as (nil), in JSON as null.\n", run_mget},
    {"mset", "[--split] KEY VALUE [KEY VALUE]...", "Give several keys their values, all at once or none",
     "Where the store has several shards the keys must lie on one, as they do if their first components are equal or\n"
     "bear the same {tag}.\n\n"
     "  --split    accept keys of several shards: each shard sets its own at once, and one may fail alone\n",
     run_mset},
    {"expire", "KEY DURATION", "Let a key, or a directory with all in it, expire after this time", DURATION_HELP,
     run_expire},
    {"ttl", "[--ms] KEY", "Print the seconds until a key expires, -1 when it does not",
     "  --ms    print milliseconds\n", run_ttl},
    {"persist", "KEY", "Let a key not expire", NULL, run_persist},
    {"policy", "[--evict never|unit] [--default-ttl DURATION] DIR",
     "Show or set how files below DIR are evicted and expire",
     "Without an option it shows the settings that apply. The nearest directory's setting counts; the value inherit\n"
     "removes one.\n\n"
     "  --evict never             nothing below DIR is evicted\n"
     "  --evict unit              each child of DIR is evicted whole\n"
     "  --default-ttl DURATION    files that are created or replaced below DIR get this time to live\n\n" DURATION_HELP,
     run_policy},
    {"ls", "[-l] [-0] [--after NAME] [--limit N] [PREFIX]", "List a directory, in order of names",
     "PREFIX is a directory's key, the root when it is left out.\n\n"
     "  -l, --long      mode, links, owner, group, size, time of change, name\n"
     "  -0, --null      raw names, each followed by a NUL byte, for xargs -0\n"
     "  --after NAME    only names that follow NAME\n"
     "  --limit N       only the first N names\n\n"
     "On a terminal, and with -l, names are quoted where it needs to be; on a terminal, directories bear a '/'.\n",
     run_ls},
    {"tree", "[--depth N] [PREFIX]", "Draw a directory and all below it", "  --depth N    go N levels deep\n",
     run_tree},
    {"stat", "[-L] KEY", "Show what is known about a key",
     "  -L, --follow    of a symbolic link: about what it leads to\n", run_stat},
    {"mkdir", "[-p] [-m MODE] KEY...", "Make directories",
     "  -p, --parents      make missing parents too; one that is there is no error\n"
     "  -m, --mode MODE    permissions, octal\n",
     run_mkdir},
    {"rmdir", "KEY...", "Remove empty directories", NULL, run_rmdir},
    {"rm", "[-r] [-f] KEY...", "Remove keys, with -r whole directories",
     "  -r, --recursive    a directory with all that is in it\n"
     "  -f, --force        a key that is not there is no error\n",
     run_rm},
    {"mv", "[--no-replace | --exchange] FROM TO", "Rename a key or a directory, in one step",
     "As rename(2): what TO was is replaced. Between two shards of a cluster only a file with one name can be "
     "renamed.\n\n"
     "  -n, --no-replace    fail if there is TO\n"
     "  --exchange          let the two change places\n",
     run_mv},
    {"ln", "[-s] FROM TO", "Give a key a second name, or with -s make a symbolic link",
     "FROM is a key; with -s, any text that TO shall lead to.\n\n  -s, --symbolic    a symbolic link\n", run_ln},
    {"readlink", "KEY", "Print where a symbolic link leads", NULL, run_readlink},
    {"import", "[-q] DIR [KEY] | --lines|--json|--csv [FILE [KEY]]",
     "Copy a directory of this machine, or a table, into the store",
     "All that DIR has goes below KEY, a directory's key, or into the root: owners, modes, times, xattrs, ACLs, "
     "symbolic\n"
     "and hard links, special files, holes. What is there with the same type, size and time is left as it is, so an\n"
     "import that was interrupted goes on where it was; nothing is removed.\n\n"
     "A table has keys and values as text, in FILE or on standard input. All of it is checked before anything is\n"
     "changed; a wrong line is named.\n\n"
     "  --lines        KEY, a tab or a blank, VALUE\n"
     "  --json         {\"KEY\": \"VALUE\", ...}\n"
     "  --csv          KEY,VALUE as spreadsheets write it\n" QUIET_HELP,
     run_import},
    {"export", "[-q] [KEY] DIR | --lines|--json|--csv [[KEY] -]",
     "Copy the store, or a directory of it, to this machine, or as a table",
     "The counterpart of import. DIR is made where it is missing. Who is not root becomes the owner of the "
     "files.\n\n"
     "With --lines, --json or --csv the keys and their values go to standard output, as import takes "
     "them.\n\n" QUIET_HELP,
     run_export},
    {"dump", "[-q] FILE", "Write the whole store to one file",
     "FILE is a tar archive (pax, lz4) that tar can read, '-' standard output. It stands under FILE.part until it is\n"
     "whole. What changes meanwhile is in it as it was at some moment of the dump; each short file is of one "
     "moment.\n\n" QUIET_HELP,
     run_dump},
    {"load", "[-q] [--merge | --check] FILE", "Fill a store from a dump",
     "All of FILE is checked before anything is changed, unless it is '-', standard input.\n\n"
     "  --merge    the store need not be empty: files of the dump replace those of the same name\n"
     "  --check    only check the file; no store is needed\n" QUIET_HELP,
     run_load},
    {"check", "[-q] [--repair OUT] FILE|DIR", "See whether a data directory, or a file of it, is sound",
     "Verifies logs, snapshots and node.conf, and says whether a store would start from them. No store is asked; one\n"
     "that runs on DIR is to be stopped first. A log that merely ends torn is no damage: a start cuts it.\n\n"
     "  --repair OUT    write a copy that starts, with all up to the damage; what was given stays as it "
     "is\n" QUIET_HELP,
     run_check},
    {"watch", "[--since INDEX] [--count N] [--timeout DURATION] [--raw] [--places] [--index] [PREFIX]...",
     "Print what changes, as it happens",
     "PREFIX is a key, or that of a directory with all that is below it; without one everything counts. Each line is\n"
     "INDEX EVENT KEY, with -> KEY behind it where two are concerned. An EVENT is create, change (of the value), "
     "attr,\n"
     "rename, exchange, remove, expire or evict.\n\n"
     "  -s, --since INDEX     begin with what followed this INDEX, which an earlier line began with\n"
     "  -c, --count N         end after N lines\n"
     "  --timeout DURATION    end after this time; exit code 1 if there were no lines, or fewer than N\n"
     "  --raw                 do not quote keys for a shell, save those with a line end; for `while read`\n"
     "  --places              behind each batch of lines print `INDEX place`, for --since\n"
     "  --index               only print the INDEX at which the store stands, for --since\n\n"
     "Each shard counts by itself: with several, --since takes only the longer texts that --index and --places print.\n"
     "While the server is away it waits, and goes on where it was. Exit code 5: what followed INDEX is forgotten.\n",
     run_watch},
    {"info", "[--node] [SECTION]", "Show the server's figures, all or of one section",
     "Of several shards the counts are totals, and the section shards has a line for each.\n\n"
     "  --node    only those of the node that -s names\n",
     run_info},
    {"clients", "[--all | --kill SESSION]", "Show who is connected, or away for a moment",
     "LEASES, LOCKS and HELD (files without a name) are what the session has.\n\n"
     "  --all             at the primaries of all shards, not only at the node that -s names\n"
     "  --kill SESSION    end it: it loses all that, and its connection\n",
     run_clients},
    {"whoami", "", "Show as which user this connects, and with which rights", NULL, run_whoami},
    {"passwd", "[-f FILE [-k | -D]] [USER [RIGHT=PREFIX...]]", "Make the hash of a password, or a user's line",
     "It asks for the password, or reads it from standard input, and needs no store. A RIGHT is read, write or admin:\n"
     "kv passwd alice read=config write=jobs\n\n"
     "  -f, --file FILE        put the line into this users file; rights replace those that are there\n"
     "  -k, --keep-password    change only the user's rights\n"
     "  -D, --delete           remove the user\n",
     run_passwd},
    {"locks", "[KEY]", "Show who has locks on files, and who waits for one",
     "A LENGTH of 0 means: to the end of the file. PID is the process on the host of the client.\n", run_locks},
    {"replicas", "", "Show the members of a node's shard, and how far each is",
     "BEHIND are the records that a replica lacks, BEHIND_MS is since when. IN_SYNC: it has every change that was\n"
     "acknowledged. COPIED is how much it has of a whole copy, with which a new replica begins.\n\n" ASKS_HELP,
     run_replicas},
    {"replicaof", "[--force] [--sub] ADDRESS | none", "Make a node a replica of another, or let it leave its shard",
     "ADDRESS is HOST:PORT of the primary or of any of its replicas, as the node reaches it. With none the node goes\n"
     "on by itself, with all that it has.\n\n"
     "  --force    give up the data that the node has, for those of the other\n"
     "  --sub      follow that very node, even a replica, and take no part in the shard: to read from\n\n" ASKS_HELP,
     run_replicaof},
    {"failover", "[NODE]", "Have the primary hand over to a replica; prints the new primary's address",
     "Nothing is lost, and clients follow by themselves. NODE is a replica's number or address, as kv replicas shows\n"
     "them; without it, the replica that is furthest on takes over.\n",
     run_failover},
    {"forget", "NODE", "Drop a replica whose machine is gone for good",
     "NODE is its number or address, as kv replicas shows them. One that can still be reached leaves by kv replicaof "
     "none.\n",
     run_forget},
    {"promote", "[--force]", "Make a replica the primary after its own primary is gone",
     "It is refused while the primary answers, and where changes could be lost that were acknowledged.\n\n"
     "  --force    accept that they are lost\n\n" ASKS_HELP,
     run_promote},
    {"sentinel", "[status|events|check|failover|add|remove|release] [ARGUMENTS]",
     "Show what the sentinels watch, and give them orders",
     "  status [NAME]              the shards, their nodes and the sentinels; the default\n"
     "  events [--follow] [NAME]   what happened, when and why; with -f, --follow also what happens from now on\n"
     "  check [NAME]               whether the next failure would be survived; exit code 1 if not\n"
     "  failover [NAME [NODE]]     have the primary hand over to a replica, as kv failover does\n"
     "  add ADDRESS                take in a sentinel that has been started\n"
     "  remove ADDRESS             drop a sentinel\n"
     "  release [--force]          free a shard whose sentinels are gone for good, and make the node that -s names\n"
     "                             its primary; --force: also where acknowledged changes could be lost\n\n"
     "-s names the sentinels (kv+sentinel://HOST,HOST,HOST, perhaps with /NAME), or by kv:// one of them, or nodes\n"
     "that they watch. Without -s and $KV_STORE the default node is asked, and then 127.0.0.1:27400.\n",
     run_sentinel},
    {"cluster", "[status|check|locate|create|add|remove|move|rebalance|cancel|dissolve] [ARGUMENTS]",
     "Spread a store over several shards, and look after them",
     "  status                       shards, members, slots, memory, moves and sentinels; the default\n"
     "  check                        whether each slot has one owner that serves; exit code 1 if not\n"
     "  locate KEY...                the slot and the shard of a key\n"
     "  create NODES...              make a cluster of running nodes; only the first shard may have data\n"
     "  add NODES...                 take in further shards, or replicas for a shard\n"
     "  remove SHARD                 move a shard's slots to the others, and take it out\n"
     "  move --to SHARD [SLOTS]...   move slots, such as 7 or 0-99,200\n"
     "  rebalance                    give each shard an even share of the slots\n"
     "  cancel [SHARD]               end the move of this shard, or all moves\n"
     "  dissolve                     make the last shard, or a removed node that is named alone, a store of its own\n\n"
     "NODES are the members of one shard, the primary first: HOST:PORT,HOST:PORT. A SHARD is named by its number, or "
     "by\n"
     "the address of a member. -s names any node of the cluster, or its sentinels. A command that was interrupted is\n"
     "repeated.\n\n"
     "  --empty             create, add: give the new shards no slots yet\n"
     "  --sentinels LIST    create: these running sentinels keep the map, instead of new ones inside the nodes\n"
     "  --key KEY           move: the slot of this key\n"
     "  --force             remove: do not wait for open files without a name, nor for a dead shard without slots;\n"
     "                      add: an empty node takes the place of a shard whose data are lost\n"
     "  -q, --quiet         print nothing but errors\n",
     run_cluster},
    {"sync", "", "Wait until all that was changed is on the server's disk", NULL, run_sync},
    {"snapshot", "[-w] [--all]", "Have the server write a snapshot of all it holds",
     "It prints the index of the last change that the snapshot holds, and returns while it is being written.\n\n"
     "  -w, --wait    return when it is on disk; on a terminal with a progress bar\n"
     "  --all         at the primaries of all shards, not only at the node that -s names\n",
     run_snapshot},
    {"ping", "[-c COUNT] [-i DURATION]", "See whether the server answers",
     "  -c, --count COUNT          so many times, and print how long each took\n"
     "  -i, --interval DURATION    between two of them (1s)\n",
     run_ping},
    {"bench",
     "[-t TESTS] [-c CLIENTS] [-P PIPELINE] [-d BYTES] [-n REQUESTS] [-r KEYSPACE] [-k PREFIX] [-q] [--seed N]",
     "Measure how much the server can take",
     "  -t TESTS        of set, get, incr, append, mset, ls, ping; separated by commas (set,get)\n"
     "  -c CLIENTS      connections (50)\n"
     "  -P PIPELINE     requests that are sent together on each (1)\n"
     "  -d BYTES        length of a value (64)\n"
     "  -n REQUESTS     in all, for each test (100000)\n"
     "  -r KEYSPACE     use so many keys, in random order, rather than one\n"
     "  -k PREFIX       of every key\n"
     "  -q, --quiet     one line for each test\n"
     "  --seed N        of the random order (1)\n\n"
     "The keys that it writes stay. The server is named by -s, before the command.\n",
     run_bench},
    {"help", "[COMMAND]", "Show what there is, or how a command is used", NULL, run_help},
};

enum { COMMANDS = sizeof commands / sizeof commands[0] };

static const struct command *command_find(const char *name)
{
    for (int i = 0; i < COMMANDS; i++)
        if (strcmp(commands[i].name, name) == 0)
            return &commands[i];
    return NULL;
}

static void print_help(FILE *out)
{
    enum { HELP_COLUMN = 27 };
    fprintf(out, "usage: kv [OPTIONS] COMMAND [ARGUMENTS]\n\nCommands:\n");
    for (int i = 0; i < COMMANDS; i++)
        fprintf(out, "  %-9s %s\n", commands[i].name, commands[i].summary);
    fprintf(out,
            "\nOptions:\n"
            "  -s, --store STORE        kv://[USER@]HOST[:PORT][,HOST[:PORT]...], kv+sentinel://HOST,HOST,HOST/NAME,\n"
            "                           kv+unix://PATH, or the data directory of a running kvfs or kvcored;\n"
            "                           else $KV_STORE, else " DEFAULT_STORE "\n"
            "      --timeout DURATION   wait so long for each answer (%ds; 0: for ever)\n"
            "      --password-file FILE the password is this file's first line; else $KV_PASSWORD\n"
            "      --user NAME          that password is this user's; else $KV_USER\n"
            "      --tls                connect with TLS, like kvs:// instead of kv://; implied by each of these:\n",
            DEFAULT_TIMEOUT_MS / 1000);
    settings_print_help(out, &tls_client_table, "      --", HELP_COLUMN);
    fprintf(out, "                           the files default to $KV_TLS_CERT_FILE, $KV_TLS_KEY_FILE and\n"
                 "                           $KV_TLS_CA_CERT_FILE; without a CA file, the system's CAs are used\n"
                 "      --durability LEVEL   of changes: return when they are written, replicated or synced,\n"
                 "                           whatever the server's level\n"
                 "      --replica            read from a replica, which may be a moment behind, and change nothing\n"
                 "      --json               print JSON\n"
                 "  -h, --help               show this\n"
                 "  -V, --version            show the version\n"
                 "\nExit codes: 0 done; 1 the answer is no (no such key, a condition not met); 2 wrong usage;\n"
                 "3 the store does not answer; 4 another error; 5 watch cannot go on from there.\n"
                 "`kv help COMMAND` tells more about a command, the man page kv(1) about all.\n");
}

static int run_help(struct tool *tool, int argc, char **argv)
{
    struct args args;
    args_parse_operands(&args, tool, argc, argv, 0, 1);
    if (args.count == 0) {
        print_help(stdout);
        return EXIT_OK;
    }
    const struct command *command = command_find(args.operands[0]);
    if (!command)
        args_fail(&args, "there is no command '%s'", args.operands[0]);
    command_print_help(command, stdout);
    return EXIT_OK;
}

/* --- global options ----------------------------------------------------------------------------------------------- */

enum {
    OPTION_TIMEOUT = 256,
    OPTION_PASSWORD_FILE,
    OPTION_JSON,
    OPTION_DURABILITY,
    OPTION_REPLICA,
    OPTION_USER,
    OPTION_TLS,
    OPTION_TLS_SETTING,
};

static const struct option own_options[] = {{"store", required_argument, NULL, 's'},
                                            {"timeout", required_argument, NULL, OPTION_TIMEOUT},
                                            {"password-file", required_argument, NULL, OPTION_PASSWORD_FILE},
                                            {"user", required_argument, NULL, OPTION_USER},
                                            {"tls", no_argument, NULL, OPTION_TLS},
                                            {"durability", required_argument, NULL, OPTION_DURABILITY},
                                            {"replica", no_argument, NULL, OPTION_REPLICA},
                                            {"json", no_argument, NULL, OPTION_JSON},
                                            {"help", no_argument, NULL, 'h'},
                                            {"version", no_argument, NULL, 'V'}};

enum { OWN_OPTIONS = sizeof own_options / sizeof own_options[0], OPTIONS_MAX = OWN_OPTIONS + SETTINGS_MAX + 1 };

/* Lists kv's own options, one option for each TLS setting, and the terminator. */
static void list_options(struct option ret_options[OPTIONS_MAX])
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t count = settings_list(&tls_client_table, NULL, refs);
    memcpy(ret_options, own_options, sizeof own_options);
    for (size_t i = 0; i < count; i++)
        ret_options[OWN_OPTIONS + i] =
            (struct option){refs[i].setting->name, required_argument, NULL, OPTION_TLS_SETTING};
    ret_options[OWN_OPTIONS + count] = (struct option){0};
}

static int usage_fail(const char *what, const char *which)
{
    fprintf(stderr, "kv: %s%s\nTry 'kv help'.\n", what, which);
    return EXIT_USAGE;
}

/* Tells those who know redis-cli what to write. */
static int unknown_fail(const char *word)
{
    static const char *const ours[][2] = {{"--cacert", "--tls-ca-cert-file"},
                                          {"--cert", "--tls-cert-file"},
                                          {"--key", "--tls-key-file"},
                                          {"-a", "--password-file"},
                                          {"-u", "-s"}};
    for (size_t i = 0; i < sizeof ours / sizeof ours[0]; i++)
        if (strcmp(word, ours[i][0]) == 0) {
            fprintf(stderr, "kv: unknown option %s; here it is %s\n", word, ours[i][1]);
            return EXIT_USAGE;
        }
    return usage_fail("unknown option ", word);
}

static int timeout_fail(const char *text)
{
    fprintf(stderr, "kv: --timeout: '%s' is not a duration: write 10, 10s, 500ms, 5m or 1h\n", text);
    return EXIT_USAGE;
}

static int timeout_parse(struct tool *tool, const char *text)
{
    int64_t ms;
    if (duration_parse(text, &ms) < 0 || ms > UINT32_MAX)
        return timeout_fail(text);
    tool->timeout_ms = (uint32_t)ms;
    return EXIT_OK;
}

/* Parses the options before the command. -1: the command is at argv[optind]; else the program ends with this exit
 * code. */
static int options_parse(struct tool *tool, int argc, char **argv, struct connect_options *connection,
                         const char **ret_store)
{
    struct option options[OPTIONS_MAX];
    struct errmsg errmsg;
    list_options(options);
    const char *word = argv[optind]; /* getopt stays at this argument until all its letters are read */
    opterr = 0;
    for (int option, at = 0; (option = getopt_long(argc, argv, "+:s:hV", options, &at)) != -1; word = argv[optind])
        switch (option) {
        case 's':
            *ret_store = optarg;
            break;
        case OPTION_TIMEOUT:
            if (timeout_parse(tool, optarg) != EXIT_OK)
                return EXIT_USAGE;
            break;
        case OPTION_PASSWORD_FILE:
            connection->password_file = optarg;
            break;
        case OPTION_USER:
            connection->user = optarg;
            break;
        case OPTION_TLS:
            connection->wants_tls = true;
            break;
        case OPTION_TLS_SETTING:
            if (settings_set(&tls_client_table, &connection->tls, options[at].name, optarg, &errmsg) < 0)
                return usage_fail(errmsg.text, "");
            break;
        case OPTION_REPLICA:
            tool->replica = true;
            break;
        case OPTION_JSON:
            tool->json = true;
            break;
        case OPTION_DURABILITY:
            tool->durability = optarg;
            break;
        case 'V':
            puts("kv (kvfs) " KVFS_VERSION);
            return EXIT_OK;
        case 'h':
            print_help(stdout);
            return EXIT_OK;
        case ':':
            return usage_fail("a value is missing behind ", word);
        default:
            return unknown_fail(word);
        }
    return -1;
}

/* --- main ------------------------------------------------------------------------------------------------------- */

static bool needs_store(const struct command *command)
{
    return command->run != run_help && command->run != run_passwd && !runs_elsewhere(command);
}

static int command_start(struct tool *tool, const char *store, struct connect_options *connection, int argc,
                         char **argv)
{
    tool->command = command_find(argv[0]);
    if (!tool->command)
        return usage_fail("there is no command ", argv[0]);
    if (needs_store(tool->command)) {
        int exit_code = connect_resolve(tool, store, connection);
        if (exit_code)
            return exit_code;
    }
    int exit_code = tool->command->run(tool, argc, argv);
    tool_close(tool);
    tls_free(tool->address.login.tls);
    return exit_code;
}

int main(int argc, char **argv)
{
    static uv_loop_t loop;
    static struct tool tool = {.timeout_ms = DEFAULT_TIMEOUT_MS, .loop = &loop};
    static struct connect_options connection;
    const char *store = NULL;
    tool.argv = argv;
    stdio_fds_ensure_open();
    setlocale(LC_TIME, "");
    /* A broken pipe must be an error that can be handled, on stdout and on the socket. */
    signal(SIGPIPE, SIG_IGN);
    if (uv_loop_init(&loop) < 0) {
        fprintf(stderr, "kv: no resources for an event loop\n");
        return EXIT_FAILED;
    }
    int exit_code = options_parse(&tool, argc, argv, &connection, &store);
    if (exit_code >= 0)
        return output_finish(exit_code);
    if (optind == argc) {
        print_help(stderr);
        return EXIT_USAGE;
    }
    return output_finish(command_start(&tool, store, &connection, argc - optind, argv + optind));
}

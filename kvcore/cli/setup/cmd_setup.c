#include "kvcore/cli/setup/cmd_setup.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/suggest.h"
#include "kvcore/cli/setup/setup_internal.h"
#include "kvcore/text/list.h"
#include "kvcore/text/size.h"

enum { NAME_CHARS_MAX = 32, LIMIT_BYTES_MIN = 4096 };

static const struct option options[] = {
    {"dir", required_argument, NULL, 'D'},       {"days", required_argument, NULL, 'd'},
    {"cache", required_argument, NULL, 'c'},     {"group", required_argument, NULL, 'g'},
    {"root-only", no_argument, NULL, 'r'},       {"private", no_argument, NULL, 'p'},
    {"as", required_argument, NULL, 'A'},        {"server", no_argument, NULL, 'S'},
    {"delete-data", no_argument, NULL, 'X'},     {"no-start", no_argument, NULL, 'n'},
    {"skip-host-check", no_argument, NULL, 's'}, {"redis", no_argument, NULL, 'R'},
    {"from", required_argument, NULL, 'f'},      {"shard", no_argument, NULL, 'H'},
    {"shard-of", required_argument, NULL, 'O'},  {"name", required_argument, NULL, 'N'},
    {"ssh-user", required_argument, NULL, 'U'},  {"limit", required_argument, NULL, 'l'},
    {"options", required_argument, NULL, 'o'},   {"unset", required_argument, NULL, 'u'},
    {"force", no_argument, NULL, 'Y'},           ARGS_COMMON};

/* Elsewhere, --ca remains an abbreviation of --cache. */
static const struct option rotate_options[] = {{"dir", required_argument, NULL, 'D'},
                                               {"days", required_argument, NULL, 'd'},
                                               {"ca", no_argument, NULL, 'C'},
                                               {"finish", no_argument, NULL, 'F'},
                                               {"force", no_argument, NULL, 'Y'},
                                               {"skip-host-check", no_argument, NULL, 's'},
                                               {"ssh-user", required_argument, NULL, 'U'},
                                               ARGS_COMMON};

static const struct subcommand {
    const char *name;
    int operands;
    const char *options; /* the accepted values from the tables above */
    int (*run)(struct setup *setup);
} subcommands[] = {
    {"init", 1, "DdcfU", setup_init},
    {"apply", 1, "DnsU", setup_apply},
    {"add", 1, "DdHO", setup_add},
    {"remove", 1, "DUXY", setup_remove},
    {"renew", 0, "DdN", setup_renew},
    {"rotate", 0, "DdCFsUY", setup_rotate},
    {"server", 0, "ns", setup_install_server},
    {"client", 1, "grpARnou", setup_install_client},
    {"team", 1, "Dl", setup_team},
    {"reset", 0, "DASX", setup_reset},
};

static bool takes_servers(const struct subcommand *subcommand)
{
    return subcommand->run == setup_init || subcommand->run == setup_apply || subcommand->run == setup_add ||
           subcommand->run == setup_remove;
}

static const struct subcommand *find_subcommand(const struct args *args)
{
    args_expect(args, 1, -1);
    for (size_t i = 0; i < sizeof subcommands / sizeof subcommands[0]; i++)
        if (strcmp(subcommands[i].name, args->operands[0]) == 0)
            return &subcommands[i];
    struct nearest nearest = {.word = args->operands[0]};
    for (size_t i = 0; i < sizeof subcommands / sizeof subcommands[0]; i++)
        suggest_consider(&nearest, subcommands[i].name);
    args_fail(args, "unknown subcommand '%s'; see `kv help setup`%s", nearest.word, suggest_result(&nearest).text);
}

/* The name becomes part of a path, and of a line in fstab. */
static void check_name(const struct args *args, const char *name)
{
    if (!*name || strlen(name) > NAME_CHARS_MAX || name[0] == '-' ||
        name[strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789_-")])
        args_fail(args, "'%s' is not a valid name: use up to %d lowercase letters, digits, - and _", name,
                  NAME_CHARS_MAX);
}

static void check_team(const struct args *args, const char *limit)
{
    uint64_t bytes;
    check_name(args, args->operands[1]);
    if (limit && (!size_parse(limit, &bytes) || bytes < LIMIT_BYTES_MIN))
        args_fail(args, "--limit takes a size of at least 4kb, such as 2gb");
}

static void add_names(struct setup *setup, const struct args *args, const char *names)
{
    int count = 0;
    while (setup->names[count])
        count++;
    if (!strchr(names, '=') || count == MEMBERS_MAX)
        args_fail(args, "give --name once for each server, as HOST=NAME,...");
    setup->names[count] = names;
}

/* The options of the subcommands that change the servers. */
static void parse_server_options(struct setup *setup, const struct args *args, const char *const *given)
{
    static const char user_characters[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-";
    setup->ssh_user = given['U'] ? given['U'] : "root";
    if (setup->ssh_user[0] == '-' || setup->ssh_user[strspn(setup->ssh_user, user_characters)])
        args_fail(args, "'%s' is not a user name", setup->ssh_user);
    if (given['f'] && (given['c'] || given['d'] || strchr(given['f'], ',')))
        args_fail(args, "--from takes one server, and conflicts with --cache and --days");
    if (given['H'] && given['O'])
        args_fail(args, "--shard conflicts with --shard-of");
    if (given['C'] && given['F'])
        args_fail(args, "--ca starts a rotation; omit it with --finish");
    setup->from = given['f'];
    setup->is_shard = given['H'];
    setup->shard_of = given['O'];
    setup->rotates_ca = given['C'];
    setup->finishes = given['F'];
    setup->is_forced = given['Y'];
}

static const struct subcommand *parse_args(struct setup *setup, int argc, char **argv)
{
    struct args args;
    const char *given['z' + 1] = {0};
    const struct option *table = argc > 1 && strcmp(argv[1], "rotate") == 0 ? rotate_options : options;
    args_begin(&args, setup->cli, argc, argv, table == options ? "o:" : "", table);
    for (int option; (option = args_next(&args)) != ARGS_END;) {
        given[option] = optarg ? optarg : "yes";
        if (option == 'N')
            add_names(setup, &args, list_normalize(optarg));
        if (option == 'o')
            setup->options = setup_format(setup, "%s,%s", setup->options, optarg);
        if (option == 'u')
            setup->unset = setup_format(setup, "%s,%s", setup->unset, optarg);
    }
    const struct subcommand *subcommand = find_subcommand(&args);
    if (takes_servers(subcommand))
        args.count = 1 + list_join_arguments(args.operands + 1, args.count - 1);
    if (takes_servers(subcommand) && args.count > 2)
        args_fail(&args, "separate the servers with commas, as in a,b,c");
    int operands = given['f'] ? 0 : subcommand->operands;
    args_expect(&args, subcommand->run == setup_apply ? 1 : 1 + operands, 1 + operands);
    for (const struct option *option = table; option->val != ARGS_JSON; option++) {
        if (given[option->val] && !strchr(subcommand->options, option->val))
            args_fail(&args, "%s does not accept --%s", subcommand->name, option->name);
        if (given[option->val] && !given[option->val][0])
            args_fail(&args, "--%s is empty", option->name);
    }
    if (given['g'] && (given['r'] || given['p']))
        args_fail(&args, "--group conflicts with --%s", given['r'] ? "root-only" : "private");
    if (given['A'] && given['R'])
        args_fail(&args, "--as conflicts with --redis, because a host has only one service kvproxy");
    if (subcommand->run == setup_reset && !!given['D'] + !!given['A'] + (given['S'] || given['X']) > 1)
        args_fail(&args, "reset accepts no other option with --dir or --as");
    if (subcommand->run == setup_rotate && given['Y'] && !given['F'])
        args_fail(&args, "rotate accepts --force only with --finish");
    if (given['A'])
        check_name(&args, given['A']);
    if (subcommand->run == setup_team)
        check_team(&args, given['l']);
    if (subcommand->run == setup_install_client && given['n'] && !given['R'])
        args_fail(&args, "client accepts --no-start only with --redis");
    parse_server_options(setup, &args, given);
    setup->operand = args.count > 1 ? args.operands[1] : setup->from;
    setup->dir = given['D'] ? given['D'] : SETUP_DIR_DEFAULT;
    setup->days = given['d'] ? (int)args_integer(&args, "--days", given['d'], 1, SETUP_DAYS_MAX) : 0;
    setup->cache = given['c'];
    setup->group = given['g'];
    setup->root_only = given['r'] || given['p'];
    setup->is_private = given['p'];
    setup->name = given['A'];
    setup->limit = given['l'];
    setup->has_dir = given['D'];
    setup->server_only = given['S'];
    setup->delete_data = given['X'];
    setup->redis = given['R'];
    setup->no_start = given['n'];
    setup->skip_host_check = given['s'];
    return subcommand;
}

static int check_args(struct setup *setup, const struct subcommand *subcommand)
{
    const char *entries[MEMBERS_MAX + 1];
    if (setup_has_options(setup))
        return setup_check_option_names(setup);
    if (!takes_servers(subcommand) || !setup->operand)
        return 0;
    int rc = setup_split_servers(setup, setup->operand, entries);
    return rc < 0 ? rc : setup_check_cache(setup, setup->cache);
}

int run_setup(struct cli *cli, int argc, char **argv)
{
    struct setup setup = {.cli = cli, .options = "", .unset = ""};
    setup.strings = json_array();
    setup.report = json_array();
    CHECK(setup.strings && setup.report);
    const struct subcommand *subcommand = parse_args(&setup, argc, argv);
    /* The services copy everything below SETUP_CONFIG_DIR, so another store's password must not be there. */
    setup.config_dir = setup.name ? setup_format(&setup, SETUP_CONFIG_DIR "-%s", setup.name) : SETUP_CONFIG_DIR;
    umask(022); /* the service and ordinary users must be able to enter new directories */
    int exit_code = EXIT_USAGE;
    if (check_args(&setup, subcommand) == 0) {
        int rc = subcommand->run(&setup);
        exit_code = rc == 0 ? EXIT_OK : cli_is_unreachable(rc) ? EXIT_UNREACHABLE : EXIT_FAILED;
    }
    if (cli->json)
        output_json(json_pack("{sO}", "done", setup.report));
    if (exit_code != EXIT_OK)
        cli_error(cli, "%s", setup.errmsg.text);
    json_decref(setup.report);
    json_decref(setup.strings);
    return exit_code;
}

#include "kvcore/cli/setup/cmd_setup.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/setup/setup_internal.h"

enum { DAYS_DEFAULT = 730, DAYS_MAX = 3650 };
enum { NAME_CHARS_MAX = 32 };

static const struct option options[] = {{"dir", required_argument, NULL, 'D'},
                                        {"days", required_argument, NULL, 'd'},
                                        {"cache", required_argument, NULL, 'c'},
                                        {"group", required_argument, NULL, 'g'},
                                        {"root-only", no_argument, NULL, 'r'},
                                        {"private", no_argument, NULL, 'p'},
                                        {"as", required_argument, NULL, 'A'},
                                        {"server", no_argument, NULL, 'o'},
                                        {"delete-data", no_argument, NULL, 'X'},
                                        {"no-start", no_argument, NULL, 'n'},
                                        {"skip-host-check", no_argument, NULL, 's'},
                                        {"redis", no_argument, NULL, 'R'},
                                        ARGS_COMMON};

static const struct subcommand {
    const char *name;
    int operands;
    const char *options; /* the accepted values from the table above */
    int (*run)(struct setup *setup);
} subcommands[] = {
    {"init", 1, "Ddc", setup_init},
    {"add", 1, "Dd", setup_add},
    {"renew", 0, "Dd", setup_renew},
    {"server", 0, "ns", setup_install_server},
    {"client", 1, "grpARn", setup_install_client},
    {"reset", 0, "DAoX", setup_reset},
};

static const struct subcommand *find_subcommand(const struct args *args)
{
    args_expect(args, 1, -1);
    for (size_t i = 0; i < sizeof subcommands / sizeof subcommands[0]; i++)
        if (strcmp(subcommands[i].name, args->operands[0]) == 0)
            return &subcommands[i];
    args_fail(args, "unknown subcommand '%s'; see `kv help setup`", args->operands[0]);
}

/* The name becomes part of a path, and of a line in fstab. */
static void check_name(const struct args *args, const char *name)
{
    if (strlen(name) > NAME_CHARS_MAX || name[0] == '-' || name[strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789_-")])
        args_fail(args, "'%s' is not a valid name: use up to %d lowercase letters, digits, - and _", name,
                  NAME_CHARS_MAX);
}

static const struct subcommand *parse_args(struct setup *setup, int argc, char **argv)
{
    struct args args;
    const char *given['z' + 1] = {0};
    args_begin(&args, setup->cli, argc, argv, "", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        given[option] = optarg ? optarg : "yes";
    const struct subcommand *subcommand = find_subcommand(&args);
    if (subcommand->run == setup_init && args.count > 2)
        args_fail(&args, "separate the servers with commas, as in a,b,c");
    args_expect(&args, 1 + subcommand->operands, 1 + subcommand->operands);
    for (const struct option *option = options; option->val != ARGS_JSON; option++) {
        if (given[option->val] && !strchr(subcommand->options, option->val))
            args_fail(&args, "%s does not accept --%s", subcommand->name, option->name);
        if (given[option->val] && !given[option->val][0])
            args_fail(&args, "--%s is empty", option->name);
    }
    if (given['g'] && (given['r'] || given['p']))
        args_fail(&args, "--group conflicts with --%s", given['r'] ? "root-only" : "private");
    if (given['A'] && given['R'])
        args_fail(&args, "--as conflicts with --redis, because a host has only one service kvproxy");
    if (subcommand->run == setup_reset && !!given['D'] + !!given['A'] + (given['o'] || given['X']) > 1)
        args_fail(&args, "reset accepts no other option with --dir or --as");
    if (given['A'])
        check_name(&args, given['A']);
    if (subcommand->run == setup_install_client && given['n'] && !given['R'])
        args_fail(&args, "client accepts --no-start only with --redis");
    setup->operand = args.operands[args.count - 1];
    setup->dir = given['D'] ? given['D'] : "kvfs-setup";
    setup->days = given['d'] ? (int)args_integer(&args, "--days", given['d'], 1, DAYS_MAX) : DAYS_DEFAULT;
    setup->cache = given['c'];
    setup->group = given['g'];
    setup->root_only = given['r'] || given['p'];
    setup->is_private = given['p'];
    setup->name = given['A'];
    setup->has_dir = given['D'];
    setup->server_only = given['o'];
    setup->delete_data = given['X'];
    setup->redis = given['R'];
    setup->no_start = given['n'];
    setup->skip_host_check = given['s'];
    return subcommand;
}

static int check_args(struct setup *setup, const struct subcommand *subcommand)
{
    const char *entries[MEMBERS_MAX + 1];
    if (subcommand->run != setup_init && subcommand->run != setup_add)
        return 0;
    int rc = setup_split_servers(setup, setup->operand, entries);
    return rc < 0 ? rc : setup_check_cache(setup, setup->cache);
}

int run_setup(struct cli *cli, int argc, char **argv)
{
    struct setup setup = {.cli = cli};
    const struct subcommand *subcommand = parse_args(&setup, argc, argv);
    setup.strings = json_array();
    setup.report = json_array();
    CHECK(setup.strings && setup.report);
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

/* kv policy: shows or changes a directory's settings (kvcore/tree/dir_policy.h). */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/tree/dir_policy.h"

#include <stdio.h>
#include <stdlib.h>

enum { SETTINGS = 3 };

static const struct {
    const char *name, *xattr, *values;
} settings[SETTINGS] = {
    {"evict", XATTR_EVICT, "never, unit"},
    {"default-ttl", XATTR_DEFAULT_TTL, "a duration from 1ms to 100 years, such as 30m"},
    {"set", XATTR_SET, "replace, in-place"},
};

static bool is_inherit(const char *value) { return strcmp(value, "inherit") == 0; }

static int change_setting(struct cli *cli, const char *key, const char *xattr, const char *value)
{
    struct kv_request request = {
        .op = is_inherit(value) ? KV_OP_REMOVEXATTR : KV_OP_SETXATTR, .inode = cli_ref(key), .name = bytes_of(xattr)};
    if (!is_inherit(value))
        request.value = bytes_of(value);
    const struct kv_reply *reply = cli_call(cli, &request);
    if (reply->error != -EPERM)
        return reply->error == -ENODATA ? EXIT_OK : cli_check(cli, key, reply);
    cli_error(cli, "the server is too old for the directory setting %s; upgrade it", xattr);
    return EXIT_FAILED;
}

/* Finds the setting on the directory `key` or its nearest ancestor, and truncates `key` to that directory. The reply is
 * ENODATA if no directory has it. A directory that the user may not read counts as not having the setting. */
static const struct kv_reply *find_setting(struct cli *cli, char *key, const char *xattr)
{
    for (;;) {
        const struct kv_request request = {.op = KV_OP_GETXATTR, .inode = cli_ref(key), .name = bytes_of(xattr)};
        const struct kv_reply *reply = cli_call(cli, &request);
        char *slash = strrchr(key, '/');
        if (reply->error != -ENODATA || !*key)
            return reply;
        *(slash ? slash : key) = '\0';
    }
}

static void print_setting(const char *name, const struct kv_reply *reply, const char *inherited_from)
{
    printf("%s: ", name);
    output_bytes(reply->error ? bytes_of("not set") : kv_reply_bytes(reply));
    if (!reply->error && inherited_from) {
        fputs(" (from ", stdout);
        output_name(stdout, bytes_of(*inherited_from ? inherited_from : "/"), true);
        fputc(')', stdout);
    }
    fputc('\n', stdout);
}

static int show_settings(struct cli *cli, const char *key)
{
    json_t *all = json_object();
    int exit_code = EXIT_OK;
    for (size_t i = 0; exit_code == EXIT_OK && i < SETTINGS; i++) {
        char *from = strdup(key);
        CHECK(from);
        const struct kv_reply *reply = find_setting(cli, from, settings[i].xattr);
        if (reply->error && reply->error != -ENODATA)
            exit_code = cli_check(cli, from, reply);
        else if (!cli->json)
            print_setting(settings[i].name, reply, strcmp(from, key) ? from : NULL);
        else
            json_object_set_new(all, settings[i].name,
                                reply->error ? json_null()
                                             : json_pack("{soso}", "value", output_json_bytes(kv_reply_bytes(reply)),
                                                         "from", output_json_bytes(bytes_of(from))));
        free(from);
    }
    if (exit_code == EXIT_OK && cli->json)
        output_json(json_incref(all));
    json_decref(all);
    return exit_code;
}

int run_policy(struct cli *cli, int argc, char **argv)
{
    static const struct option options[] = {{"evict", required_argument, NULL, 'e'},
                                            {"default-ttl", required_argument, NULL, 't'},
                                            {"set", required_argument, NULL, 's'},
                                            ARGS_COMMON};
    const char *values[SETTINGS] = {NULL};
    struct args args;
    args_begin(&args, cli, argc, argv, "", options);
    for (int option; (option = args_next(&args)) != ARGS_END;) {
        size_t i = option == 'e' ? 0 : option == 't' ? 1 : 2;
        values[i] = optarg;
        if (!is_inherit(optarg) && !dir_policy_is_valid(bytes_of(settings[i].xattr), bytes_of(optarg)))
            args_fail(&args, "--%s takes %s, or inherit", settings[i].name, settings[i].values);
    }
    args_expect(&args, 1, 1);
    const char *key = args_directory(args.operands[0]);
    if (!values[0] && !values[1] && !values[2])
        return show_settings(cli, key);
    /* A stat of the root needs every shard, so a change does not start while one is down. */
    int exit_code =
        *key ? EXIT_OK
             : cli_check(cli, key, cli_call(cli, &(struct kv_request){.op = KV_OP_STAT, .inode = cli_ref(key)}));
    for (size_t i = 0; exit_code == EXIT_OK && i < SETTINGS; i++)
        if (values[i])
            exit_code = change_setting(cli, key, settings[i].xattr, values[i]);
    if (exit_code == EXIT_OK)
        cli_print_done(cli);
    return exit_code;
}

/* Stubs that make `kv` exec its helper program, kv-copy, for import, export, dump, load and setup, and for every
 * command over TLS. kv-copy is the same program, linked with their implementations instead of this file.
 *
 * Only these cases need OpenSSL or libarchive, which loads ten other libraries. Loading either takes as long as all the
 * rest of `kv get`, which scripts call in loops.
 */

#include "kvcore/cli/copy/cmd_copy.h"
#include "kvcore/cli/setup/cmd_setup.h"
#include "kvcore/cli/tls_init.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

static int exec_kv_copy(struct cli *cli)
{
    char kv[PATH_MAX] = "", program[PATH_MAX + 32];
    size_t len = sizeof kv;
    int rc = uv_exepath(kv, &len);
    if (rc < 0) {
        cli_error(cli, "cannot locate kv-copy, which runs this command: %s (is /proc mounted?)", uv_strerror(rc));
        return EXIT_FAILED;
    }
    snprintf(program, sizeof program, "%s/../libexec/kvfs/kv-copy", dirname(kv));
    execv(program, cli->argv);
    cli_error(cli, "cannot run %s, which is installed together with kv: %s", program, strerror(errno));
    return EXIT_FAILED;
}

int run_import(struct cli *cli, int argc, char **argv)
{
    (void)argc, (void)argv;
    return exec_kv_copy(cli);
}

int run_export(struct cli *cli, int argc, char **argv) { return run_import(cli, argc, argv); }

int run_dump(struct cli *cli, int argc, char **argv) { return run_import(cli, argc, argv); }

int run_load(struct cli *cli, int argc, char **argv) { return run_import(cli, argc, argv); }

int run_setup(struct cli *cli, int argc, char **argv) { return run_import(cli, argc, argv); }

bool exec_helper_handles(const struct command *command)
{
    command_run *run = command->run;
    return run == run_import || run == run_export || run == run_dump || run == run_load;
}

int tls_init_client(struct cli *cli, const struct tls_settings *settings)
{
    (void)settings;
    return exec_kv_copy(cli);
}

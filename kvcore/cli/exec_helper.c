/* In kv itself, the commands import, export, dump and load run another program, kv-copy; so does every command over
 * TLS. That is the same kv, linked with cmd_copy.c and tls_init.c instead of this file.
 *
 * Only these need libarchive, which loads ten other libraries, or OpenSSL. Loading either takes as long as everything
 * else in `kv get`, which scripts call in loops.
 */

#include "kvcore/cli/copy/cmd_copy.h"
#include "kvcore/cli/tls_init.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

static int run_copy(struct tool *tool)
{
    char kv[PATH_MAX] = "", program[PATH_MAX + 32];
    size_t len = sizeof kv;
    int rc = uv_exepath(kv, &len);
    if (rc < 0) {
        tool_complain(tool, "cannot tell where kv-copy is, which does this: %s (is /proc mounted?)", uv_strerror(rc));
        return EXIT_FAILED;
    }
    snprintf(program, sizeof program, "%s/../libexec/kvfs/kv-copy", dirname(kv));
    execv(program, tool->argv);
    tool_complain(tool, "cannot run %s, which is installed together with kv: %s", program, strerror(errno));
    return EXIT_FAILED;
}

int run_import(struct tool *tool, int argc, char **argv)
{
    (void)argc, (void)argv;
    return run_copy(tool);
}

int run_export(struct tool *tool, int argc, char **argv) { return run_import(tool, argc, argv); }

int run_dump(struct tool *tool, int argc, char **argv) { return run_import(tool, argc, argv); }

int run_load(struct tool *tool, int argc, char **argv) { return run_import(tool, argc, argv); }

bool runs_elsewhere(const struct command *command)
{
    command_run *run = command->run;
    return run == run_import || run == run_export || run == run_dump || run == run_load;
}

int secure_begin(struct tool *tool, const struct tls_settings *settings)
{
    (void)settings;
    return run_copy(tool);
}

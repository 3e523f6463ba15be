#include "kvcore/cli/common/prompt.h"

#include <stdio.h>
#include <strings.h>
#include <unistd.h>

bool prompt_is_possible(void)
{
    if (!isatty(STDIN_FILENO) || !isatty(STDERR_FILENO))
        return false;

    /* A background job would be stopped if it read from the terminal. */
    pid_t foreground = tcgetpgrp(STDIN_FILENO);
    return foreground < 0 || foreground == getpgrp();
}

static bool is_yes(const char *line) { return strcasecmp(line, "y\n") == 0 || strcasecmp(line, "yes\n") == 0; }

int prompt_confirm(struct cli *cli, const char *question)
{
    char line[16];
    cli_disconnect(cli);

    fprintf(stderr, "kv: %s: %s [y/N] ", cli->command->name, question);
    if (!fgets(line, sizeof line, stdin) || !is_yes(line)) {
        cli_error(cli, "nothing was changed");
        return EXIT_NO;
    }

    /* The time at the prompt must not count towards the timeout of the next request. */
    uv_update_time(cli->loop);
    return EXIT_OK;
}

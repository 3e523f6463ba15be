/* Asks the user to confirm a destructive step. Scripts are never asked, so that they cannot block. */
#ifndef KV_CLI_COMMON_PROMPT_H
#define KV_CLI_COMMON_PROMPT_H

#include "kvcore/cli/common/cli.h"

/* Returns whether the command runs in the foreground, with stdin and stderr on a terminal. */
bool prompt_is_possible(void);

/* Asks a yes-or-no question on stderr. Returns EXIT_OK for yes, and otherwise EXIT_NO after printing that nothing was
 * changed. Disconnects first, because the loop does not run while the user reads the prompt. */
int prompt_confirm(struct cli *cli, const char *question);

#endif

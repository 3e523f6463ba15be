/* Reports that the store cannot be reached, and what to do about it.
 *
 * "Connection refused" or "no such file" does not tell a person what to do next. That depends on what is in the place
 * where the store should be. So this module looks there: at the directory, at the socket in it, and whether anybody
 * answers.
 */
#ifndef KV_CLI_COMMON_DIAGNOSE_CONNECT_H
#define KV_CLI_COMMON_DIAGNOSE_CONNECT_H

#include "kvcore/cli/common/tool.h"

/* `why` begins with the address. */
void unreachable_complain(const struct tool *tool, const char *why);

#endif

/* The examples in `kv help COMMAND`. tests/cli/examples.bats runs them. */
#ifndef KV_CLI_COMMON_EXAMPLES_H
#define KV_CLI_COMMON_EXAMPLES_H

#include <stdio.h>

void examples_print(const char *command, FILE *out);

#endif

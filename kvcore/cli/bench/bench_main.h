/* Entry point of `kv bench`. */
#ifndef KV_CLI_BENCH_BENCH_MAIN_H
#define KV_CLI_BENCH_BENCH_MAIN_H

#include "kvcore/cli/common/cli.h"

command_run run_bench;

#endif

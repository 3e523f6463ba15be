/* EVAL, EVAL_RO and SCRIPT LOAD. Internal to the store. */
#ifndef KV_STORE_REDIS_EVAL_H
#define KV_STORE_REDIS_EVAL_H

#include "kvcore/store/redis/call.h"

/* Executes one command of a script, and appends its reply. Returns a negative error if the whole request must fail or
 * run again, which `may_restart` allows. */
typedef int redis_nested_runner(struct redis_call *call, bool may_restart);

/* The handler of the three commands. Executes the script's commands with `run`. Returns 0 once it has appended the
 * script's reply, which is an error if the script has failed. A negative result is the error of `run`, or means that
 * the script has not started. */
int redis_eval(struct redis_call *call, redis_nested_runner *run);

#endif

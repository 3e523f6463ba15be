/* Finds out what an error code leaves open: which of a command's keys has caused the error, and what is wrong with it.
 *
 * The server often answers with only a code. ENOENT for a rename may mean the key itself, or the directory that it was
 * to be moved to. So after an error the store is asked again, by stat. If the state has changed meanwhile, the code
 * stays unexplained; that never causes another error.
 */
#ifndef KV_CLI_COMMON_DIAGNOSE_ERROR_H
#define KV_CLI_COMMON_DIAGNOSE_ERROR_H

#include "kvcore/cli/common/tool.h"

#include <stdio.h>

/* Writes a fragment of a sentence and returns true, or writes nothing and returns false. The operation is
 * tool->last_op. */
bool explain_one(struct tool *tool, const char *key, int code, FILE *out);

/* The same for a command with two names. */
bool explain_pair(struct tool *tool, const char *from, const char *to, int code, FILE *out);

/* Advice on what to do next, or NULL if there is none. `key` may be NULL. Static. */
const char *explain_next(enum kv_op op, const char *key, int code);

/* What to do about EXDEV from a rename or a link. NULL: the two keys cannot lie on different shards. */
const char *explain_apart(enum kv_op op, uint64_t options, const char *from, const char *to);

#endif

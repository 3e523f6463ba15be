/* Runs the collector and the health rules of `kv top` for `kv cluster check` and `kv sentinel check`. */
#ifndef KV_CLI_COMMON_HEALTH_H
#define KV_CLI_COMMON_HEALTH_H

#include "kvcore/cli/common/cli.h"
#include "kvcore/status/findings.h"

struct slot_map;

/* Polls the store at cli->address until its findings are final, and adds them to `rows`, which may have the
 * sentinels' own. Without --json, one row stands for a cause and its consequences. `map` may be NULL. Returns the last
 * status, which the caller frees. */
json_t *health_collect(struct cli *cli, enum findings_view view, const struct slot_map *map, json_t *rows);

/* For a command that has found no sentinels or no slot map. Returns true and the finding if the reason is that the
 * store has not formed, or that none of its members replies. */
bool health_explain_outage(struct cli *cli, struct errmsg *ret_text);

/* Prints and frees the rows of a check. Returns EXIT_NO if one is a fault or a danger, and otherwise EXIT_OK. */
int health_print(const struct cli *cli, json_t *rows);

#endif

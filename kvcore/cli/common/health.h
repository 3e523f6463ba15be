/* Runs the collector and the health rules of `kv top` for `kv cluster check` and `kv sentinel check`. */
#ifndef KV_CLI_COMMON_HEALTH_H
#define KV_CLI_COMMON_HEALTH_H

#include "kvcore/cli/common/cli.h"
#include "kvcore/status/findings.h"

struct slot_map;

/* Polls the store at cli->address until its findings are final, and appends them to `rows`. `map` may be NULL. Returns
 * the last status, which the caller frees. */
json_t *health_collect(struct cli *cli, enum findings_view view, const struct slot_map *map, json_t *rows);

/* Prints and frees the rows of a check. Returns EXIT_NO if one is a fault or a danger, and otherwise EXIT_OK. */
int health_print(const struct cli *cli, json_t *rows);

#endif

/* The syntax of a list in settings and commands: "a,b", "a, b" or "{a, b}". */
#ifndef KV_TEXT_LIST_H
#define KV_TEXT_LIST_H

#include "kvcore/base/bytes.h"

/* Returns the item without the spaces around it. */
struct bytes list_trim(struct bytes item);

/* Rewrites a list in place as "a,b". */
char *list_normalize(char *text);

/* Rejoins the lists that a shell has split at the spaces around a comma, and normalizes each. Returns the new count.
 * The joined arguments are never freed. */
int list_join_arguments(char **arguments, int count);

#endif

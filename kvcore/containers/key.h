/* Validates and splits keys, which are paths relative to the root of the store.
 *
 * A key consists of components of 1 to 255 bytes, separated by '/', and is at most 8191 bytes long. It contains no NUL
 * and no component "." or "..", and neither starts nor ends with '/'. The empty key denotes the root in operations that
 * take a directory.
 */
#ifndef KV_CONTAINERS_KEY_H
#define KV_CONTAINERS_KEY_H

#include "kvcore/base/slot.h"

/* Validates a key. Returns 0, -EINVAL or -ENAMETOOLONG. On error, sets *ret_reason (unless ret_reason is NULL) to a
 * static phrase for an error message, such as "has an empty component". */
int key_check(struct bytes key, const char **ret_reason);

/* Like key_check, for a single component. */
int name_check(struct bytes name, const char **ret_reason);

/* Removes the first component from *rest and stores it in *ret_component. Returns false if *rest is empty. */
bool key_next(struct bytes *rest, struct bytes *ret_component);

/* Returns the part of the key before its last '/', which is empty if there is no '/'. Stores the last component in
 * *ret_name. */
struct bytes key_parent(struct bytes key, struct bytes *ret_name);

#endif

/* Keys: bytes without NUL, components of 1 to 255 bytes joined by '/', none of them "." or "..", at most 8191
 * bytes in all, no '/' at either end. The empty key is the root, where an operation takes a directory. */
#ifndef KV_CONTAINERS_KEY_H
#define KV_CONTAINERS_KEY_H

#include "kvcore/base/slot.h"

/* 0, -EINVAL or -ENAMETOOLONG. After an error *ret_why (may be NULL) is a static fragment for people: "has an empty
 * component". */
int key_check(struct bytes key, const char **ret_why);

/* The same check for one component. */
int name_check(struct bytes name, const char **ret_why);

/* Cuts the first component off *rest. False: *rest is empty. */
bool key_next(struct bytes *rest, struct bytes *ret_component);

/* The part of a key before its last '/', which is empty if there is none, and in *ret_name the last component. */
struct bytes key_parent(struct bytes key, struct bytes *ret_name);

#endif

/* Maps the keys of a Redis to the paths of its mount, for the options prefix= and sep=.
 *
 * The prefix is removed, and the rest is split and escaped as in kvcore/resp/keymap.h. A path has no leading '/', and
 * the root is the empty path.
 */
#ifndef KV_FSD_REDIS_KEY_VIEW_H
#define KV_FSD_REDIS_KEY_VIEW_H

#include "kvcore/resp/keymap.h"

struct key_view {
    struct bytes prefix;
    struct bytes separator; /* of any length, without NUL and '%'; if empty, keys are not split */
};

/* *ret_path points into `key` or `space`. Returns -ENOENT if the key lacks the prefix, or -ENAMETOOLONG. */
int key_view_to_path(const struct key_view *view, struct bytes key, char space[KEY_BYTES_MAX], struct bytes *ret_path);

/* Returns whether a path, with or without a final "/@value", is a key, and if so which. The root is none, and neither
 * is a path with the separator in a name. *ret_key points into `space`. */
bool key_view_to_key(const struct key_view *view, struct bytes path, char space[KEY_BYTES_MAX], struct bytes *ret_key);

#endif

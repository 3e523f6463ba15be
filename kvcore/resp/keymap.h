/* Maps Redis keys, which are arbitrary bytes, to paths and back.
 *
 * A key is split into parts at a separator, which is '/' in a store. A part that is a legal name is used as it is, so
 * most keys are their own paths. The exceptions:
 *
 *   part                                                      names                        example
 *   empty, ".", "..", "@value", or with NUL or '/';           '%', then the part with      a//b -> a/%/b
 *   in the root also ".kvfs" and "@db1" to "@db15"            %00, %25 and %2F
 *   equal to the escaped form of another part, or to a        the same                     % -> %%25, but
 *   "%+" name of the next row                                                              %zz -> %zz
 *   longer than 255 bytes, after any escaping                 "%+" and 253 bytes for each directory, then "%-" and
 *                                                             the rest; always with %00, %25 and %2F
 *
 * The keys of database N > 0 are below "@dbN". If a key's path is a directory, its value is the file "@value" in that
 * directory; the caller appends that name, because only the caller knows the tree.
 *
 * Different keys have different paths. A path is a key only if the mapping produces it, with or without a final
 * "/@value". Few are not: those with a reserved name in the wrong place, those with an incomplete or needless sequence
 * of "%+" names, and those longer than RESP_PATH_BYTES_MAX.
 */
#ifndef KV_RESP_KEYMAP_H
#define KV_RESP_KEYMAP_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"

#define RESP_PATH_BYTES_MAX (KEY_BYTES_MAX - sizeof RESP_VALUE_NAME) /* leaves space for "/@value" */

/* A virtual xattr: "1" on a directory that a Redis command has created, and that is removed when it is empty. */
#define XATTR_TRANSIENT "user.kv.transient"

/* Maps a key of database `db` to its path. *ret_path is `key` itself if the two are equal, and otherwise points into
 * `space`. Returns -ENAMETOOLONG if the path would exceed RESP_PATH_BYTES_MAX. */
int resp_key_to_path(struct bytes key, unsigned db, char space[KEY_BYTES_MAX], struct bytes *ret_path);

/* Returns whether a file's path, without a leading '/', is a key, and if so which. *ret_key points into `path` or
 * `space`. */
bool resp_path_to_key(struct bytes path, char space[KEY_BYTES_MAX], unsigned *ret_db, struct bytes *ret_key);

/* Returns whether a separator is free of NUL and '%'. It may have any length; an empty one splits nothing. */
bool resp_separator_is_valid(struct bytes separator);

/* The same mapping for a view of one database whose keys are split at a valid `separator`, from left to right. */
int resp_key_to_path_split(struct bytes key, struct bytes separator, char space[KEY_BYTES_MAX], struct bytes *ret_path);
bool resp_path_to_key_split(struct bytes path, struct bytes separator, char space[KEY_BYTES_MAX],
                            struct bytes *ret_key);

/* Returns the name of a database's directory in the root: "@db1" to "@db15", or no bytes for database 0. */
struct bytes resp_db_name(unsigned db);

/* Returns the database whose directory in the root has this name, or 0 if there is none. */
unsigned resp_db_of_name(struct bytes name);

#endif

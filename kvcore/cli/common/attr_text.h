/* Formats an inode's attributes as text, in the style of ls(1) and stat(1), and as JSON. */
#ifndef KV_CLI_COMMON_ATTR_TEXT_H
#define KV_CLI_COMMON_ATTR_TEXT_H

#include "kvcore/rpc/request.h"

#include <jansson.h>
#include <time.h>

/* "-rw-r--r--" */
struct mode_text {
    char text[11];
};
struct mode_text attr_mode(uint32_t mode);

/* Returns a static string such as "regular file" or "directory". */
const char *attr_type(uint32_t mode);

/* Splits a time into seconds and nanoseconds, rounding down even for times before 1970. */
struct timespec attr_timespec(int64_t ns);

/* "2024-11-23 04:30:00.123456789 +0100" */
struct time_text {
    char text[48];
};
struct time_text attr_time_full(int64_t ns);

/* Returns a time such as "Nov 23 04:30". Shows the year instead of the time of day unless the time is within the half
 * year before `now_s`. */
struct time_text attr_time_short(int64_t ns, int64_t now_s);

/* Return the name of a user or group, or its number if it has no name. The static buffer is valid until the next call
 * with another id. */
const char *attr_user(uint32_t uid);
const char *attr_group(uint32_t gid);

/* Returns all attributes as a JSON object. If `name` is not NULL, it is stored first, under the key `member`. */
json_t *attr_json(const struct kv_attr *attr, const char *member, const struct bytes *name);

#endif

#include "kvcore/tree/key.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

static int refuse(int code, const char *why, const char **ret_why)
{
    if (ret_why)
        *ret_why = why;
    return code;
}

int name_check(struct bytes name, const char **ret_why)
{
    if (name.len == 0)
        return refuse(-EINVAL, "is empty", ret_why);
    if (name.len > NAME_BYTES_MAX)
        return refuse(-ENAMETOOLONG, "has a component of more than 255 bytes", ret_why);
    if (memchr(name.data, '\0', name.len))
        return refuse(-EINVAL, "contains a NUL byte", ret_why);
    if (memchr(name.data, '/', name.len))
        return refuse(-EINVAL, "contains a '/'", ret_why);
    if (bytes_equal(name, bytes_of(".")) || bytes_equal(name, bytes_of("..")))
        return refuse(-EINVAL, "has a component '.' or '..'", ret_why);
    return 0;
}

int key_check(struct bytes key, const char **ret_why)
{
    if (key.len == 0)
        return 0;
    if (key.len > KEY_BYTES_MAX)
        return refuse(-ENAMETOOLONG, "is longer than 8191 bytes", ret_why);
    if (key.data[0] == '/')
        return refuse(-EINVAL, "begins with '/'", ret_why);
    if (key.data[key.len - 1] == '/')
        return refuse(-EINVAL, "ends with '/'", ret_why);
    struct bytes component;
    while (key_next(&key, &component)) {
        if (component.len == 0)
            return refuse(-EINVAL, "has an empty component", ret_why);
        int rc = name_check(component, ret_why);
        if (rc < 0)
            return rc;
    }
    return 0;
}

bool key_next(struct bytes *rest, struct bytes *ret_component)
{
    if (rest->len == 0)
        return false;
    const char *slash = memchr(rest->data, '/', rest->len);
    size_t len = slash ? (size_t)(slash - rest->data) : rest->len;
    size_t cut = slash ? len + 1 : len;
    *ret_component = bytes_make(rest->data, len);
    *rest = bytes_make(rest->data + cut, rest->len - cut);
    return true;
}

struct bytes key_parent(struct bytes key, struct bytes *ret_name)
{
    const char *slash = key.len ? memrchr(key.data, '/', key.len) : NULL;
    size_t len = slash ? (size_t)(slash - key.data) : 0;
    *ret_name = slash ? bytes_make(slash + 1, key.len - len - 1) : key;
    return bytes_make(key.data, len);
}

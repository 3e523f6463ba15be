#include "kvcore/containers/key.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"

static int reject(int code, const char *reason, const char **ret_reason)
{
    if (ret_reason)
        *ret_reason = reason;
    return code;
}

int name_check(struct bytes name, const char **ret_reason)
{
    if (name.len == 0)
        return reject(-EINVAL, "is empty", ret_reason);
    if (name.len > NAME_BYTES_MAX)
        return reject(-ENAMETOOLONG, "has a component of more than 255 bytes", ret_reason);
    if (memchr(name.data, '\0', name.len))
        return reject(-EINVAL, "contains a NUL byte", ret_reason);
    if (memchr(name.data, '/', name.len))
        return reject(-EINVAL, "contains a '/'", ret_reason);
    if (bytes_equal(name, bytes_of(".")) || bytes_equal(name, bytes_of("..")))
        return reject(-EINVAL, "has a component '.' or '..'", ret_reason);
    return 0;
}

/* Fast path for long keys, which may have thousands of components. Returns true if all components are valid, and false
 * if the full check is needed. */
static bool has_plain_components(struct bytes key)
{
    enum { BLOCK_BYTES = 128 }; /* a constant, so that the compiler vectorizes the inner loop */
    if (key.len <= BLOCK_BYTES || key.data[0] == '.' || memchr(key.data, '\0', key.len))
        return false;
    liveness_report(key.len);
    for (size_t at = 0, last = key.len - 1 - BLOCK_BYTES; at < key.len - 1; at += BLOCK_BYTES) {
        const char *block = key.data + (at < last ? at : last);
        unsigned char is_suspect = 0;
        for (size_t i = 0; i < BLOCK_BYTES; i++)
            is_suspect |= (unsigned char)((block[i] == '/') & ((block[i + 1] == '/') | (block[i + 1] == '.')));
        if (is_suspect)
            return false;
    }
    for (const char *name = key.data; key.data + key.len - name > NAME_BYTES_MAX; name++)
        if (!(name = memrchr(name, '/', NAME_BYTES_MAX + 1)))
            return false;
    return true;
}

int key_check(struct bytes key, const char **ret_reason)
{
    if (key.len == 0)
        return 0;
    if (key.len > KEY_BYTES_MAX)
        return reject(-ENAMETOOLONG, "is longer than 8191 bytes", ret_reason);
    if (key.data[0] == '/')
        return reject(-EINVAL, "begins with '/'", ret_reason);
    if (key.data[key.len - 1] == '/')
        return reject(-EINVAL, "ends with '/'", ret_reason);
    if (has_plain_components(key))
        return 0;
    struct bytes component;
    while (key_next(&key, &component)) {
        if (component.len == 0)
            return reject(-EINVAL, "has an empty component", ret_reason);
        int rc = name_check(component, ret_reason);
        if (rc < 0)
            return rc;
    }
    return 0;
}

bool key_next(struct bytes *rest, struct bytes *ret_component)
{
    if (rest->len == 0)
        return false;
    liveness_report(LIVENESS_COMPONENT_BYTES);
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

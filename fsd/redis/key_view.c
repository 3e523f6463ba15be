#include "fsd/redis/key_view.h"

#include <errno.h>

int key_view_to_path(const struct key_view *view, struct bytes key, char space[KEY_BYTES_MAX], struct bytes *ret_path)
{
    size_t skip = view->prefix.len;
    if (key.len < skip || !bytes_equal(bytes_make(key.data, skip), view->prefix))
        return -ENOENT;
    if (key.len > KEY_BYTES_MAX)
        return -ENAMETOOLONG;
    return resp_key_to_path_split(skip ? bytes_make(key.data + skip, key.len - skip) : key, view->separator, space,
                                  ret_path);
}

bool key_view_to_key(const struct key_view *view, struct bytes path, char space[KEY_BYTES_MAX], struct bytes *ret_key)
{
    struct bytes rest;
    size_t skip = view->prefix.len;
    if (!resp_path_to_key_split(path, view->separator, space, &rest) || skip + rest.len > KEY_BYTES_MAX)
        return false;
    if (skip) {
        memmove(space + skip, rest.data, rest.len);
        memcpy(space, view->prefix.data, skip);
    }
    *ret_key = bytes_make(space, skip + rest.len);
    return true;
}

/* The properties of the mapping between Redis keys and paths, for its unit test and its fuzz target. */
#ifndef KV_TESTS_SUPPORT_KEYMAP_CHECK_H
#define KV_TESTS_SUPPORT_KEYMAP_CHECK_H

#include "kvcore/base/check.h"
#include "kvcore/resp/keymap.h"

#include <errno.h>

static inline void keymap_check_legal(struct bytes path)
{
    CHECK(path.len <= RESP_PATH_BYTES_MAX && !memchr(path.data, '\0', path.len));
    for (size_t start = 0, end = 0; end <= path.len; end++) {
        if (end < path.len && path.data[end] != '/')
            continue;
        struct bytes name = bytes_make(path.data + start, end - start);
        CHECK(name.len > 0 && name.len <= NAME_BYTES_MAX);
        CHECK(!bytes_equal(name, bytes_of(".")) && !bytes_equal(name, bytes_of("..")));
        CHECK(!bytes_equal(name, bytes_of(RESP_VALUE_NAME)));
        CHECK(start > 0 || !bytes_equal(name, bytes_of(CONTROL_DIR_NAME)));
        start = end + 1;
    }
}

/* As a key, `text` has a legal path, which maps back to it with and without "/@value". */
static inline void keymap_check_key(struct bytes text, unsigned db)
{
    char path_space[KEY_BYTES_MAX], key_space[KEY_BYTES_MAX], inner[KEY_BYTES_MAX];
    struct bytes path, key;
    unsigned found_db;
    struct bytes separator = bytes_of(text.len % 2 ? ":" : "::");
    if (resp_key_to_path_split(text, separator, path_space, &path) == 0) {
        keymap_check_legal(path);
        CHECK(resp_path_to_key_split(path, separator, key_space, &key) && bytes_equal(key, text));
    }
    int rc = resp_key_to_path(text, db, path_space, &path);
    if (rc < 0) {
        CHECK(rc == -ENAMETOOLONG && text.len > RESP_PATH_BYTES_MAX / 4);
        return;
    }
    keymap_check_legal(path);
    CHECK(resp_path_to_key(path, key_space, &found_db, &key) && found_db == db && bytes_equal(key, text));
    memcpy(inner, path.data, path.len);
    memcpy(inner + path.len, "/" RESP_VALUE_NAME, sizeof RESP_VALUE_NAME);
    CHECK(resp_path_to_key(bytes_make(inner, path.len + sizeof RESP_VALUE_NAME), key_space, &found_db, &key));
    CHECK(found_db == db && bytes_equal(key, text));
}

/* As a path, `text` is either no key, or the path of its key. */
static inline void keymap_check_path(struct bytes text)
{
    char key_space[KEY_BYTES_MAX], path_space[KEY_BYTES_MAX];
    struct bytes key, path;
    unsigned db;
    if (!resp_path_to_key(text, key_space, &db, &key))
        return;
    CHECK(resp_key_to_path(key, db, path_space, &path) == 0);
    CHECK(path.len <= text.len && memcmp(path.data, text.data, path.len) == 0);
    struct bytes rest = bytes_make(text.data + path.len, text.len - path.len);
    CHECK(rest.len == 0 || bytes_equal(rest, bytes_of("/" RESP_VALUE_NAME)));
}

#endif

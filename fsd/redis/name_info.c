#include "fsd/redis/name_info.h"

enum key_type key_type_parse(struct bytes text)
{
    static const char *const names[KEY_TYPE_OTHER] = {
        [KEY_TYPE_NONE] = "none", [KEY_TYPE_STRING] = "string", [KEY_TYPE_HASH] = "hash",     [KEY_TYPE_LIST] = "list",
        [KEY_TYPE_SET] = "set",   [KEY_TYPE_ZSET] = "zset",     [KEY_TYPE_STREAM] = "stream",
    };
    enum key_type type = KEY_TYPE_NONE;
    while (type < KEY_TYPE_OTHER && !(names[type] && bytes_equal(text, bytes_of(names[type]))))
        type++;
    return type;
}

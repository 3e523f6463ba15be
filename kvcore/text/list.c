#include "kvcore/text/list.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"

#include <string.h>

struct bytes list_trim(struct bytes item)
{
    while (item.len && item.data[0] == ' ')
        item = bytes_make(item.data + 1, item.len - 1);
    while (item.len && item.data[item.len - 1] == ' ')
        item.len--;
    return item;
}

char *list_normalize(char *text)
{
    struct bytes list = list_trim(bytes_of(text));
    if (list.len && list.data[0] == '{' && list.data[list.len - 1] == '}')
        list = bytes_make(list.data + 1, list.len - 2);
    char *out = text;
    for (size_t at = 0, len; at <= list.len; at += len + 1) {
        const char *comma = memchr(list.data + at, ',', list.len - at);
        len = comma ? (size_t)(comma - list.data) - at : list.len - at;
        struct bytes item = list_trim(bytes_make(list.data + at, len));
        memmove(out, item.data, item.len);
        out += item.len;
        *out++ = comma ? ',' : '\0';
    }
    return text;
}

int list_join_arguments(char **arguments, int count)
{
    int joined = 0;
    for (int i = 0; i < count;) {
        struct buf list = {0};
        do
            CHECK(buf_printf(&list, " %s", arguments[i++]) == 0);
        while (i < count && (list.data[list.len - 1] == ',' || arguments[i][0] == ','));
        CHECK(buf_append(&list, "", 1) == 0);
        arguments[joined++] = list_normalize(list.data);
    }
    return joined;
}

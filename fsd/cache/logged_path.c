#include "fsd/cache/logged_path.h"

#include "kvcore/base/id.h"

/* Uses only the first of an inode's names that fits. Other hosts choose names, so control characters are replaced. */
static void prepend_name(void *user, uint64_t dir, struct bytes name)
{
    struct logged_path *path = user;
    if (path->dir || name.len + strlen(".../") > path->start)
        return;
    for (size_t i = name.len; i-- > 0;) {
        unsigned char byte = (unsigned char)name.data[i];
        path->text[--path->start] = (char)(byte < ' ' || byte == 0x7f ? '?' : byte);
    }
    path->text[--path->start] = '/';
    path->dir = dir;
}

const char *logged_path_find(const struct dentries *dentries, uint64_t id, struct logged_path *path)
{
    *path = (struct logged_path){.start = sizeof path->text - 1};
    for (; id && id != ROOT_ID; id = path->dir) {
        path->dir = 0;
        dentries_visit_aliases(dentries, id, prepend_name, path);
    }
    if (id)
        return path->text + path->start + (path->text[path->start] == '/');
    if (!path->text[path->start])
        return "path unknown";
    return memcpy(path->text + path->start - strlen("..."), "...", strlen("..."));
}

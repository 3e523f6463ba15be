#include "fsd/cache/logged_path.h"

#include "kvcore/base/id.h"

/* Uses only the first of an inode's names that fits. */
static void prepend_name(void *user, uint64_t dir, struct bytes name)
{
    struct logged_path *path = user;
    if (path->dir || name.len + strlen(".../") > path->start)
        return;
    path->start -= name.len;
    memcpy(path->text + path->start, name.data, name.len);
    path->text[--path->start] = '/';
    path->dir = dir;
}

char *logged_path_find_raw(const struct dentries *dentries, uint64_t id, struct logged_path *path)
{
    *path = (struct logged_path){.start = sizeof path->text - 1};
    for (; id && id != ROOT_ID; id = path->dir) {
        path->dir = 0;
        dentries_visit_aliases(dentries, id, prepend_name, path);
    }
    if (id)
        return path->text + path->start;
    if (!path->text[path->start])
        return NULL;
    return memcpy(path->text + path->start - strlen("..."), "...", strlen("..."));
}

void logged_path_find_relative(const struct dentries *dentries, uint64_t id, char *out, size_t out_bytes)
{
    size_t start = out_bytes - 1;
    out[0] = out[start] = '\0';
    while (id != ROOT_ID) {
        struct logged_path name = {.start = sizeof name.text};
        dentries_visit_aliases(dentries, id, prepend_name, &name);
        size_t len = sizeof name.text - name.start;
        if (!name.dir || len >= start)
            return;
        start -= len;
        memcpy(out + start, name.text + name.start, len);
        id = name.dir;
    }
    out[0] = '.';
    memmove(out + 1, out + start, out_bytes - start);
}

/* Other hosts choose names, so control characters are replaced. */
const char *logged_path_find(const struct dentries *dentries, uint64_t id, struct logged_path *path)
{
    char *text = logged_path_find_raw(dentries, id, path);
    if (!text)
        return "path unknown";
    for (char *at = text; *at; at++)
        if ((unsigned char)*at < ' ' || *at == 0x7f)
            *at = '?';
    return text + (text[0] == '/');
}

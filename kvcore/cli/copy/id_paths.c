#include "kvcore/cli/copy/id_paths.h"

#include <search.h>
#include <stdlib.h>
#include <string.h>

struct seen_link {
    uint64_t device, id;
    char path[];
};

static int compare(const void *a, const void *b)
{
    const struct seen_link *left = a, *right = b;
    if (left->device != right->device)
        return left->device < right->device ? -1 : 1;
    return (left->id > right->id) - (left->id < right->id);
}

const char *id_paths_find_or_add(struct id_paths *paths, uint64_t device, uint64_t id, const char *path)
{
    size_t len = strlen(path) + 1;
    struct seen_link *seen = malloc(sizeof *seen + len);
    if (!seen)
        return NULL;
    seen->device = device;
    seen->id = id;
    memcpy(seen->path, path, len);
    struct seen_link **found = tsearch(seen, &paths->root, compare);
    if (found && *found == seen)
        return NULL;
    free(seen);
    return found ? (*found)->path : NULL;
}

void id_paths_remove(struct id_paths *paths, uint64_t device, uint64_t id)
{
    const struct seen_link key = {.device = device, .id = id};
    struct seen_link **found = tfind(&key, &paths->root, compare);
    if (!found)
        return;
    struct seen_link *seen = *found;
    tdelete(&key, &paths->root, compare);
    free(seen);
}

void id_paths_close(struct id_paths *paths)
{
    tdestroy(paths->root, free);
    paths->root = NULL;
}

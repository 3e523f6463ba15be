#include "kvcore/persist/aof/segment_list.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/segment.h"

#include <stdlib.h>

static void collect_name(const char *name, void *user)
{
    struct segment_list *list = user;
    uint64_t first;
    if (list->rc < 0 || !segment_index_of(name, &first))
        return;
    if (list->count == list->capacity) {
        size_t capacity = list->capacity ? 2 * list->capacity : 16;
        uint64_t *grown = realloc(list->first, capacity * sizeof *grown);
        if (!grown) {
            list->rc = -ENOMEM;
            return;
        }
        list->first = grown;
        list->capacity = capacity;
    }
    list->first[list->count++] = first;
}

static int compare_numbers(const void *left, const void *right)
{
    uint64_t a = *(const uint64_t *)left, b = *(const uint64_t *)right;
    return (a > b) - (a < b);
}

int segment_list_read(struct disk *disk, struct segment_list *list)
{
    int rc = disk_list(disk, collect_name, list);
    if (rc == 0)
        rc = list->rc;
    if (rc == 0 && list->count)
        qsort(list->first, list->count, sizeof *list->first, compare_numbers);
    return rc;
}

#include "kvcore/persist/aof/file_index.h"

#include <stdlib.h>
#include <string.h>

bool file_index_parse(const char *name, void (*format)(uint64_t index, char name[LOG_NAME_BYTES]), uint64_t *ret_index)
{
    char canonical[LOG_NAME_BYTES];
    uint64_t index = strtoull(name + strcspn(name, "0123456789"), NULL, 10);
    format(index, canonical);
    if (strcmp(name, canonical) != 0)
        return false;
    *ret_index = index;
    return true;
}

static int append(struct file_index_list *list, uint64_t index)
{
    if (list->count == list->capacity) {
        size_t capacity = list->capacity ? 2 * list->capacity : 16;
        uint64_t *grown = realloc(list->indexes, capacity * sizeof *grown);
        if (!grown)
            return -ENOMEM;
        list->indexes = grown;
        list->capacity = capacity;
    }
    list->indexes[list->count++] = index;
    return 0;
}

struct listing {
    struct file_index_list *lists;
    size_t count;
    int rc;
};

static void on_name(const char *name, void *user)
{
    struct listing *listing = user;
    uint64_t index;
    for (size_t i = 0; listing->rc == 0 && i < listing->count; i++)
        if (listing->lists[i].index_of(name, &index))
            listing->rc = append(&listing->lists[i], index);
}

static int compare_numbers(const void *left, const void *right)
{
    uint64_t a = *(const uint64_t *)left, b = *(const uint64_t *)right;
    return (a > b) - (a < b);
}

int file_index_list(struct disk *disk, struct file_index_list *lists, size_t count)
{
    struct listing listing = {lists, count, 0};
    int rc = disk_list(disk, on_name, &listing);
    for (size_t i = 0; i < count; i++)
        if (lists[i].count)
            qsort(lists[i].indexes, lists[i].count, sizeof *lists[i].indexes, compare_numbers);
    return rc < 0 ? rc : listing.rc;
}

#include "fsd/cache/new_dirs.h"

#include "kvcore/base/buf_array.h"

void new_dirs_close(struct new_dirs *dirs) { buf_close(&dirs->table); }

void new_dirs_add(struct new_dirs *dirs, struct new_dir dir, int64_t now_ms)
{
    if (now_ms - dir.changed_ms >= NEW_DIRS_WAIT_MS)
        return;
    new_dirs_remove(dirs, dir.id);
    if (dirs->table.len == NEW_DIRS_MAX * sizeof dir)
        buf_consume(&dirs->table, sizeof dir);
    (void)buf_append(&dirs->table, &dir, sizeof dir);
}

void new_dirs_remove(struct new_dirs *dirs, uint64_t id)
{
    BUF_FILTER(struct new_dir, dir, &dirs->table, dir->id != id);
}

const struct new_dir *new_dirs_find(struct new_dirs *dirs, uint64_t id, int64_t now_ms)
{
    BUF_FILTER(struct new_dir, dir, &dirs->table, now_ms - dir->changed_ms < NEW_DIRS_WAIT_MS);
    BUF_FOREACH(const struct new_dir, dir, &dirs->table)
        if (dir->id == id)
            return dir;
    return NULL;
}

#include "kvcore/store/exec/temporary_name.h"

#include <stdio.h>

bool exec_crosses_migration(const struct exec *exec, const struct inode *dir, struct bytes name,
                            const struct inode *to_dir, struct bytes to_name)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    if (!ownership->migration || ownership->migration->from != ownership->number)
        return false;
    return slot_set_has(&ownership->migration->slots, (unsigned)tree_entry_slot(exec->tree, dir, name)) !=
           slot_set_has(&ownership->migration->slots, (unsigned)tree_entry_slot(exec->tree, to_dir, to_name));
}

struct bytes temporary_name_choose(const struct exec *exec, const struct inode *dir, struct bytes name,
                                   char space[TEMPORARY_NAME_BYTES])
{
    for (unsigned number = 0;; number++) {
        struct bytes chosen = bytes_make(space, (size_t)snprintf(space, TEMPORARY_NAME_BYTES, "@moving-%u", number));
        if (!tree_lookup(dir, chosen) && !exec_crosses_migration(exec, dir, name, dir, chosen))
            return chosen;
    }
}

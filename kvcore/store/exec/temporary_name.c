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

static bool is_plain(char byte) { return byte >= '0' && byte <= 'z'; }

/* Appends the two bytes that give the name in `space` this key_slot. Returns false unless both are plain characters,
 * which they are for about one name in 12. Trying names until one has the slot would take SLOTS attempts on average.
 *
 * The CRC is linear, so the bytes follow from running it backwards on the difference between the slots. */
static bool append_slot_suffix(char *space, size_t *len, unsigned slot)
{
    enum { CRC_POLYNOMIAL = 0x11021, CRC_BITS = 16 }; /* as in kvcore/base/slot.c */
    char *suffix = space + *len;
    suffix[0] = suffix[1] = 0;
    *len += 2;
    unsigned bits = key_slot(bytes_make(space, *len)) ^ slot;
    for (int i = 0; i < CRC_BITS; i++)
        bits = (bits & 1 ? bits ^ CRC_POLYNOMIAL : bits) >> 1;
    suffix[0] = (char)(bits >> 8);
    suffix[1] = (char)bits;
    return is_plain(suffix[0]) && is_plain(suffix[1]);
}

struct bytes temporary_name_choose(const struct exec *exec, const struct inode *dir, struct bytes name,
                                   char space[TEMPORARY_NAME_BYTES])
{
    for (unsigned number = 0;; number++) {
        struct bytes chosen = bytes_make(space, (size_t)snprintf(space, TEMPORARY_NAME_BYTES, "@moving-%u", number));
        if (exec_crosses_migration(exec, dir, name, dir, chosen) &&
            !append_slot_suffix(space, &chosen.len, key_slot(name)))
            continue;
        if (!tree_lookup(dir, chosen))
            return chosen;
    }
}

int temporary_name_move(struct exec *exec, uint64_t dir, struct bytes name, uint64_t to_dir, struct bytes to_name)
{
    struct effect effect = exec_effect(exec, EFFECT_RENAME);
    effect.flags = EFFECT_NOREPLACE | EFFECT_QUIET;
    effect.dir = dir;
    effect.name = name;
    effect.to_dir = to_dir;
    effect.to_name = to_name;
    exec->keeps_access = true;
    int rc = exec_apply(exec, &effect);
    exec->keeps_access = false;
    return rc;
}

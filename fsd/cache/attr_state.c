#include "fsd/cache/attr_state.h"

#include <xxhash.h>

static uint64_t hash_perms(const struct kv_attr *attr)
{
    const uint32_t perms[] = {attr->mode, attr->uid, attr->gid};
    uint64_t hash = XXH3_64bits(perms, sizeof perms) >> 6;
    return hash ? hash : 1;
}

void attr_state_on_reply(struct attr_state *state, const struct kv_attr *attr, bool leased)
{
    uint64_t perm_hash = hash_perms(attr);
    state->perms_differ |= state->perm_hash && state->perm_hash != perm_hash;
    state->perm_hash = perm_hash;
    state->leased = leased;
    state->maybe_stale |= !leased;
}

void attr_state_on_verified(struct attr_state *state, const struct kv_attr *attr, bool leased)
{
    state->perm_hash = hash_perms(attr);
    state->perms_differ = state->unchecked_reply;
    state->leased = leased;
    state->maybe_stale = !leased || state->unchecked_reply;
}

void attr_state_on_recall(struct attr_state *state)
{
    state->leased = false;
    state->maybe_stale = true;
}

void attr_state_on_read(struct attr_state *state, bool directory)
{
    state->listed |= directory;
    state->unleased_pages |= !directory && !state->leased;
}

bool attr_state_can_reply(const struct attr_state *state, const struct kv_attr *attr, bool is_open_file)
{
    if (state->unleased_pages)
        return false;
    if (!state->maybe_stale)
        return true;
    if (state->perms_differ || state->perm_hash != hash_perms(attr))
        return false;
    return S_ISDIR(attr->mode) ? !state->listed : !is_open_file;
}

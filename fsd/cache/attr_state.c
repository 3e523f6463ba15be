#include "fsd/cache/attr_state.h"

#include <xxhash.h>

static uint64_t hash_perms(const struct kv_attr *attr)
{
    const uint32_t perms[] = {attr->mode, attr->uid, attr->gid};
    uint64_t hash = XXH3_64bits(perms, sizeof perms) >> (64 - ATTR_STATE_HASH_BITS);
    return hash ? hash : 1;
}

/* Records that the inode has changed. Without a lease, another client may have changed the data. */
static void set_version(struct attr_state *state, uint64_t version)
{
    state->stale_pages |= state->has_pages && !state->leased;
    state->version = version;
}

void attr_state_on_reply(struct attr_state *state, const struct kv_attr *attr, bool leased)
{
    uint64_t perm_hash = hash_perms(attr);
    if (attr->version != state->version) {
        set_version(state, attr->version);
        state->unchecked_reply |= state->wrote_last;
        state->wrote_last = false;
    }
    state->perms_differ |= state->perm_hash && state->perm_hash != perm_hash;
    state->perm_hash = perm_hash;
    state->leased = leased;
    state->maybe_stale |= !leased;
}

void attr_state_on_data_write(struct attr_state *state, uint64_t version)
{
    if (version > state->version) {
        set_version(state, version);
        state->wrote_last = true;
    } else {
        state->unchecked_reply = state->stale_pages = state->maybe_stale = true;
    }
    state->has_pages = true;
}

void attr_state_on_verified(struct attr_state *state, const struct kv_attr *attr, bool leased)
{
    state->perm_hash = hash_perms(attr);
    state->perms_differ = state->unchecked_reply;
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
    state->has_pages |= !directory;
}

bool attr_state_can_reply(const struct attr_state *state, bool directory, bool is_open_file)
{
    if (state->stale_pages)
        return false;
    if (!state->maybe_stale)
        return true;
    if (state->perms_differ)
        return false;
    return directory ? !state->listed : !is_open_file;
}

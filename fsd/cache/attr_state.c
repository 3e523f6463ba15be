#include "fsd/cache/attr_state.h"

#include <xxhash.h>

static uint64_t hash_perms(const struct kv_attr *attr)
{
    const uint32_t perms[] = {attr->mode, attr->uid, attr->gid};
    uint64_t hash = XXH3_64bits(perms, sizeof perms) >> (64 - ATTR_STATE_PERM_BITS);
    return hash ? hash : 1;
}

static uint64_t hash_size_and_mtime(const struct kv_attr *attr)
{
    const uint64_t fields[] = {attr->size, (uint64_t)attr->mtime_ns};
    return XXH3_64bits(fields, sizeof fields) >> (64 - ATTR_STATE_DATA_BITS);
}

static bool has_unleased_pages(const struct attr_state *state) { return state->has_pages && !state->leased; }

void attr_state_on_reply(struct attr_state *state, const struct kv_attr *attr, bool leased)
{
    uint64_t perm_hash = hash_perms(attr), data_hash = hash_size_and_mtime(attr);
    bool looks_unchanged = data_hash == state->data_hash;
    if (attr->version != state->version) {
        state->hidden_change |= has_unleased_pages(state);
        state->stale_pages |= has_unleased_pages(state);
        state->unchecked_reply |= state->wrote_last;
        state->wrote_last = false;
    }
    if (state->listings && (attr->version != state->version || !looks_unchanged))
        state->suspect_listings = ATTR_STATE_SUSPECT_LISTINGS;
    /* A new mtime drops a file's pages at once, but a listing only if it lasts until the next readdir. */
    state->hidden_change &= looks_unchanged || S_ISDIR(attr->mode);
    state->is_repeated = looks_unchanged && perm_hash == state->perm_hash;
    state->perms_differ |= state->perm_hash && state->perm_hash != perm_hash;
    state->version = attr->version;
    state->perm_hash = perm_hash;
    state->data_hash = data_hash;
    state->leased = leased;
    state->maybe_stale |= !leased;
}

void attr_state_on_data_write(struct attr_state *state, uint64_t version)
{
    if (version < state->version) {
        state->unchecked_reply = state->stale_pages = state->maybe_stale = true;
    } else {
        state->stale_pages |= version > state->version && has_unleased_pages(state);
        state->version = version;
        state->wrote_last = true;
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

/* The kernel uses only a complete listing, and never completes one whose first pages were dropped. Stale pages
 * stay so, because the request for a first page may have waited while another thread completed its listing. */
bool attr_state_on_readdir(struct attr_state *state, bool is_first, bool is_last)
{
    state->listed = true;
    if (is_first)
        state->has_pages = false;
    state->has_pages |= is_last;
    state->listings -= is_last && state->listings;
    if (!state->suspect_listings)
        return false;
    state->stale_pages = state->hidden_change = state->maybe_stale = true;
    if (is_last && (!state->listings || --state->suspect_listings == 0))
        state->listings = state->suspect_listings = 0;
    return true;
}

void attr_state_on_dir_fetch(struct attr_state *state, uint32_t thread)
{
    state->fetcher = thread && (!state->fetcher || state->fetcher == thread) ? thread : UINT32_MAX;
}

bool attr_state_on_dir_change(struct attr_state *state, uint32_t thread)
{
    bool has_other_fetcher = state->fetcher && state->fetcher != thread;
    state->fetcher = 0;
    return has_other_fetcher;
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

#include "kvcore/cli/cmd/shrink_estimate.h"

#include "kvcore/text/size.h"

#include <string.h>

void shrink_estimate_set_max(struct shrink_settings *settings, const char *size)
{
    if (!size_parse(size, &settings->max_bytes))
        settings->max_bytes = 0;
}

void shrink_estimate_set_policy(struct shrink_settings *settings, const char *policy)
{
    if (strcmp(policy, "allkeys-lru") == 0 || strcmp(policy, "allkeys-lfu") == 0)
        settings->scope = SHRINK_ALL_FILES;
    else if (strcmp(policy, "volatile-ttl") == 0)
        settings->scope = SHRINK_EXPIRING_FILES;
    else
        settings->scope = SHRINK_NO_FILES;
}

uint64_t shrink_estimate_bytes(const struct shrink_node *node)
{
    const struct shrink_settings *before = &node->before, *after = &node->after;
    uint64_t resident_bytes = node->stored_bytes - node->movable_bytes;
    if (!after->max_bytes || resident_bytes <= after->max_bytes)
        return 0;
    if (after->scope == SHRINK_NO_FILES)
        return 0;
    if (after->scope == SHRINK_EXPIRING_FILES && !node->has_expiring_files)
        return 0;

    /* Protected files can keep a store above its limit. Settings that are no stricter evict nothing more there. */
    if (after->max_bytes >= before->max_bytes && after->scope <= before->scope)
        return 0;

    /* An entry is evicted whole, so the same share of the movable bytes may be evicted too. */
    uint64_t excess_bytes = resident_bytes - after->max_bytes;
    return excess_bytes + (uint64_t)((double)excess_bytes / (double)resident_bytes * (double)node->movable_bytes);
}

bool shrink_estimate_needs_warning(uint64_t stored_bytes, uint64_t evicted_bytes)
{
    return evicted_bytes > stored_bytes / 2;
}

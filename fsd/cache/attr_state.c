#include "fsd/cache/attr_state.h"

#include <xxhash.h>

static uint64_t rights_of(const struct kv_attr *attr)
{
    const uint32_t rights[] = {attr->mode, attr->uid, attr->gid};
    uint64_t hash = XXH3_64bits(rights, sizeof rights) >> 6;
    return hash ? hash : 1;
}

void kernel_attr_told(struct kernel_attr *kernel, const struct kv_attr *attr, bool leased)
{
    uint64_t rights = rights_of(attr);
    kernel->mixed |= kernel->rights && kernel->rights != rights;
    kernel->rights = rights;
    kernel->leased = leased;
    kernel->behind |= !leased;
}

void kernel_attr_seen(struct kernel_attr *kernel, const struct kv_attr *attr, bool leased)
{
    kernel->rights = rights_of(attr);
    kernel->mixed = kernel->late;
    kernel->leased = leased;
    kernel->behind = !leased || kernel->late;
}

void kernel_attr_recalled(struct kernel_attr *kernel)
{
    kernel->leased = false;
    kernel->behind = true;
}

void kernel_attr_read(struct kernel_attr *kernel, bool directory)
{
    kernel->listed |= directory;
    kernel->loose |= !directory && !kernel->leased;
}

bool kernel_attr_suffices(const struct kernel_attr *kernel, const struct kv_attr *attr, bool by_file)
{
    if (kernel->loose)
        return false;
    if (!kernel->behind)
        return true;
    if (kernel->mixed || kernel->rights != rights_of(attr))
        return false;
    return S_ISDIR(attr->mode) ? !kernel->listed : !by_file;
}

#include "fsd/fuse/kernel_init.h"

enum { MINOR_OF_FLAGS2 = 36, MINOR_OF_EXPIRE = 38 };

static uint64_t offered_flags(const struct abi_init_in *init)
{
    bool is_extended = init->minor >= MINOR_OF_FLAGS2 && init->flags & FUSE_INIT_EXT;
    return init->flags | (is_extended ? (uint64_t)init->flags2 << 32 : 0);
}

/* FUSE_HAS_EXPIRE_ONLY is newer than its feature, and is also set by older kernels with a backport. */
struct kernel_features kernel_init_features(const struct abi_init_in *init)
{
    return (struct kernel_features){
        .can_expire_entries = init->minor >= MINOR_OF_EXPIRE || offered_flags(init) & FUSE_HAS_EXPIRE_ONLY,
        .has_setxattr_ext = init->flags & FUSE_SETXATTR_EXT,
        .has_killpriv_v2 = init->flags & FUSE_HANDLE_KILLPRIV_V2,
        .detects_evictions = init->minor >= 42,
        .can_skip_flush = init->minor >= 35,
        .can_map_direct = offered_flags(init) & FUSE_DIRECT_IO_ALLOW_MMAP,
        .has_direct_map_bug = offered_flags(init) & FUSE_DIRECT_IO_ALLOW_MMAP && init->minor < 40,
        .awaits_write_back = init->minor >= 44,
    };
}

struct abi_init_out kernel_init_reply(const struct abi_init_in *init, const struct kernel_settings *settings,
                                      uint64_t wanted)
{
    wanted |= FUSE_BIG_WRITES | FUSE_MAX_PAGES | FUSE_SETXATTR_EXT | FUSE_INIT_EXT;
    wanted |= init->flags & FUSE_HANDLE_KILLPRIV_V2 ? FUSE_HANDLE_KILLPRIV_V2 : FUSE_HANDLE_KILLPRIV;
    wanted |= settings->has_default_timeout ? FUSE_REQUEST_TIMEOUT : 0;
    uint64_t flags = wanted & offered_flags(init);
    return (struct abi_init_out){
        .major = FUSE_KERNEL_VERSION,
        .minor = KERNEL_MINOR,
        .max_readahead = init->max_readahead,
        .flags = (uint32_t)flags,
        .flags2 = (uint32_t)(flags >> 32),
        .max_background = KERNEL_BACKGROUND_MAX,
        /* Above this threshold the kernel skips readahead (fuse_readahead), so many readers get small requests. */
        .congestion_threshold = KERNEL_BACKGROUND_MAX,
        .max_write = KERNEL_IO_BYTES,
        .time_gran = 1,
        .max_pages = (uint16_t)(KERNEL_IO_BYTES / settings->page_bytes),
        .request_timeout = flags & FUSE_REQUEST_TIMEOUT ? UINT16_MAX : 0,
    };
}

#include "fsd/host/kernel.h"

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

bool kernel_invalidates_negative(const char *release)
{
    unsigned major, minor;
    if (sscanf(release, "%u.%u", &major, &minor) != 2)
        return false;
    unsigned version = major * 1000 + minor;
    return version < 6019 || version > 7001;
}

struct kernel_features kernel_parse_init(const struct fuse_init_in *init)
{
    /* The flag is set by older kernels to which the feature was backported. */
    enum { MINOR_OF_EXPIRE = 38, HAS_EXPIRE_ONLY = 1 << (35 - 32) };
    bool extended = init->minor >= 36 && init->flags & FUSE_INIT_EXT;
    return (struct kernel_features){
        .can_expire_entries = init->minor >= MINOR_OF_EXPIRE || (extended && init->flags2 & HAS_EXPIRE_ONLY),
        .has_killpriv_v2 = init->flags & FUSE_HANDLE_KILLPRIV_V2,
    };
}

bool kernel_drops_setid(const struct kernel_features *kernel, const struct fuse_in_header *message)
{
    const void *body = message + 1;
    if (message->opcode == FUSE_WRITE) {
        uint32_t flags = ((const struct fuse_write_in *)body)->write_flags;
        return kernel->has_killpriv_v2 ? flags & FUSE_WRITE_KILL_SUIDGID : message->uid && !(flags & FUSE_WRITE_CACHE);
    }
    if (message->opcode != FUSE_SETATTR)
        return false;
    uint32_t valid = ((const struct fuse_setattr_in *)body)->valid;
    if (kernel->has_killpriv_v2)
        return valid & FATTR_KILL_SUIDGID;
    return valid & (FATTR_UID | FATTR_GID) || (valid & FATTR_SIZE && message->uid);
}

/* Returns 0 if the setting does not exist. */
static unsigned read_setting(const char *path)
{
    unsigned value = 0;
    FILE *file = fopen(path, "re");
    if (file && fscanf(file, "%u", &value) != 1)
        value = 0;
    if (file)
        fclose(file);
    return value;
}

unsigned kernel_request_timeout(const char *setting)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/sys/fs/fuse/%s", setting);
    return read_setting(path);
}

unsigned kernel_background_max(unsigned wanted)
{
    unsigned allowed = read_setting("/sys/module/fuse/parameters/max_user_bgreq");
    return allowed && allowed < wanted ? allowed : wanted;
}

void kernel_complete_init(const struct kernel_features *kernel, struct fuse_init_out *reply, unsigned default_timeout_s)
{
    /* From linux/fuse.h of Linux 6.15. Older kernels ignore the field. */
    enum { REQUEST_TIMEOUT = 1 << (42 - 32), REQUEST_TIMEOUT_AT = 40 };
    static const uint16_t longest_s = UINT16_MAX;
    reply->flags |= kernel->has_killpriv_v2 ? FUSE_HANDLE_KILLPRIV_V2 : FUSE_HANDLE_KILLPRIV;
    if (!default_timeout_s)
        return;
    reply->flags |= FUSE_INIT_EXT;
    reply->flags2 |= REQUEST_TIMEOUT;
    memcpy((char *)reply + REQUEST_TIMEOUT_AT, &longest_s, sizeof longest_s);
}

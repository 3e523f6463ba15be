#include "kvcore/os/host_id.h"

#include <stdio.h>
#include <string.h>

const char *host_boot_id(void)
{
    static char id[40];
    FILE *file = id[0] ? NULL : fopen("/proc/sys/kernel/random/boot_id", "re");
    if (!file)
        return id;
    if (!fgets(id, sizeof id, file))
        id[0] = '\0';
    id[strcspn(id, "\n")] = '\0';
    fclose(file);
    return id;
}

uint64_t host_id(void)
{
    unsigned first, second, third;
    if (sscanf(host_boot_id(), "%8x-%4x-%4x", &first, &second, &third) != 3)
        return 0;
    return (uint64_t)first << 32 | (uint64_t)second << 16 | third;
}

#include "fsd/host/proc_stat.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

char proc_stat_read(int thread, uint64_t *ret_ticks)
{
    char path[64], text[512], state;
    snprintf(path, sizeof path, "/proc/%d/task/%d/stat", thread, thread);
    FILE *file = fopen(path, "re");
    if (!file)
        return 0;
    text[fread(text, 1, sizeof text - 1, file)] = '\0';
    fclose(file);
    const char *fields = strrchr(text, ')'); /* the thread's name may contain any character */
    uint64_t user, kernel;
    if (!fields || sscanf(fields, ") %c %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %" SCNu64 " %" SCNu64, &state, &user,
                          &kernel) != 3)
        return 0;
    *ret_ticks = user + kernel;
    return state;
}

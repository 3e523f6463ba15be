#include "fsd/redis/program.h"

#include "fsd/host/proc_status.h"

#include <stdio.h>
#include <string.h>

static const char *const names[] = {
    [REDIS_PROGRAM_COPIER] = " cp install ln git patch vi vim vim.basic vim.tiny view nvim"
                             " unzip gzip gunzip bzip2 bunzip2 xz unxz zstd unzstd ",
    [REDIS_PROGRAM_MV] = " mv ",
    [REDIS_PROGRAM_ARCHIVER] = " tar bsdtar cpio pax ",
};

/* Replaces the name "busybox" with the first argument, which names the applet. */
static void read_applet(pid_t thread, struct proc_status *status)
{
    char path[64], line[512] = "";
    snprintf(path, sizeof path, "/proc/%d/cmdline", (int)thread);
    FILE *file = fopen(path, "re");
    if (!file)
        return;
    size_t len = fread(line, 1, sizeof line - 1, file), first_len = strlen(line);
    fclose(file);
    if (first_len < len)
        snprintf(status->name, sizeof status->name, "%.15s", line + first_len + 1);
}

struct redis_program redis_program_of(pid_t thread)
{
    struct proc_status status;
    if (proc_status_read(thread, &status, NULL) < 0)
        return (struct redis_program){REDIS_PROGRAM_HIDDEN, 0};
    if (strcmp(status.name, "busybox") == 0)
        read_applet(thread, &status);
    char word[sizeof status.name + 2];
    snprintf(word, sizeof word, " %s ", status.name);
    for (enum redis_program_kind kind = REDIS_PROGRAM_COPIER; kind <= REDIS_PROGRAM_ARCHIVER; kind++)
        if (strstr(names[kind], word))
            return (struct redis_program){kind, status.process};
    return (struct redis_program){REDIS_PROGRAM_OTHER, status.process};
}

#include "fsd/redis/program.h"

#include "fsd/host/proc.h"
#include "fsd/host/proc_status.h"

#include <stdio.h>
#include <string.h>

static const char *const names[] = {
    [REDIS_PROGRAM_COPIER] = " cp install git patch vi vim vim.basic vim.tiny view nvim"
                             " unzip gzip gunzip bzip2 bunzip2 xz unxz zstd unzstd ",
    [REDIS_PROGRAM_MV] = " mv ",
    [REDIS_PROGRAM_LN] = " ln ",
    [REDIS_PROGRAM_ARCHIVER] = " tar bsdtar cpio pax ",
};

enum { ARGUMENTS_BYTES = 4096 };

/* Reads the start of the command line, with a NUL after each argument. Returns its length. */
static size_t read_arguments(pid_t thread, char line[ARGUMENTS_BYTES])
{
    ssize_t len = proc_read(line, ARGUMENTS_BYTES, "/proc/%d/cmdline", (int)thread);
    return len < 0 ? 0 : (size_t)len;
}

/* Replaces the name "busybox" with the first argument, which names the applet. */
static void read_applet(pid_t thread, struct proc_status *status)
{
    char line[ARGUMENTS_BYTES];
    size_t len = read_arguments(thread, line), first_len = strlen(line);
    if (first_len < len)
        snprintf(status->name, sizeof status->name, "%.15s", line + first_len + 1);
}

/* Without --delete or one of its variants, rsync removes a file only to make room for a directory or a link. */
static bool is_asked_to_delete(pid_t thread)
{
    char line[ARGUMENTS_BYTES];
    size_t len = read_arguments(thread, line);
    for (const char *arg = line; arg < line + len; arg += strlen(arg) + 1)
        if (strcmp(arg, "--del") == 0 || strncmp(arg, "--delete", 8) == 0 || strncmp(arg, "--remove-", 9) == 0)
            return true;
    return false;
}

struct redis_program redis_program_of(pid_t thread)
{
    struct proc_status status;
    if (proc_status_read(thread, &status, NULL) < 0)
        return (struct redis_program){REDIS_PROGRAM_HIDDEN, 0};
    if (strcmp(status.name, "busybox") == 0)
        read_applet(thread, &status);
    if (strcmp(status.name, "rsync") == 0 && !is_asked_to_delete(thread))
        return (struct redis_program){REDIS_PROGRAM_COPIER, status.process};
    char word[sizeof status.name + 2];
    snprintf(word, sizeof word, " %s ", status.name);
    for (enum redis_program_kind kind = REDIS_PROGRAM_COPIER; kind <= REDIS_PROGRAM_ARCHIVER; kind++)
        if (strstr(names[kind], word))
            return (struct redis_program){kind, status.process};
    return (struct redis_program){REDIS_PROGRAM_OTHER, status.process};
}

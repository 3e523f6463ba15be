#include "fsd/host/proc_status.h"

#include <endian.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define INITIAL_PID_NAMESPACE 0xeffffffcu /* its inode number, PROC_PID_INIT_INO in Linux */

/* Omits a group if memory runs out. */
static void parse_groups(struct buf *groups, const char *at)
{
    char *end;
    for (unsigned long gid = strtoul(at, &end, 10); end != at; gid = strtoul(at, &end, 10)) {
        uint32_t group = htole32((uint32_t)gid);
        (void)buf_append(groups, &group, sizeof group);
        at = end;
    }
}

static void parse_line(struct proc_status *status, struct buf *groups, const char *line)
{
    const struct {
        const char *name;
        uint64_t *set;
    } sets[] = {{"CapEff:", &status->capabilities}, {"SigPnd:", &status->pending}, {"ShdPnd:", &status->pending},
                {"SigBlk:", &status->blocked},      {"SigIgn:", &status->ignored}, {"SigCgt:", &status->caught}};
    for (size_t i = 0; i < sizeof sets / sizeof sets[0]; i++)
        if (strncmp(line, sets[i].name, 7) == 0)
            *sets[i].set |= strtoull(line + 7, NULL, 16);
    if (strncmp(line, "Tgid:", 5) == 0)
        status->process = (pid_t)strtol(line + 5, NULL, 10);
    if (strncmp(line, "PPid:", 5) == 0)
        status->parent = (pid_t)strtol(line + 5, NULL, 10);
    if (strncmp(line, "Uid:\t", 5) == 0)
        status->fsuid = (uid_t)strtoul(strrchr(line, '\t'), NULL, 10);
    if (strncmp(line, "State:\t", 7) == 0)
        status->state = line[7];
    status->has_memory |= strncmp(line, "VmSize:", 7) == 0;
    if (strncmp(line, "Name:\t", 6) == 0)
        snprintf(status->name, sizeof status->name, "%.*s", (int)strcspn(line + 6, "\n"), line + 6);
    if (groups && strncmp(line, "Groups:", 7) == 0)
        parse_groups(groups, line + 7);
}

/* Returns whether /proc belongs to this process's PID namespace. Otherwise a pid names an unrelated process there. */
static bool has_own_pids(void)
{
    char pid[16] = "";
    return readlink("/proc/self", pid, sizeof pid - 1) > 0 && atoi(pid) == getpid();
}

bool proc_status_sees_all(void)
{
    struct stat namespace;
    return stat("/proc/self/ns/pid", &namespace) == 0 && namespace.st_ino == INITIAL_PID_NAMESPACE &&
           access("/proc/1/status", R_OK) == 0;
}

int proc_status_read(pid_t thread, struct proc_status *ret_status, struct buf *groups)
{
    struct proc_status status = {0};
    char path[64], *line = NULL;
    size_t capacity = 0;
    if (!thread || !has_own_pids())
        return -ESRCH;
    snprintf(path, sizeof path, "/proc/%d/status", (int)thread);
    FILE *file = fopen(path, "re");
    if (!file)
        return -errno;
    while (getline(&line, &capacity, file) > 0)
        parse_line(&status, groups, line);
    free(line);
    fclose(file);
    *ret_status = status;
    return 0;
}

/* An LD_PRELOAD library with faults that last while a file exists.
 *
 * $START_FAULTS_CRASH: kvfs appends its limit for core dumps to the file, and is killed before main.
 * $START_FAULTS_DNS: the first lookup of localhost fails. Later ones append "hangs" to the file, and wait.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

static int open_fault(const char *variable)
{
    const char *path = getenv(variable);
    return path ? open(path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
}

static void __attribute__((constructor)) crash_at_start(void)
{
    struct rlimit core;
    int fd = open_fault("START_FAULTS_CRASH");
    if (fd < 0 || strcmp(program_invocation_short_name, "kvfs") != 0 || getrlimit(RLIMIT_CORE, &core) < 0)
        return;
    dprintf(fd, "%llu\n", (unsigned long long)core.rlim_cur);
    raise(SIGKILL);
}

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **ret_list)
{
    static int failures;
    __typeof__(getaddrinfo) *real;
    bool needs_dns = host && strcmp(host, "localhost") == 0 && !(hints && hints->ai_flags & AI_NUMERICHOST);
    for (int fd; needs_dns && (fd = open_fault("START_FAULTS_DNS")) >= 0; usleep(10000)) {
        dprintf(fd, "%s\n", failures ? "hangs" : "fails");
        close(fd);
        if (failures++ == 0)
            return EAI_AGAIN;
    }
    *(void **)&real = dlsym(RTLD_NEXT, "getaddrinfo");
    return real(host, service, hints, ret_list);
}

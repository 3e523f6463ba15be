/* An LD_PRELOAD library that makes a thread of kvfs enter the mount after the device has been closed.
 *
 * It replaces the access check that kvfs makes at its start. It sends SIGTERM, waits until the embedded store has
 * removed its socket, $LATE_ACCESS_SOCKET, and then prints the error of a call on the mount.
 */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/statfs.h>
#include <unistd.h>

enum { STEP_US = 1000 };

int faccessat(int fd, const char *file, int type, int flag)
{
    struct statfs info;
    const char *socket = getenv("LATE_ACCESS_SOCKET");
    (void)fd, (void)type, (void)flag;
    kill(getpid(), SIGTERM);
    while (socket && access(socket, F_OK) == 0)
        usleep(STEP_US);
    if (statfs(file, &info) != 0)
        perror("statfs");
    return 0;
}

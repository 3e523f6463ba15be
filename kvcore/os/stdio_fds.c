#include "kvcore/os/stdio_fds.h"

#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

void stdio_fds_ensure_open(void)
{
    for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++)
        if (fcntl(fd, F_GETFD) < 0 && open("/dev/null", fd == STDIN_FILENO ? O_WRONLY : O_RDONLY) != fd)
            exit(EXIT_FAILURE);
}

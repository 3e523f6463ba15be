#include "kvcore/os/random.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>

void random_fill(void *ret_data, size_t len)
{
    for (size_t filled = 0; filled < len;) {
        ssize_t got = getrandom((char *)ret_data + filled, len - filled, 0);
        if (got >= 0) {
            filled += (size_t)got;
        } else if (errno != EINTR) {
            perror("cannot get random numbers from the kernel: getrandom");
            abort();
        }
    }
}

uint64_t random_nonzero(void)
{
    uint64_t number = 0;
    while (number == 0)
        random_fill(&number, sizeof number);
    return number;
}

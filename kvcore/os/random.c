#include "kvcore/os/random.h"

#include "kvcore/base/log.h"

#include <stdlib.h>
#include <uv.h>

void random_fill(void *ret_data, size_t len)
{
    int rc = uv_random(NULL, NULL, ret_data, len, 0, NULL);
    if (rc < 0) {
        log_fatal("crash: cannot get random numbers from getrandom(2) or /dev/urandom: %s", uv_strerror(rc));
        abort();
    }
}

uint64_t random_nonzero(void)
{
    uint64_t number = 0;
    while (number == 0)
        random_fill(&number, sizeof number);
    return number;
}

uint32_t random_jitter(uint32_t max) { return (uint32_t)((uv_hrtime() * 0x9e3779b97f4a7c15ull >> 32) % (max + 1ull)); }

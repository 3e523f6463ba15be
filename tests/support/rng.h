/* Seeded random number generator for tests. rng_start prints the seed; set KV_TEST_SEED to replay a run. */
#ifndef KV_TESTS_SUPPORT_RNG_H
#define KV_TESTS_SUPPORT_RNG_H

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

struct rng {
    uint64_t state;
};

/* xorshift64* (Vigna 2016) */
static inline uint64_t rng_next(struct rng *rng)
{
    rng->state ^= rng->state >> 12;
    rng->state ^= rng->state << 25;
    rng->state ^= rng->state >> 27;
    return rng->state * 2685821657736338717ull;
}

/* Returns a number in [0, below). */
static inline uint64_t rng_below(struct rng *rng, uint64_t below) { return rng_next(rng) % below; }

static inline struct rng rng_start(const char *test)
{
    const char *given = getenv("KV_TEST_SEED");
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    uint64_t seed = given ? strtoull(given, NULL, 0) : (uint64_t)now.tv_nsec ^ (uint64_t)now.tv_sec << 20;
    seed = seed ? seed : 1;
    fprintf(stderr, "# %s: KV_TEST_SEED=%llu\n", test, (unsigned long long)seed);
    return (struct rng){seed};
}

#endif

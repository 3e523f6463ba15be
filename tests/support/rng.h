/* Seeded random number generator for tests. The seed is KV_TEST_SEED, or 1 by default. */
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

/* Never returns 0, from which xorshift generates only zeros. */
static inline uint64_t rng_seed(void)
{
    const char *given = getenv("KV_TEST_SEED");
    uint64_t seed = given ? strtoull(given, NULL, 0) : 0;
    return seed ? seed : 1;
}

static inline bool is_long_run(void) { return getenv("LONG") && getenv("LONG")[0]; }

/* Returns the number of seeds to try: KV_TEST_SEEDS if that is set, `all` with LONG=yes, and otherwise a quarter. */
static inline unsigned rng_seed_count(unsigned all)
{
    const char *given = getenv("KV_TEST_SEEDS");
    return given ? (unsigned)strtoul(given, NULL, 0) : is_long_run() ? all : all / 4;
}

static inline struct rng rng_start(const char *test)
{
    uint64_t seed = rng_seed();
    fprintf(stderr, "# %s: KV_TEST_SEED=%llu\n", test, (unsigned long long)seed);
    return (struct rng){seed};
}

#endif

/* A latency histogram in the style of HdrHistogram (Tene). Each power of two has 2^HISTOGRAM_BITS buckets, so the
 * relative error of a percentile is below 1/2^HISTOGRAM_BITS (0.8 %) at any magnitude.
 *
 *   value         0 .. 127 | 128 .. 255 | 256 .. 511 | ...
 *   bucket width         1 |          1 |          2 | ...
 */
#ifndef KV_CLI_BENCH_HISTOGRAM_H
#define KV_CLI_BENCH_HISTOGRAM_H

#include <stdint.h>

enum {
    HISTOGRAM_BITS = 7,
    HISTOGRAM_SHIFTS = 40, /* values up to 2^47 (39 hours in ns); larger ones are clamped */
    HISTOGRAM_BUCKETS = (HISTOGRAM_SHIFTS + 1) << HISTOGRAM_BITS,
};

/* A zeroed struct is empty. */
struct histogram {
    uint64_t buckets[HISTOGRAM_BUCKETS];
    uint64_t count;
    uint64_t sum;
    uint64_t max;
    uint64_t min; /* valid if count is not 0 */
};

void histogram_add(struct histogram *histogram, uint64_t value);

/* Returns the smallest value that at least `percent` % of the samples do not exceed, rounded up to the end of its
 * bucket but at most `max`. Returns 0 if the histogram is empty. */
uint64_t histogram_percentile(const struct histogram *histogram, double percent);

double histogram_mean(const struct histogram *histogram);

#endif

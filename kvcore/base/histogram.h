/* A histogram of durations with fixed buckets: 1, 2.5, 5, 10, 25, 50 ... microseconds up to 100 seconds, and one for
 * anything longer. All histograms have the same buckets, so they can be added and subtracted. A zeroed struct is empty.
 *
 * The text form lists the count, the sum, and each bucket that is not empty under its upper bound in nanoseconds:
 *
 *     count=4,sum_ns=200000005200,1000=1,2500=2,inf=1
 */
#ifndef KV_BASE_HISTOGRAM_H
#define KV_BASE_HISTOGRAM_H

#include "kvcore/base/bytes.h"

enum { HISTOGRAM_BUCKETS = 26, HISTOGRAM_TEXT_BYTES = 64 + HISTOGRAM_BUCKETS * 34 };

struct histogram {
    uint64_t count, sum_ns;
    uint64_t buckets[HISTOGRAM_BUCKETS]; /* not cumulative */
};

/* The inclusive upper bound of each bucket. The last is UINT64_MAX. */
extern const uint64_t histogram_bounds_ns[HISTOGRAM_BUCKETS];

/* Records `times` observations of one duration. The search is linear, because most durations are short. */
static inline void histogram_add_many(struct histogram *histogram, uint64_t duration_ns, uint64_t times)
{
    size_t bucket = 0;
    while (duration_ns > histogram_bounds_ns[bucket])
        bucket++;
    histogram->buckets[bucket] += times;
    histogram->count += times;
    histogram->sum_ns += duration_ns * times;
}

static inline void histogram_add(struct histogram *histogram, uint64_t duration_ns)
{
    histogram_add_many(histogram, duration_ns, 1);
}

void histogram_merge(struct histogram *whole, const struct histogram *part);

/* Returns the observations between two readings. If a bucket has shrunk, the process has restarted in between, and the
 * result is `later`. */
struct histogram histogram_difference(const struct histogram *later, const struct histogram *earlier);

/* Estimates a percentile (0 to 100) by interpolation within its bucket, as Prometheus does. Returns 0 for an empty
 * histogram, and at most 100 seconds. */
uint64_t histogram_percentile_ns(const struct histogram *histogram, double percent);

/* Writes the text form, and returns it. */
struct bytes histogram_format(const struct histogram *histogram, char text[HISTOGRAM_TEXT_BYTES]);

/* Returns false if `text` is not the text form of a histogram. */
bool histogram_parse(struct bytes text, struct histogram *ret_histogram);

#endif

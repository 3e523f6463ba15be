#include "kvcore/base/histogram.h"

#include <inttypes.h>
#include <stdckdint.h>
#include <stdio.h>

enum { LAST = HISTOGRAM_BUCKETS - 1 };

#define DECADE(ns) UINT64_C(ns), UINT64_C(ns) * 5 / 2, UINT64_C(ns) * 5

const uint64_t histogram_bounds_ns[HISTOGRAM_BUCKETS] = {
    DECADE(1000),      DECADE(10000),      DECADE(100000),      DECADE(1000000),        DECADE(10000000),
    DECADE(100000000), DECADE(1000000000), DECADE(10000000000), UINT64_C(100000000000), UINT64_MAX};

void histogram_merge(struct histogram *whole, const struct histogram *part)
{
    whole->count += part->count;
    whole->sum_ns += part->sum_ns;
    for (size_t i = 0; i < HISTOGRAM_BUCKETS; i++)
        whole->buckets[i] += part->buckets[i];
}

struct histogram histogram_difference(const struct histogram *later, const struct histogram *earlier)
{
    struct histogram difference = {.count = later->count - earlier->count, .sum_ns = later->sum_ns - earlier->sum_ns};
    if (later->sum_ns < earlier->sum_ns)
        return *later;
    for (size_t i = 0; i < HISTOGRAM_BUCKETS; i++) {
        if (later->buckets[i] < earlier->buckets[i])
            return *later;
        difference.buckets[i] = later->buckets[i] - earlier->buckets[i];
    }
    return difference;
}

uint64_t histogram_percentile_ns(const struct histogram *histogram, double percent)
{
    double rank = (double)histogram->count * percent / 100;
    uint64_t below = 0;
    if (histogram->count == 0)
        return 0;
    for (size_t i = 0; i < LAST; below += histogram->buckets[i++]) {
        if (histogram->buckets[i] == 0 || (double)(below + histogram->buckets[i]) < rank)
            continue;
        uint64_t lower_ns = i ? histogram_bounds_ns[i - 1] : 0;
        double share = (rank - (double)below) / (double)histogram->buckets[i];
        return lower_ns + (uint64_t)((double)(histogram_bounds_ns[i] - lower_ns) * share);
    }
    return histogram_bounds_ns[LAST - 1];
}

struct bytes histogram_format(const struct histogram *histogram, char text[HISTOGRAM_TEXT_BYTES])
{
    const size_t size = HISTOGRAM_TEXT_BYTES;
    size_t len = (size_t)snprintf(text, size, "count=%" PRIu64 ",sum_ns=%" PRIu64, histogram->count, histogram->sum_ns);
    for (size_t i = 0; i < LAST; i++)
        if (histogram->buckets[i])
            len += (size_t)snprintf(text + len, size - len, ",%" PRIu64 "=%" PRIu64, histogram_bounds_ns[i],
                                    histogram->buckets[i]);
    if (histogram->buckets[LAST])
        len += (size_t)snprintf(text + len, size - len, ",inf=%" PRIu64, histogram->buckets[LAST]);
    return bytes_make(text, len);
}

static bool take_text(struct bytes *rest, const char *expected)
{
    size_t len = strlen(expected);
    if (rest->len < len || memcmp(rest->data, expected, len) != 0)
        return false;
    *rest = bytes_make(rest->data + len, rest->len - len);
    return true;
}

static bool take_number(struct bytes *rest, uint64_t *ret_number)
{
    uint64_t number = 0;
    size_t len = 0;
    for (; len < rest->len && rest->data[len] >= '0' && rest->data[len] <= '9'; len++)
        if (ckd_mul(&number, number, 10) || ckd_add(&number, number, rest->data[len] - '0'))
            return false;
    if (len == 0)
        return false;
    *rest = bytes_make(rest->data + len, rest->len - len);
    *ret_number = number;
    return true;
}

/* A bound that this version lacks counts in the next larger bucket, so a later version may add buckets. */
bool histogram_parse(struct bytes text, struct histogram *ret_histogram)
{
    struct histogram histogram = {0};
    uint64_t count, sum_ns;
    if (!take_text(&text, "count=") || !take_number(&text, &count) || !take_text(&text, ",sum_ns=") ||
        !take_number(&text, &sum_ns))
        return false;
    while (text.len) {
        uint64_t bound_ns = UINT64_MAX, times;
        if (!take_text(&text, ",") || !(take_text(&text, "inf") || take_number(&text, &bound_ns)) ||
            !take_text(&text, "=") || !take_number(&text, &times) || times > count - histogram.count)
            return false;
        histogram_add_many(&histogram, bound_ns, times);
    }
    if (histogram.count != count)
        return false;
    histogram.sum_ns = sum_ns;
    *ret_histogram = histogram;
    return true;
}

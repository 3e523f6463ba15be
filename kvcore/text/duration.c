#include "kvcore/text/duration.h"

#include <ctype.h>
#include <errno.h>
#include <stdckdint.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>

static const struct {
    const char *name;
    int64_t ms;
} units[] = {{"ms", 1}, {"s", 1000}, {"m", 60000}, {"h", 3600000}, {"d", 86400000}, {"w", 604800000}};

/* Parses a decimal number and multiplies it by `scale`, truncating the result: "1.5" with scale 1000 is 1500. */
static int number_parse(const char **text, int64_t scale, int64_t *ret_value)
{
    const char *at = *text;
    int64_t value = 0;
    if (!isdigit((unsigned char)*at))
        return -EINVAL;
    for (; isdigit((unsigned char)*at); at++)
        if (ckd_mul(&value, value, 10) || ckd_add(&value, value, *at - '0'))
            return -EINVAL;
    if (ckd_mul(&value, value, scale))
        return -EINVAL;
    if (*at == '.')
        for (at++; isdigit((unsigned char)*at); at++) {
            int64_t part = (*at - '0') * scale / 10;
            if (ckd_add(&value, value, part))
                return -EINVAL;
            scale /= 10;
        }
    *text = at;
    *ret_value = value;
    return 0;
}

/* Parses the unit at `text` into the length of its name and its value in milliseconds. The default unit is seconds. */
static int unit_find(const char *text, size_t *ret_len, int64_t *ret_ms)
{
    size_t len = strspn(text, "abcdefghijklmnopqrstuvwxyz");
    *ret_len = len;
    *ret_ms = 1000;
    if (len == 0)
        return *text ? -EINVAL : 0;
    for (size_t i = 0; i < sizeof units / sizeof units[0]; i++)
        if (strlen(units[i].name) == len && memcmp(units[i].name, text, len) == 0) {
            *ret_ms = units[i].ms;
            return 0;
        }
    return -EINVAL;
}

int duration_parse(const char *text, int64_t *ret_ms)
{
    int64_t total_ms = 0;
    do {
        size_t unit_len;
        int64_t unit_ms, part_ms;
        int rc = unit_find(text + strspn(text, "0123456789."), &unit_len, &unit_ms);
        if (rc == 0)
            rc = number_parse(&text, unit_ms, &part_ms);
        if (rc < 0)
            return rc;
        if (strchr("abcdefghijklmnopqrstuvwxyz", *text) == NULL)
            return -EINVAL;
        text += unit_len;
        if (ckd_add(&total_ms, total_ms, part_ms))
            return -EINVAL;
    } while (*text);
    *ret_ms = total_ms;
    return 0;
}

struct duration_text duration_format(double us)
{
    static const struct {
        const char *name;
        double us, below; /* the unit is used for values below this many */
    } steps[] = {{"us", 1, 999.5}, {"ms", 1e3, 999.5}, {"s", 1e6, 120},
                 {"m", 6e7, 120},  {"h", 36e8, 48},    {"d", 864e8, 0}};
    struct duration_text result = {"0"};
    size_t step = 0;
    while (steps[step].below && us / steps[step].us >= steps[step].below)
        step++;
    double value = us / steps[step].us;
    if (us > 0)
        snprintf(result.text, sizeof result.text, "%.*f%s", value < 9.95, value, steps[step].name);
    return result;
}

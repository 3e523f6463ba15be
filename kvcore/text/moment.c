/* A time is [DATE] [HH:MM[:SS[.FRACTION]] [AM|PM] [ZONE] [YEAR]]. Each skip and parse function advances *text past what
 * it has recognized. */
#include "kvcore/text/moment.h"

#include "kvcore/text/duration.h"

#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { NS_PER_MS = 1000000, NS_PER_S = 1000000000, NO_YEAR = -10000 };

struct civil_time {
    struct tm fields;
    int64_t fraction_ns;
    bool has_offset;
    long offset_s;
    const char *zone; /* a name of the local zone, or NULL */
};

static bool skip_word(const char **text, const char *word)
{
    const char *at = *text + strspn(*text, " ");
    size_t len = strlen(word);
    if (strncasecmp(at, word, len) != 0 || isalpha((unsigned char)at[len]))
        return false;
    *text = at + len;
    return true;
}

/* Fails before a colon, so that an hour is not mistaken for a year. */
static bool parse_fields(const char **text, const char *format, struct tm *fields)
{
    struct tm parsed = *fields;
    const char *end = strptime(*text, format, &parsed);
    if (!end || *end == ':' || isdigit((unsigned char)*end))
        return false;
    *text = end;
    *fields = parsed;
    return true;
}

static int64_t parse_fraction_ns(const char **text)
{
    int64_t ns = 0, scale = NS_PER_S;
    if ((**text == '.' || **text == ',') && isdigit((unsigned char)(*text)[1]))
        for (++*text; isdigit((unsigned char)**text); ++*text)
            ns += (**text - '0') * (scale /= 10);
    return ns;
}

static bool parse_date(const char **text, struct tm *fields)
{
    static const char *const formats[] = {"%Y-%m-%d", "%Y/%m/%d", "%d %b %Y", " %b %d %Y", "%d %b", " %b %d"};
    struct tm parsed = {.tm_year = NO_YEAR};
    const char *at = *text;
    if (parse_fields(&at, "%a", &parsed))
        at += *at == ',';
    for (size_t i = 0; i < sizeof formats / sizeof formats[0]; i++)
        if (parse_fields(&at, formats[i], &parsed)) {
            *text = at;
            *fields = parsed;
            return true;
        }
    return false;
}

static void parse_zone(const char **text, struct civil_time *civil)
{
    struct tm zone = {0};
    civil->has_offset = skip_word(text, "UTC") || skip_word(text, "GMT") || parse_fields(text, " %z", &zone);
    civil->offset_s = zone.tm_gmtoff;
    for (int i = 0; i < 2 && !civil->has_offset && !civil->zone; i++)
        if (skip_word(text, tzname[i]))
            civil->zone = tzname[i];
}

static bool parse_time_of_day(const char **text, struct civil_time *civil)
{
    struct tm *fields = &civil->fields;
    if (parse_fields(text, "%H:%M:%S", fields))
        civil->fraction_ns = parse_fraction_ns(text);
    else if (!parse_fields(text, "%H:%M", fields))
        return false;
    bool is_pm = skip_word(text, "PM");
    if (is_pm || skip_word(text, "AM")) {
        if (fields->tm_hour < 1 || fields->tm_hour > 12)
            return false;
        fields->tm_hour = fields->tm_hour % 12 + (is_pm ? 12 : 0);
    }
    parse_zone(text, civil);
    return true;
}

static bool parse_civil(const char *text, time_t now_s, struct civil_time *civil)
{
    struct tm *fields = &civil->fields, today;
    bool is_yesterday = skip_word(&text, "yesterday");
    bool has_date = !is_yesterday && !skip_word(&text, "today") && parse_date(&text, fields);
    if (*text || !has_date) {
        text += has_date && (*text == 'T' || *text == '_');
        if (!parse_time_of_day(&text, civil))
            return false;
    }
    now_s += civil->offset_s;
    if (!(civil->has_offset ? gmtime_r(&now_s, &today) : localtime_r(&now_s, &today)))
        return false;
    if (!has_date) {
        today.tm_mday -= is_yesterday;
        timegm(&today);
        fields->tm_year = today.tm_year;
        fields->tm_mon = today.tm_mon;
        fields->tm_mday = today.tm_mday;
    } else if (fields->tm_year == NO_YEAR && !parse_fields(&text, "%Y", fields)) {
        fields->tm_year = today.tm_year - (fields->tm_mon > today.tm_mon);
    }
    return !*text;
}

/* Returns how often the time occurs, which is 0 or 2 around a change of daylight saving time. */
static int convert_civil(const struct civil_time *civil, int64_t *ret_seconds)
{
    int count = 0;
    for (int is_dst = 0; is_dst < 2; is_dst++) {
        struct tm fields = civil->fields;
        fields.tm_isdst = is_dst;
        time_t seconds = civil->has_offset ? timegm(&fields) - civil->offset_s : mktime(&fields);
        if (fields.tm_isdst == is_dst && fields.tm_mday == civil->fields.tm_mday &&
            fields.tm_hour == civil->fields.tm_hour && (!civil->zone || strcmp(civil->zone, fields.tm_zone) == 0)) {
            *ret_seconds = seconds;
            count++;
        }
    }
    return count;
}

static bool parse_number(const char **text, int64_t *ret_number)
{
    size_t digits = strspn(*text, "0123456789");
    errno = 0;
    *ret_number = strtoll(*text, NULL, 10);
    *text += digits;
    return digits && !errno;
}

static bool parse_unix_time(const char *text, int64_t *ret_seconds, int64_t *ret_fraction_ns)
{
    if (*text++ != '@' || !parse_number(&text, ret_seconds))
        return false;
    *ret_fraction_ns = parse_fraction_ns(&text);
    return !*text;
}

static int parse_time(const char *text, int64_t now_ns, struct moment *ret_moment, struct errmsg *errmsg)
{
    struct civil_time civil = {0};
    int64_t seconds = 0;
    int count = 1;
    tzset();
    if (parse_civil(text, now_ns / NS_PER_S, &civil))
        count = convert_civil(&civil, &seconds);
    else if (!parse_unix_time(text, &seconds, &civil.fraction_ns))
        return errmsg_set(errmsg, -EINVAL,
                          "not a time such as 14:30, 2025-03-01T14:30:05 or 2025-03-01T14:30+01:00, an age such as "
                          "-10m, or a log index");
    if (count == 0)
        return errmsg_set(errmsg, -EINVAL, "this date or local time does not exist");
    if (count > 1)
        return errmsg_set(errmsg, -EINVAL, "this local time occurs twice; add the zone's offset, such as +01:00");
    if (seconds > INT64_MAX / NS_PER_S / 2)
        return errmsg_set(errmsg, -EINVAL, "this time is in the future");
    *ret_moment = (struct moment){MOMENT_TIME, .time_ns = seconds < 0 ? 0 : seconds * NS_PER_S + civil.fraction_ns};
    return 0;
}

int moment_parse(const char *text, int64_t now_ns, struct moment *ret_moment, struct errmsg *errmsg)
{
    int64_t index, age_ms = 0;
    const char *end = text;
    if (parse_number(&end, &index) && !*end)
        *ret_moment = (struct moment){MOMENT_INDEX, .index = (uint64_t)index};
    else if (strcmp(text, "now") == 0 || (text[0] == '-' && duration_parse(text + 1, &age_ms) == 0))
        *ret_moment =
            (struct moment){MOMENT_AGE, .time_ns = age_ms < now_ns / NS_PER_MS ? now_ns - age_ms * NS_PER_MS : 0};
    else
        return parse_time(text, now_ns, ret_moment, errmsg);
    return 0;
}

struct moment_text moment_format(int64_t time_ns)
{
    struct moment_text result;
    char date[24], zone[8];
    struct tm local;
    int64_t ms = time_ns > 0 ? (time_ns - 1) / NS_PER_MS + 1 : 0;
    time_t seconds = ms / 1000;
    localtime_r(&seconds, &local);
    strftime(date, sizeof date, "%Y-%m-%dT%H:%M:%S", &local);
    strftime(zone, sizeof zone, "%z", &local);
    snprintf(result.text, sizeof result.text, "%s.%03d%s", date, (int)(ms % 1000), zone);
    return result;
}

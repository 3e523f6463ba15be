#include "kvcore/base/redact.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

/* Searches the rest of the message, because a list of hosts may contain spaces. */
static void redact_query(char *url)
{
    for (char *value = url; (value = strstr(value, "password="));) {
        value += 9;
        char *end = value + strcspn(value, "& \n");
        if (end == value || strncmp(value, "PASSWORD", 8) == 0)
            continue;
        *value = '*';
        memmove(value + 1, end, strlen(end) + 1);
    }
}

/* In a Redis URL, a login without a colon is a password. */
static bool is_redis_scheme(const char *message, const char *separator)
{
    const char *scheme = separator;
    while (scheme > message && (isalpha((unsigned char)scheme[-1]) || scheme[-1] == '+'))
        scheme--;
    return strncasecmp(scheme, "redis", 5) == 0;
}

/* A login ends at a space. Its password may contain '@' and '/', because a user who mistypes a URL may not have escaped
 * them. Two things stay: kv://HOST:PORT/DIRECTORY@2, and the placeholder in a message that explains the syntax. */
void redact_message(char *message)
{
    redact_query(strchrnul(message, '?')); /* a URL that a shell has split at a space has no scheme */
    for (char *url = message; (url = strstr(url, "://"));) {
        bool is_redis = is_redis_scheme(message, url);
        url += 3;
        redact_query(url);
        size_t len = strcspn(url, " \n");
        char *at = memrchr(url, '@', len), *password = url + strcspn(url, ":/[") + 1;
        if (is_redis && at && at > url && *url != '/' && !memchr(url, ':', (size_t)(at - url))) {
            *url = '*';
            memmove(url + 1, at, strlen(at) + 1);
            continue;
        }
        if (!at || password >= at || password[-1] != ':' || strncmp(password, "PASSWORD@", 9) == 0)
            continue;
        size_t digits = strspn(password, "0123456789");
        if (password > url + 1 && digits && digits <= 5 && password[digits] == '/')
            continue;
        *password = '*';
        memmove(password + 1, at, strlen(at) + 1);
    }
}

static ssize_t write_redacted(void *original, const char *text, size_t len)
{
    char *copy = strndup(text, len);
    if (!copy)
        return 0;
    redact_message(copy);
    fputs(copy, original);
    free(copy);
    return (ssize_t)len;
}

FILE *redact_stderr_begin(void)
{
    FILE *original = stderr, *filter = fopencookie(original, "w", (cookie_io_functions_t){.write = write_redacted});
    if (filter) {
        setlinebuf(filter);
        stderr = filter;
    }
    return original;
}

void redact_stderr_end(FILE *original)
{
    FILE *filter = stderr;
    stderr = original;
    if (filter != original)
        fclose(filter);
}

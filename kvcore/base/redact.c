#include "kvcore/base/redact.h"

#include <stdlib.h>
#include <string.h>

/* A URL ends at a space. Its password may contain '@' and '/', because a user who mistypes a URL may not have escaped
 * them. Two things stay: kv://HOST:PORT/DIRECTORY@2, and the placeholder in a message that explains the syntax. */
void redact_message(char *message)
{
    for (char *url = message; (url = strstr(url, "://"));) {
        url += 3;
        size_t len = strcspn(url, " \n");
        char *at = memrchr(url, '@', len), *password = url + strcspn(url, ":/[") + 1;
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

#include "kvcore/rpc/password.h"

#include "kvcore/base/error.h"
#include "kvcore/base/text.h"

#include <stdio.h>

enum { LINE_BYTES = 4096 };

/* Returns the first line without its line end. NULL: the file is empty (errno is 0) or cannot be read (errno says
 * why). */
static char *read_line(const char *path, char *line)
{
    FILE *file = fopen(path, "re");
    errno = file ? 0 : errno;
    char *got = file ? fgets(line, LINE_BYTES, file) : NULL;
    int error = errno;
    if (file)
        fclose(file);
    errno = error;
    if (got)
        got[strcspn(got, "\r\n")] = '\0';
    return got;
}

int password_read(const char *path, char *ret_password, size_t password_bytes, char *why, size_t why_bytes)
{
    char line[LINE_BYTES];
    const char *password = read_line(path, line);
    int rc = password || !errno ? -EINVAL : -errno;
    if (rc != -EINVAL) {
        snprintf(why, why_bytes, "password file %s: %s", path, strerror(-rc));
        return rc;
    }
    if (password)
        password += text_mark_len(bytes_of(password));
    if (!password || !password[0]) {
        snprintf(why, why_bytes, "password file %s: there is no password in its first line", path);
        return rc;
    }
    if (text_is_utf16(bytes_of(password))) {
        snprintf(why, why_bytes, "password file %s: it is in UTF-16; save it as UTF-8", path);
        return rc;
    }
    if (strlen(password) >= password_bytes) {
        snprintf(why, why_bytes, "password file %s: the password is longer than %zu bytes", path, password_bytes - 1);
        return rc;
    }
    memcpy(ret_password, password, strlen(password) + 1);
    return 0;
}

bool password_matches(const char *password, struct bytes given)
{
    size_t len = strlen(password);
    unsigned char difference = given.len != len;
    for (size_t i = 0; i < given.len; i++)
        difference |= (unsigned char)(given.data[i] ^ password[len ? i % len : 0]);
    return difference == 0;
}

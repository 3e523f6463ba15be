#include "kvcore/topology/password.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/text/text.h"

#include <ctype.h>
#include <unistd.h>

enum { LINE_BYTES = 4096 };

/* Only a regular file is checked, because the rest of a pipe may block, or may be meant for another reader. */
static void warn_of_ignored_text(FILE *file, const char *name, off_t password_end)
{
    char rest[LINE_BYTES];
    ssize_t len = pread(fileno(file), rest, sizeof rest, password_end);
    while (len > 0 && isspace((unsigned char)rest[len - 1]))
        len--;
    if (len > 0)
        log_print(STDERR_FILENO,
                  "%s: warning: %s has more than one line, or binary data; only the first line is the password, even "
                  "if it is a comment\n",
                  program_invocation_short_name, name);
}

int password_read_stream(FILE *file, const char *name, char *ret_password, size_t password_bytes, struct errmsg *errmsg)
{
    char line[LINE_BYTES] = "";
    off_t start = ftello(file); /* fails for a pipe or a terminal */
    if (!fgets(line, sizeof line, file) && ferror(file)) {
        int rc = -errno;
        return errmsg_set(errmsg, rc, "%s: %s", name, strerror(-rc));
    }
    line[strcspn(line, "\r\n")] = '\0';
    const char *password = line + text_bom_len(bytes_of(line));
    if (!password[0])
        return errmsg_set(errmsg, -EINVAL, "%s: there is no password in its first line", name);
    if (text_is_utf16(bytes_of(password)))
        return errmsg_set(errmsg, -EINVAL, "%s: the file is in UTF-16; save it as UTF-8", name);
    if (strlen(password) >= password_bytes)
        return errmsg_set(errmsg, -EINVAL, "%s: the password is longer than %zu bytes", name, password_bytes - 1);
    strcpy(ret_password, password);
    if (errmsg && start >= 0 && file != stdin) /* the next command may read the rest of standard input */
        warn_of_ignored_text(file, name, start + (off_t)strlen(line));
    return 0;
}

int password_read(const char *path, char *ret_password, size_t password_bytes, struct errmsg *errmsg)
{
    char name[LINE_BYTES];
    snprintf(name, sizeof name, "password file %s", path);
    FILE *file = fopen(path, "re");
    int rc = file ? password_read_stream(file, name, ret_password, password_bytes, errmsg) : -errno;
    if (file)
        fclose(file);
    else
        errmsg_set(errmsg, rc, "%s: %s", name, strerror(-rc));
    return rc;
}

bool password_matches(const char *password, struct bytes given)
{
    size_t len = strlen(password);
    unsigned char difference = given.len != len;
    for (size_t i = 0; i < given.len; i++)
        difference |= (unsigned char)(given.data[i] ^ password[len ? i % len : 0]);
    return difference == 0;
}

#include "kvcore/bucket/s3/s3_credentials.h"

#include "kvcore/base/buf.h"
#include "kvcore/config/credential.h"
#include "kvcore/text/text.h"

#include <fcntl.h>
#include <stdlib.h>
#include <strings.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

enum { FILE_BYTES_MAX = 256 << 10, SECRET_PART_BYTES = 8 };

static bool is_space(char c) { return c == ' ' || c == '\t' || c == '\r'; }

static struct bytes trim(const char *start, const char *end)
{
    while (start < end && is_space(start[0]))
        start++;
    while (start < end && is_space(end[-1]))
        end--;
    return bytes_make(start, (size_t)(end - start));
}

static bool is_named(struct bytes name, const char *expected)
{
    return name.len == strlen(expected) && strncasecmp(name.data, expected, name.len) == 0;
}

/* The values become parts of HTTP headers, so they must have no control character. */
static bool copy_value(struct bytes value, char *ret_text, size_t text_bytes)
{
    for (size_t i = 0; i < value.len; i++)
        if ((unsigned char)value.data[i] <= ' ' || (unsigned char)value.data[i] > '~' || strchr("\"'", value.data[i]))
            return false;
    if (value.len >= text_bytes)
        return false;

    memcpy(ret_text, value.data, value.len);
    ret_text[value.len] = '\0';
    return true;
}

static bool parse_line(struct bytes line, struct s3_credentials *credentials)
{
    const char *equals = memchr(line.data, '=', line.len);
    if (!equals)
        return false;

    struct bytes name = trim(line.data, equals), value = trim(equals + 1, line.data + line.len);
    if (is_named(name, "aws_access_key_id"))
        return copy_value(value, credentials->key_id, sizeof credentials->key_id);
    if (is_named(name, "aws_secret_access_key"))
        return copy_value(value, credentials->secret, sizeof credentials->secret);
    if (is_named(name, "aws_session_token"))
        return copy_value(value, credentials->token, sizeof credentials->token);
    return true;
}

int s3_credentials_parse(struct bytes text, struct s3_credentials *ret_credentials, struct errmsg *errmsg)
{
    ret_credentials->key_id[0] = ret_credentials->secret[0] = ret_credentials->token[0] = '\0';
    bool is_default = true;
    for (size_t at = text_bom_len(text), number = 1; at < text.len; number++) {
        const char *newline = memchr(text.data + at, '\n', text.len - at);
        const char *end = newline ? newline : text.data + text.len;
        struct bytes line = trim(text.data + at, end);
        at = (size_t)(end - text.data) + 1;

        if (line.len == 0 || line.data[0] == '#' || line.data[0] == ';')
            continue;
        if (line.data[0] == '[')
            is_default = is_named(line, "[default]");
        else if (is_default && !parse_line(line, ret_credentials))
            return errmsg_set(errmsg, -EINVAL, "line %zu must be NAME = VALUE, without quotes or spaces in the value",
                              number);
    }

    if (!ret_credentials->key_id[0] || !ret_credentials->secret[0])
        return errmsg_set(errmsg, -EINVAL, "it needs the line `%s = ...`, at its top or below [default]",
                          ret_credentials->key_id[0] ? "aws_secret_access_key" : "aws_access_key_id");
    return 0;
}

/* A pipe could be read only once, and might block. */
static int read_file(const char *path, struct buf *text, struct errmsg *errmsg)
{
    char copy[PATH_MAX];
    struct stat status;
    int fd = open(credential_path(path, copy), O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY);
    int rc = fd < 0 ? -errno : 0;
    if (rc == -EACCES && getenv("KVFS_COPIES"))
        return errmsg_set(errmsg, rc,
                          "the service has no copy of it; keep it in /etc/kvfs, and run `systemctl reload`");
    if (rc < 0)
        return errmsg_set(errmsg, rc, "%s", error_text(rc));

    bool is_regular = fstat(fd, &status) == 0 && S_ISREG(status.st_mode);
    rc = is_regular ? buf_read_all(text, fd, FILE_BYTES_MAX) : -EINVAL;
    close(fd);
    return rc < 0 ? errmsg_set(errmsg, rc, "%s", is_regular ? error_text(rc) : "it is not a regular file") : 0;
}

int s3_credentials_read(const char *path, struct s3_credentials *ret_credentials, struct errmsg *errmsg)
{
    struct buf text = {0};
    struct errmsg cause;
    int rc = read_file(path, &text, &cause);
    if (rc == 0)
        rc = s3_credentials_parse(buf_bytes(&text), ret_credentials, &cause);

    buf_close(&text);
    return rc < 0 ? errmsg_set(errmsg, -ENOKEY, "cannot use s3-credentials '%s': %s", path, cause.text) : 0;
}

static bool has_part_of(const char *text, const char *value)
{
    size_t value_len = strlen(value), part_len = MIN(value_len, SECRET_PART_BYTES);
    for (size_t at = 0, len = strlen(text); part_len && at + part_len <= len; at++)
        if (memmem(value, value_len, text + at, part_len))
            return true;
    return false;
}

bool s3_credentials_appear_in(const struct s3_credentials *credentials, const char *text)
{
    return has_part_of(text, credentials->key_id) || has_part_of(text, credentials->secret) ||
           has_part_of(text, credentials->token);
}

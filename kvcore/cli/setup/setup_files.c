/* Plans, writes and reports the files of kv setup. */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/text/quote.h"
#include "kvcore/text/text.h"

#include <fcntl.h>
#include <libgen.h>
#include <stdlib.h>
#include <sys/file.h>
#include <unistd.h>

enum { TEXT_BYTES_MAX = 16 << 20 }; /* the largest text is the mount table of a host with many containers */

const char *setup_take(struct setup *setup, char *text)
{
    json_t *copy = json_string_nocheck(text);
    free(text);
    CHECK(json_array_append_new(setup->strings, copy) == 0);
    return json_string_value(copy);
}

const char *setup_format(struct setup *setup, const char *format, ...)
{
    char *text;
    va_list args;
    va_start(args, format);
    CHECK(vasprintf(&text, format, args) >= 0);
    va_end(args);
    return setup_take(setup, text);
}

void setup_report(struct setup *setup, const char *format, ...)
{
    struct errmsg line = {0};
    va_list args;
    va_start(args, format);
    errmsg_vappend(&line, format, args);
    va_end(args);
    if (setup->cli->json)
        json_array_append_new(setup->report, output_json_bytes(bytes_of(line.text)));
    else
        output_line("%s", line.text);
    output_failed(); /* flushes, so that the line appears over ssh before a wait */
}

const char *setup_next_line(struct setup *setup, const char **text)
{
    const char *line = setup_take(setup, strndup(*text, strcspn(*text, "\r\n")));
    *text += strlen(line);
    *text += **text == '\r';
    *text += **text == '\n';
    return line;
}

const char *setup_quote(struct setup *setup, const char *text)
{
    char *quoted;
    size_t len;
    if (!quote_needed(bytes_of(text)))
        return text;
    FILE *out = open_memstream(&quoted, &len);
    CHECK(out);
    quote_name(out, bytes_of(text));
    CHECK(fclose(out) == 0);
    return setup_take(setup, quoted);
}

int setup_fail_errno(struct setup *setup, const char *action, const char *path)
{
    int error = errno;
    return errmsg_set(&setup->errmsg, -error, "cannot %s %s: %s", action, path, strerror(error));
}

/* Returns the options with which kv setup reset removes the store that is installed on this host. */
static const char *reset_options(struct setup *setup)
{
    if (setup->name)
        return setup_format(setup, " --as %s", setup->name);
    return access(SETUP_IDENTITY_FILE, F_OK) == 0 ? " --delete-data" : "";
}

#define OUTDATED_ADVICE                                                                                                \
    "Use the current setup directory, or let `kv setup init --from SERVER` take the current state from the servers"

/* Moving an installed store's credentials away would break its mounts at their next reconnect, or bring back a
 * password that has leaked. */
int setup_fail_conflict(struct setup *setup, const char *path)
{
    bool is_installed = access(setup_config_path(setup, "client.conf"), F_OK) == 0;
    if (is_installed && strcmp(path, setup_config_path(setup, "password")) == 0)
        return errmsg_set(&setup->errmsg, -ESTALE,
                          "%s has a password that the input does not know, so no file was changed. The input is "
                          "probably older than a rotation. " OUTDATED_ADVICE,
                          path);
    if (is_installed && strcmp(path, setup_config_path(setup, "ca.pem")) == 0)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "%s belongs to another store, or the input is older than a rotation, so no file was changed. "
                          "If the input is for the same store: " OUTDATED_ADVICE ". "
                          "Only if it is for another store: mount it with `kv setup client --as NAME`, or give up the "
                          "present store with `kv setup reset%s`",
                          path, reset_options(setup));
    return errmsg_set(&setup->errmsg, -EEXIST,
                      "%s has contents that do not come from this setup, so no file was changed. To replace it, move "
                      "it away and repeat the command",
                      path);
}

int setup_read(struct setup *setup, int fd, const char *name, const char **ret_text)
{
    struct buf text = {0};
    int rc = buf_read_all(&text, fd, TEXT_BYTES_MAX);
    if (rc < 0)
        errmsg_set(&setup->errmsg, rc, "cannot read %s: %s", name, strerror(-rc));
    else if (text.len && memchr(text.data, 0, text.len))
        rc = errmsg_set(&setup->errmsg, -EINVAL, "%s is not UTF-8 text", name);
    else
        *ret_text = text.len ? setup_take(setup, strndup(text.data, text.len)) : "";
    buf_close(&text);
    return rc;
}

int setup_mkdir(struct setup *setup, const char *path, mode_t mode)
{
    for (const char *end = path; *end;) {
        end += strcspn(end, "/");
        const char *dir = setup_format(setup, "%.*s", (int)(end - path), path);
        end += strspn(end, "/");
        if (!*dir)
            continue;
        if (mkdir(dir, *end ? 0755 : mode) == 0)
            setup_report(setup, "created %s", dir);
        else if (errno != EEXIST)
            return setup_fail_errno(setup, "create", dir);
    }
    return 0;
}

int setup_lock(struct setup *setup, const char *dir)
{
    int fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return setup_fail_errno(setup, "open", dir);
    /* Other errors mean that the file system cannot lock directories. */
    if (flock(fd, LOCK_EX | LOCK_NB) < 0 && errno == EWOULDBLOCK)
        return errmsg_set(&setup->errmsg, -EBUSY, "%s is locked; is another kv setup running?", dir);
    setup->locked_dir = dir;
    return 0;
}

static int read_existing(struct setup *setup, struct setup_file *file)
{
    int fd = open(file->path, O_RDONLY | O_NONBLOCK | O_CLOEXEC), rc;
    if (fd < 0)
        return setup_fail_errno(setup, "read", file->path);
    if (fstat(fd, &file->old) < 0 || !S_ISREG(file->old.st_mode))
        rc = errmsg_set(&setup->errmsg, -EINVAL, "%s is not a regular file", file->path);
    else
        rc = setup_read(setup, fd, file->path, &file->old_text);
    close(fd);
    file->text = file->old_text;
    file->mode = file->old.st_mode & 07777;
    file->gid = file->old.st_gid;
    return rc;
}

struct setup_file *setup_plan(struct setup *setup, const char *path, mode_t mode)
{
    CHECK(setup->file_count < SETUP_FILES_MAX);
    struct setup_file *file = &setup->files[setup->file_count++];
    *file = (struct setup_file){.path = path, .mode = mode, .gid = (gid_t)-1};
    if (lstat(path, &file->old) < 0 && errno == ENOENT)
        return file;
    return read_existing(setup, file) < 0 ? NULL : file;
}

const char *setup_read_text(struct setup *setup, const char *path)
{
    const struct setup_file *file = setup_plan(setup, path, 0);
    setup->file_count--;
    return !file ? NULL : file->text ? file->text : "";
}

/* Ignores what editors change: a byte order mark, CRLF, and the newlines at the end. */
static bool has_same_lines(const char *a, const char *b)
{
    a += text_bom_len(bytes_of(a));
    b += text_bom_len(bytes_of(b));
    for (;; a++, b++) {
        a += a[0] == '\r' && a[1] == '\n';
        b += b[0] == '\r' && b[1] == '\n';
        if (!*a || *a != *b)
            return !a[strspn(a, "\r\n")] && !b[strspn(b, "\r\n")];
    }
}

struct setup_file *setup_plan_exact(struct setup *setup, const char *path, mode_t mode, const char *text)
{
    struct setup_file *file = setup_plan(setup, path, mode);
    if (!file)
        return NULL;
    if (!file->old_text) {
        file->text = text;
    } else if (!has_same_lines(file->old_text, text)) {
        setup_fail_conflict(setup, path);
        return NULL;
    }
    return file;
}

static int sync_dir(struct setup *setup, const char *dir)
{
    int fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int rc = fd < 0 || (fsync(fd) < 0 && errno != EINVAL) ? setup_fail_errno(setup, "sync", dir) : 0;
    if (fd >= 0)
        close(fd);
    return rc;
}

/* `path` contains a slash. */
static bool is_in_locked_dir(struct setup *setup, const char *path)
{
    struct stat locked, parent;
    return setup->locked_dir && stat(setup->locked_dir, &locked) == 0 &&
           stat(setup_take(setup, strndup(path, (size_t)(strrchr(path, '/') - path) + 1)), &parent) == 0 &&
           locked.st_dev == parent.st_dev && locked.st_ino == parent.st_ino;
}

/* If the path is a symbolic link, replaces its target. In the locked directory, the temporary file has a fixed name, so
 * a repeated command removes the copy of a password or key that an interrupted one has left. Elsewhere its name is
 * unique, because a command for another store may be writing the same file. */
static int replace_file(struct setup *setup, const struct setup_file *file)
{
    char resolved[PATH_MAX], temp[PATH_MAX + sizeof ".XXXXXX" SETUP_TEMP_SUFFIX];
    const char *path = realpath(file->path, resolved) ? resolved : file->path;
    bool is_locked = is_in_locked_dir(setup, path);
    snprintf(temp, sizeof temp, "%s%s" SETUP_TEMP_SUFFIX, path, is_locked ? "" : ".XXXXXX");
    if (is_locked)
        unlink(temp);
    int fd = is_locked ? open(temp, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600)
                       : mkostemps(temp, (int)strlen(SETUP_TEMP_SUFFIX), O_CLOEXEC);
    if (fd < 0)
        return setup_fail_errno(setup, "write", path);
    bool ok = dprintf(fd, "%s", file->text) == (int)strlen(file->text) &&
              fchown(fd, file->old_text ? file->old.st_uid : (uid_t)-1, file->gid) == 0 &&
              fchmod(fd, file->mode) == 0 && fsync(fd) == 0 && rename(temp, path) == 0;
    int rc = ok ? sync_dir(setup, dirname(temp)) : setup_fail_errno(setup, "write", path);
    close(fd);
    if (!ok)
        unlink(temp);
    return rc;
}

static int commit_from(struct setup *setup, int first)
{
    for (int i = first; i < setup->file_count; i++) {
        const struct setup_file *file = &setup->files[i];
        bool has_text = file->old_text && strcmp(file->old_text, file->text) == 0;
        bool is_current = has_text && file->mode == (file->old.st_mode & 07777) && file->gid == file->old.st_gid;
        int rc = is_current ? 0 : replace_file(setup, file);
        if (rc < 0)
            return rc;
        const char *change = has_text ? "changed the permissions of" : "wrote";
        setup_report(setup, "%s %s", is_current ? "kept" : change, file->path);
    }
    setup->file_count = first;
    return 0;
}

int setup_commit(struct setup *setup) { return commit_from(setup, 0); }

int setup_commit_last(struct setup *setup) { return commit_from(setup, setup->file_count - 1); }

#include "kvcore/cli/copy/redis_file.h"

#include "kvcore/base/buf.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

enum {
    HEADER_BYTES = 512, /* covers the standard auxiliary fields of an RDB file */
    MANIFEST_BYTES_MAX = 1 << 20,
    COPY_CHUNK_BYTES = 1 << 30,
};

struct header {
    char text[HEADER_BYTES + 1];
    size_t len;
};

static bool matches(const char *pattern, const char *text) { return fnmatch(pattern, text, 0) == 0; }

/* Returns -ENAMETOOLONG or 0. */
static int join(char ret_path[PATH_MAX], const char *directory, const char *name)
{
    return snprintf(ret_path, PATH_MAX, "%s/%s", directory, name) < PATH_MAX ? 0 : -ENAMETOOLONG;
}

static void remove_last_name(char *path)
{
    char *slash = strrchr(path, '/');
    if (slash)
        *slash = '\0';
}

static bool is_regular(const char *path)
{
    struct stat status;
    return stat(path, &status) == 0 && S_ISREG(status.st_mode);
}

/* --- identification --- */

/* The header of anything but a readable regular file is empty. Reading a pipe would consume its data. */
static struct header read_header(const char *path)
{
    struct header header = {0};
    int fd = is_regular(path) ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd >= 0) {
        ssize_t len = read(fd, header.text, HEADER_BYTES);
        header.len = len > 0 ? (size_t)len : 0;
        close(fd);
    }
    return header;
}

static bool is_rdb(const struct header *header)
{
    return matches("REDIS[0-9][0-9][0-9][0-9]*", header->text) || matches("VALKEY[0-9][0-9][0-9]*", header->text);
}

/* An auxiliary field with the value 1 marks a preamble. Loading such a file as RDB would ignore the commands after
 * it. */
static bool is_aof(const struct header *header)
{
    static const char *const fields[] = {"aof-preamble\xc0\x01", "aof-base\xc0\x01"};
    for (size_t i = 0; i < sizeof fields / sizeof fields[0]; i++)
        if (is_rdb(header) && memmem(header->text, header->len, fields[i], strlen(fields[i])))
            return true;
    return matches("[*][1-9]*\r\n$[1-9]*", header->text) || matches("#TS:[0-9]*", header->text);
}

static bool is_manifest(const char *path)
{
    return matches("*.manifest", path) && !matches("temp-*", basename(path)) &&
           (matches("*.aof.manifest", path) || matches("file * seq [0-9]* type [bhi]*", read_header(path).text));
}

static bool is_increment(const char *path) { return matches("*.[0-9]*.incr.aof", basename(path)); }

static bool is_base(const char *path)
{
    return matches("*.[0-9]*.base.rdb", basename(path)) || matches("*.[0-9]*.base.aof", basename(path));
}

/* Returns the number of files in the directory for which `is_wanted` holds, and the path of one of them. */
static int find_files(const char *directory, bool (*is_wanted)(const char *path), char ret_path[PATH_MAX])
{
    char path[PATH_MAX];
    int count = 0;
    DIR *entries = opendir(directory);
    for (const struct dirent *entry; entries && (entry = readdir(entries));)
        if (join(path, directory, entry->d_name) == 0 && is_wanted(path) && is_regular(path) && !count++)
            strcpy(ret_path, path);
    if (entries)
        closedir(entries);
    return count;
}

static int identify_directory(const char *directory, struct redis_file *ret_file, struct errmsg *errmsg)
{
    char found[PATH_MAX];
    int count = find_files(directory, is_manifest, found);
    if (count > 1)
        return errmsg_set(errmsg, -EINVAL,
                          "the directory has the manifests of %d append-only files: name one of them, or copy the "
                          "files as they are with --files",
                          count);
    if (count == 0 && find_files(directory, is_increment, found))
        return errmsg_set(errmsg, -EINVAL,
                          "the manifest of this append-only directory is missing: restore it, or copy the files as "
                          "they are with --files");
    if (count == 1) {
        ret_file->kind = REDIS_FILE_MANIFEST;
        strcpy(ret_file->path, found);
    }
    return count;
}

/* A base file without a manifest or an incremental file beside it has been copied out on purpose, and is a complete
 * snapshot. */
static bool is_part_of_aof(const char *path)
{
    char directory[PATH_MAX], other[PATH_MAX];
    remove_last_name(strcpy(directory, path));
    if (!find_files(directory, is_manifest, other) && !find_files(directory, is_increment, other))
        return false;
    /* After an upgrade to Redis 7, the base file keeps its name until the first rewrite. */
    bool is_old_base = strncmp(other, path, strlen(path)) == 0 && other[strlen(path)] == '.';
    return is_increment(path) || is_base(path) || is_old_base;
}

int redis_file_identify(const char *path, struct redis_file *ret_file, struct errmsg *errmsg)
{
    struct redis_file file;
    if (!realpath(path, file.path))
        return 0;
    if (!is_regular(file.path))
        return identify_directory(file.path, ret_file, errmsg);
    const struct header header = read_header(file.path);
    if (is_manifest(file.path))
        file.kind = REDIS_FILE_MANIFEST;
    else if (is_aof(&header))
        file.kind = REDIS_FILE_AOF;
    else if (is_rdb(&header))
        file.kind = REDIS_FILE_RDB;
    else
        return 0;
    if (is_part_of_aof(file.path))
        return errmsg_set(errmsg, -EINVAL, "this is only one part of an append-only file: import its whole directory");
    *ret_file = file;
    return 1;
}

static bool is_cluster_config(const char *path)
{
    return matches("nodes*.conf", basename(path)) && strstr(read_header(path).text, "connected");
}

bool redis_file_is_from_cluster(const struct redis_file *file)
{
    char directory[PATH_MAX], found[PATH_MAX];
    remove_last_name(strcpy(directory, file->path));
    if (file->kind == REDIS_FILE_MANIFEST)
        remove_last_name(directory);
    return find_files(directory, is_cluster_config, found) > 0;
}

/* --- staging --- */

/* Copies no more than the initial size, because a running Redis may append faster than this copies. */
static int copy_contents(int from, int to)
{
    struct stat status;
    if (fstat(from, &status) < 0)
        return -errno;
    for (off_t left = status.st_size; left > 0;) {
        ssize_t len = sendfile(to, from, NULL, left < COPY_CHUNK_BYTES ? (size_t)left : COPY_CHUNK_BYTES);
        if (len <= 0)
            return len < 0 ? -errno : -ENODATA;
        left -= len;
    }
    return 0;
}

static int copy_file(const char *source, const char *directory, const char *name, struct errmsg *errmsg)
{
    char target[PATH_MAX];
    int from = open(source, O_RDONLY | O_CLOEXEC);
    if (from < 0)
        return errmsg_set(errmsg, -errno, "cannot read %s: %s", source, strerror(errno));
    int rc = join(target, directory, name);
    int to = rc < 0 ? -1 : open(target, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (rc == 0)
        rc = to < 0 ? -errno : copy_contents(from, to);
    if (to >= 0 && close(to) < 0 && rc == 0)
        rc = -errno;
    close(from);
    if (rc < 0)
        errmsg_set(errmsg, rc, "cannot copy %s to %s: %s; $TMPDIR selects another directory", source, directory,
                   strerror(-rc));
    return rc;
}

static int read_manifest(const char *path, struct buf *text, struct errmsg *errmsg)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    int rc = fd < 0 ? -errno : buf_read_all(text, fd, MANIFEST_BYTES_MAX);
    if (fd >= 0)
        close(fd);
    if (rc == 0 && text->len == 0)
        return errmsg_set(errmsg, -EINVAL, "the manifest is empty");
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot read the manifest: %s", strerror(-rc)) : 0;
}

static bool has_data(const char *path)
{
    struct stat status;
    return stat(path, &status) == 0 && status.st_size > 0;
}

static bool contains(struct bytes text, const char *part) { return memmem(text.data, text.len, part, strlen(part)); }

/* Redis quotes and escapes a name that has spaces or special characters. */
static bool is_listed(struct bytes manifest, const char *name)
{
    static const char special[] = "\\\"\n\r\t\a\b", escapes[] = "\\\"nrtab";
    char plain[NAME_MAX + sizeof "file  "], quoted[4 * NAME_MAX + sizeof "file \"\" "];
    char *end = stpcpy(quoted, "file \"");
    snprintf(plain, sizeof plain, "file %s ", name);
    for (; *name; name++) {
        const char *found = strchr(special, *name);
        unsigned char byte = (unsigned char)*name;
        if (found)
            end += sprintf(end, "\\%c", escapes[found - special]);
        else if (byte < ' ' || byte > '~')
            end += sprintf(end, "\\x%02x", byte);
        else
            *end++ = *name;
    }
    strcpy(end, "\" ");
    return contains(manifest, plain) || contains(manifest, quoted);
}

/* For NAME.manifest, the parts are NAME.N.base.*, NAME.N.incr.aof and, after an upgrade to Redis 7, NAME. */
static bool belongs_to(const char *manifest, const char *name)
{
    size_t len = strlen(basename(manifest)) - strlen(".manifest");
    return strncmp(name, basename(manifest), len) == 0 &&
           (!name[len] || (matches(".[0-9]*", name + len) && (is_base(name) || is_increment(name))));
}

/* The server reports the files that are missing. It accepts an empty base file, and a manifest that has lost lines. */
static int copy_listed_files(const char *manifest, struct bytes text, const char *target, struct errmsg *errmsg)
{
    char directory[PATH_MAX], path[PATH_MAX];
    int rc = 0;
    strcpy(directory, manifest);
    strrchr(directory, '/')[1] = '\0';
    DIR *entries = opendir(directory);
    if (!entries)
        return errmsg_set(errmsg, -errno, "cannot read %s: %s", directory, strerror(errno));
    for (const struct dirent *entry; rc == 0 && (entry = readdir(entries));) {
        const char *name = entry->d_name;
        if (join(path, directory, name) < 0 || !is_regular(path))
            continue;
        if (is_listed(text, name) && matches("*.base.rdb", name) && !has_data(path))
            rc = errmsg_set(errmsg, -EINVAL, "the base file %s is empty: restore it", name);
        else if (is_listed(text, name))
            rc = copy_file(path, target, name, errmsg);
        else if (belongs_to(manifest, name) && has_data(path))
            rc = errmsg_set(errmsg, -EINVAL,
                            "the manifest does not list %s: it is damaged, or Redis is rewriting it; if that file is "
                            "obsolete, move it away",
                            name);
    }
    closedir(entries);
    if (rc == 0 && !contains(text, " type b"))
        return errmsg_set(errmsg, -EINVAL, "the manifest lists no base file: it is damaged");
    return rc;
}

bool redis_file_lacks_increment(const struct redis_file *file)
{
    struct buf text = {0};
    bool lacks = file->kind == REDIS_FILE_MANIFEST && read_manifest(file->path, &text, NULL) == 0 &&
                 !contains(buf_bytes(&text), " type i");
    buf_close(&text);
    return lacks;
}

/* The manifest is copied first. If a running Redis then rewrites its AOF, the copy is either an earlier state or lacks
 * a listed file; it never has a gap. */
static int stage_directory(const char *manifest, const char *directory, struct errmsg *errmsg)
{
    static const char name[] = REDIS_FILE_AOF_NAME ".manifest";
    char target[PATH_MAX], copy[PATH_MAX];
    struct buf text = {0};
    if (join(target, directory, REDIS_FILE_AOF_DIRECTORY) < 0 || join(copy, target, name) < 0)
        return errmsg_set(errmsg, -ENAMETOOLONG, "$TMPDIR is too long");
    if (mkdir(target, 0700) < 0)
        return errmsg_set(errmsg, -errno, "cannot create %s: %s", target, strerror(errno));
    int rc = copy_file(manifest, target, name, errmsg);
    if (rc == 0)
        rc = read_manifest(copy, &text, errmsg);
    if (rc == 0)
        rc = copy_listed_files(manifest, buf_bytes(&text), target, errmsg);
    buf_close(&text);
    return rc;
}

int redis_file_stage(const struct redis_file *file, const char *directory, struct errmsg *errmsg)
{
    char link[PATH_MAX];
    if (file->kind == REDIS_FILE_MANIFEST)
        return stage_directory(file->path, directory, errmsg);
    if (file->kind == REDIS_FILE_AOF)
        return copy_file(file->path, directory, REDIS_FILE_AOF_NAME, errmsg);
    if (!is_regular(file->path)) /* the server would take a missing file for an empty database */
        return errmsg_set(errmsg, -ENOENT, "the file has been removed");
    int rc = join(link, directory, REDIS_FILE_RDB_NAME);
    if (rc == 0 && symlink(file->path, link) < 0)
        rc = -errno;
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot create a link in %s: %s", directory, strerror(-rc)) : 0;
}

#include "fsd/host/open_scan.h"

#include "fsd/host/mountinfo.h"
#include "kvcore/base/buf_array.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/id.h"
#include "kvcore/base/string_list.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <xxhash.h>

struct scanner {
    const char *device;
    unsigned major, minor;
    struct bytes subdir;
    struct hash_set *seen_ids, *seen_keys, *seen_namespaces;
    struct buf dirs, files; /* one struct kv_ref for each inode */
    struct buf keys;        /* NUL-terminated keys */
    bool truncated;
};

/* Adds the number to the set. Returns false if it was already there. The hash is a bijection that maps only 0 to 0. */
static bool add_new(struct hash_set **set, uint64_t number)
{
    uint64_t hash = number * 0x9e3779b97f4a7c15ull;
    hash ^= hash >> 32;
    return hash && !hash_set_has(*set, hash) && hash_set_add(set, hash);
}

static void add_ref(struct scanner *scanner, struct buf *refs, struct kv_ref ref)
{
    if (refs->len == OPEN_INODES_MAX * sizeof ref)
        scanner->truncated = true;
    else
        (void)buf_append(refs, &ref, sizeof ref);
}

/* The store does not know the locks that the kernel keeps by itself. Rejected: /proc/locks, which in a PID namespace
 * omits a lock once the process that took it has exited, as flock(1) does. */
static bool holds_lock(int descriptors_fd, const char *name)
{
    char text[256];
    snprintf(text, sizeof text, "../fdinfo/%.20s", name);
    int fd = openat(descriptors_fd, text, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    ssize_t len = read(fd, text, sizeof text);
    close(fd);
    return len > 0 && memmem(text, (size_t)len, "\nlock:", strlen("\nlock:"));
}

/* Follows one of a process's links in /proc. The link's own mode shows how a descriptor was opened. */
static void scan_link(struct scanner *scanner, int dir_fd, const char *name)
{
    struct statx target;
    struct stat link;
    if (statx(dir_fd, name, AT_STATX_DONT_SYNC | AT_NO_AUTOMOUNT, STATX_TYPE | STATX_INO, &target) != 0 ||
        target.stx_dev_major != scanner->major || target.stx_dev_minor != scanner->minor || target.stx_ino == ROOT_ID)
        return;
    bool is_dir = S_ISDIR(target.stx_mode);
    if (!is_dir && (fstatat(dir_fd, name, &link, AT_SYMLINK_NOFOLLOW) != 0 ||
                    !(link.st_mode & S_IWUSR || holds_lock(dir_fd, name))))
        return;
    if (add_new(&scanner->seen_ids, target.stx_ino))
        add_ref(scanner, is_dir ? &scanner->dirs : &scanner->files, kv_ref_id(target.stx_ino));
}

static void scan_descriptors(struct scanner *scanner, int process_fd)
{
    int fd = openat(process_fd, "fd", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return;
    DIR *descriptors = fdopendir(fd);
    if (!descriptors) {
        close(fd);
        return;
    }
    for (const struct dirent *entry; (entry = readdir(descriptors));)
        if (entry->d_name[0] != '.')
            scan_link(scanner, fd, entry->d_name);
    closedir(descriptors);
}

/* `path` is relative to the mount point. */
static void add_path(struct scanner *scanner, const char *path)
{
    struct bytes subdir = scanner->subdir;
    if (!add_new(&scanner->seen_keys, XXH3_64bits(path, strlen(path))))
        return;
    if (scanner->keys.len >= OPEN_INODES_KEY_BYTES_MAX)
        scanner->truncated = true;
    else if (buf_printf(&scanner->keys, "%.*s%s%s ", (int)subdir.len, subdir.len ? subdir.data : "",
                        subdir.len ? "/" : "", path) == 0)
        scanner->keys.data[scanner->keys.len - 1] = '\0';
}

static void on_mounted_directory(void *scanner, const char *path) { add_path(scanner, path + 1); }

static void scan_process(struct scanner *scanner, int proc_fd, const char *name, pid_t process)
{
    struct stat namespace;
    int fd = openat(proc_fd, name, O_PATH | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return;
    /* If the process's namespace is not accessible, its other links are not either. */
    if (fstatat(fd, "ns/mnt", &namespace, 0) == 0) {
        scan_link(scanner, fd, "cwd");
        scan_link(scanner, fd, "root");
        scan_descriptors(scanner, fd);
        if (add_new(&scanner->seen_namespaces, namespace.st_ino))
            mountinfo_visit_process_dirs(process, scanner->device, on_mounted_directory, scanner);
    }
    close(fd);
}

/* Builds the result. Directories come first, because evicting one breaks the programs that use it. */
static struct open_scan finish(struct scanner *scanner)
{
    for (size_t at = 0; at < scanner->keys.len; at += strlen(scanner->keys.data + at) + 1)
        add_ref(scanner, &scanner->dirs, kv_ref_key(bytes_of(scanner->keys.data + at)));
    BUF_FOREACH(const struct kv_ref, file, &scanner->files)
        add_ref(scanner, &scanner->dirs, *file);
    buf_close(&scanner->files);
    hash_set_free(&scanner->seen_ids);
    hash_set_free(&scanner->seen_keys);
    hash_set_free(&scanner->seen_namespaces);
    return (struct open_scan){.refs = scanner->dirs, .keys = scanner->keys, .truncated = scanner->truncated};
}

void open_scan_run(const char *device, struct bytes subdir, struct bytes watched, const struct buf *writers,
                   const atomic_bool *cancelled, struct open_scan *ret_scan)
{
    struct scanner scanner = {.device = device, .subdir = subdir};
    if (subdir.len) /* the mount itself uses that directory */
        add_ref(&scanner, &scanner.dirs, kv_ref_id(ROOT_ID));
    for (const char *path = NULL; (path = string_list_next(watched, path));)
        if (path[0])
            add_path(&scanner, path);
    BUF_FOREACH(const uint64_t, id, writers)
        if (add_new(&scanner.seen_ids, *id))
            add_ref(&scanner, &scanner.files, kv_ref_id(*id));
    DIR *processes = sscanf(device, "%u:%u", &scanner.major, &scanner.minor) == 2 ? opendir("/proc") : NULL;
    if (processes) {
        /* Scan this process first: another process in the same namespace may be in a chroot and see only some
         * mounts. */
        scan_process(&scanner, dirfd(processes), "self", getpid());
        for (const struct dirent *entry; !atomic_load(cancelled) && (entry = readdir(processes));)
            if (atoi(entry->d_name) > 0)
                scan_process(&scanner, dirfd(processes), entry->d_name, atoi(entry->d_name));
        closedir(processes);
    }
    *ret_scan = finish(&scanner);
}

void open_scan_close(struct open_scan *scan)
{
    buf_close(&scan->refs);
    buf_close(&scan->keys);
    *scan = (struct open_scan){0};
}

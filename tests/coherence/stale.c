/* Checks a mount for stale data. Each iteration makes the mount cache a file, modifies the file through a key-value
 * client, and checks it on the mount as soon as the write has returned. Background threads use the same file
 * concurrently.
 *
 *   stale SOCKET MOUNT OTHER SECONDS KIND      MOUNT is checked; OTHER is another mount of the same server, or ""
 *
 * Prints how often the data was stale. Exits with 0 if it never was, 1 if it was, and 2 if the test could not run. The
 * result depends on thread scheduling, so all processes should share one CPU (taskset(1)).
 */
#include "kvcore/base/error.h"
#include "kvcore/rpc/message.h"

#include <dirent.h>
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/fsuid.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

enum { USER = 1000, PATH_BYTES = 512, BUSY_US = 2000 };

#define OLD "old data"
#define NEW "new data" /* same length as OLD */

static const char *socket_path, *mount, *other;
static int mount_fd; /* USER may be unable to traverse the path to the mount */

[[noreturn]] static void die(const char *what)
{
    perror(what);
    exit(2);
}

/* --- a synchronous key-value client --- */

static int key_connect(void)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    int client = socket(AF_UNIX, SOCK_STREAM, 0);
    snprintf(address.sun_path, sizeof address.sun_path, "%s", socket_path);
    if (client < 0 || connect(client, (struct sockaddr *)&address, sizeof address) != 0)
        die(socket_path);
    return client;
}

/* Sends a request and waits for its reply, which must be short: [1, 1, error, result]. Exits on error. */
static void key_call(int client, const struct kv_request *request)
{
    enum { ERROR_AT = 3, NIL = 0xc0 };
    struct buf message = {0};
    unsigned char reply[512];
    if (encode_request(&message, 1, request) < 0 || write(client, message.data, message.len) != (ssize_t)message.len ||
        read(client, reply, sizeof reply) <= ERROR_AT || reply[ERROR_AT] != NIL)
        die("a request of the key client");
    buf_close(&message);
}

static void key_set(int client, const char *key, const char *value)
{
    key_call(client,
             &(struct kv_request){.op = KV_OP_SET, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of(value)});
}

static void key_append(int client, const char *key)
{
    key_call(client,
             &(struct kv_request){.op = KV_OP_APPEND, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of("+")});
}

static void key_chmod(int client, const char *key, uint32_t mode)
{
    key_call(client,
             &(struct kv_request){
                 .op = KV_OP_SETATTR, .options = KV_OPT_MODE, .inode = kv_ref_key(bytes_of(key)), .mode = mode});
}

static void key_rename(int client, const char *key, const char *target)
{
    key_call(client, &(struct kv_request){.op = KV_OP_RENAME,
                                          .inode = kv_ref_key(bytes_of(key)),
                                          .target = kv_ref_key(bytes_of(target))});
}

/* --- the file and the background operations --- */

struct file {
    char key[32], path[PATH_BYTES], other_path[PATH_BYTES]; /* paths on MOUNT and OTHER */
    int fd;
    atomic_bool changed; /* the write has returned */
};

static struct file files[2]; /* used alternately */
static _Atomic(struct file *) current;
static atomic_int active_threads; /* number of background threads in an operation */

typedef void background_op(int client, struct file *file, unsigned iteration);

static void change_mode(int client, struct file *file, unsigned iteration)
{
    if (iteration & 1 || !other[0])
        key_chmod(client, file->key, iteration & 2 ? 0644 : 0645);
    else
        (void)!chmod(file->other_path, iteration & 2 ? 0644 : 0645);
}

static void append(int client, struct file *file, unsigned iteration)
{
    (void)iteration;
    key_append(client, file->key);
}

static void replace_data(int client, struct file *file, unsigned iteration)
{
    key_set(client, file->key, iteration & 1 ? NEW : OLD);
}

static void resize(int client, struct file *file, unsigned iteration)
{
    key_set(client, file->key, iteration % 3 ? NEW NEW : OLD);
}

static void read_here(int client, struct file *file, unsigned iteration)
{
    char data[64];
    int fd = open(file->path, O_RDONLY);
    (void)client, (void)iteration;
    for (int i = 0; i < 5 && fd >= 0; i++)
        (void)!pread(fd, data, sizeof data, 0);
    if (fd >= 0)
        close(fd);
}

static void write_here(int client, struct file *file, unsigned iteration)
{
    (void)client, (void)iteration;
    if (file->changed)
        (void)!pwrite(file->fd, NEW, strlen(NEW), 0);
}

static void stat_directory(int client, struct file *file, unsigned iteration)
{
    struct stat status;
    (void)client, (void)file, (void)iteration;
    (void)!statx(mount_fd, "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_MTIME, &(struct statx){0});
    (void)!fstat(mount_fd, &status);
}

static void create_sibling(int client, struct file *file, unsigned iteration)
{
    char key[64];
    (void)file;
    snprintf(key, sizeof key, "beside%u", iteration % 8);
    key_set(client, key, "");
    key_call(client, &(struct kv_request){.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of(key))});
}

static void *run_background(void *user)
{
    background_op *act = *(background_op **)user;
    int client = key_connect();
    for (unsigned iteration = 0;; iteration++) {
        active_threads++;
        struct file *file = current;
        if (file)
            act(client, file, iteration);
        active_threads--;
        if (!file)
            usleep(20);
    }
    return NULL;
}

static void pause_background(void)
{
    current = NULL;
    while (active_threads)
        usleep(20);
}

/* --- checks: each modifies the file and returns whether the mount is current --- */

typedef bool check_fn(int client, struct file *file);

static bool is_new(int fd)
{
    char data[64];
    return TEMP_FAILURE_RETRY(pread(fd, data, sizeof data, 0)) >= (ssize_t)strlen(NEW) &&
           memcmp(data, NEW, strlen(NEW)) == 0;
}

static bool set_and_read(int client, struct file *file)
{
    key_set(client, file->key, NEW);
    file->changed = true;
    return is_new(file->fd);
}

/* Prints each null byte as a dot. */
static void report_read(const char *data, ssize_t len)
{
    if (len < 0) {
        perror("read");
        return;
    }
    fprintf(stderr, "read %zd bytes: ", len);
    for (ssize_t i = 0; i < len; i++)
        fputc(data[i] ? data[i] : '.', stderr);
    fputc('\n', stderr);
}

static bool read_whole(int client, struct file *file)
{
    enum { READS = 20 };
    bool is_whole = true;
    (void)client;
    for (int i = 0; i < READS; i++) {
        char data[64];
        ssize_t len = pread(file->fd, data, sizeof data, 0);
        struct bytes value = bytes_make(data, len < 0 ? 0 : (size_t)len);
        if (!bytes_equal(value, bytes_of(OLD)) && !bytes_equal(value, bytes_of(NEW NEW))) {
            report_read(data, len);
            is_whole = false;
        }
        sched_yield();
    }
    return is_whole;
}

static bool set_and_open(int client, struct file *file)
{
    key_set(client, file->key, NEW);
    int fd = open(file->path, O_RDONLY);
    bool new = is_new(fd);
    close(fd);
    return new;
}

static bool set_and_seek(int client, struct file *file)
{
    key_set(client, file->key, NEW);
    return lseek(file->fd, 0, SEEK_END) >= (off_t)strlen(NEW);
}

static bool chmod_and_open(int client, struct file *file)
{
    key_chmod(client, file->key, 0600);
    setfsuid(USER);
    int fd = openat(mount_fd, file->key, O_RDONLY);
    setfsuid(0);
    if (fd >= 0)
        close(fd);
    return fd < 0;
}

/* Stops the background threads first, since a stale dentry at that point would stay stale. */
static bool move_and_stat(int client, struct file *file)
{
    char target[64];
    struct stat status;
    usleep(BUSY_US);
    pause_background();
    snprintf(target, sizeof target, "%s.moved", file->key);
    key_rename(client, file->key, target);
    return stat(file->path, &status) != 0;
}

static bool move_and_list(int client, struct file *file)
{
    char target[64];
    bool found = false;
    snprintf(target, sizeof target, "%s.moved", file->key);
    key_rename(client, file->key, target);
    DIR *dir = opendir(mount);
    for (const struct dirent *entry; dir && (entry = readdir(dir));)
        found |= strcmp(entry->d_name, target) == 0;
    if (!dir)
        die(mount);
    closedir(dir);
    key_call(client, &(struct kv_request){.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of(target))});
    return found;
}

/* The mount's own changes cause no recall. */
static bool change_here_and_stat(int client, struct file *file)
{
    enum { CHANGES = 100 };
    bool is_current = true;
    (void)client, (void)file;
    for (int i = 0; i < CHANGES; i++) {
        struct stat before, after;
        if (fstat(mount_fd, &before) != 0 ||
            (i & 1 ? unlinkat(mount_fd, "new", AT_REMOVEDIR) : mkdirat(mount_fd, "new", 0755)) != 0)
            die(mount);
        sched_yield();
        if (fstat(mount_fd, &after) != 0)
            die(mount);
        is_current &= before.st_nlink != after.st_nlink;
    }
    return is_current;
}

static const struct kind {
    const char *name, *before;
    check_fn *check;
    background_op *background[2];
    bool one_file; /* reuse the files in every iteration */
} kinds[] = {
    {"read", "", set_and_read, {change_mode, change_mode}, false},
    {"read-appended", "", set_and_read, {append, append}, false},
    {"read-same-length", OLD, set_and_read, {change_mode, change_mode}, false},
    {"read-beside-readers", "", set_and_read, {read_here, read_here}, true},
    {"read-beside-writer", "", set_and_read, {write_here, change_mode}, false},
    {"read-whole", OLD, read_whole, {resize, resize}, false},
    {"open", "", set_and_open, {change_mode, change_mode}, false},
    {"seek", "", set_and_seek, {change_mode, change_mode}, false},
    {"access", "", chmod_and_open, {replace_data, replace_data}, false},
    {"moved", "", move_and_stat, {change_mode, read_here}, false},
    {"list", "", move_and_list, {create_sibling, read_here}, false},
    {"own-directory", "", change_here_and_stat, {stat_directory, stat_directory}, true},
};

/* --- the main loop --- */

static double now_s(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Resets the file, opens it and makes the mount cache it. */
static void warm_cache(int client, struct file *file, const struct kind *kind)
{
    char data[64];
    file->changed = false;
    key_set(client, file->key, kind->before);
    setfsuid(kind->check == chmod_and_open ? USER : 0); /* the user who will run the check */
    file->fd = openat(mount_fd, file->key, kind->background[0] == write_here ? O_RDWR : O_RDONLY);
    setfsuid(0);
    if (file->fd < 0)
        die(file->path);
    (void)!pread(file->fd, data, sizeof data, 0);
}

static unsigned run(const struct kind *kind, double seconds, unsigned *ret_turns)
{
    int client = key_connect();
    unsigned stale = 0, iteration = 0;
    for (double end = now_s() + seconds; now_s() < end; iteration++) {
        struct file *file = &files[iteration & 1];
        unsigned number = kind->one_file ? iteration & 1 : iteration;
        snprintf(file->key, sizeof file->key, "file%u", number);
        snprintf(file->path, sizeof file->path, "%s/file%u", mount, number);
        snprintf(file->other_path, sizeof file->other_path, "%s/file%u", other, number);
        warm_cache(client, file, kind);
        current = file;
        stale += !kind->check(client, file);
        pause_background();
        close(file->fd);
    }
    *ret_turns = iteration;
    return stale;
}

int main(int argc, char **argv)
{
    const struct kind *kind = kinds, *end = kinds + sizeof kinds / sizeof kinds[0];
    while (argc == 6 && kind < end && strcmp(kind->name, argv[5]) != 0)
        kind++;
    if (argc != 6 || kind == end) {
        fputs("usage: stale SOCKET MOUNT OTHER SECONDS KIND\n", stderr);
        return 2;
    }
    socket_path = argv[1], mount = argv[2], other = argv[3];
    if ((mount_fd = open(mount, O_PATH)) < 0)
        die(mount);
    for (int i = 0; i < 2; i++) {
        pthread_t thread;
        if (pthread_create(&thread, NULL, run_background, (void *)(uintptr_t)&kind->background[i]))
            die("pthread_create");
    }
    unsigned turns, stale = run(kind, atof(argv[4]), &turns);
    printf("%s: stale %u times out of %u\n", kind->name, stale, turns);
    return stale > 0;
}

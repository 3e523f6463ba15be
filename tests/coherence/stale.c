/* Looks for old data on a mount after a change has returned. One file after another is made known to a mount, changed
 * by a key client, and looked at on the mount as soon as the change has returned. Other programs use the same file
 * meanwhile.
 *
 *   stale SOCKET MOUNT OTHER SECONDS KIND      MOUNT is looked at, OTHER is another mount of the same server
 *
 * Exit status 0: there was no old data; 1: there was, and the program prints how often; 2: the test could not run. The
 * result depends on which thread runs when, so all processes should share one processor (taskset(1)).
 */
#include "kvcore/base/error.h"
#include "kvcore/rpc/message.h"

#include <dirent.h>
#include <fcntl.h>
#include <pthread.h>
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
#define NEW "new data" /* of the same length */

static const char *socket_path, *mount, *other;
static int mount_fd; /* the user may not find the way to the mount */

static void __attribute__((noreturn)) give_up(const char *what)
{
    perror(what);
    exit(2);
}

/* --- a key client: one request at a time --- */

static int key_connect(void)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    int client = socket(AF_UNIX, SOCK_STREAM, 0);
    snprintf(address.sun_path, sizeof address.sun_path, "%s", socket_path);
    if (client < 0 || connect(client, (struct sockaddr *)&address, sizeof address) != 0)
        give_up(socket_path);
    return client;
}

/* Has returned when it returns. The answer is [1, 1, error, result], and short. */
static void key_ask(int client, const struct kv_request *request)
{
    enum { ERROR_AT = 3, NIL = 0xc0 };
    struct buf message = {0};
    unsigned char answer[512];
    if (encode_request(&message, 1, request) < 0 || write(client, message.data, message.len) != (ssize_t)message.len ||
        read(client, answer, sizeof answer) <= ERROR_AT || answer[ERROR_AT] != NIL)
        give_up("a request of the key client");
    buf_close(&message);
}

static void key_set(int client, const char *key, const char *value)
{
    key_ask(client,
            &(struct kv_request){.op = KV_OP_SET, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of(value)});
}

static void key_append(int client, const char *key)
{
    key_ask(client,
            &(struct kv_request){.op = KV_OP_APPEND, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of("+")});
}

static void key_chmod(int client, const char *key, uint32_t mode)
{
    key_ask(client, &(struct kv_request){
                        .op = KV_OP_SETATTR, .options = KV_OPT_MODE, .inode = kv_ref_key(bytes_of(key)), .mode = mode});
}

static void key_rename(int client, const char *key, const char *target)
{
    key_ask(client, &(struct kv_request){.op = KV_OP_RENAME,
                                         .inode = kv_ref_key(bytes_of(key)),
                                         .target = kv_ref_key(bytes_of(target))});
}

/* --- the file, and what others do with it --- */

struct file {
    char key[32], path[PATH_BYTES], elsewhere[PATH_BYTES]; /* on the mount, on the other */
    int fd;
    atomic_bool changed; /* the change has returned */
};

static struct file files[2]; /* in turn */
static _Atomic(struct file *) current;
static atomic_int at_it; /* so many others */

typedef void others(int client, struct file *file, unsigned turn);

static void change_mode(int client, struct file *file, unsigned turn)
{
    if (turn & 1)
        key_chmod(client, file->key, turn & 2 ? 0644 : 0645);
    else
        (void)!chmod(file->elsewhere, turn & 2 ? 0644 : 0645);
}

static void append(int client, struct file *file, unsigned turn)
{
    (void)turn;
    key_append(client, file->key);
}

static void replace_data(int client, struct file *file, unsigned turn)
{
    key_set(client, file->key, turn & 1 ? NEW : OLD);
}

static void read_here(int client, struct file *file, unsigned turn)
{
    char data[64];
    int fd = open(file->path, O_RDONLY);
    (void)client, (void)turn;
    for (int i = 0; i < 5 && fd >= 0; i++)
        (void)!pread(fd, data, sizeof data, 0);
    if (fd >= 0)
        close(fd);
}

static void write_here(int client, struct file *file, unsigned turn)
{
    (void)client, (void)turn;
    if (file->changed)
        (void)!pwrite(file->fd, NEW, strlen(NEW), 0);
}

static void create_beside(int client, struct file *file, unsigned turn)
{
    char key[64];
    (void)file;
    snprintf(key, sizeof key, "beside%u", turn % 8);
    key_set(client, key, "");
    key_ask(client, &(struct kv_request){.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of(key))});
}

static void *run_others(void *user)
{
    others *act = *(others **)user;
    int client = key_connect();
    for (unsigned turn = 0;; turn++) {
        at_it++;
        struct file *file = current;
        if (file)
            act(client, file, turn);
        at_it--;
        if (!file)
            usleep(20);
    }
    return NULL;
}

static void let_others_end(void)
{
    current = NULL;
    while (at_it)
        usleep(20);
}

/* --- the looks: is it new? --- */

typedef bool look(int client, struct file *file);

static bool is_new(int fd)
{
    char data[64];
    return pread(fd, data, sizeof data, 0) >= (ssize_t)strlen(NEW) && memcmp(data, NEW, strlen(NEW)) == 0;
}

static bool set_and_read(int client, struct file *file)
{
    key_set(client, file->key, NEW);
    file->changed = true;
    return is_new(file->fd);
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

/* When all are quiet: what is wrong then stays wrong. */
static bool move_and_stat(int client, struct file *file)
{
    char target[64];
    struct stat status;
    usleep(BUSY_US);
    let_others_end();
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
        give_up(mount);
    closedir(dir);
    key_ask(client, &(struct kv_request){.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of(target))});
    return found;
}

static const struct kind {
    const char *name, *before;
    look *look;
    others *others[2];
    bool one_file; /* for all turns */
} kinds[] = {
    {"read", "", set_and_read, {change_mode, change_mode}, false},
    {"read-appended", "", set_and_read, {append, append}, false},
    {"read-same-length", OLD, set_and_read, {change_mode, change_mode}, false},
    {"read-beside-readers", "", set_and_read, {read_here, read_here}, true},
    {"read-beside-writer", "", set_and_read, {write_here, change_mode}, false},
    {"open", "", set_and_open, {change_mode, change_mode}, false},
    {"seek", "", set_and_seek, {change_mode, change_mode}, false},
    {"access", "", chmod_and_open, {replace_data, replace_data}, false},
    {"moved", "", move_and_stat, {change_mode, read_here}, false},
    {"list", "", move_and_list, {create_beside, read_here}, false},
};

/* --- */

static double now_s(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* The mount knows it as it is now. */
static void make_known(int client, struct file *file, const struct kind *kind)
{
    char data[64];
    file->changed = false;
    key_set(client, file->key, kind->before);
    setfsuid(kind->look == chmod_and_open ? USER : 0); /* who will look */
    file->fd = openat(mount_fd, file->key, kind->others[0] == write_here ? O_RDWR : O_RDONLY);
    setfsuid(0);
    if (file->fd < 0)
        give_up(file->path);
    (void)!pread(file->fd, data, sizeof data, 0);
}

static unsigned run(const struct kind *kind, double seconds, unsigned *ret_turns)
{
    int client = key_connect();
    unsigned stale = 0, turn = 0;
    for (double end = now_s() + seconds; now_s() < end; turn++) {
        struct file *file = &files[turn & 1];
        unsigned number = kind->one_file ? turn & 1 : turn;
        snprintf(file->key, sizeof file->key, "file%u", number);
        snprintf(file->path, sizeof file->path, "%s/file%u", mount, number);
        snprintf(file->elsewhere, sizeof file->elsewhere, "%s/file%u", other, number);
        make_known(client, file, kind);
        current = file;
        stale += !kind->look(client, file);
        let_others_end();
        close(file->fd);
    }
    *ret_turns = turn;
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
        give_up(mount);
    for (int i = 0; i < 2; i++) {
        pthread_t thread;
        if (pthread_create(&thread, NULL, run_others, (void *)(uintptr_t)&kind->others[i]))
            give_up("pthread_create");
    }
    unsigned turns, stale = run(kind, atof(argv[4]), &turns);
    printf("%s: the old was shown %u times of %u\n", kind->name, stale, turns);
    return stale > 0;
}

/* fsload: the file system workloads of `make bench`. Runs one workload in a directory and prints the time per operation
 * in microseconds, as a bare number.
 *
 *   fsload DIR LOAD COUNT [OTHER]
 *
 *   create    create, write 4 KiB and close COUNT new files, which `unlink` removes
 *   stat      lstat each file; for a cold run, the caller drops the kernel's caches first
 *   read      open, read 4 KiB and close each file
 *   rename    rename each file and rename it back
 *   unlink    unlink each file
 *   many      create COUNT empty files; prints the time per file in the first and in the last tenth, each as the
 *             median of ten batches
 *   list      readdir; one operation is one entry
 *   list-l    readdir, and lstat each entry
 *   create4   four processes each create and remove COUNT / 4 files in a directory of their own
 *   seqwrite  write a file of COUNT MiB in 1 MiB blocks; one operation is one MiB
 *   seqread   read that file in 1 MiB blocks
 *   randwrite, randread   access 4 KiB at a random offset of that file, COUNT * 16 times
 *   exchange  write a small file and read it through OTHER, another mount of the same directory
 *   lock      flock and unlock a file
 *   loopback  two TCP round trips of one byte between two processes; does not use DIR
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK = 4096, MIB = 1 << 20 };

static char block[MIB];
static const char *other;

static double now_us(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec * 1e6 + (double)now.tv_nsec / 1e3;
}

static void require(int ok, const char *what)
{
    if (ok)
        return;
    perror(what);
    exit(1);
}

static const char *name_of(const char *prefix, long i)
{
    static char name[64];
    snprintf(name, sizeof name, "%s%06ld", prefix, i);
    return name;
}

static long create(long count)
{
    for (long i = 0; i < count; i++) {
        int fd = open(name_of("f", i), O_CREAT | O_EXCL | O_WRONLY, 0644);
        require(fd >= 0, "create");
        require(write(fd, block, BLOCK) == BLOCK, "write");
        require(close(fd) == 0, "close");
    }
    return count;
}

static int compare_doubles(const void *a, const void *b)
{
    double left = *(const double *)a, right = *(const double *)b;
    return (left > right) - (left < right);
}

/* Prints its own results, and returns 0 so that main prints none. */
static long many(long count)
{
    enum { BATCHES = 100, TENTH = BATCHES / 10 };
    double took[BATCHES];
    for (int batch = 0; batch < BATCHES; batch++) {
        double start = now_us();
        for (long i = count * batch / BATCHES; i < count * (batch + 1) / BATCHES; i++) {
            int fd = open(name_of("f", i), O_CREAT | O_EXCL | O_WRONLY, 0644);
            require(fd >= 0, "create");
            close(fd);
        }
        took[batch] = (now_us() - start) * BATCHES / (double)count;
    }
    qsort(took, TENTH, sizeof *took, compare_doubles);
    qsort(took + BATCHES - TENTH, TENTH, sizeof *took, compare_doubles);
    printf("%.3f %.3f\n", took[TENTH / 2], took[BATCHES - TENTH / 2]);
    return 0;
}

static long do_stat(long count)
{
    struct stat st;
    for (long i = 0; i < count; i++)
        require(lstat(name_of("f", i), &st) == 0, "lstat");
    return count;
}

static long do_read(long count)
{
    for (long i = 0; i < count; i++) {
        int fd = open(name_of("f", i), O_RDONLY);
        require(fd >= 0, "open");
        require(read(fd, block, BLOCK) == BLOCK, "read");
        close(fd);
    }
    return count;
}

static long do_rename(long count)
{
    char from[64];
    for (int back = 0; back < 2; back++)
        for (long i = 0; i < count; i++) {
            snprintf(from, sizeof from, "%s", name_of(back ? "g" : "f", i));
            require(rename(from, name_of(back ? "f" : "g", i)) == 0, "rename");
        }
    return 2 * count;
}

static long do_unlink(long count)
{
    for (long i = 0; i < count; i++)
        require(unlink(name_of("f", i)) == 0, "unlink");
    return count;
}

static long list(int with_stat)
{
    struct stat st;
    long entries = 0;
    DIR *dir = opendir(".");
    require(dir != NULL, "opendir");
    for (struct dirent *entry; (entry = readdir(dir)); entries++)
        if (with_stat)
            require(lstat(entry->d_name, &st) == 0, "lstat");
    closedir(dir);
    return entries;
}

static long do_list(long count) { return (void)count, list(0); }
static long do_list_l(long count) { return (void)count, list(1); }

static long create4(long count)
{
    for (int child = 0; child < 4; child++) {
        if (fork() > 0)
            continue;
        char dir[16];
        snprintf(dir, sizeof dir, "p%d", child);
        require(mkdir(dir, 0755) == 0 && chdir(dir) == 0, "mkdir");
        create(count / 4);
        do_unlink(count / 4);
        require(chdir("..") == 0 && rmdir(dir) == 0, "rmdir");
        _exit(0);
    }
    for (int status; wait(&status) > 0;)
        require(status == 0, "child");
    return count;
}

static long seq(long count, int flags)
{
    int fd = open("big", flags, 0644);
    require(fd >= 0, "open");
    for (long i = 0; i < count; i++)
        require((flags == O_RDONLY ? read(fd, block, MIB) : write(fd, block, MIB)) == MIB, "1 MiB");
    require(close(fd) == 0, "close");
    return count;
}

static long seqwrite(long count) { return seq(count, O_CREAT | O_WRONLY | O_TRUNC); }
static long seqread(long count) { return seq(count, O_RDONLY); }

static long at_random(long count, int writing)
{
    unsigned state = 12345;
    int fd = open("big", O_RDWR);
    require(fd >= 0, "open");
    for (long i = 0; i < count * 16; i++) {
        state = state * 1664525u + 1013904223u;
        off_t at = (off_t)(state >> 4) % (count * MIB / BLOCK) * BLOCK;
        require((writing ? pwrite(fd, block, BLOCK, at) : pread(fd, block, BLOCK, at)) == BLOCK, "4 KiB");
    }
    close(fd);
    return count * 16;
}

static long randwrite(long count) { return at_random(count, 1); }
static long randread(long count) { return at_random(count, 0); }

static long exchange(long count)
{
    char path[4096], written[32], found[32];
    snprintf(path, sizeof path, "%s/said", other);
    for (long i = 0; i < count; i++) {
        ssize_t len = snprintf(written, sizeof written, "%ld", i);
        int fd = open("said", O_CREAT | O_TRUNC | O_WRONLY, 0644);
        require(fd >= 0 && write(fd, written, (size_t)len) == len && close(fd) == 0, "write");
        fd = open(path, O_RDONLY);
        require(fd >= 0 && read(fd, found, sizeof found) == len && close(fd) == 0, "read");
        errno = ESTALE;
        require(memcmp(written, found, (size_t)len) == 0, "stale read");
    }
    return count;
}

static long lock(long count)
{
    int fd = open("lock", O_CREAT | O_RDWR, 0644);
    require(fd >= 0, "open");
    for (long i = 0; i < count; i++)
        require(flock(fd, LOCK_EX) == 0 && flock(fd, LOCK_UN) == 0, "flock");
    close(fd);
    return count;
}

static void nodelay(int fd)
{
    int yes = 1;
    require(fd >= 0 && setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes) == 0, "socket");
}

static long loopback(long count)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0), fd = socket(AF_INET, SOCK_STREAM, 0);
    require(bind(listener, (struct sockaddr *)&address, len) == 0 && listen(listener, 1) == 0, "listen");
    require(getsockname(listener, (struct sockaddr *)&address, &len) == 0, "getsockname");
    if (fork() == 0) {
        int peer = accept(listener, NULL, NULL);
        close(fd);
        nodelay(peer);
        while (read(peer, block, 1) == 1)
            require(write(peer, block, 1) == 1, "write");
        _exit(0);
    }
    require(connect(fd, (struct sockaddr *)&address, len) == 0, "connect");
    nodelay(fd);
    for (long i = 0; i < 2 * count; i++)
        require(write(fd, block, 1) == 1 && read(fd, block, 1) == 1, "a byte");
    close(fd);
    close(listener);
    wait(NULL);
    return count;
}

int main(int argc, char **argv)
{
    static const struct {
        const char *name;
        long (*run)(long count);
    } loads[] = {{"create", create},     {"stat", do_stat},      {"read", do_read},     {"rename", do_rename},
                 {"unlink", do_unlink},  {"list", do_list},      {"list-l", do_list_l}, {"create4", create4},
                 {"many", many},         {"seqwrite", seqwrite}, {"seqread", seqread},  {"randwrite", randwrite},
                 {"randread", randread}, {"exchange", exchange}, {"lock", lock},        {"loopback", loopback}};
    if (argc != 4 && argc != 5)
        return fprintf(stderr, "usage: fsload DIR LOAD COUNT [OTHER]\n"), 2;
    other = argc == 5 ? argv[4] : ".";
    require(chdir(argv[1]) == 0, argv[1]);
    memset(block, 'x', sizeof block);
    for (size_t i = 0; i < sizeof loads / sizeof loads[0]; i++)
        if (strcmp(loads[i].name, argv[2]) == 0) {
            double start = now_us();
            long done = loads[i].run(atol(argv[3]));
            if (done)
                printf("%.3f\n", (now_us() - start) / (double)done);
            return 0;
        }
    return fprintf(stderr, "fsload: there is no load '%s'\n", argv[2]), 2;
}

/* slowdisk: the image of a slow disk, for a loop device. Mounts itself on a regular file, and keeps its blocks in
 * memory.
 *
 *   slowdisk FILE SIZE_MIB MB_PER_S FLUSH_MS
 *
 * The disk serves one request at a time, in the order of arrival, as a cloud volume does at its limit. A small write
 * therefore waits for all large ones that were submitted before it. The disk starts at full speed. SIGUSR1 applies the
 * limits, and SIGUSR2 lifts them. The program prints a line once it is mounted, and exits when the file is unmounted
 * and closed.
 *
 * Rejected: a cgroup's limit on a device. In version 1 it misses the process's buffered writes, and in version 2 it
 * lets the file system's journal overtake them.
 */
#define FUSE_USE_VERSION 312
#include <errno.h>
#include <fuse.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

enum {
    BLOCK_BYTES = 4096,
    NS_PER_S = 1000000000,
    NS_PER_MS = 1000000,
    /* A transfer may use this much of the time before it, so that waiting for a CPU does not lower the disk's rate. */
    CREDIT_NS = 20 * NS_PER_MS,
};

/* A block that repeats one byte takes no memory, so a load of such data can fill large disks. */
struct block {
    char *data; /* NULL if all bytes equal `fill` */
    char fill;
};

struct image {
    struct block *blocks;
    size_t bytes;
    int64_t mb_per_s, flush_ns;
    int64_t busy_until_ns;
};

static volatile sig_atomic_t is_limited;

static void on_signal(int number) { is_limited = number == SIGUSR1; }

static struct image *current_image(void) { return fuse_get_context()->private_data; }

/* --- time --- */

static int64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

static void stay_busy(struct image *image, int64_t start_ns, int64_t duration_ns)
{
    if (!is_limited)
        return;

    image->busy_until_ns = MAX(image->busy_until_ns, start_ns) + duration_ns;
    const struct timespec end = {image->busy_until_ns / NS_PER_S, image->busy_until_ns % NS_PER_S};
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL);
}

static void wait_for_transfer(struct image *image, size_t bytes)
{
    stay_busy(image, now_ns() - CREDIT_NS, (int64_t)bytes * 1000 / image->mb_per_s);
}

/* --- blocks --- */

static void block_read(const struct block *block, size_t offset, size_t bytes, char *out)
{
    if (block->data)
        memcpy(out, block->data + offset, bytes);
    else
        memset(out, block->fill, bytes);
}

static int block_write(struct block *block, size_t offset, size_t bytes, const char *data)
{
    if (bytes == BLOCK_BYTES && memcmp(data, data + 1, BLOCK_BYTES - 1) == 0) {
        free(block->data);
        *block = (struct block){.fill = data[0]};
        return 0;
    }

    if (!block->data) {
        block->data = malloc(BLOCK_BYTES);
        if (!block->data)
            return -ENOMEM;
        memset(block->data, block->fill, BLOCK_BYTES);
    }
    memcpy(block->data + offset, data, bytes);
    return 0;
}

/* --- FUSE operations --- */

static void *on_init(struct fuse_conn_info *conn, struct fuse_config *config)
{
    (void)conn;
    config->direct_io = true; /* a page cache below the loop device would hide the disk's speed */
    puts("ready");
    fflush(stdout);
    return current_image();
}

static int on_getattr(const char *path, struct stat *ret_stat, struct fuse_file_info *file)
{
    (void)path, (void)file;
    *ret_stat = (struct stat){.st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = (off_t)current_image()->bytes};
    return 0;
}

static int on_read(const char *path, char *out, size_t bytes, off_t offset, struct fuse_file_info *file)
{
    (void)path, (void)file;
    struct image *image = current_image();
    size_t start = MIN((size_t)offset, image->bytes), end = MIN(start + bytes, image->bytes);

    for (size_t at = start, part; at < end; at += part) {
        part = MIN(BLOCK_BYTES - at % BLOCK_BYTES, end - at);
        block_read(&image->blocks[at / BLOCK_BYTES], at % BLOCK_BYTES, part, out + (at - start));
    }

    wait_for_transfer(image, end - start);
    return (int)(end - start);
}

static int on_write(const char *path, const char *data, size_t bytes, off_t offset, struct fuse_file_info *file)
{
    (void)path, (void)file;
    struct image *image = current_image();
    size_t start = (size_t)offset, end = start + bytes;
    if (end > image->bytes)
        return -ENOSPC;

    for (size_t at = start, part; at < end; at += part) {
        part = MIN(BLOCK_BYTES - at % BLOCK_BYTES, end - at);
        int rc = block_write(&image->blocks[at / BLOCK_BYTES], at % BLOCK_BYTES, part, data + (at - start));
        if (rc < 0)
            return rc;
    }

    wait_for_transfer(image, bytes);
    return (int)bytes;
}

/* The loop device turns a flush into an fsync of its image. */
static int on_fsync(const char *path, int is_datasync, struct fuse_file_info *file)
{
    (void)path, (void)is_datasync, (void)file;
    struct image *image = current_image();
    stay_busy(image, now_ns(), image->flush_ns);
    return 0;
}

int main(int argc, char **argv)
{
    if (argc != 5 || atoi(argv[2]) <= 0 || atoi(argv[3]) <= 0) {
        fprintf(stderr, "usage: slowdisk FILE SIZE_MIB MB_PER_S FLUSH_MS\n");
        return 2;
    }

    static struct image image;
    image.bytes = (size_t)atoi(argv[2]) << 20;
    image.mb_per_s = atoi(argv[3]);
    image.flush_ns = (int64_t)atoi(argv[4]) * NS_PER_MS;
    image.blocks = calloc(image.bytes / BLOCK_BYTES, sizeof *image.blocks);
    if (!image.blocks) {
        perror("slowdisk");
        return 1;
    }

    signal(SIGUSR1, on_signal);
    signal(SIGUSR2, on_signal);
    const struct fuse_operations operations = {
        .init = on_init, .getattr = on_getattr, .read = on_read, .write = on_write, .fsync = on_fsync};
    char *arguments[] = {argv[0], "-f", "-s", argv[1], NULL}; /* in the foreground, and with one thread */
    return fuse_main(4, arguments, &operations, &image);
}

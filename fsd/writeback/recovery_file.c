#include "fsd/writeback/recovery_file.h"

#include "fsd/host/mountpoint.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/message.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

/* A relative TMPDIR is ignored, because a mount in the background has changed its working directory. */
static const char *find_directory(void)
{
    const char *directory = secure_getenv("TMPDIR");
    return directory && directory[0] == '/' ? directory : "/var/tmp";
}

static int create_in(const char *directory, char ret_path[PATH_MAX])
{
    snprintf(ret_path, PATH_MAX, "%s/kvfs-unwritten-XXXXXX", directory);
    int fd = mkostemp(ret_path, O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

int recovery_file_create(char ret_path[PATH_MAX]) { return create_in(find_directory(), ret_path); }

struct sync_job {
    uv_work_t work;             /* must be first */
    struct recovery_file *file; /* may be NULL */
    char path[PATH_MAX];
};

static void work_sync(uv_work_t *work)
{
    const char *path = ((struct sync_job *)work)->path;
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0 ? errno != ENOENT : fsync(fd) < 0) /* the operator may have removed the file */
        log_error("cannot sync %s: %s", path, error_text(-errno));
    if (fd >= 0)
        close(fd);
}

static void on_synced(uv_work_t *work, int status)
{
    struct recovery_file *file = ((struct sync_job *)work)->file;
    (void)status;
    if (file)
        file->sync_count--;
    free(work);
}

/* Takes a path, because jobs that wait for a slow disk could otherwise use up the descriptors. */
static void start_sync(uv_loop_t *loop, const char *path, struct recovery_file *file)
{
    struct sync_job *job = malloc(sizeof *job);
    if (!job) {
        log_error("cannot sync %s: %s", path, error_text(-ENOMEM));
        return;
    }
    snprintf(job->path, sizeof job->path, "%s", path);
    job->file = file;
    if (file)
        file->sync_count++;
    CHECK(uv_queue_work(loop, &job->work, work_sync, on_synced) == 0);
}

void recovery_file_sync(uv_loop_t *loop, const char *path) { start_sync(loop, path, NULL); }

/* The event loop would deadlock if it accessed its own mount. */
static int create(struct recovery_file *file)
{
    const char *directory = find_directory();
    if (mountpoint_contains(file->mountpoint, directory, NULL))
        directory = mountpoint_contains(file->mountpoint, "/var/tmp", NULL) ? "/tmp" : "/var/tmp";
    file->fd = create_in(directory, file->path);
    file->is_open = file->fd >= 0;
    return file->is_open ? 0 : file->fd;
}

static void close_descriptor(struct recovery_file *file)
{
    close(file->fd);
    *file = (struct recovery_file){.mountpoint = file->mountpoint, .sync_count = file->sync_count};
}

static void close_if_removed(struct recovery_file *file)
{
    struct stat status;
    if (file->is_open && (stat(file->path, &status) < 0 || status.st_size != file->size))
        close_descriptor(file);
}

static int write_message(struct recovery_file *file, struct bytes message)
{
    for (size_t done = 0; done < message.len;) {
        ssize_t len = pwrite(file->fd, message.data + done, message.len - done, file->size + (off_t)done);
        if (len < 0) {
            int error = -errno;
            return ftruncate(file->fd, file->size) < 0 ? -errno : error;
        }
        done += (size_t)len;
    }
    file->size += (off_t)message.len;
    return 0;
}

int recovery_file_append(struct recovery_file *file, uint32_t number, const struct kv_request *request)
{
    struct buf message = {0};
    close_if_removed(file);
    bool was_full = file->size >= RECOVERY_FILE_FULL_BYTES;
    int rc = file->is_open ? 0 : create(file);
    if (rc == 0)
        rc = encode_request(&message, number, request);
    if (rc == 0)
        rc = write_message(file, buf_bytes(&message));
    buf_close(&message);
    if (!was_full && file->size >= RECOVERY_FILE_FULL_BYTES)
        log_warning("%s has reached its size limit; the mount buffers no changes until that file is moved or removed",
                    file->path);
    return rc;
}

bool recovery_file_is_full(struct recovery_file *file)
{
    if (file->size >= RECOVERY_FILE_FULL_BYTES)
        close_if_removed(file);
    return file->size >= RECOVERY_FILE_FULL_BYTES;
}

void recovery_file_close(struct recovery_file *file, uv_loop_t *loop)
{
    if (!file->is_open)
        return;
    start_sync(loop, file->path, file);
    close_descriptor(file);
}

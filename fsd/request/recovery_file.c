#include "fsd/request/recovery_file.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/message.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

/* A relative TMPDIR is ignored, because a mount in the background has changed its working directory. */
int recovery_file_create(char ret_path[PATH_MAX])
{
    const char *directory = secure_getenv("TMPDIR");
    snprintf(ret_path, PATH_MAX, "%s/kvfs-unwritten-XXXXXX", directory && directory[0] == '/' ? directory : "/var/tmp");
    int fd = mkostemp(ret_path, O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static int create(struct recovery_file *file)
{
    int fd = recovery_file_create(file->path);
    if (fd < 0)
        return fd;
    file->stream = fdopen(fd, "w");
    if (!file->stream)
        close(fd);
    return file->stream ? 0 : -ENOMEM;
}

static void fail(struct recovery_file *file, int error)
{
    file->error = error;
    log_error("cannot save buffered changes in %s: %s", file->path, error_text(error));
}

void recovery_file_append(struct recovery_file *file, uint32_t number, const struct kv_request *request)
{
    struct buf message = {0};
    if (file->error)
        return;
    int rc = file->stream ? 0 : create(file);
    if (rc == 0)
        rc = encode_request(&message, number, request);
    if (rc == 0 && (fwrite(message.data, message.len, 1, file->stream) != 1 || fflush(file->stream) != 0))
        rc = -errno;
    if (rc < 0)
        fail(file, rc);
    buf_close(&message);
}

void recovery_file_close(struct recovery_file *file)
{
    if (!file->stream)
        return;
    if (fsync(fileno(file->stream)) < 0)
        fail(file, -errno);
    fclose(file->stream);
    file->stream = NULL;
}

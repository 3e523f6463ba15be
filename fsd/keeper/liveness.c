#include "fsd/keeper/liveness.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

struct watch {
    pthread_mutex_t *mutex;
    int socket;
};

static pthread_mutex_t *map(int memfd)
{
    if (ftruncate(memfd, sizeof(pthread_mutex_t)) < 0)
        return MAP_FAILED;
    return mmap(NULL, sizeof(pthread_mutex_t), PROT_READ | PROT_WRITE, MAP_SHARED, memfd, 0);
}

int liveness_create(void)
{
    pthread_mutexattr_t attributes;
    int fd = memfd_create("kvfs-liveness", MFD_CLOEXEC);
    pthread_mutex_t *mutex = fd < 0 ? MAP_FAILED : map(fd);
    if (mutex == MAP_FAILED) {
        int rc = -errno;
        close(fd);
        return rc;
    }
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    pthread_mutex_init(mutex, &attributes);
    pthread_mutex_lock(mutex);
    return fd;
}

static void watch_free(struct watch *watch)
{
    if (watch->mutex != MAP_FAILED)
        munmap(watch->mutex, sizeof(pthread_mutex_t));
    close(watch->socket);
    free(watch);
}

static void *await_holder(void *user)
{
    struct watch *watch = user;
    if (pthread_mutex_lock(watch->mutex) == EOWNERDEAD)
        shutdown(watch->socket, SHUT_RD);
    pthread_mutex_unlock(watch->mutex);
    watch_free(watch);
    return NULL;
}

int liveness_watch(int memfd, int socket)
{
    pthread_t thread;
    struct watch *watch = malloc(sizeof *watch);
    if (!watch)
        return -ENOMEM;
    *watch = (struct watch){map(memfd), fcntl(socket, F_DUPFD_CLOEXEC, 0)};
    int rc =
        watch->mutex == MAP_FAILED || watch->socket < 0 ? -errno : -pthread_create(&thread, NULL, await_holder, watch);
    if (rc == 0)
        return -pthread_detach(thread);
    watch_free(watch);
    return rc;
}

/* An LD_PRELOAD library with which SIGUSR2 starts a thread that looks up $KV_BLOCKED_PATH. Once the daemon has read
 * that request, the thread cannot exit without the reply, like a notification that waits for a page.
 *
 * SIGUSR1 starts a thread that crashes in the way that $BLOCKED_THREAD_CRASH names: overflow, abort, or unhandled,
 * which is an invalid access with all signals blocked. A core dump goes to $BLOCKED_THREAD_CORE_DIR.
 */
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void *look_up(void *path) { return access(path, F_OK) == 0 ? path : NULL; }

static size_t recurse(size_t depth)
{
    volatile char frame[1024] = {1};
    return depth ? recurse(depth - 1) + (size_t)frame[0] : 0;
}

static void *crash(void *kind)
{
    sigset_t all;
    char *volatile invalid = NULL;
    const char *core_dir = getenv("BLOCKED_THREAD_CORE_DIR");
    if (core_dir && chdir(core_dir) != 0)
        return NULL;
    if (strcmp(kind, "overflow") == 0)
        return (void *)recurse((size_t)-1);
    if (strcmp(kind, "abort") == 0)
        abort();
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, NULL);
    *invalid = 0;
    return NULL;
}

static void on_signal(int number)
{
    pthread_t thread;
    if (number == SIGUSR1)
        pthread_create(&thread, NULL, crash, getenv("BLOCKED_THREAD_CRASH"));
    else
        pthread_create(&thread, NULL, look_up, getenv("KV_BLOCKED_PATH"));
}

static void __attribute__((constructor)) install(void)
{
    signal(SIGUSR1, on_signal);
    signal(SIGUSR2, on_signal);
}

/* An LD_PRELOAD library with which SIGUSR2 starts a thread that looks up $BLOCKED_THREAD_PATH. Once the daemon has read
 * that request, the thread cannot exit without the reply, like a notification that waits for a page.
 */
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

static void *look_up(void *path) { return access(path, F_OK) == 0 ? path : NULL; }

static void on_signal(int number)
{
    pthread_t thread;
    (void)number;
    pthread_create(&thread, NULL, look_up, getenv("BLOCKED_THREAD_PATH"));
}

static void __attribute__((constructor)) install(void) { signal(SIGUSR2, on_signal); }

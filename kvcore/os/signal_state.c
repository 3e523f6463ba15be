#include "kvcore/os/signal_state.h"

#include <signal.h>
#include <stddef.h>

bool signal_is_ignored(int number)
{
    struct sigaction action;
    return sigaction(number, NULL, &action) == 0 && action.sa_handler == SIG_IGN;
}

/* libuv restores the default action when a signal's last handle closes, and any thread could receive the signal before
 * it is ignored. A second handle, on a loop that never runs, prevents that. */
static void keep_handled(const uv_signal_t *handle)
{
    static uv_loop_t loop;
    static uv_signal_t spares[NSIG];
    static bool has_loop;
    uv_signal_t *spare = &spares[handle->signum];
    has_loop = has_loop || uv_loop_init(&loop) == 0;
    if (has_loop && !spare->loop && uv_signal_init(&loop, spare) == 0)
        uv_signal_start(spare, handle->signal_cb, handle->signum);
}

void signal_close_and_ignore(uv_signal_t *handle)
{
    int number = handle->signum;
    if (number)
        keep_handled(handle);
    uv_close((uv_handle_t *)handle, NULL);
    if (number)
        signal(number, SIG_IGN);
}

#include "kvcore/client/link/responsiveness.h"

void responsiveness_start(struct responsiveness *state, int64_t now_ms)
{
    state->has_received = state->pinged = state->is_suspect = false;
    state->stall.progress_ms = now_ms;
    state->check_due_ms = now_ms + state->interval_ms;
}

struct responsiveness_actions responsiveness_check(struct responsiveness *state,
                                                   const struct responsiveness_input *input, int64_t now_ms)
{
    struct responsiveness_actions actions = {0};
    bool has_received = state->has_received;
    state->has_received = false;
    if (has_received || input->is_transferring)
        state->stall.progress_ms = now_ms;
    /* The longer interval after a successful ping limits the pings during a long-running request. */
    int64_t wait_ms = has_received && state->pinged ? PING_AFTER_MS : state->interval_ms;
    state->check_due_ms = input->holds_leases || input->is_waiting ? now_ms + wait_ms : 0;
    bool is_overdue = !has_received && state->check_due_ms;
    if (is_overdue && state->pinged && !state->is_suspect)
        state->is_suspect = actions.start_polling = true;
    else if (!is_overdue && state->is_suspect)
        actions.stop_polling = responsiveness_clear_suspect(state, input->lacks_lease);
    else if (has_received)
        state->pinged = false;
    actions.ping = !state->pinged && (is_overdue || input->holds_leases);
    state->pinged |= actions.ping;
    return actions;
}

bool responsiveness_clear_suspect(struct responsiveness *state, bool lacks_lease)
{
    state->pinged = false;
    state->is_suspect = lacks_lease;
    return !state->is_suspect;
}

/* A daemon's connection to its keeper. All of the daemon's I/O for a restart is here, so that a simulator can replace
 * it. If `kvfs --keeper` dies, the link gives the mount to the next keeper on the same path.
 */
#ifndef KV_FSD_KEEPER_KEEPER_LINK_H
#define KV_FSD_KEEPER_KEEPER_LINK_H

#include "fsd/keeper/keeper_message.h"
#include "kvcore/base/errmsg.h"

#include <uv.h>

struct keeper_link {
    /* The owner sets the first group of fields. */
    int fd;           /* negative while there is no keeper */
    const char *path; /* NULL if the keeper is the parent */
    void (*on_message)(struct keeper_link *link, enum keeper_message_type type);
    struct keeper_message mount; /* the keeper's offer, and later this daemon's KEEPER_MOUNTED */

    int liveness_fd, stat_fd; /* see liveness.h */
    uv_poll_t poll;
    uv_timer_t timer;
};

/* Waits for a keeper on `path` for up to timeout_ms, and stores its offer. Blocks. Call it in the main thread. A
 * crash uses the link until crash_set_callback(NULL, NULL). */
int keeper_link_open(struct keeper_link *link, uint32_t timeout_ms, struct errmsg *errmsg);
/* Accepts the offer, and blocks until the predecessor has stopped serving. */
int keeper_link_accept(struct keeper_link *link, uint32_t flags, uint32_t timeout_ms, struct errmsg *errmsg);
/* Starts to call on_message. The loss of the keeper counts as a KEEPER_CANCEL. */
void keeper_link_start(struct keeper_link *link, uv_loop_t *loop);
/* Adds the descriptors that belong to the type. `text` may be NULL. */
void keeper_link_send(struct keeper_link *link, enum keeper_message_type type, const char *text);
/* Closes the handles. The socket stays open until the process exits. */
void keeper_link_close(struct keeper_link *link);
/* Exits without ending the mount or the session. */
[[noreturn]] void keeper_link_exit(int status);

#endif

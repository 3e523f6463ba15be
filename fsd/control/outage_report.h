/* Reports why a mount's requests wait or fail, and what to do about it. The log, .kvfs/stats and /readyz all get this
 * one message.
 *
 * The message is logged whenever it changes. A cause can alternate for hours, as a timeout does with "no route to
 * host", so only a burst of changes is logged at once. After that, the latest message is logged every few seconds.
 */
#ifndef KV_FSD_CONTROL_OUTAGE_REPORT_H
#define KV_FSD_CONTROL_OUTAGE_REPORT_H

#include "kvcore/base/errmsg.h"

#include <stdint.h>

struct client;

/* A zeroed struct is ready for use. */
struct outage_report {
    bool is_soft; /* requests time out */
    /* For an embedded store, otherwise NULL. Sets the reason only if it returns false. */
    bool (*is_store_ready)(void *store, struct errmsg *reason);
    void *store;
    /* The fields below are private. */
    uint64_t logged_hash; /* of the last message that was logged, or 0 if the log shows no outage */
    int64_t next_line_ms; /* when the next line would be due at the steady rate */
};

/* Sets the message, which is empty if all shards work, and logs it if it is new. Returns whether no shard works. Call
 * this at least once a second if there is a server. `client` may be NULL. */
bool outage_report_update(struct outage_report *report, const struct client *client, struct errmsg *ret_message);

/* Logs that a shard is connected. That line ends the outage in the log, unless another shard still fails. */
void outage_report_on_connect(struct outage_report *report, const struct client *client, const char *text);

#endif

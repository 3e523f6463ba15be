/* The requests of one client from submit to reply: waiting, in flight, or ended.
 *
 * A request gets its message id when it is submitted and keeps that id when it is sent again over a new connection, so
 * that the server can recognize it. The id combines the request's slot in a table with a generation that counts the
 * slot's uses. So the request of an answer is found by one lookup, and an answer to an earlier use of the slot does not
 * match.
 *
 *    id:  [ generation, 16 bits, never 0 | slot, 16 bits ]
 *
 * After 65535 uses of a slot the generations begin again. From then on a change bears its round as well, so that the
 * server never takes it for one before.
 *
 * A request may be given up (deadline, cancel) after it was sent. It then stays in the table, without its call, until
 * its answer comes or the connection ends. Otherwise the answer would look like one to a request that never was.
 *
 * The encoded bytes are kept until the answer. They are sent again after a broken connection if the operation has the
 * flag I, and in a `lasting` session for changes (flag W), whose answers the server remembers. And any request may turn
 * out to belong to another shard, if the node has just joined a cluster.
 * Slots are never freed, but their bytes are. Beyond the bounds CLIENT_REQUESTS_MAX and CLIENT_HELD_BYTES_MAX a request
 * is refused with KV_BUSY.
 */
#ifndef KV_CLIENT_PENDING_H
#define KV_CLIENT_PENDING_H

#include "kvcore/base/buf.h"
#include "kvcore/client/link/stall.h"
#include "kvcore/rpc/backend.h"

#include <sys/queue.h>

enum pending_place {
    PENDING_NOWHERE, /* answered, or given up before it was sent */
    PENDING_WAITING, /* not sent yet */
    PENDING_SENT,    /* sent, the answer has not come */
};

struct pending {
    uint32_t id;
    uint32_t round; /* how often the generations of this slot have been used up */
    uint64_t options;
    enum kv_op op;
    enum pending_place place;
    bool ending;          /* the call ends with `code` as soon as callbacks may fire */
    bool was_sent;        /* with `ending`: the request was in flight when it ended */
    bool was_tried;       /* the request was sent over a connection that broke */
    bool withdrawn;       /* the caller no longer wants the request to be carried out */
    bool excused;         /* the deadline is suspended: the server has the request and may take its time */
    int code;             /* with `ending`: the error for the call */
    struct kv_call *call; /* NULL: the caller gave up and has been told */
    int64_t deadline_ms;  /* 0: none */
    struct buf frame;
    TAILQ_ENTRY(pending) queue; /* in the table's list `free`, `waiting` or `sent` */
    TAILQ_ENTRY(pending) by_deadline;
    TAILQ_ENTRY(pending) by_ending;
};

TAILQ_HEAD(pending_list, pending);

struct pending_table {
    bool rounds;  /* the server takes the option `round` */
    bool lasting; /* the server recognizes a request that is sent again; set before the first request */
    struct pending **slots;
    size_t slot_count, slot_capacity;
    struct pending_list free, waiting, sent;
    /* In order of submission. That is also the order of deadlines, since all requests have one timeout. */
    struct pending_list deadlines;
    struct pending_list ending;
    size_t sent_count;
    uint64_t held_bytes;
};

void pending_init(struct pending_table *table);

/* Frees the table, which must have no requests left. */
void pending_close(struct pending_table *table);

/* Encodes a request and adds it as waiting. KV_BUSY, -ENOMEM, -E2BIG. */
int pending_add(struct pending_table *table, const struct kv_request *request, struct kv_call *call,
                int64_t deadline_ms, struct pending **ret_pending);

/* The request in flight that the answer with this id belongs to, or NULL. */
struct pending *pending_find(const struct pending_table *table, uint32_t id);

/* Moves a request from waiting to sent. Suspends the deadline if the server may take its time with the answer. */
void pending_mark_sent(struct pending_table *table, struct pending *pending);

/* Discards the reply that has come, and puts the request first among the waiting ones. If its deadline was suspended,
 * it gets `deadline_ms`. */
void pending_resend(struct pending_table *table, struct pending *pending, int64_t deadline_ms);

/* May a request that was sent be sent again? */
bool pending_may_resend(const struct pending_table *table, const struct pending *pending);

/* Summarizes the sent requests whose callers still wait. */
struct in_flight pending_in_flight(const struct pending_table *table);

/* The answer has come: removes the request. Returns its call, or NULL if the caller had given up. */
struct kv_call *pending_take_answered(struct pending_table *table, struct pending *pending);

/* Marks the call to end with `code`. Does nothing if it is already ending. */
void pending_end(struct pending_table *table, struct pending *pending, int code);

/* Removes a waiting request, and tells nobody. */
void pending_drop(struct pending_table *table, struct pending *pending);

/* Removes the next request that is ending. Returns its call, with the code and the other details in *ret_ended; NULL:
 * there is none. */
struct kv_call *pending_take_ended(struct pending_table *table, struct pending *ret_ended);

/* The connection broke. Requests that may be sent again wait again, in their old order and ahead of all others; the
 * rest end with KV_UNCERTAIN. If resend_code is not 0, nothing is sent again: what could have been ends with that code.
 * Requests whose deadline was suspended get `deadline_ms`. */
void pending_connection_lost(struct pending_table *table, int resend_code, int64_t deadline_ms);

/* The server no longer knows the session. Of the requests sent before, only those with the flag I may be sent again;
 * the rest end with KV_UNCERTAIN. */
void pending_session_lost(struct pending_table *table);

/* End all requests that wait to be sent, or all requests. */
void pending_end_waiting(struct pending_table *table, int code);
void pending_end_all(struct pending_table *table, int code);

#endif

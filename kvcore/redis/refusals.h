/* Counts and logs refusals: errors for commands that a single Redis would execute. Some client libraries hide them from
 * the application, so the operator has to learn of them from the server. Unknown commands have their own counters.
 *
 * An error reply is a refusal unless refusals.c lists it as one that Redis sends too, so a new limit is reported
 * without further code. Errors are classified by their text, because a proxy receives nothing else from a node.
 */
#ifndef KV_REDIS_REFUSALS_H
#define KV_REDIS_REFUSALS_H

#include "kvcore/resp/spec.h"

enum { REFUSAL_RECENT_MS = 600000 };

enum refusal_reason {
    REFUSAL_FLUSH,
    REFUSAL_TRANSACTION,
    REFUSAL_CROSS_SHARD,
    REFUSAL_SLOT,
    REFUSAL_SCRIPTS_OFF,
    REFUSAL_SCRIPT,
    REFUSAL_LIMIT,
    REFUSAL_OPTION,
    REFUSAL_OTHER,
    REFUSAL_MOVED,
    REFUSAL_MOVED_REPEATEDLY, /* see refusals_track_moved */
    REFUSAL_UNAVAILABLE,
    REFUSAL_NONE, /* also the number of reasons */
};

struct kv_fields;

struct refusal {
    enum refusal_reason reason;
    const struct resp_spec *command; /* NULL if the input was not decoded */
    struct bytes error;
    const char *address, *name, *library; /* of the client; the last two may be empty */
};

struct refusal_counter {
    uint64_t count;
    int64_t last_ms;
    char last_source[128];              /* the command and the client */
    bool is_logged[RESP_CMD_COUNT + 1]; /* by command; the last is for undecoded input */
};

/* A series of MOVED errors without a long pause. A zeroed struct is empty. */
struct moved_series {
    uint64_t count;
    int64_t first_ms, last_ms;
};

/* A zeroed struct is empty. */
struct refusals {
    struct refusal_counter by_reason[REFUSAL_NONE];
    struct moved_series first_moved; /* the first MOVED of each connection */
};

/* Returns whether the reply at offset `start` is an error, and then its text. */
static inline bool refusal_find_error(const struct buf *out, size_t start, struct bytes *ret_error)
{
    if (out->len < start + 3 || out->data[start] != '-')
        return false;
    *ret_error = bytes_make(out->data + start + 1, out->len - start - 3);
    return true;
}

enum refusal_reason refusal_classify(struct bytes error);

/* For an error that may be a script's own: an unlisted text is REFUSAL_NONE. */
enum refusal_reason refusal_classify_listed(struct bytes error);

/* Ignores REFUSAL_NONE. Logs each command once per reason, and again after REFUSAL_RECENT_MS without that reason. */
void refusals_add(struct refusals *table, const struct refusal *refusal, int64_t now_ms);

/* Records a MOVED in a store of one shard, and returns whether the client evidently does not follow it. `of_conn`
 * belongs to the client's connection. */
bool refusals_track_moved(struct refusals *table, struct moved_series *of_conn, int64_t now_ms);

void refusals_add_info(const struct refusals *table, int64_t now_ms, struct kv_fields *fields);

#endif

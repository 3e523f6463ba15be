/* The names of a Redis mount: lookups and listings that reflect every change acknowledged before they began.
 *
 * The index connects a tracker (redis_tracker.h) to a tree of names (name_tree.h), and sends the PING and TYPE commands
 * that a query needs (name_query.h). Queries wait while the first scan, or a scan after lost changes, is in progress.
 * Without tracking, the type in a lookup is still exact, but directories and listings are as old as the last scan.
 *
 * Paths are those of key_view.h, without a final "/@value". The index knows neither the fields of a hash nor empty
 * directories. No callback fires inside a call of this header, and a callback may call any function but
 * redis_index_free.
 */
#ifndef KV_FSD_REDIS_REDIS_INDEX_H
#define KV_FSD_REDIS_REDIS_INDEX_H

#include "fsd/redis/key_view.h"
#include "fsd/redis/name_info.h"
#include "kvcore/redis_client/redis_client.h"

struct redis_index;
struct redis_index_query; /* until its callback fires */

struct redis_index_options {
    struct key_view view; /* its bytes are borrowed until the index is freed */
    /* Fires once: with 0 when the first scan has started, or with the error if SCAN is rejected. */
    void (*on_start)(void *user, int error, const char *message);
    void *user;
};

/* Borrows the client, and takes over redis_client_watch_primaries. Returns -ENOMEM on failure. */
int redis_index_new(uv_loop_t *loop, struct redis_client *client, const struct redis_index_options *options,
                    struct redis_index **ret_index);

/* Fails all queries with -ECANCELED before it returns. Call it before redis_client_free, and run the loop to free the
 * memory. Accepts NULL. */
void redis_index_free(struct redis_index *index);

/* Borrowed until the callback returns. */
struct redis_index_result {
    int error;             /* as in redis_client.h and redis_reply.h; a path that does not exist is not an error */
    const char *message;   /* if `error` is set */
    struct name_info info; /* of the path itself, for a lookup and for a listing with `after` 0 */
    const struct name_entry *entries; /* in cookie order, without "@value" */
    size_t count;                     /* 0 only at the end of the directory */
};

typedef void redis_index_on_result(void *user, const struct redis_index_result *result);

/* Looks up a path, usually in one round trip. Returns -ENOMEM, or -ECANCELED during
 * redis_index_free, and on_result then does not fire. */
int redis_index_lookup(struct redis_index *index, struct bytes path, redis_index_on_result *on_result, void *user,
                       struct redis_index_query **ret_query);

/* Lists up to `max` entries (NAME_PAGE_MIN to NAME_PAGE_MAX) with a cookie greater than `after`. With `after` 0 it
 * includes a lookup; later pages need a round trip only for names that have changed. Fails like redis_index_lookup. */
int redis_index_list(struct redis_index *index, struct bytes path, uint64_t after, size_t max,
                     redis_index_on_result *on_result, void *user, struct redis_index_query **ret_query);

/* Cancels a query whose callback has not been called; it then never is. */
void redis_index_cancel(struct redis_index_query *query);

/* Returns what the index has now, without a round trip, so it may be out of date. A key that has changed since it was
 * last checked has KEY_TYPE_UNKNOWN, and counts as a child even if it has been deleted. Without tracking, and while
 * queries wait for a scan, every path has that type. */
struct name_info redis_index_peek(const struct redis_index *index, struct bytes path);

/* Returns whether the server reports changes. Otherwise changed_ns misses those of other clients. */
bool redis_index_is_tracking(const struct redis_index *index);

/* Returns true if a key below the path is known to have existed since the last lookup began. False means unknown. */
bool redis_index_surely_has_children(const struct redis_index *index, struct bytes path);

/* Call this after each reply to a command that may have changed the key, so that the mount sees its own changes even
 * without tracking. */
void redis_index_note_write(struct redis_index *index, struct bytes key);

#endif

/* One Redis command in execution, and the functions with which its handler replies. Internal to the store.
 *
 * A handler appends exactly one reply and returns 0, or returns a negative error. After an error exec_resp.c discards
 * what the handler has appended, and reports the error instead. A handler that needs memory calls exec_admit before its
 * first effect, and runs again after an eviction. In a transaction the memory of all commands is admitted beforehand.
 *
 * The number of arguments and the user's permission for each key have been checked when a handler runs.
 */
#ifndef KV_STORE_REDIS_CALL_H
#define KV_STORE_REDIS_CALL_H

#include "kvcore/base/error.h"
#include "kvcore/resp/command.h"
#include "kvcore/resp/spec.h"
#include "kvcore/store/exec/exec.h"

/* What has been admitted for one script. */
struct script_admission {
    uint64_t record_bytes[2]; /* log space for removals, and for other writes */
    uint64_t limit_bytes;     /* maxmemory, or more if eviction has let the request start above it */
};

struct redis_call {
    struct exec *exec;
    const struct resp_spec *spec;
    const struct bytes *argv; /* argv[0] is the command's name */
    size_t argc;
    const struct kv_ref *paths; /* the path of each key, in the order of the arguments */
    size_t path_count;
    size_t undeclared_bytes; /* the total length of `paths` if they are not the request's (eval.c), otherwise 0 */
    uint64_t database;
    bool in_transaction;
    struct resp_writer out;    /* appends to store->scratch[2]; a handler may use the other scratch buffers */
    uint64_t fetched_bytes;    /* see redis_fetch_cold_keys */
    uint64_t value_bytes_left; /* how many more bytes of values the request may copy into its reply */
    bool exceeds_reply_limit;  /* a value was omitted (reply_limit.h) */
    /* A long value that ends the reply. It is sent from the tree, without a copy. */
    struct {
        const struct inode *file;
        uint64_t offset, length;
    } tail;
    struct script_admission *script; /* NULL unless a script has sent the command */
    uint64_t script_limit_bytes; /* script_admission.limit_bytes for all scripts of the request; 0 before the first */
    uint64_t hits, misses;       /* added to the store's counters when the request has succeeded */
};

typedef int redis_handler(struct redis_call *call);

/* Returns whether a script must evict even if it may only delete, because earlier ones may have exceeded maxmemory.
 * If nothing can be evicted, a script must still be able to release a lock. */
static inline bool redis_script_must_evict(const struct exec *exec)
{
    const struct store *store = exec->store;
    return store->evict.policy != EVICT_NONE && !exec->cannot_evict && store_used(store) > store_limit(store);
}

/* The error of a handler whose message is a complete Redis error. */
enum { REDIS_ERROR = -EDOM };

/* Fails the command with a Redis error, such as "ERR syntax error". Returns REDIS_ERROR. */
#define redis_fail(call, ...) kv_reply_fail((call)->exec->reply, REDIS_ERROR, __VA_ARGS__)
int redis_fail_syntax(struct redis_call *call);

/* Counts the call's reply, which begins at `start`, if it is a refusal (refusals.h), and returns whether it is. Only
 * for scripts and transactions; the client's connection counts the other replies. */
bool redis_call_count_refusal(const struct redis_call *call, size_t start,
                              enum refusal_reason (*classify)(struct bytes error));

/* The most work that the slow commands of one request may do together. A unit takes about a microsecond. */
enum { REDIS_WORK_MAX = 65536 };

/* Charges the request for work that is not proportional to its size. Fails the command if earlier commands of the
 * transaction have used up the budget. */
int redis_charge(struct redis_call *call, uint64_t work);

/* Parses a 64-bit integer in canonical decimal form, or fails the command as Redis does. */
int redis_parse_integer(struct redis_call *call, struct bytes text, int64_t *ret_number);

/* Appends a range of a file's value as a bulk string, or null if `file` is NULL. The range is clipped to the value.
 * Fails the command if the reply would not fit in a message, or if memory runs out. Returns -EINPROGRESS if the request
 * must yield. Beyond the request's reply limit, it only sets `exceeds_reply_limit` and returns 0. */
int redis_reply_range(struct redis_call *call, const struct inode *file, uint64_t offset, uint64_t length);
static inline int redis_reply_value(struct redis_call *call, const struct inode *file)
{
    return redis_reply_range(call, file, 0, UINT64_MAX);
}

/* Copies bytes that are within the file's value. */
void redis_copy_range(const struct inode *file, uint64_t offset, uint64_t length, char *out);

#endif

/* The connection limit, and the reserve beyond it.
 *
 * A server is full when it has its maximum of clients, or when a new connection's descriptor is so high that few are
 * left. The kernel assigns the lowest free number, so the numbers above a threshold stay free for the reserve, the disk
 * and outgoing connections. That holds for the whole process, also if a node runs a sentinel.
 *
 * A full server cannot know who is calling, so it accepts the connection into the reserve, and lets its requests
 * decide:
 *
 *   PENDING ──hello of kvcored or kvsentinel──> MEMBER     may do everything
 *      ├──────an admin command────────────────> OPERATOR   may send further admin commands
 *      └──────any other request──> BUSY, and closed; also closed after RESERVE_PENDING_MS
 *
 * If the reserve is full too, the oldest pending connection is closed, else the oldest operator's. So neither idle
 * clients nor a monitoring script that leaks connections can lock members out.
 */
#include "kvcore/auth/auth_internal.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/log.h"

#include <stdio.h>
#include <sys/resource.h>

enum { REJECTED_LOG_MS = 10000 };

struct fd_budget {
    uint64_t limit;
    uint64_t client_fds; /* a client's descriptor is below this number */
    uint64_t reserve;    /* connections of one server beyond its limit */
};

static uint64_t clamp(uint64_t value, uint64_t min, uint64_t max)
{
    return value < min ? min : value > max ? max : value;
}

/* Reads the limit each time, since prlimit(1) may change it. There are two reserves: a node's and its sentinel's. */
static struct fd_budget read_budget(void)
{
    struct rlimit files = {.rlim_cur = RLIM_INFINITY};
    getrlimit(RLIMIT_NOFILE, &files);
    uint64_t limit = files.rlim_cur, reserve = clamp(limit / 32, RESERVE_CONNECTIONS_MIN, RESERVE_CONNECTIONS_MAX);
    uint64_t kept = 2 * reserve + clamp(limit / 16, RESERVE_FILES_MIN, RESERVE_FILES_MAX);
    if (kept > limit / 2)
        return (struct fd_budget){limit, limit / 2, limit / 8};
    return (struct fd_budget){limit, limit - kept, reserve};
}

void door_check_file_limit(uint32_t clients_max)
{
    const struct fd_budget budget = read_budget();
    if (budget.client_fds < clients_max + (uint64_t)RESERVE_FILES_MIN)
        log_warning("only %llu files may be open, fewer than max-connections (%u) needs: fewer than %llu clients are "
                    "served at once; raise `ulimit -n`",
                    (unsigned long long)budget.limit, clients_max, (unsigned long long)budget.client_fds);
}

uint64_t door_rejected(const struct door *door) { return door->rejected; }

static void describe_limit(const struct visitor *visitor, char *text, size_t text_bytes)
{
    if (visitor->exceeds_files)
        snprintf(text, text_bytes, "the limit of open files (%llu, `ulimit -n`) allows no more clients",
                 (unsigned long long)read_budget().limit);
    else
        snprintf(text, text_bytes, "max-connections (%u) has been reached", visitor->door->clients_max);
}

/* Rejected clients retry, so one log line covers all since the previous one. */
static void count_rejected(const struct visitor *visitor)
{
    struct door *door = visitor->door;
    char limit[ERROR_TEXT_BYTES];
    uint64_t now_ms = uv_now(door->loop);
    door->rejected++;
    if (door->rejected_logged_ms && now_ms - door->rejected_logged_ms < REJECTED_LOG_MS)
        return;
    describe_limit(visitor, limit, sizeof limit);
    log_warning("connections refused, as %s: %llu since the last line like this, the latest from %s", limit,
                (unsigned long long)(door->rejected - door->rejected_logged), visitor->peer);
    door->rejected_logged = door->rejected;
    door->rejected_logged_ms = now_ms;
}

static bool occupies_reserve(enum conn_class class) { return class != CONN_REGULAR && class != CONN_REJECTED; }

static struct visitors *list_of(struct door *door, enum conn_class class)
{
    return class == CONN_PENDING ? &door->pending : class == CONN_OPERATOR ? &door->operators : NULL;
}

static void set_class(struct visitor *visitor, enum conn_class class)
{
    struct door *door = visitor->door;
    struct visitors *from = list_of(door, visitor->class), *to = list_of(door, class);
    if (from)
        TAILQ_REMOVE(from, visitor, reserve_list);
    if (to)
        TAILQ_INSERT_TAIL(to, visitor, reserve_list);
    door->reserve_used += (uint32_t)(occupies_reserve(class) - occupies_reserve(visitor->class));
    door->beyond_limit += (uint32_t)((class != CONN_REGULAR) - (visitor->class != CONN_REGULAR));
    visitor->class = class;
}

/* Replies that are ready are still sent. */
static void reject(struct visitor *visitor)
{
    count_rejected(visitor);
    set_class(visitor, CONN_REJECTED);
    conn_close(visitor->conn, 0);
}

void limit_enter(struct visitor *visitor, uint64_t open_count, uint32_t clients_max)
{
    struct door *door = visitor->door;
    const struct fd_budget budget = read_budget();
    uv_os_fd_t fd = 0;
    uv_fileno(&visitor->conn->handle, &fd);
    door->clients_max = clients_max;
    visitor->exceeds_files = (uint64_t)fd >= budget.client_fds;
    if (!visitor->exceeds_files && open_count - door->beyond_limit <= clients_max)
        return;
    /* A descriptor that is too high stays so, but the one that becomes free serves the client's next attempt. */
    if (door_make_room(door, visitor) && !visitor->exceeds_files)
        return;
    visitor->pending_until_ms = uv_now(door->loop) + RESERVE_PENDING_MS;
    struct visitor *victim = TAILQ_FIRST(TAILQ_EMPTY(&door->pending) ? &door->operators : &door->pending);
    set_class(visitor, CONN_PENDING);
    if (door->reserve_used > budget.reserve)
        reject(victim ? victim : visitor);
    door_set_timer(door);
}

void limit_expire(struct door *door)
{
    struct visitor *first;
    while ((first = TAILQ_FIRST(&door->pending)) && first->pending_until_ms <= uv_now(door->loop))
        reject(first);
}

void limit_leave(struct visitor *visitor) { set_class(visitor, CONN_REGULAR); }

static bool is_admin_command(enum kv_op op)
{
    return kv_op_info(op)->flags & (KV_OP_M | KV_OP_S) || op == KV_OP_INFO || op == KV_OP_CLIENTS || op == KV_OP_KILL ||
           op == KV_OP_SNAPSHOT || op == KV_OP_SLOT_MAP || op == KV_OP_SLOT_LIST || op == KV_OP_TIES ||
           op == KV_OP_JOIN;
}

static bool is_named(const struct kv_request *hello, const char *name)
{
    return hello->options & KV_OPT_CLIENT && bytes_equal(hello->name, bytes_of(name));
}

/* The class that a pending or an operator's connection has after this request. */
static enum conn_class classify(const struct visitor *visitor, const struct kv_request *request)
{
    if (!door_trusts(visitor) || request->options & (KV_OPT_SESSION | KV_OPT_LEASE))
        return CONN_REJECTED;
    if (request->op == KV_OP_HELLO && (is_named(request, "kvcored") || is_named(request, "kvsentinel")))
        return CONN_MEMBER;
    if (request->op == KV_OP_HELLO) /* other programs retry after an error here, and try other nodes */
        return is_named(request, "kv") || !(request->options & KV_OPT_CLIENT) ? visitor->class : CONN_REJECTED;
    bool is_keepalive = visitor->class == CONN_OPERATOR && (request->op == KV_OP_PING || request->op == KV_OP_BYE);
    return is_admin_command(request->op) || is_keepalive ? CONN_OPERATOR : CONN_REJECTED;
}

bool limit_examine(struct visitor *visitor, const struct message *message)
{
    char limit[ERROR_TEXT_BYTES / 2], text[ERROR_TEXT_BYTES];
    if (!door_is_limited(visitor) || message->error)
        return true;
    enum conn_class class = classify(visitor, &message->request);
    if (class != CONN_REJECTED) {
        if (class != CONN_PENDING) /* an operator's connection moves to the end of its list: it is in use */
            set_class(visitor, class);
        return true;
    }
    describe_limit(visitor, limit, sizeof limit);
    snprintf(text, sizeof text, "%s: this %s has too many connections: %s", kv_op_info(message->request.op)->name,
             visitor->door->events->what, limit);
    if (message->type == MESSAGE_REQUEST)
        door_refuse(visitor, message->id, KV_BUSY, text);
    reject(visitor);
    return false;
}

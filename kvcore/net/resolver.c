#include "kvcore/net/resolver.h"

#include <errno.h>
#include <netdb.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/queue.h>

enum { STACK_BYTES = 1 << 20 }; /* NSS modules need far less than the default of 8 MiB */
enum {
    SLOW_LOOKUP_MS = 50,                  /* after this time, a name's last addresses are used */
    PREFETCH_PERIOD_MS = 30000,           /* minimum time between the last lookup of a name and a prefetch */
    NAMES_MAX = 4 * RESOLVER_LOOKUPS_MAX, /* beyond this, the least recently used name is forgotten */
};

struct resolver_request {
    uv_async_t completed;
    uv_timer_t timer; /* ends the wait for a slow lookup */
    unsigned open_handles;
    resolver_on_result *on_result;
    void *user;
    int port;
    bool may_reuse; /* accepts the name's last addresses */
    /* Guarded by table.mutex: */
    LIST_ENTRY(resolver_request) list;
    struct lookup *lookup; /* the lookup in whose list the request waits, or NULL */
    struct resolver_result result;
};

/* A name that is being looked up, or has been. */
struct lookup {
    TAILQ_ENTRY(lookup) list;
    LIST_HEAD(, resolver_request) requests;
    bool in_flight;
    uint64_t start_ns;           /* of the last lookup; 0 if there was none */
    uint64_t expires_ns;         /* until then, `last` serves every request */
    struct resolver_result last; /* the last addresses; count is 0 if there are none */
    char host[];
};

/* Global, because the threads outlive loops and callers, and because kvcored runs a sentinel on a second loop. */
static struct {
    pthread_mutex_t mutex;
    TAILQ_HEAD(lookup_list, lookup) lookups; /* the most recently used first */
    unsigned count, in_flight;
} table = {.mutex = PTHREAD_MUTEX_INITIALIZER, .lookups = TAILQ_HEAD_INITIALIZER(table.lookups)};

/* --- results ------------------------------------------------------------------------------------------------------ */

bool resolver_result_contains(const struct resolver_result *result, const union socket_address *address)
{
    for (unsigned i = 0; i < result->count; i++)
        if (socket_address_equal(&result->addresses[i], address))
            return true;
    return false;
}

static const char *describe_error(int code)
{
    switch (code) {
    case 0:
    case EAI_NODATA:
        return "no address";
    case EAI_NONAME:
        return "unknown node or service";
    case EAI_AGAIN:
        return "temporary failure";
    default:
        return gai_strerror(code);
    }
}

/* Blocks, unless `flags` has AI_NUMERICHOST. The addresses have port 0. */
static void get_addresses(const char *host, int flags, struct resolver_result *result)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = flags};
    struct addrinfo *found = NULL;
    union socket_address address;
    int code = getaddrinfo(host, NULL, &hints, &found);
    result->count = 0;
    for (const struct addrinfo *next = found; next && result->count < RESOLVER_ADDRESSES_MAX; next = next->ai_next)
        if (socket_address_from(next->ai_addr, &address) == 0 && !resolver_result_contains(result, &address))
            result->addresses[result->count++] = address;
    result->error = result->count ? NULL : describe_error(code);
    if (found)
        freeaddrinfo(found);
}

static void set_port(struct resolver_result *result, int port)
{
    for (unsigned i = 0; i < result->count; i++)
        socket_address_set_port(&result->addresses[i], port);
}

bool resolver_parse_numeric(const char *host, int port, struct resolver_result *ret_result)
{
    struct resolver_result result;
    get_addresses(host, AI_NUMERICHOST, &result);
    if (result.error)
        return false;
    set_port(&result, port);
    *ret_result = result;
    return true;
}

void resolver_resolve_blocking(const char *host, int port, struct resolver_result *ret_result)
{
    get_addresses(host, 0, ret_result);
    set_port(ret_result, port);
}

/* --- lookups; all but run_lookup are called with the mutex locked ------------------------------------------------- */

static void stop_waiting(struct resolver_request *request)
{
    if (request->lookup)
        LIST_REMOVE(request, list);
    request->lookup = NULL;
}

static void complete(struct resolver_request *request, const struct resolver_result *result)
{
    stop_waiting(request);
    request->result = *result;
    uv_async_send(&request->completed);
}

static bool can_reuse(const struct resolver_request *request, const struct lookup *lookup)
{
    return request->may_reuse && lookup && lookup->last.count;
}

static void *run_lookup(void *argument)
{
    struct lookup *lookup = argument;
    struct resolver_result result;
    pthread_setname_np(pthread_self(), "resolver");
    get_addresses(lookup->host, 0, &result);
    uint64_t end_ns = uv_hrtime();

    pthread_mutex_lock(&table.mutex);
    if (!result.error)
        lookup->last = result;
    for (struct resolver_request *request; (request = LIST_FIRST(&lookup->requests));)
        complete(request, can_reuse(request, lookup) ? &lookup->last : &result);
    lookup->expires_ns = result.error ? 0 : end_ns + (end_ns - lookup->start_ns);
    lookup->in_flight = false;
    table.in_flight--;
    pthread_mutex_unlock(&table.mutex);
    return NULL;
}

/* The thread blocks all signals, so that it never consumes one that the program is waiting for. */
static int start_thread(struct lookup *lookup)
{
    pthread_attr_t attributes;
    pthread_t thread;
    sigset_t all, previous;
    sigfillset(&all);
    pthread_attr_init(&attributes);
    pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    pthread_attr_setstacksize(&attributes, STACK_BYTES);
    pthread_sigmask(SIG_SETMASK, &all, &previous);
    int rc = pthread_create(&thread, &attributes, run_lookup, lookup);
    pthread_sigmask(SIG_SETMASK, &previous, NULL);
    pthread_attr_destroy(&attributes);
    return -rc;
}

/* Does nothing if a lookup is in flight, if the limit is reached, or if no thread can start. */
static void start_lookup(struct lookup *lookup)
{
    if (lookup->in_flight || table.in_flight == RESOLVER_LOOKUPS_MAX)
        return;
    lookup->start_ns = uv_hrtime();
    lookup->in_flight = start_thread(lookup) == 0;
    table.in_flight += lookup->in_flight;
}

static void forget_oldest_name(void)
{
    struct lookup *oldest = TAILQ_LAST(&table.lookups, lookup_list);
    while (oldest->in_flight) /* ends, because NAMES_MAX exceeds RESOLVER_LOOKUPS_MAX */
        oldest = TAILQ_PREV(oldest, lookup_list, list);
    TAILQ_REMOVE(&table.lookups, oldest, list);
    table.count--;
    free(oldest);
}

static struct lookup *add_name(const char *host)
{
    struct lookup *lookup = calloc(1, sizeof *lookup + strlen(host) + 1);
    if (!lookup)
        return NULL;
    strcpy(lookup->host, host);
    if (table.count == NAMES_MAX)
        forget_oldest_name();
    TAILQ_INSERT_HEAD(&table.lookups, lookup, list);
    table.count++;
    return lookup;
}

/* Returns the entry for `host`, which it adds if necessary. Returns NULL if memory runs out. */
static struct lookup *use_name(const char *host)
{
    struct lookup *lookup;
    TAILQ_FOREACH(lookup, &table.lookups, list)
        if (strcasecmp(lookup->host, host) == 0)
            break;
    if (!lookup)
        return add_name(host);
    TAILQ_REMOVE(&table.lookups, lookup, list);
    TAILQ_INSERT_HEAD(&table.lookups, lookup, list);
    return lookup;
}

static uint64_t age_ms(const struct lookup *lookup) { return (uv_hrtime() - lookup->start_ns) / 1000000; }

static void on_slow_lookup(uv_timer_t *timer);

static void join_lookup(struct resolver_request *request, const char *host)
{
    static const struct resolver_result overload = {.error = "too many lookups are in flight, or no thread can start"};
    struct lookup *lookup = use_name(host);
    if (lookup && uv_hrtime() < lookup->expires_ns) {
        complete(request, &lookup->last);
        return;
    }
    if (lookup)
        start_lookup(lookup);
    if (!lookup || !lookup->in_flight) {
        complete(request, can_reuse(request, lookup) ? &lookup->last : &overload);
        return;
    }
    LIST_INSERT_HEAD(&lookup->requests, request, list);
    request->lookup = lookup;
    if (!can_reuse(request, lookup))
        return;
    uint64_t waited_ms = age_ms(lookup);
    uv_update_time(request->timer.loop); /* the caller may have blocked */
    uv_timer_start(&request->timer, on_slow_lookup, waited_ms < SLOW_LOOKUP_MS ? SLOW_LOOKUP_MS - waited_ms : 0, 0);
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

static void on_slow_lookup(uv_timer_t *timer)
{
    struct resolver_request *request = timer->data;
    pthread_mutex_lock(&table.mutex);
    if (request->lookup)
        complete(request, &request->lookup->last);
    pthread_mutex_unlock(&table.mutex);
}

static void on_closed(uv_handle_t *handle)
{
    struct resolver_request *request = handle->data;
    if (--request->open_handles == 0)
        free(request);
}

void resolver_cancel(struct resolver_request *request)
{
    if (!request)
        return;
    pthread_mutex_lock(&table.mutex);
    stop_waiting(request);
    pthread_mutex_unlock(&table.mutex);
    uv_close((uv_handle_t *)&request->completed, on_closed);
    uv_close((uv_handle_t *)&request->timer, on_closed);
}

static void on_completed(uv_async_t *async)
{
    struct resolver_request *request = async->data;
    resolver_cancel(request); /* takes the mutex, which makes the thread's result visible here */
    set_port(&request->result, request->port);
    request->on_result(request->user, &request->result);
}

static int start_request(uv_loop_t *loop, const char *host, const struct resolver_request *initial,
                         struct resolver_request **ret_request)
{
    struct resolver_request *request = malloc(sizeof *request);
    if (!request)
        return -ENOMEM;
    *request = *initial;
    if (uv_async_init(loop, &request->completed, on_completed) < 0) {
        free(request);
        return -ENOMEM;
    }
    uv_timer_init(loop, &request->timer);
    request->completed.data = request->timer.data = request;
    request->open_handles = 2;
    if (resolver_parse_numeric(host, request->port, &request->result)) {
        uv_async_send(&request->completed);
    } else {
        pthread_mutex_lock(&table.mutex);
        join_lookup(request, host);
        pthread_mutex_unlock(&table.mutex);
    }
    *ret_request = request;
    return 0;
}

int resolver_start(uv_loop_t *loop, const char *host, int port, resolver_on_result *on_result, void *user,
                   struct resolver_request **ret_request)
{
    const struct resolver_request request = {.on_result = on_result, .user = user, .port = port};
    return start_request(loop, host, &request, ret_request);
}

int resolver_start_or_reuse(uv_loop_t *loop, const char *host, int port, resolver_on_result *on_result, void *user,
                            struct resolver_request **ret_request)
{
    const struct resolver_request request = {.on_result = on_result, .user = user, .port = port, .may_reuse = true};
    return start_request(loop, host, &request, ret_request);
}

void resolver_prefetch(const char *host)
{
    pthread_mutex_lock(&table.mutex);
    struct lookup *lookup = use_name(host);
    if (lookup && (!lookup->start_ns || age_ms(lookup) >= PREFETCH_PERIOD_MS))
        start_lookup(lookup);
    pthread_mutex_unlock(&table.mutex);
}

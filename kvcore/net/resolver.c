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

struct resolver_request {
    uv_async_t completed;
    resolver_on_result *on_result;
    void *user;
    int port;
    /* Guarded by table.mutex: */
    LIST_ENTRY(resolver_request) list;
    bool is_waiting; /* in the list of a lookup */
    struct resolver_result result;
};

/* A name that is being looked up, or whose result can still be reused. */
struct lookup {
    LIST_ENTRY(lookup) list;
    LIST_HEAD(, resolver_request) requests;
    bool in_flight;
    uint64_t expires_ns;
    struct resolver_result result;
    char host[];
};

/* Global, because the threads outlive loops and callers, and because kvcored runs a sentinel on a second loop. */
static struct {
    pthread_mutex_t mutex;
    LIST_HEAD(, lookup) lookups;
    unsigned in_flight;
} table = {.mutex = PTHREAD_MUTEX_INITIALIZER};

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
    if (request->is_waiting)
        LIST_REMOVE(request, list);
    request->is_waiting = false;
}

static void complete(struct resolver_request *request, const struct resolver_result *result)
{
    stop_waiting(request);
    request->result = *result;
    uv_async_send(&request->completed);
}

static void *run_lookup(void *argument)
{
    struct lookup *lookup = argument;
    uint64_t start_ns = uv_hrtime();
    pthread_setname_np(pthread_self(), "resolver");
    get_addresses(lookup->host, 0, &lookup->result);
    uint64_t end_ns = uv_hrtime();
    pthread_mutex_lock(&table.mutex);
    while (!LIST_EMPTY(&lookup->requests))
        complete(LIST_FIRST(&lookup->requests), &lookup->result);
    lookup->expires_ns = lookup->result.error ? 0 : end_ns + (end_ns - start_ns);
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

/* Returns NULL if the limit is reached, or if memory or a thread cannot be allocated. */
static struct lookup *start_lookup(const char *host)
{
    struct lookup *lookup =
        table.in_flight < RESOLVER_LOOKUPS_MAX ? calloc(1, sizeof *lookup + strlen(host) + 1) : NULL;
    if (!lookup)
        return NULL;
    strcpy(lookup->host, host);
    lookup->in_flight = true;
    if (start_thread(lookup) < 0) {
        free(lookup);
        return NULL;
    }
    LIST_INSERT_HEAD(&table.lookups, lookup, list);
    table.in_flight++;
    return lookup;
}

/* Returns the lookup for `host`, or NULL. Also frees expired lookups. */
static struct lookup *find_lookup(const char *host)
{
    struct lookup *found = NULL;
    uint64_t now_ns = uv_hrtime();
    for (struct lookup *lookup = LIST_FIRST(&table.lookups), *next; lookup; lookup = next) {
        next = LIST_NEXT(lookup, list);
        if (!lookup->in_flight && lookup->expires_ns <= now_ns) {
            LIST_REMOVE(lookup, list);
            free(lookup);
        } else if (strcasecmp(lookup->host, host) == 0) {
            found = lookup;
        }
    }
    return found;
}

static void join_lookup(struct resolver_request *request, const char *host)
{
    static const struct resolver_result overload = {.error = "too many lookups are in flight, or no thread can start"};
    struct lookup *lookup = find_lookup(host);
    if (!lookup)
        lookup = start_lookup(host);
    if (!lookup || !lookup->in_flight) {
        complete(request, lookup ? &lookup->result : &overload);
        return;
    }
    LIST_INSERT_HEAD(&lookup->requests, request, list);
    request->is_waiting = true;
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

static void on_closed(uv_handle_t *handle) { free(handle->data); }

void resolver_cancel(struct resolver_request *request)
{
    if (!request)
        return;
    pthread_mutex_lock(&table.mutex);
    stop_waiting(request);
    pthread_mutex_unlock(&table.mutex);
    uv_close((uv_handle_t *)&request->completed, on_closed);
}

static void on_completed(uv_async_t *async)
{
    struct resolver_request *request = async->data;
    resolver_cancel(request); /* takes the mutex, which makes the thread's result visible here */
    set_port(&request->result, request->port);
    request->on_result(request->user, &request->result);
}

int resolver_start(uv_loop_t *loop, const char *host, int port, resolver_on_result *on_result, void *user,
                   struct resolver_request **ret_request)
{
    struct resolver_request *request = malloc(sizeof *request);
    if (!request)
        return -ENOMEM;
    *request = (struct resolver_request){.on_result = on_result, .user = user, .port = port};
    if (uv_async_init(loop, &request->completed, on_completed) < 0) {
        free(request);
        return -ENOMEM;
    }
    request->completed.data = request;
    if (resolver_parse_numeric(host, port, &request->result)) {
        uv_async_send(&request->completed);
    } else {
        pthread_mutex_lock(&table.mutex);
        join_lookup(request, host);
        pthread_mutex_unlock(&table.mutex);
    }
    *ret_request = request;
    return 0;
}

#include "kvcore/cli/common/address_match.h"

#include "kvcore/base/error.h"
#include "kvcore/topology/address.h"

#include <string.h>

enum { TIMEOUT_MS = 2000 };

struct resolve_wait {
    uv_timer_t timer;
    struct resolver_request *request;
    struct resolver_result *result;
    bool is_closed;
};

static void on_closed(uv_handle_t *timer) { ((struct resolve_wait *)timer->data)->is_closed = true; }

static void on_timeout(uv_timer_t *timer)
{
    resolver_cancel(((struct resolve_wait *)timer->data)->request);
    uv_close((uv_handle_t *)timer, on_closed);
}

static void on_result(void *user, const struct resolver_result *result)
{
    struct resolve_wait *wait = user;
    *wait->result = *result;
    uv_close((uv_handle_t *)&wait->timer, on_closed);
}

/* Returns false if the host does not resolve to any address. */
static bool resolve(uv_loop_t *loop, const struct address *address, struct lazy_address *lazy)
{
    struct resolve_wait wait = {.result = &lazy->ips};
    if (lazy->is_resolved)
        return lazy->ips.count;
    lazy->is_resolved = true;
    if (resolver_parse_numeric(address->host, address->port, &lazy->ips))
        return true;
    if (resolver_start(loop, address->host, address->port, on_result, &wait, &wait.request) < 0)
        return false;
    uv_timer_init(loop, &wait.timer);
    wait.timer.data = &wait;
    uv_update_time(loop);
    uv_timer_start(&wait.timer, on_timeout, TIMEOUT_MS, 0);
    while (!wait.is_closed)
        uv_run(loop, UV_RUN_ONCE);
    return lazy->ips.count;
}

bool address_match_lazy(uv_loop_t *loop, struct lazy_address *a, struct lazy_address *b)
{
    struct address first, second;
    struct errmsg errmsg;
    if (strcmp(a->text, b->text) == 0)
        return true;
    if (!a->text[0] || !b->text[0] || address_parse_host_port(a->text, &first, &errmsg) < 0 ||
        address_parse_host_port(b->text, &second, &errmsg) < 0 || first.port != second.port ||
        !resolve(loop, &first, a) || !resolve(loop, &second, b))
        return false;
    for (unsigned i = 0; i < a->ips.count; i++)
        if (resolver_result_contains(&b->ips, &a->ips.addresses[i]))
            return true;
    return false;
}

bool address_match(uv_loop_t *loop, const char *a, const char *b)
{
    return address_match_lazy(loop, &(struct lazy_address){.text = a}, &(struct lazy_address){.text = b});
}

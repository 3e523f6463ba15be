/* A request for /status.json gets the latest status at once. Only while the collector starts is there none, and
 * requests wait for the first one.
 *
 *    stopped ──request──> starting ──first status──> running ──no request for PAGE_IDLE_MS──> stopped
 */
#include "kvcore/page/page.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/page/assets.h"
#include "kvcore/status/collector.h"
#include "kvcore/topology/member_address.h"

#include <stdio.h>
#include <stdlib.h>

enum { PAGE_INTERVAL_MS = 1000, PAGE_IDLE_MS = 5000 };

struct page {
    uv_loop_t *loop;
    struct address store;
    bool skips_tls;
    struct collector *collector; /* NULL while stopped */
    char *status;                /* the latest status as JSON text; NULL unless running */
    uint64_t requested_ms;       /* the time of the latest request for the status */
    struct http_request *waiting[HTTP_CONNECTIONS_MAX];
    unsigned waiting_count;
    struct http_route asset_routes[]; /* one for each of page_assets */
};

/* Only the page's own files may load, and no script can turn a string into markup. */
static const struct http_header page_headers[] = {
    {"Content-Security-Policy", "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
                                "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
                                "require-trusted-types-for 'script'; trusted-types 'none'"},
    {0},
};

static void on_asset_request(struct http_request *request, const struct http_route *route, void *user)
{
    struct page *page = user;
    const struct page_asset *asset = &page_assets[route - page->asset_routes];
    http_reply(request, &(struct http_response){.content_type = asset->content_type,
                                                .body = bytes_make(asset->data, asset->len),
                                                .headers = page_headers});
}

static void reply_status(struct page *page, struct http_request *request)
{
    if (page->status)
        http_reply(request,
                   &(struct http_response){.content_type = "application/json", .body = bytes_of(page->status)});
    else
        http_reply_text(request, 503, "cannot build the status: out of memory");
}

static void reply_to_waiting(struct page *page)
{
    while (page->waiting_count > 0)
        reply_status(page, page->waiting[--page->waiting_count]);
}

static void stop_collector(struct page *page)
{
    collector_free(page->collector);
    page->collector = NULL;
    free(page->status);
    page->status = NULL;
}

static void on_status(void *user, json_t *status)
{
    struct page *page = user;
    free(page->status);
    page->status = json_dumps(status, JSON_COMPACT | JSON_REAL_PRECISION(6));
    reply_to_waiting(page);
    if (uv_now(page->loop) - page->requested_ms > PAGE_IDLE_MS)
        stop_collector(page);
}

static int start_collector(struct page *page)
{
    const struct collector_options options = {.name = "status-page",
                                              .interval_ms = PAGE_INTERVAL_MS,
                                              .skips_tls = page->skips_tls,
                                              .on_status = on_status,
                                              .user = page};
    return collector_new(page->loop, &page->store, &options, &page->collector);
}

static void on_status_request(struct http_request *request, const struct http_route *route, void *user)
{
    struct page *page = user;
    (void)route;
    page->requested_ms = uv_now(page->loop);
    int rc = page->collector ? 0 : start_collector(page);
    if (rc < 0)
        http_reply_text(request, 503, "cannot start collecting the status: %s", error_text(rc));
    else if (page->status)
        reply_status(page, request);
    else if (page->waiting_count < HTTP_CONNECTIONS_MAX)
        page->waiting[page->waiting_count++] = request;
    else
        http_reply_text(request, 503, "too many requests are waiting for the first status; try again in a second");
}

int page_new(uv_loop_t *loop, struct http_server *server, const struct address *store, struct page **ret_page,
             struct errmsg *errmsg)
{
    static const struct http_route status_route = {"/status.json", HTTP_MONITORS, on_status_request};
    struct page *page = calloc(1, sizeof *page + page_asset_count * sizeof page->asset_routes[0]);
    if (!page)
        return errmsg_set(errmsg, -ENOMEM, "cannot create the status page: out of memory");
    *page = (struct page){.loop = loop, .store = *store};
    http_server_add_route(server, &status_route, page);
    /* The files hold no data, but need the login too, so that the browser asks for it when the page opens. */
    for (size_t i = 0; i < page_asset_count; i++) {
        page->asset_routes[i] = (struct http_route){page_assets[i].path, HTTP_MONITORS, on_asset_request};
        http_server_add_route(server, &page->asset_routes[i], page);
    }
    *ret_page = page;
    return 0;
}

void page_skip_tls_on_loopback(struct page *page)
{
    page->skips_tls = page->store.kind == ADDRESS_TCP && address_is_loopback(page->store.host);
}

void page_free(struct page *page)
{
    if (!page)
        return;
    stop_collector(page);
    reply_to_waiting(page); /* only releases the requests, because the server has closed */
    free(page);
}

void page_address_of_listener(const union socket_address *bound, const struct login *login, struct address *ret_address)
{
    char host[INET6_ADDRSTRLEN], member[MEMBER_ADDRESS_BYTES];
    if (socket_address_is_wildcard(bound))
        snprintf(host, sizeof host, "%s", bound->any.sa_family == AF_INET ? "127.0.0.1" : "::1");
    else
        socket_address_host(bound, host);
    member_address_format(host, socket_address_port(bound), member);
    CHECK(address_of_members(member, login, ret_address) == 0);
}

void page_address_of_socket(const char *path, const char *name, const struct login *login, struct address *ret_address)
{
    *ret_address = (struct address){.kind = ADDRESS_UNIX, .login = *login};
    snprintf(ret_address->path, sizeof ret_address->path, "%s%s%s", path, name ? "/" : "", name ? name : "");
    snprintf(ret_address->text, sizeof ret_address->text, "kv+unix://%.4000s", ret_address->path);
}

/* Looks up the directory of a mount of kv://HOST/DIRECTORY that has started without its server.
 *
 * Until the directory's id is known, each call that refers to an inode by id first sends a lookup of its own. That
 * lookup waits, times out and is cancelled as the call itself would be. If the directory is missing, the call fails and
 * the next one tries again. No such call reaches the store's real root.
 */
#include "kvcore/base/log.h"
#include "kvcore/client/client_internal.h"
#include "kvcore/client/route/route_request.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>

struct root_lookup {
    struct kv_call lookup; /* must be first */
    LIST_ENTRY(root_lookup) list;
    struct client *client;
    struct kv_call *call;
    int cancel_code;
    struct kv_request request;
    struct kv_ref refs[]; /* followed by the values and the bytes of `request` */
};

bool root_lookup_is_needed(const struct client *client, const struct kv_request *request)
{
    return client->options.for_mount && !client->root && client->address.kind == ADDRESS_TCP &&
           client->address.path[0] && (request->inode.kind != KV_REF_KEY || request->target.kind != KV_REF_KEY);
}

/* A missing directory yields ESTALE, so that programs do not conclude that their own file is missing. */
static int adopt_root(struct client *client, const struct kv_reply *reply)
{
    if (!reply->error && S_ISDIR(reply->attr.mode)) {
        if (!client->root)
            client_set_root(client, reply->attr.id);
        return 0;
    }
    if (reply->error && reply->error != -ENOENT && reply->error != -ENOTDIR)
        return reply->error;
    if (!client->has_warned_of_root)
        log_warning("%s: the store has no directory '%s'; requests fail until it is created", client->address.text,
                    client->address.path);
    client->has_warned_of_root = true;
    return -ESTALE;
}

static void on_lookup_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct root_lookup *lookup = (struct root_lookup *)call;
    struct client *client = lookup->client;
    struct kv_reply failure = {.error = client->closing ? -ECANCELED : lookup->cancel_code};
    LIST_REMOVE(lookup, list);
    if (!failure.error)
        failure.error = adopt_root(client, reply);
    reply = failure.error ? &failure : backend_submit(&client->backend, &lookup->request, lookup->call);
    if (reply)
        lookup->call->on_reply(lookup->call, reply);
    free(lookup);
}

const struct kv_reply *root_lookup_submit(struct client *client, const struct kv_request *request, struct kv_call *call)
{
    static const struct kv_reply no_memory = {.error = -ENOMEM};
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of(client->address.path))};
    size_t list_bytes = request->inode_count * (sizeof(struct kv_ref) + sizeof(struct bytes));
    struct root_lookup *lookup = malloc(sizeof *lookup + list_bytes + route_request_bytes(request));
    if (!lookup)
        return &no_memory;
    *lookup = (struct root_lookup){.lookup = {.on_reply = on_lookup_reply,
                                              .no_deadline = call->no_deadline,
                                              .fails_in_outage = call->fails_in_outage},
                                   .client = client,
                                   .call = call,
                                   .request = *request};
    route_request_copy(&lookup->request, lookup->refs, (struct bytes *)(lookup->refs + request->inode_count),
                       (char *)lookup->refs + list_bytes);
    const struct kv_reply *failure = backend_submit(&client->backend, &stat, &lookup->lookup);
    if (failure)
        free(lookup);
    else
        LIST_INSERT_HEAD(&client->root_lookups, lookup, list);
    return failure; /* cppcheck-suppress returnDanglingLifetime ; the reply belongs to the backend */
}

bool root_lookup_cancel(struct client *client, const struct kv_call *call, int code)
{
    struct root_lookup *lookup;
    LIST_FOREACH(lookup, &client->root_lookups, list)
        if (lookup->call == call)
            break;
    if (lookup && !lookup->cancel_code) {
        lookup->cancel_code = code;
        backend_cancel(&client->backend, &lookup->lookup, code);
    }
    return lookup;
}

/* Gives each user a real client (kvcore/client/client.h). A mount handles the client's callbacks as fsd does. */
#include "tests/sim/cluster/cluster_internal.h"

static void on_lease(void *subject, bool held)
{
    struct actor *user = subject;
    user->has_lease = held;
    if (!held)
        user_invalidate(user, NULL);
}

static void on_recall(void *subject, const struct kv_recall *recall)
{
    struct actor *user = subject;
    for (size_t i = 0; i < recall->count && cluster.bug != CLUSTER_DROPS_RECALLS; i++)
        user_invalidate(user, &recall->invalidations[i]);
    client_recalled(user->client, recall->ticket);
}

static void on_kept(struct kv_call *call, const struct kv_reply *reply) { (void)call, (void)reply; }

static void on_inuse_query(void *subject, const struct kv_inuse_query *query)
{
    struct actor *user = subject;
    struct kv_call *call = sim_alloc(sizeof *call);
    call->on_reply = on_kept;
    backend_submit(client_backend(user->client), &(struct kv_request){.op = KV_OP_KEEP, .ticket = query->number}, call);
}

static void on_restart(void *subject)
{
    struct actor *user = subject;
    const struct kv_ref held = kv_ref_id(user->held);
    user->has_claimed = user->held != 0;
    if (user->locked && !user->saw_lock_loss && cluster.bug != CLUSTER_NO_LOCK_RECLAIM)
        client_notify(user->client, &(struct kv_request){
                                        .op = KV_OP_LOCK, .options = KV_OPT_RECLAIM, .inode = kv_ref_id(user->locked)});
    if (user->held)
        client_notify(user->client, &(struct kv_request){.op = KV_OP_CLAIM, .inodes = &held, .inode_count = 1});
}

static void on_connect(void *subject) { user_check_lock(subject); }

static void on_state(void *subject, bool connected, const struct errmsg *reason)
{
    (void)connected;
    cluster_trace("user %u: %s", ((const struct actor *)subject)->number, reason->text);
}

void user_open(struct actor *user, unsigned number, bool is_mount)
{
    char name[16];
    struct address address;
    struct client_options options = {.name = name, .resumable = true, .on_state = on_state, .user = user};
    *user = (struct actor){.number = number, .is_mount = is_mount, .loop.data = user};
    snprintf(name, sizeof name, "user%u", number);
    if (is_mount) {
        options.on_lease = on_lease;
        options.on_recall = on_recall;
        options.on_unlinked = on_inuse_query;
        options.on_restart = on_restart;
        options.on_connect = on_connect;
    }
    if (cluster.opens_files)
        open_files_user_init(user, &options);
    CHECK(address_of_members(cluster.shards[1]->members, &(struct login){0}, &address) == 0);
    CHECK(client_new(&user->loop, &address, &options, &user->client) == 0);
}

void user_close(struct actor *user)
{
    struct client *client = user->client;
    user->client = NULL;
    if (user->files)
        open_files_user_close(user);
    if (client)
        client_free(client, NULL, NULL);
}

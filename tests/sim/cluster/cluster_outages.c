/* Checks the length of outages. In a healthy cluster, one shard after another is disturbed: its primary restarts, is
 * replaced by a member that must first load its data, is cut off, or commits nothing.
 *
 * Each user has several request streams, which run in parallel through the same real client. Every request must succeed
 * in time:
 *
 *    the request                                        must complete within
 *    needs only other shards                            PROMPT_MS of its start
 *    is a mount's `stat` of the root                    ROOT_MS of its start
 *    needs the shard, which has loaded for 1 s or more  LOADED_MS of the end of the disturbance
 *    needs the shard, after any other disturbance       RESUME_MS of that end
 *
 * The election is a model here, so its duration counts as part of the disturbance. shard_outage_checks.c checks it.
 */
#include "tests/sim/cluster/cluster_internal.h"

#include <sys/param.h>

enum { SHARD_COUNT_MAX = 4, MOUNTS = 2, DISTURBANCES = 3, THINK_MS = 200, POLL_MS = 10, CALM_MS = 1000 };
enum { DOWN_MS_MAX = 4000, LOAD_MS_MAX = 8000 };

enum {
    PROMPT_MS = 100,                          /* a few round trips and commits */
    ROOT_MS = 300 + PROMPT_MS,                /* the mount waits 300 ms for an unresponsive shard */
    LOADED_MS = 200,                          /* a client that has found the loading node polls it often */
    RESUME_MS = CLIENT_BACKOFF_LAST_MS + 200, /* a client may have just begun its longest backoff */
};

enum stream_kind { STREAM_INCR, STREAM_GET, STREAM_ROOT };

/* Repeats one request, with a pause after each reply. */
struct stream {
    struct kv_call call;
    struct actor *user;
    enum stream_kind kind;
    uint32_t shard; /* the owner of `key`; 0 for STREAM_ROOT */
    char key[SIM_KEY_BYTES];
    uint64_t increments;
    int64_t started_ms; /* of the request in flight; 0 if there is none */
};

static struct {
    struct stream streams[SIM_USERS * (2 * SHARD_COUNT_MAX + 1)];
    size_t stream_count;
    bool is_timed;     /* false while the clients connect */
    uint32_t victim;   /* the shard of the latest disturbance */
    int64_t resume_ms; /* when the requests that have waited for it must be complete */
} outages;

/* --- request streams --- */

static void on_request_due(void *subject, uint64_t number, struct bytes bytes);

static void check_deadline(const struct stream *stream)
{
    int64_t deadline_ms = stream->started_ms + (stream->kind == STREAM_ROOT ? ROOT_MS : PROMPT_MS);
    if (!outages.is_timed || !stream->started_ms || cluster.now_ms <= deadline_ms)
        return;
    if (stream->kind == STREAM_ROOT)
        cluster_violation("shard %u delays user %u's stat of the root", outages.victim, stream->user->number);
    else if (stream->shard != outages.victim)
        cluster_violation("shard %u delays user %u's request to shard %u", outages.victim, stream->user->number,
                          stream->shard);
    else if (cluster.now_ms > outages.resume_ms)
        cluster_violation("user %u still waits for shard %u, which has recovered", stream->user->number, stream->shard);
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct stream *stream = container_of(call, struct stream, call);
    if (!stream->user->client)
        return;
    check_deadline(stream);
    if (reply->error && !(stream->kind == STREAM_GET && reply->error == -ENOENT))
        cluster_violation("an outage fails a request of user %u: %s", stream->user->number, reply->text);
    if (stream->kind == STREAM_INCR && reply->uint != ++stream->increments)
        cluster_violation("an outage has lost or repeated an increment of %s", stream->key);
    stream->started_ms = 0;
    sim_later(1 + sim_below(THINK_MS), on_request_due, stream);
}

static void on_request_due(void *subject, uint64_t number, struct bytes bytes)
{
    static const enum kv_op ops[] = {[STREAM_INCR] = KV_OP_INCR, [STREAM_GET] = KV_OP_GET, [STREAM_ROOT] = KV_OP_STAT};
    struct stream *stream = subject;
    struct kv_request request = {.op = ops[stream->kind], .inode = kv_ref_key(bytes_of(stream->key)), .delta = 1};
    (void)number, (void)bytes;
    if (stream->kind == STREAM_ROOT) {
        request.inode = kv_ref_id(ROOT_ID);
        request.options = KV_OPT_LEASE;
    }
    stream->started_ms = cluster.now_ms;
    stream->call = (struct kv_call){.on_reply = on_reply};
    client_check_lease(stream->user->client);
    const struct kv_reply *reply = backend_submit(client_backend(stream->user->client), &request, &stream->call);
    if (reply)
        on_reply(&stream->call, reply);
}

static void start_stream(struct actor *user, enum stream_kind kind, uint32_t shard)
{
    struct stream *stream = &outages.streams[outages.stream_count++];
    *stream = (struct stream){.user = user, .kind = kind, .shard = shard};
    for (unsigned i = 0; shard && (!i || sim_owner_of(bytes_of(stream->key)) != shard); i++)
        snprintf(stream->key, sizeof stream->key, "s%u-%u", (unsigned)outages.stream_count, i);
    sim_later(1 + sim_below(THINK_MS), on_request_due, stream);
}

static void run_until(int64_t end_ms)
{
    while (!sim_has_failed() && cluster.now_ms < end_ms) {
        sim_run(POLL_MS);
        for (size_t i = 0; i < outages.stream_count; i++)
            check_deadline(&outages.streams[i]);
    }
}

/* --- disturbances: each returns the time from now in which the shard's requests must complete --- */

static int64_t replace_primary(struct sim_shard *shard)
{
    struct replacement replacement = {.is_restart = sim_below(2)};
    replacement.death_ms = sim_below(2) ? 0 : sim_below(DOWN_MS_MAX + LOAD_MS_MAX);
    replacement.start_ms = 1 + sim_below(DOWN_MS_MAX);
    replacement.load_ms = sim_below(3) ? sim_below(LOAD_MS_MAX) : 0;
    sim_shard_replace_primary(shard, replacement);
    return replacement.start_ms + MAX(replacement.load_ms + LOADED_MS, RESUME_MS);
}

static int64_t cut_off(struct sim_shard *shard)
{
    unsigned length_ms = sim_below(DOWN_MS_MAX);
    shard->host.cut_until_ms = cluster.now_ms + length_ms;
    cluster_trace("shard %u is cut off until %" PRId64, shard->number, shard->host.cut_until_ms);
    return length_ms + RESUME_MS;
}

static int64_t stall(struct sim_shard *shard)
{
    unsigned length_ms = sim_below(DOWN_MS_MAX);
    shard->stalled_until_ms = cluster.now_ms + length_ms;
    cluster_trace("shard %u commits nothing until %" PRId64, shard->number, shard->stalled_until_ms);
    return length_ms + RESUME_MS;
}

/* --- the run --- */

static void start_cluster(unsigned shards)
{
    cluster.is_measuring = true;
    cluster.delay_ms = 1 + sim_below(4);
    cluster.commit_ms = 1 + sim_below(4);
    for (unsigned number = 1; number <= shards; number++)
        sim_shard_new(number);
    operator_bootstrap(shards);
    for (unsigned number = 0; number < SIM_USERS; number++) {
        struct actor *user = &cluster.users[number];
        user_open(user, number, number < MOUNTS);
        if (user->is_mount)
            start_stream(user, STREAM_ROOT, 0);
        for (uint32_t shard = 1; shard <= shards; shard++) {
            start_stream(user, STREAM_INCR, shard);
            start_stream(user, STREAM_GET, shard);
        }
    }
}

void outages_run(void)
{
    static int64_t (*const disturbances[])(struct sim_shard *) = {replace_primary, replace_primary, cut_off, stall};
    unsigned shards = 2 + sim_below(SHARD_COUNT_MAX - 1);
    memset(&outages, 0, sizeof outages);
    start_cluster(shards);
    sim_run(CALM_MS);
    outages.is_timed = true;
    for (unsigned i = 0; i < DISTURBANCES && !sim_has_failed(); i++) {
        unsigned kind = sim_below(sizeof disturbances / sizeof *disturbances);
        outages.victim = 1 + sim_below(shards);
        outages.resume_ms = cluster.now_ms + disturbances[kind](cluster.shards[outages.victim]);
        cluster.result.counts.outages++;
        run_until(outages.resume_ms + PROMPT_MS + sim_below(CALM_MS));
    }
}

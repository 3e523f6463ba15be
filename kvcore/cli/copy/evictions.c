#include "kvcore/cli/copy/evictions.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/batch.h"
#include "kvcore/cli/copy/long_key.h"
#include "kvcore/os/clock.h"
#include "kvcore/text/size.h"

#include <inttypes.h>
#include <stdio.h>

enum { BATCH_KEYS = 256 };

/* A time to live is sent in whole milliseconds, and measured by another host's clock. */
#define EXPIRY_MARGIN_NS 1000000000

static int64_t get_evicted(const struct kv_reply *info) { return (int64_t)kv_reply_number(info, "keyspace.evicted"); }

static int64_t has_policy(const struct kv_reply *statfs)
{
    return kv_reply_number(statfs, "bytes_writable") > kv_reply_number(statfs, "bytes_free");
}

/* Returns the sum of a value over the replies of all shards, or -1 if a request fails. */
static int64_t sum_shards(const struct evictions *evictions, const struct kv_request *request,
                          int64_t (*get_value)(const struct kv_reply *reply))
{
    struct cli *cli = evictions->cli;
    bool is_routed = evictions->map && cli->client && client_is_routed(cli->client);
    int64_t sum = 0;
    for (uint32_t i = 0; sum >= 0 && i < (is_routed ? evictions->map->shard_count : 1); i++) {
        cli->shard = is_routed ? evictions->map->shards[i].number : 0;
        const struct kv_reply *reply = cli_call(cli, request);
        sum = reply->error ? -1 : sum + get_value(reply);
    }
    cli->shard = 0;
    return sum;
}

static int64_t count_evictions(const struct evictions *evictions)
{
    return sum_shards(evictions, &(struct kv_request){.op = KV_OP_INFO, .name = bytes_of("keyspace")}, get_evicted);
}

/* Returns the number of evictions during the copy, or -1 if there may have been some. */
static int64_t count_new_evictions(const struct evictions *evictions)
{
    if (evictions->before >= 0) {
        int64_t after = count_evictions(evictions);
        return after >= evictions->before ? after - evictions->before : -1;
    }
    if (evictions->map && !client_is_routed(evictions->cli->client)) /* a proxy merges the shards' free space */
        return -1;
    return sum_shards(evictions, &(struct kv_request){.op = KV_OP_STATFS}, has_policy) ? -1 : 0;
}

void evictions_begin(struct evictions *evictions, struct cli *cli, const struct slot_map *map)
{
    *evictions = (struct evictions){.cli = cli, .map = map};
    evictions->before = count_evictions(evictions);
}

static void append_key(struct buf *keys, int64_t number, struct bytes key)
{
    CHECK(buf_append(keys, &number, sizeof number) == 0 && buf_append(keys, key.data, key.len) == 0 &&
          buf_append(keys, "", 1) == 0);
}

void evictions_add_key(struct evictions *evictions, struct bytes key, int64_t expires_ns)
{
    if (evictions->cli)
        append_key(&evictions->keys, expires_ns, key);
}

/* Returns 0 if the text is no size. */
static int64_t parse_size(struct bytes value)
{
    char text[64];
    uint64_t bytes;
    snprintf(text, sizeof text, "%.*s", (int)value.len, value.data);
    return size_parse(text, &bytes) && bytes <= INT64_MAX ? (int64_t)bytes : 0;
}

void evictions_add_limit(struct evictions *evictions, struct bytes key, struct bytes value)
{
    if (evictions->cli && parse_size(value))
        append_key(&evictions->limits, parse_size(value), key);
}

/* Returns an exit code. A directory that has already shrunk to its limit is detected by its missing keys. */
static int check_limits(const struct evictions *evictions)
{
    int exit_code = EXIT_OK;
    int64_t max_bytes;
    for (size_t at = 0; at < evictions->limits.len;) {
        const char *key = evictions->limits.data + at + sizeof max_bytes;
        memcpy(&max_bytes, evictions->limits.data + at, sizeof max_bytes);
        at += sizeof max_bytes + strlen(key) + 1;
        struct kv_request usage = {.op = KV_OP_GETXATTR, .inode = cli_ref(key), .name = bytes_of(XATTR_USAGE)};
        const struct kv_reply unresolved = {.error = long_key_resolve(evictions->cli, &usage)};
        const struct kv_reply *reply = unresolved.error ? &unresolved : cli_call(evictions->cli, &usage);
        if (reply->error && reply->error != -ENOENT) /* the directory may have expired */
            return cli_check(evictions->cli, key, reply);
        if (reply->error || parse_size(kv_reply_bytes(reply)) <= max_bytes)
            continue;
        fflush(stdout);
        cli_error(evictions->cli,
                  "the directory '%s' now exceeds its limit, so it will evict files or reject writes; raise the limit "
                  "with `kv policy --limit`",
                  key);
        exit_code = EXIT_FAILED;
    }
    return exit_code;
}

/* Looks up a batch of keys from offset *at, and counts those that are missing but have not expired. Returns an exit
 * code. */
static int check_batch(const struct evictions *evictions, struct batch *batch, size_t *at, uint64_t *missing)
{
    int64_t expires_ns[BATCH_KEYS];
    int resolve_errors[BATCH_KEYS]; /* the directory of an overlong key may be missing too */
    size_t count = 0;
    for (; count < BATCH_KEYS && *at < evictions->keys.len; count++) {
        const char *key = evictions->keys.data + *at + sizeof *expires_ns;
        memcpy(&expires_ns[count], evictions->keys.data + *at, sizeof *expires_ns);
        struct kv_request stat = {.op = KV_OP_STAT, .inode = cli_ref(key)};
        resolve_errors[count] = long_key_resolve(evictions->cli, &stat);
        if (!resolve_errors[count])
            batch_submit(batch, count, &stat);
        *at += sizeof *expires_ns + strlen(key) + 1;
    }
    batch_wait(batch);
    int64_t now_ns = clock_real_ns(clock_system());
    for (size_t i = 0; i < count; i++) {
        const struct kv_reply unresolved = {.error = resolve_errors[i]};
        const struct kv_reply *reply = unresolved.error ? &unresolved : batch_reply(batch, i);
        if (reply->error && reply->error != -ENOENT)
            return cli_check(evictions->cli, NULL, reply);
        *missing += reply->error && (!expires_ns[i] || expires_ns[i] > now_ns + EXPIRY_MARGIN_NS);
    }
    return EXIT_OK;
}

static int report_loss(struct cli *cli, uint64_t count, const char *what, const char *next_step)
{
    fflush(stdout);
    cli_error(cli, "%s was full and evicted %" PRIu64 " file%s%s; %s or the directory's limit, and %s",
              cli_in_cluster(cli) ? "a shard" : "the store", count, count == 1 ? "" : "s", what,
              cli_in_cluster(cli) ? "follow the advice of `kv cluster check` or raise maxmemory" : "raise maxmemory",
              next_step);
    return EXIT_FAILED;
}

int evictions_end(struct evictions *evictions, int exit_code, const char *next_step)
{
    uint64_t missing = 0;
    if (exit_code == EXIT_OK)
        exit_code = check_limits(evictions);
    buf_close(&evictions->limits);
    if (exit_code == EXIT_OK && evictions->keys.len && count_new_evictions(evictions) != 0) {
        struct batch batch;
        CHECK(batch_init(&batch, evictions->cli, BATCH_KEYS) == 0);
        for (size_t at = 0; exit_code == EXIT_OK && at < evictions->keys.len;)
            exit_code = check_batch(evictions, &batch, &at, &missing);
        batch_close(&batch);
    }
    buf_close(&evictions->keys);
    return missing ? report_loss(evictions->cli, missing, " of this copy", next_step) : exit_code;
}

int evictions_end_by_count(struct evictions *evictions, int exit_code, const char *next_step)
{
    int64_t count = exit_code <= EXIT_NO ? count_new_evictions(evictions) : 0;
    if (count <= 0)
        return exit_code;
    return report_loss(evictions->cli, (uint64_t)count, ", so parts of the copy may be missing", next_step);
}

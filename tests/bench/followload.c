/* followload: sends writes at a fixed rate through the client library, which follows a shard's primary, and checks that
 * each write is applied exactly once.
 *
 *   followload ADDRESS RATE SECONDS DIRECTORY
 *
 * A thousandth of RATE requests is due every millisecond: `incr DIRECTORY/N`, cycling through COUNTERS keys. DIRECTORY
 * must not exist yet. As in openload.c, latency counts from the time a request was due, but here delays caused by the
 * machine count too. The program prints "running" after the first second, so that the caller can inject its fault. At
 * the end it reads the counters and prints the longest latency since that line in milliseconds, the number of errors,
 * and the difference between the counters and the acknowledged writes.
 *
 * SIGUSR1 reports that the primary has just failed. The load then ends as soon as a write sent after the signal is
 * acknowledged. The fourth number printed is the time of that acknowledgement in seconds of CLOCK_MONOTONIC, or 0. That
 * write queues after all older ones; their number and the first error are printed to stderr.
 */
#include "kvcore/base/error.h"
#include "kvcore/client/client.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

enum { COUNTERS = 1000, TIMEOUT_MS = 10000, KEY_BYTES = 256 };

struct write_op {
    struct kv_call call; /* must be the first member */
    struct load *load;
};

struct load {
    struct client *client;
    const char *directory;
    struct write_op *ops;
    size_t rate, total, sent, replied, errors;
    size_t first_new; /* index of the first write sent after SIGUSR1 */
    uint64_t start_ns, longest_ns, resumed_ns;
    int64_t acknowledged[COUNTERS];
};

static void fail(const char *what, const char *reason)
{
    fprintf(stderr, "followload: %s: %s\n", what, reason);
    exit(1);
}

static uint64_t due_ns(const struct load *load, size_t number)
{
    return load->start_ns + number * 1000 / load->rate * 1000000;
}

static struct kv_ref counter_of(const struct load *load, size_t number, char key[KEY_BYTES])
{
    snprintf(key, KEY_BYTES, "%s/%zu", load->directory, number % COUNTERS);
    return kv_ref_key(bytes_of(key));
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct write_op *op = (struct write_op *)call;
    struct load *load = op->load;
    size_t number = (size_t)(op - load->ops);
    uint64_t waited_ns = uv_hrtime() - due_ns(load, number);
    load->replied++;
    if (reply->error && !load->errors)
        fprintf(stderr, "followload: first error, with %zu writes in flight: %s\n", load->sent - load->replied,
                reply->text[0] ? reply->text : error_text(reply->error));
    if (reply->error)
        load->errors++;
    else
        load->acknowledged[number % COUNTERS]++;
    if (number >= load->rate && waited_ns > load->longest_ns)
        load->longest_ns = waited_ns;
    if (!reply->error && number >= load->first_new && !load->resumed_ns) {
        load->resumed_ns = uv_hrtime();
        load->total = load->sent;
    }
    if (number == load->rate) {
        puts("running");
        fflush(stdout);
    }
}

static void on_tick(uv_timer_t *tick)
{
    struct load *load = tick->data;
    char key[KEY_BYTES];
    for (uint64_t now_ns = uv_hrtime(); load->sent < load->total && due_ns(load, load->sent) <= now_ns; load->sent++) {
        struct write_op *op = &load->ops[load->sent];
        const struct kv_request request = {.op = KV_OP_INCR, .inode = counter_of(load, load->sent, key), .delta = 1};
        *op = (struct write_op){.call.on_reply = on_reply, .load = load};
        const struct kv_reply *reply = backend_submit(client_backend(load->client), &request, &op->call);
        if (reply)
            on_reply(&op->call, reply);
    }
}

static void on_fault(uv_signal_t *fault, int number)
{
    struct load *load = fault->data;
    (void)number;
    load->first_new = load->sent;
    fprintf(stderr, "followload: %zu writes were in flight at the fault\n", load->sent - load->replied);
}

/* Returns the number of writes that were lost or applied twice. */
static long long count_discrepancies(struct load *load)
{
    long long sum = 0;
    char key[KEY_BYTES];
    for (size_t i = 0; i < COUNTERS; i++) {
        const struct kv_request request = {.op = KV_OP_INCR, .inode = counter_of(load, i, key), .delta = 1};
        const struct kv_reply *reply = client_call(load->client, &request);
        if (reply->error)
            fail(key, reply->text[0] ? reply->text : error_text(reply->error));
        sum += llabs(reply->integer - 1 - load->acknowledged[i]);
    }
    return sum;
}

int main(int argc, char **argv)
{
    static struct load load;
    static struct address address;
    const struct client_options options = {.name = "followload", .timeout_ms = TIMEOUT_MS, .resumable_in_shard = true};
    struct errmsg errmsg = {.text = "out of memory"};
    uv_loop_t *loop = uv_default_loop();
    uv_timer_t tick = {.data = &load};
    uv_signal_t fault = {.data = &load};
    if (argc != 5 || atoi(argv[2]) < 1 || atoi(argv[3]) < 2) {
        fprintf(stderr, "usage: followload ADDRESS RATE SECONDS DIRECTORY; SECONDS is at least 2\n");
        return 2;
    }
    load.rate = (size_t)atoi(argv[2]);
    load.total = load.rate * (size_t)atoi(argv[3]);
    load.first_new = SIZE_MAX;
    load.directory = argv[4];
    load.ops = calloc(load.total, sizeof *load.ops);
    if (!load.ops || address_parse(argv[1], &address, &errmsg) < 0 ||
        client_new(loop, &address, &options, &load.client) < 0 || client_await(load.client, TIMEOUT_MS, &errmsg) < 0)
        fail(argv[1], errmsg.text);
    load.start_ns = uv_hrtime();
    uv_signal_init(loop, &fault);
    uv_signal_start(&fault, on_fault, SIGUSR1);
    uv_timer_init(loop, &tick);
    uv_timer_start(&tick, on_tick, 0, 1);
    while (load.replied < load.total)
        uv_run(loop, UV_RUN_ONCE);
    uv_timer_stop(&tick);
    printf("%.3f %zu %lld %.6f\n", (double)load.longest_ns / 1e6, load.errors, count_discrepancies(&load),
           (double)load.resumed_ns / 1e9);
    return 0;
}

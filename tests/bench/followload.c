/* followload: sends changes at a fixed rate through the client library, which follows a shard's primary, and checks
 * that each of them happens exactly once.
 *
 *   followload ADDRESS RATE SECONDS DIRECTORY
 *
 * In each millisecond a thousandth of RATE requests is due: `incr DIRECTORY/N`, for each of COUNTERS keys in turn.
 * DIRECTORY must be new. As in openload.c, a request waits from the time when it was due; here all delays count, the
 * machine's too. Prints "running" after the first second, so that the caller knows when to disturb the shard. At the
 * end it reads the counters, and prints the longest wait since that line in milliseconds, the number of errors, and by
 * how much the counters differ from the changes that were acknowledged.
 *
 * SIGUSR1 says that the primary has just failed. The load then ends early, when a change that was sent after the signal
 * is acknowledged. The fourth figure is the time of that, in seconds of CLOCK_MONOTONIC, or 0. That change
 * waits behind all older ones: stderr says how many those were, and what the first error was.
 */
#include "kvcore/base/error.h"
#include "kvcore/client/client.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

enum { COUNTERS = 1000, TIMEOUT_MS = 10000, KEY_BYTES = 256 };

struct change {
    struct kv_call call; /* first */
    struct load *load;
};

struct load {
    struct client *client;
    const char *directory;
    struct change *changes;
    size_t rate, total, sent, answered, errors;
    size_t first_new; /* the first change that is sent after SIGUSR1 */
    uint64_t start_ns, longest_ns, resumed_ns;
    int64_t acknowledged[COUNTERS];
};

static void fail(const char *what, const char *why)
{
    fprintf(stderr, "followload: %s: %s\n", what, why);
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
    struct change *change = (struct change *)call;
    struct load *load = change->load;
    size_t number = (size_t)(change - load->changes);
    uint64_t waited_ns = uv_hrtime() - due_ns(load, number);
    load->answered++;
    if (reply->error && !load->errors)
        fprintf(stderr, "followload: the first error, with %zu changes unanswered: %s\n", load->sent - load->answered,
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
        struct change *change = &load->changes[load->sent];
        const struct kv_request request = {.op = KV_OP_INCR, .inode = counter_of(load, load->sent, key), .delta = 1};
        *change = (struct change){.call.on_reply = on_reply, .load = load};
        const struct kv_reply *reply = backend_submit(client_backend(load->client), &request, &change->call);
        if (reply)
            on_reply(&change->call, reply);
    }
}

static void on_fault(uv_signal_t *fault, int number)
{
    struct load *load = fault->data;
    (void)number;
    load->first_new = load->sent;
    fprintf(stderr, "followload: %zu changes had no answer at the fault\n", load->sent - load->answered);
}

/* Changes that were lost, or made twice. */
static long long miscounted(struct load *load)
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
    struct errmsg errmsg = {"out of memory"};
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
    load.changes = calloc(load.total, sizeof *load.changes);
    if (!load.changes || address_parse(argv[1], &address, &errmsg) < 0 ||
        client_new(loop, &address, &options, &load.client) < 0 || client_await(load.client, TIMEOUT_MS, &errmsg) < 0)
        fail(argv[1], errmsg.text);
    load.start_ns = uv_hrtime();
    uv_signal_init(loop, &fault);
    uv_signal_start(&fault, on_fault, SIGUSR1);
    uv_timer_init(loop, &tick);
    uv_timer_start(&tick, on_tick, 0, 1);
    while (load.answered < load.total)
        uv_run(loop, UV_RUN_ONCE);
    uv_timer_stop(&tick);
    printf("%.3f %zu %lld %.6f\n", (double)load.longest_ns / 1e6, load.errors, miscounted(&load),
           (double)load.resumed_ns / 1e9);
    return 0;
}

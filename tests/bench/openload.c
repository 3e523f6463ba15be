/* openload: an open-loop load generator. Sends `set` requests at a fixed rate, regardless of the server's progress, and
 * measures their latency.
 *
 *   openload HOST PORT RATE SECONDS KEYS
 *
 * A thousandth of RATE requests is due every millisecond: `set dirNNN/fileNNNNNN` with 64 bytes, for a random one of
 * KEYS keys. Latency counts from the time a request was due, not from the time it was sent, so a server pause shows in
 * all requests that were due during the pause. Prints p50, p99, p99.9 and the maximum, in milliseconds.
 *
 * Only the server's delays should count, as if the client had its own machine, so openload runs with real-time
 * priority. In addition, a virtual machine that has used up its CPU share is stopped for up to 20 ms. A thread on each
 * CPU detects such stalls by waking up periodically: if it is late, nothing else ran either. Requests pending during a
 * stall are excluded, and their percentage is printed last. Both measures need root; otherwise all delays count.
 */
#include "kvcore/rpc/message.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { TICK_NS = 1000000, VALUE_BYTES = 64, PER_DIRECTORY = 1000, READ_BYTES = 1 << 20 };
enum { WATCH_NS = 300000, STOPPED_NS = 1500000 };

struct load {
    int fd;
    struct buf out, in;
    int64_t *due_ns; /* due time of each request, in order */
    double *took_ms;
    size_t total, sent, replied;
    size_t counted; /* number of replies recorded in took_ms */
    uint64_t rng;
};

static int64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

static void fail(const char *what)
{
    perror(what);
    exit(1);
}

static atomic_llong stopped_until; /* when the last CPU stall ended */

static void *detect_stalls(void *unused)
{
    const struct timespec pause = {0, WATCH_NS};
    for (int64_t now, before = now_ns();; before = now) {
        nanosleep(&pause, NULL);
        now = now_ns();
        if (now - before > STOPPED_NS)
            atomic_store(&stopped_until, now);
    }
    return unused;
}

static void start_stall_detectors(void)
{
    const struct sched_param second = {.sched_priority = 1}, first = {.sched_priority = 2};
    (void)sched_setscheduler(0, SCHED_FIFO, &second);
    for (int cpu = 0; cpu < CPU_SETSIZE; cpu++) {
        pthread_attr_t attr;
        pthread_t thread;
        cpu_set_t here, all;
        if (sched_getaffinity(0, sizeof all, &all) < 0 || !CPU_ISSET(cpu, &all))
            continue;
        CPU_ZERO(&here);
        CPU_SET(cpu, &here);
        pthread_attr_init(&attr);
        pthread_attr_setaffinity_np(&attr, sizeof here, &here);
        pthread_attr_setinheritsched(&attr, PTHREAD_EXPLICIT_SCHED);
        pthread_attr_setschedpolicy(&attr, SCHED_FIFO);
        pthread_attr_setschedparam(&attr, &first);
        (void)pthread_create(&thread, &attr, detect_stalls, NULL);
        pthread_attr_destroy(&attr);
    }
}

static int open_connection(const char *host, int port)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    int fd = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    if (inet_pton(AF_INET, host, &address.sin_addr) != 1 || fd < 0 ||
        connect(fd, (struct sockaddr *)&address, sizeof address) < 0)
        fail("connect");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    fcntl(fd, F_SETFL, O_NONBLOCK);
    return fd;
}

static void add_set(struct load *load, int64_t due_ns, unsigned keys)
{
    static char value[VALUE_BYTES];
    char key[32];
    load->rng = load->rng * 6364136223846793005ull + 1442695040888963407ull;
    unsigned number = (unsigned)((load->rng >> 33) % keys);
    snprintf(key, sizeof key, "dir%03u/file%06u", number / PER_DIRECTORY, number);
    struct kv_request request = {
        .op = KV_OP_SET, .inode = kv_ref_key(bytes_of(key)), .value = bytes_make(value, sizeof value)};
    if (encode_request(&load->out, (uint32_t)load->sent, &request) < 0)
        fail("encode");
    load->due_ns[load->sent++] = due_ns;
}

static void flush_output(struct load *load)
{
    ssize_t sent = load->out.len ? write(load->fd, load->out.data, load->out.len) : 0;
    if (sent < 0 && errno != EAGAIN)
        fail("write");
    if (sent > 0)
        buf_consume(&load->out, (size_t)sent);
}

static void receive(struct load *load)
{
    if (buf_reserve(&load->in, READ_BYTES) < 0)
        fail("memory");
    ssize_t got = read(load->fd, load->in.data + load->in.len, READ_BYTES);
    if (got == 0 || (got < 0 && errno != EAGAIN))
        fail("read");
    if (got < 0)
        return;
    load->in.len += (size_t)got;
    int64_t now = now_ns();
    size_t at = 0;
    for (;;) {
        struct frame_scan scan = {0};
        if (frame_scan(&scan, load->in.data + at, load->in.len - at) != 1)
            break;
        at += scan.at;
        int64_t due = load->due_ns[load->replied++];
        if (due > atomic_load(&stopped_until))
            load->took_ms[load->counted++] = (double)(now - due) / 1e6;
    }
    buf_consume(&load->in, at);
}

static void run(struct load *load, unsigned rate, unsigned keys)
{
    int64_t start = now_ns(), due = start;
    double owed = 0;
    while (load->replied < load->total) {
        for (; load->sent < load->total && due <= now_ns(); due += TICK_NS)
            for (owed += rate / 1000.0; owed >= 1 && load->sent < load->total; owed--)
                add_set(load, due, keys);
        flush_output(load);
        int64_t left = load->sent < load->total ? due - now_ns() : 100000000;
        struct timespec wait = {0, left > 0 ? left : 0};
        struct pollfd poll_fd = {load->fd, (short)(POLLIN | (load->out.len ? POLLOUT : 0)), 0};
        if (ppoll(&poll_fd, 1, &wait, NULL) > 0 && poll_fd.revents & ~POLLOUT)
            receive(load);
    }
}

static int compare_doubles(const void *a, const void *b)
{
    double left = *(const double *)a, right = *(const double *)b;
    return (left > right) - (left < right);
}

int main(int argc, char **argv)
{
    if (argc != 6) {
        fprintf(stderr, "usage: openload HOST PORT RATE SECONDS KEYS\n");
        return 2;
    }
    unsigned rate = (unsigned)atoi(argv[3]), seconds = (unsigned)atoi(argv[4]);
    struct load load = {.fd = open_connection(argv[1], atoi(argv[2])), .total = (size_t)rate * seconds, .rng = 1};
    load.due_ns = calloc(load.total + 1, sizeof *load.due_ns);
    load.took_ms = calloc(load.total + 1, sizeof *load.took_ms);
    if (!load.due_ns || !load.took_ms)
        fail("memory");
    start_stall_detectors();
    run(&load, rate, (unsigned)atoi(argv[5]));
    size_t counted = load.counted;
    if (counted == 0) {
        fprintf(stderr, "openload: no results: the machine stalled while each of the %zu replies was due\n",
                load.total);
        return 1;
    }
    qsort(load.took_ms, counted, sizeof *load.took_ms, compare_doubles);
    printf("%.3f %.3f %.3f %.3f %.1f\n", load.took_ms[counted / 2], load.took_ms[counted * 99 / 100],
           load.took_ms[counted * 999 / 1000], load.took_ms[counted - 1],
           100.0 * (double)(load.total - counted) / (double)load.total);
    return 0;
}

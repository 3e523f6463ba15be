/* waitload: sends SET followed by WAIT to Redis, so that a reply gives the same guarantee as from a kvcored with
 * replicas: the replicas have the write.
 *
 *   waitload PORT CONNECTIONS PIPELINE SETS KEYS REPLICAS      prints the sets per second
 *
 * redis-benchmark cannot alternate two commands. Like redis-benchmark, each connection sends PIPELINE pairs and waits
 * for all their replies before it sends more.
 */
#include "kvcore/base/buf.h"

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { VALUE_BYTES = 64, CONNECTIONS_MAX = 1000, PAIR_BYTES_MAX = 256, READ_BYTES = 1 << 16 };

struct load {
    struct pollfd fds[CONNECTIONS_MAX];
    size_t pending_bytes[CONNECTIONS_MAX]; /* reply bytes still expected; all replies have the same length */
    unsigned connections, pipeline, keys;
    size_t left; /* sets not yet sent */
    char reply[32];
    uint64_t rng;
    struct buf out;
};

static void fail(const char *what)
{
    perror(what);
    exit(1);
}

static double now_s(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static int open_connection(int port)
{
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons((uint16_t)port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int fd = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    if (fd < 0 || connect(fd, (struct sockaddr *)&address, sizeof address) < 0)
        fail("connect");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    return fd;
}

static void add_pair(struct load *load, unsigned replicas)
{
    static const char value[VALUE_BYTES + 1] = "vvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvv";
    load->rng = load->rng * 6364136223846793005ull + 1442695040888963407ull;
    load->out.len += (size_t)snprintf(load->out.data + load->out.len, PAIR_BYTES_MAX,
                                      "*3\r\n$3\r\nSET\r\n$16\r\nkey:%012u\r\n$%d\r\n%s\r\n"
                                      "*3\r\n$4\r\nWAIT\r\n$1\r\n%u\r\n$1\r\n0\r\n",
                                      (unsigned)((load->rng >> 33) % load->keys), VALUE_BYTES, value, replicas);
}

/* Sends the connection's next batch, or closes the connection if no sets are left. */
static void send_batch(struct load *load, unsigned i, unsigned replicas)
{
    load->out.len = 0;
    for (unsigned n = 0; n < load->pipeline && load->left > 0; n++, load->left--) {
        add_pair(load, replicas);
        load->pending_bytes[i] += strlen(load->reply);
    }
    if (load->out.len == 0) {
        close(load->fds[i].fd);
        load->fds[i].fd = -1; /* poll ignores negative descriptors */
        load->connections--;
    } else if (write(load->fds[i].fd, load->out.data, load->out.len) != (ssize_t)load->out.len) {
        fail("write"); /* the socket is blocking, so a short write means a broken connection */
    }
}

static void receive(struct load *load, unsigned i)
{
    char data[READ_BYTES];
    size_t length = strlen(load->reply);
    ssize_t got = read(load->fds[i].fd, data, sizeof data);
    if (got <= 0)
        fail("read");
    for (ssize_t at = 0; at < got; at++, load->pending_bytes[i]--)
        if (load->pending_bytes[i] == 0 ||
            data[at] != load->reply[(length - load->pending_bytes[i] % length) % length]) {
            fprintf(stderr, "waitload: the reply is not %s", load->reply);
            exit(1);
        }
}

int main(int argc, char **argv)
{
    static struct load load;
    if (argc != 7 || atoi(argv[2]) > CONNECTIONS_MAX) {
        fprintf(stderr, "usage: waitload PORT CONNECTIONS PIPELINE SETS KEYS REPLICAS\n");
        return 2;
    }
    unsigned connections = (unsigned)atoi(argv[2]), replicas = (unsigned)atoi(argv[6]);
    size_t sets = strtoul(argv[4], NULL, 10);
    load = (struct load){.connections = connections,
                         .pipeline = (unsigned)atoi(argv[3]),
                         .keys = (unsigned)atoi(argv[5]),
                         .left = sets,
                         .rng = 1};
    snprintf(load.reply, sizeof load.reply, "+OK\r\n:%u\r\n", replicas);
    if (buf_reserve(&load.out, (size_t)load.pipeline * PAIR_BYTES_MAX) < 0)
        fail("memory");
    for (unsigned i = 0; i < connections; i++)
        load.fds[i] = (struct pollfd){open_connection(atoi(argv[1])), POLLIN, 0};
    double began = now_s();
    for (unsigned i = 0; i < connections; i++)
        send_batch(&load, i, replicas);
    while (load.connections > 0) {
        if (poll(load.fds, connections, -1) < 0)
            fail("poll");
        for (unsigned i = 0; i < connections; i++) {
            if (load.fds[i].fd < 0 || !load.fds[i].revents)
                continue;
            receive(&load, i);
            if (load.pending_bytes[i] == 0)
                send_batch(&load, i, replicas);
        }
    }
    printf("%.1f\n", (double)sets / (now_s() - began));
    buf_close(&load.out);
    return 0;
}

/* relay: a network link with a fixed delay, for kernels without netem.
 *
 *   relay ROUND_TRIP_US [LOG]
 *
 * Creates the TUN devices `client` and `server`, prints "ready", and copies each IP packet from one device to the other
 * after half the round trip. The caller moves the devices into two network namespaces. Because the relay works below
 * TCP, it delays every protocol and port alike, including connection setup. It does not limit the bandwidth.
 *
 * On SIGUSR1 it prints the number of sequential round trips so far: the length of the longest chain in which each
 * request was sent after the previous reply had arrived. Requests that are in flight together count once. Only TCP
 * segments with data or SYN are considered, so the count needs no knowledge of the application's protocol.
 * The file LOG gets a line for each of these round trips, with the Unix time in seconds at which it has ended.
 */
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <time.h>
#include <unistd.h>

enum { CLIENT, SERVER, SIDES };
enum { PACKET_BYTES_MAX = 1 << 16, QUEUE_PACKETS = 4096, NS_PER_S = 1000000000 };

struct packet {
    int64_t due_ns;
    int to;
    long round_trip; /* the position in the chain; 0 if the packet does not count */
    size_t bytes;
    char *data;
};

struct relay {
    int devices[SIDES];
    long delivered[SIDES]; /* the highest round_trip that each side has received */
    int64_t delay_ns;
    FILE *log;                          /* NULL without the argument LOG */
    struct packet queue[QUEUE_PACKETS]; /* a ring; the delay is constant, so it is sorted by due_ns */
    size_t head, tail;
};

static int64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

static int create_device(const char *name)
{
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
    int fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (fd < 0 || ioctl(fd, TUNSETIFF, &request) < 0)
        err(1, "cannot create the TUN device %s", name);
    return fd;
}

static bool has_data_or_syn(const char *data, size_t bytes)
{
    const struct iphdr *ip = (const struct iphdr *)data;
    if (bytes < sizeof *ip || ip->version != 4 || ip->protocol != IPPROTO_TCP ||
        bytes < ip->ihl * 4u + sizeof(struct tcphdr))
        return false;
    const struct tcphdr *tcp = (const struct tcphdr *)(data + ip->ihl * 4);
    return tcp->syn || bytes > (ip->ihl + tcp->doff) * 4u;
}

static bool is_full(const struct relay *relay) { return relay->tail - relay->head == QUEUE_PACKETS; }

static void receive(struct relay *relay, int from)
{
    static char buffer[PACKET_BYTES_MAX];
    while (!is_full(relay)) {
        ssize_t got = read(relay->devices[from], buffer, sizeof buffer);
        if (got < 0 && errno == EAGAIN)
            return;
        if (got <= 0)
            err(1, "cannot read a packet");
        struct packet *packet = &relay->queue[relay->tail++ % QUEUE_PACKETS];
        *packet = (struct packet){.due_ns = now_ns() + relay->delay_ns,
                                  .to = from == CLIENT ? SERVER : CLIENT,
                                  .bytes = (size_t)got,
                                  .data = malloc((size_t)got)};
        if (!packet->data)
            err(1, "cannot allocate memory");
        memcpy(packet->data, buffer, packet->bytes);
        if (has_data_or_syn(packet->data, packet->bytes))
            packet->round_trip = relay->delivered[from] + (from == CLIENT);
    }
}

static void log_round_trip(FILE *log)
{
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (fprintf(log, "%lld.%09ld\n", (long long)now.tv_sec, now.tv_nsec) < 0 || fflush(log) != 0)
        err(1, "cannot write the log");
}

/* Delivers the packets that are due. Returns the time until the next one, or -1 if the queue is empty. */
static int64_t deliver(struct relay *relay)
{
    for (; relay->head < relay->tail; relay->head++) {
        struct packet *packet = &relay->queue[relay->head % QUEUE_PACKETS];
        int64_t left_ns = packet->due_ns - now_ns();
        if (left_ns > 0)
            return left_ns;

        /* The line comes first, so that its time is within the call that waits for this packet. */
        if (relay->log && packet->to == CLIENT && packet->round_trip > relay->delivered[CLIENT])
            log_round_trip(relay->log);

        /* EIO means that the device is not up yet. */
        if (write(relay->devices[packet->to], packet->data, packet->bytes) < 0 && errno != EIO)
            err(1, "cannot deliver a packet");
        if (packet->round_trip > relay->delivered[packet->to])
            relay->delivered[packet->to] = packet->round_trip;
        free(packet->data);
    }
    return -1;
}

static int open_signals(void)
{
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGUSR1);
    int fd = signalfd(-1, &set, 0);
    if (fd < 0 || sigprocmask(SIG_BLOCK, &set, NULL) < 0)
        err(1, "cannot receive signals");
    return fd;
}

int main(int argc, char **argv)
{
    static struct relay relay;
    if (argc < 2 || argc > 3 || atol(argv[1]) <= 0)
        errx(2, "usage: relay ROUND_TRIP_US [LOG]");
    if (argc == 3 && !(relay.log = fopen(argv[2], "w")))
        err(1, "cannot create %s", argv[2]);
    relay.delay_ns = atol(argv[1]) * 1000 / 2;
    relay.devices[CLIENT] = create_device("client");
    relay.devices[SERVER] = create_device("server");
    int signals = open_signals();
    /* A real link does not slow down when its hosts are busy. */
    (void)sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});
    (void)prctl(PR_SET_TIMERSLACK, 1);
    setlinebuf(stdout);
    puts("ready");
    for (;;) {
        int64_t left_ns = deliver(&relay);
        struct timespec timeout = {left_ns / NS_PER_S, left_ns % NS_PER_S};
        struct pollfd fds[] = {{is_full(&relay) ? -1 : relay.devices[CLIENT], POLLIN, 0},
                               {is_full(&relay) ? -1 : relay.devices[SERVER], POLLIN, 0},
                               {signals, POLLIN, 0}};
        if (ppoll(fds, SIDES + 1, left_ns < 0 ? NULL : &timeout, NULL) < 0 && errno != EINTR)
            err(1, "ppoll");
        for (int side = 0; side < SIDES; side++)
            if (fds[side].revents)
                receive(&relay, side);
        struct signalfd_siginfo info;
        if (fds[SIDES].revents && read(signals, &info, sizeof info) > 0)
            printf("%ld\n", relay.delivered[CLIENT]);
    }
}

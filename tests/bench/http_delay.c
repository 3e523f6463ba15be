/* http_delay: a proxy on loopback that delays and counts HTTP/1.1 requests.
 *
 *   http_delay SERVER_PORT DELAY_MS
 *
 * Prints the port on which it listens, and on each SIGUSR1 the number of requests so far. It does not limit the
 * bandwidth. Unlike relay.c, it costs little CPU time for each byte, and delays a request once, whatever its size.
 *
 * It does not parse HTTP. Clients await each reply before their next request, so a request starts where a read does.
 */
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { PIPE_BYTES = 1 << 20 };

static uint16_t server_port;
static unsigned delay_ms;
static atomic_ulong request_count;

static struct sockaddr_in loopback(uint16_t port)
{
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

static bool has_request(int client)
{
    static const char *const starts[] = {"GET /", "PUT /", "HEAD /", "POST /", "DELETE /"};
    char data[16] = "";
    if (recv(client, data, sizeof data, MSG_PEEK) <= 0)
        return false;

    for (size_t i = 0; i < sizeof starts / sizeof *starts; i++)
        if (memcmp(data, starts[i], strlen(starts[i])) == 0)
            return true;
    return false;
}

/* Moves the available bytes through the pipe, which avoids copying them. Returns false at the connection's end. */
static bool forward(int from, const int pipe_fds[2], int to)
{
    ssize_t left = splice(from, NULL, pipe_fds[1], NULL, PIPE_BYTES, SPLICE_F_NONBLOCK);
    if (left <= 0)
        return false;

    for (ssize_t sent; left > 0; left -= sent)
        if ((sent = splice(pipe_fds[0], NULL, to, NULL, (size_t)left, 0)) <= 0)
            return false;
    return true;
}

static void *serve_connection(void *argument)
{
    int client = (int)(intptr_t)argument, server = socket(AF_INET, SOCK_STREAM, 0), pipe_fds[2];
    const struct sockaddr_in address = loopback(server_port);
    if (server < 0 || pipe(pipe_fds) < 0 || connect(server, (const struct sockaddr *)&address, sizeof address) < 0)
        err(1, "cannot connect to port %u", server_port);
    fcntl(pipe_fds[0], F_SETPIPE_SZ, PIPE_BYTES);
    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    setsockopt(server, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));

    struct pollfd sockets[] = {{.fd = client, .events = POLLIN}, {.fd = server, .events = POLLIN}};
    while (poll(sockets, 2, -1) > 0) {
        if (sockets[0].revents && has_request(client)) {
            request_count++;
            usleep(1000 * delay_ms);
        }
        if (sockets[0].revents && !forward(client, pipe_fds, server))
            break;
        if (sockets[1].revents && !forward(server, pipe_fds, client))
            break;
    }

    close(client);
    close(server);
    close(pipe_fds[0]);
    close(pipe_fds[1]);
    return NULL;
}

static void start_thread(void *(*run)(void *), int fd)
{
    pthread_t thread;
    if (pthread_create(&thread, NULL, run, (void *)(intptr_t)fd) != 0 || pthread_detach(thread) != 0)
        errx(1, "cannot start a thread");
}

static void *accept_connections(void *argument)
{
    for (int client; (client = accept((int)(intptr_t)argument, NULL, NULL)) >= 0;)
        start_thread(serve_connection, client);
    err(1, "cannot accept a connection");
}

int main(int argc, char **argv)
{
    if (argc != 3)
        errx(2, "usage: http_delay SERVER_PORT DELAY_MS");
    server_port = (uint16_t)atoi(argv[1]);
    delay_ms = (unsigned)atoi(argv[2]);

    struct sockaddr_in address = loopback(0);
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (listener < 0 || bind(listener, (struct sockaddr *)&address, length) < 0 || listen(listener, SOMAXCONN) < 0 ||
        getsockname(listener, (struct sockaddr *)&address, &length) < 0)
        err(1, "cannot listen");

    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGUSR1);
    sigprocmask(SIG_BLOCK, &signals, NULL);
    signal(SIGPIPE, SIG_IGN);
    start_thread(accept_connections, listener);

    setlinebuf(stdout);
    printf("%u\n", ntohs(address.sin_port));
    for (int number; sigwait(&signals, &number) == 0;)
        printf("%lu\n", (unsigned long)request_count);
    return 1;
}

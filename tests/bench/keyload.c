/* keyload: a closed-loop load generator that speaks RESP and MessagePack-RPC, so that one client measures both kvcored
 * and Valkey or Redis.
 *
 *   keyload [OPTION...] resp|msgpack fill|set|get PORT
 *
 *   -c CONNECTIONS  (50)              -P PIPELINE  requests in a batch (1)
 *   -n REQUESTS     (100000)          -t SECONDS   end after this time instead of after -n requests
 *   -r KEYS         (100000)          -d BYTES     size of a value (64)
 *   -k PREFIX       of every key      -a FILE      connect with TLS, and trust this certificate authority
 *   -w REPLICAS     RESP only: send WAIT after each SET
 *   -s PID          measure the CPU time of this server process; may be repeated
 *
 * Each connection to 127.0.0.1 sends a batch and waits for all of its replies. The keys are PREFIXdirNNN/fileNNNNNN.
 * `fill` sets every key once, in random order; `set` and `get` choose keys at random. A value starts with the
 * number of its key, and every byte of every reply is checked, so `get` needs a `fill` with the same -d first.
 *
 * Prints the number of requests, the elapsed seconds, and the CPU seconds of the client and of the servers. Connecting
 * is not included.
 *
 * All requests of a run have the same length. The batch is therefore encoded once, and only the digits of its keys and
 * values are rewritten. A batch costs one write and usually one read.
 */
#include <arpa/inet.h>
#include <endian.h>
#include <err.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { CONNECTIONS_MAX = 1000, PIPELINE_MAX = 1000, KEYS_MAX = 1000000, VALUE_BYTES_MAX = 65535, SERVERS_MAX = 8 };
enum { PREFIX_BYTES_MAX = 200, FRAMING_BYTES_MAX = 512, READ_BYTES = 1 << 18, TIMEOUT_S = 30 };
enum { DIGITS = 6, DIRECTORY_DIGITS = 3, DIRECTORY_OFFSET = sizeof "dir" - 1, FILE_OFFSET = sizeof "dirNNN/file" - 1 };
enum { ID_OFFSET = 3, FIRST_ID = 1 << 16 };

struct options {
    bool is_resp, is_get, is_fill;
    long port, connections, pipeline, requests, keys, value_bytes, replicas;
    double seconds;
    const char *prefix, *authority;
    clockid_t servers[SERVERS_MAX];
    int server_count;
};

struct pending {
    char digits[DIGITS]; /* the key's number */
    bool has_reply;
};

struct conn {
    int fd;
    SSL *tls;
    struct pending *batch;
    uint32_t sent, replied; /* requests of the current batch */
    char *partial;          /* the start of a reply that the last read did not complete */
    size_t partial_bytes;
};

struct load {
    struct options options;
    char *output; /* a batch of requests */
    size_t request_bytes, key_offset, value_offset;
    char *input;
    char *value;
    char header[32]; /* RESP: the whole reply to a set, or the part before the value */
    size_t header_bytes;
    long sent, replied;
    uint64_t rng;
    uint32_t *fill_order;
};

static void *allocate(size_t count, size_t bytes)
{
    void *memory = calloc(count, bytes);
    if (!memory)
        err(1, "cannot allocate memory");
    return memory;
}

static double seconds_of(clockid_t clock)
{
    struct timespec now;
    if (clock_gettime(clock, &now) < 0)
        err(1, "cannot read a clock; a server may have exited");
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static double server_seconds(const struct options *options)
{
    double sum = 0;
    for (int i = 0; i < options->server_count; i++)
        sum += seconds_of(options->servers[i]);
    return sum;
}

/* --- requests --- */

static char *encode_resp(struct load *load, char *at, const char *key)
{
    const struct options *options = &load->options;
    at += sprintf(at, "%s\r\n$%zu\r\n", options->is_get ? "*2\r\n$3\r\nGET" : "*3\r\n$3\r\nSET", strlen(key));
    load->key_offset = (size_t)(at - load->output);
    at += sprintf(at, "%s\r\n", key);
    if (options->is_get) {
        load->header_bytes = (size_t)sprintf(load->header, "$%ld\r\n", options->value_bytes);
        return at;
    }
    at += sprintf(at, "$%ld\r\n", options->value_bytes);
    load->value_offset = (size_t)(at - load->output);
    at += sprintf(at, "%s\r\n", load->value);
    load->header_bytes = (size_t)sprintf(load->header, "+OK\r\n");
    if (options->replicas) {
        at += sprintf(at, "*3\r\n$4\r\nWAIT\r\n$1\r\n%ld\r\n$1\r\n0\r\n", options->replicas);
        load->header_bytes = (size_t)sprintf(load->header, "+OK\r\n:%ld\r\n", options->replicas);
    }
    return at;
}

/* [0, id, "get", [key]] or [0, id, "set", [key, value]], with a uint 32, a str 8 and a bin 16. */
static char *encode_msgpack(struct load *load, char *at, const char *key)
{
    const struct options *options = &load->options;
    at = mempcpy(at, "\x94\x00\xce\x00\x00\x00\x00\xa3", 8);
    at = stpcpy(at, options->is_get ? "get\x91\xd9" : "set\x92\xd9");
    *at++ = (char)strlen(key);
    load->key_offset = (size_t)(at - load->output);
    at = stpcpy(at, key);
    if (options->is_get)
        return at;
    *at++ = '\xc5';
    *at++ = (char)(options->value_bytes >> 8);
    *at++ = (char)options->value_bytes;
    load->value_offset = (size_t)(at - load->output);
    return stpcpy(at, load->value);
}

static void encode_batch(struct load *load)
{
    const struct options *options = &load->options;
    size_t value_bytes = (size_t)options->value_bytes;
    char key[PREFIX_BYTES_MAX + 32];
    snprintf(key, sizeof key, "%sdirNNN/fileNNNNNN", options->prefix);
    load->value = memset(allocate(1, value_bytes + 1), 'v', value_bytes);
    load->output = allocate((size_t)options->pipeline, value_bytes + FRAMING_BYTES_MAX);
    char *end = (options->is_resp ? encode_resp : encode_msgpack)(load, load->output, key);
    load->request_bytes = (size_t)(end - load->output);
    load->key_offset += strlen(options->prefix);
    for (long i = 0; i < options->pipeline; i++) {
        char *request = memmove(load->output + (size_t)i * load->request_bytes, load->output, load->request_bytes);
        uint32_t id = htobe32((uint32_t)(FIRST_ID + i));
        if (!options->is_resp)
            memcpy(request + ID_OFFSET, &id, sizeof id);
    }
}

static uint32_t random_below(struct load *load, long limit)
{
    load->rng = load->rng * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)((load->rng >> 32) * (uint64_t)limit >> 32);
}

/* A regular order would make all of a server's index pages split at the same time, and so distort its memory use. */
static uint32_t *shuffle_keys(struct load *load)
{
    uint32_t *order = allocate((size_t)load->options.keys, sizeof *order);
    for (uint32_t i = 0; i < load->options.keys; i++) {
        uint32_t other = random_below(load, i + 1);
        order[i] = order[other];
        order[other] = i;
    }
    return order;
}

static uint32_t next_key(struct load *load)
{
    return load->fill_order ? load->fill_order[load->sent] : random_below(load, load->options.keys);
}

static void send_batch(struct load *load, struct conn *conn)
{
    char *request = load->output;
    conn->sent = conn->replied = 0;
    for (; conn->sent < load->options.pipeline && load->sent < load->options.requests; load->sent++) {
        struct pending *pending = &conn->batch[conn->sent++];
        pending->has_reply = false;
        for (uint32_t i = DIGITS, number = next_key(load); i-- > 0; number /= 10)
            pending->digits[i] = (char)('0' + number % 10);
        memcpy(request + load->key_offset + DIRECTORY_OFFSET, pending->digits, DIRECTORY_DIGITS);
        memcpy(request + load->key_offset + FILE_OFFSET, pending->digits, DIGITS);
        if (!load->options.is_get)
            memcpy(request + load->value_offset, pending->digits, DIGITS);
        request += load->request_bytes;
    }
    /* A blocking write cannot deadlock, because either the requests or the replies of a batch are small. */
    int bytes = (int)(request - load->output);
    if (bytes && (conn->tls ? SSL_write(conn->tls, load->output, bytes)
                            : send(conn->fd, load->output, (size_t)bytes, 0)) != bytes)
        err(1, "cannot send a batch");
}

/* --- replies --- */

static _Noreturn void reject_reply(const char *reply, size_t bytes)
{
    char text[100] = "";
    for (size_t i = 0; i < bytes && i < sizeof text - 1; i++)
        text[i] = reply[i] >= ' ' && reply[i] <= '~' ? reply[i] : '.';
    errx(1, "unexpected reply: %s", text);
}

static bool is_value_of(const struct load *load, const struct pending *pending, const char *value)
{
    return memcmp(value, pending->digits, DIGITS) == 0 &&
           memcmp(value + DIGITS, load->value, (size_t)load->options.value_bytes - DIGITS) == 0;
}

/* Both check functions return the length of the first reply, or 0 if it is incomplete. A wrong reply is fatal. */
static size_t check_resp(const struct load *load, struct conn *conn, const char *reply, size_t bytes)
{
    size_t length = load->header_bytes + (load->options.is_get ? (size_t)load->options.value_bytes + 2 : 0);
    if (memcmp(reply, load->header, bytes < load->header_bytes ? bytes : load->header_bytes) != 0)
        reject_reply(reply, bytes);
    if (bytes < length)
        return 0;
    if (load->options.is_get && (!is_value_of(load, &conn->batch[conn->replied], reply + load->header_bytes) ||
                                 memcmp(reply + length - 2, "\r\n", 2) != 0))
        reject_reply(reply, bytes);
    return length;
}

/* [1, id, nil, result]. The id is at least FIRST_ID, so it is a uint 32. The result is a bin or a version. */
static size_t check_msgpack(const struct load *load, struct conn *conn, const char *reply, size_t bytes)
{
    enum { NIL_OFFSET = 7, TYPE_OFFSET = 8, NIL = 0xc0, BIN_8 = 0xc4, BIN_32 = 0xc6, UINT_8 = 0xcc, UINT_64 = 0xcf };
    const uint8_t *octets = (const uint8_t *)reply;
    if (bytes <= TYPE_OFFSET)
        return 0;
    uint32_t id;
    memcpy(&id, reply + ID_OFFSET, sizeof id);
    uint32_t index = be32toh(id) - FIRST_ID;
    if (memcmp(reply, "\x94\x01\xce", ID_OFFSET) != 0 || octets[NIL_OFFSET] != NIL || index >= conn->sent ||
        conn->batch[index].has_reply)
        reject_reply(reply, bytes);

    size_t length = TYPE_OFFSET + 1, value_bytes = load->options.is_get ? (size_t)load->options.value_bytes : 0;
    unsigned type = octets[TYPE_OFFSET], first = value_bytes ? BIN_8 : UINT_8, last = value_bytes ? BIN_32 : UINT_64;
    if (type >= first && type <= last)
        length += (size_t)1 << (type - first);
    else if (value_bytes || type > INT8_MAX)
        reject_reply(reply, bytes);
    if (bytes < length)
        return 0;
    if (value_bytes) {
        size_t declared = 0;
        for (size_t i = TYPE_OFFSET + 1; i < length; i++)
            declared = declared << 8 | octets[i];
        if (declared != value_bytes)
            reject_reply(reply, bytes);
        if (bytes < length + value_bytes)
            return 0;
        if (!is_value_of(load, &conn->batch[index], reply + length))
            reject_reply(reply, bytes);
    }
    conn->batch[index].has_reply = true;
    return length + value_bytes;
}

/* Returns 0 if only a TLS session ticket has arrived. */
static size_t read_some(struct conn *conn, char *into)
{
    ssize_t got = conn->tls ? SSL_read(conn->tls, into, READ_BYTES) : recv(conn->fd, into, READ_BYTES, 0);
    if (got > 0)
        return (size_t)got;
    if (conn->tls && SSL_get_error(conn->tls, (int)got) == SSL_ERROR_WANT_READ)
        return 0;
    errx(1, "the server closed the connection");
}

/* All connections share the input buffer, so that it stays in the CPU's cache. */
static void receive(struct load *load, struct conn *conn)
{
    char *at = load->input, *end = mempcpy(at, conn->partial, conn->partial_bytes);
    end += read_some(conn, end);
    while (at < end) {
        if (conn->replied == conn->sent)
            reject_reply(at, (size_t)(end - at));
        size_t length = (load->options.is_resp ? check_resp : check_msgpack)(load, conn, at, (size_t)(end - at));
        if (length == 0)
            break;
        at += length;
        conn->replied++;
        load->replied++;
    }
    conn->partial_bytes = (size_t)(end - at);
    memcpy(conn->partial, at, conn->partial_bytes);
    if (conn->replied == conn->sent)
        send_batch(load, conn);
}

/* --- connections --- */

static _Noreturn void fail_tls(const char *what)
{
    ERR_print_errors_fp(stderr);
    errx(1, "%s", what);
}

static SSL_CTX *new_tls_context(const char *authority)
{
    SSL_CTX *context = SSL_CTX_new(TLS_client_method());
    if (!context || !SSL_CTX_load_verify_locations(context, authority, NULL) ||
        !SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) ||
        !SSL_CTX_set_ciphersuites(context, "TLS_AES_128_GCM_SHA256"))
        fail_tls("cannot set up TLS");
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER, NULL);
    SSL_CTX_set_read_ahead(context, 1);
    SSL_CTX_clear_mode(context, SSL_MODE_AUTO_RETRY);
    return context;
}

static void open_conn(struct conn *conn, const struct options *options, SSL_CTX *context)
{
    const struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons((uint16_t)options->port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    const struct timeval timeout = {.tv_sec = TIMEOUT_S};
    const int yes = 1;
    conn->fd = socket(AF_INET, SOCK_STREAM, 0);
    if (conn->fd < 0 || setsockopt(conn->fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes) < 0 ||
        setsockopt(conn->fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout) < 0 ||
        setsockopt(conn->fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) < 0 ||
        connect(conn->fd, (const struct sockaddr *)&address, sizeof address) < 0)
        err(1, "cannot connect to port %ld", options->port);
    if (context && (!(conn->tls = SSL_new(context)) || !SSL_set_fd(conn->tls, conn->fd) || SSL_connect(conn->tls) != 1))
        fail_tls("the TLS handshake failed");
    conn->batch = allocate((size_t)options->pipeline, sizeof *conn->batch);
    conn->partial = allocate(1, (size_t)options->value_bytes + FRAMING_BYTES_MAX);
}

static void run(struct load *load, struct conn *conns, int epoll)
{
    struct options *options = &load->options;
    double servers = server_seconds(options), client = seconds_of(CLOCK_PROCESS_CPUTIME_ID);
    double start = seconds_of(CLOCK_MONOTONIC);
    for (long i = 0; i < options->connections; i++)
        send_batch(load, &conns[i]);
    while (load->replied < load->sent) {
        struct epoll_event events[CONNECTIONS_MAX];
        int count = epoll_wait(epoll, events, CONNECTIONS_MAX, TIMEOUT_S * 1000);
        if (count == 0)
            errx(1, "no reply for %d s", TIMEOUT_S);
        if (options->seconds > 0 && seconds_of(CLOCK_MONOTONIC) - start >= options->seconds)
            options->requests = load->sent;
        for (int i = 0; i < count; i++) {
            struct conn *conn = events[i].data.ptr;
            do
                receive(load, conn);
            while (conn->tls && SSL_has_pending(conn->tls));
        }
    }
    double elapsed = seconds_of(CLOCK_MONOTONIC) - start;
    printf("%ld %.6f %.6f %.6f\n", load->replied, elapsed, seconds_of(CLOCK_PROCESS_CPUTIME_ID) - client,
           server_seconds(options) - servers);
}

/* --- the command line --- */

static _Noreturn void usage(void)
{
    errx(2, "usage: keyload [-c CONNECTIONS] [-P PIPELINE] [-n REQUESTS | -t SECONDS] [-r KEYS] [-d BYTES] [-k PREFIX] "
            "[-a FILE] [-w REPLICAS] [-s PID]... resp|msgpack fill|set|get PORT");
}

static long parse_number(const char *text, long min, long max)
{
    char *end;
    long number = strtol(text, &end, 10);
    if (end == text || *end || number < min || number > max)
        errx(2, "'%s' is not a number from %ld to %ld", text, min, max);
    return number;
}

static void parse_option(struct options *options, int letter)
{
    switch (letter) {
    case 'c':
        options->connections = parse_number(optarg, 1, CONNECTIONS_MAX);
        break;
    case 'P':
        options->pipeline = parse_number(optarg, 1, PIPELINE_MAX);
        break;
    case 'n':
        options->requests = parse_number(optarg, 1, INT32_MAX);
        break;
    case 't':
        options->seconds = atof(optarg);
        break;
    case 'r':
        options->keys = parse_number(optarg, 1, KEYS_MAX);
        break;
    case 'd':
        options->value_bytes = parse_number(optarg, DIGITS, VALUE_BYTES_MAX);
        break;
    case 'w':
        options->replicas = parse_number(optarg, 0, 9);
        break;
    case 'k':
        options->prefix = optarg;
        break;
    case 'a':
        options->authority = optarg;
        break;
    case 's':
        if (options->server_count == SERVERS_MAX ||
            clock_getcpuclockid((pid_t)parse_number(optarg, 1, INT32_MAX), &options->servers[options->server_count++]))
            errx(2, "cannot measure the CPU time of process %s", optarg);
        break;
    default:
        usage();
    }
}

static struct options parse_options(int argc, char **argv)
{
    struct options options = {
        .connections = 50, .pipeline = 1, .requests = 100000, .keys = 100000, .value_bytes = 64, .prefix = ""};
    for (int letter; (letter = getopt(argc, argv, "c:P:n:t:r:d:w:k:a:s:")) != -1;)
        parse_option(&options, letter);
    if (argc - optind != 3 || strlen(options.prefix) > PREFIX_BYTES_MAX)
        usage();
    const char *protocol = argv[optind], *test = argv[optind + 1];
    options.is_resp = strcmp(protocol, "resp") == 0;
    options.is_get = strcmp(test, "get") == 0;
    options.is_fill = strcmp(test, "fill") == 0;
    options.port = parse_number(argv[optind + 2], 1, UINT16_MAX);
    if ((!options.is_resp && (strcmp(protocol, "msgpack") != 0 || options.replicas)) ||
        (!options.is_get && !options.is_fill && strcmp(test, "set") != 0))
        usage();
    if (options.is_fill) {
        options.requests = options.keys;
        options.seconds = 0;
    } else if (options.seconds > 0) {
        options.requests = INT32_MAX;
    }
    return options;
}

int main(int argc, char **argv)
{
    static struct conn conns[CONNECTIONS_MAX];
    static struct load load;
    load.options = parse_options(argc, argv);
    /* Each run has its own sequence of keys, or it would find those of the previous run in the CPU's cache. */
    load.rng = (uint64_t)getpid();
    load.input = allocate(1, READ_BYTES + VALUE_BYTES_MAX + FRAMING_BYTES_MAX);
    load.fill_order = load.options.is_fill ? shuffle_keys(&load) : NULL;
    encode_batch(&load);
    signal(SIGPIPE, SIG_IGN);
    SSL_CTX *context = load.options.authority ? new_tls_context(load.options.authority) : NULL;
    int epoll = epoll_create1(0);
    for (long i = 0; i < load.options.connections; i++) {
        struct epoll_event event = {.events = EPOLLIN, .data.ptr = &conns[i]};
        open_conn(&conns[i], &load.options, context);
        if (epoll_ctl(epoll, EPOLL_CTL_ADD, conns[i].fd, &event) < 0)
            err(1, "epoll_ctl");
    }
    run(&load, conns, epoll);
    SSL_CTX_free(context);
    return 0;
}

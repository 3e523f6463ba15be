/* cacheload: the client of a look-aside cache. Reads keys with a Zipf distribution, and writes each key that it misses.
 *
 *   cacheload [OPTION...] resp:PORT|memcached:PORT|files:DIRECTORY...
 *
 *   -k BYTES     size of a key (17)             -d BYTES     size of a value (64)
 *   -r KEYS      number of distinct keys (1)    -z EXPONENT  of the Zipf distribution (0)
 *   -n READS     (0)                            -f KEYS      first write this many keys that are never read (0)
 *   -P PIPELINE  reads in a batch (64)          -t SECONDS   time to live (none); files get that of their directory
 *   -s SEED      (1)                            -p           name the keys u/ID/kkk instead of u:ID:kkk
 *
 * Each batch goes to all targets in turn, so that a slow period of the machine affects them alike. Ports are on
 * 127.0.0.1. A value starts with the ID of its key, and every byte of every reply is checked.
 *
 * Prints the number of misses of each target.
 */
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <math.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kvcore/base/buf.h"
#include "tests/support/rng.h"

enum { TARGETS_MAX = 8, PIPELINE_MAX = 64, KEY_BYTES_MAX = 250, VALUE_BYTES_MAX = 1 << 20, KEYS_MAX = 100000000 };
enum { ID_OFFSET = sizeof "u/" - 1, ID_DIGITS = 10, ID_END = ID_OFFSET + ID_DIGITS, KEY_BYTES_MIN = ID_END + 2 };
enum { FRAMING_BYTES_MAX = 64, READ_BYTES = 1 << 18, TIMEOUT_S = 30 };

/* The text around the key and the value of a message. It is constant, because all keys and values have one size. */
struct framing {
    char start[FRAMING_BYTES_MAX], middle[FRAMING_BYTES_MAX], end[FRAMING_BYTES_MAX];
    bool has_key, has_value;
};

struct target {
    const char *name;
    int fd;        /* a socket or a directory */
    FILE *replies; /* NULL for a directory */
    char read_buffer[READ_BYTES];
    struct framing get, set, hit;
    const char *miss, *stored;
    long misses;
};

struct batch {
    uint32_t ranks[PIPELINE_MAX];
    long count;
};

struct load {
    long key_bytes, value_bytes, keys, reads, fill_keys, pipeline, ttl_s;
    double exponent;
    bool is_path;
    struct rng rng;
    struct target targets[TARGETS_MAX];
    int target_count;
    char key[KEY_BYTES_MAX + 1], value[VALUE_BYTES_MAX]; /* set by select_key */
    char input[KEY_BYTES_MAX + VALUE_BYTES_MAX + 3 * FRAMING_BYTES_MAX];
    struct buf encoded;
};

/* An odd factor maps ranks to distinct IDs, whose order is unrelated to popularity. */
static void select_key(struct load *load, uint32_t rank)
{
    uint64_t id = rank * 0x9e3779b97full;
    for (int i = 0; i < ID_DIGITS; i++, id >>= 4)
        load->key[ID_END - 1 - i] = load->value[i] = "0123456789abcdef"[id & 15];
}

/* --- servers --- */

static void encode(struct load *load, const struct framing *framing, uint32_t rank)
{
    if (buf_reserve(&load->encoded, sizeof load->input) < 0)
        errx(1, "cannot allocate memory");
    select_key(load, rank);
    char *at = stpcpy(load->encoded.data + load->encoded.len, framing->start);
    at = stpcpy(at, framing->has_key ? load->key : "");
    at = stpcpy(at, framing->middle);
    at = mempcpy(at, load->value, framing->has_value ? (size_t)load->value_bytes : 0);
    load->encoded.len = (size_t)(stpcpy(at, framing->end) - load->encoded.data);
}

/* A blocking send cannot deadlock, because either the requests or the replies of a batch are small. */
static void send_batch(struct load *load, struct target *target, const struct framing *request,
                       const struct batch *batch)
{
    load->encoded.len = 0;
    for (long i = 0; i < batch->count; i++)
        encode(load, request, batch->ranks[i]);
    if (batch->count &&
        send(target->fd, load->encoded.data, load->encoded.len, MSG_NOSIGNAL) != (ssize_t)load->encoded.len)
        err(1, "%s: cannot send a batch", target->name);
}

static const char *read_line(struct load *load, struct target *target)
{
    if (!fgets(load->input, sizeof load->input, target->replies))
        errx(1, "%s: no reply", target->name);
    return load->input;
}

/* Reads and checks the reply to a get. Returns whether it is a hit. */
static bool receive_value(struct load *load, struct target *target, uint32_t rank)
{
    if (strcmp(read_line(load, target), target->miss) == 0)
        return false;
    load->encoded.len = 0;
    encode(load, &target->hit, rank);
    size_t header_bytes = strlen(load->input);
    if (strncmp(load->input, load->encoded.data, header_bytes) != 0)
        errx(1, "%s: unexpected reply to a get: %.200s", target->name, load->input);
    size_t body_bytes = load->encoded.len - header_bytes;
    if (fread(load->input, 1, body_bytes, target->replies) != body_bytes ||
        memcmp(load->input, load->encoded.data + header_bytes, body_bytes) != 0)
        errx(1, "%s: %s has a wrong value", target->name, load->key);
    return true;
}

/* --- files --- */

/* Returns whether the file exists. */
static bool read_file(struct load *load, const struct target *target, uint32_t rank)
{
    select_key(load, rank);
    int fd = openat(target->fd, load->key, O_RDONLY);
    if (fd < 0 && errno == ENOENT)
        return false;
    ssize_t bytes = fd < 0 ? -1 : read(fd, load->input, (size_t)load->value_bytes + 1);
    if (bytes < 0 || close(fd) < 0)
        err(1, "%s: cannot read %s", target->name, load->key);
    if (bytes != load->value_bytes || memcmp(load->input, load->value, (size_t)bytes) != 0)
        errx(1, "%s: %s has a wrong value", target->name, load->key);
    return true;
}

static void write_file(struct load *load, const struct target *target, uint32_t rank)
{
    select_key(load, rank);
    int fd;
    /* A full store may evict an empty directory at any time. */
    while ((fd = openat(target->fd, load->key, O_WRONLY | O_CREAT | O_TRUNC, 0644)) < 0 && errno == ENOENT &&
           load->is_path) {
        char parent[ID_END + 1] = "";
        if (mkdirat(target->fd, memcpy(parent, load->key, ID_END), 0755) < 0)
            break;
    }
    if (fd < 0 || write(fd, load->value, (size_t)load->value_bytes) != load->value_bytes || close(fd) < 0)
        err(1, "%s: cannot write %s", target->name, load->key);
}

/* --- the load --- */

static void write_batch(struct load *load, struct target *target, const struct batch *batch)
{
    if (target->replies)
        send_batch(load, target, &target->set, batch);
    for (long i = 0; i < batch->count; i++) {
        if (!target->replies)
            write_file(load, target, batch->ranks[i]);
        else if (strcmp(read_line(load, target), target->stored) != 0)
            errx(1, "%s: unexpected reply to a set: %.200s", target->name, load->input);
    }
}

static void read_batch(struct load *load, struct target *target, const struct batch *batch)
{
    struct batch missed = {0};
    if (target->replies)
        send_batch(load, target, &target->get, batch);
    for (long i = 0; i < batch->count; i++) {
        uint32_t rank = batch->ranks[i];
        if (!(target->replies ? receive_value(load, target, rank) : read_file(load, target, rank)))
            missed.ranks[missed.count++] = rank;
    }
    target->misses += missed.count;
    write_batch(load, target, &missed);
}

/* Rounds a sample of the continuous power law, which differs from Zipf's by a few percent for the first ranks only. A
 * table of exact weights would displace the servers' data from the CPU's cache. */
static uint32_t random_rank(struct load *load)
{
    double uniform = ldexp((double)(rng_next(&load->rng) >> 11), -53), power = 1 - load->exponent;
    double range = log(2 * (double)load->keys + 1);
    double sample = exp(power == 0 ? uniform * range : log1p(uniform * expm1(power * range)) / power);
    return (uint32_t)fmin((sample - 1) / 2, (double)load->keys - 1);
}

static void run(struct load *load, long total, bool is_fill)
{
    for (long done = 0, first = 0; done < total; first++) {
        struct batch batch = {0};
        for (; batch.count < load->pipeline && done < total; done++)
            batch.ranks[batch.count++] = is_fill ? (uint32_t)(load->keys + done) : random_rank(load);
        for (int i = 0; i < load->target_count; i++)
            (is_fill ? write_batch : read_batch)(load, &load->targets[(first + i) % load->target_count], &batch);
    }
}

/* --- setup --- */

[[noreturn]] static void usage(void)
{
    errx(2, "usage: cacheload [OPTION...] resp:PORT|memcached:PORT|files:DIRECTORY...; see tests/bench/cacheload.c");
}

static double parse_number(const char *text, long min, long max)
{
    char *end;
    double number = strtod(text, &end);
    if (end == text || *end || !(number >= min && number <= max))
        errx(2, "'%s' is not a number from %ld to %ld", text, min, max);
    return number;
}

static void frame_resp(const struct load *load, struct target *target)
{
    sprintf(target->get.start, "*2\r\n$3\r\nGET\r\n$%ld\r\n", load->key_bytes);
    sprintf(target->set.start, "*%d\r\n$3\r\nSET\r\n$%ld\r\n", load->ttl_s ? 5 : 3, load->key_bytes);
    sprintf(target->set.middle, "\r\n$%ld\r\n", load->value_bytes);
    if (load->ttl_s)
        sprintf(target->set.end, "\r\n$2\r\nEX\r\n$%d\r\n%ld\r\n", snprintf(NULL, 0, "%ld", load->ttl_s), load->ttl_s);
    target->hit = (struct framing){.has_value = true, .end = "\r\n"};
    sprintf(target->hit.start, "$%ld\r\n", load->value_bytes);
    target->miss = "$-1\r\n";
    target->stored = "+OK\r\n";
}

static void frame_memcached(const struct load *load, struct target *target)
{
    strcpy(target->get.start, "get ");
    strcpy(target->set.start, "set ");
    sprintf(target->set.middle, " 0 %ld %ld\r\n", load->ttl_s, load->value_bytes);
    target->hit = (struct framing){.start = "VALUE ", .has_key = true, .has_value = true, .end = "\r\nEND\r\n"};
    sprintf(target->hit.middle, " 0 %ld\r\n", load->value_bytes);
    target->miss = "END\r\n";
    target->stored = "STORED\r\n";
}

static void connect_target(struct target *target, const char *port)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct timeval timeout = {.tv_sec = TIMEOUT_S};
    address.sin_port = htons((uint16_t)parse_number(port, 1, UINT16_MAX));
    target->fd = socket(AF_INET, SOCK_STREAM, 0);
    if (target->fd < 0 || connect(target->fd, (struct sockaddr *)&address, sizeof address) < 0 ||
        setsockopt(target->fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)) < 0 ||
        setsockopt(target->fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) < 0 ||
        !(target->replies = fdopen(target->fd, "r")))
        err(1, "%s: cannot connect", target->name);
    setvbuf(target->replies, target->read_buffer, _IOFBF, sizeof target->read_buffer);
}

static void open_target(const struct load *load, struct target *target, char *argument)
{
    target->name = strdup(argument);
    const char *kind = strsep(&argument, ":");
    if (!argument)
        usage();
    if (strcmp(kind, "files") == 0) {
        target->fd = open(argument, O_PATH | O_DIRECTORY);
        if (target->fd < 0 || (load->is_path && mkdirat(target->fd, "u", 0755) < 0 && errno != EEXIST))
            err(1, "%s", target->name);
        return;
    }
    target->get = (struct framing){.has_key = true, .end = "\r\n"};
    target->set = (struct framing){.has_key = true, .has_value = true, .end = "\r\n"};
    if (strcmp(kind, "resp") == 0)
        frame_resp(load, target);
    else if (strcmp(kind, "memcached") == 0)
        frame_memcached(load, target);
    else
        usage();
    connect_target(target, argument);
}

static void parse_option(struct load *load, int letter)
{
    switch (letter) {
    case 'k':
        load->key_bytes = (long)parse_number(optarg, KEY_BYTES_MIN, KEY_BYTES_MAX);
        break;
    case 'd':
        load->value_bytes = (long)parse_number(optarg, 0, VALUE_BYTES_MAX);
        break;
    case 'r':
        load->keys = (long)parse_number(optarg, 1, KEYS_MAX);
        break;
    case 'z':
        load->exponent = parse_number(optarg, 0, 10);
        break;
    case 'n':
        load->reads = (long)parse_number(optarg, 0, INT32_MAX);
        break;
    case 'f':
        load->fill_keys = (long)parse_number(optarg, 0, KEYS_MAX);
        break;
    case 'P':
        load->pipeline = (long)parse_number(optarg, 1, PIPELINE_MAX);
        break;
    case 't':
        load->ttl_s = (long)parse_number(optarg, 0, INT32_MAX);
        break;
    case 's':
        load->rng.state = (uint64_t)parse_number(optarg, 1, INT32_MAX);
        break;
    case 'p':
        load->is_path = true;
        break;
    default:
        usage();
    }
}

int main(int argc, char **argv)
{
    static struct load load = {.key_bytes = 17, .value_bytes = 64, .keys = 1, .pipeline = PIPELINE_MAX, .rng = {1}};
    for (int letter; (letter = getopt(argc, argv, "k:d:r:z:n:f:P:t:s:p")) != -1;)
        parse_option(&load, letter);
    load.target_count = argc - optind;
    if (load.target_count < 1 || load.target_count > TARGETS_MAX)
        usage();
    memset(load.value, 'v', (size_t)load.value_bytes);
    memset(load.key, 'k', (size_t)load.key_bytes);
    load.key[0] = 'u';
    load.key[ID_OFFSET - 1] = load.key[ID_END] = load.is_path ? '/' : ':';
    for (int i = 0; i < load.target_count; i++)
        open_target(&load, &load.targets[i], argv[optind + i]);
    run(&load, load.fill_keys, true);
    run(&load, load.reads, false);
    for (int i = 0; i < load.target_count; i++)
        printf("%ld\n", load.targets[i].misses);
    return 0;
}

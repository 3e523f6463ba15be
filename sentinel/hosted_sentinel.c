#include "sentinel/hosted_sentinel.h"

#include "kvcore/base/error.h"
#include "kvcore/net/resolver.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/topology/peer_codec.h"
#include "sentinel/embedded_sentinel.h"
#include "sentinel/paxos/paxos_file.h"
#include "sentinel/paxos/paxos_uv.h"

#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define DUTY_FILE "duty"

enum { RETRY_MS = 1000, PORT_TRIES = 8 };

/* What the file says. */
struct post {
    char address[MEMBER_ADDRESS_BYTES]; /* of this sentinel; "": there is none */
    struct sentinel_list sentinels;     /* for its first start: itself if it founds the registers, else the others */
    int listen_port;                    /* differs from the port in `address` if that one is forwarded */
};

struct duty {
    struct service service; /* first, so that it points to the whole */
    struct duty_options options;
    char dir[4096], gone[4096 + 8]; /* of the sentinel, and its name while it is being removed */
    struct post post;
    struct embedded_sentinel *sentinel; /* NULL: none runs */
    struct errmsg failure;              /* why the one of the post does not */
    uv_timer_t retry;
};

/* --- the file ----------------------------------------------------------------------------------------------------- */

static int announced_port_of(const struct post *post) { return atoi(strrchr(post->address, ':') + 1); }

static int save_post(const char *dir, const struct post *post)
{
    struct buf bytes = {0};
    struct disk *disk = NULL;
    int rc = PEER_CODEC_PUT(&bytes, PEER_CODEC_VERSION, post->sentinels.count);
    for (uint32_t i = 0; rc == 0 && i < post->sentinels.count; i++)
        rc = peer_codec_put_bytes(&bytes, bytes_of(post->sentinels.addresses[i]));
    if (rc == 0)
        rc = peer_codec_put_bytes(&bytes, bytes_of(post->address));
    if (rc == 0)
        rc = PEER_CODEC_PUT(&bytes, (uint64_t)post->listen_port);
    if (rc == 0)
        rc = paxos_uv_make_directory(dir);
    if (rc == 0)
        rc = disk_system(dir, &disk);
    if (rc == 0)
        rc = paxos_file_save(disk, DUTY_FILE, buf_bytes(&bytes));
    disk_free(disk);
    buf_close(&bytes);
    return rc;
}

static int decode_post(struct bytes bytes, struct post *ret_post)
{
    struct decode decode = peer_codec_begin(bytes);
    struct post post = {.sentinels.count = (uint32_t)decode_varint_to(&decode, SENTINELS_MAX)};
    for (uint32_t i = 0; i < post.sentinels.count; i++)
        peer_codec_get_text(&decode, post.sentinels.addresses[i], MEMBER_ADDRESS_BYTES);
    peer_codec_get_text(&decode, post.address, sizeof post.address);
    if (peer_codec_has_more(&decode))
        post.listen_port = (int)decode_varint_to(&decode, UINT16_MAX);
    if (peer_codec_end(&decode) < 0 || !strchr(post.address, ':'))
        return -EBADMSG;
    if (!post.listen_port)
        post.listen_port = announced_port_of(&post);
    *ret_post = post;
    return 0;
}

static int load_post(const char *dir, struct post *ret_post)
{
    struct buf bytes = {0};
    struct disk *disk = NULL;
    int rc = disk_system(dir, &disk);
    if (rc == 0)
        rc = paxos_file_load(disk, DUTY_FILE, &bytes);
    if (rc == 0)
        rc = decode_post(buf_bytes(&bytes), ret_post);
    disk_free(disk);
    buf_close(&bytes);
    return rc;
}

static int remove_one(const char *path, const struct stat *status, int kind, struct FTW *place)
{
    (void)status, (void)kind, (void)place;
    return remove(path);
}

static void remove_gone(const struct duty *duty) { nftw(duty->gone, remove_one, 4, FTW_DEPTH | FTW_PHYS); }

/* All files go in one step: an acceptor that has kept its id and lost a vote would break a promise. */
static int remove_directory(const struct duty *duty)
{
    remove_gone(duty);
    if (rename(duty->dir, duty->gone) < 0)
        return errno == ENOENT ? 0 : -errno;
    struct disk *disk = NULL;
    int rc = disk_system(duty->options.dir, &disk);
    if (rc == 0)
        rc = disk_sync_names(disk);
    disk_free(disk);
    if (rc == 0)
        remove_gone(duty);
    return rc;
}

/* --- the sentinel ------------------------------------------------------------------------------------------------- */

/* The sentinel starts on the node's loop, which a lookup would block. So a host name is replaced by the address that
 * the node has bound. */
static void listen_as_node(const struct duty_options *options, int port, struct settings *settings)
{
    struct resolver_result numeric;
    for (unsigned i = 0; i < options->listen_count; i++) {
        struct address *address = &settings->listen[settings->listen_count];
        *address = options->listen[i];
        address->port = port;
        if (!resolver_parse_numeric(address->host, port, &numeric))
            socket_address_host(&options->bound[i], address->host);
        unsigned same = 0;
        while (strcmp(settings->listen[same].host, address->host) != 0)
            same++;
        settings->listen_count += same == settings->listen_count;
    }
}

static int run_sentinel(struct duty *duty, const struct post *post, struct errmsg *errmsg)
{
    struct settings *settings = malloc(sizeof *settings);
    if (!settings)
        return errmsg_set(errmsg, -ENOMEM, "%s", error_text(-ENOMEM));
    settings_init(settings);
    listen_as_node(&duty->options, post->listen_port, settings);
    snprintf(settings->dir, sizeof settings->dir, "%s", duty->dir);
    settings->auth = *duty->options.auth;
    settings->sentinels = post->sentinels;
    int rc = embedded_sentinel_with(settings, &duty->sentinel, errmsg);
    free(settings);
    return rc;
}

static void on_retry(uv_timer_t *timer)
{
    struct duty *duty = timer->data;
    struct errmsg errmsg;
    if (run_sentinel(duty, &duty->post, &errmsg) == 0) {
        duty->failure.text[0] = '\0';
        return;
    }
    if (strcmp(errmsg.text, duty->failure.text) != 0)
        log_warning("the sentinel of this node cannot start, and is tried again each second: %s", errmsg.text);
    duty->failure = errmsg;
    uv_timer_start(timer, on_retry, RETRY_MS, 0);
}

/* The port at which the host can be bound now; `port` 0: the system chooses. Negative: it cannot. */
static int try_port(union socket_address address, int port)
{
    socklen_t len = socket_address_bytes(&address);
    if (port > UINT16_MAX)
        return -EINVAL;
    socket_address_set_port(&address, port);
    int fd = socket(address.any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)); /* as the listener will */
    int rc = bind(fd, &address.any, len) < 0 || getsockname(fd, &address.any, &len) < 0 ? -errno
                                                                                        : socket_address_port(&address);
    close(fd);
    return rc;
}

static bool has_fixed_port(const struct duty_options *options) { return options->port || options->announced_port; }

/* May exceed 65535. */
static int preferred_port(const struct duty_options *options)
{
    return options->port ? options->port : socket_address_port(&options->bound[0]) + DUTY_PORT_OFFSET;
}

/* The file comes first: votes without it would keep the node from founding registers at another port. */
static int take_post(struct duty *duty, struct post post, const char *host, struct errmsg *errmsg)
{
    bool founds = !post.sentinels.count;
    int rc = -EADDRINUSE;
    errmsg_set(errmsg, rc, "no port is free for the sentinel");
    const struct duty_options *options = &duty->options;
    for (int tries = 0; rc == -EADDRINUSE && tries < (has_fixed_port(options) ? 1 : PORT_TRIES); tries++) {
        int port = try_port(options->bound[0], tries ? 0 : preferred_port(options));
        if (port < 0 && has_fixed_port(options))
            errmsg_set(errmsg, port, "the sentinel cannot listen on port %d: %s; set sentinel-port to a free port",
                       preferred_port(options), uv_strerror(port));
        if (port < 0)
            continue;
        post.listen_port = port;
        snprintf(post.address, sizeof post.address, strchr(host, ':') ? "[%.250s]:%d" : "%.250s:%d", host,
                 (uint16_t)(options->announced_port ? options->announced_port : port));
        if (founds) {
            post.sentinels.count = 1;
            memcpy(post.sentinels.addresses[0], post.address, sizeof post.address);
        }
        if ((rc = save_post(duty->dir, &post)) < 0)
            errmsg_set(errmsg, rc, "cannot write to '%.200s': %s", duty->dir, error_text(rc));
        else
            rc = run_sentinel(duty, &post, errmsg);
    }
    if (rc == 0) {
        duty->post = post;
        return 0;
    }
    char path[sizeof duty->dir + sizeof DUTY_FILE];
    snprintf(path, sizeof path, "%s/" DUTY_FILE, duty->dir);
    unlink(path);
    return rc;
}

/* --- the operation ------------------------------------------------------------------------------------------------ */

static int parse_sentinels(struct bytes text, struct sentinel_list *list, struct errmsg *errmsg)
{
    char word[MEMBER_ADDRESS_BYTES];
    for (size_t at = 0, end; at < text.len; at = end + 1) {
        for (end = at; end < text.len && text.data[end] != ' ';)
            end++;
        if (list->count == SENTINELS_MAX || end - at >= sizeof word)
            return errmsg_set(errmsg, -EINVAL, "name at most %d sentinels, each as HOST:PORT", SENTINELS_MAX);
        snprintf(word, sizeof word, "%.*s", (int)(end - at), text.data + at);
        int rc = member_address_with_port(word, KV_SENTINEL_PORT_DEFAULT, list->addresses[list->count++], errmsg);
        if (rc < 0)
            return rc;
    }
    return 0;
}

static int begin(struct duty *duty, const struct kv_request *request, struct errmsg *errmsg)
{
    char given[MEMBER_ADDRESS_BYTES], node[MEMBER_ADDRESS_BYTES];
    struct post post = {0};
    struct address parsed;
    if (duty->post.address[0])
        return 0;
    if (!duty->options.dir[0] || !duty->options.listen_count)
        return errmsg_set(errmsg, -ENOTSUP,
                          "a sentinel needs a disk and a port: start the node with `dir` and `listen`");
    snprintf(given, sizeof given, "%.*s", (int)request->name.len, request->name.data);
    int rc = member_address_parse(given, node, errmsg);
    if (rc < 0)
        return rc;
    member_address_normalize(node);
    rc = address_parse_host_port(node, &parsed, errmsg);
    if (rc == 0)
        rc = parse_sentinels(request->value, &post.sentinels, errmsg);
    return rc < 0 ? rc : take_post(duty, post, parsed.host, errmsg);
}

static int end(struct duty *duty, struct errmsg *errmsg)
{
    if (!duty->post.address[0])
        return 0;
    uv_timer_stop(&duty->retry);
    embedded_sentinel_free(duty->sentinel);
    duty->sentinel = NULL;
    int rc = remove_directory(duty);
    if (rc < 0) {
        errmsg_set(errmsg, rc, "cannot remove '%.200s': %s", duty->dir, error_text(rc));
        duty->failure = *errmsg;
        return rc;
    }
    log_info("this node runs no sentinel any more");
    duty->post = (struct post){0};
    duty->failure.text[0] = '\0';
    return 0;
}

static int obey(struct duty *duty, const struct kv_request *request, struct errmsg *errmsg)
{
    if (!request->name.len)
        return 0;
    if (duty->options.settings[0])
        return errmsg_set(errmsg, -EEXIST, "this node runs the sentinel of its configuration, %.200s",
                          duty->options.settings);
    return bytes_equal(request->name, bytes_of("none")) ? end(duty, errmsg) : begin(duty, request, errmsg);
}

static const char *state_of(const struct duty *duty)
{
    if (duty->options.settings[0])
        return "configured";
    return !duty->post.address[0] ? "none" : duty->sentinel ? "running" : "failed";
}

static void answer(struct duty *duty, struct conn *conn, const struct message *message)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    struct errmsg errmsg = {0};
    int rc = obey(duty, &message->request, &errmsg);
    fields_text(&fields, "state", "%s", state_of(duty));
    fields_bytes(&fields, "address", bytes_of(duty->post.address));
    fields_bytes(&fields, "note", bytes_of(duty->failure.text));
    if (rc == 0)
        rc = fields_finish(&fields, &reply);
    if (rc < 0)
        kv_reply_fail(&reply, rc, "duty: %s", errmsg.text[0] ? errmsg.text : error_text(rc));
    conn->internal = true; /* the answer tells nothing of the store */
    rc = encode_reply(&conn->out, message->id, &reply);
    if (rc < 0)
        conn_close(conn, rc);
    else
        conn_flush_soon(conn);
    buf_close(&rows);
    buf_close(&text);
}

static void on_message(struct service *service, struct conn *conn, const struct message *message)
{
    struct duty *duty = (struct duty *)service;
    if (message->request.op != KV_OP_DUTY)
        duty->options.other->on_message(duty->options.other, conn, message);
    else if (message->type == MESSAGE_REQUEST)
        answer(duty, conn, message);
}

static void on_close(struct service *service, struct conn *conn)
{
    struct service *other = ((struct duty *)service)->options.other;
    other->on_close(other, conn);
}

/* --- start and end ------------------------------------------------------------------------------------------------ */

/* The other sentinels know this one by its address, so the settings can change only the port that it listens on. */
static void apply_port_settings(struct duty *duty)
{
    const struct duty_options *options = &duty->options;
    if (!has_fixed_port(options))
        return;
    int port = preferred_port(options), announced_port = options->announced_port ? options->announced_port : port;
    if (announced_port != announced_port_of(&duty->post))
        log_warning("the sentinel of this node stays at %s, although the settings announce port %d. To move it, stop "
                    "the node, remove '%s', start the node, and run `kv sentinel remove %s` and `kv cluster rebalance`",
                    duty->post.address, announced_port, duty->dir, duty->post.address);
    else if (port <= UINT16_MAX)
        duty->post.listen_port = port;
}

static void recall_post(struct duty *duty)
{
    int rc = duty->options.dir[0] ? load_post(duty->dir, &duty->post) : -ENOENT;
    if (rc == 0)
        apply_port_settings(duty);
    if (rc == 0)
        on_retry(&duty->retry);
    else if (rc != -ENOENT && rc != -ENOTDIR)
        log_warning("this node runs no sentinel, since '%s/" DUTY_FILE "' cannot be read: %s; remove that folder, and "
                    "see `kv cluster check`",
                    duty->dir, error_text(rc));
}

int duty_new(uv_loop_t *loop, const struct duty_options *options, struct duty **ret_duty, struct errmsg *errmsg)
{
    struct duty *duty = calloc(1, sizeof *duty);
    if (!duty)
        return errmsg_set(errmsg, -ENOMEM, "%s", error_text(-ENOMEM));
    duty->service = (struct service){on_message, on_close};
    duty->options = *options;
    snprintf(duty->dir, sizeof duty->dir, "%.4000s/sentinel", options->dir);
    snprintf(duty->gone, sizeof duty->gone, "%s.gone", duty->dir);
    int rc = options->settings[0]
                 ? embedded_sentinel_new(options->settings, options->dir, options->auth, &duty->sentinel, errmsg)
                 : 0;
    if (rc < 0) {
        free(duty);
        return rc;
    }
    uv_timer_init(loop, &duty->retry);
    duty->retry.data = duty;
    if (!duty->sentinel && !options->votes_are_stale)
        recall_post(duty);
    *ret_duty = duty;
    return 0;
}

struct service *duty_service(struct duty *duty) { return &duty->service; }

void duty_close(struct duty *duty)
{
    if (duty)
        uv_close((uv_handle_t *)&duty->retry, NULL);
}

void duty_free(struct duty *duty)
{
    if (duty)
        embedded_sentinel_free(duty->sentinel);
    free(duty);
}

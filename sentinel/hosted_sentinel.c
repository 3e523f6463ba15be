#include "sentinel/hosted_sentinel.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/net/resolver.h"
#include "kvcore/os/host_id.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/topology/peer_codec.h"
#include "sentinel/embedded_sentinel.h"
#include "sentinel/paxos/paxos_file.h"
#include "sentinel/paxos/paxos_uv.h"

#include <ftw.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define STATE_FILE  "duty"
#define COPY_MARKER "copied"

enum { RETRY_MS = 1000, PORT_TRIES = 8, REQUESTS_MAX = 16 };

/* The contents of STATE_FILE. */
struct hosted_state {
    char address[MEMBER_ADDRESS_BYTES]; /* this sentinel's address; "" if there is none */
    /* list for the first start: itself if it bootstraps the registers, else the others */
    struct sentinel_list sentinels;
    int listen_port; /* differs from the port in `address` with port forwarding */
};

enum action { ACTION_QUERY, ACTION_CREATE, ACTION_REMOVE, ACTION_RESTART };

/* A `duty` request that has no reply yet. */
struct duty_request {
    struct conn *conn; /* NULL if it has closed */
    uint32_t id;
    enum action action;
    char host[MEMBER_ADDRESS_BYTES]; /* for ACTION_CREATE, like `sentinels` */
    struct sentinel_list sentinels;
};

/* An action in the thread pool. It works on copies of what the node's loop reads or changes meanwhile. */
struct hosted_job {
    uv_work_t work;
    enum action action;
    struct auth_config auth;
    struct hosted_state state;
    struct embedded_sentinel *sentinel;
    bool is_copy;
    int rc;
    struct errmsg errmsg;
};

struct hosted_sentinel {
    struct service service; /* must be first: cast to struct hosted_sentinel */
    struct hosted_sentinel_options options;
    char dir[4096], trash_dir[4096 + 8]; /* the sentinel's directory, and its name during removal */
    char copy_marker[4096 + 8];          /* path of COPY_MARKER */
    struct hosted_state state;
    struct embedded_sentinel *sentinel; /* NULL if not running */
    bool is_copy;                       /* COPY_MARKER has prevented the last start */
    struct errmsg last_error;           /* why the saved sentinel is not running */
    uv_timer_t retry;
    struct duty_request requests[REQUESTS_MAX]; /* executed one at a time, in order */
    unsigned request_count;
    struct hosted_job job; /* for the first request, or for `retry` */
    bool has_job;
};

/* --- state file --- */

static int announced_port_of(const struct hosted_state *state) { return atoi(strrchr(state->address, ':') + 1); }

static int save_state(const char *dir, const struct hosted_state *state)
{
    struct buf bytes = {0};
    struct disk *disk = NULL;
    int rc = PEER_CODEC_PUT(&bytes, PEER_CODEC_VERSION, state->sentinels.count);
    for (uint32_t i = 0; rc == 0 && i < state->sentinels.count; i++)
        rc = peer_codec_put_bytes(&bytes, bytes_of(state->sentinels.addresses[i]));
    if (rc == 0)
        rc = peer_codec_put_bytes(&bytes, bytes_of(state->address));
    if (rc == 0)
        rc = PEER_CODEC_PUT(&bytes, (uint64_t)state->listen_port);
    if (rc == 0)
        rc = paxos_uv_make_directory(dir);
    if (rc == 0)
        rc = disk_system(dir, &disk);
    if (rc == 0)
        rc = paxos_file_save(disk, STATE_FILE, buf_bytes(&bytes));
    disk_free(disk);
    buf_close(&bytes);
    return rc;
}

static int decode_state(struct bytes bytes, struct hosted_state *ret_state)
{
    struct decode decode = peer_codec_begin(bytes);
    struct hosted_state state = {.sentinels.count = (uint32_t)decode_varint_to(&decode, SENTINELS_MAX)};
    for (uint32_t i = 0; i < state.sentinels.count; i++)
        peer_codec_get_text(&decode, state.sentinels.addresses[i], MEMBER_ADDRESS_BYTES);
    peer_codec_get_text(&decode, state.address, sizeof state.address);
    if (peer_codec_has_more(&decode))
        state.listen_port = (int)decode_varint_to(&decode, UINT16_MAX);
    if (peer_codec_end(&decode) < 0 || !strchr(state.address, ':'))
        return -EBADMSG;
    if (!state.listen_port)
        state.listen_port = announced_port_of(&state);
    *ret_state = state;
    return 0;
}

static int load_state(const char *dir, struct hosted_state *ret_state)
{
    struct buf bytes = {0};
    struct disk *disk = NULL;
    int rc = disk_system(dir, &disk);
    if (rc == 0)
        rc = paxos_file_load(disk, STATE_FILE, &bytes);
    if (rc == 0)
        rc = decode_state(buf_bytes(&bytes), ret_state);
    disk_free(disk);
    buf_close(&bytes);
    return rc;
}

static int remove_one(const char *path, const struct stat *status, int kind, struct FTW *position)
{
    (void)status, (void)kind, (void)position;
    return remove(path);
}

static void remove_trash(const struct hosted_sentinel *hosted)
{
    nftw(hosted->trash_dir, remove_one, 4, FTW_DEPTH | FTW_PHYS);
}

/* Removes all files atomically, by a rename. An acceptor that kept its id but lost a vote would break a promise. */
static int remove_directory(const struct hosted_sentinel *hosted)
{
    remove_trash(hosted);
    if (rename(hosted->dir, hosted->trash_dir) < 0)
        return errno == ENOENT ? 0 : -errno;
    struct disk *disk = NULL;
    int rc = disk_system(hosted->options.dir, &disk);
    if (rc == 0)
        rc = disk_sync_names(disk);
    disk_free(disk);
    if (rc == 0)
        remove_trash(hosted);
    return rc;
}

/* --- the sentinel ------------------------------------------------------------------------------------------------- */

/* Host names are replaced by the addresses that the node has bound, so that the start needs no DNS lookup. */
static void listen_as_node(const struct hosted_sentinel_options *options, int port, struct settings *settings)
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

static int run_sentinel(struct hosted_sentinel *hosted, const struct hosted_state *state, struct errmsg *errmsg)
{
    struct settings *settings = malloc(sizeof *settings);
    if (!settings)
        return errmsg_set(errmsg, -ENOMEM, "%s", error_text(-ENOMEM));
    settings_init(settings);
    listen_as_node(&hosted->options, state->listen_port, settings);
    snprintf(settings->dir, sizeof settings->dir, "%s", hosted->dir);
    settings->auth = hosted->job.auth;
    settings->sentinels = state->sentinels;
    settings->has_members = hosted->options.has_members;
    int rc = embedded_sentinel_start(settings, &hosted->job.sentinel, errmsg);
    free(settings);
    return rc;
}

/* Tests whether the address can be bound at `port`, or at an ephemeral port if `port` is 0. Returns the port, or a
 * negative error. */
static int try_port(union socket_address address, int port)
{
    socklen_t len = socket_address_bytes(&address);
    if (port > UINT16_MAX)
        return -EINVAL;
    socket_address_set_port(&address, port);
    int fd = socket(address.any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)); /* same option as the listener */
    int rc = bind(fd, &address.any, len) < 0 || getsockname(fd, &address.any, &len) < 0 ? -errno
                                                                                        : socket_address_port(&address);
    close(fd);
    return rc;
}

static bool has_fixed_port(const struct hosted_sentinel_options *options)
{
    return options->port || options->announced_port;
}

/* The result may exceed 65535. */
static int preferred_port(const struct hosted_sentinel_options *options)
{
    return options->port ? options->port : socket_address_port(&options->bound[0]) + HOSTED_SENTINEL_PORT_OFFSET;
}

/* Chooses a port and starts a new sentinel, which bootstraps the registers if state.sentinels is empty. On success,
 * returns 0 and stores the sentinel and its state in hosted->job. Writes the state file before the sentinel starts,
 * because votes without that file would prevent the node from bootstrapping registers at another port. */
static int create_sentinel(struct hosted_sentinel *hosted, struct hosted_state state, const char *host,
                           struct errmsg *errmsg)
{
    bool bootstraps = !state.sentinels.count;
    int rc = -EADDRINUSE;
    errmsg_set(errmsg, rc, "no port is free for the sentinel");

    /* Try the preferred port, and then ephemeral ones unless the settings fix the port. try_port releases the port
     * again, so another process may take it before the sentinel listens. */
    const struct hosted_sentinel_options *options = &hosted->options;
    for (int tries = 0; rc == -EADDRINUSE && tries < (has_fixed_port(options) ? 1 : PORT_TRIES); tries++) {
        int port = try_port(options->bound[0], tries ? 0 : preferred_port(options));
        if (port < 0 && has_fixed_port(options))
            errmsg_set(errmsg, port, "the sentinel cannot listen on port %d: %s; set sentinel-port to a free port",
                       preferred_port(options), uv_strerror(port));
        if (port < 0)
            continue;

        state.listen_port = port;
        snprintf(state.address, sizeof state.address, strchr(host, ':') ? "[%.250s]:%d" : "%.250s:%d", host,
                 (uint16_t)(options->announced_port ? options->announced_port : port));
        if (bootstraps) {
            state.sentinels.count = 1;
            memcpy(state.sentinels.addresses[0], state.address, sizeof state.address);
        }

        if ((rc = save_state(hosted->dir, &state)) < 0)
            errmsg_set(errmsg, rc, "cannot write to '%.200s': %s", hosted->dir, error_text(rc));
        else
            rc = run_sentinel(hosted, &state, errmsg);
    }
    if (rc == 0) {
        hosted->job.state = state;
        return 0;
    }

    /* The state file describes a sentinel that has not started, so it must not remain. */
    char path[sizeof hosted->dir + sizeof STATE_FILE];
    snprintf(path, sizeof path, "%s/" STATE_FILE, hosted->dir);
    unlink(path);
    return rc;
}

static int remove_sentinel(struct hosted_sentinel *hosted, struct errmsg *errmsg)
{
    embedded_sentinel_free(hosted->job.sentinel);
    hosted->job.sentinel = NULL;
    int rc = remove_directory(hosted);
    if (rc < 0)
        return errmsg_set(errmsg, rc, "cannot remove '%.200s': %s", hosted->dir, error_text(rc));
    log_info("this node no longer runs a sentinel");
    hosted->job.state = (struct hosted_state){0};
    return 0;
}

static void apply_down_after(const struct hosted_sentinel *hosted)
{
    if (hosted->sentinel)
        embedded_sentinel_set_down_after(hosted->sentinel, hosted->options.down_after_ms);
}

/* --- jobs --- */

static void on_retry(uv_timer_t *timer);
static void finish_request(struct hosted_sentinel *hosted, int rc, const char *error);
static void run_requests(struct hosted_sentinel *hosted);

static void prepare_job(struct hosted_sentinel *hosted, enum action action)
{
    hosted->job = (struct hosted_job){.work.data = hosted,
                                      .action = action,
                                      .auth = *hosted->options.auth,
                                      .state = hosted->state,
                                      .sentinel = hosted->sentinel};
    hosted->sentinel = NULL;
    hosted->has_job = true;
    uv_timer_stop(&hosted->retry);
}

static void work_job(uv_work_t *work)
{
    struct hosted_sentinel *hosted = work->data;
    struct hosted_job *job = &hosted->job;
    const struct duty_request *request = &hosted->requests[0];
    if (job->action == ACTION_CREATE)
        job->rc = create_sentinel(hosted, (struct hosted_state){.sentinels = request->sentinels}, request->host,
                                  &job->errmsg);
    else if (job->action == ACTION_REMOVE)
        job->rc = remove_sentinel(hosted, &job->errmsg);
    else if ((job->is_copy = access(hosted->copy_marker, F_OK) == 0))
        job->rc = errmsg_set(&job->errmsg, -ESTALE,
                             "its directory is a copy, which may lack votes. If the original has not run since the "
                             "copy was made, run `rm '%s'`; otherwise `kv cluster rebalance` replaces the sentinel",
                             hosted->copy_marker);
    else
        job->rc = run_sentinel(hosted, &job->state, &job->errmsg);
}

static void on_job_done(uv_work_t *work, int status)
{
    struct hosted_sentinel *hosted = work->data;
    const struct hosted_job *job = &hosted->job;
    (void)status;
    hosted->has_job = false;
    hosted->state = job->state;
    hosted->is_copy = job->is_copy;
    hosted->sentinel = job->sentinel;
    apply_down_after(hosted);
    if (uv_is_closing((uv_handle_t *)&hosted->retry))
        return;
    if (job->action == ACTION_RESTART && job->rc < 0) {
        if (strcmp(job->errmsg.text, hosted->last_error.text) != 0)
            log_warning("the sentinel of this node cannot start; retrying every second: %s", job->errmsg.text);
        uv_timer_start(&hosted->retry, on_retry, RETRY_MS, 0);
    }
    hosted->last_error = job->rc < 0 && job->state.address[0] ? job->errmsg : (struct errmsg){0};
    if (job->action != ACTION_RESTART)
        finish_request(hosted, job->rc, job->errmsg.text);
    run_requests(hosted);
}

static void start_job(struct hosted_sentinel *hosted, enum action action)
{
    prepare_job(hosted, action);
    CHECK(uv_queue_work(hosted->retry.loop, &hosted->job.work, work_job, on_job_done) == 0);
}

static void on_retry(uv_timer_t *timer) { start_job(timer->data, ACTION_RESTART); }

/* --- the operation `duty` --- */

static int parse_sentinels(struct bytes text, struct sentinel_list *list, struct errmsg *errmsg)
{
    char word[MEMBER_ADDRESS_BYTES];
    for (size_t at = 0, end; at < text.len; at = end + 1) {
        for (end = at; end < text.len && text.data[end] != ' ';)
            end++;
        if (list->count == SENTINELS_MAX || end - at >= sizeof word)
            return errmsg_set(errmsg, -EINVAL, "list at most %d sentinels, each as HOST:PORT", SENTINELS_MAX);
        snprintf(word, sizeof word, "%.*s", (int)(end - at), text.data + at);
        int rc = member_address_with_port(word, KV_SENTINEL_PORT_DEFAULT, list->addresses[list->count++], errmsg);
        if (rc < 0)
            return rc;
    }
    return 0;
}

static int parse_create(const struct hosted_sentinel *hosted, const struct kv_request *request,
                        struct duty_request *duty, struct errmsg *errmsg)
{
    char given[MEMBER_ADDRESS_BYTES], node[MEMBER_ADDRESS_BYTES];
    struct address parsed;
    if (hosted->state.address[0] && !hosted->request_count)
        return 0;
    if (!hosted->options.dir[0] || !hosted->options.listen_count)
        return errmsg_set(errmsg, -ENOTSUP,
                          "a sentinel needs a disk and a port: start the node with `dir` and `listen`");
    snprintf(given, sizeof given, "%.*s", (int)request->name.len, request->name.data);
    int rc = member_address_parse(given, node, errmsg);
    if (rc < 0)
        return rc;
    member_address_normalize(node);
    rc = address_parse_host_port(node, &parsed, errmsg);
    if (rc < 0)
        return rc;
    duty->action = ACTION_CREATE;
    snprintf(duty->host, sizeof duty->host, "%.250s", parsed.host);
    return parse_sentinels(request->value, &duty->sentinels, errmsg);
}

static int parse_request(const struct hosted_sentinel *hosted, const struct kv_request *request,
                         struct duty_request *duty, struct errmsg *errmsg)
{
    if (!request->name.len)
        return 0;
    if (hosted->options.settings[0])
        return errmsg_set(errmsg, -EEXIST, "this node runs the sentinel of its configuration, %.200s",
                          hosted->options.settings);
    if (!bytes_equal(request->name, bytes_of("none")))
        return parse_create(hosted, request, duty, errmsg);
    duty->action = ACTION_REMOVE;
    return 0;
}

static const char *state_of(const struct hosted_sentinel *hosted)
{
    if (hosted->options.settings[0])
        return "configured";
    return !hosted->state.address[0] ? "none" : hosted->sentinel ? "running" : "failed";
}

static void send_reply(const struct hosted_sentinel *hosted, struct conn *conn, uint32_t id, int rc, const char *error)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    fields_text(&fields, "state", "%s", state_of(hosted));
    fields_bytes(&fields, "address", bytes_of(hosted->state.address));
    fields_bytes(&fields, "note", bytes_of(hosted->last_error.text));
    if (hosted->is_copy)
        fields_number(&fields, "copied", 1);
    if (hosted->options.has_members)
        fields_number(&fields, "members", 1);
    if (rc == 0)
        rc = fields_finish(&fields, &reply);
    if (rc < 0)
        kv_reply_fail(&reply, rc, "duty: %s", error[0] ? error : error_text(rc));
    service_reply(conn, id, &reply);
    buf_close(&rows);
    buf_close(&text);
}

static void finish_request(struct hosted_sentinel *hosted, int rc, const char *error)
{
    struct duty_request *first = hosted->requests;
    if (first->conn && !first->conn->closing)
        send_reply(hosted, first->conn, first->id, rc, error);
    hosted->request_count--;
    memmove(first, first + 1, hosted->request_count * sizeof *first);
}

static void run_requests(struct hosted_sentinel *hosted)
{
    while (hosted->request_count && !hosted->has_job) {
        enum action action = hosted->requests[0].action;
        if (action == (hosted->state.address[0] ? ACTION_REMOVE : ACTION_CREATE))
            start_job(hosted, action);
        else
            finish_request(hosted, 0, "");
    }
}

static void handle_request(struct hosted_sentinel *hosted, struct conn *conn, const struct message *message)
{
    struct duty_request duty = {.conn = conn, .id = message->id, .action = ACTION_QUERY};
    struct errmsg errmsg = {0};
    conn->internal = true; /* the reply contains no store data */
    int rc = parse_request(hosted, &message->request, &duty, &errmsg);
    if (rc == 0 && hosted->request_count == REQUESTS_MAX)
        rc = errmsg_set(&errmsg, KV_BUSY, "too many requests are waiting for the sentinel's disk; try again");
    if (rc < 0) {
        send_reply(hosted, conn, message->id, rc, errmsg.text);
        return;
    }
    hosted->requests[hosted->request_count++] = duty;
    run_requests(hosted);
}

static void on_message(struct service *service, struct conn *conn, const struct message *message)
{
    struct hosted_sentinel *hosted = (struct hosted_sentinel *)service;
    if (message->request.op != KV_OP_DUTY)
        hosted->options.other->on_message(hosted->options.other, conn, message);
    else if (message->type == MESSAGE_REQUEST)
        handle_request(hosted, conn, message);
}

static void on_close(struct service *service, struct conn *conn)
{
    struct hosted_sentinel *hosted = (struct hosted_sentinel *)service;
    for (unsigned i = 0; i < hosted->request_count; i++)
        if (hosted->requests[i].conn == conn)
            hosted->requests[i].conn = NULL;
    hosted->options.other->on_close(hosted->options.other, conn);
}

/* --- startup and shutdown --- */

/* The other sentinels have this sentinel's announced address in their list, so the settings can change only its listen
 * port. */
static void apply_port_settings(struct hosted_sentinel *hosted)
{
    const struct hosted_sentinel_options *options = &hosted->options;
    if (!has_fixed_port(options))
        return;
    int port = preferred_port(options), announced_port = options->announced_port ? options->announced_port : port;
    if (announced_port != announced_port_of(&hosted->state))
        log_warning("the sentinel of this node stays at %s, although the settings announce port %d. To move it, stop "
                    "the node, remove '%s', start the node, and run `kv sentinel remove %s` and `kv cluster rebalance`",
                    hosted->state.address, announced_port, hosted->dir, hosted->state.address);
    else if (port <= UINT16_MAX)
        hosted->state.listen_port = port;
}

/* Must precede the loading of the store, after which the directory is no longer recognized as a copy. */
static int update_copy_marker(const struct hosted_sentinel *hosted, struct errmsg *errmsg)
{
    struct hosted_state state;
    struct disk *disk = NULL;
    if (hosted->options.dir[0] && hosted->options.is_restored)
        unlink(hosted->copy_marker);
    if (hosted->options.is_restored || !hosted->options.is_copy || load_state(hosted->dir, &state) < 0)
        return 0;
    int rc = disk_system(hosted->dir, &disk);
    if (rc == 0)
        rc = paxos_file_save(disk, COPY_MARKER, bytes_of(state.address));
    disk_free(disk);
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot write to '%.200s': %s", hosted->dir, error_text(rc)) : 0;
}

/* A configured sentinel starts even from copied votes, like kvsentinel. Otherwise, moving the nodes to new disks one by
 * one would stop the majority. */
static void warn_of_copied_votes(const struct hosted_sentinel_options *options)
{
    char dir[PATH_MAX], path[PATH_MAX + sizeof "/acceptor"], votes[PATH_MAX], data[PATH_MAX];
    struct errmsg errmsg;
    if (embedded_sentinel_find_dir(options->settings, options->dir, options->auth, dir, sizeof dir, &errmsg) < 0)
        return;
    snprintf(path, sizeof path, "%s/acceptor", dir);
    if (realpath(path, votes) && realpath(options->dir, data) && strncmp(votes, data, strlen(data)) == 0 &&
        votes[strlen(data)] == '/')
        log_warning("the sentinel starts from a copy, which may lack votes. If the original has run since the copy was "
                    "made, stop the node, remove '%s', start the node, and run `kv sentinel add HOST:PORT` with this "
                    "sentinel's address",
                    dir);
}

static void restore_sentinel(struct hosted_sentinel *hosted)
{
    int rc = hosted->options.dir[0] ? load_state(hosted->dir, &hosted->state) : -ENOENT;
    if (rc == 0) { /* may block, because the loop is not running yet */
        apply_port_settings(hosted);
        prepare_job(hosted, ACTION_RESTART);
        work_job(&hosted->job.work);
        on_job_done(&hosted->job.work, 0);
        return;
    }
    if (rc != -ENOENT && rc != -ENOTDIR)
        log_warning("this node runs no sentinel, since '%s/" STATE_FILE
                    "' cannot be read: %s; remove that directory, and see `kv cluster check`",
                    hosted->dir, error_text(rc));
}

int hosted_sentinel_new(uv_loop_t *loop, const struct hosted_sentinel_options *options,
                        struct hosted_sentinel **ret_hosted, struct errmsg *errmsg)
{
    struct hosted_sentinel *hosted = calloc(1, sizeof *hosted);
    if (!hosted)
        return errmsg_set(errmsg, -ENOMEM, "%s", error_text(-ENOMEM));
    hosted->service = (struct service){on_message, on_close};
    hosted->options = *options;
    (void)host_boot_id(); /* the first call is not thread-safe */
    snprintf(hosted->dir, sizeof hosted->dir, "%.4000s/sentinel", options->dir);
    snprintf(hosted->trash_dir, sizeof hosted->trash_dir, "%s.gone", hosted->dir);
    snprintf(hosted->copy_marker, sizeof hosted->copy_marker, "%s/" COPY_MARKER, hosted->dir);
    if (options->settings[0] && options->is_copy && !options->is_restored)
        warn_of_copied_votes(options);
    int rc = options->settings[0]
                 ? embedded_sentinel_new(options->settings, options->dir, options->auth, &hosted->sentinel, errmsg)
                 : update_copy_marker(hosted, errmsg);
    if (rc < 0) {
        free(hosted);
        return rc;
    }
    uv_timer_init(loop, &hosted->retry);
    hosted->retry.data = hosted;
    apply_down_after(hosted);
    if (!hosted->sentinel)
        restore_sentinel(hosted);
    *ret_hosted = hosted;
    return 0;
}

struct service *hosted_sentinel_service(struct hosted_sentinel *hosted) { return &hosted->service; }

void hosted_sentinel_create(struct hosted_sentinel *hosted, const char *node, const struct sentinel_list *others,
                            struct errmsg *errmsg)
{
    struct duty_request duty = {.sentinels = *others};
    errmsg->text[0] = '\0';
    if (hosted->has_job || parse_create(hosted, &(struct kv_request){.name = bytes_of(node)}, &duty, errmsg) < 0)
        return;
    if (hosted->job.rc < 0)
        *errmsg = hosted->job.errmsg;
    CHECK(!hosted->request_count);
    hosted->requests[hosted->request_count++] = duty;
    run_requests(hosted);
}

const char *hosted_sentinel_address(const struct hosted_sentinel *hosted) { return hosted->state.address; }

bool hosted_sentinel_can_vote(struct hosted_sentinel *hosted, struct sentinel_group *ret_group)
{
    struct summary summary = {0};
    if (hosted->sentinel)
        embedded_sentinel_summarize(hosted->sentinel, &summary);
    *ret_group = summary.group;
    return summary.can_vote;
}

void hosted_sentinel_set_down_after(struct hosted_sentinel *hosted, uint32_t down_after_ms)
{
    if (!hosted)
        return;
    hosted->options.down_after_ms = down_after_ms;
    apply_down_after(hosted);
}

void hosted_sentinel_add_info(struct hosted_sentinel *hosted, struct kv_fields *fields)
{
    if (!hosted->sentinel && !hosted->state.address[0])
        return;
    struct summary summary = {0};
    if (hosted->sentinel)
        embedded_sentinel_summarize(hosted->sentinel, &summary);
    summary_add_info(&summary, fields);
}

void hosted_sentinel_close(struct hosted_sentinel *hosted)
{
    if (hosted)
        uv_close((uv_handle_t *)&hosted->retry, NULL);
}

void hosted_sentinel_free(struct hosted_sentinel *hosted)
{
    if (hosted)
        embedded_sentinel_free(hosted->sentinel);
    free(hosted);
}

/* Runs requests through kvcore/redis_client, for client.bats:
 *
 *     client_shell URL
 *
 * Each line of stdin, which must be a pipe, is one request: [@FLAG...] COMMAND ARGUMENT... [; COMMAND ARGUMENT...]
 * The key is the first argument, and the argument *N stands for N bytes. The replies are one line on stdout. Events go
 * to stderr. An empty line frees the client and exits.
 *
 *     @atomic, @idempotent, @timeout=MS    as in struct redis_request
 *     @primary=N                           sends to the Nth primary
 *     @link                                sends on the link that `connect` has opened
 *
 * The lines `primaries`, `connect N` and `cancel` (the last request) call the functions of those names.
 */
#include "kvcore/redis_client/redis_client.h"

#include "kvcore/base/check.h"
#include "kvcore/base/log.h"
#include "kvcore/tls/tls.h"

#include <stdlib.h>

enum { WORDS_MAX = 64, SHOWN_BYTES_MAX = 100 };

static struct redis_client *client;
static struct redis_link *separate;
static struct redis_pending *last_pending;
static struct buf input;

static void print_item(FILE *file, const struct resp_item *item)
{
    if (item->type == RESP_TYPE_NULL)
        fputs("nil", file);
    else if (item->type == RESP_TYPE_INT)
        fprintf(file, "%lld", (long long)item->integer);
    else if (item->type >= RESP_TYPE_ARRAY)
        fprintf(file, "[%zu]", item->count);
    else if (item->text.len > SHOWN_BYTES_MAX)
        fprintf(file, "(%zu bytes)", item->text.len);
    else
        fwrite(item->text.data, 1, item->text.len, file);
}

static void print_replies(FILE *file, const struct redis_reply *replies, size_t count)
{
    for (const struct redis_reply *reply = replies; reply < replies + count; reply++) {
        struct bytes elements = reply->elements;
        if (reply->error)
            fprintf(file, "%s: %s", error_name(reply->error), reply->message);
        else
            print_item(file, &reply->item);
        for (struct resp_item item; resp_reply_next(&elements, &item); print_item(file, &item))
            fputc(' ', file);
        fputs(reply + 1 < replies + count ? "; " : "\n", file);
    }
}

static void on_reply(void *count, const struct redis_reply *replies) { print_replies(stdout, replies, (size_t)count); }

static void on_start(void *user, int error, const char *message)
{
    (void)user;
    fprintf(stderr, "start %s %s\n", error ? error_name(error) : "OK", message);
}

static void print_primaries(void *file)
{
    const struct redis_primary *primaries;
    size_t count = redis_client_primaries(client, &primaries);
    fprintf(file, "%zu primaries:", count);
    for (size_t i = 0; i < count; i++)
        fprintf(file, " %s", primaries[i].name);
    fputc('\n', file);
}

static uint64_t primary_at(const char *index)
{
    const struct redis_primary *primaries;
    CHECK((size_t)atoi(index) < redis_client_primaries(client, &primaries));
    return primaries[atoi(index)].id;
}

static void on_ready(void *user)
{
    (void)user;
    printf("ready with RESP%d\n", redis_link_info(separate)->has_resp3 ? 3 : 2);
}

static void on_push(void *user, const struct redis_reply *push)
{
    (void)user;
    fputs("push ", stderr);
    print_replies(stderr, push, 1);
}

static void on_close(void *user, int error, const char *message)
{
    (void)user;
    separate = NULL;
    fprintf(stderr, "close %s %s\n", error_name(error), message);
}

static void submit(char *line)
{
    struct bytes args[WORDS_MAX], *next = args;
    struct redis_args commands[REDIS_COMMANDS_MAX] = {{args, 0}};
    struct redis_request request = {.commands = commands, .count = 1};
    bool uses_link = false;
    char *filler = NULL;
    for (char *word; (word = strsep(&line, " "));) {
        if (word[0] == '@') {
            request.is_atomic |= strcmp(word, "@atomic") == 0;
            request.is_idempotent |= strcmp(word, "@idempotent") == 0;
            uses_link |= strcmp(word, "@link") == 0;
            if (strncmp(word, "@timeout=", 9) == 0)
                request.timeout_ms = strtoull(word + 9, NULL, 10);
            if (strncmp(word, "@primary=", 9) == 0)
                request.primary = primary_at(word + 9);
        } else if (word[0] == ';') {
            commands[request.count++].args = next;
        } else {
            size_t len = word[0] == '*' ? strtoull(word + 1, NULL, 10) : 0;
            *next++ = len ? bytes_make(filler = calloc(1, len), len) : bytes_of(word);
            commands[request.count - 1].count++;
        }
    }
    if (commands[0].count > 1)
        request.key = args[1];
    int rc = uses_link ? redis_link_send(separate, commands[0], on_reply, (void *)1)
                       : redis_client_submit(client, &request, on_reply, (void *)request.count, &last_pending);
    if (rc < 0)
        printf("rejected: %s\n", error_name(rc));
    free(filler);
}

static void run_line(char *line)
{
    static const struct redis_link_handler handler = {on_ready, on_push, on_close};
    if (strcmp(line, "primaries") == 0)
        print_primaries(stdout);
    else if (strcmp(line, "cancel") == 0)
        puts(redis_client_cancel(last_pending) ? "cancelled after sending" : "cancelled");
    else if (strncmp(line, "connect ", 8) == 0)
        CHECK(redis_client_connect(client, primary_at(line + 8), &handler, NULL, &separate) == 0);
    else
        submit(line);
}

static void on_alloc(uv_handle_t *handle, size_t bytes, uv_buf_t *ret_buffer)
{
    (void)handle;
    CHECK(buf_reserve(&input, bytes) == 0);
    *ret_buffer = uv_buf_init(input.data + input.len, (unsigned)bytes);
}

static void quit(uv_stream_t *stream)
{
    redis_link_close(separate);
    redis_client_free(client);
    uv_close((uv_handle_t *)stream, NULL);
}

static void on_input(uv_stream_t *stream, ssize_t len, const uv_buf_t *buffer)
{
    (void)buffer;
    if (len < 0) {
        quit(stream);
        return;
    }
    input.len += (size_t)len;
    for (char *end; (end = memchr(input.data, '\n', input.len)); buf_consume(&input, (size_t)(end + 1 - input.data))) {
        if (end == input.data) {
            quit(stream);
            return;
        }
        *end = '\0';
        run_line(input.data);
    }
}

int main(int argc, char **argv)
{
    static struct redis_url url;
    static struct connect_options connection;
    struct redis_client_options options = {.url = &url, .name = "shell", .on_start = on_start};
    struct errmsg errmsg;
    uv_loop_t *loop = uv_default_loop();
    uv_pipe_t pipe;
    CHECK(argc == 2);
    if (redis_url_parse(argv[1], &url, &errmsg) < 0 || redis_url_resolve(&url, &connection, &errmsg) < 0 ||
        (url.is_secure && tls_new(&connection.tls, TLS_CLIENT, &options.tls, &errmsg) < 0)) {
        fprintf(stderr, "%s\n", errmsg.text);
        return 2;
    }
    redis_url_hide_passwords(argv[1]);
    setlinebuf(stdout);
    log_open("client_shell", LOG_LEVEL_INFO);
    CHECK(redis_client_new(loop, &options, &client) == 0);
    redis_client_watch_primaries(client, print_primaries, stderr);
    CHECK(uv_pipe_init(loop, &pipe, 0) == 0 && uv_pipe_open(&pipe, 0) == 0);
    CHECK(uv_read_start((uv_stream_t *)&pipe, on_alloc, on_input) == 0);
    uv_run(loop, UV_RUN_DEFAULT);
    CHECK(uv_loop_close(loop) == 0);
    tls_free(options.tls);
    buf_close(&input);
    return 0;
}

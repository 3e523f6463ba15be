/* Tests authentication in front of a server that replies nil to every request. The clients connect from several
 * loopback addresses.
 */
#include "kvcore/auth/auth_internal.h"
#include "kvcore/base/error.h"
#include "kvcore/net/listeners.h"
#include "tests/support/certificates.h"
#include "tests/support/loop_sim.h"

#include <arpa/inet.h>
#include <crypt.h>
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <stddef.h>
#include <stdio.h>
#include <unistd.h>

#include <cmocka.h>

#include "tests/support/loop_until.h"

enum { CLIENTS = 80 };

static const char long_password[] = "Zk3vQ8rT1mXc7LpW0yHn5BdJ9sGe2UaF";

struct server_conn {
    struct conn conn;
    struct auth_conn auth;
};

struct test_client {
    struct conn conn;
    uv_connect_t connect;
    uint32_t sent, replies;
    int error; /* the error of the last reply */
    char text[ERROR_TEXT_BYTES];
    bool is_closed;
};

static struct fixture {
    uv_loop_t loop;
    struct conn_group group, client_group;
    struct listeners listeners;
    struct auth *auth;
    int port;
    struct server_conn accepted[CLIENTS];
    struct test_client clients[CLIENTS];
    unsigned accepted_count, client_count, open, served, reloads;
    unsigned open_max;
    struct tls *tls; /* used by clients that connect from now on */
} f;

static struct auth_config settings;

/* --- server --- */

static void on_request(struct conn *conn, const struct message *message)
{
    if (!auth_filter(&((struct server_conn *)conn->owner)->auth, message))
        return;
    f.served++;
    assert_int_equal(encode_reply(&conn->out, message->id, &(struct kv_reply){0}), 0);
}

static void on_accepted_closed(struct conn *conn, int error)
{
    auth_conn_close(&((struct server_conn *)conn->owner)->auth, error);
    f.open--;
}

static int on_connection(struct listeners *listeners, int fd, bool unix_socket)
{
    static const struct conn_handler handler = {.on_message = on_request, .on_close = on_accepted_closed};
    struct server_conn *accepted = &f.accepted[f.accepted_count++];
    (void)listeners;
    assert_int_equal(conn_init(&accepted->conn, &f.group, unix_socket, &handler, accepted), 0);
    auth_accept(f.auth, &accepted->auth, &accepted->conn, fd, ++f.open, f.open_max);
    return 0;
}

static void on_users(void *owner, const struct users *users) { (void)owner, (void)users, f.reloads++; }

/* Rewrites the users file in place, as some editors do. Each %s in `text` is replaced by the hash of the next
 * password. */
static void write_users(const char *text, const char *first, const char *second)
{
    static struct crypt_data work[2];
    FILE *file = fopen(settings.users_path, "we");
    assert_non_null(file);
    // cppcheck-suppress wrongPrintfScanfArgNum
    fprintf(file, text, crypt_r(first, "$6$rounds=1000$salt", &work[0]),
            crypt_r(second, "$5$rounds=1000$pepper", &work[1]));
    assert_int_equal(fclose(file), 0);
}

static void start_server(void)
{
    static const struct auth_events events = {.on_users = on_users, .server_kind = "node"};
    struct errmsg errmsg;
    assert_int_equal(auth_new(&f.loop, &events, NULL, &f.auth), 0);
    assert_int_equal(auth_configure(f.auth, &settings, &errmsg), 0);
    assert_int_equal(listeners_add_tcp(&f.listeners, &(struct address){.host = "127.0.0.1"}, 1, &errmsg), 0);
    f.port = socket_address_port(&f.listeners.bound[0]);
}

static int setup(void **state)
{
    (void)state;
    memset(&f, 0, sizeof f);
    f.open_max = CLIENTS;
    f.listeners = (struct listeners){.loop = &f.loop, .on_connection = on_connection};
    settings = (struct auth_config){.password = "sesame"};
    strcpy(settings.users_path, certificates_path("users"));
    write_users("alice %s read=a\nbob %s admin=/\n", "apple", "birch");
    return uv_loop_init(&f.loop) || conn_group_init(&f.group, &f.loop) || conn_group_init(&f.client_group, &f.loop);
}

static int teardown(void **state)
{
    (void)state;
    for (unsigned i = 0; i < f.client_count; i++)
        conn_close(&f.clients[i].conn, -ECANCELED);
    for (unsigned i = 0; i < f.accepted_count; i++)
        conn_close(&f.accepted[i].conn, -ECANCELED);
    listeners_close(&f.listeners);
    loop_until(&f.loop, f.open == 0);
    auth_free(f.auth);
    conn_group_close(&f.group);
    conn_group_close(&f.client_group);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    tls_free(f.tls);
    return uv_loop_close(&f.loop);
}

/* --- clients --- */

static void on_reply(struct conn *conn, const struct message *message)
{
    struct test_client *client = conn->owner;
    struct kv_reply reply;
    assert_int_equal(message->id, ++client->replies);
    assert_int_equal(decode_result(conn->group->decoder, KV_OP_BYE, 0, &reply), 0);
    client->error = reply.error;
    snprintf(client->text, sizeof client->text, "%s", reply.error ? reply.text : "");
}

static void on_client_closed(struct conn *conn, int error)
{
    (void)error;
    ((struct test_client *)conn->owner)->is_closed = true;
}

static void on_connect(uv_connect_t *connect, int status)
{
    struct conn *conn = connect->data;
    assert_int_equal(status, 0);
    assert_int_equal(conn_use_tls(conn, f.tls, "127.0.0.1"), 0);
    assert_int_equal(conn_start(conn), 0);
}

/* Connects a client from 127.0.0.`host`. The server's end has the same index in f.accepted. */
static struct test_client *connect_from(int host)
{
    static const struct conn_handler handler = {.on_message = on_reply, .on_close = on_client_closed};
    struct test_client *client = &f.clients[f.client_count++];
    struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr = {htonl(0x7f000000u + (uint32_t)host)}}, to;
    assert_int_equal(uv_ip4_addr("127.0.0.1", f.port, &to), 0);
    assert_int_equal(conn_init(&client->conn, &f.client_group, false, &handler, client), 0);
    assert_int_equal(uv_tcp_bind(&client->conn.tcp, (struct sockaddr *)&from, 0), 0);
    client->connect.data = &client->conn;
    assert_int_equal(uv_tcp_connect(&client->connect, &client->conn.tcp, (struct sockaddr *)&to, on_connect), 0);
    loop_until(&f.loop, f.accepted_count == f.client_count && client->conn.started);
    return client;
}

static struct auth_conn *auth_conn_of(const struct test_client *client) { return &f.accepted[client - f.clients].auth; }

static void send_request(struct test_client *client, struct kv_request request)
{
    assert_int_equal(encode_request(&client->conn.out, ++client->sent, &request), 0);
    conn_flush_soon(&client->conn);
}

static void send_hello(struct test_client *client, const char *user, const char *password)
{
    struct kv_request hello = {.op = KV_OP_HELLO};
    struct login login = {0};
    strcpy(login.user, user);
    strcpy(login.password, password);
    char sent[PASSWORD_BYTES];
    login_fill_hello(&login, &hello, sent);
    send_request(client, hello);
}

static void send_set(struct test_client *client, size_t len)
{
    static char value[100000];
    send_request(client,
                 (struct kv_request){.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("k")), .value = {value, len}});
}

static int last_reply(struct test_client *client)
{
    loop_until(&f.loop, client->replies == client->sent || client->is_closed);
    return client->replies == client->sent ? client->error : -ECONNRESET;
}

static int log_in(struct test_client *client, const char *user, const char *password)
{
    send_hello(client, user, password);
    return last_reply(client);
}

/* --- tests --- */

static void each_user_authenticates_only_with_their_own_password(void **state)
{
    (void)state;
    static const struct {
        const char *user, *password, *message;
    } cases[] = {
        {"", "sesame", ""},
        {"alice", "apple", ""},
        {"alice", "apple", ""},
        {"bob", "birch", ""},
        {"", "apple", "hello: the password is wrong"},
        {"", "", "hello: a password is required"},
        {"alice", "", "hello: a password is required"},
        {"alice", "sesame", "hello: the user or the password is wrong"},
        {"alice", "birch", "hello: the user or the password is wrong"},
        {"carol", "apple", "hello: the user or the password is wrong"},
        {"carol", "birch", "hello: the user or the password is wrong"},
        {"carol", "sesame", "hello: the user or the password is wrong"},
    };
    start_server();
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct test_client *client = connect_from(1);
        const struct auth_conn *auth_conn = auth_conn_of(client);
        assert_int_equal(log_in(client, cases[i].user, cases[i].password), cases[i].message[0] ? KV_NOAUTH : 0);
        assert_string_equal(client->text, cases[i].message);
        send_set(client, 1);
        assert_int_equal(last_reply(client), cases[i].message[0] ? KV_NOAUTH : 0);
        assert_string_equal(auth_conn->user ? auth_conn->user->name : "", cases[i].message[0] ? "" : cases[i].user);
    }
    assert_false(auth_is_admin(auth_conn_of(&f.clients[1])));
    assert_true(auth_is_admin(auth_conn_of(&f.clients[3])));
    assert_int_equal(log_in(&f.clients[1], "", "sesame"), 0);
    assert_string_equal(auth_conn_of(&f.clients[1])->user->name, "alice");
    assert_int_equal(log_in(&f.clients[1], "bob", "birch"), KV_NOAUTH);
}

static void login_as_a_user_fails_on_a_server_without_users(void **state)
{
    (void)state;
    settings = (struct auth_config){0};
    start_server();
    struct test_client *client = connect_from(1);
    send_hello(client, "alice", "apple");
    send_set(client, 1);
    assert_int_equal(last_reply(client), -ECONNRESET);
    assert_non_null(strstr(client->text, "has no users"));
    assert_int_equal(f.served, 0);
}

static void password_with_a_nul_byte_is_not_truncated(void **state)
{
    (void)state;
    start_server();
    struct test_client *client = connect_from(1);
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_PASSWORD, .value = {"sesame\0x", 8}};
    send_request(client, hello);
    assert_int_equal(last_reply(client), KV_NOAUTH);
    hello = (struct kv_request){
        .op = KV_OP_HELLO, .options = KV_OPT_PASSWORD | KV_OPT_USER, .user = {"\0", 1}, .value = bytes_of("sesame")};
    send_request(client, hello);
    assert_int_equal(last_reply(client), KV_NOAUTH);
}

static void requests_after_a_hello_wait_for_the_password_check(void **state)
{
    (void)state;
    start_server();
    struct test_client *client = connect_from(1);
    send_hello(client, "alice", "apple");
    for (int i = 0; i < 50; i++)
        send_set(client, 100000);
    assert_int_equal(last_reply(client), 0);
    assert_int_equal(f.served, 51);
}

static void unauthenticated_client_has_byte_and_message_limits(void **state)
{
    (void)state;
    start_server();
    struct test_client *chatty = connect_from(1), *big = connect_from(1);
    for (int i = 0; i < 100; i++)
        send_set(chatty, 1);
    assert_int_equal(last_reply(chatty), -ECONNRESET);
    assert_int_equal(chatty->replies, UNAUTH_MESSAGES_MAX);
    send_set(big, 2 * UNAUTH_BYTES_MAX);
    assert_int_equal(last_reply(big), -ECONNRESET);
    assert_int_equal(f.served, 0);
}

static void unauthenticated_client_times_out_after_ten_seconds(void **state)
{
    (void)state;
    start_server();
    struct test_client *idle = connect_from(1), *authenticated = connect_from(1);
    assert_int_equal(log_in(authenticated, "", "sesame"), 0);
    assert_in_range(auth_conn_of(idle)->deadline_ms - uv_now(&f.loop), 5000, 10000);
    auth_conn_of(idle)->deadline_ms = auth_conn_of(authenticated)->deadline_ms = uv_now(&f.loop) + 20;
    auth_update_timer(f.auth);
    loop_until(&f.loop, idle->is_closed);
    send_set(authenticated, 1);
    assert_int_equal(last_reply(authenticated), 0);
}

static void throttling_delays_even_a_correct_password_but_no_other_client(void **state)
{
    (void)state;
    start_server();
    assert_int_equal(log_in(connect_from(1), "alice", "apple"), 0);
    struct test_client *correct = connect_from(2), *other_address = connect_from(3), *other_user = connect_from(2),
                       *guessers[5];
    for (int i = 0; i < 5; i++)
        guessers[i] = connect_from(2);
    uint64_t start_ms = uv_now(&f.loop);
    for (int i = 0; i < 5; i++)
        send_hello(guessers[i], "alice", (char[]){(char)('0' + i), 0});
    loop_until(&f.loop, f.auth->wrong_passwords >= 4);
    send_hello(correct, "alice", "apple");
    assert_int_equal(log_in(other_address, "alice", "apple"), 0);
    assert_int_equal(log_in(other_user, "bob", "birch"), 0);
    assert_int_equal(last_reply(correct), 0);
    assert_true(uv_now(&f.loop) - start_ms >= THROTTLE_FIRST_MS);
    for (int i = 0; i < 5; i++)
        assert_true(last_reply(guessers[i]) < 0);
    assert_true(uv_now(&f.loop) - start_ms >= 3 * THROTTLE_FIRST_MS);
}

/* Sends `count` wrong passwords from separate connections, each with a different user name if `name` is NULL. Returns
 * the first client. */
static struct test_client *guess_concurrently(int host, const char *name, int count)
{
    struct test_client *first = &f.clients[f.client_count];
    for (int i = 0; i < count; i++)
        connect_from(host);
    for (int i = 0; i < count; i++) {
        char guess[16];
        snprintf(guess, sizeof guess, "word%d", i);
        send_hello(&first[i], name ? name : guess, guess);
    }
    return first;
}

static void burst_of_guesses_delays_a_later_client_by_one_check(void **state)
{
    (void)state;
    start_server();
    struct test_client *guessers = guess_concurrently(2, "", 30);
    unsigned busy = 0;
    loop_until(&f.loop, f.auth->wrong_passwords > THROTTLE_FREE);
    assert_int_equal(log_in(connect_from(2), "", "sesame"), 0);
    for (int i = 0; i < 30; i++)
        busy += last_reply(&guessers[i]) == KV_BUSY;
    assert_true(busy >= 20);
    assert_int_equal(f.auth->wrong_passwords, 30 - busy);
}

/* Returns whether a hello with these credentials authenticates the client synchronously. */
static bool is_admitted_immediately(struct test_client *client, const char *user, const char *password)
{
    const struct message hello = {.request = {.op = KV_OP_HELLO,
                                              .options = KV_OPT_USER | KV_OPT_PASSWORD,
                                              .user = bytes_of(user),
                                              .value = bytes_of(password)}};
    return auth_filter(auth_conn_of(client), &hello);
}

static void long_password_is_not_queued_behind_guesses(void **state)
{
    (void)state;
    strcpy(settings.password, long_password);
    write_users("alice %s\n", long_password, "");
    start_server();
    assert_int_equal(log_in(connect_from(1), "alice", long_password), 0);
    struct test_client *daemon = connect_from(2), *alice = connect_from(2);
    guess_concurrently(2, "", 10);
    guess_concurrently(2, "alice", 10);
    loop_until(&f.loop, f.auth->wrong_passwords >= 10 + THROTTLE_FREE + 2);
    assert_true(is_admitted_immediately(daemon, "", long_password));
    assert_true(is_admitted_immediately(alice, "alice", long_password));
}

static void guessing_many_names_delays_neither_other_addresses_nor_the_server_password(void **state)
{
    (void)state;
    start_server();
    assert_int_equal(log_in(connect_from(1), "alice", "apple"), 0);
    struct test_client *alice = connect_from(3), *daemon = connect_from(2), *first = &f.clients[f.client_count];
    for (int i = 0; i < 70; i++)
        connect_from(2);
    for (int i = 0; i < 70; i++)
        assert_false(
            is_admitted_immediately(&first[i], (char[]){(char)('a' + i / 10), (char)('0' + i % 10), 0}, "guess"));
    assert_true(is_admitted_immediately(alice, "alice", "apple"));
    assert_true(is_admitted_immediately(daemon, "", "sesame"));
    assert_int_equal(f.auth->hashing_addresses->count, 1);
}

static void cached_password_does_not_overtake_a_running_check(void **state)
{
    (void)state;
    start_server();
    assert_int_equal(log_in(connect_from(1), "alice", "apple"), 0);
    struct test_client *first = connect_from(2), *second = connect_from(2), *other = connect_from(3);
    assert_false(is_admitted_immediately(first, "alice", "guess"));
    assert_false(is_admitted_immediately(second, "alice", "apple"));
    assert_true(is_admitted_immediately(other, "alice", "apple"));
    /* The teardown frees the struct auth while a hash is still being computed in the thread pool. */
}

static void client_that_disconnects_just_before_its_check_does_not_block_the_queue(void **state)
{
    (void)state;
    struct pollfd hashed = {.fd = uv_backend_fd(&f.loop), .events = POLLIN};
    start_server();
    struct test_client *first = connect_from(2), *leaving = connect_from(2);
    assert_false(is_admitted_immediately(first, "alice", "apple"));
    assert_false(is_admitted_immediately(leaving, "bob", "birch"));
    assert_int_equal(poll(&hashed, 1, LOOP_TIMEOUT_MS), 1);
    /* the loop handles the check's result before the close callback */
    conn_close(auth_conn_of(leaving)->conn, -ECONNRESET);
    first->replies = UINT32_MAX; /* so that on_reply expects id 0 */
    loop_until(&f.loop, first->replies == 0);
    assert_int_equal(log_in(connect_from(2), "bob", "birch"), 0);
}

static void full_server_drops_an_unauthenticated_client_of_the_busiest_address(void **state)
{
    (void)state;
    f.open_max = 4;
    start_server();
    struct test_client *lone = connect_from(3), *same_address[3] = {connect_from(2), connect_from(2), connect_from(2)},
                       *more = connect_from(2);
    loop_until(&f.loop, same_address[0]->is_closed);
    assert_int_equal(log_in(more, "", "sesame"), 0);
    assert_int_equal(log_in(connect_from(4), "", "sesame"), 0);
    loop_until(&f.loop, same_address[1]->is_closed);
    struct test_client *last = connect_from(5);
    loop_until(&f.loop, last->is_closed);
    assert_int_equal(log_in(lone, "", "sesame"), 0);
}

static void users_file_reload_applies_to_existing_connections(void **state)
{
    (void)state;
    start_server();
    struct test_client *alice = connect_from(1), *bob = connect_from(1);
    assert_int_equal(log_in(alice, "alice", "apple"), 0);
    assert_int_equal(log_in(bob, "bob", "birch"), 0);
    write_users("alice %s admin=/\nbob %s admin=/\n", "apple", "beech");
    send_set(bob, 1);
    assert_int_equal(last_reply(bob), -ECONNRESET);
    assert_true(auth_is_admin(auth_conn_of(alice)));
    assert_int_equal(log_in(connect_from(1), "bob", "birch"), KV_NOAUTH);
    assert_int_equal(log_in(connect_from(1), "bob", "beech"), 0);
    write_users("carol %s\n", "cedar", "");
    assert_int_equal(log_in(connect_from(1), "carol", "cedar"), 0);
    loop_until(&f.loop, alice->is_closed);
    assert_int_equal(log_in(connect_from(1), "alice", "apple"), KV_NOAUTH);
}

static void invalid_missing_or_partial_users_file_is_ignored(void **state)
{
    (void)state;
    static const char *const texts[] = {"alice apple read=a\n", "", "alice %s admin=/"};
    start_server();
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        write_users(texts[i], "apple", "");
        users_file_check(f.auth->users_file);
        assert_int_equal(f.reloads, 0);
    }
    assert_int_equal(unlink(settings.users_path), 0);
    assert_int_equal(log_in(connect_from(1), "bob", "birch"), 0);
    write_users("alice %s admin=/", "apple", "");
    loop_until(&f.loop, f.reloads == 1);
    assert_int_equal(users_count(auth_users(f.auth)), 1);
}

static void users_file_is_reloaded_when_its_writer_closes_it(void **state)
{
    (void)state;
    start_server();
    FILE *file = fopen(settings.users_path, "we");
    assert_true(file && fputs("# whole lines, but not all\n", file) >= 0 && fflush(file) == 0);
    assert_int_equal(log_in(connect_from(1), "bob", "birch"), 0);
    assert_int_equal(fclose(file), 0);
    loop_until(&f.loop, f.clients[0].is_closed);
}

/* If positive, the users file is opened for writing and closed before that many further calls of read(2). */
static int reads_until_close;

ssize_t __real_read(int fd, void *data, size_t len);
ssize_t __wrap_read(int fd, void *data, size_t len);

ssize_t __wrap_read(int fd, void *data, size_t len)
{
    if (reads_until_close > 0 && --reads_until_close == 0)
        assert_int_equal(close(open(settings.users_path, O_WRONLY | O_CLOEXEC)), 0);
    return __real_read(fd, data, len);
}

/* `kv passwd` closes two descriptors after its rename, while the server may already be reading. */
static void close_during_a_reload_does_not_delay_it(void **state)
{
    (void)state;
    start_server();
    for (int reads = 1; reads_until_close == 0; reads++) {
        write_users(reads % 2 ? "alice %s\n" : "bob %s\n", "apple", "");
        reads_until_close = reads;
        users_file_check(f.auth->users_file);
        assert_int_equal(f.reloads, reads);
    }
    reads_until_close = 0;
    assert_true(f.reloads > 3);
}

static void plaintext_is_rejected_before_the_password_check_if_tls_is_required(void **state)
{
    (void)state;
    struct errmsg errmsg;
    settings.tls = certificates_settings("server", "ca");
    settings.tls.plaintext = TLS_PLAINTEXT_NOWHERE;
    start_server();
    struct test_client *plain = connect_from(1);
    assert_int_equal(log_in(plain, "", "sesame"), KV_TLS);
    assert_non_null(strstr(plain->text, "use kvs://"));
    loop_until(&f.loop, plain->is_closed);
    struct tls_settings client = certificates_settings("client", "ca");
    assert_int_equal(tls_new(&client, TLS_CLIENT, &f.tls, &errmsg), 0);
    assert_int_equal(log_in(connect_from(1), "alice", "apple"), 0);
    assert_int_equal(f.served, 1);
}

static void client_certificate_alone_permits_a_large_first_request(void **state)
{
    (void)state;
    struct errmsg errmsg;
    struct tls_settings client_tls = certificates_settings("client", "ca");
    settings = (struct auth_config){.tls = certificates_settings("server", "ca")};
    settings.tls.plaintext = TLS_PLAINTEXT_NOWHERE;
    start_server();
    assert_int_equal(tls_new(&client_tls, TLS_CLIENT, &f.tls, &errmsg), 0);
    struct test_client *client = connect_from(1);
    send_set(client, 100000);
    assert_int_equal(last_reply(client), 0);
}

/* Starts a server that runs the fewest TLS handshakes in each iteration, and returns a client's first message. */
static struct buf start_server_with_handshake_queue(void)
{
    struct errmsg errmsg;
    struct tls_settings client_settings = certificates_settings("client", "ca");
    struct tls *tls;
    struct tls_link *link;
    struct buf client_hello = {0};
    settings.tls = certificates_settings("server", "ca");
    start_server();
    f.group.handshake_ns_max = 0;
    assert_int_equal(tls_new(&client_settings, TLS_CLIENT, &tls, &errmsg), 0);
    assert_int_equal(tls->link_new(tls, "127.0.0.1", &link), 0);
    assert_int_equal(link->ops->read(link, (char[1]){0}, 1), 0);
    assert_int_equal(buf_append(&client_hello, link->wire.data, link->wire.len), 0);
    link->ops->free(link);
    tls_free(tls);
    return client_hello;
}

static void await_input(unsigned client)
{
    struct pollfd readable = {.events = POLLIN};
    assert_int_equal(uv_fileno(&f.accepted[client].conn.handle, &readable.fd), 0);
    assert_int_equal(poll(&readable, 1, 60000), 1);
}

/* Delivers bytes to the server's socket, without running the loop. */
static void deliver(unsigned client, char *data, size_t len)
{
    assert_int_equal(uv_try_write(&f.clients[client].conn.stream, &(uv_buf_t){data, len}, 1), len);
    await_input(client);
}

static void handshakes_run_oldest_then_from_a_daemons_address_then_newest(void **state)
{
    (void)state;
    enum { FIRST = 3, COUNT = 7 };
    static const int hosts[COUNT] = {2, 2, 2, 3, 4, 5, 5}, iterations[COUNT] = {1, 2, 1, 1, 2, 3, 2};
    struct buf client_hello = start_server_with_handshake_queue();
    f.auth->seed = 1; /* with which the addresses share no bucket */
    struct kv_request hello = {.op = KV_OP_HELLO,
                               .options = KV_OPT_CLIENT | KV_OPT_PASSWORD | KV_OPT_USER,
                               .name = bytes_of("kvsentinel"),
                               .user = bytes_of("bob"),
                               .value = bytes_of("birch")};
    send_request(connect_from(2), hello);
    assert_int_equal(last_reply(&f.clients[0]), 0);
    hello.user = bytes_of("alice"); /* not an admin */
    hello.value = bytes_of("apple");
    send_request(connect_from(3), hello);
    assert_int_equal(last_reply(&f.clients[1]), 0);
    assert_int_equal(log_in(connect_from(4), "", "sesame"), 0);
    for (unsigned i = 0; i < COUNT; i++)
        connect_from(hosts[i]);
    for (unsigned i = 0; i < COUNT; i++)
        deliver(FIRST + i, client_hello.data, client_hello.len);
    for (int iteration = 0; iteration <= 3; iteration++) {
        uv_run(&f.loop, UV_RUN_NOWAIT);
        for (unsigned i = 0; i < COUNT; i++)
            assert_int_equal(f.accepted[FIRST + i].conn.link != NULL, iterations[i] <= iteration);
    }
    buf_close(&client_hello);
}

static void a_queued_handshake_takes_further_input_and_ends_with_its_connection(void **state)
{
    (void)state;
    enum { CLOSING = 3, SPLIT, FLOODING, COUNT = 9 }; /* the middle of the queue runs last */
    static char zeros[UNAUTH_BYTES_MAX];
    struct buf client_hello = start_server_with_handshake_queue();
    for (unsigned client = 0; client < COUNT; client++)
        connect_from(1);
    for (unsigned client = 0; client < COUNT; client++)
        deliver(client, client_hello.data, client == SPLIT ? 10 : client_hello.len);
    uv_run(&f.loop, UV_RUN_NOWAIT);
    conn_shutdown(&f.clients[CLOSING].conn);
    await_input(CLOSING);
    deliver(SPLIT, client_hello.data + 10, client_hello.len - 10);
    for (int i = 0; i < 2; i++) {
        deliver(FLOODING, zeros, sizeof zeros);
        uv_run(&f.loop, UV_RUN_NOWAIT);
    }
    assert_true(f.accepted[CLOSING].conn.closing && !f.accepted[CLOSING].conn.link);
    assert_int_equal(f.accepted[FLOODING].conn.error, -E2BIG);
    loop_until(&f.loop, f.clients[SPLIT].conn.bytes_in);
    assert_int_equal(f.auth->tls_failures, 0);
    buf_close(&client_hello);
}

static void only_required_certificates_replace_a_password(void **state)
{
    (void)state;
    const struct address listen[] = {{.host = "::1"}, {.host = "0.0.0.0"}};
    struct auth_config open = {.tls = certificates_settings("server", NULL)};
    assert_null(auth_config_find_exposed(&open, listen, 1));
    assert_ptr_equal(auth_config_find_exposed(&open, listen, 2), &listen[1]);
    open.tls = certificates_settings("server", "ca");
    assert_null(auth_config_find_exposed(&open, listen, 2));
    open.tls.plaintext = TLS_PLAINTEXT_ANYWHERE;
    assert_non_null(auth_config_find_exposed(&open, listen, 2));
    open.tls.plaintext = TLS_PLAINTEXT_LOOPBACK;
    open.tls.auth = TLS_AUTH_OPTIONAL;
    assert_non_null(auth_config_find_exposed(&open, listen, 2));
}

#define AUTH_TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    loop_sim_use_idle_clock(1);
    const struct CMUnitTest tests[] = {
        AUTH_TEST(each_user_authenticates_only_with_their_own_password),
        AUTH_TEST(login_as_a_user_fails_on_a_server_without_users),
        AUTH_TEST(password_with_a_nul_byte_is_not_truncated),
        AUTH_TEST(requests_after_a_hello_wait_for_the_password_check),
        AUTH_TEST(unauthenticated_client_has_byte_and_message_limits),
        AUTH_TEST(unauthenticated_client_times_out_after_ten_seconds),
        AUTH_TEST(throttling_delays_even_a_correct_password_but_no_other_client),
        AUTH_TEST(burst_of_guesses_delays_a_later_client_by_one_check),
        AUTH_TEST(long_password_is_not_queued_behind_guesses),
        AUTH_TEST(guessing_many_names_delays_neither_other_addresses_nor_the_server_password),
        AUTH_TEST(cached_password_does_not_overtake_a_running_check),
        AUTH_TEST(client_that_disconnects_just_before_its_check_does_not_block_the_queue),
        AUTH_TEST(full_server_drops_an_unauthenticated_client_of_the_busiest_address),
        AUTH_TEST(users_file_reload_applies_to_existing_connections),
        AUTH_TEST(invalid_missing_or_partial_users_file_is_ignored),
        AUTH_TEST(users_file_is_reloaded_when_its_writer_closes_it),
        AUTH_TEST(close_during_a_reload_does_not_delay_it),
        AUTH_TEST(plaintext_is_rejected_before_the_password_check_if_tls_is_required),
        AUTH_TEST(handshakes_run_oldest_then_from_a_daemons_address_then_newest),
        AUTH_TEST(a_queued_handshake_takes_further_input_and_ends_with_its_connection),
        AUTH_TEST(client_certificate_alone_permits_a_large_first_request),
        cmocka_unit_test(only_required_certificates_replace_a_password),
    };
    certificates_begin();
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    certificates_end();
    return failed;
}

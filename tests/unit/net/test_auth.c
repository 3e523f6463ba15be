/* Tests the door before a server that answers everything with nil. Its clients come from several addresses of the
 * loopback network. */
#include "kvcore/auth/auth_internal.h"
#include "kvcore/base/error.h"
#include "kvcore/net/listeners.h"
#include "tests/support/certificates.h"

#include <arpa/inet.h>
#include <crypt.h>
#include <poll.h>
#include <setjmp.h>
#include <stddef.h>
#include <stdio.h>
#include <unistd.h>

#include <cmocka.h>

#include "tests/support/loop_until.h"

enum { CLIENTS = 80 };

static const char long_password[] = "Zk3vQ8rT1mXc7LpW0yHn5BdJ9sGe2UaF";

struct guest {
    struct conn conn;
    struct auth_conn visitor;
};

struct caller {
    struct conn conn;
    uv_connect_t connect;
    uint32_t asked, answered;
    int error; /* of the last answer */
    char text[ERROR_TEXT_BYTES];
    bool is_closed;
};

static struct fixture {
    uv_loop_t loop;
    struct conn_group hub, callers_hub;
    struct listeners listeners;
    struct auth *door;
    int port;
    struct guest guests[CLIENTS];
    struct caller callers[CLIENTS];
    unsigned guest_count, caller_count, open, served, tables;
    unsigned open_max;
    struct tls *tls; /* for the next callers */
} f;

static struct auth_config settings;

/* --- the server --- */

static void on_request(struct conn *conn, const struct message *message)
{
    if (!auth_filter(&((struct guest *)conn->owner)->visitor, message))
        return;
    f.served++;
    assert_int_equal(encode_reply(&conn->out, message->id, &(struct kv_reply){0}), 0);
}

static void on_guest_closed(struct conn *conn, int error)
{
    auth_conn_close(&((struct guest *)conn->owner)->visitor, error);
    f.open--;
}

static int on_connection(struct listeners *listeners, uv_stream_t *listener, bool unix_socket)
{
    static const struct conn_handler handler = {.on_message = on_request, .on_close = on_guest_closed};
    struct guest *guest = &f.guests[f.guest_count++];
    (void)listeners;
    assert_int_equal(conn_init(&guest->conn, &f.hub, unix_socket, &handler, guest), 0);
    auth_accept(f.door, &guest->visitor, &guest->conn, listener, ++f.open, f.open_max);
    return 0;
}

static void on_users(void *owner, const struct users *users) { (void)owner, (void)users, f.tables++; }

/* In place, as an editor may do it. Each %s in the text is the hash of the next password. */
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

static void open_door(void)
{
    static const struct auth_events events = {.on_users = on_users, .server_kind = "node"};
    struct errmsg errmsg;
    assert_int_equal(auth_new(&f.loop, &events, NULL, &f.door), 0);
    assert_int_equal(auth_configure(f.door, &settings, &errmsg), 0);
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
    return uv_loop_init(&f.loop) || conn_group_init(&f.hub, &f.loop) || conn_group_init(&f.callers_hub, &f.loop);
}

static int teardown(void **state)
{
    (void)state;
    for (unsigned i = 0; i < f.caller_count; i++)
        conn_close(&f.callers[i].conn, -ECANCELED);
    for (unsigned i = 0; i < f.guest_count; i++)
        conn_close(&f.guests[i].conn, -ECANCELED);
    listeners_close(&f.listeners);
    loop_until(&f.loop, f.open == 0);
    auth_free(f.door);
    conn_group_close(&f.hub);
    conn_group_close(&f.callers_hub);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    tls_free(f.tls);
    return uv_loop_close(&f.loop);
}

/* --- its clients --- */

static void on_answer(struct conn *conn, const struct message *message)
{
    struct caller *caller = conn->owner;
    struct kv_reply reply;
    assert_int_equal(message->id, ++caller->answered);
    assert_int_equal(decode_result(conn->group->decoder, KV_OP_BYE, 0, &reply), 0);
    caller->error = reply.error;
    snprintf(caller->text, sizeof caller->text, "%s", reply.error ? reply.text : "");
}

static void on_caller_closed(struct conn *conn, int error)
{
    (void)error;
    ((struct caller *)conn->owner)->is_closed = true;
}

static void on_connect(uv_connect_t *connect, int status)
{
    struct conn *conn = connect->data;
    assert_int_equal(status, 0);
    assert_int_equal(conn_use_tls(conn, f.tls, "127.0.0.1"), 0);
    assert_int_equal(conn_start(conn), 0);
}

/* From 127.0.0.`host`. Its guest has the same index. */
static struct caller *call_from(int host)
{
    static const struct conn_handler handler = {.on_message = on_answer, .on_close = on_caller_closed};
    struct caller *caller = &f.callers[f.caller_count++];
    struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr = {htonl(0x7f000000u + (uint32_t)host)}}, to;
    assert_int_equal(uv_ip4_addr("127.0.0.1", f.port, &to), 0);
    assert_int_equal(conn_init(&caller->conn, &f.callers_hub, false, &handler, caller), 0);
    assert_int_equal(uv_tcp_bind(&caller->conn.tcp, (struct sockaddr *)&from, 0), 0);
    caller->connect.data = &caller->conn;
    assert_int_equal(uv_tcp_connect(&caller->connect, &caller->conn.tcp, (struct sockaddr *)&to, on_connect), 0);
    loop_until(&f.loop, f.guest_count == f.caller_count && caller->conn.started);
    return caller;
}

static struct auth_conn *visitor_of(const struct caller *caller) { return &f.guests[caller - f.callers].visitor; }

static void send_request(struct caller *caller, struct kv_request request)
{
    assert_int_equal(encode_request(&caller->conn.out, ++caller->asked, &request), 0);
    conn_flush_soon(&caller->conn);
}

static void send_hello(struct caller *caller, const char *user, const char *password)
{
    struct kv_request hello = {.op = KV_OP_HELLO};
    struct login login = {0};
    strcpy(login.user, user);
    strcpy(login.password, password);
    login_fill_hello(&login, &hello);
    send_request(caller, hello);
}

static void send_set(struct caller *caller, size_t len)
{
    static char value[100000];
    send_request(caller,
                 (struct kv_request){.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("k")), .value = {value, len}});
}

static int last_answer(struct caller *caller)
{
    loop_until(&f.loop, caller->answered == caller->asked || caller->is_closed);
    return caller->answered == caller->asked ? caller->error : -ECONNRESET;
}

static int log_in(struct caller *caller, const char *user, const char *password)
{
    send_hello(caller, user, password);
    return last_answer(caller);
}

/* --- tests --- */

static void each_comes_in_by_the_own_password_only(void **state)
{
    (void)state;
    static const struct {
        const char *user, *password, *says;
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
    open_door();
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct caller *caller = call_from(1);
        const struct auth_conn *visitor = visitor_of(caller);
        assert_int_equal(log_in(caller, cases[i].user, cases[i].password), cases[i].says[0] ? KV_NOAUTH : 0);
        assert_string_equal(caller->text, cases[i].says);
        send_set(caller, 1);
        assert_int_equal(last_answer(caller), cases[i].says[0] ? KV_NOAUTH : 0);
        assert_string_equal(visitor->user ? visitor->user->name : "", cases[i].says[0] ? "" : cases[i].user);
    }
    assert_false(auth_is_admin(visitor_of(&f.callers[1])));
    assert_true(auth_is_admin(visitor_of(&f.callers[3])));
    assert_int_equal(log_in(&f.callers[1], "", "sesame"), 0);
    assert_string_equal(visitor_of(&f.callers[1])->user->name, "alice");
    assert_int_equal(log_in(&f.callers[1], "bob", "birch"), KV_NOAUTH);
}

static void who_names_a_user_at_an_open_door_is_not_served_as_nobody(void **state)
{
    (void)state;
    settings = (struct auth_config){0};
    open_door();
    struct caller *caller = call_from(1);
    send_hello(caller, "alice", "apple");
    send_set(caller, 1);
    assert_int_equal(last_answer(caller), -ECONNRESET);
    assert_non_null(strstr(caller->text, "has no users"));
    assert_int_equal(f.served, 0);
}

static void a_password_does_not_end_at_a_byte_0(void **state)
{
    (void)state;
    open_door();
    struct caller *caller = call_from(1);
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_PASSWORD, .value = {"sesame\0x", 8}};
    send_request(caller, hello);
    assert_int_equal(last_answer(caller), KV_NOAUTH);
    hello = (struct kv_request){
        .op = KV_OP_HELLO, .options = KV_OPT_PASSWORD | KV_OPT_USER, .user = {"\0", 1}, .value = bytes_of("sesame")};
    send_request(caller, hello);
    assert_int_equal(last_answer(caller), KV_NOAUTH);
}

static void requests_behind_a_hello_wait_for_its_hash(void **state)
{
    (void)state;
    open_door();
    struct caller *caller = call_from(1);
    send_hello(caller, "alice", "apple");
    for (int i = 0; i < 50; i++)
        send_set(caller, 100000);
    assert_int_equal(last_answer(caller), 0);
    assert_int_equal(f.served, 51);
}

static void a_stranger_has_little_memory_and_few_messages(void **state)
{
    (void)state;
    open_door();
    struct caller *talker = call_from(1), *big = call_from(1);
    for (int i = 0; i < 100; i++)
        send_set(talker, 1);
    assert_int_equal(last_answer(talker), -ECONNRESET);
    assert_int_equal(talker->answered, UNAUTH_MESSAGES_MAX);
    send_set(big, 2 * UNAUTH_BYTES_MAX);
    assert_int_equal(last_answer(big), -ECONNRESET);
    assert_int_equal(f.served, 0);
}

static void a_stranger_has_ten_seconds(void **state)
{
    (void)state;
    open_door();
    struct caller *silent = call_from(1), *known = call_from(1);
    assert_int_equal(log_in(known, "", "sesame"), 0);
    assert_in_range(visitor_of(silent)->deadline_ms - uv_now(&f.loop), 5000, 10000);
    visitor_of(silent)->deadline_ms = visitor_of(known)->deadline_ms = uv_now(&f.loop) + 20;
    auth_update_timer(f.door);
    loop_until(&f.loop, silent->is_closed);
    send_set(known, 1);
    assert_int_equal(last_answer(known), 0);
}

static void a_guesser_is_slow_even_when_right_and_holds_up_nobody_else(void **state)
{
    (void)state;
    open_door();
    assert_int_equal(log_in(call_from(1), "alice", "apple"), 0);
    struct caller *right = call_from(2), *elsewhere = call_from(3), *neighbour = call_from(2), *guessers[5];
    for (int i = 0; i < 5; i++)
        guessers[i] = call_from(2);
    uint64_t begun_ms = uv_now(&f.loop);
    for (int i = 0; i < 5; i++)
        send_hello(guessers[i], "alice", (char[]){(char)('0' + i), 0});
    loop_until(&f.loop, f.door->wrong_passwords >= 4);
    send_hello(right, "alice", "apple");
    assert_int_equal(log_in(elsewhere, "alice", "apple"), 0);
    assert_int_equal(log_in(neighbour, "bob", "birch"), 0);
    assert_int_equal(last_answer(right), 0);
    assert_true(uv_now(&f.loop) - begun_ms >= THROTTLE_FIRST_MS);
    for (int i = 0; i < 5; i++)
        assert_true(last_answer(guessers[i]) < 0);
    assert_true(uv_now(&f.loop) - begun_ms >= 3 * THROTTLE_FIRST_MS);
}

/* Each with a password and, if `name` is NULL, a name of its own. Returns the first. */
static struct caller *guess_at_once(int host, const char *name, int count)
{
    struct caller *first = &f.callers[f.caller_count];
    for (int i = 0; i < count; i++)
        call_from(host);
    for (int i = 0; i < count; i++) {
        char word[16];
        snprintf(word, sizeof word, "word%d", i);
        send_hello(&first[i], name ? name : word, word);
    }
    return first;
}

static void a_burst_of_guesses_costs_a_later_client_one_turn(void **state)
{
    (void)state;
    open_door();
    struct caller *guessers = guess_at_once(2, "", 30);
    unsigned put_off = 0;
    loop_until(&f.loop, f.door->wrong_passwords > THROTTLE_FREE);
    assert_int_equal(log_in(call_from(2), "", "sesame"), 0);
    for (int i = 0; i < 30; i++)
        put_off += last_answer(&guessers[i]) == KV_BUSY;
    assert_true(put_off >= 20);
    assert_int_equal(f.door->wrong_passwords, 30 - put_off);
}

/* Is the visitor let in by this hello without any wait? */
static bool passes_at_once(struct caller *caller, const char *user, const char *password)
{
    const struct message hello = {.request = {.op = KV_OP_HELLO,
                                              .options = KV_OPT_USER | KV_OPT_PASSWORD,
                                              .user = bytes_of(user),
                                              .value = bytes_of(password)}};
    return auth_filter(visitor_of(caller), &hello);
}

static void a_long_password_does_not_wait_behind_guesses(void **state)
{
    (void)state;
    strcpy(settings.password, long_password);
    write_users("alice %s\n", long_password, "");
    open_door();
    assert_int_equal(log_in(call_from(1), "alice", long_password), 0);
    struct caller *daemon = call_from(2), *alice = call_from(2);
    guess_at_once(2, "", 10);
    guess_at_once(2, "alice", 10);
    loop_until(&f.loop, f.door->wrong_passwords >= 10 + THROTTLE_FREE + 2);
    assert_true(passes_at_once(daemon, "", long_password));
    assert_true(passes_at_once(alice, "alice", long_password));
}

static void many_names_hold_up_neither_other_addresses_nor_the_servers_password(void **state)
{
    (void)state;
    open_door();
    assert_int_equal(log_in(call_from(1), "alice", "apple"), 0);
    struct caller *alice = call_from(3), *daemon = call_from(2), *first = &f.callers[f.caller_count];
    for (int i = 0; i < 70; i++)
        call_from(2);
    for (int i = 0; i < 70; i++)
        assert_false(passes_at_once(&first[i], (char[]){(char)('a' + i / 10), (char)('0' + i % 10), 0}, "guess"));
    assert_true(passes_at_once(alice, "alice", "apple"));
    assert_true(passes_at_once(daemon, "", "sesame"));
    assert_int_equal(f.door->hashing_addresses->count, 1);
}

static void a_known_password_does_not_overtake_a_guess_that_hashes(void **state)
{
    (void)state;
    open_door();
    assert_int_equal(log_in(call_from(1), "alice", "apple"), 0);
    struct caller *first = call_from(2), *second = call_from(2), *other = call_from(3);
    assert_false(passes_at_once(first, "alice", "guess"));
    assert_false(passes_at_once(second, "alice", "apple"));
    assert_true(passes_at_once(other, "alice", "apple"));
    /* The teardown closes a door whose hash is still in the pool. */
}

static void a_client_that_leaves_just_before_its_turn_does_not_keep_it(void **state)
{
    (void)state;
    struct pollfd hashed = {.fd = uv_backend_fd(&f.loop), .events = POLLIN};
    open_door();
    struct caller *first = call_from(2), *leaving = call_from(2);
    assert_false(passes_at_once(first, "alice", "apple"));
    assert_false(passes_at_once(leaving, "bob", "birch"));
    assert_int_equal(poll(&hashed, 1, PATIENCE_MS), 1);
    conn_close(visitor_of(leaving)->conn, -ECONNRESET); /* the loop takes the verdict before it tells of that */
    first->answered = UINT32_MAX;                       /* its answer has the id 0 */
    loop_until(&f.loop, first->answered == 0);
    assert_int_equal(log_in(call_from(2), "bob", "birch"), 0);
}

static void a_full_server_drops_a_stranger_of_the_largest_crowd(void **state)
{
    (void)state;
    f.open_max = 4;
    open_door();
    struct caller *lone = call_from(3), *crowd[3] = {call_from(2), call_from(2), call_from(2)}, *more = call_from(2);
    loop_until(&f.loop, crowd[0]->is_closed);
    assert_int_equal(log_in(more, "", "sesame"), 0);
    assert_int_equal(log_in(call_from(4), "", "sesame"), 0);
    loop_until(&f.loop, crowd[1]->is_closed);
    struct caller *last = call_from(5);
    loop_until(&f.loop, last->is_closed);
    assert_int_equal(log_in(lone, "", "sesame"), 0);
}

static void a_change_of_the_file_counts_for_connections_that_exist(void **state)
{
    (void)state;
    open_door();
    struct caller *alice = call_from(1), *bob = call_from(1);
    assert_int_equal(log_in(alice, "alice", "apple"), 0);
    assert_int_equal(log_in(bob, "bob", "birch"), 0);
    write_users("alice %s admin=/\nbob %s admin=/\n", "apple", "beech");
    send_set(bob, 1);
    assert_int_equal(last_answer(bob), -ECONNRESET);
    assert_true(auth_is_admin(visitor_of(alice)));
    assert_int_equal(log_in(call_from(1), "bob", "birch"), KV_NOAUTH);
    assert_int_equal(log_in(call_from(1), "bob", "beech"), 0);
    write_users("carol %s\n", "cedar", "");
    assert_int_equal(log_in(call_from(1), "carol", "cedar"), 0);
    loop_until(&f.loop, alice->is_closed);
    assert_int_equal(log_in(call_from(1), "alice", "apple"), KV_NOAUTH);
}

static void a_file_that_is_wrong_missing_or_half_written_changes_nothing(void **state)
{
    (void)state;
    static const char *const texts[] = {"alice apple read=a\n", "", "alice %s admin=/"};
    open_door();
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        write_users(texts[i], "apple", "");
        users_file_check(f.door->users_file);
        assert_int_equal(f.tables, 0);
    }
    assert_int_equal(unlink(settings.users_path), 0);
    assert_int_equal(log_in(call_from(1), "bob", "birch"), 0);
    write_users("alice %s admin=/", "apple", "");
    loop_until(&f.loop, f.tables == 1);
    assert_int_equal(users_count(auth_users(f.door)), 1);
}

static void a_file_counts_when_its_writer_has_closed_it(void **state)
{
    (void)state;
    open_door();
    FILE *file = fopen(settings.users_path, "we");
    assert_true(file && fputs("# whole lines, but not all\n", file) >= 0 && fflush(file) == 0);
    assert_int_equal(log_in(call_from(1), "bob", "birch"), 0);
    assert_int_equal(fclose(file), 0);
    loop_until(&f.loop, f.callers[0].is_closed);
}

static void where_tls_is_required_plaintext_is_told_so_and_no_password_is_tried(void **state)
{
    (void)state;
    struct errmsg errmsg;
    settings.tls = certificates_settings("server", "ca");
    settings.tls.plaintext = TLS_PLAINTEXT_NOWHERE;
    open_door();
    struct caller *plain = call_from(1);
    assert_int_equal(log_in(plain, "", "sesame"), KV_TLS);
    assert_non_null(strstr(plain->text, "use kvs://"));
    loop_until(&f.loop, plain->is_closed);
    struct tls_settings client = certificates_settings("client", "ca");
    assert_int_equal(tls_new(&client, TLS_CLIENT, &f.tls, &errmsg), 0);
    assert_int_equal(log_in(call_from(1), "alice", "apple"), 0);
    assert_int_equal(f.served, 1);
}

static void a_certificate_alone_lets_a_long_first_request_in(void **state)
{
    (void)state;
    struct errmsg errmsg;
    struct tls_settings client = certificates_settings("client", "ca");
    settings = (struct auth_config){.tls = certificates_settings("server", "ca")};
    settings.tls.plaintext = TLS_PLAINTEXT_NOWHERE;
    open_door();
    assert_int_equal(tls_new(&client, TLS_CLIENT, &f.tls, &errmsg), 0);
    struct caller *caller = call_from(1);
    send_set(caller, 100000);
    assert_int_equal(last_answer(caller), 0);
}

static void only_required_certificates_stand_in_for_a_password(void **state)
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

#define DOOR_TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        DOOR_TEST(each_comes_in_by_the_own_password_only),
        DOOR_TEST(who_names_a_user_at_an_open_door_is_not_served_as_nobody),
        DOOR_TEST(a_password_does_not_end_at_a_byte_0),
        DOOR_TEST(requests_behind_a_hello_wait_for_its_hash),
        DOOR_TEST(a_stranger_has_little_memory_and_few_messages),
        DOOR_TEST(a_stranger_has_ten_seconds),
        DOOR_TEST(a_guesser_is_slow_even_when_right_and_holds_up_nobody_else),
        DOOR_TEST(a_burst_of_guesses_costs_a_later_client_one_turn),
        DOOR_TEST(a_long_password_does_not_wait_behind_guesses),
        DOOR_TEST(many_names_hold_up_neither_other_addresses_nor_the_servers_password),
        DOOR_TEST(a_known_password_does_not_overtake_a_guess_that_hashes),
        DOOR_TEST(a_client_that_leaves_just_before_its_turn_does_not_keep_it),
        DOOR_TEST(a_full_server_drops_a_stranger_of_the_largest_crowd),
        DOOR_TEST(a_change_of_the_file_counts_for_connections_that_exist),
        DOOR_TEST(a_file_that_is_wrong_missing_or_half_written_changes_nothing),
        DOOR_TEST(a_file_counts_when_its_writer_has_closed_it),
        DOOR_TEST(where_tls_is_required_plaintext_is_told_so_and_no_password_is_tried),
        DOOR_TEST(a_certificate_alone_lets_a_long_first_request_in),
        cmocka_unit_test(only_required_certificates_stand_in_for_a_password),
    };
    certificates_begin();
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    certificates_end();
    return failed;
}

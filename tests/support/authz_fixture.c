#include "tests/support/authz_fixture.h"

#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/session_auth.h"

static int64_t real_ns(struct clock *clock) { return ((struct authz_env *)clock)->now_ms * 1000000; }
static int64_t mono_ms(struct clock *clock) { return ((struct authz_env *)clock)->now_ms; }

void env_open(struct authz_env *env)
{
    *env = (struct authz_env){.clock = {real_ns, mono_ms}, .now_ms = 1000000};
    const struct store_options options = {.memory_bytes_max = UINT64_MAX,
                                          .needs_login = true,
                                          .hash_seed = 7,
                                          .root_mode = 0755,
                                          .clock = &env->clock,
                                          .mode = "test"};
    assert_int_equal(store_init(&env->store, &options), 0);
    assert_int_equal(coherence_init(&env->coherence, LEASE_MS_MAX, 7, &env->clock), 0);
    env->store.coherence = &env->coherence;
    assert_int_equal(watches_open(&env->watches, &env->store, 1 << 22, 5), 0);
    env->root = env_login(env, NULL);
}

void env_close(struct authz_env *env)
{
    for (size_t i = 0; i < env->session_count; i++)
        store_session_end(&env->store, &env->sessions[i]);
    store_close(&env->store);
    watches_close(&env->watches);
    coherence_close(&env->coherence);
    users_free(env->users);
}

void env_set_users(struct authz_env *env, const char *lines)
{
    struct buf text = {0};
    struct users *users;
    struct errmsg errmsg;
    while (*lines) {
        int name_len = (int)strcspn(lines, " \n"), len = (int)strcspn(lines, "\n");
        assert_int_equal(
            buf_printf(&text, "%.*s " ANY_HASH "%.*s\n", name_len, lines, len - name_len, lines + name_len), 0);
        lines += len + (lines[len] == '\n');
    }
    if (users_parse(buf_bytes(&text), &users, &errmsg) < 0)
        fail_msg("%s", errmsg.text);
    store_set_users(&env->store, users);
    users_free(env->users);
    env->users = users;
    buf_close(&text);
}

struct session *env_login(struct authz_env *env, const char *name)
{
    const struct user *user = name ? users_find(env->users, bytes_of(name)) : NULL;
    assert_true(env->session_count < ENV_SESSIONS_MAX && (user || !name));
    struct session *session = &env->sessions[env->session_count++];
    store_session_begin(&env->store, session);
    store_session_login(&env->store, session, user);
    return session;
}

struct session *env_mount(struct authz_env *env, const char *name, uint64_t key)
{
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION | KV_OPT_LEASE, .session = key};
    assert_int_equal(env_run(env, env_login(env, name), hello), 0);
    struct session *session = &env->outcome.session->session;
    coherence_renew(&env->coherence, &session->lease_client);
    return session;
}

int env_run(struct authz_env *env, struct session *session, struct kv_request request)
{
    env->now_ms++;
    env->outcome = store_execute(&env->store, session, &request, &env->reply);
    return env->reply.error;
}

void env_deliver(struct authz_env *env, const struct session *session, struct buf *out)
{
    struct buf messages;
    for (struct lease_client *client; (client = coherence_next_output(&env->coherence, &messages));
         buf_close(&messages)) {
        if (session && client == &session->lease_client)
            assert_int_equal(buf_append(out, messages.data, messages.len), 0);
        assert_int_equal(coherence_acknowledge(&env->coherence, client, client->holder.recall_seq - 1), 0);
    }
    for (struct wait *wait; (wait = waits_next_ready(&env->coherence.waits));)
        wait_free(wait);
}

uint64_t env_id(struct authz_env *env, const char *key)
{
    struct lookup_result found;
    int rc = tree_walk(env->store.state.tree, bytes_of(key), false, 0, &found);
    return rc == 0 && found.inode ? found.inode->id : 0;
}

#include "tests/support/authz_fixture.h"

#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/session_auth.h"

static int64_t real_ns(struct clock *clock) { return ((struct site *)clock)->now_ms * 1000000; }
static int64_t mono_ms(struct clock *clock) { return ((struct site *)clock)->now_ms; }

void site_open(struct site *site)
{
    *site = (struct site){.clock = {real_ns, mono_ms}, .now_ms = 1000000};
    const struct store_options options = {.memory_bytes_max = UINT64_MAX,
                                          .needs_login = true,
                                          .hash_seed = 7,
                                          .root_mode = 0755,
                                          .clock = &site->clock,
                                          .mode = "test"};
    assert_int_equal(store_init(&site->store, &options), 0);
    assert_int_equal(coherence_init(&site->coherence, LEASE_MS_MAX, 7, &site->clock), 0);
    site->store.coherence = &site->coherence;
    assert_int_equal(watches_open(&site->watches, &site->store, 1 << 22, 5), 0);
    site->root = site_login(site, NULL);
}

void site_close(struct site *site)
{
    for (size_t i = 0; i < site->session_count; i++)
        store_session_end(&site->store, &site->sessions[i]);
    store_close(&site->store);
    watches_close(&site->watches);
    coherence_close(&site->coherence);
    users_free(site->users);
}

void site_use(struct site *site, const char *lines)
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
    store_set_users(&site->store, users);
    users_free(site->users);
    site->users = users;
    buf_close(&text);
}

struct session *site_login(struct site *site, const char *name)
{
    const struct user *user = name ? users_find(site->users, bytes_of(name)) : NULL;
    assert_true(site->session_count < SITE_SESSIONS_MAX && (user || !name));
    struct session *session = &site->sessions[site->session_count++];
    store_session_begin(&site->store, session);
    store_session_login(&site->store, session, user);
    return session;
}

struct session *site_mount(struct site *site, const char *name, uint64_t key)
{
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION | KV_OPT_LEASE, .session = key};
    assert_int_equal(site_run(site, site_login(site, name), hello), 0);
    struct session *session = &site->outcome.session->session;
    coherence_renew(&site->coherence, &session->lease_client);
    return session;
}

int site_run(struct site *site, struct session *session, struct kv_request request)
{
    site->now_ms++;
    site->outcome = store_execute(&site->store, session, &request, &site->reply);
    return site->reply.error;
}

void site_deliver(struct site *site, const struct session *session, struct buf *out)
{
    struct buf messages;
    for (struct lease_client *member; (member = coherence_next_output(&site->coherence, &messages));
         buf_close(&messages)) {
        if (session && member == &session->lease_client)
            assert_int_equal(buf_append(out, messages.data, messages.len), 0);
        assert_int_equal(coherence_acknowledge(&site->coherence, member, member->holder.recall_seq - 1), 0);
    }
    for (struct wait *wait; (wait = waits_next_ready(&site->coherence.waits));)
        wait_free(wait);
}

uint64_t site_id(struct site *site, const char *key)
{
    struct lookup_result place;
    int rc = tree_walk(site->store.state.tree, bytes_of(key), false, 0, &place);
    return rc == 0 && place.inode ? place.inode->id : 0;
}

/* Whose a session is. The server checks passwords, and tells the store who has logged in. */
#include "kvcore/store/exec.h"

/* Stands in for a user who is no longer in the table. */
static const struct user removed_user = {.name = "(removed)"};

void store_session_login(struct store *store, struct session *session, const struct user *user)
{
    (void)store;
    session->authenticated = session->user_is_known = true;
    session->user = user;
}

void store_use_users(struct store *store, const struct users *users)
{
    struct session *session;
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        if (!session->user)
            continue;
        const struct user *user = users_find(users, bytes_of(session->user->name));
        session->user = user ? user : &removed_user;
    }
}

bool store_may_administer(const struct session *session)
{
    return session->authenticated && (!session->user || rights_is_admin(&session->user->rights));
}

static void add_right(struct kv_fields *fields, const char *user, enum right right, const char *prefix)
{
    fields_row(fields);
    fields_bytes(fields, "user", bytes_of(user));
    fields_bytes(fields, "right", bytes_of(right_name(right)));
    fields_bytes(fields, "prefix", bytes_of(prefix));
}

int exec_WHOAMI(struct exec *exec)
{
    const struct user *user = exec->session->user;
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    if (!user)
        add_right(&fields, "", RIGHT_ADMIN, "/");
    else if (user->rights.count == 0)
        add_right(&fields, user->name, RIGHT_NONE, "");
    for (size_t i = 0; user && i < user->rights.count; i++)
        add_right(&fields, user->name, user->rights.grants[i].right, user->rights.grants[i].text);
    return fields_finish_rows(&fields, exec->reply);
}

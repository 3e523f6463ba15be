#include "kvcore/engine/writer/session_walk.h"

#include "kvcore/base/check.h"
#include "kvcore/engine/writer/session_log.h"

static void save(struct session_walk *walk, struct resumable_session *session)
{
    if (session->walk == walk->sessions->walks || walk->error < 0)
        return;
    walk->error = session_log_encode(&walk->out, session);
    session->walk = walk->sessions->walks;
}

static void before_change(struct sessions_hook *watcher, struct resumable_session *session)
{
    save((struct session_walk *)watcher, session);
}

void session_walk_start(struct session_walk *walk, struct sessions *sessions)
{
    CHECK(!sessions->hook);
    *walk = (struct session_walk){.watcher = {before_change}, .sessions = sessions};
    sessions->hook = &walk->watcher;
    sessions->walks++;
}

int session_walk_slice(struct session_walk *walk, size_t bytes)
{
    while (walk->error == 0 && walk->out.len < bytes) {
        struct resumable_session *session = radix_next(&walk->sessions->by_id, walk->next_id, &walk->next_id);
        if (!session)
            return 1;
        save(walk, session);
        walk->next_id++;
    }
    return walk->error;
}

void session_walk_stop(struct session_walk *walk)
{
    if (!walk->sessions)
        return;
    walk->sessions->hook = NULL;
    buf_close(&walk->out);
    *walk = (struct session_walk){0};
}

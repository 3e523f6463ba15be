/* Writes lasting sessions to the log and to snapshots, and restores them, so that a restart of the store is only a
 * pause for its clients. docs/reference/formats.md has the bytes. Pure.
 *
 *   a change           its record names session and message, and has the answer as its result
 *   begins, returns,   a record of its own, or of what the session had to let go: its result is an event
 *   lapses, ends
 *   its covers change  a record of its own, with an event (kvcore/store/session/exec_scope.c)
 *   a snapshot         all sessions as they are (session_walk.h)
 */
#ifndef KV_ENGINE_WRITER_SESSION_LOG_H
#define KV_ENGINE_WRITER_SESSION_LOG_H

#include "kvcore/persist/aof/record.h"
#include "kvcore/store/state/sessions.h"

/* Appends the result of an event's record. -ENOMEM. */
int session_event_encode(struct buf *out, enum session_event event, const struct resumable_session *lasting);

/* Appends a whole session, for a snapshot. -ENOMEM. */
int session_encode(struct buf *out, const struct resumable_session *lasting);

/* These restore the table: first the sessions of a snapshot, then each record behind it. Invalid sessions are skipped,
 * since the data do not depend on them: their clients have to begin anew. -ENOMEM. */
int sessions_decode(struct sessions *sessions, struct bytes bytes);
/* `held`: the node that has lost its last name by the record's effects; 0: none. `changed`: what they have changed;
 * NULL: unknown. */
int sessions_replay(struct sessions *sessions, const struct record *record, uint64_t held,
                    const struct write_set *changed);

#endif

/* Decides whether a restricted user may send a request (docs/operating/users.md). Internal to the store.
 *
 *   request ──> warden ──> gate (in a cluster) ──> room ──> handler
 *
 * The warden comes first, and changes nothing. So a refused request evicts nothing, is never parked, and has the same
 * answer whatever lies outside the user's prefixes:
 *
 *   a key, or a name in a visible directory    EACCES; each name is judged before it is looked up
 *   an id                                      ESTALE, as if there were no such node: a mount needs that error for
 *                                              nodes that are gone, so a hidden node must have it too
 *   an id that the session has lost            EACCES (session_auth.h)
 *
 * What the answers of allowed requests show is limited by dir_filter.h, by watches.c and by exec_lock.c.
 */
#ifndef KV_STORE_OPS_AUTHZ_H
#define KV_STORE_OPS_AUTHZ_H

#include "kvcore/store/exec/exec.h"

/* Judges the request of exec->user, and fills exec->clearance. Negative with a text in the reply. */
int warden_judge(struct exec *exec);

/* May this user give a file the name that `ref` is? For a rename of which another shard has judged the source. */
int warden_judge_new_name(struct exec *exec, const struct user *user, const struct kv_ref *ref);

#endif

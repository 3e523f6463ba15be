/* Defines the requests that the permission `monitor` allows, on nodes, sentinels and proxies alike. An observation
 * reports the state of a server. It returns no value and no secret, and changes nothing, but it may reveal keys.
 */
#ifndef KV_AUTH_OBSERVATION_H
#define KV_AUTH_OBSERVATION_H

#include "kvcore/auth/users.h"
#include "kvcore/rpc/request.h"

/* Returns whether the request is an observation. Some operations are observations only with certain arguments. */
bool observation_matches(const struct kv_request *request);

/* Returns whether the user may send observations, and read the HTTP pages. NULL is a client with full access. */
static inline bool observation_is_allowed(const struct user *user)
{
    return !user || user->permissions.can_monitor || permissions_is_admin(&user->permissions);
}

/* Returns the permissions that allow this request, for the message that denies it. */
static inline const char *observation_needed_permission(const struct kv_request *request)
{
    return observation_matches(request) ? "monitor or admin=/" : "admin=/";
}

#endif

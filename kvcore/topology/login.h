/* The credentials and TLS context that a program uses to connect to servers. */
#ifndef KV_TOPOLOGY_LOGIN_H
#define KV_TOPOLOGY_LOGIN_H

#include "kvcore/base/limits.h"
#include "kvcore/rpc/request.h"

struct tls;

/* A zeroed login connects without authentication or TLS. */
struct login {
    char user[USER_NAME_BYTES];    /* "" to log in with the server's password rather than a user's */
    char password[PASSWORD_BYTES]; /* "" for no password */
    struct tls *tls;               /* borrowed; NULL for plaintext */
};

/* Sets the user and password of a `hello` request, which then borrows them from `login`. */
static inline void login_fill_hello(const struct login *login, struct kv_request *hello)
{
    hello->options &= ~(uint64_t)(KV_OPT_USER | KV_OPT_PASSWORD);
    hello->options |= (login->user[0] ? KV_OPT_USER : 0) | (login->password[0] ? KV_OPT_PASSWORD : 0);
    hello->user = bytes_of(login->user);
    hello->value = bytes_of(login->password);
}

#endif

/* How a program presents itself to the servers that it calls. */
#ifndef KV_TOPOLOGY_LOGIN_H
#define KV_TOPOLOGY_LOGIN_H

#include "kvcore/base/limits.h"
#include "kvcore/rpc/request.h"

struct tls;

/* Zeroed: nobody, in plaintext. */
struct login {
    char user[USER_NAME_BYTES];    /* "": the password is the server's own */
    char password[PASSWORD_BYTES]; /* "": none */
    struct tls *tls;               /* borrowed; NULL: plaintext */
};

/* Sets the user and the password of a `hello`, which then points into `login`. */
static inline void login_into_hello(const struct login *login, struct kv_request *hello)
{
    hello->options &= ~(uint64_t)(KV_OPT_USER | KV_OPT_PASSWORD);
    hello->options |= (login->user[0] ? KV_OPT_USER : 0) | (login->password[0] ? KV_OPT_PASSWORD : 0);
    hello->user = bytes_of(login->user);
    hello->value = bytes_of(login->password);
}

#endif

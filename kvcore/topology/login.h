/* The credentials and TLS context that a program uses to connect to servers. */
#ifndef KV_TOPOLOGY_LOGIN_H
#define KV_TOPOLOGY_LOGIN_H

#include "kvcore/base/limits.h"
#include "kvcore/rpc/request.h"
#include "kvcore/topology/passwords.h"

struct tls;

/* A zeroed login connects without authentication or TLS. */
struct login {
    char user[USER_NAME_BYTES];    /* "" to log in with the server's password rather than a user's */
    char password[PASSWORD_BYTES]; /* "" for no password */
    struct passwords *passwords;   /* borrowed; if not NULL, it has the current value of `password` */
    struct tls *tls;               /* borrowed; NULL for plaintext */
};

/* Sets the user and password of a `hello` request, which then borrows them from `login` and `ret_password`. */
static inline void login_fill_hello(const struct login *login, struct kv_request *hello,
                                    char ret_password[PASSWORD_BYTES])
{
    if (login->passwords)
        passwords_current(login->passwords, ret_password);
    else
        memcpy(ret_password, login->password, sizeof login->password);
    hello->options &= ~(KV_OPT_USER | KV_OPT_PASSWORD);
    hello->options |= (login->user[0] ? KV_OPT_USER : 0) | (ret_password[0] ? KV_OPT_PASSWORD : 0);
    hello->user = bytes_of(login->user);
    hello->value = bytes_of(ret_password);
}

#endif

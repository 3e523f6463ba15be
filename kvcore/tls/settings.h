/* The `tls-*` settings, which all programs share. They have the names that Redis gives them. Reading them needs no
 * OpenSSL. */
#ifndef KV_TLS_SETTINGS_H
#define KV_TLS_SETTINGS_H

#include "kvcore/base/errmsg.h"

#include <limits.h>
#include <stdbool.h>
#include <stddef.h>

enum tls_auth { TLS_AUTH_DEFAULT, TLS_AUTH_NO, TLS_AUTH_OPTIONAL, TLS_AUTH_REQUIRED };

/* From where a server with a certificate takes TCP connections without TLS. */
enum tls_plaintext { TLS_PLAINTEXT_LOOPBACK, TLS_PLAINTEXT_NOWHERE, TLS_PLAINTEXT_ANYWHERE };

/* Zeroed: the defaults, without TLS. Paths are absolute; "": none. */
struct tls_settings {
    char cert[PATH_MAX], key[PATH_MAX];               /* a server's, or a client's own */
    char client_cert[PATH_MAX], client_key[PATH_MAX]; /* a server's for its calls to others, if not the same */
    char ca[PATH_MAX];                                /* without it a client trusts the system's authorities */
    enum tls_auth auth;
    enum tls_plaintext plaintext;
    bool allows_1_2, refuses_1_3;
    bool calls_in_plaintext; /* a server's calls to others */
    const char *first_set;   /* of those that were set; NULL: none was */
};

/* Who has a setting: each has those of the ones before it, too. */
enum tls_scope { TLS_FOR_CLIENTS, TLS_FOR_SERVERS, TLS_FOR_MEMBERS };

struct tls_word {
    const char *word, *value, *help;
    enum tls_scope scope;
    int (*set)(struct tls_settings *settings, const struct tls_word *word, const char *text, struct errmsg *errmsg);
    size_t path_at; /* of a file's name: its offset in the settings */
};

extern const struct tls_word tls_words[]; /* by scope; the last one has no word */

/* NULL: this is no setting of TLS in that scope. */
const struct tls_word *tls_word_find(const char *word, enum tls_scope scope);

/* Adds the words of a scope to those of a configuration file. */
struct config_syntax;
void tls_words_add(struct config_syntax *syntax, enum tls_scope scope);

/* Each returns 0, or -EINVAL with a sentence in `errmsg`. */
int tls_settings_set(struct tls_settings *settings, const struct tls_word *word, const char *text,
                     struct errmsg *errmsg);

/* Takes the files that are not set from $KV_TLS_CERT_FILE, $KV_TLS_KEY_FILE and $KV_TLS_CA_CERT_FILE. */
int tls_settings_from_environment(struct tls_settings *settings, struct errmsg *errmsg);

/* Do the settings fit together? `calls`: the program makes connections with TLS, whether or not it takes any. */
int tls_settings_check(const struct tls_settings *settings, bool calls, struct errmsg *errmsg);

/* Without a word about it, a server that has an authority asks every client for a certificate, as Redis does. */
static inline enum tls_auth tls_settings_auth(const struct tls_settings *settings)
{
    return settings->auth ? settings->auth : settings->ca[0] ? TLS_AUTH_REQUIRED : TLS_AUTH_NO;
}

#endif

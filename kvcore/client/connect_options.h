/* Finds the credentials with which kv and kvfs connect to a store. Each comes from the first source that has it:
 *
 *                    the address           an option            the environment
 *   user             kv://USER@HOST        user                 $KV_USER
 *   password         kv://:PASSWORD@HOST   password-file        $KV_PASSWORD
 *   TLS              kvs://HOST            tls, or any tls-*
 *   CA                                     tls-ca-cert-file     $KV_TLS_CA_CERT_FILE
 *   certificate                            tls-cert-file        $KV_TLS_CERT_FILE
 *   private key                            tls-key-file         $KV_TLS_KEY_FILE
 *
 * An address with a password ignores $KV_USER, and tls-cert-file ignores $KV_TLS_KEY_FILE: each of these variables
 * belongs to the password or certificate in the environment.
 *
 * The client configuration file comes last, and only for the store that it names. Its password is never combined with
 * another user, nor its certificate with another key.
 *
 * Call the three functions in the order of their declarations. They are separate because kv reports their failures with
 * different exit codes, and executes another program for TLS, which must be the first to read a password from a pipe.
 */
#ifndef KV_CLIENT_CONNECT_OPTIONS_H
#define KV_CLIENT_CONNECT_OPTIONS_H

#include "kvcore/client/client_config.h"
#include "kvcore/tls/settings.h"
#include "kvcore/topology/address.h"

/* The options given by the user. The strings are borrowed, and NULL if not given. */
struct connect_options {
    const char *user;
    const char *password_file;
    bool wants_tls;
    struct tls_settings tls;
    bool user_needs_password;           /* ignore a user from the option or the environment if there is no password */
    const struct client_config *config; /* may be NULL */
};

/* Enables TLS for the address if an option requests it. For a TLS address, completes and checks options->tls. */
int connect_options_resolve_tls(struct connect_options *options, struct address *address, struct errmsg *errmsg);

/* Set the user name and the password, respectively, in address->login. The first also sets
 * options->password_file if the configuration file supplies the password. */
int connect_options_resolve_user(struct connect_options *options, struct address *address, struct errmsg *errmsg);
int connect_options_resolve_password(const struct connect_options *options, struct address *address,
                                     struct errmsg *errmsg);

#endif

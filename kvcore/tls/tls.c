#include "kvcore/tls/tls.h"

#include "kvcore/base/log.h"
#include "kvcore/config/credential.h"
#include "kvcore/os/file_stamp.h"
#include "kvcore/tls/tls_internal.h"

#include <errno.h>
#include <openssl/err.h>
#include <stdlib.h>
#include <time.h>

enum { CERT, KEY, CA, FILES };
enum { CHAIN_BYTES_MAX = 32768 }; /* of a peer's certificates, which are held before anything is known of it */

/* AES-128 comes first since it is the fastest. In TLS 1.2 only ciphers with forward secrecy and authentication. */
static const char suites_1_3[] = "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256";
static const char ciphers_1_2[] = "ECDHE+AES128+AESGCM:ECDHE+AESGCM:ECDHE+CHACHA20";

struct loaded {
    struct tls tls; /* first, so that it points to the whole */
    struct tls_settings settings;
    enum tls_side side;
    const char *paths[FILES];        /* "": none */
    struct file_stamp stamps[FILES]; /* when they were last read, with or without success */
    SSL_CTX *context;
    struct errmsg complaint; /* why they could not be loaded then; "": they could */
    time_t complaint_s;
};

/* --- loading --- */

/* OpenSSL would ask at the terminal. */
static int on_passphrase(char *into, int room, int writes, void *is_encrypted)
{
    (void)into, (void)room, (void)writes;
    *(bool *)is_encrypted = true;
    return -1;
}

/* `fault`: what is wrong if the file can be read. */
static int refuse(const char *what, const char *path, const char *fault, struct errmsg *errmsg)
{
    unsigned long error = ERR_peek_error();
    int reason = ERR_GET_REASON(error);
    if (ERR_SYSTEM_ERROR(error))
        fault = strerror(reason);
    else if (ERR_GET_LIB(error) == ERR_LIB_SSL && reason != ERR_R_PEM_LIB && ERR_reason_error_string(error))
        fault = ERR_reason_error_string(error); /* "ee key too small" */
    ERR_clear_error();
    return errmsg_set(errmsg, -EINVAL, "%s %s: %s", what, path, fault);
}

static int load_certificate(SSL_CTX *context, const char *cert, const char *key, struct errmsg *errmsg)
{
    char passed[PATH_MAX];
    bool is_encrypted = false;
    SSL_CTX_set_default_passwd_cb(context, on_passphrase);
    SSL_CTX_set_default_passwd_cb_userdata(context, &is_encrypted);
    /* The key comes first: a certificate that does not fit then drops it, which can be told from a file without one. */
    bool has_key = SSL_CTX_use_PrivateKey_file(context, credential_path(key, passed), SSL_FILETYPE_PEM) == 1;
    SSL_CTX_set_default_passwd_cb(context, NULL);
    if (!has_key && key != cert)
        return refuse("key", key,
                      is_encrypted
                          ? "it has a passphrase; `openssl pkey` writes a copy without"
                          : "there is no private key in PEM format in it; is it the certificate, or saved as UTF-16?",
                      errmsg);
    ERR_clear_error();
    if (SSL_CTX_use_certificate_chain_file(context, credential_path(cert, passed)) != 1)
        return refuse("certificate", cert, "there is no certificate in PEM format in it", errmsg);
    if (!has_key)
        return refuse("certificate", cert, "its private key is missing: give tls-key-file", errmsg);
    if (SSL_CTX_check_private_key(context) != 1) {
        ERR_clear_error();
        return errmsg_set(errmsg, -EINVAL, "the key in %s does not belong to the certificate in %s", key, cert);
    }
    return 0;
}

/* A certificate that is out of date is used only for want of a better one. */
static int check_dates(const struct loaded *loaded, SSL_CTX *context, struct errmsg *errmsg)
{
    const X509 *before = loaded->context ? SSL_CTX_get0_certificate(loaded->context) : NULL;
    struct errmsg fault;
    if (!reasons_out_of_date(SSL_CTX_get0_certificate(context), &fault))
        return 0;
    errmsg_set(errmsg, -EINVAL, "certificate %s: %s", loaded->paths[CERT], fault.text);
    if (before && !reasons_out_of_date(before, NULL))
        return -EINVAL;
    if (loaded->side == TLS_SERVER)
        log_warning("%s", errmsg->text);
    errmsg->text[0] = '\0';
    return 0;
}

static int64_t expiry_of(SSL_CTX *context)
{
    const X509 *certificate = SSL_CTX_get0_certificate(context);
    struct tm parts;
    return certificate && ASN1_TIME_to_tm(X509_get0_notAfter(certificate), &parts) ? timegm(&parts) : 0;
}

static int load_authorities(const struct loaded *loaded, SSL_CTX *context, struct errmsg *errmsg)
{
    char passed[PATH_MAX];
    const char *path = loaded->paths[CA];
    if (path[0] && SSL_CTX_load_verify_file(context, credential_path(path, passed)) != 1)
        return refuse("authority", path, "there is no certificate in PEM format in it", errmsg);
    if (path[0] || loaded->side == TLS_SERVER)
        return 0;
    /* Reading the system's one file of all authorities takes longer than many handshakes; its folder has them, too. */
    SSL_CTX_set_default_verify_dir(context);
    if (getenv(X509_get_default_cert_file_env()))
        SSL_CTX_set_default_verify_file(context);
    return 0;
}

static int verify_mode(const struct loaded *loaded)
{
    enum tls_auth auth = tls_settings_auth(&loaded->settings);
    if (loaded->side == TLS_CLIENT || auth == TLS_AUTH_OPTIONAL)
        return SSL_VERIFY_PEER;
    return auth == TLS_AUTH_REQUIRED ? SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT : SSL_VERIFY_NONE;
}

static bool configure(const struct loaded *loaded, SSL_CTX *context)
{
    SSL_CTX_set_options(context, SSL_OP_NO_TICKET | SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION);
    /* An idle link holds no buffers. The chain that is sent is the one in the certificate's file. */
    SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS | SSL_MODE_NO_AUTO_CHAIN);
    SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_max_cert_list(context, CHAIN_BYTES_MAX);
    SSL_CTX_set_verify(context, verify_mode(loaded), tls_link_on_verify);
    return SSL_CTX_set_num_tickets(context, 0) &&
           SSL_CTX_set_min_proto_version(context, loaded->settings.allows_1_2 ? TLS1_2_VERSION : TLS1_3_VERSION) &&
           SSL_CTX_set_max_proto_version(context, loaded->settings.refuses_1_3 ? TLS1_2_VERSION : 0) &&
           SSL_CTX_set_ciphersuites(context, suites_1_3) && SSL_CTX_set_cipher_list(context, ciphers_1_2);
}

/* After a failure the context stays what it was. */
static int load(struct loaded *loaded, struct errmsg *errmsg)
{
    ERR_clear_error();
    SSL_CTX *context = SSL_CTX_new(loaded->side == TLS_SERVER ? TLS_server_method() : TLS_client_method());
    int rc = context && configure(loaded, context) ? 0 : -EINVAL;
    if (rc < 0) {
        const char *reason = ERR_reason_error_string(ERR_peek_error());
        errmsg_set(errmsg, rc, "OpenSSL cannot be set up: %s", reason ? reason : "out of memory");
    }
    if (rc == 0 && loaded->paths[CERT][0])
        rc = load_certificate(context, loaded->paths[CERT], loaded->paths[KEY], errmsg);
    if (rc == 0 && loaded->paths[CERT][0])
        rc = check_dates(loaded, context, errmsg);
    if (rc == 0)
        rc = load_authorities(loaded, context, errmsg);
    SSL_CTX_free(rc == 0 ? loaded->context : context);
    if (rc < 0)
        return rc;
    loaded->context = context;
    loaded->tls.expires_s = expiry_of(context);
    return 0;
}

/* --- renewal --- */

static bool files_have_changed(struct loaded *loaded)
{
    bool changed = false;
    for (int i = 0; i < FILES; i++)
        changed |= loaded->paths[i][0] && file_stamp_update(&loaded->stamps[i], loaded->paths[i]);
    return changed;
}

/* After a failure it tries again each second: the reason may have been a lack of descriptors. */
static void renew(struct loaded *loaded)
{
    const char *whose = loaded->side == TLS_SERVER ? "incoming" : "outgoing";
    struct errmsg errmsg = {0};
    if (!files_have_changed(loaded) && (!loaded->complaint.text[0] || loaded->complaint_s == time(NULL)))
        return;
    if (load(loaded, &errmsg) == 0)
        log_info("the certificates for %s connections have changed, and were loaded again", whose);
    else if (strcmp(errmsg.text, loaded->complaint.text) != 0)
        log_warning("%s connections go on with the old certificates: %s", whose, errmsg.text);
    loaded->complaint = errmsg;
    loaded->complaint_s = time(NULL);
}

static int new_link(struct tls *tls, const char *host, struct tls_link **ret_link)
{
    struct loaded *loaded = (struct loaded *)tls;
    renew(loaded);
    return tls_link_new(loaded->context, host, ret_link);
}

static void free_loaded(struct tls *tls)
{
    SSL_CTX_free(((struct loaded *)tls)->context);
    free(tls);
}

int tls_new(const struct tls_settings *settings, enum tls_side side, struct tls **ret_tls, struct errmsg *errmsg)
{
    struct loaded *loaded = calloc(1, sizeof *loaded);
    if (!loaded)
        return errmsg_set(errmsg, -ENOMEM, "the certificates cannot be loaded: out of memory");
    loaded->tls = (struct tls){.link_new = new_link, .free = free_loaded};
    loaded->settings = *settings;
    loaded->side = side;
    bool has_other = side == TLS_CLIENT && settings->client_cert[0];
    const char *key = has_other ? loaded->settings.client_key : loaded->settings.key;
    loaded->paths[CERT] = has_other ? loaded->settings.client_cert : loaded->settings.cert;
    loaded->paths[KEY] = key[0] ? key : loaded->paths[CERT];
    loaded->paths[CA] = loaded->settings.ca;
    files_have_changed(loaded);
    int rc = load(loaded, errmsg);
    if (rc < 0)
        free(loaded);
    else
        *ret_tls = &loaded->tls;
    return rc;
}

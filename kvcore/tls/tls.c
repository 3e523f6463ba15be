#include "kvcore/tls/tls.h"

#include "kvcore/base/log.h"
#include "kvcore/config/credential.h"
#include "kvcore/os/file_stamp.h"
#include "kvcore/tls/tls_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <openssl/err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

enum { CERT, KEY, CA, FILES = TLS_FILES };
enum { CHAIN_BYTES_MAX = 32768 }; /* bounds the memory for an unverified peer's certificate chain */

static const char no_certificate[] = "there is no certificate in PEM format in it";

/* AES-128 is preferred because it is the fastest. TLS 1.2 is limited to AEAD ciphers with forward secrecy. */
static const char suites_1_3[] = "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256";
static const char ciphers_1_2[] = "ECDHE+AES128+AESGCM:ECDHE+AESGCM:ECDHE+CHACHA20";

struct tls_state {
    struct tls tls; /* must be first */
    struct tls_settings settings;
    enum tls_side side;
    const char *paths[FILES];        /* "" if not set */
    struct file_stamp stamps[FILES]; /* taken at the last load attempt */
    SSL_CTX *context;
    struct errmsg last_error; /* error of the last load attempt, or "" */
    time_t last_attempt_s;
    struct tls_expiry expiry; /* of `context`; valid if has_expiry is set */
    bool has_expiry;
    time_t expiry_checked_s;
};

/* --- loading --- */

/* Stops OpenSSL from prompting on the terminal. */
static int on_passphrase(char *into, int capacity, int writes, void *is_encrypted)
{
    (void)into, (void)capacity, (void)writes;
    *(bool *)is_encrypted = true;
    return -1;
}

/* Reports a load failure. `problem` is the message to use unless OpenSSL has a more specific one. */
static int fail_load(const char *what, const char *path, const char *problem, struct errmsg *errmsg)
{
    unsigned long error = ERR_peek_error();
    int reason = ERR_GET_REASON(error);
    if (ERR_SYSTEM_ERROR(error))
        problem = strerror(reason);
    else if (ERR_GET_LIB(error) == ERR_LIB_SSL && reason != ERR_R_PEM_LIB && ERR_reason_error_string(error))
        problem = ERR_reason_error_string(error); /* such as "ee key too small" */
    ERR_clear_error();
    return errmsg_set(errmsg, -EINVAL, "%s %s: %s", what, path, problem);
}

static int load_certificate(SSL_CTX *context, const char *cert, const char *key, struct errmsg *errmsg)
{
    char credential[PATH_MAX];
    bool is_encrypted = false;
    SSL_CTX_set_default_passwd_cb(context, on_passphrase);
    SSL_CTX_set_default_passwd_cb_userdata(context, &is_encrypted);
    /* Load the key first: OpenSSL then drops it if the certificate does not match, which distinguishes a mismatch from
     * a file without a key. */
    bool has_key = SSL_CTX_use_PrivateKey_file(context, credential_path(key, credential), SSL_FILETYPE_PEM) == 1;
    SSL_CTX_set_default_passwd_cb(context, NULL);
    if (!has_key && is_encrypted)
        return fail_load("key", key, "it has a passphrase; write an unencrypted copy with `openssl pkey`", errmsg);
    if (!has_key && key != cert)
        return fail_load(
            "key", key,
            tls_error_file(key, false, "there is no private key in PEM format in it; is it the certificate?"), errmsg);
    ERR_clear_error();
    if (SSL_CTX_use_certificate_chain_file(context, credential_path(cert, credential)) != 1)
        return fail_load("certificate", cert, tls_error_file(cert, true, no_certificate), errmsg);
    if (!has_key)
        return fail_load("certificate", cert,
                         tls_error_file(cert, false, "its private key is missing: give tls-key-file"), errmsg);
    if (SSL_CTX_check_private_key(context) != 1) {
        ERR_clear_error();
        return errmsg_set(errmsg, -EINVAL, "the key in %s does not belong to the certificate in %s", key, cert);
    }
    return 0;
}

/* A certificate outside its validity period is accepted only if no valid one is already loaded. */
static int check_dates(const struct tls_state *state, SSL_CTX *context, struct errmsg *errmsg)
{
    const X509 *before = state->context ? SSL_CTX_get0_certificate(state->context) : NULL;
    struct errmsg problem;
    if (!tls_error_dates(SSL_CTX_get0_certificate(context), &problem))
        return 0;
    errmsg_set(errmsg, -EINVAL, "certificate %s: %s", state->paths[CERT], problem.text);
    if (before && !tls_error_dates(before, NULL))
        return -EINVAL;
    if (state->side == TLS_SERVER)
        log_warning("%s", errmsg->text);
    errmsg->text[0] = '\0';
    return 0;
}

/* Verifies a server's chain against the system's CAs. Parsing the system's CA bundle takes longer than many handshakes,
 * so the bundle is loaded only once the hashed CA directory, which usually has the same certificates, is not enough. */
static int verify_with_system_cas(X509_STORE_CTX *chain, void *context)
{
    X509_STORE_CTX *trial = X509_STORE_CTX_new();
    ERR_set_mark();
    bool is_trusted = trial &&
                      X509_STORE_CTX_init(trial, SSL_CTX_get_cert_store(context), X509_STORE_CTX_get0_cert(chain),
                                          X509_STORE_CTX_get0_untrusted(chain)) &&
                      X509_verify_cert(trial) == 1;
    X509_STORE_CTX_free(trial);
    if (!is_trusted) {
        SSL_CTX_set_default_verify_file(context);
        SSL_CTX_set_cert_verify_callback(context, NULL, NULL);
    }
    ERR_pop_to_mark();
    return X509_verify_cert(chain) == 1;
}

/* Makes a client list its CAs in the handshake (RFC 8446, section 4.2.4), in the order of their file. A node can then
 * show which clients lack the CA that a rotation has appended. */
static void name_cas(SSL_CTX *context, const char *path)
{
    enum { NAMED_CAS_MAX = 4 };
    struct stat file;
    if (sk_X509_OBJECT_num(X509_STORE_get0_objects(SSL_CTX_get_cert_store(context))) > NAMED_CAS_MAX)
        return; /* a bundle of public CAs would inflate each handshake */
    if (stat(path, &file) < 0 || !S_ISREG(file.st_mode))
        return; /* a pipe cannot be read again */
    SSL_CTX_set0_CA_list(context, SSL_load_client_CA_file(path));
    ERR_clear_error();
}

static int load_cas(const struct tls_state *state, SSL_CTX *context, struct errmsg *errmsg)
{
    char credential[PATH_MAX];
    const char *path = state->paths[CA];
    if (path[0] && SSL_CTX_load_verify_file(context, credential_path(path, credential)) != 1)
        return fail_load("authority", path, tls_error_file(path, true, no_certificate), errmsg);
    if (path[0] && state->side == TLS_CLIENT)
        name_cas(context, credential_path(path, credential));
    if (path[0]) { /* every certificate in the file is a trust anchor, also that of an intermediate CA */
        X509_VERIFY_PARAM_set_flags(SSL_CTX_get0_param(context), X509_V_FLAG_PARTIAL_CHAIN);
    } else if (state->side == TLS_CLIENT) {
        SSL_CTX_set_default_verify_dir(context);
        SSL_CTX_set_cert_verify_callback(context, verify_with_system_cas, context);
    }
    return 0;
}

static int verify_mode(const struct tls_state *state)
{
    enum tls_auth auth = tls_settings_auth(&state->settings);
    if (state->side == TLS_CLIENT || auth == TLS_AUTH_OPTIONAL)
        return SSL_VERIFY_PEER;
    return auth == TLS_AUTH_REQUIRED ? SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT : SSL_VERIFY_NONE;
}

static bool configure(const struct tls_state *state, SSL_CTX *context)
{
    SSL_CTX_set_options(context, SSL_OP_NO_TICKET | SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION);
    /* Release the buffers of idle links, and send exactly the chain that is in the certificate file. */
    SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS | SSL_MODE_NO_AUTO_CHAIN);
    SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_max_cert_list(context, CHAIN_BYTES_MAX);
    SSL_CTX_set_verify(context, verify_mode(state),
                       state->settings.skips_name_check ? tls_link_on_verify_any_name : tls_link_on_verify);
    return SSL_CTX_set_num_tickets(context, 0) &&
           SSL_CTX_set_min_proto_version(context, state->settings.allows_1_2 ? TLS1_2_VERSION : TLS1_3_VERSION) &&
           SSL_CTX_set_max_proto_version(context, state->settings.disables_1_3 ? TLS1_2_VERSION : 0) &&
           SSL_CTX_set_ciphersuites(context, suites_1_3) && SSL_CTX_set_cipher_list(context, ciphers_1_2);
}

/* Loads the files into a new context. On failure the previous context stays in use. */
static int load(struct tls_state *state, struct errmsg *errmsg)
{
    ERR_clear_error();
    SSL_CTX *context = SSL_CTX_new(state->side == TLS_SERVER ? TLS_server_method() : TLS_client_method());
    int rc = context && configure(state, context) ? 0 : -EINVAL;
    if (rc < 0) {
        const char *reason = ERR_reason_error_string(ERR_peek_error());
        errmsg_set(errmsg, rc, "cannot initialize OpenSSL: %s", reason ? reason : "out of memory");
    }
    if (rc == 0 && state->paths[CERT][0])
        rc = load_certificate(context, state->paths[CERT], state->paths[KEY], errmsg);
    if (rc == 0 && state->paths[CERT][0])
        rc = check_dates(state, context, errmsg);
    if (rc == 0)
        rc = load_cas(state, context, errmsg);
    SSL_CTX_free(rc == 0 ? state->context : context);
    if (rc < 0)
        return rc;
    state->context = context;
    state->has_expiry = false;
    return 0;
}

/* --- backups --- */

/* Returns -ESTALE if the file has changed since it was loaded. */
static int read_loaded_file(const struct tls_state *state, int index, struct buf *data)
{
    char credential[PATH_MAX];
    const char *path = credential_path(state->paths[index], credential);
    struct file_stamp stamp = state->stamps[index];
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    int rc = lseek(fd, 0, SEEK_SET) < 0 ? -errno : buf_read_all(data, fd, SIZE_MAX); /* lseek(2) rejects a pipe */
    close(fd);
    return rc == 0 && file_stamp_update(&stamp, path) ? -ESTALE : rc;
}

/* Truncates last, so that an unchanged file's backup is valid at every moment. */
static int write_backup(int fd, const struct buf *data)
{
    ssize_t len = pwrite(fd, data->data, data->len, 0);
    if (len >= 0 && (size_t)len < data->len)
        return -ENOSPC;
    return len < 0 || ftruncate(fd, len) < 0 ? -errno : 0;
}

/* Reads all files before it writes any, so that a renewal cannot leave a certificate with another one's key. */
void tls_save_backups(struct tls *tls)
{
    const struct tls_state *state = (struct tls_state *)tls;
    struct buf data[FILES] = {0};
    int rc = 0;
    if (!state->settings.backup_fds[CERT] || state->last_error.text[0])
        return;
    for (int i = 0; rc == 0 && i < FILES; i++)
        rc = state->paths[i][0] ? read_loaded_file(state, i, &data[i]) : 0;
    for (int i = 0; rc == 0 && i < FILES; i++)
        rc = data[i].len ? write_backup(state->settings.backup_fds[i], &data[i]) : 0;
    if (rc < 0)
        log_warning("cannot keep a copy of the TLS files: %s; a restart may need them",
                    rc == -ESTALE ? "they are being replaced" : strerror(-rc));
    for (int i = 0; i < FILES; i++)
        buf_close(&data[i]);
}

static bool load_backups(struct tls_state *state)
{
    struct tls_state backup = *state;
    char paths[FILES][32];
    struct errmsg errmsg;
    for (int i = 0; i < FILES; i++) {
        snprintf(paths[i], sizeof paths[i], "/proc/self/fd/%d", state->settings.backup_fds[i]);
        backup.paths[i] = state->paths[i][0] ? paths[i] : "";
    }
    if (!state->settings.backup_fds[CERT] || load(&backup, &errmsg) < 0)
        return false;
    state->context = backup.context;
    return true;
}

/* --- renewal --- */

static bool files_have_changed(struct tls_state *state)
{
    char credential[PATH_MAX];
    bool changed = false;
    for (int i = 0; i < FILES; i++)
        changed |=
            state->paths[i][0] && file_stamp_update(&state->stamps[i], credential_path(state->paths[i], credential));
    return changed;
}

/* After a failure, retries at most once per second, because the cause may be transient, such as a lack of
 * descriptors. */
static void reload(struct tls_state *state)
{
    const char *direction = state->side == TLS_SERVER ? "incoming" : "outgoing";
    struct errmsg errmsg = {0};
    if (!files_have_changed(state) && (!state->last_error.text[0] || state->last_attempt_s == time(NULL)))
        return;
    if (load(state, &errmsg) == 0)
        log_info("reloaded the changed certificates for %s connections", direction);
    else if (strcmp(errmsg.text, state->last_error.text) != 0)
        log_warning("%s connections keep using the old certificates: %s", direction, errmsg.text);
    state->last_error = errmsg;
    state->last_attempt_s = time(NULL);
    tls_save_backups(&state->tls);
}

static int new_link(struct tls *tls, const char *host, struct tls_link **ret_link)
{
    struct tls_state *state = (struct tls_state *)tls;
    reload(state);
    return tls_link_new(state->context, host, ret_link);
}

/* The chain is examined only on demand, because that verifies signatures and would slow down the start of `kv`. */
static struct tls_expiry find_expiry(struct tls *tls)
{
    struct tls_state *state = (struct tls_state *)tls;
    if (state->expiry_checked_s != time(NULL))
        reload(state);
    state->expiry_checked_s = time(NULL);
    if (!state->has_expiry)
        state->expiry = tls_expiry_of_context(state->context, state->paths[CA][0]);
    state->has_expiry = true;
    return state->expiry;
}

static void free_state(struct tls *tls)
{
    SSL_CTX_free(((struct tls_state *)tls)->context);
    free(tls);
}

int tls_new(const struct tls_settings *settings, enum tls_side side, struct tls **ret_tls, struct errmsg *errmsg)
{
    struct tls_state *state = calloc(1, sizeof *state);
    if (!state)
        return errmsg_set(errmsg, -ENOMEM, "cannot load the certificates: out of memory");
    state->tls = (struct tls){.link_new = new_link, .free = free_state, .expiry = find_expiry};
    state->settings = *settings;
    state->side = side;
    bool has_other = side == TLS_CLIENT && settings->client_cert[0];
    const char *key = has_other ? state->settings.client_key : state->settings.key;
    state->paths[CERT] = has_other ? state->settings.client_cert : state->settings.cert;
    state->paths[KEY] = key[0] ? key : state->paths[CERT];
    state->paths[CA] = state->settings.ca;
    files_have_changed(state);
    int rc = load(state, errmsg);
    if (rc < 0 && settings->may_use_backups && load_backups(state)) {
        log_warning("using the certificates of the previous process: %s", errmsg->text);
        state->last_error = *errmsg;
        rc = 0;
    }
    if (rc < 0)
        free(state);
    else
        *ret_tls = &state->tls;
    return rc;
}

const char *tls_cert_path(const struct tls *tls) { return ((const struct tls_state *)tls)->settings.cert; }

void tls_disable_cleanup_at_exit(void) { OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, NULL); }

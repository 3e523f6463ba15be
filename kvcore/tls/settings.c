#include "kvcore/tls/settings.h"

#include "kvcore/base/check.h"
#include "kvcore/config/config_words.h"
#include "kvcore/config/home.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

/* The file is read again later, when the working directory may be another. Symlinks stay: renewals often move them. */
static int set_path(struct tls_settings *settings, const struct tls_word *word, const char *text, struct errmsg *errmsg)
{
    char here[PATH_MAX] = "", path[PATH_MAX];
    if (!text[0])
        return errmsg_set(errmsg, -EINVAL, "%s takes the name of a file, and is empty", word->word);
    if (home_check(text, errmsg) < 0)
        return -EINVAL;
    if (text[0] != '/' && !getcwd(here, sizeof here))
        return errmsg_set(errmsg, -EINVAL, "%s: the working directory has no name: %s", word->word, strerror(errno));
    if ((size_t)snprintf(path, sizeof path, "%s%s%s", here, here[0] && here[1] ? "/" : "", text) >= sizeof path)
        return errmsg_set(errmsg, -EINVAL, "%s: the path is too long", word->word);
    strcpy((char *)settings + word->path_at, path);
    return 0;
}

/* The place of `text` among the choices, or -1. */
static int choice_of(const char *text, const char *const *choices)
{
    for (int i = 0; choices[i]; i++)
        if (strcmp(text, choices[i]) == 0)
            return i;
    return -1;
}

static int set_auth(struct tls_settings *settings, const struct tls_word *word, const char *text, struct errmsg *errmsg)
{
    static const enum tls_auth meanings[] = {TLS_AUTH_NO, TLS_AUTH_OPTIONAL, TLS_AUTH_REQUIRED, TLS_AUTH_REQUIRED};
    int choice = choice_of(text, (const char *const[]){"no", "optional", "required", "yes", NULL});
    if (choice < 0)
        return errmsg_set(errmsg, -EINVAL, "%s takes no, optional or required, not '%s'", word->word, text);
    settings->auth = meanings[choice];
    return 0;
}

static int set_plaintext(struct tls_settings *settings, const struct tls_word *word, const char *text,
                         struct errmsg *errmsg)
{
    int choice = choice_of(text, (const char *const[]){"loopback", "nowhere", "anywhere", NULL});
    if (choice < 0)
        return errmsg_set(errmsg, -EINVAL, "%s takes loopback, nowhere or anywhere, not '%s'", word->word, text);
    settings->plaintext = (enum tls_plaintext)choice;
    return 0;
}

static int set_replication(struct tls_settings *settings, const struct tls_word *word, const char *text,
                           struct errmsg *errmsg)
{
    int choice = choice_of(text, (const char *const[]){"yes", "no", NULL});
    if (choice < 0)
        return errmsg_set(errmsg, -EINVAL, "%s takes yes or no, not '%s'", word->word, text);
    settings->calls_in_plaintext = choice;
    return 0;
}

static int set_protocols(struct tls_settings *settings, const struct tls_word *word, const char *text,
                         struct errmsg *errmsg)
{
    static const char between[] = " ,+";
    bool has_1_2 = false, has_1_3 = false, has_other = false;
    for (const char *at = text; *(at += strspn(at, between));) {
        size_t len = strcspn(at, between);
        bool is_1_2 = len == 7 && strncasecmp(at, "TLSv1.2", len) == 0;
        bool is_1_3 = len == 7 && strncasecmp(at, "TLSv1.3", len) == 0;
        has_1_2 |= is_1_2;
        has_1_3 |= is_1_3;
        has_other |= !is_1_2 && !is_1_3;
        at += len;
    }
    if (has_other || (!has_1_2 && !has_1_3))
        return errmsg_set(errmsg, -EINVAL, "%s takes TLSv1.3, TLSv1.2 or TLSv1.2+TLSv1.3, not '%s'", word->word, text);
    settings->allows_1_2 = has_1_2;
    settings->refuses_1_3 = !has_1_3;
    return 0;
}

#define PATH_WORD(word, help, scope, field)                                                                            \
    {                                                                                                                  \
        word, "FILE", help, scope, set_path, offsetof(struct tls_settings, field)                                      \
    }

const struct tls_word tls_words[] = {
    PATH_WORD("tls-cert-file", "take connections with TLS, and show this certificate (PEM)", TLS_FOR_CLIENTS, cert),
    PATH_WORD("tls-key-file", "the certificate's private key, if it is not in the same file", TLS_FOR_CLIENTS, key),
    PATH_WORD("tls-ca-cert-file", "the authorities that sign the certificates of others", TLS_FOR_CLIENTS, ca),
    {"tls-protocols", "VERSIONS", "TLSv1.3 (default), or TLSv1.2+TLSv1.3", TLS_FOR_CLIENTS, set_protocols, 0},
    {"tls-auth-clients", "WHEN", "clients' certificates: no, optional or required (default with an authority)",
     TLS_FOR_SERVERS, set_auth, 0},
    {"tls-plaintext", "FROM", "take connections without TLS from: loopback (default), nowhere or anywhere",
     TLS_FOR_SERVERS, set_plaintext, 0},
    PATH_WORD("tls-client-cert-file", "another certificate for calls to other servers", TLS_FOR_SERVERS, client_cert),
    PATH_WORD("tls-client-key-file", "that certificate's private key", TLS_FOR_SERVERS, client_key),
    {"tls-replication", "yes|no", "call nodes and sentinels with TLS (default with a certificate: yes)",
     TLS_FOR_MEMBERS, set_replication, 0},
    {0},
};

const struct tls_word *tls_word_find(const char *word, enum tls_scope scope)
{
    for (const struct tls_word *known = tls_words; known->word; known++)
        if (known->scope <= scope && strcmp(known->word, word) == 0)
            return known;
    return NULL;
}

void tls_words_add(struct config_syntax *syntax, enum tls_scope scope)
{
    for (const struct tls_word *word = tls_words; word->word && word->scope <= scope; word++) {
        CHECK(syntax->word_count < CONFIG_WORDS_MAX);
        syntax->words[syntax->word_count++] = (struct config_word){.word = word->word};
    }
}

int tls_settings_set(struct tls_settings *settings, const struct tls_word *word, const char *text,
                     struct errmsg *errmsg)
{
    int rc = word->set(settings, word, text, errmsg);
    if (rc == 0 && !settings->first_set)
        settings->first_set = word->word;
    return rc;
}

static int from_variable(struct tls_settings *settings, const char *name, const char *variable, struct errmsg *errmsg)
{
    const struct tls_word *word = tls_word_find(name, TLS_FOR_CLIENTS);
    const char *text = getenv(variable);
    if (!text || !text[0] || ((char *)settings)[word->path_at])
        return 0;
    return set_path(settings, word, text, errmsg);
}

int tls_settings_from_environment(struct tls_settings *settings, struct errmsg *errmsg)
{
    int rc = from_variable(settings, "tls-ca-cert-file", "KV_TLS_CA_CERT_FILE", errmsg);
    if (rc < 0 || settings->cert[0]) /* the environment's key is for the environment's certificate */
        return rc;
    rc = from_variable(settings, "tls-cert-file", "KV_TLS_CERT_FILE", errmsg);
    return rc < 0 ? rc : from_variable(settings, "tls-key-file", "KV_TLS_KEY_FILE", errmsg);
}

/* A setting that is given, and means something only to a server with a certificate; NULL: there is none. */
static const char *needs_certificate(const struct tls_settings *settings, bool calls)
{
    if (settings->key[0])
        return "tls-key-file";
    if (settings->auth > TLS_AUTH_NO)
        return "tls-auth-clients";
    if (settings->plaintext == TLS_PLAINTEXT_NOWHERE)
        return "tls-plaintext";
    return calls ? NULL : settings->first_set;
}

int tls_settings_check(const struct tls_settings *settings, bool calls, struct errmsg *errmsg)
{
    const char *lonely = settings->cert[0] ? NULL : needs_certificate(settings, calls);
    if (lonely)
        return errmsg_set(errmsg, -EINVAL, "%s needs a certificate: give tls-cert-file", lonely);
    if (settings->client_key[0] && !settings->client_cert[0])
        return errmsg_set(errmsg, -EINVAL, "tls-client-key-file needs its certificate: give tls-client-cert-file");
    if (settings->auth > TLS_AUTH_NO && !settings->ca[0])
        return errmsg_set(
            errmsg, -EINVAL,
            "tls-auth-clients needs the authority that signs clients' certificates: give tls-ca-cert-file");
    return 0;
}

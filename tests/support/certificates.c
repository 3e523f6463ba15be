#include "tests/support/certificates.h"

#include "kvcore/base/check.h"

#include <dirent.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <unistd.h>

enum { DAY_S = 86400 };

static char folder[PATH_MAX / 2];

const char *certificates_path(const char *name)
{
    static char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s.pem", folder, name);
    return path;
}

static void add_extension(X509 *made, int kind, const char *value)
{
    X509_EXTENSION *extension = value ? X509V3_EXT_conf_nid(NULL, NULL, kind, value) : NULL;
    CHECK(!value || (extension && X509_add_ext(made, extension, -1)));
    X509_EXTENSION_free(extension);
}

static void sign(X509 *made, EVP_PKEY *own_key, const char *signer)
{
    FILE *file = signer ? fopen(certificates_path(signer), "re") : NULL;
    X509 *authority = file ? PEM_read_X509(file, NULL, NULL, NULL) : NULL;
    EVP_PKEY *key = file ? PEM_read_PrivateKey(file, NULL, NULL, NULL) : NULL;
    CHECK(!signer || (authority && key && fclose(file) == 0));
    CHECK(X509_set_issuer_name(made, X509_get_subject_name(signer ? authority : made)));
    CHECK(X509_sign(made, signer ? key : own_key, EVP_sha256()));
    X509_free(authority);
    EVP_PKEY_free(key);
}

/* By a rename, so that the file is another one at once. */
static void save(X509 *made, EVP_PKEY *key, const char *name)
{
    char draft[PATH_MAX];
    snprintf(draft, sizeof draft, "%s", certificates_path("draft"));
    FILE *file = fopen(draft, "we");
    CHECK(file && PEM_write_X509(file, made) && PEM_write_PrivateKey(file, key, NULL, NULL, 0, NULL, NULL));
    CHECK(fclose(file) == 0 && rename(draft, certificates_path(name)) == 0);
}

void certificates_make(const struct certificate *certificate)
{
    bool is_current = !certificate->from_day && !certificate->to_day;
    EVP_PKEY *key = EVP_EC_gen("P-256");
    X509 *made = X509_new();
    CHECK(key && made && X509_set_version(made, X509_VERSION_3) && X509_set_pubkey(made, key));
    CHECK(X509_NAME_add_entry_by_txt(X509_get_subject_name(made), "CN", MBSTRING_UTF8,
                                     (const unsigned char *)certificate->name, -1, -1, 0));
    X509_gmtime_adj(X509_getm_notBefore(made), (long)DAY_S * (is_current ? -1 : certificate->from_day));
    X509_gmtime_adj(X509_getm_notAfter(made), (long)DAY_S * (is_current ? 7 : certificate->to_day));
    add_extension(made, NID_basic_constraints, certificate->signer ? "CA:false" : "CA:true");
    add_extension(made, NID_subject_alt_name, certificate->hosts);
    add_extension(made, NID_ext_key_usage, certificate->purpose);
    sign(made, key, certificate->signer);
    save(made, key, certificate->file_name ? certificate->file_name : certificate->name);
    X509_free(made);
    EVP_PKEY_free(key);
}

void certificates_begin(void)
{
    snprintf(folder, sizeof folder, "%s/kvfs-certificates-XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    CHECK(mkdtemp(folder));
    certificates_make(&(struct certificate){.name = "ca"});
    certificates_make(&(struct certificate){.name = "server", .signer = "ca", .hosts = "DNS:localhost,IP:127.0.0.1"});
    certificates_make(&(struct certificate){.name = "client", .signer = "ca"});
}

void certificates_end(void)
{
    DIR *dir = opendir(folder);
    CHECK(dir);
    for (const struct dirent *entry; (entry = readdir(dir));)
        unlinkat(dirfd(dir), entry->d_name, 0);
    CHECK(closedir(dir) == 0 && rmdir(folder) == 0);
}

struct tls_settings certificates_settings(const char *own, const char *authority)
{
    struct tls_settings settings = {0};
    if (own)
        strcpy(settings.cert, certificates_path(own));
    if (authority)
        strcpy(settings.ca, certificates_path(authority));
    return settings;
}

int links_pass(struct tls_link *from, struct tls_link *to, size_t step, struct buf *plain)
{
    char room[1000];
    size_t at = 0;
    int rc;
    do {
        size_t len = from->wire.len - at < step ? from->wire.len - at : step;
        to->received = len ? bytes_make(from->wire.data + at, len) : (struct bytes){0};
        at += len;
        while ((rc = to->ops->read(to, room, sizeof room)) > 0)
            CHECK(buf_append(plain, room, (size_t)rc) == 0);
    } while (rc == 0 && at < from->wire.len);
    to->received = (struct bytes){0};
    from->wire.len = 0;
    return rc;
}

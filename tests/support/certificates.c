#include "tests/support/certificates.h"

#include "kvcore/base/check.h"

#include <dirent.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <unistd.h>

enum { DAY_S = 86400 };

static char directory[PATH_MAX / 2];

const char *certificates_path(const char *name)
{
    static char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s.pem", directory, name);
    return path;
}

static void add_extension(X509 *cert, int kind, const char *value)
{
    X509_EXTENSION *extension = value ? X509V3_EXT_conf_nid(NULL, NULL, kind, value) : NULL;
    CHECK(!value || (extension && X509_add_ext(cert, extension, -1)));
    X509_EXTENSION_free(extension);
}

static void sign(X509 *cert, EVP_PKEY *own_key, const char *signer)
{
    FILE *file = signer ? fopen(certificates_path(signer), "re") : NULL;
    X509 *authority = file ? PEM_read_X509(file, NULL, NULL, NULL) : NULL;
    EVP_PKEY *key = file ? PEM_read_PrivateKey(file, NULL, NULL, NULL) : NULL;
    CHECK(!signer || (authority && key && fclose(file) == 0));
    CHECK(X509_set_issuer_name(cert, X509_get_subject_name(signer ? authority : cert)));
    CHECK(X509_sign(cert, signer ? key : own_key, EVP_sha256()));
    X509_free(authority);
    EVP_PKEY_free(key);
}

/* Replaces the file atomically, by a rename. */
static void save(X509 *cert, EVP_PKEY *key, const char *name)
{
    char temp_path[PATH_MAX];
    snprintf(temp_path, sizeof temp_path, "%s", certificates_path("draft"));
    FILE *file = fopen(temp_path, "we");
    CHECK(file && PEM_write_X509(file, cert) && PEM_write_PrivateKey(file, key, NULL, NULL, 0, NULL, NULL));
    CHECK(fclose(file) == 0 && rename(temp_path, certificates_path(name)) == 0);
}

void certificates_make(const struct certificate *certificate)
{
    bool is_current = !certificate->from_day && !certificate->to_day;
    EVP_PKEY *key = EVP_EC_gen("P-256");
    X509 *cert = X509_new();
    CHECK(key && cert && X509_set_version(cert, X509_VERSION_3) && X509_set_pubkey(cert, key));
    CHECK(X509_NAME_add_entry_by_txt(X509_get_subject_name(cert), "CN", MBSTRING_UTF8,
                                     (const unsigned char *)certificate->name, -1, -1, 0));
    X509_gmtime_adj(X509_getm_notBefore(cert), (long)DAY_S * (is_current ? -1 : certificate->from_day));
    X509_gmtime_adj(X509_getm_notAfter(cert), (long)DAY_S * (is_current ? 7 : certificate->to_day));
    add_extension(cert, NID_basic_constraints,
                  certificate->signer && !certificate->is_intermediate ? "CA:false" : "CA:true");
    add_extension(cert, NID_subject_alt_name, certificate->hosts);
    add_extension(cert, NID_ext_key_usage, certificate->purpose);
    sign(cert, key, certificate->signer);
    save(cert, key, certificate->file_name ? certificate->file_name : certificate->name);
    X509_free(cert);
    EVP_PKEY_free(key);
}

void certificates_begin(void)
{
    snprintf(directory, sizeof directory, "%s/kvfs-certificates-XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    CHECK(mkdtemp(directory));
    certificates_make(&(struct certificate){.name = "ca"});
    certificates_make(&(struct certificate){.name = "server", .signer = "ca", .hosts = "DNS:localhost,IP:127.0.0.1"});
    certificates_make(&(struct certificate){.name = "client", .signer = "ca"});
}

void certificates_end(void)
{
    DIR *dir = opendir(directory);
    CHECK(dir);
    for (const struct dirent *entry; (entry = readdir(dir));)
        unlinkat(dirfd(dir), entry->d_name, 0);
    CHECK(closedir(dir) == 0 && rmdir(directory) == 0);
}

struct tls_settings certificates_settings(const char *name, const char *authority)
{
    struct tls_settings settings = {0};
    if (name)
        strcpy(settings.cert, certificates_path(name));
    if (authority)
        strcpy(settings.ca, certificates_path(authority));
    return settings;
}

int tls_links_transfer(struct tls_link *from, struct tls_link *to, size_t step, struct buf *plain)
{
    char buffer[1000];
    size_t at = 0;
    int rc;
    do {
        size_t len = from->wire.len - at < step ? from->wire.len - at : step;
        to->received = len ? bytes_make(from->wire.data + at, len) : (struct bytes){0};
        at += len;
        while ((rc = to->ops->read(to, buffer, sizeof buffer)) > 0)
            CHECK(buf_append(plain, buffer, (size_t)rc) == 0);
    } while (rc == 0 && at < from->wire.len);
    to->received = (struct bytes){0};
    from->wire.len = 0;
    return rc;
}

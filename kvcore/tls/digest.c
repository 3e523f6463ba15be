#include "kvcore/tls/digest.h"

#include <openssl/err.h>
#include <openssl/hmac.h>
#include <openssl/sha.h>

uint64_t digest_keyed(struct bytes key, struct bytes text)
{
    unsigned char whole[EVP_MAX_MD_SIZE];
    uint64_t digest = 0;
    if (HMAC(EVP_sha256(), key.data, (int)key.len, (const unsigned char *)text.data, text.len, whole, NULL))
        memcpy(&digest, whole, sizeof digest);
    else
        ERR_clear_error();
    return digest;
}

bool digest_sha1(struct bytes data, unsigned char ret_digest[DIGEST_SHA1_BYTES])
{
    if (SHA1((const unsigned char *)data.data, data.len, ret_digest))
        return true;
    ERR_clear_error();
    return false;
}

bool digest_sha256(struct bytes data, unsigned char ret_digest[DIGEST_SHA256_BYTES])
{
    if (SHA256((const unsigned char *)data.data, data.len, ret_digest))
        return true;
    ERR_clear_error();
    return false;
}

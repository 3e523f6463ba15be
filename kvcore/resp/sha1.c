#include "kvcore/resp/sha1.h"

#include <openssl/sha.h>

struct resp_sha1 resp_sha1_of(struct bytes data)
{
    struct resp_sha1 result = {""};
    unsigned char digest[SHA_DIGEST_LENGTH];
    if (!SHA1((const unsigned char *)data.data, data.len, digest))
        return result;
    for (size_t i = 0; i < 2 * sizeof digest; i++)
        result.text[i] = "0123456789abcdef"[i % 2 ? digest[i / 2] & 15 : digest[i / 2] >> 4];
    return result;
}

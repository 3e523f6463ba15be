#include "kvcore/resp/sha1.h"

#include "kvcore/tls/digest.h"

struct resp_sha1 resp_sha1_of(struct bytes data)
{
    struct resp_sha1 result = {""};
    unsigned char digest[DIGEST_SHA1_BYTES];
    if (!digest_sha1(data, digest))
        return result;
    for (size_t i = 0; i < 2 * sizeof digest; i++)
        result.text[i] = "0123456789abcdef"[i % 2 ? digest[i / 2] & 15 : digest[i / 2] >> 4];
    return result;
}

/* The digest by which Redis clients name a script. */
#ifndef KV_RESP_SHA1_H
#define KV_RESP_SHA1_H

#include "kvcore/base/bytes.h"

struct resp_sha1 {
    char text[41]; /* lower-case hexadecimal, or "" if OpenSSL has failed */
};

struct resp_sha1 resp_sha1_of(struct bytes data);

#endif

/* The file with the key for S3. It has the format of ~/.aws/credentials, in which the header may be omitted:
 *
 *     [default]
 *     aws_access_key_id = ID
 *     aws_secret_access_key = SECRET
 *     aws_session_token = TOKEN        (optional)
 *
 * Other profiles and other names are ignored. No message quotes the file's contents.
 */
#ifndef KV_BUCKET_S3_CREDENTIALS_H
#define KV_BUCKET_S3_CREDENTIALS_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/errmsg.h"

enum { S3_KEY_BYTES = 256, S3_TOKEN_BYTES = 8192 };

struct s3_credentials {
    char key_id[S3_KEY_BYTES], secret[S3_KEY_BYTES];
    char token[S3_TOKEN_BYTES]; /* may be "" */
};

/* Returns -EINVAL if the text is invalid. No I/O. */
int s3_credentials_parse(struct bytes text, struct s3_credentials *ret_credentials, struct errmsg *errmsg);
/* Reads the file, or the service's copy of it (credential.h). Returns -ENOKEY on any failure. */
int s3_credentials_read(const char *path, struct s3_credentials *ret_credentials, struct errmsg *errmsg);

/* Returns whether a text contains one of the three values, or a part of one. */
bool s3_credentials_appear_in(const struct s3_credentials *credentials, const char *text);

#endif

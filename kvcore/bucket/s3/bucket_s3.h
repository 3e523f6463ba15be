/* A bucket in S3, or in a compatible server. The store's objects are PREFIX/kvfs-STORE/NAME.
 *
 *     s3_address.h       the settings and URLs
 *     s3_credentials.h   the file with the key
 *     s3_http.h          one attempt, with libcurl
 *     s3_reply.h         what its reply means, and when to try again
 *     s3_xml.h           errors and listings
 *
 * Each attempt reads the key's file, which costs far less than the request. A new key therefore needs no reload, and a
 * broken file fails the next check of the bucket, not the next restart.
 */
#ifndef KV_BUCKET_S3_BUCKET_S3_H
#define KV_BUCKET_S3_BUCKET_S3_H

#include "kvcore/bucket/bucket.h"
#include "kvcore/bucket/s3/s3_reply.h"

extern const struct s3_timing bucket_s3_timing;

/* Returns NULL if out of memory, or if s3_address_init rejects the arguments. Copies them, and does no I/O. */
struct bucket *bucket_s3_new(const char *url, const struct s3_settings *settings, uint64_t store_id,
                             const struct s3_timing *timing);

/* Checks that the files of the settings are usable. Contacts no server. */
int bucket_s3_check_files(const struct s3_settings *settings, struct errmsg *errmsg);

#endif

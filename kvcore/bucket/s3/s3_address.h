/* The settings of a bucket in S3, and the URLs that follow from them. No I/O. */
#ifndef KV_BUCKET_S3_ADDRESS_H
#define KV_BUCKET_S3_ADDRESS_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"

#include <limits.h>

enum {
    S3_NAME_BYTES = 256,
    S3_PREFIX_BYTES = 512, /* a key may have 1024 bytes */
    S3_ENDPOINT_BYTES = 272,
    S3_REGION_BYTES = 64,
};

enum s3_addressing { S3_ADDRESSING_AUTO, S3_ADDRESSING_PATH, S3_ADDRESSING_HOST };

struct s3_settings {
    char endpoint[S3_ENDPOINT_BYTES];
    char region[S3_REGION_BYTES];
    char credentials[PATH_MAX];
    char ca_file[PATH_MAX]; /* "" for the system's CAs */
    enum s3_addressing addressing;
};

struct s3_address {
    char name[S3_NAME_BYTES];
    char prefix[S3_PREFIX_BYTES + 32]; /* of the store's keys: PREFIX/kvfs-STORE/ */
    char endpoint[S3_ENDPOINT_BYTES];
    char root[S3_ENDPOINT_BYTES + S3_NAME_BYTES + 2]; /* the bucket's URL, without a final slash */
    bool is_host_style;
};

static inline bool s3_is_url(const char *bucket) { return strncmp(bucket, "s3://", strlen("s3://")) == 0; }

bool s3_settings_equal(const struct s3_settings *a, const struct s3_settings *b);

/* These return -EINVAL for an invalid value. Their messages do not repeat it, because it may contain a secret. */
int s3_check_url(const char *url, struct errmsg *errmsg);
int s3_check_endpoint(const char *endpoint, struct errmsg *errmsg);
int s3_check_region(const char *region, struct errmsg *errmsg);

/* `url` is s3://BUCKET[/PREFIX]. Returns -EINVAL if it or a setting is invalid. */
int s3_address_init(struct s3_address *address, const char *url, const struct s3_settings *settings, uint64_t store_id,
                    struct errmsg *errmsg);

/* Both append a URL with a terminating NUL, or return -ENOMEM. `token` is "" for the first page. */
int s3_address_format_object(const struct s3_address *address, const char *name, struct buf *url);
int s3_address_format_listing(const struct s3_address *address, const char *prefix, const char *token, struct buf *url);

#endif

/* Encodes and decodes the messages of the JSON gateway (/v3/kv/txn, /v3/watch and /v3/auth/authenticate) of etcd 3.4
 * and 3.5. Keys and values are base64, 64-bit numbers are strings, and fields with default values are omitted. Does no
 * I/O.
 */
#ifndef KV_SENTINEL_ETCD_ETCD_JSON_H
#define KV_SENTINEL_ETCD_ETCD_JSON_H

#include "kvcore/base/buf.h"

enum { ETCD_READS_MAX = 3, ETCD_MESSAGE_BYTES = 128 };

/* An atomic transaction: an optional conditional write, followed by reads. */
struct etcd_txn {
    const char *reads[ETCD_READS_MAX]; /* keys to read: at least one, up to the first NULL */
    const char *write;                 /* key to write, or NULL; not read back if the write succeeds */
    struct bytes value;
    uint64_t mod_revision;               /* required mod_revision of that key; 0 if the key must not exist */
    const char *guard_key, *guard_value; /* second condition: this key has this value; NULL for none */
};

struct etcd_entry {
    uint64_t mod_revision; /* 0 if the key does not exist or was not read */
    struct buf value;
};

struct etcd_result {
    bool written;
    uint64_t revision;                         /* etcd's store revision */
    struct etcd_entry entries[ETCD_READS_MAX]; /* indexed like txn->reads */
};

/* Appends the request to `out`. Returns -ENOMEM on failure. */
int etcd_json_encode_txn(struct buf *out, const struct etcd_txn *txn);
/* Decodes the response to `txn`. The caller must close the result. Returns -EPROTO or -ENOMEM on failure. */
int etcd_json_decode_txn(struct bytes json, const struct etcd_txn *txn, struct etcd_result *ret_result);
void etcd_json_close_result(struct etcd_result *result);

/* Appends a login request. Returns -EINVAL if the user or the password is not UTF-8, or -ENOMEM. */
int etcd_json_encode_login(struct buf *out, const char *user, const char *password);
/* Appends the token in the response to a login. Returns -EPROTO or -ENOMEM on failure. */
int etcd_json_decode_login(struct bytes json, struct buf *out);

/* Decodes a response whose status is not 200, and copies etcd's message. Returns:
 *
 *    -ENOSPC        the quota is exhausted (the alarm NOSPACE)
 *    -EIO           the members' data differs (the alarm CORRUPT)
 *    -EFBIG         the request is too large
 *    -ENOKEY        the token is missing or no longer valid
 *    -EKEYREJECTED  the user or the password is wrong
 *    -EACCES        the user lacks a permission
 *    -EPERM         the gateway rejects the name in the client certificate
 *    -ENOTSUP       a login was sent, but authentication is disabled
 *    -EAGAIN        another member may succeed
 *    -EPROTO        the response is not from etcd */
int etcd_json_decode_error(struct bytes json, char ret_message[ETCD_MESSAGE_BYTES]);

/* Appends a request to watch all keys that start with `prefix`, which must end in '/'. Returns -ENOMEM on failure. */
int etcd_json_encode_watch(struct buf *out, const char *prefix);

struct etcd_watch_response {
    bool created;      /* the watch was created, and reports changes after `revision` */
    uint64_t revision; /* etcd's store revision */
    struct buf keys;   /* written or deleted keys, each NUL-terminated */
};

/* Decodes one line of a watch stream. The caller must close ret_update->keys. Returns -ECANCELED if etcd has ended the
 * watch, and -EPROTO or -ENOMEM on failure. */
int etcd_json_decode_watch(struct bytes json, struct etcd_watch_response *ret_update);

#endif

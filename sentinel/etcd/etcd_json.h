/* The messages of etcd's JSON gateway (/v3/kv/txn and /v3/watch), as etcd 3.4 and 3.5 speak them. Keys and values are
 * base64, 64-bit numbers are strings, and a field with its default value is left out. Pure. */
#ifndef KV_SENTINEL_ETCD_ETCD_JSON_H
#define KV_SENTINEL_ETCD_ETCD_JSON_H

#include "kvcore/base/buf.h"

enum { ETCD_READS_MAX = 3, ETCD_MESSAGE_BYTES = 128 };

/* A transaction: perhaps one conditional write, and then reads, all at one moment. */
struct etcd_txn {
    const char *reads[ETCD_READS_MAX]; /* keys; at least one; NULL ends them */
    const char *write;                 /* a key; NULL: none. It is not read back if it was written. */
    struct bytes value;
    uint64_t mod_revision;               /* written only if the key has this one; 0: if the key does not exist */
    const char *guard_key, *guard_value; /* and only if this key has this value; NULL: no such condition */
};

struct etcd_entry {
    uint64_t mod_revision; /* 0: the key does not exist, or was not read */
    struct buf value;
};

struct etcd_result {
    bool written;
    uint64_t revision;                         /* of the whole of etcd */
    struct etcd_entry entries[ETCD_READS_MAX]; /* as txn->reads */
};

/* Appends to `out`. -ENOMEM. */
int etcd_json_encode_txn(struct buf *out, const struct etcd_txn *txn);
/* Reads the answer to `txn`; the caller closes the result. -EPROTO, -ENOMEM. */
int etcd_json_decode_txn(struct bytes json, const struct etcd_txn *txn, struct etcd_result *ret_result);
void etcd_json_close_result(struct etcd_result *result);

/* What an answer with another status than 200 means, and etcd's words for it. -ENOSPC: its quota is used up; -EACCES:
 * it wants a user; -EFBIG: the request is too long for it; -EAGAIN: another member may do better; -EPROTO: this is no
 * answer of etcd. */
int etcd_json_decode_error(struct bytes json, char ret_message[ETCD_MESSAGE_BYTES]);

/* Asks for the changes of all keys that begin with `prefix`, which ends in '/'. Appends to `out`. -ENOMEM. */
int etcd_json_encode_watch(struct buf *out, const char *prefix);

struct etcd_news {
    bool created;      /* the watch has begun, behind `revision` */
    uint64_t revision; /* of the whole of etcd */
    struct buf keys;   /* that were written or deleted, each with a NUL behind it */
};

/* Reads one line of a watch; the caller closes news->keys. -ECANCELED: etcd has ended the watch; -EPROTO, -ENOMEM. */
int etcd_json_decode_news(struct bytes json, struct etcd_news *ret_news);

#endif

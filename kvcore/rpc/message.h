/* Encodes and decodes MessagePack-RPC messages (https://github.com/msgpack-rpc/msgpack-rpc/blob/master/spec.md).
 *
 *   request       [0, msgid, method, params]
 *   response      [1, msgid, error, result]      error: nil, or [code, text, detail]
 *   notification  [2, method, params]
 *
 * Decoding has two steps. First frame_scan finds the end of the message and validates every length, depth and count
 * against limits.h, before anything is allocated. The scan is incremental, so a long message is scanned only once. Then
 * message_decode unpacks the message with msgpack-c, without copying strings, and fills the struct. The names of
 * operations, arguments and options come from op_list.h.
 */
#ifndef KV_RPC_MESSAGE_H
#define KV_RPC_MESSAGE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/notifications.h"
#include "kvcore/rpc/request.h"

/* State of an incremental scan. Zero it at the start of each message. */
struct frame_scan {
    size_t at;                        /* bytes scanned */
    uint32_t items;                   /* objects declared by all containers so far */
    uint32_t depth;                   /* number of open containers */
    uint32_t left[MESSAGE_DEPTH_MAX]; /* remaining objects in each open container */
    uint64_t need;                    /* minimum length of the message, given the headers read so far */
};

/* Continues a scan. `data` must start at the message's first byte, and `len` grows from call to call.
 *
 * Returns 1 if the message is complete (its length is scan->at), 0 if more bytes are needed, -EPROTO if the input is
 * not a MessagePack array, or -E2BIG if the message exceeds a limit.
 */
int frame_scan(struct frame_scan *scan, const char *data, size_t len);

/* Owns the memory that decoded messages point to, and reuses it between messages. */
struct decoder;
struct decoder *decoder_new(void);          /* returns NULL if out of memory */
void decoder_free(struct decoder *decoder); /* accepts NULL */

/* Invalidates all decoded messages and frees the extra memory used by a large one. Cheap enough to call after every
 * batch. */
void decoder_trim(struct decoder *decoder);

enum message_type { MESSAGE_REQUEST = 0, MESSAGE_RESPONSE = 1, MESSAGE_NOTIFICATION = 2 };

/* The message id of a client's heartbeat pings to its primary (docs/dev/operations.md, "ping"). */
enum { HEARTBEAT_ID = 1 };

struct message {
    enum message_type type;
    uint32_t id;               /* requests and responses */
    struct kv_request request; /* requests and notifications */
    struct kv_ref single_key;  /* request.inodes may point here, so a message must not be copied */
    bool is_recall;            /* the notification `recall`: `recall` is set instead of `request` */
    struct kv_recall recall;
    bool is_inuse_query; /* the notification `gone`: `inuse_query` is set instead of `request` */
    struct kv_inuse_query inuse_query;
    bool is_open_inodes_query; /* the notification `inuse?`: `request` is not set */
    uint64_t logged_index;     /* not 0 for the notification `logged`: `request` is not set */
    /* the error to reply with if the request is invalid: -ENOSYS (unknown operation), -EINVAL, ... */
    int error;
    char text[ERROR_TEXT_BYTES]; /* the message for `error` */
    enum error_cause cause;      /* of `error` */
};

/* Returns whether the message is a request or a client notification, valid or not. `request` is meaningful only
 * then. */
static inline bool message_has_request(const struct message *message)
{
    return message->type != MESSAGE_RESPONSE && !message->is_recall && !message->is_inuse_query &&
           !message->is_open_inodes_query && !message->logged_index;
}

/* Decodes one complete message that frame_scan has accepted. The message points into `frame` and the decoder, and is
 * valid until the decoder is next used. The result of a response is left to decode_result, because its shape depends on
 * the request.
 *
 * Returns 0 on success. That includes an invalid request, for which `error` is set and only type, id, error, text
 * and cause are valid. Returns -ENOMEM, or -EPROTO if the frame is not MessagePack-RPC; the caller must then close the
 * connection.
 */
int message_decode(struct decoder *decoder, struct bytes frame, struct message *ret_message);

/* Like message_decode, but the messages that the decoder has decoded since it was last trimmed stay valid. */
int message_decode_more(struct decoder *decoder, struct bytes frame, struct message *ret_message);

/* A shortcut for common requests. If `data` starts with a complete one, returns its length and gives the same result as
 * frame_scan and message_decode. Otherwise returns 0, and *ret_message is undefined. */
size_t message_decode_direct(struct bytes data, struct message *ret_message);

/* Decodes the result of the response that message_decode has just decoded, as the reply to a request with `op` and
 * `options`. Returns 0, -EPROTO if the result has an unexpected shape, or -ENOMEM. After an error *ret_reply is
 * undefined. */
int decode_result(struct decoder *decoder, enum kv_op op, enum kv_option options, struct kv_reply *ret_reply);

/* Append one message to `out`. Return -ENOMEM, or -E2BIG if the message exceeds MESSAGE_BYTES_MAX. After an error `out`
 * is unchanged. */
int encode_request(struct buf *out, uint32_t id, const struct kv_request *request);
int encode_notification(struct buf *out, const struct kv_request *request);
int encode_reply(struct buf *out, uint32_t id, const struct kv_reply *reply);
/* Like encode_reply, but includes the cause of an error if the peer has announced that it reads causes. */
int encode_reply_for(struct buf *out, uint32_t id, const struct kv_reply *reply, bool reads_causes);
/* Like encode_notification, for an operation whose only parameter is a value. The value consists of `start`, and of
 * rest_bytes that the caller must append. */
int encode_notification_start(struct buf *out, enum kv_op op, struct bytes start, size_t rest_bytes);

#endif

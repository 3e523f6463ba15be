/* MessagePack-RPC messages: structs to bytes and back (https://github.com/msgpack-rpc/msgpack-rpc/blob/master/spec.md).
 *
 *   request       [0, msgid, method, params]
 *   response      [1, msgid, error, result]      error: nil, or [code, text, detail]
 *   notification  [2, method, params]
 *
 * Decoding takes two steps. First `frame_scan` walks the raw bytes to the end of the message and checks every length,
 * depth and count against limits.h, before anything is allocated. It can stop and continue as bytes arrive, so a long
 * message is walked once. Then msgpack-c unpacks the whole message, pointing into the bytes, and message_decode fills
 * the struct. The names of operations, arguments and options come from op_list.h.
 */
#ifndef KV_RPC_MESSAGE_H
#define KV_RPC_MESSAGE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/notifications.h"
#include "kvcore/rpc/request.h"

/* State of a scan. A zeroed struct: at the start of a message. */
struct frame_scan {
    size_t at;                        /* bytes walked */
    uint32_t items;                   /* objects announced by all containers so far */
    uint32_t depth;                   /* number of open containers */
    uint32_t left[MESSAGE_DEPTH_MAX]; /* objects still to come in each open container */
    uint64_t need;                    /* least length of the message, by the headers read so far */
};

/* Continues a scan. `data` always begins with the message's first byte; `len` grows from call to call. 1: the message
 * is complete and scan->at bytes long; 0: more bytes are needed; -EPROTO: not MessagePack, or not an array; -E2BIG: the
 * message exceeds a limit. */
int frame_scan(struct frame_scan *scan, const char *data, size_t len);

/* The memory that a decoded message points to, reused from message to message. */
struct decoder;
struct decoder *decoder_new(void);          /* NULL: out of memory */
void decoder_free(struct decoder *decoder); /* accepts NULL */

/* Invalidates all messages decoded so far and frees the memory that a huge one took. Cheap: call it after each
 * batch. */
void decoder_trim(struct decoder *decoder);

enum message_type { MESSAGE_REQUEST = 0, MESSAGE_RESPONSE = 1, MESSAGE_NOTIFICATION = 2 };

/* The message id of the pings by which a client checks that its primary is alive (docs/reference/protocol.md, ping). */
enum { HEARTBEAT_ID = 1 };

struct message {
    enum message_type type;
    uint32_t id;               /* requests and responses */
    struct kv_request request; /* requests and notifications */
    bool is_recall;            /* a notification from the server: `recall` is set, not `request` */
    struct kv_recall recall;
    bool is_gone; /* a notification from the server: `gone` is set, not `request` */
    struct kv_gone gone;
    bool is_inuse_query; /* the notification `inuse?` from the server: `request` is not set */
    int error;           /* an invalid request, to be answered with this: -ENOSYS (unknown operation), -EINVAL, ... */
    char text[ERROR_TEXT_BYTES]; /* why the request is invalid */
};

/* Is it a request or a notification that a client may send, valid or not? Only then does `request` count. */
static inline bool message_asks(const struct message *message)
{
    return message->type != MESSAGE_RESPONSE && !message->is_recall && !message->is_gone && !message->is_inuse_query;
}

/* Decodes one whole message that frame_scan has accepted. 0: *ret_message is filled; an invalid request has its `error`
 * set, and then only type, id, error and text are valid. -EPROTO: not MessagePack-RPC, close the connection. -ENOMEM.
 * The message points into `frame` and the decoder, until the decoder's next use. The result of a response is left to
 * decode_result, since its shape depends on the request. */
int message_decode(struct decoder *decoder, struct bytes frame, struct message *ret_message);

/* Decodes the result of the response that message_decode has just decoded, as the reply to a request of `op` with
 * `options`. 0; -EPROTO: the result has another shape; -ENOMEM. After an error *ret_reply is undefined. */
int decode_result(struct decoder *decoder, enum kv_op op, uint64_t options, struct kv_reply *ret_reply);

/* Each appends one message to `out`. -ENOMEM; -E2BIG: longer than MESSAGE_BYTES_MAX. After an error `out` is
 * unchanged. */
int encode_request(struct buf *out, uint32_t id, const struct kv_request *request);
int encode_notification(struct buf *out, const struct kv_request *request);
int encode_reply(struct buf *out, uint32_t id, const struct kv_reply *reply);

#endif

/* Decodes the most common requests in one pass, without a scan and without msgpack-c's object tree: those that have no
 * option except `round`, and whose arguments are only keys, ids, values, names, offsets and lengths, or a Redis command
 * with one key that kvproxy has forwarded. This file never rejects a message. It leaves everything else, including
 * every error, to frame_scan and message_decode.
 */
#include "kvcore/base/zero.h"
#include "kvcore/rpc/message.h"

/* The first bytes of MessagePack objects. */
enum {
    FIXINT_MAX = 0x7f,
    FIXARRAY = 0x90,
    FIXSTR = 0xa0,
    BIN_8 = 0xc4,
    BIN_32 = 0xc6,
    UINT_8 = 0xcc,
    UINT_64 = 0xcf,
    STR_8 = 0xd9,
    STR_32 = 0xdb,
};

enum { FIXARRAY_LEN_MAX = 15, FIXSTR_LEN_MAX = 31 };

struct input {
    const unsigned char *at, *end;
};

/* Each function below consumes its objects. It returns false if an object has another type or is incomplete, and the
 * input is then undefined. */

static inline bool take_big_endian(struct input *input, size_t width, uint64_t *ret_number)
{
    if ((size_t)(input->end - input->at) < width)
        return false;
    uint64_t number = 0;
    for (size_t i = 0; i < width; i++)
        number = number << 8 | *input->at++;
    *ret_number = number;
    return true;
}

static inline bool take_uint(struct input *input, uint64_t *ret_number)
{
    if (input->at == input->end)
        return false;
    unsigned first = *input->at++;
    if (first > FIXINT_MAX)
        return first >= UINT_8 && first <= UINT_64 && take_big_endian(input, 1u << (first - UINT_8), ret_number);
    *ret_number = first;
    return true;
}

static inline bool is_fixstr(unsigned first) { return (first & ~(unsigned)FIXSTR_LEN_MAX) == FIXSTR; }

static inline bool take_bytes(struct input *input, struct bytes *ret_bytes)
{
    if (input->at == input->end)
        return false;
    unsigned first = *input->at++;
    uint64_t len = first & FIXSTR_LEN_MAX;
    if (!is_fixstr(first)) {
        bool is_bin = first >= BIN_8 && first <= BIN_32, is_str = first >= STR_8 && first <= STR_32;
        if (!(is_bin || is_str) || !take_big_endian(input, 1u << (first - (is_bin ? BIN_8 : STR_8)), &len))
            return false;
    }
    if ((size_t)(input->end - input->at) < len)
        return false;
    *ret_bytes = bytes_make(len ? (const char *)input->at : "", len);
    input->at += len;
    return true;
}

static inline bool take_ref(struct input *input, struct kv_ref *ref)
{
    struct input start = *input;
    if (take_bytes(input, &ref->name))
        return true;
    *input = start;
    ref->kind = KV_REF_ID;
    return take_uint(input, &ref->id);
}

/* `letter` is from op_list.h. */
static inline bool take_argument(struct input *input, char letter, struct kv_request *request)
{
    if (letter == 'n')
        return take_ref(input, &request->inode);
    if (letter == 'v' || letter == 'x')
        return take_bytes(input, letter == 'v' ? &request->value : &request->name);
    return (letter == 'o' || letter == 'l') && take_uint(input, letter == 'o' ? &request->offset : &request->length);
}

/* Every write has this option once a client's message ids have wrapped, as those of a busy kvproxy soon do. */
static inline bool take_round(struct input *input, struct kv_request *request)
{
    static const char start[] = "\x81\xa5round"; /* a map with one entry, and its key */
    const size_t len = sizeof start - 1;
    uint64_t round;
    if (!(kv_op_info(request->op)->options & KV_OPT_ROUND) || (size_t)(input->end - input->at) < len ||
        memcmp(input->at, start, len) != 0)
        return false;
    input->at += len;
    if (!take_uint(input, &round) || round > UINT32_MAX)
        return false;
    request->options = KV_OPT_ROUND;
    request->round = (uint32_t)round;
    return true;
}

static inline bool take_resp_arguments(struct input *input, struct message *message)
{
    struct kv_request *request = &message->request;
    message->single_key = (struct kv_ref){0};
    request->inodes = &message->single_key;
    request->inode_count = 1;
    return take_bytes(input, &request->value) && take_uint(input, &request->database) &&
           take_uint(input, &request->resp_flags) && take_bytes(input, &request->name) &&
           take_ref(input, &message->single_key);
}

static inline bool take_parameters(struct input *input, unsigned count, struct message *message)
{
    enum { RESP_ARGUMENTS = 5 };
    struct kv_request *request = &message->request;
    unsigned taken = 0;
    if (kv_op_is_resp(request->op)) {
        if (!take_resp_arguments(input, message))
            return false;
        taken = RESP_ARGUMENTS;
    } else {
        for (const char *letters = kv_op_info(request->op)->args; letters[taken]; taken++)
            if (!take_argument(input, letters[taken], request))
                return false;
    }
    return count == taken || (count == taken + 1 && take_round(input, request));
}

size_t message_decode_direct(struct bytes data, struct message *ret_message)
{
    const unsigned char *start = (const unsigned char *)data.data;
    if (data.len < 2 || start[0] != FIXARRAY + 4 || start[1] != MESSAGE_REQUEST)
        return 0;
    struct input input = {start + 2, start + (data.len < MESSAGE_BYTES_MAX ? data.len : MESSAGE_BYTES_MAX)};
    uint64_t id;
    struct bytes method;
    if (!take_uint(&input, &id) || id > UINT32_MAX || input.at == input.end || !is_fixstr(*input.at) ||
        !take_bytes(&input, &method) || input.at == input.end)
        return 0;
    unsigned count = *input.at++ - (unsigned)FIXARRAY;
    enum kv_op op = kv_op_from_name(method);
    if (count > FIXARRAY_LEN_MAX || op == KV_OP_COUNT)
        return 0;
    zero_struct(&ret_message->request, sizeof ret_message->request);
    ret_message->request.op = op;
    if (!take_parameters(&input, count, ret_message))
        return 0;
    ret_message->type = MESSAGE_REQUEST;
    ret_message->id = (uint32_t)id;
    ret_message->is_recall = ret_message->is_inuse_query = ret_message->is_open_inodes_query = false;
    ret_message->logged_index = 0;
    ret_message->error = 0;
    ret_message->text[0] = '\0';
    return (size_t)(input.at - start);
}

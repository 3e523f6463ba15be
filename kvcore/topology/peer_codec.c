#include "kvcore/topology/peer_codec.h"

int peer_codec_put_numbers(struct buf *out, const uint64_t *numbers, size_t count)
{
    int rc = buf_reserve(out, count * VARINT_BYTES_MAX);
    if (rc < 0)
        return rc;
    char *at = out->data + out->len;
    for (size_t i = 0; i < count; i++)
        at = put_varint(at, numbers[i]);
    out->len = (size_t)(at - out->data);
    return 0;
}

int peer_codec_put_bytes(struct buf *out, struct bytes bytes)
{
    int rc = PEER_CODEC_PUT(out, bytes.len);
    return rc < 0 ? rc : buf_append(out, bytes.data, bytes.len);
}

int peer_codec_put_expiry(struct buf *out, struct tls_expiry expiry)
{
    return PEER_CODEC_PUT(out, expiry.at_s < 0 ? 1 : (uint64_t)expiry.at_s, expiry.part);
}

struct decode peer_codec_begin(struct bytes bytes)
{
    struct decode decode = {bytes.data, bytes.data + bytes.len, false};
    if (decode_varint(&decode) != PEER_CODEC_VERSION)
        decode.bad = true;
    return decode;
}

void peer_codec_get_text(struct decode *decode, char *ret_text, size_t text_bytes)
{
    struct bytes text = decode_bytes(decode);
    if (text.len >= text_bytes || (text.len && memchr(text.data, 0, text.len))) {
        decode->bad = true;
        text.len = 0;
    }
    if (text.len)
        memcpy(ret_text, text.data, text.len);
    ret_text[text.len] = '\0';
}

struct tls_expiry peer_codec_get_expiry(struct decode *decode)
{
    int64_t at_s = (int64_t)decode_varint_to(decode, INT64_MAX);
    return (struct tls_expiry){.at_s = at_s, .part = (enum tls_part)decode_varint_to(decode, TLS_PART_AUTHORITY)};
}

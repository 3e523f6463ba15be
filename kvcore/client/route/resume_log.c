#include "kvcore/client/route/resume_log.h"

#include "kvcore/base/check.h"

void resume_log_put(const struct resume_log *log, enum resume_type type, struct bytes data, const uint64_t *numbers,
                    size_t count)
{
    char header[(3 + RESUME_NUMBERS_MAX) * VARINT_BYTES_MAX];
    if (!log)
        return;
    CHECK(count <= RESUME_NUMBERS_MAX);
    char *at = put_varint(put_varint(header, type), count);
    for (size_t i = 0; i < count; i++)
        at = put_varint(at, numbers[i]);
    at = put_varint(at, data.len);
    log->append(log->user, bytes_make(header, (size_t)(at - header)), data);
}

bool resume_log_next(struct bytes *records, struct resume_record *ret_record)
{
    if (!records->len)
        return false;
    struct decode decode = {records->data, records->data + records->len, false};
    struct resume_record record = {.type = decode_varint(&decode)};
    uint64_t count = decode_varint_to(&decode, RESUME_NUMBERS_MAX);
    for (size_t i = 0; i < count; i++)
        record.numbers[i] = decode_varint(&decode);
    record.data = decode_bytes(&decode);
    if (decode.bad)
        return false;
    *records = bytes_make(decode.at, (size_t)(decode.end - decode.at));
    *ret_record = record;
    return true;
}

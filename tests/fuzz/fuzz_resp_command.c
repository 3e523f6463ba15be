/* Fuzzes the decoder of Redis commands. The result must not depend on how the input is split, and a decoded command
 * must survive encoding and decoding. Each command also goes through the table's lookup and COMMAND.
 */
#include "kvcore/base/check.h"
#include "kvcore/resp/command.h"
#include "kvcore/resp/describe.h"
#include "kvcore/resp/reply.h"

#include <errno.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_equal(const struct resp_command *a, const struct resp_command *b)
{
    CHECK(a->count == b->count);
    for (size_t i = 0; i < a->count; i++)
        CHECK(bytes_equal(a->args[i], b->args[i]));
}

static void check_command(const struct resp_command *command, int version)
{
    struct buf out = {0};
    struct resp_writer writer = {.out = &out, .version = version};
    struct resp_command again;
    resp_write_command(&writer, command->args, command->count);
    CHECK(resp_decode(&(struct resp_decoder){0}, buf_bytes(&out), UINT32_MAX, &again) == (ssize_t)out.len);
    check_equal(command, &again);
    resp_command_close(&again);

    out.len = 0;
    const struct resp_spec *spec = resp_spec_resolve(command->args, command->count, false, &writer);
    size_t keys = spec ? resp_spec_key_count(spec, command->args, command->count) : 0;
    CHECK(keys == 0 || spec->first_key + (keys - 1) * spec->key_step < command->count);
    if (!spec || resp_describe(&writer, spec, command->args, command->count, false))
        CHECK(resp_reply_scan(&(struct resp_reply_scanner){0}, buf_bytes(&out), out.len) == (ssize_t)out.len);
    buf_close(&out);
}

/* The first byte sets the size of the pieces in which the rest arrives, the size limit and the protocol version. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    struct bytes input = bytes_make(data + 1, size - 1);
    size_t step = 1 + data[0] % 64, bytes_max = data[0] & 0x80 ? 100 : 1 << 20;
    struct resp_decoder whole = {0}, pieces = {0};
    struct resp_command command, resumed;
    ssize_t rc = resp_decode(&whole, input, bytes_max, &command), resumed_rc = 0;
    CHECK(rc >= 0 ? (size_t)rc <= input.len && (size_t)rc <= bytes_max : rc == -EPROTO || rc == -EMSGSIZE);
    CHECK(rc != 0 || whole.needed > input.len);
    for (size_t len = 0; resumed_rc == 0; len += step) {
        resumed_rc =
            resp_decode(&pieces, bytes_make(input.data, len < input.len ? len : input.len), bytes_max, &resumed);
        CHECK(resumed_rc != 0 || rc <= 0 || pieces.needed <= rc);
        if (len >= input.len)
            break;
    }
    CHECK(resumed_rc == rc);
    if (rc > 0) {
        check_equal(&command, &resumed);
        if (command.count > 0)
            check_command(&command, data[0] & 0x40 ? 3 : 2);
        resp_command_close(&command);
        resp_command_close(&resumed);
    }
    return 0;
}

/* Decodes the commands of the Redis serialization protocol (RESP): arrays of bulk strings, and inline commands, which
 * are lines of text.
 *
 * The decoder is incremental. It checks every length before it allocates, and allocates only for a complete command
 * that has more than RESP_EMBEDDED_ARGS arguments or is an inline command with quotes. Its total work is linear in the
 * size of a command, however the input is split.
 */
#ifndef KV_RESP_COMMAND_H
#define KV_RESP_COMMAND_H

#include "kvcore/base/bytes.h"

#include <sys/types.h>

enum { RESP_EMBEDDED_ARGS = 32 };

/* The progress within an incomplete command; one per connection. A zeroed struct is at the start of a command. */
struct resp_decoder {
    uint32_t offset;    /* bytes that have been checked */
    uint32_t remaining; /* arguments after `offset` */
    uint32_t needed;    /* after a return of 0: the command has at least this many bytes */
    char error[52];     /* after an error: the text of the reply, without "ERR " */
};

/* A decoded command. It needs no initialization, and must not be copied, because `args` may point into it. */
struct resp_command {
    struct bytes *args; /* args[0] is the command's name; the bytes are borrowed from the input */
    size_t count;       /* 0 for an empty line or array, which gets no reply */
    void *heap;
    struct bytes embedded[RESP_EMBEDDED_ARGS];
};

/* Decodes the first command of `input`, which may have at most `bytes_max` bytes (MESSAGE_BYTES_MAX or less). Returns:
 *
 *   > 0        the size of the command; call resp_command_close after using it
 *   0          incomplete; call again with the same bytes and more, which may have moved in memory
 *   -EPROTO    malformed input, or an HTTP request, which a web page could otherwise use to send inline commands
 *   -EMSGSIZE  a limit is exceeded
 *   -ENOMEM
 *
 * After an error, reply with decoder->error and close the connection. */
ssize_t resp_decode(struct resp_decoder *decoder, struct bytes input, size_t bytes_max,
                    struct resp_command *ret_command);

void resp_command_close(struct resp_command *command);

/* Returns whether an argument equals `keyword`, ignoring ASCII case. `keyword` must be in lower case. */
bool resp_arg_is(struct bytes arg, const char *keyword);

/* Parses a decimal integer as strictly as Redis does: no spaces, no '+', no leading zeros, no "-0", no overflow. */
bool resp_parse_int(struct bytes text, int64_t *ret_value);

#endif

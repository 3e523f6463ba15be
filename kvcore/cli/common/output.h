/* Writes to stdout: raw bytes, names quoted for a terminal, and JSON. */
#ifndef KV_CLI_COMMON_OUTPUT_H
#define KV_CLI_COMMON_OUTPUT_H

#include "kvcore/base/bytes.h"

#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>

/* Returns whether stdout is a terminal. */
bool output_is_terminal(void);

/* Writes to stdout. Errors are reported later, by output_failed and output_finish. */
void output_bytes(struct bytes bytes);

/* Writes a name. If `quoted` is set, quotes it where needed as ls(1) does: 'it'\''s', and $'a\nb' for control bytes or
 * invalid UTF-8. */
void output_name(FILE *out, struct bytes name, bool quoted);

/* Writes a message as one line, with control characters escaped. */
void output_message(FILE *out, const char *format, va_list args) __attribute__((format(printf, 2, 0)));

/* Writes such a line to stdout. Use it for text from a server, which may repeat what other users have chosen. */
void output_line(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Returns a JSON string if the bytes are valid UTF-8, and {"base64": ...} otherwise. */
json_t *output_json_bytes(struct bytes bytes);

/* Like json_dumpf, but also escapes DEL and the C1 controls, which JSON allows in strings and terminals interpret. */
int output_json_dump(const json_t *value, FILE *out, size_t flags);

/* Prints a JSON value and a newline. Takes ownership of the value. */
void output_json(json_t *value);

/* Flushes stdout and returns whether any write has failed, so that long-running commands can stop early. */
bool output_failed(void);

/* Flushes stdout and returns `code`. If any write has failed, prints a message and returns EXIT_FAILED. On EPIPE,
 * terminates the program with SIGPIPE, as if the signal had not been ignored. */
int output_finish(int code);

#endif

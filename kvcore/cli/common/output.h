/* Writes to stdout: raw bytes, names that are safe for a terminal, JSON. */
#ifndef KV_CLI_COMMON_OUTPUT_H
#define KV_CLI_COMMON_OUTPUT_H

#include "kvcore/base/bytes.h"

#include <jansson.h>
#include <stdio.h>

/* Is stdout a terminal? */
bool output_is_terminal(void);

/* Writes to stdout. output_failed and output_finish report errors. */
void output_bytes(struct bytes bytes);

/* Writes a name; with `quoted` in the way of ls(1): 'it'\''s', and $'a\nb' for control bytes or invalid UTF-8. */
void output_name(FILE *out, struct bytes name, bool quoted);

/* Writes a name in quotes, needed or not: for a name within a sentence. */
void output_quoted(FILE *out, struct bytes name);

/* A JSON string if the bytes are valid UTF-8, else {"base64": ...}. */
json_t *output_json_bytes(struct bytes bytes);

/* Prints a JSON value and a newline. Takes the value. */
void output_json(json_t *value);

/* Has writing to stdout failed? For callers that would otherwise go on for long. */
bool output_failed(void);

/* Flushes stdout. Returns `code`, or EXIT_FAILED after a message if not everything could be written. If the reader has
 * gone (EPIPE), ends the program by SIGPIPE, as if the signal had not been ignored. */
int output_finish(int code);

#endif

/* Validates UTF-8 according to RFC 3629: no surrogates, no overlong sequences, and no code points above U+10FFFF. Also
 * makes messages safe for a terminal or a log, since they repeat keys and names that other users have chosen.
 */
#ifndef KV_BASE_UTF8_H
#define KV_BASE_UTF8_H

#include "kvcore/base/bytes.h"

/* Returns the length of the sequence that starts at `at`, or 0 if it is invalid. */
size_t utf8_len(struct bytes text, size_t at);

bool utf8_valid(struct bytes text);

/* Returns whether the character that starts at `at` is a control character: C0, DEL or C1. */
bool utf8_is_control(struct bytes text, size_t at);

/* Returns the character that starts at `at`, or 0 if the sequence is invalid. */
unsigned utf8_code_point(struct bytes text, size_t at);

/* Returns whether the character that starts at `at` has the Unicode property Bidi_Control. Such a character is
 * invisible and reorders the text around it, so one key could pass for another. */
bool utf8_is_bidi_control(struct bytes text, size_t at);

/* Turns a NUL-terminated message into one printable line, in place: each byte of a control character or an invalid
 * sequence becomes an octal escape such as \033. Truncates the result to `capacity` bytes, including the NUL.
 * Backslashes stay as they are, so that a message can be escaped again by each program that passes it on. Also
 * escapes bidirectional controls, and hides the passwords of URLs (redact.h). */
void utf8_escape_message(char *message, size_t capacity);

#endif

/* The human-readable message that accompanies an error code.
 *
 * A function that takes a struct errmsg fills it when it fails; the caller need not initialize it. errmsg_set and
 * errmsg_append do nothing with a NULL errmsg. Text that does not fit is truncated, and the
 * password of a URL is hidden (redact.h).
 *
 * The struct has 8 KiB, so it belongs on the stack. A struct that exists per connection, request or peer stores its
 * last error in an array of ERROR_TEXT_BYTES, the limit of the protocol, and fills that with errmsg_copy.
 */
#ifndef KV_BASE_ERRMSG_H
#define KV_BASE_ERRMSG_H

#include "kvcore/base/error.h"

#include <stdarg.h>
#include <stddef.h>

enum { ERRMSG_BYTES = 8192 }; /* twice PATH_MAX: a message may name two files */

struct errmsg {
    char text[ERRMSG_BYTES];
    enum error_cause cause; /* errmsg_set resets it, so assign it afterwards */
};

/* Replaces the message and returns `code`. An argument may be errmsg->text itself, to add context to a message:
 *
 *     return errmsg_set(errmsg, rc, "%s: %s", path, errmsg->text);
 */
int errmsg_set(struct errmsg *errmsg, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* Appends to a message that has been set or zero-initialized. */
void errmsg_append(struct errmsg *errmsg, const char *format, ...) __attribute__((format(printf, 2, 3)));
void errmsg_vappend(struct errmsg *errmsg, const char *format, va_list args) __attribute__((format(printf, 2, 0)));

/* Copies the message into a smaller buffer, truncated if necessary and always terminated. */
void errmsg_copy(const struct errmsg *errmsg, char *ret_text, size_t text_bytes);

#endif

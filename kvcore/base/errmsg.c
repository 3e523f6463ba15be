#include "kvcore/base/errmsg.h"

#include "kvcore/base/redact.h"

#include <stdio.h>
#include <string.h>

int errmsg_set(struct errmsg *errmsg, int code, const char *format, ...)
{
    if (!errmsg)
        return code;
    char text[ERRMSG_BYTES]; /* separate, because an argument may point into errmsg->text */
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    redact_message(text);
    strcpy(errmsg->text, text);
    errmsg->cause = ERROR_CAUSE_NONE;
    return code;
}

void errmsg_append(struct errmsg *errmsg, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    errmsg_vappend(errmsg, format, args);
    va_end(args);
}

void errmsg_vappend(struct errmsg *errmsg, const char *format, va_list args)
{
    if (!errmsg)
        return;
    size_t len = strlen(errmsg->text);
    vsnprintf(errmsg->text + len, sizeof errmsg->text - len, format, args);
    redact_message(errmsg->text);
}

void errmsg_copy(const struct errmsg *errmsg, char *ret_text, size_t text_bytes)
{
    size_t len = strnlen(errmsg->text, text_bytes - 1);
    memcpy(ret_text, errmsg->text, len);
    ret_text[len] = '\0';
}

#include "kvcore/cli/common/output.h"

#include "kvcore/base/check.h"
#include "kvcore/base/utf8.h"
#include "kvcore/cli/common/cli.h"
#include "kvcore/text/base64.h"
#include "kvcore/text/quote.h"

#include <limits.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

bool output_is_terminal(void) { return isatty(STDOUT_FILENO); }

/* The errno of the first failed write. stdio records only that a write has failed. */
static int first_error;

static void record_error(void)
{
    if (!first_error)
        first_error = errno ? errno : EIO;
}

void output_bytes(struct bytes bytes)
{
    if (bytes.len && fwrite(bytes.data, 1, bytes.len, stdout) < bytes.len)
        record_error();
}

bool output_failed(void)
{
    if (fflush(stdout) != 0 || ferror(stdout))
        record_error();
    return first_error != 0;
}

int output_finish(int code)
{
    if (!output_failed())
        return code;
    if (first_error == EPIPE) {
        signal(SIGPIPE, SIG_DFL);
        raise(SIGPIPE);
    }
    fprintf(stderr, "kv: writing to standard output: %s\n", strerror(first_error));
    return EXIT_FAILED;
}

/* --- names --- */

void output_name(FILE *out, struct bytes name, bool quoted)
{
    if (quoted && quote_needed(name))
        quote_name(out, name);
    else if (name.len && fwrite(name.data, 1, name.len, out) < name.len)
        record_error();
}

void output_message(FILE *out, const char *format, va_list args)
{
    char line[4 * PATH_MAX];
    vsnprintf(line, sizeof line, format, args);
    utf8_escape_message(line, sizeof line);
    fprintf(out, "%s\n", line);
}

void output_line(const char *format, ...)
{
    va_list args;
    va_start(args, format);
    output_message(stdout, format, args);
    va_end(args);
}

/* --- JSON --- */

/* Jansson passes whole characters, and the bytes from DEL on occur only inside strings. */
static int write_json(const char *data, size_t len, void *out)
{
    struct bytes text = bytes_make(data, len);
    size_t from = 0;
    for (size_t at = 0; at < len; at++) {
        if ((unsigned char)data[at] < 0x7f ||
            !(utf8_is_control(text, at) || (utf8_is_bidi_control(text, at) && isatty(fileno(out)))))
            continue;
        fwrite(data + from, 1, at - from, out);
        fprintf(out, "\\u%04X", utf8_code_point(text, at));
        from = at + utf8_len(text, at);
    }
    return fwrite(data + from, 1, len - from, out) == len - from ? 0 : -1;
}

int output_json_dump(const json_t *value, FILE *out, size_t flags)
{
    return json_dump_callback(value, write_json, out, flags);
}

json_t *output_json_bytes(struct bytes bytes)
{
    json_t *value = json_stringn(bytes.len ? bytes.data : "", bytes.len);
    if (value)
        return value;
    char *text = base64_encode(bytes);
    value = json_pack("{s:s}", "base64", text);
    free(text);
    return value;
}

void output_json(json_t *value)
{
    CHECK(value);
    size_t layout = output_is_terminal() ? JSON_INDENT(2) : 0;
    if (output_json_dump(value, stdout, layout | JSON_ENCODE_ANY | JSON_REAL_PRECISION(9)) < 0)
        record_error();
    fputc('\n', stdout);
    json_decref(value);
}

#include "kvcore/cli/common/output.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/cli.h"
#include "kvcore/text/base64.h"
#include "kvcore/text/quote.h"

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

void output_quoted(FILE *out, struct bytes name) { quote_name(out, name); }

/* --- JSON --- */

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
    if (json_dumpf(value, stdout, layout | JSON_ENCODE_ANY | JSON_REAL_PRECISION(9)) < 0)
        record_error();
    fputc('\n', stdout);
    json_decref(value);
}

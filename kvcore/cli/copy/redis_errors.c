/* Records and prints what goes wrong in an import from Redis: its failure, skipped keys and differences. */
#include "kvcore/base/check.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/copy/redis_internal.h"
#include "kvcore/os/clock.h"
#include "kvcore/text/quote.h"

__attribute__((format(printf, 2, 0))) static void print_line(struct redis_import *import, const char *format,
                                                             va_list args)
{
    progress_clear(&import->copy->progress);
    fputs("kv: import: ", stderr);
    output_message(stderr, format, args);
}

void redis_import_fail(struct redis_import *import, int exit_code, const char *format, ...)
{
    if (import->exit_code != EXIT_OK)
        return;
    import->exit_code = exit_code;
    va_list args;
    va_start(args, format);
    print_line(import, format, args);
    va_end(args);
    cli_wake(import->copy->cli);
}

void redis_import_note(struct redis_import *import, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    print_line(import, format, args);
    va_end(args);
}

int redis_import_exit_code(int error)
{
    bool is_rejected = redis_error_is_permanent(error) || error == -EACCES || error == -EOPNOTSUPP || error == -EPROTO;
    return is_rejected ? EXIT_FAILED : EXIT_UNREACHABLE;
}

void redis_import_sleep(struct redis_import *import, int64_t ms)
{
    for (int64_t until_ms = clock_now_ms() + ms; import->exit_code == EXIT_OK && clock_now_ms() < until_ms;)
        cli_wait(import->copy->cli); /* the import's timer ends each wait */
}

struct quoted_name redis_quote(struct bytes name)
{
    enum { SHOWN_BYTES = 100 }; /* an escaped byte takes four */
    struct quoted_name quoted;
    FILE *out = fmemopen(quoted.text, sizeof quoted.text, "w");
    CHECK(out);
    quote_name(out, bytes_make(name.data, name.len < SHOWN_BYTES ? name.len : SHOWN_BYTES));
    fputs(name.len > SHOWN_BYTES ? "..." : "", out);
    (void)fclose(out);
    return quoted;
}

void redis_job_skip(struct import_job *job, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    if (!job->problem[0])
        vsnprintf(job->problem, sizeof job->problem, format, args);
    va_end(args);
}

void redis_import_add_difference(struct redis_import *import, struct bytes name, const char *problem)
{
    import->copy->failed++;
    if (++import->differences <= DIFFERENCES_SHOWN_MAX || import->options->verifies)
        redis_import_note(import, "%s differs: %s", redis_quote(name).text, problem);
}

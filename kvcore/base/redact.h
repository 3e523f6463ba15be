/* Keeps the passwords of URLs out of messages. A mistyped command line can put a URL where any other argument belongs,
 * so this is applied to each finished message, not to the arguments that are known to be addresses.
 */
#ifndef KV_BASE_REDACT_H
#define KV_BASE_REDACT_H

#include <stdio.h>

/* Replaces the password in each SCHEME://[USER]:PASSWORD@HOST, redis://PASSWORD@HOST and URL?password=PASSWORD with
 * "*", in place. */
void redact_message(char *message);

/* Between these calls, each line written to `stderr` is redacted. This is for argp, which repeats an unknown option in
 * a message of its own. The first returns the stream that the second restores. */
FILE *redact_stderr_begin(void);
void redact_stderr_end(FILE *original);

#endif

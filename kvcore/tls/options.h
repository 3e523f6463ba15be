/* The `tls-*` settings on the command line of a daemon, as a child parser of argp. */
#ifndef KV_TLS_OPTIONS_H
#define KV_TLS_OPTIONS_H

#include "kvcore/tls/settings.h"

#include <argp.h>

enum { TLS_OPTIONS_MAX = 16 };

struct tls_options {
    struct argp_option options[TLS_OPTIONS_MAX];
    struct argp argp;
    struct argp_child children[2];
};

/* Returns the `children` for the daemon's own parser, which point into `options`. That parser sets child_inputs[0] to
 * its struct tls_settings, or to NULL for a pass in which they do not count. A wrong value ends the program with status
 * 2. */
const struct argp_child *tls_options_init(struct tls_options *options, enum tls_scope scope);

#endif

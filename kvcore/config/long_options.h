/* getopt_long(3) with stable abbreviations. getopt rejects a prefix once a second option starts with it, so a new
 * option would break existing scripts. Here, a prefix of several options selects the one that was released first. If
 * they were released together, getopt decides as it did in that release.
 */
#ifndef KV_CONFIG_LONG_OPTIONS_H
#define KV_CONFIG_LONG_OPTIONS_H

#include <getopt.h>

/* Like getopt_long, but first replaces an abbreviation in argv with the full name. `command` is the name of a program
 * or of a command of kv. `shorts` must start with '+' or '-', so that getopt reads the arguments in order. */
int long_options_next(const char *command, int argc, char **argv, const char *shorts, const struct option *longs,
                      int *ret_index);

/* After ':' or '?' for `arg`, returns the name of the long option whose value is missing or unexpected. Returns NULL
 * for a short, unknown or ambiguous option. */
const char *long_options_rejected_name(const char *arg, const struct option *longs);

#endif

/* Parses a daemon's command line with argp: --config, --help, and one option for each row of its table of settings. */
#ifndef KV_CONFIG_COMMAND_LINE_H
#define KV_CONFIG_COMMAND_LINE_H

#include "kvcore/config/config_file.h"

struct command_line {
    const char *program; /* the prefix of error messages */
    const struct config_schema *schema;
    const char *doc;            /* for --help: the text before the options, '\v', the text after them */
    const char *extra_argument; /* the message for a second positional argument, if the table accepts one */
};

/* Reads the files that --config names, then applies the other options, which override the files. The first option for a
 * list replaces the list of the files.
 *
 * Exits after --help and --version. On an error, prints it and exits: with status 1 if a configuration or password file
 * is unreadable or invalid, otherwise with status 2. */
void command_line_parse(const struct command_line *command_line, int argc, char **argv, void *config);

#endif

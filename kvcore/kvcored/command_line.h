/* kvcored's command line: --config, and every setting of the configuration file (config.h). */
#ifndef KV_KVCORED_COMMAND_LINE_H
#define KV_KVCORED_COMMAND_LINE_H

#include "kvcore/kvcored/config.h"

/* Reads the file that --config names, and then the other options, which override the file. At an error it prints the
 * reason and exits: with 2 for a wrong option, with 1 for a file that cannot be read. */
void command_line_read(int argc, char **argv, struct config *config);

#endif

/* The help of kvfs, and its suggestions for a mistyped option. */
#ifndef KV_FSD_HELP_H
#define KV_FSD_HELP_H

#include "fsd/options.h"

/* Prints the summary or, for --help=all, every option. Returns the exit status. */
int help_print(const struct options *options, const struct setting_table *store_table);

/* Writes the name among `rows` that is nearest to `option`. Returns false if none is close. */
enum { HELP_NAME_BYTES = 64 };
bool help_find_nearest(const struct mount_option *rows, const struct setting_table *store_table, const char *option,
                       char ret_name[HELP_NAME_BYTES]);

#endif

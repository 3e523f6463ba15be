/* The commands whose replies follow from the table alone: COMMAND with its subcommands, and every HELP subcommand. */
#ifndef KV_RESP_DESCRIBE_H
#define KV_RESP_DESCRIBE_H

#include "kvcore/resp/spec.h"

/* Writes the reply if the resolved command is one of these, and returns whether it is. The reply covers the commands
 * that a sentinel serves, or else those of the other programs. */
bool resp_describe(struct resp_writer *writer, const struct resp_spec *spec, const struct bytes *args, size_t count,
                   bool is_sentinel);

#endif
